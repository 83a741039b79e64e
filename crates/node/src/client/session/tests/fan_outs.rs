//! Tests messages whose copies take several turns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::limits::Limits;
use leveret_engine::drops::DropCause;
use leveret_engine::{Body, ChannelKey, Command, NewRecord, QueueId, Timestamp, Value};
use leveret_frontend::contract::Broker as _;
use leveret_frontend::memory::{MemoryLimits, MemoryUse};

use super::{KIB, MIB, ack, consume, n_ready, pass, publish};
use crate::state::{LetterRoom, Originator};
use crate::testing::amqp::{Amqp, Standalone, bind};

const N_QUEUES: usize = 6;

/// A fanout exchange, and a client whose turn has room for two copies of a message. Those fill the
/// write backlog.
struct Wide {
    node: Standalone,
    queues: Vec<QueueId>,
    client: Amqp,
}

impl Wide {
    fn new() -> Self {
        Limits::set(|limits| {
            limits.turn_bytes = 100 * KIB;
            limits.early_group_bytes = KIB;
        });
        let node = Standalone::new();
        node.node.set_write_backlog(KIB);
        let declare = |name: &str| {
            let queue = node.queue(name, &[]);
            node.apply(bind("amq.fanout", name));
            queue
        };
        let queues = ["q", "r", "s", "t", "u", "v"].map(declare).to_vec();
        node.sync();
        let client = Amqp::connect_with_heartbeat(&node.node, node.now, 1);
        Self { node, queues, client }
    }

    /// Returns one whose client has sent a message that has reached two queues.
    fn begun() -> Self {
        let mut wide = Self::new();
        wide.client = wide.client.confirming();
        wide.publish(b"first");
        wide.client.send(wide.node.now);
        assert_eq!(wide.n_copies(), 2);
        wide
    }

    fn publish(&mut self, body: &[u8]) {
        let headers = [("pad", Value::from("x".repeat(50 * KIB).as_str()))];
        self.client.publish_body(("amq.fanout", ""), &headers, None, body);
    }

    fn n_copies(&self) -> usize {
        self.queues.iter().map(|queue| n_ready(&self.node, *queue) as usize).sum()
    }

    fn get_two_from_last_queue(&mut self) {
        for _ in 0..2 {
            self.client.method(1, (60, 70), b"\0\0\x01v\x01");
        }
    }

    fn bodies(&self) -> Vec<&[u8]> {
        self.client.received.iter().map(|it| it.body.as_slice()).collect()
    }

    /// Lets the disk catch up and runs the session. Returns the number of new copies.
    fn step(&mut self) -> usize {
        let before = self.n_copies();
        self.node.sync();
        self.client.send(self.node.now);
        self.client.read();
        self.n_copies() - before
    }

    /// Runs the session until it is idle, and checks that no turn has made more than two copies.
    fn finish(&mut self) {
        for _ in 0..4 * N_QUEUES {
            assert!(self.step() <= 2);
        }
        assert!(!self.client.session.awaits_turn());
    }

    /// Makes the connection wait, as an unavailable queue does.
    fn stall(&self) {
        self.client.session.handle.unconfirmed.add(64 * MIB);
    }

    /// Raises an alarm, during which the indexes of the queues grow by far too much.
    fn outgrow_alarm(&self) {
        self.node.node.set_alarm(Some("low on memory".into()));
        self.note_index(0);
        self.note_index(MIB);
    }

    fn note_index(&self, bytes: usize) {
        self.node.node.state().index_growth().note_above_watermark(bytes, MIB);
    }

    fn used_for(&self, purpose: MemoryUse) -> usize {
        self.node.node.memory().used_for(purpose)
    }
}

#[test]
fn copies_wait_for_the_disk_and_the_confirm_waits_for_the_last() {
    let mut wide = Wide::begun();
    wide.client.send(wide.node.now);
    assert_eq!(wide.n_copies(), 2);
    assert!(!wide.client.session.has_work() && !wide.client.session.wants_read(wide.node.now));
    assert!(wide.used_for(MemoryUse::FanOuts) > 50 * KIB);
    assert_eq!([wide.step(), wide.step()], [2, 2]);
    assert_eq!(wide.client.confirms(wide.node.now), [None]);
    assert_eq!(wide.step(), 0);
    assert_eq!(wide.client.confirms(wide.node.now), [Some(true)]);
    assert_eq!(wide.used_for(MemoryUse::FanOuts), 0);
}

