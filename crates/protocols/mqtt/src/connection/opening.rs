//! The steps from a CONNECT to the plan that ends with its CONNACK: login, admission, and the
//! takeover of the client id.

use std::sync::Arc;

use bytes::BufMut;
use leveret_frontend::connection::{Login, LoginProgress};
use leveret_frontend::contract::Broker;
use leveret_frontend::{Access, Answer};
use leveret_model::names::server_named;
use leveret_model::{Permission, QueueMeta, Timestamp};
use tracing::warn;

use super::call_batch::CallBatch;
use super::imported::Qos0Queue;
use super::login;
use super::plan::{Removal, RequestPlan, Step};
use super::session::{Claim, MqttSession, check_will, will_to_cancel};
use super::subscribe::{self, Join};
use super::subscriptions::Subscriptions;
use super::turn::Turn;
use crate::codec::encode::{self, put_binary};
use crate::codec::{Connect, Version, properties};
use crate::durable_queues::{policy_expiry_s, qos0_queue, without_former_limit};
use crate::fault::{Fault, Reason};
use crate::hub::SharedStore;
use crate::limits::{OPEN_TIMEOUT_MS, TAKEOVER_WAIT_MS};
use crate::removals;
use crate::store::entry::{Kind, SessionRecord, SessionState, StoredMessage, Value, Will};
use crate::store::journal::Ticket;
use crate::topic::{self, CLIENT_ID_BYTES_MAX};

pub(super) struct Opening {
    stage: Stage,
    client_id: Arc<str>,
    is_id_assigned: bool,
    is_clean_start: bool,
    requested_expiry_s: u32,
    packet_bytes_max: usize,
    will: Option<Will>,
    qos0: Option<Qos0Queue>,
    asked_at: Timestamp,
    timeout_at: Timestamp,
}

enum Stage {
    Login(Login),
    /// The store must be current before the previous session is read.
    Reading(SharedStore, Option<Ticket>),
    /// The previous connection gets some time to store its state.
    Takeover {
        ticket: Option<Ticket>,
        until: Timestamp,
        is_present: bool,
    },
}

/// The parts of a connection that the opening creates.
pub(super) struct Opened<'a> {
    pub(super) session: &'a mut Option<MqttSession>,
    pub(super) subscriptions: &'a mut Subscriptions,
}

