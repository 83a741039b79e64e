//! Tests of group commit, checkpoints and recovery, on an in-memory store that simulates crashes.

mod dead_letter_order;
mod deferred_acks;
mod late_loads;
mod memory;
mod pinned;
mod released;
mod sparse;
mod spliced;
mod stalled;
mod unreadable;
mod unwritten;

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_cluster::LocalConsensus;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::Metadata;
use leveret_engine::auth::{HashAlgorithm, PasswordHash};
use leveret_engine::command::{ApplyTo, PolicySpec, QueueDeclare};
use leveret_engine::limits::TopologyLimits;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::topology::{Topology, TopologyConfig, default_commands};
use leveret_engine::{
    Block, Body, ChannelKey, Command, ConfirmRun, ConsumerId, ConsumerSpec, Effects, NewRecord,
    Outcome, PublishBatch, QueueId, SeqRange, Settle, Settlement, Table, Timestamp,
};
use leveret_frontend::Peer;
use leveret_frontend::contract::Event;
use leveret_protocol::connection::Connection;
use leveret_store::{MemoryStore, MessageStore, StoreId};

use super::group::SealedGroup;
use super::scan::RecoveryError;
use crate::node::{Node, NodeConfig};
use crate::state::{Endpoints, Mail, QueueCell, Turn};

const NOW: Timestamp = Timestamp(1_000_000);

/// A node with the durable queues `main` and `dead`. `main` dead-letters to `dead`.
struct Bench {
    node: Arc<Node>,
    store: MemoryStore,
    main: Arc<QueueCell>,
    dead: Arc<QueueCell>,
}

impl Bench {
    fn new() -> Self {
        Self::with(MemoryStore::new(StoreId(1)))
    }

    /// Starts a node that recovers from `store`.
    fn with(store: MemoryStore) -> Self {
        Self::try_with(store).unwrap()
    }

    fn try_with(store: MemoryStore) -> Result<Self, RecoveryError> {
        Self::try_declaring(store, Table::default())
    }

    /// Like [`Self::try_with`], with these arguments for both queues.
    fn try_declaring(store: MemoryStore, arguments: Table) -> Result<Self, RecoveryError> {
        let limits = TopologyLimits::default();
        let config = TopologyConfig { limits, loopback_users: Vec::new(), boot: 1 };
        let mut topology = Topology::new(config);
        let password = PasswordHash::new(HashAlgorithm::default(), b"guest", [0; 4]);
        for command in default_commands(&"/".into(), &"guest".into(), password, Vec::new()) {
            topology.apply(&command, NOW).unwrap();
        }
        let to_dead = PolicySpec {
            vhost: "/".into(),
            name: "to-dead".into(),
            pattern: "^main$".into(),
            apply_to: ApplyTo::Queues,
            priority: 0,
            definition: [("dead-letter-exchange", ""), ("dead-letter-routing-key", "dead")]
                .map(|(key, value)| (key.into(), ParameterValue::String(value.into())))
                .into(),
        };
        topology.apply(&Command::PutPolicy(to_dead), NOW).unwrap();
        let [main, dead] =
            ["main", "dead"].map(|name| declare(&mut topology, name, arguments.clone()));
        let connection = leveret_frontend::ConnectionConfig::default();
        let seed = [7; 32];
        let config = NodeConfig {
            name: "rabbit@test".into(),
            connection,
            seed,
            connection_max: None,
            login_failures_max: None,
            topology,
            metadata: Metadata::default(),
            membership: None,
            meta: Arc::new(LocalConsensus::default()),
            keeps_messages: true,
        };
        let node = Node::new(config, NOW);
        node.recover(&store, None, NOW)?;
        let [main, dead] = [main, dead].map(|id| node.state().queues().get(id).unwrap());
        Ok(Self { node, store, main, dead })
    }

    /// Returns a new node that has recovered from a crash of this one.
    fn crash(&self) -> Self {
        Self::with(self.store.crash(0))
    }

    fn publish(&self, bodies: impl IntoIterator<Item = Vec<u8>>, persistent: bool) {
        let mut block = Block::new();
        for body in bodies {
            block.push(&record(&body, persistent));
        }
        self.publish_batch(PublishBatch { block, ..PublishBatch::default() });
    }

