//! A connection's entries in the store: its claim to the client id, its session, its will, its
//! QoS 2 state and its replay.

use std::sync::Arc;
use std::task::Waker;

use leveret_frontend::contract::Broker;
use leveret_frontend::{Access, ClientState};
use leveret_model::{BrokerError, ConnectionId, Permission, QueueId, Timestamp, Topology};
use leveret_settings::or_unlimited;
use tracing::warn;

use super::turn::Turn;
use crate::Settings;
use crate::fault::{Fault, Reason};
use crate::hub::{Hub, SharedStore};
use crate::limits::{SESSIONLESS_WILL_DELAY_S_MAX, TAKEOVER_WAIT_MS};
use crate::store::Store;
use crate::store::entry::{
    Kind, Owner, Qos2State, SessionRecord, SessionState, Share, Stamp, Value, Will,
};
use crate::store::journal::Ticket;
use crate::store::replay::Replay;
use crate::topic;

pub(super) struct MqttSession {
    client_id: Arc<str>,
    store: SharedStore,
    waker: Waker,
    owner: Owner,
    /// [`Store::n_discards`] at the claim.
    n_discards: u64,
    /// The stamp of the claim, or of the last change to the session's entry.
    stamp: Stamp,
    /// Whether the store has an entry for the session.
    is_recorded: bool,
    /// Whether its queue and QoS 2 state outlast the connection.
    is_durable: bool,
    /// The expiry that the client has asked for.
    expiry_s: u32,
    /// The limit on it; `None` if the CONNECT asked for none.
    expiry_s_max: Option<u32>,
    queue: Option<QueueId>,
    shares: Vec<Share>,
    will: Option<Stamp>,
    /// The versions of its last writes of these entries, or 0.
    qos2_version: u64,
    replay_version: u64,
}

/// The session that a CONNECT asks for.
pub(super) struct Claim {
    pub(super) client_id: Arc<str>,
    /// Whether it continues the previous one, whose queue and shared subscriptions follow.
    pub(super) is_present: bool,
    pub(super) queue: Option<QueueId>,
    pub(super) shares: Vec<Share>,
    pub(super) requested_expiry_s: u32,
    pub(super) expiry_s_max: u32,
    pub(super) has_will: bool,
    pub(super) asked_at: Timestamp,
}

/// The fate of a will when its connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WillFate {
    Discard,
    Publish,
    /// The next connection decides. If it fails before that, the will is published.
    Successor,
}

impl MqttSession {
    /// Takes the client id from any other connection. The ticket is that of the writes, if any.
    pub(super) fn claim<B: Broker>(
        claim: Claim,
        shared: SharedStore,
        cx: &Turn<'_, B>,
    ) -> Result<(Self, Option<Ticket>), Fault> {
        let Claim { client_id, is_present, queue, shares, requested_expiry_s, .. } = claim;
        let is_durable = is_present || requested_expiry_s.min(claim.expiry_s_max) > 0;
        let waker = cx.broker.waker(cx.client.key());
        let owner = cx.hub.owner(cx.broker);
        let continues = is_present && has_running_will(&shared, &client_id, cx);
        let mut store = shared.lock();
        store.check_live()?;
        let is_known = store.get(Kind::Session, &client_id).is_some();
        if !is_known && is_durable || claim.has_will {
            check_room(&store, !is_known && is_durable, &cx.hub.settings)?;
        }
        let stamp = store.new_claim(&client_id, claim.asked_at);
        store.presences.claim(&client_id, cx.client.id, &waker, stamp);
        let session = Self {
            client_id,
            store: Arc::clone(&shared),
            waker,
            owner,
            n_discards: store.n_discards(),
            stamp,
            is_recorded: is_durable,
            is_durable,
            expiry_s: requested_expiry_s,
            expiry_s_max: (requested_expiry_s > 0).then_some(claim.expiry_s_max),
            queue,
            shares,
            will: None,
            qos2_version: 0,
            replay_version: 0,
        };
        session.decide_will(&mut store, continues, cx.now);
        // Other nodes learn of the claim even from a deletion.
        let is_written = is_durable || is_known || owner.member.is_some();
        if is_written {
            let value = is_durable.then(|| session.record(SessionState::Connected(owner)));
            store.write(Kind::Session, &session.client_id, stamp, value);
        }
        let ticket = is_written.then(|| store.journal.sync(Some(&session.waker)));
        Ok((session, ticket))
    }

