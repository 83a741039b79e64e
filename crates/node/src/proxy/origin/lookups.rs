//! Drives the lookups of local clients to their answers, wherever their queues are led.
//!
//! A lookup may be repeated, so a timer is all that it needs: the next step follows a leader's
//! response after a short pause, and a step without a response is sent again, to whichever node
//! leads by then.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ids::{Epoch, Incarnation};
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_engine::queue::lookup::{Found, Lookup, LookupError, OpenLookup, Progress};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::session::SessionCall;
use leveret_engine::{ChannelKey, ConnectionId, QueueId, Timestamp};
use leveret_frontend::contract::Event;
use parking_lot::Mutex;

use crate::proxy::leader::LeaderProxy;
use crate::state::{Armed, Leads, NodeState, Timer, Turn};

/// The most unanswered lookups of one connection. Further ones fail.
const OPEN_LOOKUPS_MAX: u32 = 4096;

/// How many of those a lookup counts for if its answer has messages.
const READ_WEIGHT: u32 = 16;

/// The time without progress after which a lookup fails, in milliseconds.
const TIMEOUT_MS: u64 = 60_000;

/// The time after which a step without a response is sent again, in milliseconds.
const RESEND_MS: u64 = 1_000;

/// The longest pause of a lookup that waits, in milliseconds. The pauses double from 1.
const PAUSE_MS_MAX: u64 = 64;

/// The unanswered lookups of this node's clients.
pub(crate) struct Lookups {
    state: Arc<NodeState>,
    leader: Arc<LeaderProxy>,
    armed: Armed,
    /// A leaf lock.
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    n_steps: u64,
    /// The lookups between two attempts, by [`Open::step`], each with the time of its next attempt.
    waiting: BTreeMap<u64, (Timestamp, Open)>,
    /// The weight of each connection's lookups.
    weights: BTreeMap<ConnectionId, u32>,
}

struct Open {
    channel: ChannelKey,
    ticket: u64,
    queue: QueueId,
    lookup: OpenLookup,
    /// Numbers the current step, so that only one response to it counts.
    step: u64,
    /// The change that must be durable before the answer.
    awaits: Option<(Epoch, OpIndex)>,
    pause_ms: u64,
    fails_at: Timestamp,
}

impl Lookups {
    pub(super) fn new(state: &Arc<NodeState>, leader: &Arc<LeaderProxy>) -> Self {
        let (armed, inner) = Default::default();
        Self { state: Arc::clone(state), leader: Arc::clone(leader), armed, inner }
    }

    /// Starts a lookup. It is completed even if its connection closes.
    pub(crate) fn start(
        &self,
        (channel, ticket): (ChannelKey, u64),
        queue: QueueId,
        lookup: Lookup,
        turn: &mut Turn<'_>,
    ) {
        let (checked, added) = (lookup.check(), weight(&lookup));
        let (step, is_over) = {
            let mut inner = self.inner.lock();
            let total = inner.weights.entry(channel.connection).or_default();
            *total += added;
            let is_over = *total > OPEN_LOOKUPS_MAX;
            (inner.next_step(), is_over)
        };
        let (lookup, fails_at) = (OpenLookup::new(lookup), turn.now.plus(TIMEOUT_MS));
        let open =
            Open { channel, ticket, queue, lookup, step, awaits: None, pause_ms: 0, fails_at };
        match checked {
            Err(error) => self.finish(&open, Err(error)),
            Ok(()) if is_over => self.finish(&open, Err(LookupError::TooManyOpen)),
            Ok(()) => self.attempt(open, turn),
        }
    }

