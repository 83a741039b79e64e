//! Counts, logs and remembers messages that are permanently dropped.
//!
//! Code that has a `Turn` calls `Turn::record_drop`; queues report through their effects. Both are
//! collected per turn and reach the counters and the log in `Dispatcher::finish`, when no queue is
//! locked. Code without a turn calls [`DropLog::record`]. Only the node that decides on a drop
//! records it, never a follower or a replay.
//!
//! The messages themselves take a second way, `Turn::drop_samples`, as far as they are in memory.

mod describe;
mod limiter;
mod recent;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use leveret_cluster::metadata::MetadataEvent;
use leveret_engine::drops::{DropCause, DropSite, DropTotal, Dropped};
use leveret_engine::view::{DropGroup, DropQuery};
use leveret_engine::{QueueMeta, Timestamp};
use parking_lot::Mutex;

use self::describe::{describe, is_unroutable};
use self::limiter::{Limiter, Line};
use self::recent::RecentDrops;
use crate::state::{Armed, Leads, NodeState, Peers, SiteSamples, Timer};

pub(super) use self::describe::client_of;

/// The most routing keys in one log line.
const LOGGED_KEYS_MAX: usize = 8;

/// The drop counters of a node and the state of their log.
pub(crate) struct DropLog {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    /// Indexed by cause. Each has its own log budget, so routine drops cannot crowd out warnings.
    accounts: [Account; DropCause::ALL.len()],
    armed: Armed,
    recent: Mutex<RecentDrops>,
    /// Every drop with its time.
    #[cfg(test)]
    pub(crate) history: Mutex<Vec<(Dropped, Timestamp)>>,
}

#[derive(Default)]
struct Account {
    n_messages: AtomicU64,
    n_unmeasured: AtomicU64,
    limiter: Mutex<Limiter>,
}