    /// Cancels the previous connection's will, or makes it due.
    fn decide_will(&self, store: &mut Store, continues: bool, now: Timestamp) {
        let Some((_, value)) = store.get(Kind::Will, &self.client_id) else { return };
        let Value::Will(will) = &*value else { return };
        let value = match will.due_at {
            _ if is_cancelled(will, continues, now) => None,
            Some(_) => return,
            None => {
                Some(Value::Will(Will { owner: self.owner, due_at: Some(now), ..will.clone() }))
            }
        };
        store.write(Kind::Will, &self.client_id, self.stamp, value);
    }

    /// Returns whether the previous connection has stored its last state, and its will is out.
    pub(super) fn has_no_predecessor(&self, hub: &Hub, broker: &impl Broker) -> bool {
        let store = self.store.lock();
        let is_clear = store.presences.is_alone(&self.client_id)
            && store.get(Kind::Will, &self.client_id).is_none();
        let writer = store.get(Kind::Qos2, &self.client_id).and_then(|(_, it)| it.owner());
        drop(store);
        is_clear && writer.is_none_or(|it| it == self.owner || !hub.is_running(it, broker))
    }

    /// Ends the takeover: stores the will, and returns the QoS 2 state if the session is present.
    /// The ticket is that of the writes, if any.
    pub(super) fn resume(
        &mut self,
        is_present: bool,
        will: Option<Will>,
        connection: ConnectionId,
        now: Timestamp,
    ) -> (Option<Qos2State>, Option<Ticket>) {
        let mut store = self.store.lock();
        let id = &self.client_id;
        store.presences.stop_waiting(id, connection);
        let stored = store.get(Kind::Qos2, id).map(|(_, value)| value);
        let mut resumed = None;
        if is_present && let Some(Value::Qos2(state)) = stored.as_deref() {
            resumed = Some(Qos2State { owner: Some(self.owner), ..state.clone() });
        }
        // A new session must not inherit a state that another node has yet to write.
        if stored.is_some() || !is_present && self.is_durable && self.owner.member.is_some() {
            let stamp = store.stamp_under(self.stamp, Kind::Qos2, id, 0);
            store.write(Kind::Qos2, id, stamp, resumed.clone().map(Value::Qos2));
            self.qos2_version = stamp.version;
        }
        if let Some(mut will) = will {
            let expiry_s = self.expiry_s();
            let most = if expiry_s > 0 { expiry_s } else { SESSIONLESS_WILL_DELAY_S_MAX };
            will.delay_s = will.delay_s.min(most);
            let stamp = store.stamp_under(self.stamp, Kind::Will, id, 0);
            if store.get(Kind::Will, id).is_some_and(|(known, _)| known < stamp) {
                self.set_will_aside(&mut store, now);
            }
            store.write(Kind::Will, id, stamp, Some(Value::Will(will)));
            self.will = Some(stamp);
        }
        let is_written = self.will.is_some() || stored.is_some();
        (resumed, is_written.then(|| store.journal.sync(Some(&self.waker))))
    }

    /// Moves a will that is still refused to a key of its own. It is no longer retained, which
    /// would replace the state that its client publishes now.
    fn set_will_aside(&self, store: &mut Store, now: Timestamp) {
        let Some((known, value)) = store.get(Kind::Will, &self.client_id) else { return };
        let Value::Will(mut will) = Arc::unwrap_or_clone(value) else {
            unreachable!("the entry is a will");
        };
        (will.owner, will.message.retain) = (self.owner, false);
        will.due_at.get_or_insert(now);
        let key = Will::key_aside(&self.client_id, known);
        let stamp = store.new_stamp(Kind::Will, &key, now);
        store.write(Kind::Will, &key, stamp, Some(Value::Will(will)));
    }

    pub(super) fn client_id(&self) -> &Arc<str> {
        &self.client_id
    }

    pub(super) fn store(&self) -> &SharedStore {
        &self.store
    }

    /// Returns a number that is greater for each later connection of the session.
    pub(super) fn version(&self) -> u64 {
        self.stamp.version
    }

    pub(super) fn is_durable(&self) -> bool {
        self.is_durable
    }

    /// Returns the expiry under the present limit.
    pub(super) fn expiry_s(&self) -> u32 {
        self.expiry_s.min(self.expiry_s_max.unwrap_or(0))
    }

    /// Returns the session's queue, once it has one.
    pub(super) fn queue(&self) -> Option<QueueId> {
        self.queue
    }

