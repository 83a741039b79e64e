//! Carries out what a queue asked for: wakes consumers, hands confirms back, routes dead letters on, deletes.
//!
//! Effects of one queue on another (dead letters) are a work list, so that no two queue locks are ever held at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_engine::drops::{DropCause, Dropped};
use leveret_engine::exchange::delay::DueMessage;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::settings::DeadLetterStrategy;
use leveret_engine::{
    Block, ChannelKey, Confirm, ConfirmOutcome, ConfirmRun, ConnectionId, ConsumerId, DeadLetter,
    Effects, Exchange, PublishBatch, Queue, QueueId, QueueMeta, Routable, Routed, Timestamp,
};
use leveret_frontend::{Event, Screening};
use smallvec::SmallVec;

use crate::connections::ConnectionHandle;
use crate::dedup::Dedup;
use crate::journal::GroupHold;
use crate::letters::{Letter, LetterOutcome, LetterTracker, RetryPolicy};
use crate::mailbox::{Ready, Source};
use crate::node::Node;
use crate::queues::QueueCell;
use crate::remote::producer_of;
use crate::timers::Timer;
use crate::topology::Deletion;

/// Unconfirmed bytes that the node itself may have for one queue before messages that no queue
/// holds are slowed down (dead letters of refused publishes) or dropped (traces and events).
pub(crate) const OWN_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// How long a connection is not read when its dead letters exceed that, in milliseconds.
const BACKLOG_THROTTLE_MS: u64 = 1_000;

/// What one turn of a connection (or of the timers) brings about beyond the queue it touches.
pub(crate) struct Turn<'a> {
    pub(crate) now: Timestamp,
    /// The connection whose turn it is: what concerns itself needs no mailbox.
    local: Option<(ConnectionId, &'a mut LocalMail)>,
    /// How long whoever published is not to be read, in milliseconds, since others cannot keep up.
    pub(crate) throttle_ms: u64,
    fx: Effects,
    dead_letters: VecDeque<DeadLetter>,
    /// Messages whose time has come.
    due: VecDeque<DueMessage>,
    /// Dead letters whose queues are to be told what became of them.
    letter_outcomes: Vec<LetterOutcome>,
    /// Holds the journal's open group until the dead letters are in their queues.
    hold: Option<GroupHold>,
    pub(crate) deletes: SmallVec<[Deletion; 1]>,
    /// Consumers of other nodes that have something to take.
    ready_remote: SmallVec<[ConsumerId; 2]>,
    /// Answers to sessions, and who gives them.
    producer_confirms: Vec<(QueueId, ProducerId, Confirm)>,
    /// Answers for publishes through deduplication exchanges.
    pub(crate) tracked: Vec<Confirm>,
    /// Work for the proxies, oldest first.
    proxy_work: VecDeque<ProxyWork>,
}

/// Work for the proxies that arises in code which the proxies call themselves.
pub(crate) enum ProxyWork {
    /// Retries a `basic.get` that another node has sent as `request`.
    RetryGet { cell: Arc<QueueCell>, node: NodeId, request: u64, asked_at: OpIndex },
    /// Admits the new consumers that waited until the existing ones had resumed after a failover.
    AdmitConsumers(QueueId),
    /// Tells a queue's leader that a producer has ended, with all its publishes confirmed.
    EndProducer(QueueId, ProducerId),
}

/// What a turn brings about for the connection whose turn it is.
#[derive(Default)]
pub(crate) struct LocalMail {
    pub(crate) events: Vec<Event>,
    pub(crate) ready: Vec<Ready>,
}

impl<'a> Turn<'a> {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            now,
            local: None,
            throttle_ms: 0,
            fx: Effects::default(),
            dead_letters: VecDeque::new(),
            due: VecDeque::new(),
            letter_outcomes: Vec::new(),
            hold: None,
            deletes: SmallVec::new(),
            ready_remote: SmallVec::new(),
            producer_confirms: Vec::new(),
            tracked: Vec::new(),
            proxy_work: VecDeque::new(),
        }
    }

    pub(crate) fn for_connection(
        connection: ConnectionId,
        own: &'a mut LocalMail,
        now: Timestamp,
    ) -> Self {
        Self { local: Some((connection, own)), ..Self::new(now) }
    }
}