    fn publish_batch(&self, incoming: PublishBatch) {
        let mut turn = Turn::new(NOW);
        self.node
            .executor()
            .with_queue(&self.main, &mut turn, |queue, fx| queue.publish(incoming, NOW, fx));
        self.node.dispatcher().finish(&mut turn);
    }

    /// Publishes a message to both queues.
    fn publish_to_both(&self, body: &Bytes) {
        self.share(body, true);
    }

    fn share(&self, body: &Bytes, persistent: bool) {
        let mut turn = Turn::new(NOW);
        for cell in [&self.main, &self.dead] {
            let mut incoming = PublishBatch::default();
            incoming.block.push(&NewRecord { body: Body::Shared(body), ..record(b"", persistent) });
            self.node
                .executor()
                .with_queue(cell, &mut turn, |queue, fx| queue.publish(incoming, NOW, fx));
        }
        self.node.dispatcher().finish(&mut turn);
    }

    /// Gets and settles a message, and returns its body.
    fn get(&self, how: Settlement) -> Option<Vec<u8>> {
        self.get_from(&self.main, how)
    }

    fn get_from(&self, cell: &Arc<QueueCell>, how: Settlement) -> Option<Vec<u8>> {
        let mut turn = Turn::new(NOW);
        let body = self.node.executor().with_queue(cell, &mut turn, |queue, fx| {
            let (delivery, _) = queue.get(NOW, fx)?;
            let body = delivery.block.record(delivery.first).body().bytes().to_vec();
            let range = SeqRange { first: delivery.first_seq, n: 1 };
            queue.settle(&[Settle { consumer: None, range, how }], NOW, fx);
            Some(body)
        });
        self.node.dispatcher().finish(&mut turn);
        body
    }

    /// Runs group commits until none is due, and returns the number of batches written.
    fn commit(&self) -> usize {
        let mut batches = 0;
        while let Some(mut group) =
            self.node.seal(Waker::noop(), &mut || self.store.allocate_slot()).unwrap()
        {
            if !group.batch.is_empty() {
                let gcn = self.store.write(std::mem::take(&mut group.batch)).unwrap();
                self.node.written(&mut group, gcn);
                self.store.sync().unwrap();
                batches += 1;
            }
            self.node.synced(group, NOW);
        }
        batches
    }

    fn seal(&self) -> Option<SealedGroup> {
        self.node.seal(Waker::noop(), &mut || self.store.allocate_slot()).unwrap()
    }

    fn write(&self, mut group: SealedGroup) {
        let gcn = self.store.write(std::mem::take(&mut group.batch)).unwrap();
        self.node.written(&mut group, gcn);
        self.store.sync().unwrap();
        self.node.synced(group, NOW);
    }

    fn read_all(&self) {
        while let Some(load) = self.node.next_load(Waker::noop()) {
            let bytes = self.store.read_chunk(&load.key).unwrap();
            assert!(self.node.loaded(load, Some(&bytes), NOW));
        }
    }

    fn ready(&self) -> (u64, u64) {
        let ready = |cell: &QueueCell| cell.queue.lock().counts().ready;
        (ready(&self.main), ready(&self.dead))
    }
}

fn declaration(name: &str, arguments: Table) -> Command {
    Command::DeclareQueue(QueueDeclare {
        vhost: "/".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments,
        user: "guest".into(),
        id: None,
    })
}

fn declare(topology: &mut Topology, name: &str, arguments: Table) -> QueueId {
    let applied = topology.apply(&declaration(name, arguments), NOW).unwrap();
    let Outcome::QueueDeclared { queue, .. } = applied.outcome else { panic!("not declared") };
    queue.id
}

fn record(body: &[u8], persistent: bool) -> NewRecord<'_> {
    NewRecord {
        address: b"\x00\x04main",
        properties: &[0, 0],
        persistent,
        priority: 0,
        expires_at: None,
        body: Body::Inline(body),
    }
}

fn numbers(range: std::ops::Range<u32>) -> impl Iterator<Item = Vec<u8>> {
    range.map(|number| number.to_be_bytes().to_vec())
}

