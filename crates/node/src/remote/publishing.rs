//! Publishes on their way to the leader of a queue, and their answers.

use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::replication::wire::proxy::{Ask, Tell};
use leveret_cluster::replication::{NodeId, Origin, SessionId};
use leveret_engine::drops::DropCause;
use leveret_engine::queue::ops::Op;
use leveret_engine::settings::QueueSettings;
use leveret_engine::{
    Block, ConfirmRun, ConnectionId, Effects, Incoming, Queue, QueueId, QueueMeta, SettleOutcome,
    Settled, Timestamp,
};
use smallvec::SmallVec;

use super::publisher::{Outgoing, Publisher, key_of};
use super::serving::{Admitted, Missing};
use super::{Far, State, home_of, session_connection};
use crate::connections::Handle;
use crate::effects::{ProxyWork, Scope};
use crate::links::Sender;
use crate::node::Node;
use crate::peers::Leads;
use crate::queues::QueueCell;

/// Sessions that have ended and whose leader could not be told, at most: what a leader remembers of the others goes when
/// this node starts again.
const ENDED_MAX: usize = 4096;

/// What is to be done with publishes that wait.
enum Step {
    /// Nothing now.
    Done,
    /// To another node; they are sent already.
    Sent,
    /// To the queue here.
    Here(SmallVec<[Outgoing; 1]>),
}

/// What became of publishes that reached this node.
enum Taken {
    /// Its queue has them. What became of those that it knows: the first, how many, and what.
    In(Vec<(u64, u32, SettleOutcome)>),
    /// Some before them were lost on the way.
    Missing,
    /// Its copy of the queue does not lead, or not yet: they come again when that is settled.
    Deaf,
}

impl State {
    /// A session has ended, and the leader cannot be told now.
    pub(super) fn note_ended(&mut self, session: SessionId) {
        if self.ended.len() < ENDED_MAX {
            self.ended.push(session);
        }
    }
}

impl Node {
    /// Publishes to a queue, wherever it is led; `publisher` is none for what no client sent.
    pub(crate) fn hand_in(
        &self,
        cell: &Arc<QueueCell>,
        publisher: Option<&Arc<Handle>>,
        incoming: Incoming,
        scope: &mut Scope<'_>,
    ) {
        if self.is_far(cell, publisher) {
            return self.publish_far(cell.id, publisher, incoming, scope);
        }
        let now = scope.now;
        self.with_queue(cell, scope, |queue, fx| queue.publish(incoming, now, fx));
    }

    /// Hands publishes to the leader of a queue, now or when there is one.
    pub(crate) fn publish_far(
        &self,
        queue: QueueId,
        publisher: Option<&Arc<Handle>>,
        incoming: Incoming,
        scope: &mut Scope<'_>,
    ) {
        let Some(me) = self.membership() else { return };
        let connection = session_connection(me, publisher);
        let far = self.far_to_ask(queue);
        {
            let mut state = far.state.lock();
            let state = &mut *state;
            let session = SessionId { incarnation: me.incarnation, channel: connection.0 };
            let known = state.publishers.entry(connection).or_insert_with(|| {
                if let Some(handle) = publisher {
                    handle.note_far(queue);
                }
                self.remote.numbers.begin(queue, Publisher::new(session, publisher.cloned()))
            });
            known.push(incoming);
            if !state.waiting.contains(&connection) {
                state.waiting.push_back(connection);
            }
        }
        self.hand_over(&far, scope);
        self.end_if_deleted(&far, scope);
    }

    /// The bytes that this node itself has published to a queue and its leader has not confirmed.
    pub(crate) fn own_backlog(&self, queue: QueueId) -> usize {
        let found = self.membership().and_then(|me| Some((me, self.remote.far(queue)?)));
        let Some((me, far)) = found else { return 0 };
        far.state.lock().publishers.get(&session_connection(me, None)).map_or(0, Publisher::bytes)
    }

    /// Hands over what waits for the leader of a queue, in its order.
    pub(super) fn hand_over(&self, far: &Far, scope: &mut Scope<'_>) {
        let mut mine = false;
        loop {
            match self.next_step(far, mine) {
                Step::Done => return,
                Step::Sent => {}
                Step::Here(runs) => {
                    mine = true;
                    for run in runs {
                        let mut block = Block::new();
                        block.append_from(&run.block, run.records);
                        let numbers = (run.after, run.first);
                        self.take_in(None, far.id, run.session, numbers, block, scope);
                    }
                }
            }
        }
    }

