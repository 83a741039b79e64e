//! Tests that dead-lettering a paged-out backlog to a slow, replicated queue takes bounded memory.

use leveret_engine::drops::DropCause;
use leveret_engine::limits::{
    DEAD_LETTERS_SENT_BYTES_MAX, DEAD_LETTERS_SENT_BYTES_MIN, LETTERS_READ_BYTES_MAX,
};
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{Command, QueueId, Value};
use leveret_frontend::memory::{MemoryLimits, MemoryUse};

use super::{text, wait_in_sync};
use crate::testing::amqp::{bind, table};
use crate::testing::{Publisher, World, drain};

const BODY_BYTES: usize = 256 << 10;

/// The number of messages, twice as many as may be in flight.
const N: u32 = 128;

/// The time after which the messages with a TTL expire, in milliseconds.
const TTL_MS: u64 = 20_000;

struct Backlog {
    world: World,
    source: QueueId,
    target: QueueId,
}

impl Backlog {
    /// Returns a paged-out queue on machine 0 whose dead letters go to a mirrored queue.
    fn new(is_mirrored: bool, expires: bool) -> Self {
        let mut world = World::new(3, 130);
        world.set_policy("dead", &[("ha-mode", text("all"))]);
        let target = world.declare(1, "dead");
        wait_in_sync(&mut world, target);
        let mut arguments = vec![
            ("x-dead-letter-exchange", Value::LongString("".into())),
            ("x-dead-letter-routing-key", Value::LongString("dead".into())),
        ];
        arguments.extend(expires.then_some(("x-message-ttl", Value::Long(TTL_MS as i64))));
        if is_mirrored {
            world.set_policy("main", &[("ha-mode", text("all"))]);
        }
        let source = world.declare_as(0, "main", table(&arguments));
        if is_mirrored {
            wait_in_sync(&mut world, source);
        }
        assert_eq!(world.leader(source).unwrap_or(0), 0);
        world.body_bytes = BODY_BYTES;
        let mut publisher = Publisher::connect(&world, 0, source).sharing_bodies();
        (0..N).for_each(|number| publisher.publish(&mut world, [number]));
        let mut backlog = Self { world, source, target };
        for _ in 0..20 {
            backlog.world.node(0).unwrap().limit_memory(0);
            backlog.world.run_for(100);
        }
        assert_eq!(backlog.resident(), 0);
        backlog
    }

    fn resident(&self) -> usize {
        let cell = self.world.node(0).unwrap().state().queues().get(self.source).unwrap();
        cell.queue.lock().block_memory()
    }

    fn in_flight(&self) -> u64 {
        self.world.node(0).unwrap().origin().publishes().own_backlog(self.target) as u64
    }

    /// Runs until the source is empty, while one disk of the target stalls for a second. Nothing is
    /// paged out by the node's memory check. Returns the most bytes in flight after that second.
    fn move_all(mut self, memory_limit: usize) -> u64 {
        let cell = self.world.node(0).unwrap().state().queues().get(self.source).unwrap();
        self.world.run_until("dead letters", |_| cell.queue.lock().counts().dead > 0);
        (1..3).for_each(|of| self.world.slow_disk(of, 1_000));
        cell.queue.lock().set_memory_limit(memory_limit);
        let (started, mut has_shrunk, mut peak) = (self.world.now, false, 0);
        while cell.queue.lock().n_messages() > 0 {
            assert!(self.world.now < started + 60_000, "{}", self.world.copies());
            let (resident, in_flight) = (self.resident(), self.in_flight());
            assert!(resident <= LETTERS_READ_BYTES_MAX + 4 * BODY_BYTES, "{resident} resident");
            assert!(in_flight <= DEAD_LETTERS_SENT_BYTES_MAX + 2 * BODY_BYTES as u64);
            has_shrunk |= cell.queue.lock().counts().dead <= u64::from(N / 2);
            if has_shrunk && self.world.now > started + 1_000 {
                peak = peak.max(in_flight);
            }
            self.world.run_for(1);
        }
        assert_eq!(drain(&mut self.world, self.target), Vec::from_iter(0..N));
        peak
    }
}

#[test]
fn length_limit_moves_a_backlog_in_bounded_memory() {
    for is_mirrored in [false, true] {
        let mut backlog = Backlog::new(is_mirrored, false);
        let mut policy = vec![("max-length", ParameterValue::Integer(0))];
        policy.extend(is_mirrored.then(|| ("ha-mode", text("all"))));
        backlog.world.change_policy("main", &policy);
        backlog.move_all(usize::MAX);
    }
}

#[test]
fn expiry_moves_a_backlog_in_bounded_memory_and_small_nodes_send_less() {
    let peak = Backlog::new(false, true).move_all(0);
    assert!((1..DEAD_LETTERS_SENT_BYTES_MIN + 2 * BODY_BYTES as u64).contains(&peak), "{peak}");
}

/// Returns a backlog whose queue was deleted while most of it waited as paged-out dead letters.
fn deleted_with_letters(is_mirrored: bool) -> Backlog {
    delete_with_letters(Backlog::new(is_mirrored, false), is_mirrored)
}