    /// Repeats the lookups that are due.
    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        self.armed.reset();
        let (due, next) = {
            let (waiting, now) = (&mut self.inner.lock().waiting, turn.now);
            let due = Vec::from_iter(waiting.extract_if(.., |_, (at, _)| *at <= now));
            (due, waiting.values().map(|(at, _)| *at).min())
        };
        self.state.timers().arm(Timer::Lookups, &self.armed, next);
        for (_, (_, open)) in due {
            self.attempt(open, turn);
        }
    }

    /// Takes another node's response, unless it is a second one or is meant for an earlier process.
    pub(super) fn receive(
        &self,
        (incarnation, step): (Incarnation, u64),
        epoch: Epoch,
        progress: Progress,
        now: Timestamp,
    ) {
        let is_own = incarnation == self.incarnation();
        let waiting = is_own.then(|| self.inner.lock().waiting.remove(&step)).flatten();
        if let Some((_, open)) = waiting {
            self.advance(open, epoch, progress, now);
        }
    }

    fn attempt(&self, open: Open, turn: &mut Turn<'_>) {
        let (peers, now, Open { queue, awaits, step, .. }) = (self.state.peers(), turn.now, &open);
        let (queue, awaits, id) = (*queue, *awaits, (self.incarnation(), *step));
        match peers.leader_of(queue) {
            _ if self.state.is_deleted(queue) => self.finish(&open, Err(LookupError::QueueDeleted)),
            _ if now >= open.fails_at => self.finish(&open, Err(LookupError::Unavailable)),
            Leads::Here => {
                let handler = self.leader.lookups();
                let (epoch, progress) = handler.step(queue, open.lookup.step(), awaits, turn);
                self.advance(open, epoch, progress, now);
            }
            Leads::There(node) if peers.is_reachable(node) => {
                let lookup = match open.lookup.step() {
                    // An older leader can only list all sessions, which includes the wanted ones.
                    &Lookup::Session(SessionCall::ListUpdated { skip, top, .. })
                        if !peers.is_cluster_at(FeatureLevel::V3) =>
                    {
                        Lookup::Session(SessionCall::List { skip, top })
                    }
                    lookup => lookup.clone(),
                };
                // It must be in the table before the response can arrive.
                self.wait(open, now.plus(RESEND_MS));
                peers.send_frame(node, ProxyCall::Lookup { id, queue, lookup, awaits });
            }
            Leads::There(_) | Leads::Nobody => self.wait(open, now.plus(PAUSE_MS_MAX)),
        }
    }

    fn advance(&self, mut open: Open, epoch: Epoch, progress: Progress, now: Timestamp) {
        match progress {
            Progress::Changed(op) => open.awaits = Some((epoch, op)),
            Progress::Advanced | Progress::Peeked { .. } => {
                (open.pause_ms, open.fails_at) = (0, now.plus(TIMEOUT_MS));
            }
            Progress::Answered(_) | Progress::Waiting => {}
        }
        if let Some(result) = open.lookup.advance(progress) {
            return self.finish(&open, result);
        }
        open.step = self.inner.lock().next_step();
        open.pause_ms = (2 * open.pause_ms).clamp(1, PAUSE_MS_MAX);
        let at = now.plus(open.pause_ms);
        self.wait(open, at);
    }

    fn wait(&self, open: Open, until: Timestamp) {
        self.inner.lock().waiting.insert(open.step, (until, open));
        self.state.timers().arm(Timer::Lookups, &self.armed, Some(until));
    }

    fn finish(&self, open: &Open, result: Result<Found, LookupError>) {
        let &Open { channel, ticket, .. } = open;
        {
            let weights = &mut self.inner.lock().weights;
            let Some(total) = weights.get_mut(&channel.connection) else {
                unreachable!("an open lookup is counted")
            };
            *total -= weight(open.lookup.step());
            if *total == 0 {
                weights.remove(&channel.connection);
            }
        }
        self.state.connections().notify(channel, Event::Found { channel, ticket, result });
    }

    fn incarnation(&self) -> Incarnation {
        self.state.peers().membership().map(|me| me.incarnation).unwrap_or_default()
    }
}

impl Inner {
    fn next_step(&mut self) -> u64 {
        self.n_steps += 1;
        self.n_steps
    }
}

fn weight(lookup: &Lookup) -> u32 {
    if lookup.reads_messages() { READ_WEIGHT } else { 1 }
}