    /// `mine`: the caller is the one who hands over to the queue here.
    fn next_step(&self, far: &Far, mine: bool) -> Step {
        let mut state = far.state.lock();
        let state = &mut *state;
        if state.sending && !mine {
            return Step::Done;
        }
        state.sending = false;
        let leads = self.leader_of(far.id);
        let there = match leads {
            Leads::Here => None,
            Leads::There(node) if self.remote.is_linked(node) => Some(node),
            _ => return Step::Done,
        };
        let Some(connection) = state.waiting.front().copied() else { return Step::Done };
        let Some(publisher) = state.publishers.get_mut(&connection) else {
            state.waiting.pop_front();
            return Step::Sent;
        };
        if there.is_some_and(|node| !self.peers.links.admits(node, Sender::Publishes(far.id))) {
            // Another connection goes first when the link has room.
            state.waiting.rotate_left(1);
            return Step::Done;
        }
        let runs = publisher.hand_over();
        if !publisher.has_more() {
            state.waiting.pop_front();
        }
        let Some(node) = there else {
            state.sending = true;
            return Step::Here(runs);
        };
        self.send_runs(node, far.id, runs);
        Step::Sent
    }

    fn send_runs(&self, leader: NodeId, queue: QueueId, runs: SmallVec<[Outgoing; 1]>) {
        for Outgoing { session, after, first, block, records } in runs {
            let block = block.pack(records).into();
            self.ask(leader, Ask::Publish { queue, session, after, first, block });
        }
    }

    /// The link to the leader of a queue has room again.
    pub(crate) fn resume_publishes(&self, queue: QueueId, scope: &mut Scope<'_>) {
        if let Some(far) = self.remote.far(queue) {
            self.hand_over(&far, scope);
        }
    }

    /// Sends a connection's waiting publishes past the link's budget, so that its get, purge or
    /// delete does not overtake them. The connection's own limit bounds them.
    pub(super) fn flush_publishes(
        &self,
        (leader, queue): (NodeId, QueueId),
        state: &mut State,
        connection: ConnectionId,
    ) {
        let Some(publisher) = state.publishers.get_mut(&connection) else { return };
        while publisher.has_more() {
            self.send_runs(leader, queue, publisher.hand_over());
        }
    }

    /// Takes in publishes as the leader: from a node, or `None` from this one.
    pub(super) fn take_in(
        &self,
        from: Option<NodeId>,
        queue: QueueId,
        session: SessionId,
        (after, first): (u64, u64),
        mut block: Block,
        scope: &mut Scope<'_>,
    ) {
        let (n, now) = (block.len(), scope.now);
        let Some(cell) = self.queues.get(queue) else {
            let outcome = SettleOutcome::Accepted;
            return self.answer_session((queue, session), (first, n), outcome, scope);
        };
        let key = (queue, session);
        let taken = self.with_queue(&cell, scope, |queue, fx| {
            if !queue.leads() {
                // Under the queue's lock: it cannot begin to lead before this is noted.
                self.note_deaf(from, queue.id());
                return Taken::Deaf;
            }
            let known = self.known_publishes(&cell, session);
            match self.remote.serving.admit(key, (after, first, n), known) {
                Ok(Admitted { fresh, answers }) => {
                    for numbers in fresh {
                        let part = part_of(&mut block, first, &numbers);
                        publish_numbered(queue, &cell, (session, numbers.start), part, now, fx);
                    }
                    self.store_position(&cell, session, fx);
                    Taken::In(answers)
                }
                Err(Missing) => Taken::Missing,
            }
        });
        match (taken, from) {
            (Taken::In(answers), _) => {
                for (first, n, outcome) in answers {
                    self.answer_session(key, (first, n), outcome, scope);
                }
            }
            (Taken::Missing, Some(node)) => self.tell_node(node, Tell::Missing { queue, session }),
            (Taken::Deaf, _) | (Taken::Missing, None) => {}
        }
    }