impl Turn<'_> {
    /// Tells a connection that there is something for one of its consumers.
    pub(crate) fn ready(&mut self, to: &ConnectionHandle, ready: Ready) {
        match &mut self.local {
            Some((own, out)) if *own == to.id => out.ready.push(ready),
            _ => to.mailbox.ready(ready),
        }
    }

    /// Schedules work for the proxies at the end of this turn.
    pub(crate) fn defer(&mut self, work: ProxyWork) {
        self.proxy_work.push_back(work);
    }

    /// The messages dropped in this turn; they are counted and logged when it ends.
    pub(crate) fn dropped(&mut self) -> &mut Vec<Dropped> {
        &mut self.fx.dropped
    }

    /// A block that the queue handed back empty.
    pub(crate) fn take_spare(&mut self) -> Option<Block> {
        self.fx.spare.take()
    }

    /// Confirms a message whose queue was deleted meanwhile: that is how a deletion answers what was outstanding.
    // rabbitmq: publisher confirms
    pub(crate) fn confirm_at_once(&mut self, channel: ChannelKey, tag: u64) {
        let settled = Confirm { channel, first_tag: tag, n: 1, outcome: ConfirmOutcome::Accepted };
        if Dedup::owns(&settled) {
            self.tracked.push(settled);
        } else if let Some((_, own)) = &mut self.local {
            own.events.push(Event::Settled(settled));
        }
    }
}