fn delete_with_letters(mut backlog: Backlog, is_mirrored: bool) -> Backlog {
    let world = &mut backlog.world;
    let mut policy = vec![("max-length", ParameterValue::Integer(8))];
    policy.extend(is_mirrored.then(|| ("ha-mode", text("all"))));
    (1..3).for_each(|of| world.slow_disk(of, 1_000));
    world.change_policy("main", &policy);
    let cell = world.node(0).unwrap().state().queues().get(backlog.source).unwrap();
    world.run_until("dead letters", |_| cell.queue.lock().counts().ready == 8);
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
    world.commit_topology(0, delete);
    assert!(world.node(0).unwrap().resources().n_volatile_letters() > 0);
    backlog
}

#[test]
fn deleted_queue_sends_its_paged_out_dead_letters_and_then_frees_the_disk() {
    for is_mirrored in [false, true] {
        let Backlog { mut world, target, .. } = deleted_with_letters(is_mirrored);
        world.run_for(10_000);
        assert_eq!(world.n_slots(0), 1);
        assert_eq!(drain(&mut world, target), Vec::from_iter(0..N - 8));
    }
}

#[test]
fn deleted_queue_reads_its_dead_letters_no_faster_than_their_target_confirms() {
    const BUDGET_BYTES: usize = 16 << 20;
    let backlog = Backlog::new(false, false);
    let node = backlog.world.node(0).unwrap().clone();
    node.memory().set_limits(MemoryLimits::new(BUDGET_BYTES, BUDGET_BYTES));
    let Backlog { mut world, target, .. } = delete_with_letters(backlog, false);
    for _ in 0..1_000 {
        node.limit_memory(BUDGET_BYTES / 2);
        world.run_for(10);
        let read = node.memory().used_for(MemoryUse::Reads);
        assert!(read <= BUDGET_BYTES, "{read} bytes of letters are in memory");
    }
    assert_eq!(drain(&mut world, target), Vec::from_iter(0..N - 8));
}

#[test]
fn deleted_queue_whose_dead_letters_stall_is_freed() {
    let Backlog { mut world, .. } = deleted_with_letters(false);
    let node = world.node(0).unwrap().clone();
    node.applier().changes().closer().tick(world.time().plus(60_000));
    assert_eq!(node.resources().n_volatile_letters(), 0);
    world.run_for(10_000);
    assert_eq!(world.n_slots(0), 1);
}

#[test]
fn crash_frees_a_deleted_queue_that_has_dead_letters_left() {
    let Backlog { mut world, target, .. } = deleted_with_letters(true);
    world.crash(0, 0);
    world.start(0);
    world.run_for(20_000);
    wait_in_sync(&mut world, target);
    assert_eq!(world.n_slots(0), 1);
}

const N_DELAYED_LETTERS: u32 = 1_500;

/// Returns a world in which the queue `fast` has all letters of `main`, and `slow` lacks some.
fn with_fast_and_slow_target() -> (World, [QueueId; 2]) {
    let mut world = World::new(3, 131);
    let targets = [(0, "fast"), (1, "slow")].map(|(on, name)| {
        let target = world.declare(on, name);
        world.commit_topology(0, bind("amq.fanout", name));
        target
    });
    let arguments = [
        ("x-dead-letter-exchange", Value::LongString("amq.fanout".into())),
        ("x-message-ttl", Value::Long(0)),
    ];
    let source = world.declare_as(0, "main", table(&arguments));
    world.slow_disk(1, 8_000);
    let mut publisher = Publisher::connect(&world, 0, source);
    publisher.publish(&mut world, 0..N_DELAYED_LETTERS);
    let fast = world.node(0).unwrap().state().queues().get(targets[0]).unwrap();
    world.run_until("all letters", |_| {
        fast.queue.lock().n_messages() == u64::from(N_DELAYED_LETTERS)
    });
    (world, targets)
}

fn deletion(name: &str) -> Command {
    Command::DeleteQueue { vhost: "/".into(), name: name.into(), id: None }
}

#[test]
fn deleted_queue_sends_a_slow_target_the_letters_that_a_fast_one_has() {
    let (mut world, targets) = with_fast_and_slow_target();
    world.commit_topology(0, deletion("main"));
    world.run_for(20_000);
    for target in targets {
        assert_eq!(drain(&mut world, target), Vec::from_iter(0..N_DELAYED_LETTERS));
    }
}

#[test]
fn last_letters_whose_slow_target_is_unbound_count_as_unroutable() {
    let (mut world, _) = with_fast_and_slow_target();
    let Command::Bind(binding) = bind("amq.fanout", "slow") else { unreachable!() };
    world.commit_topology(0, Command::Unbind(binding));
    world.commit_topology(0, deletion("main"));
    world.run_for(20_000);
    let history = world.node(0).unwrap().stats().drops().history.lock();
    let mut causes = Vec::from_iter(history.iter().map(|(dropped, _)| dropped.cause));
    causes.dedup();
    assert_eq!(causes, [DropCause::DeadLetterUnroutable]);
}