fn drained(bench: &Bench) -> Vec<u32> {
    let number = |body: Vec<u8>| u32::from_be_bytes(body[..4].try_into().unwrap());
    std::iter::from_fn(|| {
        bench.get(Settlement::Ack).or_else(|| {
            bench.read_all();
            bench.get(Settlement::Ack)
        })
    })
    .map(number)
    .collect()
}

#[test]
fn recovery_restores_synced_unacked_messages_in_order() {
    let bench = Bench::new();
    bench.publish(numbers(0..100), true);
    bench.commit();
    for _ in 0..10 {
        bench.get(Settlement::Ack);
    }
    bench.commit();
    bench.publish(numbers(100..150), true);
    let after = bench.crash();
    assert_eq!(after.ready(), (90, 0));
    assert_eq!(drained(&after), (10..100).collect::<Vec<_>>());
    after.commit();
    assert_eq!(after.crash().ready(), (0, 0));
}

#[test]
fn transient_and_immediately_acked_messages_are_not_written() {
    let bench = Bench::new();
    bench.publish(numbers(0..100), false);
    assert_eq!(bench.commit(), 0);
    assert_eq!(bench.ready(), (100, 0));
    while bench.get(Settlement::Ack).is_some() {}
    bench.publish(numbers(0..100), true);
    while bench.get(Settlement::Ack).is_some() {}
    bench.commit();
    assert_eq!(bench.store.figures().written_bytes, 0);
    bench.publish(numbers(0..2), false);
    bench.commit();
    assert_eq!(bench.crash().ready(), (0, 0));
}

#[test]
fn dead_letter_is_in_exactly_one_queue_after_a_crash() {
    let bench = Bench::new();
    bench.publish(numbers(0..10), true);
    bench.commit();
    for rejected in 1..=10 {
        bench.get(Settlement::Reject);
        let before = bench.crash();
        assert_eq!(before.ready(), (10 - rejected + 1, rejected - 1));
        bench.commit();
        assert_eq!(bench.crash().ready(), (10 - rejected, rejected));
    }
}

#[test]
fn oversized_backlog_is_split_into_ordered_groups() {
    Limits::set(|limits| limits.group_bytes = 1 << 20);
    let bench = Bench::new();
    for number in 0..5_u32 {
        let mut body = vec![0; Limits::get().group_bytes / 2];
        body[..4].copy_from_slice(&number.to_be_bytes());
        bench.publish([body], true);
    }
    for written in [2, 4, 5] {
        let group = bench.seal().expect("another group is due");
        assert!(group.batch.record.len() < Limits::get().group_bytes + 1000);
        bench.write(group);
        assert_eq!(drained(&bench.crash()), (0..written).collect::<Vec<_>>());
    }
    assert_eq!(drained(&bench), [0, 1, 2, 3, 4]);
}

#[test]
fn window_stays_bounded_while_a_backlog_of_full_groups_lasts() {
    Limits::set(|limits| (limits.group_bytes, limits.commit_window_bytes) = (1, 1));
    let bench = Bench::new();
    (0..2).for_each(|number| bench.publish(numbers(number..number + 1), true));
    for number in 2..30 {
        bench.publish(numbers(number..number + 1), true);
        bench.write(bench.seal().expect("a full group is due"));
        assert!(bench.node.commit().checkpoints().record_sizes().len() <= 8);
        assert_eq!(drained(&bench.crash()), (0..number - 1).collect::<Vec<_>>());
    }
}

#[test]
fn message_that_is_elided_after_its_checkpoint_stays_acked() {
    Limits::set(|limits| (limits.group_bytes, limits.commit_window_bytes) = (1 << 20, 1));
    let bench = Bench::new();
    bench.publish(numbers(0..1), true);
    bench.commit();
    bench.publish([vec![0; Limits::get().group_bytes]], true);
    bench.publish(numbers(2..4), true);
    bench.write(bench.seal().expect("a full group is due"));
    (0..3).for_each(|_| _ = bench.get(Settlement::Ack).expect("a message is in memory"));
    bench.write(bench.seal().expect("the open group is due"));
    let after = bench.crash();
    assert_eq!(after.ready(), (1, 0));
    assert_eq!(drained(&after), [3]);
}

