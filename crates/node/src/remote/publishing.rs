//! Publishes on their way to the leader of a queue, and their answers.

use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_cluster::replication::PublishRange;
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest};
use leveret_engine::drops::DropCause;
use leveret_engine::queue::storage::ops::Op;
use leveret_engine::settings::QueueSettings;
use leveret_engine::{
    Block, Confirm, ConfirmOutcome, ConfirmRun, ConnectionId, Effects, PublishBatch, Queue,
    QueueId, QueueMeta, Timestamp,
};
use smallvec::SmallVec;

use super::publisher::{Producer, PublishRun, producer_channel};
use super::serving::{Admitted, Gap};
use super::{ProxyState, QueueProxy, node_of_id, producer_connection};
use crate::connections::ConnectionHandle;
use crate::effects::{ProxyWork, Turn};
use crate::links::Sender;
use crate::node::Node;
use crate::peers::Leads;
use crate::queues::QueueCell;

/// Sessions that have ended and whose leader could not be told, at most: what a leader remembers of the others goes when
/// this node starts again.
const ENDED_MAX: usize = 4096;

/// What is to be done with publishes that wait.
enum NextSend {
    /// Nothing now.
    Done,
    /// To another node; they are sent already.
    Sent,
    /// To the queue here.
    Here(SmallVec<[PublishRun; 1]>),
}

/// What became of publishes that reached this node.
enum Receipt {
    /// Its queue has them. What became of those that it knows: the first, how many, and what.
    In(Vec<(u64, u32, ConfirmOutcome)>),
    /// Some before them were lost on the way.
    Missing,
    /// Its copy of the queue does not lead, or not yet: they come again when that is settled.
    NotLeader,
}

impl ProxyState {
    /// A session has ended, and the leader cannot be told now.
    pub(super) fn note_ended(&mut self, session: ProducerId) {
        if self.ended.len() < ENDED_MAX {
            self.ended.push(session);
        }
    }
}

impl Node {
    /// Publishes to a queue, wherever it is led; `publisher` is none for what no client sent.
    pub(crate) fn publish(
        &self,
        cell: &Arc<QueueCell>,
        publisher: Option<&Arc<ConnectionHandle>>,
        incoming: PublishBatch,
        turn: &mut Turn<'_>,
    ) {
        if self.uses_proxy(cell, publisher) {
            return self.publish_proxied(cell.id, publisher, incoming, turn);
        }
        let now = turn.now;
        self.with_queue(cell, turn, |queue, fx| queue.publish(incoming, now, fx));
    }

    /// Hands publishes to the leader of a queue, now or when there is one.
    pub(crate) fn publish_proxied(
        &self,
        queue: QueueId,
        publisher: Option<&Arc<ConnectionHandle>>,
        incoming: PublishBatch,
        turn: &mut Turn<'_>,
    ) {
        let Some(me) = self.membership() else { return };
        let connection = producer_connection(me, publisher);
        let proxy = self.proxy_for_request(queue);
        {
            let mut state = proxy.state.lock();
            let state = &mut *state;
            let session = ProducerId { incarnation: me.incarnation, channel: connection.0 };
            let known = state.producers.entry(connection).or_insert_with(|| {
                if let Some(handle) = publisher {
                    handle.note_proxied(queue);
                }
                self.remote.numbers.begin(queue, Producer::new(session, publisher.cloned()))
            });
            known.push(incoming);
            if !state.waiting.contains(&connection) {
                state.waiting.push_back(connection);
            }
        }
        self.send_waiting(&proxy, turn);
        self.end_if_deleted(&proxy, turn);
    }

    /// The bytes that this node itself has published to a queue and its leader has not confirmed.
    pub(crate) fn own_backlog(&self, queue: QueueId) -> usize {
        let found = self.membership().and_then(|me| Some((me, self.remote.proxy(queue)?)));
        let Some((me, proxy)) = found else { return 0 };
        proxy.state.lock().producers.get(&producer_connection(me, None)).map_or(0, Producer::bytes)
    }