impl Opening {
    pub(super) fn start<B: Broker>(
        connect: &Connect<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<Self, Fault> {
        let Connect { client_id, is_clean_start, properties: given, .. } = *connect;
        if !cx.broker.environment().level.supports_sections() {
            let text = "MQTT needs feature level 2: upgrade all nodes, and do not limit the level \
                        with cluster.feature_level_max";
            return Err(Fault::new(Reason::UNAVAILABLE, text));
        }
        if given.contains(properties::AUTHENTICATION_METHOD) {
            let text = "enhanced authentication is not supported";
            return Err(Fault::new(Reason::BAD_AUTHENTICATION_METHOD, text));
        }
        if given.contains(properties::AUTHENTICATION_DATA) {
            return Err(Fault::protocol("authentication data without a method"));
        }
        let may_be_empty =
            cx.version == Version::V5 || cx.version == Version::V311 && is_clean_start;
        if client_id.len() > CLIENT_ID_BYTES_MAX || client_id.is_empty() && !may_be_empty {
            let text = format!("the client id must have 1 to {CLIENT_ID_BYTES_MAX} bytes");
            return Err(Fault::new(Reason::INVALID_CLIENT_ID, text));
        }
        let requested_expiry_s = match cx.version {
            Version::V5 => given.number(properties::SESSION_EXPIRY).unwrap_or(0),
            _ if is_clean_start => 0,
            _ => u32::MAX,
        };
        let will = connect.will.map(|message| Will {
            topic: message.topic.into(),
            message: StoredMessage::new(&message, None),
            delay_s: message.properties.number(properties::WILL_DELAY).unwrap_or(0),
            owner: cx.hub.owner(cx.broker),
            due_at: None,
        });
        let is_id_assigned = client_id.is_empty();
        let client_id: Arc<str> = match is_id_assigned {
            true => server_named(cx.broker.random()).trim_start_matches("amq.gen-").into(),
            false => client_id.into(),
        };
        cx.client.client_id = Some(Arc::clone(&client_id));
        Ok(Self {
            stage: Stage::Login(login::start(connect, cx)?),
            client_id,
            is_id_assigned,
            is_clean_start,
            requested_expiry_s,
            packet_bytes_max: packet_bytes_max(connect),
            will,
            qos0: None,
            asked_at: cx.now,
            timeout_at: cx.now.plus(OPEN_TIMEOUT_MS),
        })
    }

    /// Returns the name that the client has given, while its login is undecided or refused.
    pub(super) fn claimed_user(&self) -> Option<&str> {
        if let Stage::Login(login) = &self.stage { login.claimed_user() } else { None }
    }

    pub(super) fn deadline(&self, now: Timestamp) -> Timestamp {
        match self.stage {
            Stage::Takeover { until, .. } if until > now => until.min(self.timeout_at),
            _ => self.timeout_at,
        }
    }

    /// Goes as far as possible, and returns the plan once the client id belongs to this connection.
    pub(super) fn advance<B: Broker>(
        &mut self,
        mut answer: Option<Answer>,
        opened: &mut Opened<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<Option<RequestPlan>, Fault> {
        if cx.now >= self.timeout_at {
            return Err(Fault::new(Reason::UNAVAILABLE, "timeout while opening the session"));
        }
        while !cx.operations.is_waiting() {
            self.stage = match &mut self.stage {
                Stage::Login(login) => {
                    let progress = login.advance(answer.take(), cx.client, cx.broker, cx.now);
                    // The node keeps totals for the vhost of every connection.
                    let progress = progress.inspect_err(|_| cx.client.vhost = Arc::default())?;
                    if progress != LoginProgress::Open {
                        break;
                    }
                    read_store(cx)
                }
                Stage::Reading(store, ticket) => {
                    store.lock().check_live()?;
                    if ticket.is_some_and(|it| !store.lock().journal.is_done(it)) {
                        break;
                    }
                    let store = Arc::clone(store);
                    let Some(next) = self.claim(store, opened, cx)? else { continue };
                    next
                }
                Stage::Takeover { ticket, until, is_present } => {
                    let Some(session) = opened.session else { unreachable!("it was claimed") };
                    let is_clear =
                        cx.now >= *until || session.has_no_predecessor(cx.hub, cx.broker);
                    if !is_clear || ticket.is_some_and(|it| !session.is_done(it)) {
                        break;
                    }
                    let is_present = *is_present;
                    return self.plan(is_present, session, cx).map(Some);
                }
            };
        }
        Ok(None)
    }

    /// Checks the permissions, and takes the client id. Returns `None` if that must be repeated.
    fn claim<B: Broker>(
        &mut self,
        store: SharedStore,
        opened: &mut Opened<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<Option<Stage>, Fault> {
        let entry = store.lock().get(Kind::Session, &self.client_id);
        let previous = entry.as_ref().and_then(|(_, value)| match &**value {
            Value::Session(record) => Some(record),
            _ => None,
        });
        // The claim could disconnect its successor, or end that one's session.
        let would_end = |record: &SessionRecord| {
            matches!(record.state, SessionState::Connected(_))
                || self.is_clean_start && record.expiry_s > 0
        };
        if cx.broker.socket().is_overtaken && previous.is_some_and(would_end) {
            let text = "the client has closed its connection while its CONNECT was waiting";
            return Err(Fault::new(Reason::UNAVAILABLE, text));
        }
        let queue = self.find_queue(cx).filter(|queue| queue.exclusive_owner.is_none());
        let qos0 = self.find_qos0_queue(cx);
        let settings = &cx.hub.settings;
        let max_s = settings.max_session_expiry_interval_seconds;
        let lasts = |record: &SessionRecord| {
            let freed =
                without_former_limit(record, &cx.client.vhost, &cx.broker.topology(), settings);
            let record = freed.as_ref().unwrap_or(record);
            record.expiry_s.min(max_s) > 0
                && record.ends_within(max_s).is_none_or(|at| at > cx.now)
                && record.queue.is_none_or(|id| queue.as_ref().is_some_and(|queue| queue.id == id))
        };
        // A queue without a record comes from imported definitions.
        let has_queue = queue.is_some() || qos0.is_some();
        let is_present = !self.is_clean_start && previous.map_or(has_queue, lasts);
        let shares = match previous {
            Some(previous) if is_present => previous.shares.clone(),
            _ => Default::default(),
        };
        let cancelled_will = will_to_cancel(&store, &self.client_id, is_present, cx);
        let (restored, will) = {
            let topology = cx.broker.topology();
            let restored = if is_present {
                let own = topic::session_queue(&self.client_id);
                self.qos0 = qos0.map(|qos0| Qos0Queue::read(qos0, &own, &topology, cx.hub));
                let restored =
                    subscribe::restore(queue.as_deref(), &shares, cx.client, &topology, cx.hub);
                restored.and_then(|mut all| {
                    if let Some(qos0) = &self.qos0 {
                        qos0.restore(&own, &mut all, cx.client, &topology, cx.hub)?;
                    }
                    Ok(all)
                })
            } else {
                // Ending the previous session can delete each of its queues.
                let shared = previous.iter().flat_map(|it| &it.shares);
                let names = shared.map(|share| topic::shared_queue(&share.filter));
                let access = Access::new(cx.client, &topology);
                let checks = names
                    .chain(queue.iter().chain(&qos0).map(|queue| Arc::clone(&queue.name)))
                    .map(|name| access.check_queue(Permission::Configure, &name));
                checks.fold(Ok(()), Result::and).map(|()| Subscriptions::default())
            };
            let will =
                self.will.as_ref().map(|will| check_will(will, cx.client, &topology, cx.hub));
            // Only a client that could have set a will may cancel it.
            let may_cancel = cancelled_will
                .map_or(Ok(()), |will| check_will(&will, cx.client, &topology, cx.hub));
            (may_cancel.and(restored), will)
        };
        if cx.must_repeat_checks() {
            return Ok(None);
        }
        *opened.subscriptions = restored?;
        opened.subscriptions.charge(subscribe::shared_bytes(&shares), cx.client, &*cx.broker)?;
        if let Some(Err(error)) = will {
            warn!(%error, "the client's will is not permitted, and is ignored");
            self.will = None;
        }
        let queue = if is_present { queue } else { None };
        let queue_lasts_s = queue.as_deref().and_then(policy_expiry_s).unwrap_or(u32::MAX);
        let claim = Claim {
            client_id: Arc::clone(&self.client_id),
            is_present,
            requested_expiry_s: self.requested_expiry_s.min(queue_lasts_s.max(1)),
            expiry_s_max: queue_lasts_s.min(max_s),
            queue: queue.map(|queue| queue.id),
            shares,
            has_will: self.will.is_some(),
            asked_at: self.asked_at,
        };
        let (session, ticket) = MqttSession::claim(claim, store, cx)?;
        *opened.session = Some(session);
        Ok(Some(Stage::Takeover { ticket, until: cx.now.plus(TAKEOVER_WAIT_MS), is_present }))
    }

    fn plan<B: Broker>(
        &mut self,
        is_present: bool,
        session: &MqttSession,
        cx: &Turn<'_, B>,
    ) -> Result<RequestPlan, Fault> {
        let connack = self.connack(is_present, session.expiry_s(), cx);
        if connack.len() > self.packet_bytes_max {
            let text = "the client's Maximum Packet Size does not admit a CONNACK";
            return Err(Fault::new(Reason::PACKET_TOO_LARGE, text));
        }
        let mut plan = RequestPlan::new(connack, cx);
        let own = session.queue().map(|_| topic::session_queue(&self.client_id));
        let resumed = own.iter().chain(self.qos0.as_ref().map(Qos0Queue::name));
        let claim = |queue| removals::claim(&cx.client.vhost, Arc::clone(queue), &*cx.broker);
        plan.push(Step::Batch(CallBatch::new(resumed.filter_map(claim))));
        if let Some(queue) = own {
            plan.push(Step::Consume { queue, share: None, no_ack: false });
        } else if let Some(queue) = self.find_queue(cx) {
            plan_deletion(queue, &mut plan);
        }
        if !is_present && let Some(queue) = self.find_qos0_queue(cx) {
            plan_deletion(queue, &mut plan);
        } else if let Some(qos0) = self.qos0.take() {
            if session.queue().is_none() && qos0.has_subscriptions() {
                let own = topic::session_queue(&self.client_id);
                let steps = subscribe::create_queue(own, true, false, cx);
                steps.into_iter().for_each(|step| plan.push(step));
            }
            qos0.plan(&mut plan);
        }
        let shares = session.shares().iter().cloned();
        let joins = shares.map(|share| Join { share, no_ack: false, reason_at: None });
        subscribe::join_all(joins.collect(), &mut plan, cx);
        // Another node may have published the will that would be set aside.
        if session.store().lock().get(Kind::Will, &self.client_id).is_some() {
            plan.push(Step::CatchUp);
        }
        plan.push(Step::Resume { is_present, will: self.will.take().map(Box::new) });
        Ok(plan)
    }

    fn find_queue<B: Broker>(&self, cx: &Turn<'_, B>) -> Option<Arc<QueueMeta>> {
        cx.broker
            .topology()
            .queue(&cx.client.vhost, &topic::session_queue(&self.client_id))
            .cloned()
    }

    fn find_qos0_queue<B: Broker>(&self, cx: &Turn<'_, B>) -> Option<Arc<QueueMeta>> {
        let topology = cx.broker.topology();
        let queue = topology.queue(&cx.client.vhost, &qos0_queue(&self.client_id));
        queue.filter(|queue| queue.durable).cloned()
    }

    fn connack<B>(&self, is_present: bool, expiry_s: u32, cx: &Turn<'_, B>) -> Vec<u8> {
        let settings = &cx.hub.settings;
        let mut all = Vec::new();
        all.push(properties::TOPIC_ALIAS_MAXIMUM);
        all.put_u16(settings.topic_alias_maximum);
        all.push(properties::MAXIMUM_PACKET_SIZE);
        all.put_u32(settings.max_packet_size_authenticated.saturating_u32());
        if expiry_s != self.requested_expiry_s {
            all.push(properties::SESSION_EXPIRY);
            all.put_u32(expiry_s);
        }
        if self.is_id_assigned {
            all.push(properties::ASSIGNED_CLIENT_ID);
            put_binary(&mut all, self.client_id.as_bytes());
        }
        encode::connack(cx.version, is_present, &all)
    }
}

fn plan_deletion(queue: Arc<QueueMeta>, plan: &mut RequestPlan) {
    plan.push(Step::CatchUp);
    plan.push(Step::Remove(Removal::Queue(queue)));
}

/// Returns the size of the largest packet that a client accepts.
pub(super) fn packet_bytes_max(connect: &Connect<'_>) -> usize {
    connect.properties.number(properties::MAXIMUM_PACKET_SIZE).map_or(usize::MAX, |n| n as usize)
}

/// On a standalone broker the store is current once it is loaded, or if it has never been written.
fn read_store<B: Broker>(cx: &Turn<'_, B>) -> Stage {
    let store = cx.hub.store(&cx.client.vhost, &cx.broker.topology());
    let has_stream = store.lock().stream.is_some();
    let is_behind = cx.broker.environment().process.is_some()
        || has_stream && !store.lock().journal.has_synced();
    let ticket = is_behind.then(|| {
        let waker = cx.broker.waker(cx.client.key());
        store.lock().journal.sync(Some(&waker))
    });
    Stage::Reading(store, ticket)
}