#[test]
fn later_input_follows_all_copies() {
    let mut wide = Wide::new();
    wide.publish(b"first");
    wide.client.publish_body(("", "v"), &[], None, b"second");
    wide.get_two_from_last_queue();
    assert_eq!([wide.step(), wide.step(), wide.step()], [2, 2, 2]);
    wide.node.sync();
    wide.client.flush(wide.node.now);
    wide.node.sync();
    wide.client.flush(wide.node.now);
    assert_eq!(wide.bodies(), [&b"first"[..], b"second"]);
}

#[test]
fn ack_of_the_original_follows_all_copies() {
    let mut wide = Wide::new();
    publish(&mut wide.client, b'q', 1);
    consume(&mut wide.client);
    wide.client.flush(wide.node.now);
    wide.publish(b"result");
    ack(&mut wide.client, 1);
    while n_ready(&wide.node, wide.queues[N_QUEUES - 1]) == 0 {
        assert_eq!(wide.client.session.acked(), 0);
        wide.step();
    }
    wide.finish();
    assert_eq!(wide.client.session.acked(), 1);
}

#[test]
fn commit_of_one_message_takes_steps() {
    let mut wide = Wide::new();
    wide.client.call(Amqp::TX_SELECT);
    for _ in 0..2 {
        wide.publish(b"staged");
    }
    wide.client.call(Amqp::TX_COMMIT);
    wide.finish();
    assert_eq!(wide.n_copies(), 2 * N_QUEUES);
}

#[test]
fn large_body_counts_once_over_all_steps() {
    let mut wide = Wide::new();
    wide.publish(&vec![0; 64 * KIB]);
    wide.finish();
    assert_eq!(wide.n_copies(), N_QUEUES);
    assert_eq!(wide.used_for(MemoryUse::Messages), 64 * KIB);
}

#[test]
fn publish_of_the_protocol_itself_passes_only_to_other_queues() {
    let mut wide = Wide::begun();
    let other = wide.node.queue("other", &[]);
    let record = NewRecord {
        address: b"\0\0",
        properties: &[0, 0],
        persistent: false,
        priority: 0,
        expires_at: None,
        body: Body::Inline(b"own"),
    };
    wide.client.session.turn(wide.node.now, |_, broker, _| {
        broker.publish(other, &record, None);
        broker.publish(wide.queues[N_QUEUES - 1], &record, None);
    });
    assert_eq!((n_ready(&wide.node, other), wide.n_copies()), (1, 2));
    wide.finish();
    wide.get_two_from_last_queue();
    wide.client.flush(wide.node.now);
    assert_eq!(wide.bodies(), [&b"first"[..], b"own"]);
}

#[test]
fn many_deferred_messages_stop_large_first_publishes_first_and_consumers_last() {
    let mut wide = Wide::begun();
    wide.node.node.set_write_backlog(MIB);
    let memory = Arc::clone(wide.node.node.memory());
    memory.set_limits(MemoryLimits::new(40 * MIB, MIB));
    let now = wide.node.now;
    let mut clients = [(); 4].map(|()| wide.node.connect());
    let [large, _new, light, consumer] = &mut clients;
    begin_large_publish(large, now);
    publish(light, b'q', 1);
    light.flush(now);
    consume(consumer);
    consumer.flush(now);
    let mut others = memory.charge_in("/", MemoryUse::FanOuts, 0);
    for (mib, waits) in [
        (9, [false; 4]),
        (10, [true, false, false, false]),
        (40, [true, false, true, false]),
        (80, [true; 4]),
    ] {
        others.resize(mib * MIB);
        assert_eq!(clients.each_mut().map(|client| client.session.waits_at_gate(now)), waits);
    }
    wide.finish();
    assert_eq!(wide.client.confirms(now), [Some(true)]);
}

fn begin_large_publish(client: &mut Amqp, now: Timestamp) {
    publish(client, b'q', 8 * KIB);
    client.send_in_reads(4 * KIB, now);
}

#[test]
fn deferred_messages_let_a_new_client_consume_but_not_send_a_large_message() {
    let node = Standalone::new();
    let queue = node.queue("q", &[]);
    let memory = node.node.memory();
    memory.set_limits(MemoryLimits::new(40 * MIB, MIB));
    let _others = memory.charge_in("/", MemoryUse::FanOuts, 20 * MIB);
    for (size, is_read) in [(4 * KIB, false), (KIB, true)] {
        let mut publisher = node.connect();
        publish(&mut publisher, b'q', size);
        assert_eq!(publisher.send(node.now), is_read);
    }
    assert_eq!(n_ready(&node, queue), 1);
    let mut consumer = node.connect();
    consume(&mut consumer);
    consumer.flush(node.now);
    assert_eq!(consumer.received.len(), 1);
}

