//! Sends the retained messages of new subscriptions straight from the store, as the client's window
//! and socket have room. They never enter the session's queue.
//!
//! A retained message precedes every live one of its topic that is newer: the live message waits
//! for it, or pulls it ahead if its consumer cannot wait. A persistent session has its progress in
//! the store, and its next connection goes on from there.

mod outbox;
mod progress;
mod search;

use std::sync::Arc;

use leveret_frontend::Access;
use leveret_frontend::contract::Broker;
use leveret_model::Timestamp;

use self::outbox::Outbox;
pub(super) use self::outbox::{NO_TAG, Window};
use self::progress::Progress;
use self::search::Searches;
use super::deliveries::Recipient;
use super::session::MqttSession;
use super::subscriptions::{Subscriptions, check_topic};
use super::turn::Turn;
use crate::codec::Options;
use crate::hub::{Hub, SharedStore};
use crate::limits::{
    BACKED_UP_BYTES, LATE_RETAINED_MS, RETAINED_BYTES_PER_STEP, RETAINED_PAUSE_MS_MAX,
    SHORT_RETAINED_BYTES_PER_STEP,
};
use crate::message::outbound::Stored;
use crate::store::entry::{Qos2State, Released, StoredMessage, Value};
use crate::store::journal::Ticket;
use crate::store::replay::Replay;

/// The retained messages that a client has yet to get or to acknowledge.
pub(super) struct Scans {
    store: SharedStore,
    searches: Searches,
    outbox: Outbox,
    progress: Progress,
    /// When the second passes are due.
    late_at: Option<Timestamp>,
    /// The ticket that they wait for in a cluster.
    late_sync: Option<Ticket>,
    /// Whether a step is possible without a further event.
    can_step: bool,
    /// When to look at a full socket again, and the length of the pause until then.
    retry_at: Option<Timestamp>,
    pause_ms: u64,
    /// When the searches may go on after a step without a match, if that is yet to come.
    search_at: Option<Timestamp>,
}

