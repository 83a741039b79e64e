//! The state of a connection between its CONNECT and its end, and the handling of each packet.

use std::sync::Arc;

use leveret_codec::ReplyCode;
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::{
    Answer, ChannelInfo, ClientState, ConnectionEnd, ConnectionSettings, MessageCounters, Output,
    check_body_size,
};
use leveret_model::{ChannelKey, Confirm, Settlement, Timestamp};

use super::backlog::Reader;
use super::deliveries::{Deliveries, Recipient};
use super::in_flight::Progress;
use super::opening::{self, Opened, Opening};
use super::plan::{Outcome, Parts, RequestPlan};
use super::publishes::{self, Publishes};
use super::retained::Scans;
use super::saves::Saves;
use super::session::{MqttSession, WillFate};
use super::subscribe;
use super::subscriptions::Subscriptions;
use super::turn::{Flow, Turn};
use crate::codec::encode::{PINGRESP, put_ack, put_disconnect, put_refusal};
use crate::codec::{AckKind, Connect, Packet, Version, properties};
use crate::fault::{Fault, Reason};
use crate::limits::{DRAIN_MS, UNANSWERED_MAX};
use crate::store::entry::Qos2State;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No CONNECT has arrived.
    New,
    /// No CONNACK has been sent.
    Opening,
    Running,
    /// The connection has ended for the client, and waits for the confirms of QoS 2 messages and
    /// for the copies of a fan-out. The next connection would otherwise route those messages again,
    /// and its own would overtake the copies.
    Draining(Timestamp, WillFate),
    Closed,
}

pub(super) struct Conversation {
    phase: Phase,
    body_bytes_max: u64,
    opening: Option<Box<Opening>>,
    plan: Option<Box<RequestPlan>>,
    session: Option<MqttSession>,
    subscriptions: Subscriptions,
    deliveries: Deliveries,
    scans: Option<Box<Scans>>,
    /// Absent until the client publishes or uses QoS 2.
    exchanges: Option<Box<Exchanges>>,
}

struct Exchanges {
    publishes: Publishes,
    saves: Saves,
}

