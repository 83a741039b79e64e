//! Drives the lookups of local clients to their answers, wherever their queues are led.
//!
//! A lookup may be repeated, so a timer is all that it needs: the next step follows a leader's
//! response after a short pause, and a step without a response is sent again, to whichever node
//! leads by then. A request for a lock is driven in the same way, to the node that has the lock.

mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ids::{Epoch, Incarnation};
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::{ProxyCall, ProxyNotice};
use leveret_engine::counter::Counter;
use leveret_engine::limits::STREAM_REFERENCE_BYTES_MAX;
use leveret_engine::queue::lookup::{Demand, Found, Lookup, LookupError, OpenLookup, Progress};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall, StreamError};
use leveret_engine::record::sequence::LATE_MS;
use leveret_engine::session::SessionCall;
use leveret_engine::{ChannelKey, ConnectionId, QueueId, Timestamp};
use leveret_frontend::contract::Event;
use leveret_frontend::subscriber::{LockId, LockRequest, LockResult};
use parking_lot::{Mutex, ReentrantMutex};

use self::writes::{LatestWrites, Target};
use super::locks::{self, LockKeeper};
use super::publishing::PublishForwarder;
use crate::proxy::leader::LeaderProxy;
use crate::state::{Armed, Leads, LockCall, LockCallId, NodeState, Timer, Turn, node_of_id};

pub(crate) use self::writes::overwrites;

/// The most unanswered lookups of one connection. Further ones fail.
const OPEN_LOOKUPS_MAX: u32 = 4096;

/// The most queues that the commits of one connection may wait for. A further commit is refused.
const OPEN_ROOM_CHECKS_MAX: u32 = 65_536;

/// How many of those a lookup counts for if its answer has messages.
const READ_WEIGHT: u32 = 16;

/// The time without progress after which a lookup fails, in milliseconds.
const TIMEOUT_MS: u64 = 60_000;

/// The time after which a step without a response is sent again, in milliseconds.
const RESEND_MS: u64 = 1_000;

/// The longest pause of a lookup that waits, in milliseconds. The pauses double from 1.
const PAUSE_MS_MAX: u64 = 64;

/// The answer to a write that a later one has replaced.
const REPLACED: Found = Found::Stream(StreamAnswer::Done);

/// Takes the answer to a call that the node itself has made to a stream.
pub(crate) type StreamCallback = Box<dyn FnOnce(Result<StreamAnswer, LookupError>) + Send>;

/// The unanswered lookups of this node's clients.
pub(crate) struct Lookups {
    state: Arc<NodeState>,
    leader: Arc<LeaderProxy>,
    locks: Arc<LockKeeper>,
    publishes: Arc<PublishForwarder>,
    armed: Armed,
    /// Held during the attempt of a write, so that it cannot overtake the one that replaces it.
    write_order: ReentrantMutex<()>,
    /// A leaf lock.
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    n_steps: u64,
    /// The lookups between two attempts, by [`Open::step`], each with the time of its next attempt.
    waiting: BTreeMap<u64, (Timestamp, Open)>,
    /// The weight of each connection's lookups.
    weights: BTreeMap<(ConnectionId, Pool), u32>,
    writes: LatestWrites,
    /// The failed stores of offsets. Their counter also has those that a protocol has refused.
    n_refused_stores: u64,
}

struct Open {
    asker: Asker,
    queue: QueueId,
    work: Work,
    /// Set if a later call with the same target replaces this one.
    target: Option<Target>,
    first_step: u64,
    opened_at: Timestamp,
    /// The interruptions of this node by then.
    n_interruptions: u64,
    /// Numbers the current step, so that only one response to it counts.
    step: u64,
    /// The change that must be durable before the answer.
    awaits: Option<(Epoch, OpIndex)>,
    pause_ms: u64,
    fails_at: Timestamp,
}

enum Asker {
    Client { channel: ChannelKey, ticket: u64 },
    Node(StreamCallback),
}

enum Work {
    Lookup(OpenLookup),
    Lock(LockRequest),
}

