//! Sends the retained messages of new subscriptions, by copying them to the session's queue. A step
//! is bounded, and the next one follows once its copies have been sent.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::HashMap;
use leveret_frontend::contract::Broker;
use leveret_model::Timestamp;

use super::session::MqttSession;
use super::turn::Turn;
use crate::fault::Fault;
use crate::limits::{
    COPIES_PER_STEP, COPY_BYTES_PER_STEP, LATE_RETAINED_MS, LIVE_TOPICS_MAX, POLL_MS,
    TOPICS_PER_STEP,
};
use crate::message::inbound::Composer;
use crate::message::outbound::Stored;
use crate::store::Store;
use crate::store::entry::Value;
use crate::store::journal::Ticket;
use crate::topic;

#[derive(Default)]
pub(super) struct Scans {
    ready: VecDeque<Scan>,
    /// The second passes, each with the time at which it is due.
    late: VecDeque<(Timestamp, Scan)>,
    /// The ticket that the second passes wait for, and when it was issued.
    sync: Option<(Ticket, Timestamp)>,
    composer: Composer,
    /// The copies that are still in the queue.
    n_queued: usize,
    /// When to look whether the queue has dropped them.
    check_at: Timestamp,
    /// The latest version of each retained message that was delivered live.
    live: HashMap<Box<[u8]>, u64>,
}

struct Scan {
    filter: Arc<str>,
    /// The next topic to examine.
    from: Arc<str>,
    /// For a second pass, the store's changes that the first one has covered.
    since: Option<u64>,
}

/// A retained message with its topic and version.
type Found = (Arc<str>, Arc<Value>, u64);

impl Scans {
    pub(super) fn start<B: Broker>(
        &mut self,
        filter: Arc<str>,
        session: &MqttSession,
        cx: &Turn<'_, B>,
    ) {
        self.cancel(&filter);
        let from: Arc<str> = topic::literal_prefix(&filter).into();
        let since = Some(session.store().lock().n_retained_changes());
        let scan = Scan { filter: Arc::clone(&filter), from: Arc::clone(&from), since };
        self.late.push_back((cx.now.plus(LATE_RETAINED_MS), scan));
        self.ready.push_back(Scan { filter, from, since: None });
    }

    pub(super) fn cancel(&mut self, filter: &str) {
        self.ready.retain(|scan| *scan.filter != *filter);
        self.late.retain(|(_, scan)| *scan.filter != *filter);
    }

    pub(super) fn is_finished(&self) -> bool {
        self.ready.is_empty() && self.late.is_empty() && self.n_queued == 0
    }

    pub(super) fn can_step(&self) -> bool {
        !self.ready.is_empty() && self.n_queued == 0
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let late = self.late.front().filter(|_| self.sync.is_none()).map(|(at, _)| *at);
        late.into_iter().chain((self.n_queued > 0).then_some(self.check_at)).min()
    }

    /// Notes a message that leaves the session's queue. Returns `false` for a copy that a live
    /// message has overtaken.
    pub(super) fn admits(&mut self, message: &Stored<'_>) -> bool {
        let Some(version) = message.marks.version else { return true };
        if message.marks.is_copy {
            self.n_queued = self.n_queued.saturating_sub(1);
            return self.live.get(message.topic).is_none_or(|live| *live <= version);
        }
        if let Some(live) = self.live.get_mut(message.topic) {
            *live = version.max(*live);
        } else if self.live.len() < LIVE_TOPICS_MAX {
            self.live.insert(message.topic.into(), version);
        }
        true
    }

    /// Does one step if it is due. `is_drained` tells whether the client awaits no delivery.
    pub(super) fn advance<B: Broker>(
        &mut self,
        session: &MqttSession,
        is_drained: bool,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        self.start_late_passes(session, cx.broker.process().is_some(), cx.now);
        if self.n_queued > 0 && cx.now >= self.check_at {
            self.check_at = cx.now.plus(POLL_MS);
            // A length limit, an expiry or a purge has removed the copies.
            if is_drained {
                self.n_queued = 0;
            }
        }
        let Some(queue) = session.queue().filter(|_| self.can_step()) else { return Ok(()) };
        let found = self.find(&session.store().lock(), cx.now);
        (self.n_queued, self.check_at) = (found.len(), cx.now.plus(POLL_MS));
        for (topic, value, version) in found {
            if let Value::Retained(message) = &*value {
                self.composer.copy((&topic, message, version), queue, cx.origin())?;
            }
        }
        Ok(())
    }

    fn start_late_passes(&mut self, session: &MqttSession, is_clustered: bool, now: Timestamp) {
        if !is_clustered {
            self.sync = Some((Ticket::default(), now));
        }
        if let Some((_, issued_at)) = self.sync.take_if(|(ticket, _)| session.is_done(*ticket)) {
            let n_changes = Some(session.store().lock().n_retained_changes());
            while let Some((_, scan)) = self.late.pop_front_if(|(at, _)| *at <= issued_at) {
                self.ready.extend((scan.since != n_changes).then_some(scan));
            }
        }
        if self.sync.is_none() && self.late.front().is_some_and(|(at, _)| *at <= now) {
            self.sync = Some((session.sync(), now));
        }
    }

    fn find(&mut self, store: &Store, now: Timestamp) -> Vec<Found> {
        let (mut found, mut n_examined, mut bytes) = (Vec::new(), 0, 0);
        while let Some(scan) = self.ready.front_mut() {
            let (filter, from) = (Arc::clone(&scan.filter), Arc::clone(&scan.from));
            let prefix = topic::literal_prefix(&filter);
            let n_max = if filter.contains(['+', '#']) { usize::MAX } else { 1 };
            let all = store.retained_from(&from).take_while(|(name, _)| name.starts_with(prefix));
            for (name, slot) in all.take(n_max) {
                n_examined += 1;
                if n_examined > TOPICS_PER_STEP
                    || found.len() == COPIES_PER_STEP
                    || bytes >= COPY_BYTES_PER_STEP
                {
                    scan.from = Arc::clone(name);
                    return found;
                }
                if let Some(value) = &slot.value
                    && matches!(&**value, Value::Retained(it) if it.expires_at.is_none_or(|at| at > now))
                    && scan.since.is_none_or(|since| slot.change > since)
                    && topic::matches(filter.as_bytes(), name.as_bytes())
                {
                    bytes += value.bytes(name);
                    // In a second pass, the live message with the same version overtakes the copy.
                    let version = slot.stamp.version - u64::from(scan.since.is_some());
                    found.push((Arc::clone(name), Arc::clone(value), version));
                }
            }
            self.ready.pop_front();
        }
        found
    }
}