    pub(super) fn set_queue(&mut self, queue: QueueId) {
        self.queue = Some(queue);
    }

    pub(super) fn shares(&self) -> &[Share] {
        &self.shares
    }

    /// Removes a shared subscription, and returns whether it existed.
    pub(super) fn remove_share(&mut self, filter: &str) -> bool {
        self.shares.extract_if(.., |share| *share.filter == *filter).count() > 0
    }

    pub(super) fn add_share(&mut self, share: Share) {
        self.shares.push(share);
    }

    /// Checks that the store has room for the session to grow.
    pub(super) fn check_room(&self, settings: &Settings) -> Result<(), Fault> {
        check_room(&self.store.lock(), !self.is_recorded, settings)
    }

    /// Applies the Session Expiry Interval of a DISCONNECT.
    pub(super) fn set_expiry(&mut self, expiry_s: u32) -> Result<(), Fault> {
        if expiry_s > 0 && self.expiry_s_max.is_none() {
            return Err(Fault::protocol("DISCONNECT cannot make a session persistent"));
        }
        self.expiry_s = expiry_s;
        Ok(())
    }

    pub(super) fn check_claim(&self, connection: ConnectionId) -> Result<(), Fault> {
        let store = self.store.lock();
        let is_adopted = |kind, own| store.is_adopted(kind, &self.client_id, own);
        if self.will.is_some_and(|own| is_adopted(Kind::Will, own))
            || self.is_recorded && is_adopted(Kind::Session, self.stamp)
        {
            let text = "the other nodes have ended the connection, because this node was silent";
            return Err(Fault::new(Reason::UNSPECIFIED, text));
        }
        // A slow predecessor on 0.4.0 can write its will last. The client must then set it again.
        let stored_will = || store.get(Kind::Will, &self.client_id).map(|(stamp, _)| stamp);
        let is_will_replaced = self.will.is_some() && stored_will() != self.will;
        if is_will_replaced || !store.presences.holds(&self.client_id, connection) {
            return Err(Fault::new(Reason::TAKEN_OVER, "another connection has the client id"));
        }
        if store.n_discards() != self.n_discards {
            return Err(Fault::new(
                Reason::UNSPECIFIED,
                "this node was cut off from the MQTT store",
            ));
        }
        store.check_live()
    }

    /// Returns a ticket for all writes so far. The connection is woken when it is done.
    pub(super) fn sync(&self) -> Ticket {
        self.store.lock().journal.sync(Some(&self.waker))
    }

    pub(super) fn is_done(&self, ticket: Ticket) -> bool {
        let store = self.store.lock();
        store.journal.is_done(ticket) && store.n_discards() == self.n_discards
    }

    /// Writes the session's queue and shared subscriptions.
    pub(super) fn save(&mut self) {
        self.is_recorded = true;
        self.write(Some(self.record(SessionState::Connected(self.owner))));
    }

    /// Writes the QoS 2 state, as one that this connection may still change.
    pub(super) fn save_qos2(&mut self, state: Qos2State) {
        self.write_qos2(Some(Qos2State { owner: Some(self.owner), ..state }));
    }

    /// Writes or deletes the replay in the replicated store.
    pub(super) fn write_replay(&mut self, replay: Option<Replay>) {
        let mut store = self.store.lock();
        let id = &self.client_id;
        let stamp = store.stamp_under(self.stamp, Kind::Replay, id, self.replay_version);
        store.keep_replay(id, None);
        store.write(Kind::Replay, id, stamp, replay.map(Value::Replay));
        self.replay_version = stamp.version;
    }

    /// Stores the end of the connection with its QoS 2 state, if any, and gives up the client id.
    pub(super) fn leave<B: Broker>(
        mut self,
        fate: WillFate,
        qos2: Option<Qos2State>,
        cx: &Turn<'_, B>,
    ) {
        let has_state = qos2.as_ref().is_some_and(|it| *it != Qos2State::default());
        // Another node may have ended the session so long ago that the deletion is forgotten.
        let has = |kind| self.store.lock().get(kind, &self.client_id).is_some();
        let is_recorded = self.is_recorded && has(Kind::Session);
        if qos2.is_some()
            && (self.qos2_version > 0 && has(Kind::Qos2)
                || is_recorded && self.is_durable && has_state)
        {
            self.write_qos2(if has_state { qos2 } else { None });
        }
        self.release_will(fate, cx);
        if is_recorded {
            let ended = SessionState::DisconnectedAt(cx.now);
            self.write(self.is_durable.then(|| self.record(ended)));
        }
        self.store.lock().presences.leave(&self.client_id, cx.client.id);
    }