impl Conversation {
    pub(super) fn new(config: Arc<ConnectionSettings>) -> Self {
        let phase = Phase::New;
        Self {
            phase,
            body_bytes_max: config.max_message_size,
            opening: None,
            plan: None,
            session: None,
            subscriptions: Subscriptions::default(),
            deliveries: Deliveries::new(config),
            scans: None,
            exchanges: None,
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    pub(super) fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    pub(super) fn deliveries_mut(&mut self) -> &mut Deliveries {
        &mut self.deliveries
    }

    #[inline]
    pub(super) fn wants_packet(&self) -> bool {
        let n_unanswered = |it: &Exchanges| it.publishes.n_unanswered() + it.saves.n_replies();
        matches!(self.phase, Phase::New | Phase::Running)
            && self.plan.is_none()
            && self.exchanges.as_deref().is_none_or(|it| n_unanswered(it) < UNANSWERED_MAX)
            && !self.is_publish_waiting()
    }

    /// Returns whether [`Self::advance`] has work without a further event.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.deliveries.has_settles()
            || self.deliveries.in_flight.has_work()
            || self.scans.as_ref().is_some_and(|scans| scans.can_step())
    }

    /// Returns whether a QoS 2 message of a persistent session awaits its confirm.
    pub(super) fn must_drain(&self) -> bool {
        self.session.as_ref().is_some_and(MqttSession::is_durable)
            && self.exchanges.as_ref().is_some_and(|it| it.publishes.has_unconfirmed_qos2())
    }

    fn has_unfinished_publishes(&self, broker: &impl Broker) -> bool {
        self.must_drain() || broker.has_deferred_fan_out()
    }

    /// Returns whether a PUBLISH that has arrived waits for a write to the store.
    pub(super) fn is_publish_waiting(&self) -> bool {
        self.phase == Phase::Running
            && self.exchanges.as_ref().is_some_and(|all| all.publishes.is_waiting(&all.saves))
    }

    pub(super) fn deadline(&self, now: Timestamp) -> Option<Timestamp> {
        if let Phase::Draining(until, _) = self.phase {
            return Some(until);
        }
        let opening = self.opening.as_ref().map(|it| it.deadline(now));
        let scans = self.scans.as_ref().and_then(|it| it.deadline());
        let deliveries =
            if self.phase == Phase::Running { self.deliveries.deadline() } else { None };
        [opening, self.plan.as_ref().map(|it| it.deadline()), scans, deliveries]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn connect<B: Broker>(
        &mut self,
        connect: &Connect<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        self.phase = Phase::Opening;
        if let Some(will) = &connect.will {
            check_body_size(will.payload.len() as u64, self.body_bytes_max)?;
        }
        let most = cx.hub.settings.prefetch.max(1);
        let asked = connect.properties.number(properties::RECEIVE_MAXIMUM);
        let prefetch = asked.map_or(most, |asked| most.min(asked as u16));
        self.deliveries.set_limits(prefetch, opening::packet_bytes_max(connect));
        let prefixes = &cx.hub.settings.copy_per_subscription_prefixes;
        if prefixes.iter().any(|prefix| connect.client_id.starts_with(prefix.as_str())) {
            self.deliveries.copy_per_subscription();
        }
        self.opening = Some(Box::new(Opening::start(connect, cx)?));
        self.open(None, cx)
    }

    #[inline]
    pub(super) fn handle<B: Broker>(
        &mut self,
        packet: Packet<'_>,
        cx: &mut Turn<'_, B>,
    ) -> Result<Flow, Fault> {
        let Some(session) = &mut self.session else { unreachable!("the connection is running") };
        let Self { subscriptions, deliveries, scans, .. } = self;
        let plan = match packet {
            Packet::Publish(publish) => {
                let it = Exchanges::of(&mut self.exchanges, cx.client, self.body_bytes_max);
                let is_marked = subscriptions.has_no_local();
                let mut parts = publishes::Context { session, saves: &mut it.saves, is_marked };
                return it.publishes.publish(publish, &mut parts, cx);
            }
            Packet::Ack { kind, id, reason } => {
                return self.on_ack(kind, id, reason, cx).map(|()| Flow::Done);
            }
            Packet::Ping => {
                cx.out.buf().extend_from_slice(&PINGRESP);
                return Ok(Flow::Done);
            }
            Packet::Disconnect { reason, session_expiry_s } => {
                session_expiry_s.map(|seconds| session.set_expiry(seconds)).transpose()?;
                let fate =
                    if reason == Reason::SUCCESS { WillFate::Discard } else { WillFate::Publish };
                let end = ConnectionEnd::ByClient { code: reason.0.into(), text: String::new() };
                self.stop(end, fate, cx);
                return Ok(Flow::Done);
            }
            Packet::Subscribe { id, filters } => {
                let mut parts = Parts { session, subscriptions, deliveries, scans };
                subscribe::subscribe(id, &filters, &mut parts, cx)
            }
            Packet::Unsubscribe { id, filters } => {
                let mut parts = Parts { session, subscriptions, deliveries, scans };
                Some(subscribe::unsubscribe(id, &filters, &mut parts, cx))
            }
        };
        let Some(plan) = plan else { return Ok(Flow::Repeat) };
        self.plan = Some(Box::new(plan));
        self.run_plan(None, cx).map(|()| Flow::Done)
    }

    #[inline]
    fn on_ack<B: Broker>(
        &mut self,
        kind: AckKind,
        id: u16,
        why: Reason,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        let (reply, has_changed) = if kind == AckKind::Release {
            let is_known = self.exchanges.as_mut().is_some_and(|it| it.publishes.release(id));
            (Some(AckKind::Complete), is_known)
        } else {
            self.deliveries.note_answer(cx.broker);
            let progress = self.deliveries.in_flight.on_ack(kind, id, why)?;
            match progress {
                Progress::None => return Ok(()),
                Progress::Settled(tag, how) => {
                    if let Some(scans) = &mut self.scans {
                        scans.note_settled(id);
                    }
                    self.deliveries.settle(tag, how, cx);
                    return Ok(());
                }
                Progress::Received => {
                    if let Some(scans) = &mut self.scans {
                        scans.note_received(id);
                    }
                    (Some(AckKind::Release), true)
                }
                Progress::ReleasedBefore => (Some(AckKind::Release), false),
                Progress::Completed => (None, true),
            }
        };
        let saves = &mut Exchanges::of(&mut self.exchanges, cx.client, self.body_bytes_max).saves;
        let session = if has_changed { self.session.as_ref() } else { None };
        let save = session.map_or(0, |session| saves.note_qos2_change(session));
        if let Some(kind) = reply {
            saves.reply_after(save, kind, id);
        }
        Ok(())
    }

    #[inline]
    pub(super) fn on_confirm(&mut self, confirm: &Confirm, client: &mut ClientState) {
        if let Some(it) = &mut self.exchanges {
            it.publishes.on_confirm(confirm, client);
        }
    }

    /// Fails if another connection has taken the client id, or the store is gone.
    pub(super) fn check_claim(&self, client: &ClientState) -> Result<(), Fault> {
        let is_open = matches!(self.phase, Phase::Opening | Phase::Running);
        match &self.session {
            Some(session) if is_open => session.check_claim(client.id),
            _ => Ok(()),
        }
    }

    /// Goes on after input, an event or a timer. `answer` is that of the pending call.
    #[inline]
    pub(super) fn advance<B: Broker>(
        &mut self,
        mut answer: Option<Answer>,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        let counts = answer.take_if(|it| matches!(it, Answer::Counts(_) | Answer::Purged(_)));
        match self.phase {
            Phase::New | Phase::Closed => return Ok(()),
            Phase::Draining(until, fate) => {
                self.collect(cx);
                if cx.now >= until || !self.has_unfinished_publishes(cx.broker) {
                    self.release(fate, cx);
                }
                return Ok(());
            }
            Phase::Opening if self.opening.is_some() => self.open(answer, cx)?,
            Phase::Opening | Phase::Running => self.run_plan(answer, cx)?,
        }
        if self.phase != Phase::Running {
            return Ok(());
        }
        if counts.is_some() || self.deliveries.backlog.deadline().is_some_and(|at| at <= cx.now) {
            self.limit_backlog(counts, cx);
        }
        // Its writes must precede the save that the answer to a PUBREC waits for.
        if let (Some(scans), Some(session)) = (&mut self.scans, &mut self.session) {
            scans.advance(session, &self.subscriptions, self.deliveries.window(), cx);
            self.scans.take_if(|scans| scans.is_finished());
        }
        self.collect(cx);
        self.acknowledge(cx)?;
        let exchange = &*cx.hub.settings.exchange;
        let counters = &mut cx.client.counters.messages;
        if let Some((deliveries, mut to)) =
            self.recipient(exchange, cx.version, counters, cx.out, cx.now)
        {
            deliveries.send_waiting(&mut to);
        }
        if let Some(session) = self.session.as_ref()
            && self.deliveries.in_flight.has_work()
        {
            let it = Exchanges::of(&mut self.exchanges, cx.client, self.body_bytes_max);
            for id in self.deliveries.in_flight.take_work(|| it.saves.note_qos2_change(session)) {
                it.saves.reply_after(0, AckKind::Release, id);
            }
            self.acknowledge(cx)?;
        }
        self.deliveries.flush_settles(cx);
        self.confirm_completions(cx);
        Ok(())
    }

    /// Asks the session's queue whether it has stored the end of the completed QoS 2 deliveries.
    #[inline]
    fn confirm_completions<B: Broker>(&mut self, cx: &mut Turn<'_, B>) {
        let Some(completions) = self.deliveries.in_flight.completions() else { return };
        let Some(lookup) = completions.take_request() else { return };
        let queue = self.session.as_ref().and_then(MqttSession::queue);
        if let Some(queue) = queue
            && cx.broker.environment().level.supports_send_ids()
        {
            cx.call(Call::Lookup { queue, ticket: 0, lookup });
        } else {
            completions.forget_oldest();
        }
    }

    #[cold]
    fn limit_backlog<B: Broker>(&mut self, counts: Option<Answer>, cx: &mut Turn<'_, B>) {
        let is_qos0_only = self.deliveries.is_own_no_ack() && self.plan.is_none();
        let is_blocked = !cx.out.is_empty() || !is_qos0_only && self.deliveries.is_window_full();
        let queue =
            self.session.as_ref().filter(|it| !it.is_durable()).and_then(MqttSession::queue);
        let reader = queue.map(|queue| Reader { queue, is_qos0_only, is_blocked });
        self.deliveries.backlog.advance(counts, reader, cx);
    }

    /// Returns the deliveries with their recipient, while there is a session.
    #[inline]
    pub(super) fn recipient<'a>(
        &'a mut self,
        exchange: &'a str,
        version: Version,
        counters: &'a mut MessageCounters,
        out: &'a mut Output,
        now: Timestamp,
    ) -> Option<(&'a mut Deliveries, Recipient<'a>)> {
        let client_id = self.session.as_ref()?.client_id();
        let subscriptions = &self.subscriptions;
        let scans = self.scans.as_deref_mut();
        let to =
            Recipient { subscriptions, scans, client_id, exchange, version, counters, out, now };
        Some((&mut self.deliveries, to))
    }

    fn open<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        let Some(opening) = &mut self.opening else { unreachable!("the caller has checked") };
        let mut opened =
            Opened { session: &mut self.session, subscriptions: &mut self.subscriptions };
        let Some(plan) = opening.advance(answer, &mut opened, cx)? else { return Ok(()) };
        (self.opening, self.plan) = (None, Some(Box::new(plan)));
        self.run_plan(None, cx)
    }