impl Lookups {
    pub(super) fn new(
        state: &Arc<NodeState>,
        leader: &Arc<LeaderProxy>,
        locks: &Arc<LockKeeper>,
        publishes: &Arc<PublishForwarder>,
    ) -> Self {
        let publishes = Arc::clone(publishes);
        Self {
            state: Arc::clone(state),
            leader: Arc::clone(leader),
            locks: Arc::clone(locks),
            publishes,
            armed: Armed::default(),
            write_order: ReentrantMutex::default(),
            inner: Mutex::default(),
        }
    }

    /// Starts a lookup. It goes on even if its connection closes.
    pub(crate) fn start(
        &self,
        (channel, ticket): (ChannelKey, u64),
        queue: QueueId,
        lookup: Lookup,
        turn: &mut Turn<'_>,
    ) {
        let work = Work::Lookup(OpenLookup::new(lookup));
        self.open(Asker::Client { channel, ticket }, queue, work, turn);
    }

    /// Fails a lookup that has come too late.
    pub(crate) fn refuse(
        &self,
        (channel, ticket): (ChannelKey, u64),
        queue: QueueId,
        lookup: &Lookup,
    ) {
        let call = if let Lookup::Stream(call) = lookup { Some(call) } else { None };
        self.answer(Asker::Client { channel, ticket }, queue, call, Err(LookupError::Unavailable));
    }

    /// Like [`Self::start`] for a [`Lookup::CheckRoom`], but returns the result if it is known now.
    pub(crate) fn check_room(
        &self,
        channel: ChannelKey,
        queue: QueueId,
        demand: Demand,
        turn: &mut Turn<'_>,
    ) -> Option<Result<Found, LookupError>> {
        let lookup = Lookup::CheckRoom(demand);
        if let (_, Progress::Answered(result)) =
            self.leader.lookups().step(queue, &lookup, None, turn)
        {
            return Some(result);
        }
        self.start((channel, queue.0), queue, lookup, turn);
        None
    }