    /// Hands over what waits for the leader of a queue, in its order.
    pub(super) fn send_waiting(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        let mut mine = false;
        loop {
            match self.next_step(proxy, mine) {
                NextSend::Done => return,
                NextSend::Sent => {}
                NextSend::Here(runs) => {
                    mine = true;
                    for run in runs {
                        let mut block = Block::new();
                        block.append_from(&run.block, run.records);
                        let numbers = (run.after, run.first);
                        self.receive_publishes(None, proxy.id, run.session, numbers, block, turn);
                    }
                }
            }
        }
    }

    /// `mine`: the caller is the one who hands over to the queue here.
    fn next_step(&self, proxy: &QueueProxy, mine: bool) -> NextSend {
        let mut state = proxy.state.lock();
        let state = &mut *state;
        if state.sending && !mine {
            return NextSend::Done;
        }
        state.sending = false;
        let leads = self.leader_of(proxy.id);
        let there = match leads {
            Leads::Here => None,
            Leads::There(node) if self.remote.is_linked(node) => Some(node),
            _ => return NextSend::Done,
        };
        let Some(connection) = state.waiting.front().copied() else { return NextSend::Done };
        let Some(publisher) = state.producers.get_mut(&connection) else {
            state.waiting.pop_front();
            return NextSend::Sent;
        };
        if there.is_some_and(|node| !self.peers.links.admits(node, Sender::Publishes(proxy.id))) {
            // Another connection goes first when the link has room.
            state.waiting.rotate_left(1);
            return NextSend::Done;
        }
        let runs = publisher.take_unsent();
        if !publisher.has_more() {
            state.waiting.pop_front();
        }
        let Some(node) = there else {
            state.sending = true;
            return NextSend::Here(runs);
        };
        self.send_runs(node, proxy.id, runs);
        NextSend::Sent
    }

    fn send_runs(&self, leader: NodeId, queue: QueueId, runs: SmallVec<[PublishRun; 1]>) {
        for PublishRun { session, after, first, block, records } in runs {
            let block = block.pack(records).into();
            self.send_request(
                leader,
                ProxyRequest::Publish { queue, session, after, first, block },
            );
        }
    }

    /// The link to the leader of a queue has room again.
    pub(crate) fn resume_publishes(&self, queue: QueueId, turn: &mut Turn<'_>) {
        if let Some(proxy) = self.remote.proxy(queue) {
            self.send_waiting(&proxy, turn);
        }
    }

    /// Sends a connection's waiting publishes past the link's budget, so that its get, purge or
    /// delete does not overtake them. The connection's own limit bounds them.
    pub(super) fn flush_publishes(
        &self,
        (leader, queue): (NodeId, QueueId),
        state: &mut ProxyState,
        connection: ConnectionId,
    ) {
        let Some(publisher) = state.producers.get_mut(&connection) else { return };
        while publisher.has_more() {
            self.send_runs(leader, queue, publisher.take_unsent());
        }
    }