#[test]
fn unstored_messages_stop_large_input_before_small_input() {
    let node = Standalone::new();
    node.queue("q", &[]);
    let memory = node.node.memory();
    memory.set_limits(MemoryLimits::new(40 * MIB, MIB));
    for (mib, expected) in [(39, [true; 2]), (41, [true, false]), (81, [false; 2])] {
        let is_read = |size| {
            let mut client = node.connect();
            publish(&mut client, b'q', 1);
            client.flush(node.now);
            node.sync();
            let _others = memory.charge_in("/", MemoryUse::Unstored, mib * MIB);
            publish(&mut client, b'q', size);
            client.send(node.now)
        };
        assert_eq!([KIB, 4 * KIB].map(is_read), expected, "{mib} MiB");
    }
}

#[test]
fn deferred_messages_stop_no_new_client_while_the_disk_is_full() {
    let node = Standalone::new();
    let memory = node.node.memory();
    memory.set_limits(MemoryLimits::new(40 * MIB, MIB));
    let mut client = node.connect();
    let _others = memory.charge_in("/", MemoryUse::FanOuts, 100 * MIB);
    let throttle = node.node.state().letter_throttle();
    throttle.set_alarms(true, BTreeSet::new());
    for (disk_free, waits) in [(1 << 30, true), (0, false)] {
        throttle.ledger().disk_free = Some(disk_free);
        assert_eq!(client.session.waits_at_gate(node.now), waits);
    }
}

#[test]
fn copies_wait_while_the_indexes_outgrow_a_memory_alarm() {
    for (is_above_watermark, n_copies) in [(true, 0), (false, 2)] {
        let mut wide = Wide::begun();
        wide.outgrow_alarm();
        if !is_above_watermark {
            wide.node.node.resources().limit_indexes(false);
        }
        assert_eq!(wide.step(), n_copies);
        wide.note_index(0);
        wide.node.now = wide.node.now.plus(100);
        wide.finish();
        assert_eq!(wide.client.confirms(wide.node.now), [Some(true)]);
    }
}

#[test]
fn lost_socket_leaves_paused_copies_to_the_node_which_waits_too() {
    let mut wide = Wide::begun();
    assert!(wide.client.session.awaits_room());
    wide.outgrow_alarm();
    assert!(!wide.client.session.awaits_room());
    wide.client.session.disconnect(wide.node.now);
    wide.node.pass(1000);
    assert_eq!(wide.n_copies(), 2);
    wide.note_index(0);
    wide.node.pass(1000);
    assert_eq!(wide.n_copies(), N_QUEUES);
}

#[test]
fn commit_waits_between_its_messages_while_the_indexes_outgrow_an_alarm() {
    let mut wide = Wide::new();
    wide.client.call(Amqp::TX_SELECT);
    for _ in 0..3 {
        wide.client.publish_body(("amq.fanout", ""), &[], None, &[0; 10]);
        publish(&mut wide.client, b'q', 200 * KIB);
    }
    wide.client.call(Amqp::TX_COMMIT);
    wide.client.send(wide.node.now);
    assert!(wide.client.session.awaits_turn());
    wide.outgrow_alarm();
    assert_eq!(wide.step(), 0);
    wide.note_index(0);
    wide.node.now = wide.node.now.plus(100);
    (0..10).for_each(|_| _ = wide.step());
    assert_eq!(wide.n_copies(), 3 * (N_QUEUES + 1));
}

#[test]
fn paused_copies_stop_wide_letters_but_no_new_consumer() {
    let wide = Wide::new();
    let memory = wide.node.node.memory();
    memory.set_limits(MemoryLimits::new(40 * MIB, MIB));
    let _others = memory.charge_in("/", MemoryUse::FanOuts, 100 * MIB);
    wide.outgrow_alarm();
    assert!(!wide.node.connect().session.waits_at_gate(wide.node.now));
    let room = LetterRoom(wide.node.node.state());
    assert_eq!(["amq.fanout", ""].map(|exchange| room.admits("/", exchange, 1)), [false, true]);
}

/// Pages out 100 rounds of copies, and returns whether that has caused a pause.
fn is_paused_by_paging(is_above_watermark: bool) -> bool {
    let mut wide = Wide::new();
    wide.node.node.memory().set_limits(MemoryLimits::new(64 * KIB, MIB));
    for _ in 0..100 {
        wide.node.node.limit_memory(KIB);
        wide.node.node.resources().limit_indexes(is_above_watermark);
        wide.node.sync();
        wide.node.pass(100);
        if wide.node.node.state().are_steps_paused(Originator::Client) {
            break;
        }
        wide.client.publish_body(("amq.fanout", ""), &[], None, &[0; 5 * KIB]);
        wide.client.send(wide.node.now);
    }
    assert!(wide.n_copies() > N_QUEUES);
    wide.node.node.state().are_steps_paused(Originator::Client)
}