#[test]
fn full_group_accepts_dead_letters_in_flight() {
    Limits::set(|limits| limits.group_bytes = 1 << 20);
    let bench = Bench::new();
    bench.publish(numbers(0..1), true);
    bench.commit();
    let hold = bench.node.state().journal().hold();
    bench.publish([vec![0; Limits::get().group_bytes]], true);
    bench.get(Settlement::Reject);
    drop(hold);
    bench.publish(numbers(0..1), true);
    bench.write(bench.seal().expect("the publish needs a group commit"));
    assert_eq!(bench.crash().ready(), (1, 1));
    bench.commit();
    assert_eq!(bench.crash().ready(), (2, 1));
}

#[test]
fn dropped_turn_releases_its_hold_on_the_group() {
    let bench = Bench::new();
    bench.publish(numbers(0..1), true);
    bench.commit();
    let mut turn = Turn::new(NOW);
    bench.node.executor().with_queue(&bench.main, &mut turn, |queue, fx| {
        let (delivery, _) = queue.get(NOW, fx).expect("the queue has a message");
        let range = SeqRange { first: delivery.first_seq, n: 1 };
        queue.settle(&[Settle { consumer: None, range, how: Settlement::Reject }], NOW, fx);
    });
    assert_eq!(bench.node.state().journal().n_holds(), 1);
    // Drop the turn without draining it, as a panic does.
    drop(turn);
    assert_eq!(bench.node.state().journal().n_holds(), 0);
    assert_eq!(bench.commit(), 1);
}

#[test]
fn overlapping_holds_do_not_starve_the_writer() {
    let bench = Bench::new();
    bench.publish(numbers(0..2), true);
    bench.commit();
    let journal = &bench.node.state().journal();
    let hold = journal.hold();
    bench.get(Settlement::Reject);
    std::thread::scope(|threads| {
        let sealed = threads.spawn(|| bench.seal().expect("a message was rejected"));
        while !journal.is_closing() {
            std::thread::yield_now();
        }
        // A new turn waits for the group to close, up to a timeout.
        let next = threads.spawn(|| bench.get(Settlement::Reject));
        drop(hold);
        bench.write(sealed.join().unwrap());
        next.join().unwrap();
    });
    assert!(!journal.is_closing());
    bench.commit();
    assert_eq!(bench.crash().ready(), (0, 2));
}

#[test]
fn only_persistent_messages_wait_for_fsync_before_confirm() {
    let bench = Bench::new();
    let peer = Peer { address: "test".into(), loopback: true, ..Peer::default() };
    let _session = bench.node.open_session::<Connection>(
        peer,
        Endpoints { local: "test".into(), tls: None },
        NOW,
    );
    let handle = bench.node.state().connections().all().remove(0);
    let channel = ChannelKey { connection: handle.id, number: 1, incarnation: 1 };
    let confirmed = || {
        let mut mail = Mail::default();
        handle.mailbox.drain(&mut mail, Waker::noop());
        let n = |event: &Event| match event {
            Event::Settled(settled) => settled.n,
            other => panic!("{other:?}"),
        };
        mail.events.iter().map(n).sum::<u32>()
    };
    for persistent in [false, true] {
        let mut incoming = PublishBatch::default();
        incoming.block.push(&record(b"body", persistent));
        let run = ConfirmRun { first_record: 0, n: 1, channel, first_tag: 1 };
        incoming.confirms.push(run);
        bench.publish_batch(incoming);
        assert_eq!(confirmed(), u32::from(!persistent));
        let group = bench.node.seal(Waker::noop(), &mut || bench.store.allocate_slot()).unwrap();
        assert_eq!(group.is_some(), persistent);
        assert_eq!(confirmed(), 0);
        if let Some(group) = group {
            bench.node.synced(group, NOW);
            assert_eq!(confirmed(), 1);
        }
    }
}

#[test]
fn window_stays_bounded_and_older_messages_move_to_chunks() {
    let bench = Bench::new();
    bench.node.set_window(16 << 20);
    for round in 0..100_u32 {
        let mut body = vec![0; 64 * 1024];
        body[..4].copy_from_slice(&round.to_be_bytes());
        bench.publish(std::iter::repeat_n(body, 16), true);
        bench.commit();
        if round % 4 == 3 {
            for _ in 0..16 {
                bench.get(Settlement::Ack);
            }
            bench.commit();
        }
    }
    let figures = bench.store.figures();
    // Behind such a backlog, new messages are moved to chunks early.
    assert!(figures.window_bytes < 4 << 20, "{figures:?}");
    assert!(figures.chunks > 0, "{figures:?}");
    let after = bench.crash();
    assert_eq!(after.ready(), (1200, 0));
    let left = drained(&after);
    assert_eq!(left, drained(&bench));
    assert_eq!((left.len(), left[0], left[1199]), (1200, 25, 99));
    after.commit();
    assert_eq!(after.crash().ready(), (0, 0));
}