impl DropLog {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            accounts: Default::default(),
            armed: Armed::default(),
            recent: Mutex::default(),
            #[cfg(test)]
            history: Mutex::default(),
        })
    }

    /// The counters of every cause.
    pub(crate) fn totals(&self) -> Vec<DropTotal> {
        let total = |(cause, account): (DropCause, &Account)| DropTotal {
            cause,
            n_messages: account.n_messages.load(Ordering::Relaxed),
            n_unmeasured: account.n_unmeasured.load(Ordering::Relaxed),
        };
        DropCause::ALL.into_iter().zip(&self.accounts).map(total).collect()
    }

    /// Returns the recent drops that match, the latest first.
    pub(crate) fn recent(&self, query: &DropQuery) -> Vec<DropGroup> {
        self.recent.lock().select(query)
    }

    /// Forgets the recent drops of a deleted vhost.
    pub(crate) fn forget_vhost(&self, vhost: &str) {
        self.recent.lock().forget_vhost(vhost);
    }

    /// Keeps descriptions of dropped messages, which [`Self::record`] counts afterwards.
    pub(super) fn sample(&self, samples: &SiteSamples, now: Timestamp) {
        let SiteSamples { vhost, site, runs, publisher } = samples;
        for cause in runs.causes() {
            let records = runs.messages().filter(|(own, _)| *own == cause);
            let described = records.map(|(_, it)| describe(&it, cause, publisher.as_deref(), now));
            self.recent.lock().sample((vhost, site), cause, described, now);
        }
    }

    /// Logs the suppressed counts that are due at `now`, and returns when the next are.
    fn flush(&self, now: Timestamp) -> Option<Timestamp> {
        let flush = |(cause, account): (DropCause, &Account)| {
            let (lines, due) = {
                let mut limiter = account.limiter.lock();
                (limiter.flush(now), limiter.due())
            };
            lines.iter().for_each(|line| self.log(cause, line));
            due
        };
        DropCause::ALL.into_iter().zip(&self.accounts).filter_map(flush).min()
    }

    /// Counts dropped messages and logs them, now or as part of a later summary.
    pub(crate) fn record(&self, dropped: Dropped, now: Timestamp) {
        #[cfg(test)]
        self.history.lock().push((dropped.clone(), now));
        let Dropped { vhost, site, cause, n } = dropped;
        self.note_lost_letters(&vhost, &site, (cause, n), now);
        let account = &self.accounts[cause as usize];
        account.n_messages.fetch_add(n, Ordering::Relaxed);
        self.recent.lock().count((&vhost, &site), cause, n, now);
        let (line, due) = {
            let mut limiter = account.limiter.lock();
            (limiter.admit((vhost, site), n, now), limiter.due())
        };
        self.state.timers().arm(Timer::DropLog, &self.armed, due);
        if let Some(line) = line {
            self.log(cause, &line);
        }
    }

    /// Tells a queue that its dead letters were lost, so that its explanation can say so.
    fn note_lost_letters(
        &self,
        vhost: &str,
        site: &DropSite,
        (cause, n): (DropCause, u64),
        now: Timestamp,
    ) {
        use DropCause::{DeadLetterCycle, DeadLetterRefused, DeadLetterUnroutable};
        if let DeadLetterUnroutable | DeadLetterCycle | DeadLetterRefused = cause
            && let DropSite::Queue(name) = site
        {
            let id = self.state.topology().read().queue(vhost, name).map(|queue| queue.id);
            if let Some(cell) = id.and_then(|id| self.state.queues().get(id)) {
                cell.queue.lock().log_mut().note_lost_letters(cause, n, now);
            }
        }
    }

    /// Records that a queue may have lost messages whose number is known only to a lost node.
    fn record_unmeasured_drop(
        &self,
        vhost: &Arc<str>,
        queue: &Arc<str>,
        cause: DropCause,
        now: Timestamp,
    ) {
        self.accounts[cause as usize].n_unmeasured.fetch_add(1, Ordering::Relaxed);
        let site = DropSite::Queue(Arc::clone(queue));
        self.record(Dropped { vhost: Arc::clone(vhost), site, cause, n: 0 }, now);
    }

    /// Records the unclean promotions that make this node a leader. A promotion that is replayed
    /// from the log names an earlier incarnation as the leader, so it is not counted again.
    pub(crate) fn record_stale_promotions(&self, events: &[MetadataEvent], now: Timestamp) {
        for event in events {
            if let MetadataEvent::UncleanPromotion { queue, .. } = event
                && self.peers.leads(*queue)
                && let Some(meta) = self.state.queue_meta(*queue)
            {
                self.record_unmeasured_drop(
                    &meta.vhost,
                    &meta.name,
                    DropCause::StalePromotion,
                    now,
                );
            }
        }
    }

    /// Records that a log entry deletes a non-durable queue because its node is lost. Every node
    /// applies the entry; the live node with the lowest id records it.
    pub(crate) fn record_lost_queue(&self, queue: &QueueMeta, now: Timestamp) {
        let first_live =
            self.peers.metadata().nodes().find(|(_, node)| node.is_live()).map(|(id, _)| id);
        if self.peers.membership().map(|me| me.node) == first_live {
            self.record_loss(queue, now);
        }
    }

    /// Like [`Self::record_lost_queue`], for a queue that is not in the Raft log.
    ///
    /// If its node has restarted or was forgotten without being fenced first, every node that
    /// notices records it. No single one is sure to: the restarted node has never known the queue,
    /// and another may get the removal from a peer before it applies the entry that explains it.
    pub(crate) fn record_lost_unmirrored_queue(&self, queue: &QueueMeta, now: Timestamp) {
        if self.peers.home_of_transient(queue.id) == Leads::Nobody {
            self.record_loss(queue, now);
        } else {
            self.record_lost_queue(queue, now);
        }
    }

    fn record_loss(&self, queue: &QueueMeta, now: Timestamp) {
        // The end of its owner's connection deletes an exclusive queue in any case.
        if queue.exclusive_owner.is_none() {
            self.record_unmeasured_drop(&queue.vhost, &queue.name, DropCause::NodeLost, now);
        }
    }

    /// Logs the suppressed counts that are due.
    pub(crate) fn tick(&self, now: Timestamp) {
        self.armed.reset();
        self.state.timers().arm(Timer::DropLog, &self.armed, self.flush(now));
    }

    /// Logs all drops that the rate limit has held back. To be called before the process exits.
    pub(crate) fn flush_all(&self) {
        self.flush(Timestamp(u64::MAX));
    }

    /// Writes a line, for unroutable messages with the keys that were sampled since the last one.
    fn log(&self, cause: DropCause, line: &Line) {
        let keys = match &line.place {
            Some((vhost, site)) if is_unroutable(cause) => {
                Some(self.recent.lock().take_new_keys((vhost, site), cause, LOGGED_KEYS_MAX))
            }
            _ => None,
        };
        write_line(cause, line, &keys.unwrap_or_default());
    }
}

/// Writes one line. Names are fields, which the log formatter quotes and escapes.
fn write_line(cause: DropCause, line: &Line, keys: &[String]) {
    let routing_key = keys.first().map(String::as_str);
    let other_keys = keys.get(1..).filter(|rest| !rest.is_empty()).map(tracing::field::debug);
    let (vhost, queue, exchange) = match &line.place {
        Some((vhost, DropSite::Queue(name))) => (Some(&**vhost), Some(&**name), None),
        Some((vhost, DropSite::Exchange(name))) => (Some(&**vhost), None, Some(&**name)),
        None => (None, None, None),
    };
    let reason = cause.as_str();
    let count = (line.n > 0).then_some(line.n);
    let text = match (&line.place, count) {
        (Some(_), Some(_)) => "messages dropped",
        (Some(_), None) => "messages may have been dropped; their number is unknown",
        (None, _) => "messages dropped in further queues or exchanges",
    };
    if cause.is_routine() {
        tracing::info!(vhost, queue, exchange, reason, count, routing_key, other_keys, "{text}");
    } else {
        tracing::warn!(vhost, queue, exchange, reason, count, routing_key, other_keys, "{text}");
    }
}