    /// Takes in publishes as the leader: from a node, or `None` from this one.
    pub(super) fn receive_publishes(
        &self,
        from: Option<NodeId>,
        queue: QueueId,
        session: ProducerId,
        (after, first): (u64, u64),
        mut block: Block,
        turn: &mut Turn<'_>,
    ) {
        let (n, now) = (block.len(), turn.now);
        let Some(cell) = self.queues.get(queue) else {
            let outcome = ConfirmOutcome::Accepted;
            return self.send_confirm((queue, session), (first, n), outcome, turn);
        };
        let key = (queue, session);
        let taken = self.with_queue(&cell, turn, |queue, fx| {
            if !queue.is_leader() {
                // Under the queue's lock: it cannot begin to lead before this is noted.
                self.note_not_leader(from, queue.id());
                return Receipt::NotLeader;
            }
            let known = self.logged_producer_state(&cell, session);
            match self.remote.producers.admit(key, (after, first, n), known) {
                Ok(Admitted { fresh, answers }) => {
                    for numbers in fresh {
                        let part = part_of(&mut block, first, &numbers);
                        publish_numbered(queue, &cell, (session, numbers.start), part, now, fx);
                    }
                    self.store_position(&cell, session, fx);
                    Receipt::In(answers)
                }
                Err(Gap) => Receipt::Missing,
            }
        });
        match (taken, from) {
            (Receipt::In(answers), _) => {
                for (first, n, outcome) in answers {
                    self.send_confirm(key, (first, n), outcome, turn);
                }
            }
            (Receipt::Missing, Some(node)) => {
                self.send_event(node, ProxyEvent::Missing { queue, session })
            }
            (Receipt::NotLeader, _) | (Receipt::Missing, None) => {}
        }
    }

    /// Whoever publishes is to begin again when the queue here leads.
    fn note_not_leader(&self, from: Option<NodeId>, queue: QueueId) {
        match (from, self.remote.proxy(queue)) {
            (Some(node), _) => self.remote.producers.turn_away(queue, node),
            (None, Some(proxy)) => proxy.state.lock().awaits_leader = true,
            (None, None) => {}
        }
    }

    /// A queue that this node leads has answered publishes of a session.
    pub(crate) fn queue_confirmed(
        &self,
        queue: QueueId,
        session: ProducerId,
        settled: &Confirm,
        turn: &mut Turn<'_>,
    ) {
        let Confirm { first_tag, n, outcome, .. } = *settled;
        let key = (queue, session);
        let fresh = self.remote.producers.confirm(key, (first_tag, n), outcome);
        if !self.leads(queue) {
            // What it says is for its next leader to say.
            return;
        }
        for numbers in fresh {
            self.send_confirm(key, numbers, outcome, turn);
        }
    }

    /// Tells the node of a session what became of its publishes.
    fn send_confirm(
        &self,
        (queue, session): (QueueId, ProducerId),
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
        turn: &mut Turn<'_>,
    ) {
        let home = node_of_id(session.channel);
        if self.membership().is_some_and(|me| me.node == home) {
            return self.receive_confirm(queue, session, (first, n), outcome, turn);
        }
        let taken = outcome == ConfirmOutcome::Accepted;
        self.send_event(home, ProxyEvent::Settled { queue, session, first, n, taken });
    }

    /// The leader has answered publishes of a client of this node.
    pub(super) fn receive_confirm(
        &self,
        queue: QueueId,
        session: ProducerId,
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
        turn: &mut Turn<'_>,
    ) {
        let Some(proxy) = self.remote.proxy(queue) else { return };
        let mut told = Vec::new();
        let (ended, n_dropped) = {
            let mut state = proxy.state.lock();
            let connection = ConnectionId(session.channel);
            let publisher = state.producers.get_mut(&connection);
            let Some(publisher) = publisher.filter(|known| known.id == session) else {
                return;
            };
            publisher.confirm(first, n, outcome, &mut told);
            let (ended, n_dropped) = (publisher.is_over(), publisher.take_dropped());
            if ended {
                state.producers.remove(&connection);
            }
            (ended, n_dropped)
        };
        let is_dead_lettered =
            || self.queue_meta(queue).is_some_and(|meta| meta.settings.dead_letters_refused());
        if n_dropped > 0 && !is_dead_lettered() {
            self.record_drop_in(queue, DropCause::Refused, n_dropped, turn);
        }
        self.confirm_publishers(told, turn);
        if ended {
            turn.defer(ProxyWork::EndProducer(queue, session));
        }
    }