    fn release_will<B: Broker>(&self, fate: WillFate, cx: &Turn<'_, B>) {
        let entry = self.store.lock().get(Kind::Will, &self.client_id);
        let Some((stamp, value)) = entry.filter(|(stamp, _)| Some(*stamp) == self.will) else {
            return;
        };
        let Value::Will(will) = &*value else { return };
        // The permission of a token or a backend stands: neither can be asked any more.
        let is_internal = cx.client.user.as_ref().is_some_and(|user| user.grant.is_none());
        let is_permitted = || {
            let checked = check_will(will, cx.client, &cx.broker.topology(), cx.hub);
            checked.inspect_err(|error| warn!(%error, "the will is no longer permitted")).is_ok()
        };
        let wait_ms = if fate == WillFate::Successor { TAKEOVER_WAIT_MS } else { 0 };
        let due_at = Some(cx.now.plus(wait_ms + u64::from(will.delay_s) * 1000));
        let is_kept = fate != WillFate::Discard && (!is_internal || is_permitted());
        let value = is_kept.then(|| Value::Will(Will { due_at, ..will.clone() }));
        self.store.lock().write_after(Kind::Will, &self.client_id, stamp, value);
    }

    fn record(&self, state: SessionState) -> Value {
        let queue = if self.is_durable { self.queue } else { None };
        let shares = self.shares.clone();
        Value::Session(SessionRecord { state, expiry_s: self.expiry_s, queue, shares })
    }

    fn write(&mut self, value: Option<Value>) {
        self.stamp =
            self.store.lock().write_after(Kind::Session, &self.client_id, self.stamp, value);
    }

    fn write_qos2(&mut self, state: Option<Qos2State>) {
        let mut store = self.store.lock();
        let id = &self.client_id;
        let stamp = store.stamp_under(self.stamp, Kind::Qos2, id, self.qos2_version);
        store.write(Kind::Qos2, id, stamp, state.map(Value::Qos2));
        self.qos2_version = stamp.version;
    }
}

/// Returns the will that a claim to the client id would cancel.
pub(super) fn will_to_cancel<B: Broker>(
    store: &SharedStore,
    client_id: &str,
    is_present: bool,
    cx: &Turn<'_, B>,
) -> Option<Will> {
    let (_, value) = store.lock().get(Kind::Will, client_id)?;
    let Value::Will(will) = &*value else { return None };
    let continues = is_present && has_running_will(store, client_id, cx);
    is_cancelled(will, continues, cx.now).then(|| will.clone())
}

/// Returns whether the client id has a will of a process that may still have its connection.
fn has_running_will<B: Broker>(store: &SharedStore, client_id: &str, cx: &Turn<'_, B>) -> bool {
    let owner = store.lock().get(Kind::Will, client_id).and_then(|(_, will)| will.owner());
    owner.is_some_and(|owner| cx.hub.is_running(owner, cx.broker))
}

/// As in Mosquitto, a new connection cancels a will whose delay has not passed, or if it
/// `continues` a session that had a client.
fn is_cancelled(will: &Will, continues: bool, now: Timestamp) -> bool {
    match will.due_at {
        Some(at) => at > now && will.delay_s > 0,
        None => will.delay_s > 0 || continues,
    }
}

/// Checks that a client may publish its will.
pub(super) fn check_will(
    will: &Will,
    client: &ClientState,
    topology: &Topology,
    hub: &Hub,
) -> Result<(), BrokerError> {
    let access = Access::new(client, topology);
    let exchange = &*hub.settings.exchange;
    access.check_exchange(Permission::Write, exchange)?;
    let key: Vec<_> = topic::key(will.topic.as_bytes()).collect();
    access.check_topic_key(Permission::Write, exchange, &key)
}

fn check_room(store: &Store, is_new: bool, settings: &Settings) -> Result<(), Fault> {
    let kinds = Kind::OF_CLIENT.into_iter();
    if is_new && store.index.usage(Kind::Session).n >= or_unlimited(settings.max_sessions) {
        return Err(Fault::limit("mqtt.max_sessions"));
    }
    if kinds.map(|kind| store.index.usage(kind).bytes).sum::<u64>()
        >= or_unlimited(settings.max_session_bytes.0)
    {
        return Err(Fault::limit("mqtt.max_session_bytes"));
    }
    Ok(())
}