    #[inline]
    fn run_plan<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        let (Some(plan), Some(session)) = (&mut self.plan, &mut self.session) else {
            return Ok(());
        };
        let subscriptions = &mut self.subscriptions;
        let deliveries = &mut self.deliveries;
        let mut parts = Parts { session, subscriptions, deliveries, scans: &mut self.scans };
        if !plan.advance(answer, &mut parts, cx).inspect_err(|_| plan.refuse(cx.out))? {
            return Ok(());
        }
        let Outcome { reply, scans, mut resumed, fault } = std::mem::take(&mut plan.outcome);
        cx.out.buf().extend_from_slice(&reply);
        if self.phase == Phase::Opening {
            let slot = &mut self.scans;
            let window = self.deliveries.window();
            Scans::resume(slot, session, &self.subscriptions, &mut resumed, window, cx);
        }
        (self.plan, self.phase) = (None, Phase::Running);
        self.deliveries.start(session.is_durable());
        for filter in scans {
            Scans::of(&mut self.scans, session, cx.hub).start(&filter, cx.now);
        }
        if let Some(state) = resumed {
            let it = Exchanges::of(&mut self.exchanges, cx.client, self.body_bytes_max);
            it.publishes.restore(&state, session, cx.broker);
            state
                .released
                .iter()
                .for_each(|each| it.saves.reply_after(0, AckKind::Release, each.id));
            self.deliveries.in_flight.restore(state);
        }
        fault.map_or(Ok(()), Err)
    }

    #[inline]
    fn collect<B>(&mut self, cx: &mut Turn<'_, B>) {
        if let (Some(it), Some(session)) = (self.exchanges.as_deref_mut(), &self.session) {
            it.publishes.collect(session, &mut it.saves, cx.version, cx.client);
        }
    }

    /// Sends the acknowledgements whose state is durable.
    #[inline]
    fn acknowledge<B: Broker>(&mut self, cx: &mut Turn<'_, B>) -> Result<(), Fault> {
        let (Some(it), Some(session)) = (self.exchanges.as_deref_mut(), &mut self.session) else {
            return Ok(());
        };
        let Exchanges { publishes, saves } = it;
        saves.advance(session, || qos2_state(Some(publishes), &self.deliveries, false, cx.broker));
        self.deliveries.in_flight.note_saved(saves.last_complete());
        publishes.answer(saves, cx.version, cx.out)?;
        while let Some((kind, id)) = saves.pop_reply() {
            if kind == AckKind::Release
                && let Some(tag) = self.deliveries.in_flight.release(id)
            {
                if let Some(scans) = &mut self.scans {
                    scans.note_settled(id);
                }
                self.deliveries.settle(tag, Settlement::Ack, cx);
            }
            put_ack(cx.out.buf(), cx.version, kind, id, Reason::SUCCESS);
        }
        Ok(())
    }

    /// Tells the client of an error, and ends the connection.
    #[cold]
    pub(super) fn fail<B: Broker>(&mut self, fault: Fault, cx: &mut Turn<'_, B>) {
        let Fault { reason, text } = fault;
        let buffer = cx.out.buf();
        let text = text.into_owned();
        let (end, fate) = match self.phase {
            Phase::Draining(..) | Phase::Closed => return,
            Phase::New | Phase::Opening => {
                put_refusal(buffer, cx.version, reason);
                let user = self.opening.as_ref().and_then(|it| it.claimed_user());
                let end = match user.map(str::to_owned) {
                    Some(user) => ConnectionEnd::LoginRefused { user, reason: text },
                    None => ConnectionEnd::Handshake(text),
                };
                (end, WillFate::Discard)
            }
            Phase::Running => {
                put_disconnect(buffer, cx.version, reason);
                let is_replaced = reason == Reason::TAKEN_OVER;
                let end = ConnectionEnd::ByServer { code: ReplyCode(reason.0.into()), text };
                (end, if is_replaced { WillFate::Successor } else { WillFate::Publish })
            }
        };
        self.stop(end, fate, cx);
    }

    /// Ends the connection without a further packet.
    pub(super) fn stop<B: Broker>(
        &mut self,
        end: ConnectionEnd,
        fate: WillFate,
        cx: &mut Turn<'_, B>,
    ) {
        cx.core.set_end(end);
        self.opening = None;
        self.plan = None;
        self.suspend_scans(cx);
        self.collect(cx);
        if self.has_unfinished_publishes(cx.broker) {
            self.deliveries.pause(cx);
            self.phase = Phase::Draining(cx.now.plus(DRAIN_MS), fate);
        } else {
            self.release(fate, cx);
        }
    }

    /// Handles the loss of the transport.
    pub(super) fn abort<B: Broker>(&mut self, cx: &mut Turn<'_, B>) {
        cx.core.note_closed(cx.client);
        self.suspend_scans(cx);
        self.collect(cx);
        let fate = match self.phase {
            Phase::Draining(_, fate) => fate,
            Phase::Running => WillFate::Publish,
            Phase::New | Phase::Opening | Phase::Closed => WillFate::Discard,
        };
        self.release(fate, cx);
    }

    fn suspend_scans<B>(&mut self, cx: &Turn<'_, B>) {
        if let (Some(mut scans), Some(session)) = (self.scans.take(), &mut self.session) {
            scans.suspend(session, cx);
        }
    }

    fn release<B: Broker>(&mut self, fate: WillFate, cx: &mut Turn<'_, B>) {
        // Until the CONNACK, the QoS 2 state is that of the previous connection.
        let was_running = !matches!(self.phase, Phase::New | Phase::Opening);
        self.phase = Phase::Closed;
        let publishes = self.exchanges.as_ref().map(|it| &it.publishes);
        let qos2 = was_running.then(|| qos2_state(publishes, &self.deliveries, true, cx.broker));
        self.deliveries.close(cx);
        if let Some(it) = &mut self.exchanges {
            it.publishes.producer.close(cx.client, cx.broker);
        }
        if let Some(session) = self.session.take() {
            session.leave(fate, qos2, cx);
        }
    }

    pub(super) fn clear_routes(&mut self) {
        if let Some(it) = &mut self.exchanges {
            it.publishes.producer.clear_routes();
        }
    }

    /// Returns the client's activity as the channel 0, if it has any. Flushes its counters.
    pub(super) fn info(&mut self, client: &ClientState) -> Option<ChannelInfo> {
        let (consumers, unacked) = self.deliveries.snapshot();
        if consumers.is_empty() && self.exchanges.is_none() && self.deliveries.is_drained() {
            return None;
        }
        let publishes = self.exchanges.as_mut().map(|it| &mut it.publishes);
        let unconfirmed = publishes.as_ref().map_or(0, |it| it.n_unanswered() as u64);
        Some(ChannelInfo {
            key: client.key(),
            consumers,
            unacked,
            unconfirmed,
            uncommitted: 0,
            uncommitted_acks: 0,
            prefetch: 0,
            global_prefetch: 0,
            confirm: true,
            transactional: false,
            waiting: self.plan.is_some(),
            counters: client.counters.messages,
            flows: publishes.map(|it| it.producer.flows()).unwrap_or_default(),
        })
    }
}

impl Exchanges {
    #[inline]
    fn of<'a>(
        slot: &'a mut Option<Box<Self>>,
        client: &ClientState,
        body_max: u64,
    ) -> &'a mut Self {
        slot.get_or_insert_with(|| {
            let key = ChannelKey { number: 1, ..client.key() };
            Box::new(Self { publishes: Publishes::new(key, body_max), saves: Saves::default() })
        })
    }
}

fn qos2_state(
    publishes: Option<&Publishes>,
    deliveries: &Deliveries,
    has_ended: bool,
    broker: &impl Broker,
) -> Qos2State {
    let received = publishes.map(Publishes::stored).unwrap_or_default();
    let released = deliveries.in_flight.released();
    let reserved = deliveries.in_flight.reserved();
    let labels = publishes.and_then(|publishes| publishes.labels(has_ended));
    // Labels prove the feature level too, of which this node may not have learned yet.
    let is_extended = labels.is_some() || broker.environment().level.supports_send_ids();
    let completed = if is_extended { deliveries.in_flight.completed() } else { Vec::new() };
    Qos2State { owner: None, received, released, reserved, labels, completed }
}