#[test]
fn memory_check_notices_the_index_of_messages_that_are_paged_out() {
    assert!(is_paused_by_paging(true));
    assert!(!is_paused_by_paging(false));
}

#[test]
fn short_turn_does_not_split_a_message_that_fits_a_full_one() {
    let mut wide = Wide::new();
    Limits::set(|limits| limits.turn_bytes = MIB);
    let memory = Arc::clone(wide.node.node.memory());
    memory.set_limits(MemoryLimits::new(40 * MIB, MIB));
    let _unstored = memory.charge(MemoryUse::Unstored, 11 * MIB);
    wide.publish(b"whole");
    assert_eq!(wide.step(), N_QUEUES);
}

#[test]
fn copies_outlast_a_stall_without_a_heartbeat_timeout() {
    let mut wide = Wide::begun();
    wide.stall();
    pass(&mut wide.node, &mut wide.client, 10, |_| {});
    assert!(wide.client.session.is_open());
    assert_eq!(wide.n_copies(), 2);
    wide.client.session.handle.unconfirmed.release(64 * MIB);
    wide.finish();
    assert_eq!(wide.client.confirms(wide.node.now), [Some(true)]);
}

#[test]
fn close_that_was_read_earlier_waits_for_the_copies() {
    let mut wide = Wide::begun();
    let channel =
        ChannelKey { connection: wide.client.session.handle.id, number: 0, incarnation: 0 };
    let is_delayed = |wide: &mut Wide| {
        wide.client.session.turn(wide.node.now, |_, broker, _| broker.delays_close(channel))
    };
    assert!(is_delayed(&mut wide));
    wide.finish();
    assert!(!is_delayed(&mut wide));
}

#[test]
fn shutdown_waits_for_the_copies() {
    let mut wide = Wide::begun();
    wide.node.node.close_all_for_shutdown("shutdown");
    wide.finish();
    assert_eq!(wide.n_copies(), N_QUEUES);
    assert!(!wide.client.session.is_open());
}

#[test]
fn close_by_an_operator_leaves_stalled_copies_to_the_node_without_awaiting_its_answer() {
    let mut wide = Wide::begun();
    wide.stall();
    wide.node.node.close_all("closed");
    pass(&mut wide.node, &mut wide.client, 4, |_| {});
    assert!(wide.client.session.is_open());
    let n_turns = wide.node.node.resources().n_continued_turns();
    pass(&mut wide.node, &mut wide.client, 2, Amqp::read);
    assert!(wide.client.session.is_closed());
    assert!(wide.node.node.resources().n_continued_turns() > n_turns, "a shutdown waits on");
    assert_eq!(wide.n_copies(), 2);
    wide.client.session.disconnect(wide.node.now);
    wide.node.pass(1000);
    assert_eq!(wide.n_copies(), N_QUEUES);
}

#[test]
fn copies_go_on_after_the_socket_is_lost() {
    let mut wide = Wide::begun();
    for n_copies in [2, 4] {
        assert!(!wide.client.session.finish_input(wide.node.now, Waker::noop()));
        assert_eq!(wide.n_copies(), n_copies);
        wide.node.sync();
    }
    assert!(wide.client.session.finish_input(wide.node.now, Waker::noop()));
    assert_eq!(wide.n_copies(), N_QUEUES);
}

#[test]
fn node_makes_the_copies_that_a_disconnect_leaves() {
    let mut wide = Wide::begun();
    wide.client.session.disconnect(wide.node.now);
    assert_eq!(wide.n_copies(), 2);
    assert!(wide.used_for(MemoryUse::FanOuts) > 50 * KIB);
    assert_eq!(wide.node.node.resources().n_volatile_letters(), 4);
    wide.node.pass(1000);
    assert_eq!(wide.n_copies(), N_QUEUES);
    assert_eq!(wide.used_for(MemoryUse::FanOuts), 0);
}

#[test]
fn copy_that_a_disconnect_leaves_for_a_deleted_queue_is_counted() {
    let mut wide = Wide::begun();
    wide.queues.pop();
    wide.node.apply(Command::DeleteQueue { vhost: "/".into(), name: "v".into(), id: None });
    wide.client.session.disconnect(wide.node.now);
    wide.node.pass(1000);
    assert_eq!(wide.n_copies(), N_QUEUES - 1);
    let history = wide.node.node.stats().drops().history.lock();
    let drops = Vec::from_iter(history.iter().map(|(it, _)| (it.cause, it.n)));
    assert_eq!(drops, [(DropCause::QueueDeleted, 1)]);
}