impl Node {
    /// Runs `work` on a queue under its lock, then carries out its effects with the lock released.
    pub(crate) fn with_queue<R>(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut Queue, &mut Effects) -> R,
    ) -> R {
        if turn.hold.is_none() {
            self.journal.yield_to_close();
        }
        let (result, deadline) = {
            let mut queue = cell.queue.lock();
            let result = work(&mut queue, &mut turn.fx);
            if !turn.fx.ops.is_empty() {
                if !turn.fx.dead_letters.is_empty() {
                    turn.hold.get_or_insert_with(|| self.journal.hold());
                }
                if cell.replica.is_present() {
                    self.log_ops(cell, &mut queue, turn.now, &mut turn.fx);
                } else {
                    self.journal.append(cell, &mut turn.fx.ops);
                }
            }
            if turn.fx.delete.take().is_some() {
                turn.deletes.extend(self.decide_deletion(cell));
            }
            let deadline = queue.next_deadline();
            (
                result,
                if cell.replica.is_present() { cell.replica.deadline(deadline) } else { deadline },
            )
        };
        if !cell.deleting.load(Ordering::Relaxed) {
            self.timers.arm(Timer::Queue(cell.id), &cell.armed, deadline);
        }
        self.apply_effects(cell, turn);
        result
    }

    fn apply_effects(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        for (connection, consumer) in turn.fx.wake.drain(..) {
            let ready = || Ready { source: Source::Queue(Arc::clone(cell)), consumer };
            match &mut turn.local {
                Some((own, out)) if *own == connection => out.ready.push(ready()),
                _ if self.is_foreign(connection.0) => turn.ready_remote.push(consumer),
                _ => {
                    self.connections.with(connection, |to| to.mailbox.ready(ready()));
                }
            }
        }
        for settled in turn.fx.settled.drain(..) {
            if LetterTracker::owns(&settled) {
                if settled.outcome == ConfirmOutcome::Rejected && !self.leads(cell.id) {
                    self.letters.retry_if_refused(&settled);
                }
                self.letters.confirm(&settled, |answered| turn.letter_outcomes.push(answered));
            } else if Dedup::owns(&settled) {
                if settled.outcome == ConfirmOutcome::Rejected && !self.leads(cell.id) {
                    self.dedup.mark_retryable(&settled);
                }
                turn.tracked.push(settled);
            } else if let Some(session) = producer_of(settled.channel) {
                turn.producer_confirms.push((cell.id, session, settled));
            } else {
                let connection = settled.channel.connection;
                post(self, &mut turn.local, connection, Event::Settled(settled));
            }
        }
        for (queue, session, settled) in std::mem::take(&mut turn.producer_confirms) {
            self.queue_confirmed(queue, session, &settled, turn);
        }
        for (_, channel, consumer) in turn.fx.cancelled.drain(..) {
            if self.is_foreign(channel.connection.0) {
                self.cancel_remote_consumer(cell.id, consumer);
                continue;
            }
            let event = Event::Cancelled { channel, consumer };
            post(self, &mut turn.local, channel.connection, event);
        }
        turn.dead_letters.extend(turn.fx.dead_letters.drain(..));
        turn.due.extend(turn.fx.due.drain(..));
        if !turn.fx.loads.is_empty() {
            self.journal.loads.request(cell, &mut turn.fx.loads);
        }
        if let Some(timed) = turn.fx.timed.take() {
            self.stages.add(timed);
        }
        for deaths in turn.fx.deaths.drain(..) {
            self.deaths.add(deaths);
        }
    }

    /// Tells a publisher what became of its messages: a client of this node, or letters.
    pub(crate) fn confirm_publisher(&self, settled: Confirm, turn: &mut Turn<'_>) {
        if LetterTracker::owns(&settled) {
            self.letters.confirm(&settled, |answered| turn.letter_outcomes.push(answered));
            return;
        }
        if Dedup::owns(&settled) {
            return turn.tracked.push(settled);
        }
        let connection = settled.channel.connection;
        post(self, &mut turn.local, connection, Event::Settled(settled));
    }

    /// Ends a turn: dead letters reach their queues, queues that are to go are deleted.
    pub(crate) fn finish(&self, turn: &mut Turn<'_>) {
        loop {
            while let Some(work) = turn.proxy_work.pop_front() {
                self.run_proxy_work(work, turn);
            }
            // First, so that the dead letter of a refused publish does not meet its own claim.
            if !turn.tracked.is_empty() {
                self.confirm_tracked(turn);
            }
            while let Some(dead) = turn.dead_letters.pop_front() {
                self.dead_letter(&dead, turn);
            }
            if let Some(due) = turn.due.pop_front() {
                self.release_delayed(&due, turn);
                continue;
            }
            if let Some(consumer) = turn.ready_remote.pop() {
                self.serve_consumer(consumer, turn);
                continue;
            }
            turn.hold = None;
            if let Some(answered) = turn.letter_outcomes.pop() {
                self.complete_letter(answered, turn);
                continue;
            }
            if !turn.tracked.is_empty() || !turn.proxy_work.is_empty() {
                continue;
            }
            let Some(deletion) = turn.deletes.pop() else { break };
            self.propose_deletion(deletion, turn.now);
        }
        for dropped in turn.fx.dropped.drain(..) {
            self.record_drop(dropped, turn.now);
        }
    }

    fn run_proxy_work(&self, work: ProxyWork, turn: &mut Turn<'_>) {
        match work {
            ProxyWork::RetryGet { cell, node, request, asked_at } => {
                // Otherwise that node asks the next leader.
                if self.leads(cell.id) {
                    self.handle_get(node, request, (&cell, Some(asked_at)), turn);
                }
            }
            ProxyWork::AdmitConsumers(queue) => {
                self.admit_consumers(queue, turn);
            }
            ProxyWork::EndProducer(queue, session) => {
                self.end_producer_at_leader(queue, session, turn);
            }
        }
    }

    fn dead_letter(&self, dead: &DeadLetter, turn: &mut Turn<'_>) {
        let held_at = |n: u64| {
            let (queue, position) = (dead.source, dead.held_at?.plus(n));
            Some(Letter { queue, position, tries: self.retry_policy(queue) })
        };
        for (letter, n) in dead.republish(turn.now).zip(0..) {
            let mut block = Block::new();
            letter.push_to(&mut block);
            let keys = letter.routing_keys();
            let message =
                InternalMessage { exchange: letter.exchange(), keys: &keys, block: &block };
            let wanted = |queue: &QueueMeta| !letter.is_cycle(&queue.name);
            match held_at(n) {
                None => {
                    if let Some(cause) = self.send(&dead.vhost, &message, wanted, turn) {
                        turn.record_drop(&dead.vhost, &dead.queue, cause, 1);
                    }
                }
                Some(held) => self.send_tracked(&dead.vhost, &message, wanted, held, turn),
            }
        }
    }

    /// How often the dead letters of a queue are tried, which stay there until then.
    fn retry_policy(&self, queue: QueueId) -> RetryPolicy {
        match self.queue_meta(queue).map(|meta| meta.settings.dead_letter_strategy) {
            Some(DeadLetterStrategy::AtMostOnce) => RetryPolicy::Once,
            _ => RetryPolicy::UntilTaken,
        }
    }

    /// Routes a message whose time has come. Without a target it is gone.
    fn release_delayed(&self, due: &DueMessage, turn: &mut Turn<'_>) {
        let (block, keys) = (due.released(turn.now), due.routing_keys());
        let message = InternalMessage { exchange: &due.exchange, keys: &keys, block: &block };
        let (queue, position) = (due.source, due.position);
        let letter = Letter { queue, position, tries: RetryPolicy::UntilNotRefused };
        self.send_tracked(&due.vhost, &message, |_| true, letter, turn);
    }

    /// Publishes a message whose queue keeps it until every target has it.
    fn send_tracked(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        wanted: impl Fn(&QueueMeta) -> bool,
        letter: Letter,
        turn: &mut Turn<'_>,
    ) {
        if !self.is_current(turn.now) {
            // This node may be missing a binding. The queue sends the message again later.
            return turn.letter_outcomes.push(LetterOutcome {
                letter,
                taken: false,
                dropped: None,
            });
        }
        let Targets { cells, if_none, screening } = self.targets(vhost, message, wanted, turn.now);
        // A duplicate of a pending message waits for the outcome of that message.
        let waits = screening.is_duplicate && screening.ticket.is_some();
        if cells.is_empty() && !waits {
            self.tracked_confirm(screening, 0, None, turn);
            let taken = letter.tries != RetryPolicy::UntilTaken || screening.is_duplicate;
            let cause = match (if_none, letter.tries) {
                (DropCause::DeadLetterUnroutable, RetryPolicy::UntilNotRefused) => {
                    DropCause::DelayedUnroutable
                }
                (cause, _) => cause,
            };
            return turn.letter_outcomes.push(LetterOutcome {
                letter,
                taken,
                dropped: taken.then_some(cause),
            });
        }
        let confirm = self.letters.send(letter, screening.n_answers(cells.len()));
        let confirm = self.tracked_confirm(screening, cells.len(), Some(confirm), turn);
        for cell in cells {
            let confirms = SmallVec::from_iter(confirm);
            let incoming = PublishBatch { block: message.block.clone(), confirms };
            self.publish(&cell, None, incoming, turn);
        }
    }

    /// The confirm to hand a message in with: `confirm`, unless a deduplication exchange tracks it.
    fn tracked_confirm(
        &self,
        screening: Screening,
        n_queues: usize,
        confirm: Option<ConfirmRun>,
        turn: &mut Turn<'_>,
    ) -> Option<ConfirmRun> {
        let Some(ticket) = screening.ticket else { return confirm };
        let confirm = confirm.map(|run| (run.channel, run.first_tag));
        let (channel, first_tag) = self.track_publish(ticket, n_queues, confirm, turn);
        Some(ConfirmRun { first_record: 0, n: 1, channel, first_tag })
    }

    fn complete_letter(&self, answered: LetterOutcome, turn: &mut Turn<'_>) {
        let LetterOutcome { letter, taken, dropped } = answered;
        let Some(cell) = self.queues.get(letter.queue) else { return };
        let now = turn.now;
        self.with_queue(&cell, turn, |queue, fx| {
            // After a failover the next leader sends the letter again and decides on it.
            if let Some(cause) = dropped.filter(|_| queue.is_leader()) {
                queue.report_drop(cause, 1, fx);
            }
            queue.confirm_dead_letter(letter.position, taken, now, fx);
        });
    }

    /// Publishes a message that no client sent to the queues that it reaches and that are `wanted`: to none when its
    /// exchange is missing or leads nowhere. In that case it returns the cause to record for a dead letter.
    pub(crate) fn send(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        wanted: impl Fn(&QueueMeta) -> bool,
        turn: &mut Turn<'_>,
    ) -> Option<DropCause> {
        let targets = self.targets(vhost, message, wanted, turn.now);
        if targets.cells.iter().any(|cell| self.own_backlog(cell.id) >= OWN_BACKLOG_BYTES_MAX) {
            turn.throttle_ms = turn.throttle_ms.max(BACKLOG_THROTTLE_MS);
        }
        let dropped = targets.cells.is_empty().then_some(targets.if_none);
        self.send_to(targets, message, turn);
        dropped
    }

    /// Publishes a trace or an event. Watching the broker must not block its clients, so the
    /// message is dropped for a queue whose leader has fallen too far behind.
    pub(crate) fn send_diagnostic(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        turn: &mut Turn<'_>,
    ) {
        let mut targets = self.targets(vhost, message, |_| true, turn.now);
        targets.cells.retain(|cell| {
            let is_full = self.own_backlog(cell.id) >= OWN_BACKLOG_BYTES_MAX;
            self.record_drop_in(cell.id, DropCause::Refused, u64::from(is_full), turn);
            !is_full
        });
        self.send_to(targets, message, turn);
    }

    fn send_to(&self, targets: Targets, message: &InternalMessage<'_>, turn: &mut Turn<'_>) {
        let confirm = self.tracked_confirm(targets.screening, targets.cells.len(), None, turn);
        for cell in &targets.cells {
            let incoming = PublishBatch {
                block: message.block.clone(),
                confirms: SmallVec::from_iter(confirm),
            };
            self.publish(cell, None, incoming, turn);
        }
    }

    fn targets(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        wanted: impl Fn(&QueueMeta) -> bool,
        now: Timestamp,
    ) -> Targets {
        let mut targets = Targets {
            cells: SmallVec::new(),
            if_none: DropCause::DeadLetterUnroutable,
            screening: Screening::default(),
        };
        let topology = self.topology.read();
        let Some(vhost) = topology.vhost(vhost) else { return targets };
        let routable = Routable::from_record(&message.block.record(0), message.keys);
        let mut routed = Routed::new(self.random_seed());
        let pass = |exchange: &Exchange| {
            let keep = || message.block.clone();
            self.screen(exchange, routable.properties, &mut targets.screening, now, keep)
        };
        vhost.route(message.exchange, &routable, pass, &mut routed);
        let queues = vhost.routed(&routed).filter(|queue| wanted(queue));
        targets.cells.extend(queues.filter_map(|queue| self.queues.get(queue.id)));
        if targets.screening.is_duplicate {
            targets.if_none = DropCause::Duplicate;
        } else if !routed.is_empty() {
            targets.if_none = DropCause::DeadLetterCycle;
        }
        targets
    }
}

/// The queues that an [`InternalMessage`] message goes to.
struct Targets {
    cells: SmallVec<[Arc<QueueCell>; 2]>,
    /// Why a dead letter is dropped if there are none.
    if_none: DropCause,
    screening: Screening,
}

/// A message that no client sent: a dead letter, a delayed message, a copy for the firehose.
pub(crate) struct InternalMessage<'a> {
    pub(crate) exchange: &'a str,
    pub(crate) keys: &'a [&'a [u8]],
    /// Its one record.
    pub(crate) block: &'a Block,
}

fn post(
    node: &Node,
    own: &mut Option<(ConnectionId, &mut LocalMail)>,
    to: ConnectionId,
    event: Event,
) {
    match own {
        Some((connection, own)) if *connection == to => own.events.push(event),
        _ => {
            node.connections.with(to, |handle| handle.mailbox.post(event));
        }
    }
}