impl Scans {
    /// Returns the scans of a connection, and creates them for its first.
    pub(super) fn of<'a>(
        slot: &'a mut Option<Box<Self>>,
        session: &MqttSession,
        hub: &Hub,
    ) -> &'a mut Self {
        slot.get_or_insert_with(|| {
            Box::new(Self {
                store: Arc::clone(session.store()),
                searches: Searches::default(),
                outbox: Outbox::new(hub.settings.set_client_id_annotation),
                progress: Progress::default(),
                late_at: None,
                late_sync: None,
                can_step: false,
                retry_at: None,
                pause_ms: 0,
                search_at: None,
            })
        })
    }

    /// Notes a subscription before its binding exists, so that no live message can pass unseen.
    pub(super) fn announce(&mut self, filter: Arc<str>) {
        let n_changes = self.store.lock().n_retained_changes();
        self.searches.announce(filter, "".into(), n_changes);
    }

    /// Prepares the scans, unless they will find nothing. The SUBACK waits for the ticket, after
    /// which those of a persistent session are stored, and a cluster node has read every earlier
    /// change: no live message would correct a value that is deleted already.
    pub(super) fn promise<B: Broker>(
        &mut self,
        session: &mut MqttSession,
        cx: &Turn<'_, B>,
    ) -> Option<Ticket> {
        let is_clustered = cx.broker.environment().process.is_some();
        let may_wait = session.is_durable() || is_clustered;
        if !may_wait || !self.searches.may_find_any(&self.store.lock()) {
            return None;
        }
        if session.is_durable() {
            self.save(session, cx.hub, cx.now);
        }
        (is_clustered || self.progress.is_replicated()).then(|| session.sync())
    }

    /// Starts an announced scan, after the SUBACK.
    pub(super) fn start(&mut self, filter: &str, now: Timestamp) {
        self.searches.start(filter);
        self.late_at = Some(now.plus(LATE_RETAINED_MS));
        self.late_sync = None;
    }

    pub(super) fn cancel(&mut self, filter: &str) {
        self.searches.cancel(filter);
        self.progress.note_change();
    }

    /// Takes over the retained messages that the session's previous connection has left. `qos2` is
    /// the state that it has left, and gains the packet ids that must be released.
    pub(super) fn resume<B: Broker>(
        slot: &mut Option<Box<Self>>,
        session: &mut MqttSession,
        subscriptions: &Subscriptions,
        qos2: &mut Option<Qos2State>,
        mut window: Window<'_>,
        cx: &Turn<'_, B>,
    ) {
        let Some(replay) = session.store().lock().replay(session.client_id()) else { return };
        let this = Self::of(slot, session, cx.hub);
        if session.queue() == Some(replay.queue) {
            // The CONNECT has checked the subscriptions, but a delivery can outlast its own.
            let topology = cx.broker.topology();
            let access = Access::new(cx.client, &topology);
            let may_read = |topic: &str| {
                !subscriptions.matching(topic).is_empty()
                    || check_topic(topic, &access, cx.hub).is_ok()
            };
            let store = this.store.lock();
            for scan in replay.scans.into_iter().filter(|scan| subscriptions.contains(&scan.filter))
            {
                let n_changes = store.n_retained_changes();
                this.searches.announce(Arc::clone(&scan.filter), scan.from, n_changes);
                this.searches.start(&scan.filter);
                this.late_at = Some(cx.now);
            }
            for delivery in replay.unanswered {
                let id = delivery.id;
                let qos = delivery.qos;
                let mut released = qos2.iter().flat_map(|state| &state.released);
                if released.any(|known| known.id == id) {
                    continue;
                }
                let found = search::find_one(&store, &delivery.topic, cx.now);
                let is_resent = found.filter(|found| may_read(&found.topic)).is_some_and(|found| {
                    this.outbox.push_again(delivery, &found, &mut window, cx.version, cx.now)
                });
                // The client may hold the id of a message that is gone.
                if !is_resent && qos == 2 {
                    let gone = Released { id, position: u64::MAX, digest: 0 };
                    qos2.get_or_insert_default().released.push(gone);
                }
            }
        }
        this.save(session, cx.hub, cx.now);
    }

    /// Stores the progress of a connection that ends.
    pub(super) fn suspend<B>(&mut self, session: &mut MqttSession, cx: &Turn<'_, B>) {
        if session.is_durable() && self.progress.has_changed() {
            self.save(session, cx.hub, cx.now);
        }
    }

    /// Notes a PUBREC. The replay keeps the packet id until the session's QoS 2 state has it, so
    /// that a crash finds it in at least one of them.
    pub(super) fn note_received(&mut self, id: u16) {
        self.outbox.count_as_sent(id);
    }

    /// Notes a PUBACK, a refusal, or that a PUBREL is sent.
    pub(super) fn note_settled(&mut self, id: u16) {
        match self.outbox.remove(id) {
            Some(2) => self.progress.note_qos2_change(),
            Some(_) => self.progress.note_change(),
            None => {}
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.searches.is_empty() && self.outbox.is_empty() && !self.progress.is_stored()
    }

    pub(super) fn can_step(&self) -> bool {
        self.can_step
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let late_at = if self.late_sync.is_none() { self.late_at } else { None };
        late_at.into_iter().chain(self.retry_at).chain(self.search_at).min()
    }

    /// Returns whether a message of the session's queue may be sent now. One that `cannot_wait`
    /// always may, because the retained message that must precede it is sent first.
    pub(super) fn admit_live(
        message: &Stored<'_>,
        cannot_wait: bool,
        window: &Window<'_>,
        to: &mut Recipient<'_>,
    ) -> bool {
        let Some(this) = to.scans.as_deref_mut() else { return true };
        let Ok(topic) = str::from_utf8(message.topic) else { return true };
        if !cannot_wait && this.outbox.has_unsent(topic) {
            return false;
        }
        let version = message.marks.version;
        let older = this.searches.find_older(topic, version, to.subscriptions, &this.store, to.now);
        if let Some(found) = &older {
            if !cannot_wait {
                return false;
            }
            if let Some(packet) = this.outbox.encode_at_most_once(found, window, to.version, to.now)
            {
                packet.write(to.out, to.counters);
            }
        }
        this.searches.note_live(topic, version, older.is_some(), &this.store);
        true
    }

    /// Does one bounded step.
    pub(super) fn advance<B: Broker>(
        &mut self,
        session: &mut MqttSession,
        subscriptions: &Subscriptions,
        mut window: Window<'_>,
        cx: &mut Turn<'_, B>,
    ) {
        self.start_second_passes(session, &window, cx);
        self.search_at.take_if(|at| *at <= cx.now);
        let is_short = cx.broker.environment().memory.has_much_unread_output();
        let step_bytes =
            if is_short { SHORT_RETAINED_BYTES_PER_STEP } else { RETAINED_BYTES_PER_STEP };
        let has_socket_room = cx.out.len() < BACKED_UP_BYTES.min(step_bytes as usize);
        let mut is_window_full = false;
        if has_socket_room && !self.outbox.has_any_unsent() && self.can_search() {
            is_window_full = !self.take(step_bytes, subscriptions, &mut window, cx);
        }
        let is_done = !self.searches.has_unfinished() && self.outbox.is_empty();
        if session.is_durable() && self.progress.is_due(is_done, cx.now) {
            // A client discards a QoS 2 message whose id it still holds, so the id is stored first.
            let must_wait = self.progress.has_qos2_changed() && self.outbox.has_any_unsent();
            self.save(session, cx.hub, cx.now);
            if must_wait && self.progress.is_replicated() {
                self.outbox.awaited.get_or_insert_with(|| session.sync());
            }
        }
        self.outbox.awaited.take_if(|ticket| session.is_done(*ticket));
        let start = cx.out.total();
        if has_socket_room {
            self.outbox.send(step_bytes, &window, cx.out, &mut cx.client.counters.messages);
        }
        cx.out.mark_deliveries(start);
        let has_more = match self.outbox.has_any_unsent() {
            true => self.outbox.can_send(&window),
            false => self.can_search() && !is_window_full,
        };
        self.can_step = has_more && has_socket_room;
        // No event tells of room in the socket.
        if !has_more || has_socket_room {
            self.retry_at = None;
            self.pause_ms = 0;
        } else if self.retry_at.is_none_or(|at| at <= cx.now) {
            self.pause_ms = (2 * self.pause_ms).clamp(1, RETAINED_PAUSE_MS_MAX);
            self.retry_at = Some(cx.now.plus(self.pause_ms));
        }
    }

    fn can_search(&self) -> bool {
        self.searches.has_ready() && self.search_at.is_none()
    }

    /// Moves the next messages from the store to the outbox. Returns `false` if the window is full.
    fn take<B>(
        &mut self,
        step_bytes: u64,
        subscriptions: &Subscriptions,
        window: &mut Window<'_>,
        cx: &Turn<'_, B>,
    ) -> bool {
        let mut n_free = window.n_free(self.outbox.n_with_id());
        let mut taken = Vec::new();
        let mut bytes = 0;
        let mut has_room = true;
        self.searches.step(&self.store.lock(), subscriptions, cx.now, |found| {
            let needs_id = found.qos() > 0;
            has_room = !needs_id || n_free > 0;
            let is_taken = has_room && bytes < step_bytes;
            if is_taken {
                n_free -= usize::from(needs_id);
                bytes += found.value.bytes(&found.topic);
                taken.push(found);
            }
            is_taken
        });
        if taken.is_empty() && has_room && self.searches.has_ready() {
            self.search_at = self.store.lock().search_turns.next(cx.now);
        }
        self.progress.note_change();
        for found in taken {
            self.outbox.push(&found, window, cx.version, cx.now);
            if found.qos() == 2 {
                self.progress.note_qos2_change();
            }
        }
        has_room
    }

    /// A second pass waits until the client has caught up with its queue, in which most of the
    /// changed messages are.
    fn start_second_passes<B: Broker>(
        &mut self,
        session: &MqttSession,
        window: &Window<'_>,
        cx: &Turn<'_, B>,
    ) {
        if self.late_at.is_none_or(|at| at > cx.now) {
            return;
        }
        let is_behind = self.searches.has_unfinished() || window.is_behind() || !cx.out.is_empty();
        if cx.broker.environment().process.is_some() && (self.late_sync.is_some() || !is_behind) {
            let ticket = *self.late_sync.get_or_insert_with(|| session.sync());
            if !session.is_done(ticket) {
                return;
            }
        }
        self.late_sync = None;
        if is_behind {
            self.late_at = Some(cx.now.plus(LATE_RETAINED_MS));
        } else {
            self.late_at = None;
            self.searches.start_second_passes(self.store.lock().n_retained_changes());
        }
    }

    fn save(&mut self, session: &mut MqttSession, hub: &Hub, now: Timestamp) {
        let unanswered = self.outbox.unanswered();
        let scans = self.searches.positions();
        let is_needed = !unanswered.is_empty() || !scans.is_empty();
        let queue = if is_needed { session.queue() } else { None };
        let replay = queue.map(|queue| Replay { queue, unanswered, scans });
        self.progress.save(replay, session, hub, now);
    }
}

/// A retained message, with the options of the subscription that has found it.
struct Found {
    topic: Arc<str>,
    value: Arc<Value>,
    options: Options,
}

impl Found {
    fn message(&self) -> &StoredMessage {
        match &*self.value {
            Value::Retained(message) => message,
            _ => unreachable!("the entry is a retained message"),
        }
    }

    fn qos(&self) -> u8 {
        self.message().qos.min(self.options.qos)
    }
}