#[test]
fn split_checkpoints_lose_no_messages_in_a_crash() {
    let bench = Bench::new();
    bench.node.set_window(1 << 20);
    let publish = |number: u32| {
        let mut body = vec![0; 256 * 1024];
        body[..4].copy_from_slice(&number.to_be_bytes());
        bench.publish([body], true);
    };
    let mut next = 0;
    let chunks = loop {
        (next..next + 8).for_each(&publish);
        next += 8;
        let mut group = bench.seal().expect("the publish needs a group commit");
        let chunks = bench.node.split_checkpoints(&mut group);
        bench.write(group);
        if let Some(chunks) = chunks {
            break chunks;
        }
        assert!(next < 100, "no checkpoints were split off");
    };
    assert!(!chunks.batch.chunks.is_empty() && chunks.batch.record.is_empty());
    // Later groups contain only ops, even when paging is requested.
    for _ in 0..20 {
        publish(next);
        next += 1;
        assert_eq!(bench.get(Settlement::Ack).map(|body| body.len()), Some(256 * 1024));
        bench.node.limit_memory(1 << 20);
        assert!(bench.node.state().journal().pressure().is_behind(), "publishers are throttled");
        let group = bench.seal().expect("the publish needs a group commit");
        assert!(group.batch.is_record_only());
        bench.write(group);
    }
    assert!(bench.seal().is_none(), "new checkpoints wait for the split batch");
    let expected: Vec<u32> = (20..next).collect();
    assert_eq!(drained(&bench.crash()), expected, "before the split batch is written");
    bench.write(chunks);
    assert_eq!(drained(&bench.crash()), expected, "after the split batch is written");
    bench.node.checkpoints_synced();
    assert!(bench.commit() > 0, "deferred checkpoints are written");
    assert_eq!(drained(&bench.crash()), expected);
}

#[test]
fn consumed_records_retire_early_without_chunks() {
    let bench = Bench::new();
    for round in 0..30_u32 {
        let mut body = vec![0; 64 * 1024];
        body[..4].copy_from_slice(&round.to_be_bytes());
        bench.publish(std::iter::repeat_n(body, 16), true);
        bench.commit();
        while bench.ready().0 > 3 {
            bench.get(Settlement::Ack);
        }
        bench.commit();
    }
    let figures = bench.store.figures();
    assert!(figures.window_bytes < 10 << 20 && figures.chunks == 0, "{figures:?}");
    let after = bench.crash();
    assert_eq!(drained(&after), [29, 29, 29]);
    after.commit();
    assert_eq!(after.crash().ready(), (0, 0));
}

#[test]
fn paging_frees_memory_and_messages_load_again() {
    for persistent in [true, false] {
        let bench = Bench::new();
        for round in 0..64_u32 {
            let mut body = vec![0; 16 * 1024];
            body[..4].copy_from_slice(&round.to_be_bytes());
            bench.publish(std::iter::repeat_n(body, 16), persistent);
        }
        bench.commit();
        let before = bench.main.queue.lock().memory();
        bench.node.state().journal().request_paging(before);
        bench.commit();
        let after = bench.main.queue.lock().memory();
        assert!(after < before / 4, "{before} bytes before, {after} after");
        assert_eq!(bench.ready(), (1024, 0));
        let numbers = drained(&bench);
        assert!(numbers.is_sorted() && numbers.len() == 1024, "{} were loaded", numbers.len());
    }
}