    /// Makes a call to a stream for an operator. `answer` may run before this returns.
    pub(crate) fn ask_stream(
        &self,
        queue: QueueId,
        call: StreamCall,
        now: Timestamp,
        answer: StreamCallback,
    ) {
        let mut turn = Turn::new(now);
        let work = Work::Lookup(OpenLookup::new(Lookup::Stream(call)));
        self.open(Asker::Node(answer), queue, work, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Like [`Self::start`], for a request to renew or settle a lock.
    pub(crate) fn start_lock(
        &self,
        channel: ChannelKey,
        request: LockRequest,
        turn: &mut Turn<'_>,
    ) {
        self.open(Asker::Client { channel, ticket: 0 }, request.queue, Work::Lock(request), turn);
    }

    fn open(&self, asker: Asker, queue: QueueId, work: Work, turn: &mut Turn<'_>) {
        let (step, is_over) = {
            let mut inner = self.inner.lock();
            let total = inner.weights.entry((asker.connection(), work.pool())).or_default();
            *total += work.weight();
            let is_over = *total > work.pool().limit();
            (inner.next_step(), is_over)
        };
        let fails_at = turn.now.plus(TIMEOUT_MS);
        let target = work.stream_call().and_then(|call| Target::of(queue, call));
        let first_step = step;
        let open = Open {
            asker,
            queue,
            work,
            target,
            first_step,
            opened_at: turn.now,
            n_interruptions: self.state.n_interruptions(),
            step,
            awaits: None,
            pause_ms: 0,
            fails_at,
        };
        let checked = if is_over { Err(LookupError::TooManyOpen) } else { self.check(&open.work) };
        if let Err(error) = checked {
            return self.finish(open, Err(error));
        }
        if let Some(target) = open.target.clone() {
            let replaced = {
                let Inner { writes, waiting, .. } = &mut *self.inner.lock();
                writes.replace(target, step).and_then(|earlier| waiting.remove(&earlier))
            };
            if let Some((_, earlier)) = replaced {
                self.finish(earlier, Ok(REPLACED));
            }
        }
        self.attempt(open, turn);
    }

    fn check(&self, work: &Work) -> Result<(), LookupError> {
        let Work::Lookup(lookup) = work else { return Ok(()) };
        if work.stream_call().is_some() && self.state.peers().feature_level() < FeatureLevel::V3 {
            return Err(StreamError::NeedsLevel3.into());
        }
        if matches!(work.stream_call(), Some(StreamCall::QueryPosition { .. }))
            && self.state.peers().feature_level() < FeatureLevel::V4
        {
            return Err(LookupError::Unavailable);
        }
        lookup.step().check()
    }

    /// Serves a call for a lock of this node. The answer may follow later.
    pub(super) fn serve_lock_call(&self, call: &LockCall, turn: &mut Turn<'_>) {
        if let Some(result) = self.locks.start(call, turn) {
            self.answer_lock_call(call.id, result, turn.now);
        }
    }

    /// Answers a call that a connection has taken. `found` is `None` if it lacks the lock.
    pub(crate) fn finish_lock_call(
        &self,
        call: &LockCall,
        found: Option<LockResult>,
        turn: &mut Turn<'_>,
    ) {
        let result = self.locks.finish(call, found, turn);
        self.answer_lock_call(call.id, result, turn.now);
    }

    fn answer_lock_call(&self, call: LockCallId, result: LockResult, now: Timestamp) {
        let peers = self.state.peers();
        let id = (call.incarnation, call.step);
        let epoch = Epoch::default();
        let progress = Progress::Answered(result);
        if call.node == peers.me() {
            self.receive(id, epoch, progress, now);
        } else {
            peers.send_frame(call.node, ProxyNotice::Looked { id, epoch, progress });
        }
    }

    /// Repeats the lookups that are due.
    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        self.armed.reset();
        let (due, next) = {
            let waiting = &mut self.inner.lock().waiting;
            let now = turn.now;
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
        self.repeat_stores_before(&open, turn);
        let _guard = open.target.as_ref().map(|_| self.write_order.lock());
        let is_latest = self.inner.lock().note_step(&open);
        // An interruption is counted before the next lease is set, so read the lease first.
        let awaits_lease = !self.state.has_lease(turn.now)
            && open.work.stream_call().is_some()
            && !self.state.peers().leads(open.queue);
        match &open.work {
            _ if !is_latest => self.finish(open, Ok(REPLACED)),
            _ if self.state.is_deleted(open.queue) => {
                self.finish(open, Err(LookupError::QueueDeleted));
            }
            _ if turn.now >= open.fails_at || self.is_outdated(&open) => {
                self.finish(open, Err(LookupError::Unavailable));
            }
            _ if awaits_lease => self.wait(open, turn.now.plus(PAUSE_MS_MAX)),
            _ if self.follows_publishes(&open, turn.now) => {
                self.advance(open, Epoch::default(), Progress::Waiting, turn.now)
            }
            Work::Lookup(lookup) => {
                let lookup = lookup.step().clone();
                self.ask_leader(open, lookup, turn);
            }
            Work::Lock(request) => {
                let request = request.clone();
                self.ask_lock_keeper(open, request, turn);
            }
        }
    }

    /// Returns whether a write dates from before this node was out of its cluster. Clients of the
    /// other nodes may have made later ones meanwhile.
    fn is_outdated(&self, open: &Open) -> bool {
        open.n_interruptions != self.state.n_interruptions()
            && matches!(&open.work, Work::Lookup(lookup) if overwrites(lookup.step()))
    }

    /// Returns whether a query for a sequence must wait for earlier publishes, which may raise it.
    fn follows_publishes(&self, open: &Open, now: Timestamp) -> bool {
        if !matches!(open.work.stream_call(), Some(StreamCall::QuerySequence { .. })) {
            return false;
        }
        let awaits_other_nodes = self.state.peers().is_cluster_at(FeatureLevel::V4)
            && now.since(open.opened_at) < LATE_MS;
        awaits_other_nodes || self.publishes.has_unconfirmed_from(open.queue, open.opened_at)
    }

    /// Sends the stores that a call must follow again, unless the present leader has them.
    fn repeat_stores_before(&self, open: &Open, turn: &mut Turn<'_>) {
        let Some(call) = open.work.stream_call() else { return };
        let epoch = self.state.peers().epoch_of(open.queue);
        let is_missing = |store: &Open| store.awaits.is_none_or(|(of, _)| of != epoch);
        let stores: Vec<_> = {
            let Inner { writes, waiting, .. } = &mut *self.inner.lock();
            let mut steps = writes.before(open.queue, call);
            steps.retain(|step| waiting.get(step).is_some_and(|(_, store)| is_missing(store)));
            steps.iter().filter_map(|step| waiting.remove(step)).collect()
        };
        stores.into_iter().for_each(|(_, store)| self.attempt(store, turn));
    }

    fn ask_lock_keeper(&self, open: Open, request: LockRequest, turn: &mut Turn<'_>) {
        let peers = self.state.peers();
        let now = turn.now;
        let incarnation = self.incarnation();
        let step = open.step;
        let LockId { connection, number } = request.lock;
        let node = node_of_id(connection.0);
        if node == peers.me() {
            self.wait(open, now.plus(RESEND_MS));
            let id = LockCallId { node, incarnation, step };
            self.serve_lock_call(&LockCall { id, request }, turn);
        } else if !peers.is_cluster_at(FeatureLevel::V3) || !peers.metadata().is_live(node) {
            self.finish(open, request.lost());
        } else if peers.is_reachable(node) {
            self.wait(open, now.plus(RESEND_MS));
            let id = (incarnation, step);
            let queue = request.queue;
            let settlement = request.settlement.as_ref().map(locks::to_wire);
            peers.send_frame(node, ProxyNotice::Lock { id, queue, connection, number, settlement });
        } else {
            self.wait(open, now.plus(PAUSE_MS_MAX));
        }
    }

    fn ask_leader(&self, open: Open, lookup: Lookup, turn: &mut Turn<'_>) {
        let peers = self.state.peers();
        let now = turn.now;
        let Open { queue, awaits, step, .. } = &open;
        let queue = *queue;
        let awaits = *awaits;
        let id = (self.incarnation(), *step);
        match peers.leader_of(queue) {
            Leads::Here => {
                let (epoch, progress) = self.leader.lookups().step(queue, &lookup, awaits, turn);
                self.advance(open, epoch, progress, now);
            }
            Leads::There(node) if peers.is_reachable(node) => {
                let lookup = match lookup {
                    // An older leader can only list all sessions, which includes the wanted ones.
                    Lookup::Session(SessionCall::ListUpdated { skip, top, .. })
                        if !peers.is_cluster_at(FeatureLevel::V3) =>
                    {
                        Lookup::Session(SessionCall::List { skip, top })
                    }
                    // An older leader can be reached, which is all that it can tell.
                    Lookup::CheckRoom(_) if !peers.is_cluster_at(FeatureLevel::V4) => {
                        return self.finish(open, Ok(Found::Done));
                    }
                    lookup => lookup,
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
            Progress::Changed(op) | Progress::Pending { op, .. } => open.awaits = Some((epoch, op)),
            Progress::Advanced | Progress::Peeked { .. } => {
                (open.pause_ms, open.fails_at) = (0, now.plus(TIMEOUT_MS));
            }
            Progress::Answered(_) | Progress::Waiting => {}
        }
        if let Some(result) = open.work.advance(progress) {
            return self.finish(open, result);
        }
        open.step = self.inner.lock().next_step();
        open.pause_ms = (2 * open.pause_ms).clamp(1, PAUSE_MS_MAX);
        let at = now.plus(open.pause_ms);
        self.wait(open, at);
    }

    fn wait(&self, open: Open, until: Timestamp) {
        {
            let mut inner = self.inner.lock();
            inner.note_step(&open);
            inner.waiting.insert(open.step, (until, open));
        }
        self.state.timers().arm(Timer::Lookups, &self.armed, Some(until));
    }

    fn finish(&self, open: Open, result: Result<Found, LookupError>) {
        let account = (open.asker.connection(), open.work.pool());
        {
            let Inner { weights, writes, .. } = &mut *self.inner.lock();
            if let Some(target) = &open.target {
                writes.finish(target, open.first_step);
            }
            let Some(total) = weights.get_mut(&account) else {
                unreachable!("an open lookup is counted")
            };
            *total -= open.work.weight();
            if *total == 0 {
                weights.remove(&account);
            }
        }
        self.answer(open.asker, open.queue, open.work.stream_call(), result);
    }

    /// Passes on the result of a lookup, which is `call` if it is for a stream.
    fn answer(
        &self,
        asker: Asker,
        queue: QueueId,
        call: Option<&StreamCall>,
        result: Result<Found, LookupError>,
    ) {
        if let Some(StreamCall::StoreOffset { reference, .. }) = call
            && let Err(error) = &result
        {
            self.note_refused_store(queue, reference, *error);
        }
        match asker {
            // Its channel expects no answer.
            Asker::Client { .. } if matches!(call, Some(StreamCall::KeepAlive { .. })) => {}
            Asker::Client { channel, ticket } => {
                self.state.connections().notify(channel, Event::Found { channel, ticket, result });
            }
            Asker::Node(answer) => answer(result.map(|found| match found {
                Found::Stream(answer) => answer,
                other => unreachable!("{other:?} answers no call to a stream"),
            })),
        }
    }

    /// Counts a failed store, of which its client is not told. Ever fewer of them are logged.
    fn note_refused_store(&self, queue: QueueId, reference: &str, error: LookupError) {
        let Some(meta) = self.state.queue_meta(queue) else { return };
        let total = self.state.counters().add(Counter::StreamOffsetsRefused, 1);
        if self.inner.lock().count_refused_store().is_power_of_two() {
            let vhost = &*meta.vhost;
            let stream = &*meta.name;
            let reason = error.to_string();
            let reference = &reference[..reference.floor_char_boundary(STREAM_REFERENCE_BYTES_MAX)];
            tracing::warn!(vhost, stream, reference, reason, total, "offset not stored");
        }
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

    fn count_refused_store(&mut self) -> u64 {
        self.n_refused_stores += 1;
        self.n_refused_stores
    }

    /// Records the step of a write. Returns `false` if a later one has replaced it.
    fn note_step(&mut self, open: &Open) -> bool {
        let target = open.target.as_ref();
        target.is_none_or(|target| self.writes.note_step(target, open.first_step, open.step))
    }
}

impl Asker {
    /// Returns the connection against whose limit its lookups count. No client has connection 0.
    fn connection(&self) -> ConnectionId {
        match self {
            Self::Client { channel, .. } => channel.connection,
            Self::Node(_) => ConnectionId(0),
        }
    }
}

/// The lookups of a connection that share a limit. A commit must not fail for its other work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pool {
    Commits,
    Others,
}

impl Pool {
    fn limit(self) -> u32 {
        match self {
            Self::Commits => OPEN_ROOM_CHECKS_MAX,
            Self::Others => OPEN_LOOKUPS_MAX,
        }
    }
}

impl Work {
    fn pool(&self) -> Pool {
        match self {
            Self::Lookup(lookup) if matches!(lookup.step(), Lookup::CheckRoom(_)) => Pool::Commits,
            Self::Lookup(_) | Self::Lock(_) => Pool::Others,
        }
    }

    fn stream_call(&self) -> Option<&StreamCall> {
        let Self::Lookup(lookup) = self else { return None };
        if let Lookup::Stream(call) = lookup.step() { Some(call) } else { None }
    }

    fn weight(&self) -> u32 {
        match self {
            Self::Lookup(lookup) if lookup.step().reads_messages() => READ_WEIGHT,
            Self::Lookup(_) | Self::Lock(_) => 1,
        }
    }

    /// Takes a response, and returns the answer if that was the last one.
    fn advance(&mut self, progress: Progress) -> Option<Result<Found, LookupError>> {
        match (self, progress) {
            (Self::Lookup(lookup), progress) => lookup.advance(progress),
            (Self::Lock(_), Progress::Answered(result)) => Some(result),
            (Self::Lock(_), _) => None,
        }
    }
}