    /// Records the publishes that a deleted queue never received. Its leader records the others.
    pub(crate) fn record_unsent_publishes(&self, queue: &QueueMeta, turn: &mut Turn<'_>) {
        let Some(proxy) = self.remote.proxy(queue.id) else { return };
        let n = proxy.state.lock().producers.values().map(Producer::n_unsent).sum();
        turn.record_drop(&queue.vhost, &queue.name, DropCause::QueueDeleted, n);
    }

    /// Everything that a session has published to a queue is settled, and there will be no more.
    pub(crate) fn end_producer_at_leader(
        &self,
        queue: QueueId,
        session: ProducerId,
        turn: &mut Turn<'_>,
    ) {
        match self.leader_of(queue) {
            Leads::Here => self.end_producer(queue, session, turn),
            Leads::There(leader) if self.remote.is_linked(leader) => {
                self.send_request(leader, ProxyRequest::EndSession { queue, session });
            }
            _ => {
                self.remote.proxy_or_new(queue).state.lock().note_ended(session);
            }
        }
    }

    /// Tells the present leader of a queue which sessions have ended.
    pub(super) fn end_producers_late(
        &self,
        queue: QueueId,
        ended: Vec<ProducerId>,
        turn: &mut Turn<'_>,
    ) {
        for session in ended {
            self.end_producer_at_leader(queue, session, turn);
        }
    }

    /// A session will not publish to a queue any more that this node leads: nothing of it is remembered.
    pub(super) fn end_producer(&self, queue: QueueId, session: ProducerId, turn: &mut Turn<'_>) {
        self.forget_position(queue, session);
        if let Some(cell) = self.queues.get(queue) {
            self.end_logged_producer(&cell, session, turn);
        }
    }

    /// Tells clients of this node, and letters, what became of their publishes.
    pub(super) fn confirm_publishers(&self, told: Vec<Confirm>, turn: &mut Turn<'_>) {
        for settled in told {
            self.confirm_publisher(settled, turn);
        }
    }

    /// A connection of this node is gone: what it has published is still to arrive, and then its sessions end.
    pub(crate) fn end_producers_of(&self, handle: &ConnectionHandle, now: Timestamp) {
        if self.membership().is_none() {
            return;
        }
        let mut turn = Turn::new(now);
        for queue in handle.take_proxied() {
            let Some(proxy) = self.remote.proxy(queue) else { continue };
            let done = {
                let mut state = proxy.state.lock();
                let Some(publisher) = state.producers.get_mut(&handle.id) else { continue };
                publisher.ended = true;
                let done = publisher.is_done().then_some(publisher.id);
                if done.is_some() {
                    state.producers.remove(&handle.id);
                }
                done
            };
            if let Some(session) = done {
                self.end_producer_at_leader(queue, session, &mut turn);
            }
        }
        self.finish(&mut turn);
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
    (session, first): (ProducerId, u64),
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
    (session, first): (ProducerId, u64),
    block: Block,
    now: Timestamp,
    fx: &mut Effects,
) {
    let (n, channel) = (block.len(), producer_channel(session));
    let confirm = ConfirmRun { first_record: 0, n, channel, first_tag: first };
    let incoming = PublishBatch { block, confirms: SmallVec::from_iter([confirm]) };
    let (ops, settled) = (fx.ops.len(), fx.settled.len());
    queue.publish(incoming, now, fx);
    let mut copy = cell.replica.lock();
    let Some(copy) = copy.as_mut() else { return };
    let refused = |number: u64| {
        let mut answers = fx.settled[settled..].iter();
        answers.any(|it| {
            it.channel == channel
                && it.outcome == ConfirmOutcome::Rejected
                && (it.first_tag..it.first_tag + u64::from(it.n)).contains(&number)
        })
    };
    let mut number = first;
    for logged in &fx.ops[ops..] {
        if let Op::Publish { block, .. } = &logged.op {
            while refused(number) {
                number += 1;
            }
            copy.note_origin(logged.index, PublishRange { session, first: number, n: block.len() });
            number += u64::from(block.len());
        }
    }
}