#[test]
fn shared_large_body_is_written_once_and_acked_per_queue() {
    let bench = Bench::new();
    let bodies = [7, 8].map(|byte| Bytes::from(vec![byte; 1 << 20]));
    bodies.iter().for_each(|body| bench.publish_to_both(body));
    bench.commit();
    let written = bench.store.figures().written_bytes;
    assert!((2 << 20..3 << 20).contains(&written), "{written} bytes");
    bench.node.limit_memory(3 << 20);
    assert_eq!(bench.commit(), 0, "shared bodies count once in memory");
    let both = [&bench.main, &bench.dead];
    bench.node.state().journal().request_paging(8 << 20);
    bench.commit();
    assert_eq!(both.map(|cell| cell.queue.lock().paged_out().0), [2, 2]);
    // Ack the first message in the queue whose ops hold the shared bodies.
    assert_eq!(bench.get(Settlement::Ack), None, "the message is paged out");
    bench.read_all();
    assert_eq!(bench.get(Settlement::Ack).as_deref(), Some(&bodies[0][..]));
    bench.commit();
    let after = bench.crash();
    assert_eq!(after.ready(), (1, 2));
    let get = |cell: &Arc<QueueCell>| {
        let got = after.get_from(cell, Settlement::Ack);
        got.or_else(|| {
            after.read_all();
            after.get_from(cell, Settlement::Ack)
        })
    };
    for body in &bodies {
        assert_eq!(get(&after.dead).as_deref(), Some(&body[..]));
    }
    assert_eq!(get(&after.main).as_deref(), Some(&bodies[1][..]));
}

#[test]
fn paging_after_restart_reuses_commit_records() {
    let bench = Bench::new();
    let body = Bytes::from(vec![7; 1 << 20]);
    bench.publish_to_both(&body);
    bench.commit();
    let after = bench.crash();
    after.node.state().journal().request_paging(8 << 20);
    let group = after.seal().expect("paging needs a group commit");
    let (chunks, written) = (group.batch.chunks.len(), group.batch.bytes());
    assert!(chunks == 2 && written < 10_000, "{chunks} chunks, {written} bytes");
    after.write(group);
    for cell in [&after.main, &after.dead] {
        assert_eq!(after.get_from(cell, Settlement::Ack), None, "the message is paged out");
        after.read_all();
        assert_eq!(after.get_from(cell, Settlement::Ack).as_deref(), Some(&body[..]));
    }
}

#[test]
fn slot_allocated_by_empty_page_out_is_recovered() {
    let bench = Bench::new();
    bench.publish([vec![0; 512 * 1024]], false);
    let consumer = ConsumerSpec {
        id: ConsumerId(1),
        channel: ChannelKey::default(),
        tag: "tag".into(),
        no_ack: false,
        exclusive: false,
        prefetch: 1,
        priority: 0,
        channel_credit: None,
        read: Default::default(),
        arguments: Table::default(),
        user: "guest".into(),
    };
    // The consumer never takes its assigned message, which therefore stays in memory.
    bench.main.queue.lock().consume(consumer, NOW, &mut Effects::default()).unwrap();
    bench.node.state().journal().request_paging(1 << 20);
    bench.commit();
    bench.publish(numbers(0..1), true);
    bench.commit();
    assert_eq!(drained(&bench.crash()), [0]);
}

#[test]
fn deleting_a_queue_drops_its_slot() {
    let bench = Bench::new();
    bench.publish(numbers(0..100), true);
    bench.commit();
    let meta = bench.node.state().queue_meta(bench.main.id).unwrap();
    bench.node.propose(meta.delete_command(), NOW, Box::new(|_| {})).unwrap().unwrap();
    bench.commit();
    let mut slots = 0;
    bench.store.crash(0).checkpoints(&mut |_, _| slots += 1).unwrap();
    assert_eq!(slots, 0);
}

#[test]
fn sweep_removes_obsolete_chunks_of_idle_queue() {
    let bench = Bench::new();
    for round in 0..64_u32 {
        let mut body = vec![0; 16 * 1024];
        body[..4].copy_from_slice(&round.to_be_bytes());
        bench.publish(std::iter::repeat_n(body, 16), true);
    }
    bench.commit();
    bench.node.limit_memory(1);
    bench.commit();
    assert!(bench.store.figures().chunks > 0);
    assert_eq!(drained(&bench).len(), 1024);
    bench.commit();
    for _ in 0..100 {
        bench.node.limit_memory(usize::MAX);
        bench.commit();
    }
    assert_eq!(bench.store.figures().chunks, 0);
}