    /// Whoever publishes is to begin again when the queue here leads.
    fn note_deaf(&self, from: Option<NodeId>, queue: QueueId) {
        match (from, self.remote.far(queue)) {
            (Some(node), _) => self.remote.serving.turn_away(queue, node),
            (None, Some(far)) => far.state.lock().deaf = true,
            (None, None) => {}
        }
    }

    /// A queue that this node leads has answered publishes of a session.
    pub(crate) fn session_settled(
        &self,
        queue: QueueId,
        session: SessionId,
        settled: &Settled,
        scope: &mut Scope<'_>,
    ) {
        let Settled { first_tag, n, outcome, .. } = *settled;
        let key = (queue, session);
        let fresh = self.remote.serving.settled(key, (first_tag, n), outcome);
        if !self.leads(queue) {
            // What it says is for its next leader to say.
            return;
        }
        for numbers in fresh {
            self.answer_session(key, numbers, outcome, scope);
        }
    }

    /// Tells the node of a session what became of its publishes.
    fn answer_session(
        &self,
        (queue, session): (QueueId, SessionId),
        (first, n): (u64, u32),
        outcome: SettleOutcome,
        scope: &mut Scope<'_>,
    ) {
        let home = home_of(session.channel);
        if self.membership().is_some_and(|me| me.node == home) {
            return self.publishes_settled(queue, session, (first, n), outcome, scope);
        }
        let taken = outcome == SettleOutcome::Accepted;
        self.tell_node(home, Tell::Settled { queue, session, first, n, taken });
    }

    /// The leader has answered publishes of a client of this node.
    pub(super) fn publishes_settled(
        &self,
        queue: QueueId,
        session: SessionId,
        (first, n): (u64, u32),
        outcome: SettleOutcome,
        scope: &mut Scope<'_>,
    ) {
        let Some(far) = self.remote.far(queue) else { return };
        let mut told = Vec::new();
        let (ended, n_dropped) = {
            let mut state = far.state.lock();
            let connection = ConnectionId(session.channel);
            let publisher = state.publishers.get_mut(&connection);
            let Some(publisher) = publisher.filter(|known| known.session == session) else {
                return;
            };
            publisher.settle(first, n, outcome, &mut told);
            let (ended, n_dropped) = (publisher.is_over(), publisher.take_dropped());
            if ended {
                state.publishers.remove(&connection);
            }
            (ended, n_dropped)
        };
        let is_dead_lettered =
            || self.queue_meta(queue).is_some_and(|meta| meta.settings.dead_letters_refused());
        if n_dropped > 0 && !is_dead_lettered() {
            self.record_drop_in(queue, DropCause::Refused, n_dropped, scope);
        }
        self.tell_publishers(told, scope);
        if ended {
            scope.defer(ProxyWork::EndProducer(queue, session));
        }
    }

    /// Records the publishes that a deleted queue never received. Its leader records the others.
    pub(crate) fn record_unsent_publishes(&self, queue: &QueueMeta, scope: &mut Scope<'_>) {
        let Some(far) = self.remote.far(queue.id) else { return };
        let n = far.state.lock().publishers.values().map(Publisher::n_unsent).sum();
        scope.record_drop(&queue.vhost, &queue.name, DropCause::QueueDeleted, n);
    }

    /// Everything that a session has published to a queue is settled, and there will be no more.
    pub(crate) fn end_session_at_leader(
        &self,
        queue: QueueId,
        session: SessionId,
        scope: &mut Scope<'_>,
    ) {
        match self.leader_of(queue) {
            Leads::Here => self.end_session(queue, session, scope),
            Leads::There(leader) if self.remote.is_linked(leader) => {
                self.ask(leader, Ask::EndSession { queue, session });
            }
            _ => {
                self.remote.far_or_new(queue).state.lock().note_ended(session);
            }
        }
    }

    /// Tells the present leader of a queue which sessions have ended.
    pub(super) fn end_sessions_late(
        &self,
        queue: QueueId,
        ended: Vec<SessionId>,
        scope: &mut Scope<'_>,
    ) {
        for session in ended {
            self.end_session_at_leader(queue, session, scope);
        }
    }

    /// A session will not publish to a queue any more that this node leads: nothing of it is remembered.
    pub(super) fn end_session(&self, queue: QueueId, session: SessionId, scope: &mut Scope<'_>) {
        self.forget_position(queue, session);
        if let Some(cell) = self.queues.get(queue) {
            self.end_logged_session(&cell, session, scope);
        }
    }

    /// Tells clients of this node, and letters, what became of their publishes.
    pub(super) fn tell_publishers(&self, told: Vec<Settled>, scope: &mut Scope<'_>) {
        for settled in told {
            self.tell_publisher(settled, scope);
        }
    }

    /// A connection of this node is gone: what it has published is still to arrive, and then its sessions end.
    pub(crate) fn leave_far(&self, handle: &Handle, now: Timestamp) {
        if self.membership().is_none() {
            return;
        }
        let mut scope = Scope::new(now);
        for queue in handle.take_far() {
            let Some(far) = self.remote.far(queue) else { continue };
            let done = {
                let mut state = far.state.lock();
                let Some(publisher) = state.publishers.get_mut(&handle.id) else { continue };
                publisher.ended = true;
                let done = publisher.is_done().then_some(publisher.session);
                if done.is_some() {
                    state.publishers.remove(&handle.id);
                }
                done
            };
            if let Some(session) = done {
                self.end_session_at_leader(queue, session, &mut scope);
            }
        }
        self.finish(&mut scope);
    }
}

/// Those of a block whose publishes are numbered from `first` on that have some `numbers`.
fn part_of(block: &mut Block, first: u64, numbers: &Range<u64>) -> Block {
    let records = (numbers.start - first) as u32..(numbers.end - first) as u32;
    if records == (0..block.len()) {
        return std::mem::take(block);
    }
    let mut part = Block::new();
    part.append_from(block, records);
    part
}

/// Publishes what a session has numbered from `first` on, so that the log of the queue's copies says whose each of them is:
/// one op has publishes with successive numbers.
fn publish_numbered(
    queue: &mut Queue,
    cell: &QueueCell,
    (session, first): (SessionId, u64),
    block: Block,
    now: Timestamp,
    fx: &mut Effects,
) {
    let mut at = 0;
    while at < block.len() {
        let n = together(queue.settings(), &block, at);
        if n == block.len() {
            return publish_run(queue, cell, (session, first), block, now, fx);
        }
        let mut part = Block::new();
        part.append_from(&block, at..at + n);
        publish_run(queue, cell, (session, first + u64::from(at)), part, now, fx);
        at += n;
    }
}

/// How many records from `at` on surely become ops with successive records: a queue with priorities sorts them, and one
/// that leaves out duplicates does not say which it took.
fn together(settings: &QueueSettings, block: &Block, at: u32) -> u32 {
    let (low, high) = block.priorities();
    if settings.deduplication.is_some() {
        1
    } else if settings.max_priority.is_some() && low != high {
        let priority = block.priority(at);
        (at..block.len()).take_while(|at| block.priority(*at) == priority).count() as u32
    } else {
        block.len() - at
    }
}

fn publish_run(
    queue: &mut Queue,
    cell: &QueueCell,
    (session, first): (SessionId, u64),
    block: Block,
    now: Timestamp,
    fx: &mut Effects,
) {
    let (n, channel) = (block.len(), key_of(session));
    let confirm = ConfirmRun { first_record: 0, n, channel, first_tag: first };
    let incoming = Incoming { block, confirms: SmallVec::from_iter([confirm]) };
    let (ops, settled) = (fx.ops.len(), fx.settled.len());
    queue.publish(incoming, now, fx);
    let mut copy = cell.copy.lock();
    let Some(copy) = copy.as_mut() else { return };
    let refused = |number: u64| {
        let mut answers = fx.settled[settled..].iter();
        answers.any(|it| {
            it.channel == channel
                && it.outcome == SettleOutcome::Rejected
                && (it.first_tag..it.first_tag + u64::from(it.n)).contains(&number)
        })
    };
    let mut number = first;
    for logged in &fx.ops[ops..] {
        if let Op::Publish { block, .. } = &logged.op {
            while refused(number) {
                number += 1;
            }
            copy.note_origin(logged.index, Origin { session, first: number, n: block.len() });
            number += u64::from(block.len());
        }
    }
}
