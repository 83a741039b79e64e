//! Consumer groups: turns, handovers, failovers, and the offsets that acks advance.

use super::{ALL, Bench, PLAIN, same};
use crate::error::BrokerError;
use crate::ids::{ConsumerId, SeqRange};
use crate::limits::{GROUP_HANDOVER_MS, STREAM_OFFSETS_MAX};
use crate::queue::delivery::consumers::{ConsumerSpec, HandOver};
use crate::queue::delivery::failover::{ConsumerWait, Resumed};
use crate::queue::delivery::grant::ConsumerNotice;
use crate::queue::features::stream::StreamOffset;
use crate::queue::lookup::{Lookup, Progress};
use crate::queue::membership::MemberNotice::{Activate, Deactivate, Started, Stopped};
use crate::queue::membership::{FailureRules, MemberNotice, Membership, Mode, Standing};
use crate::queue::tests::support::spec;
use crate::queue::tracking::{Start, StreamCall, StreamError};
use crate::queue::{Settle, Settlement};
use crate::time::Timestamp;
use crate::view::holders::REST_UNTIL_SETTLED;

pub(super) const ACKS: Mode = Mode::Acks { first: Start::First };

/// Returns a new member of the group `g`, whose rank is its id.
pub(super) fn member(id: u64, mode: Mode, partition: Option<u32>) -> ConsumerSpec {
    let mut spec = spec(id);
    let standing = Standing::Waiting;
    Membership {
        group: "g".into(),
        partition,
        spread: None,
        handover_ms: GROUP_HANDOVER_MS,
        rank: id,
        failures: FailureRules::default(),
        mode,
        standing,
    }
    .write(&mut spec.arguments);
    spec
}

pub(super) fn resuming(mut spec: ConsumerSpec, standing: Standing, next: u64) -> ConsumerSpec {
    standing.write(&mut spec.arguments);
    spec.read.from = StreamOffset::At(next);
    spec
}

impl Bench {
    pub(super) fn with_messages(n: u64) -> Self {
        let mut bench = Self::at_level_3(PLAIN);
        bench.publish(0..n);
        bench.sync();
        bench
    }

    pub(super) fn join(&mut self, spec: ConsumerSpec) -> Result<(), BrokerError> {
        self.queue.consume(spec, self.now, &mut self.fx)?;
        // A new group reads once its start is durable.
        self.sync();
        Ok(())
    }

    pub(super) fn resume(&mut self, spec: ConsumerSpec, held: &[SeqRange]) {
        let resumed = Resumed { held, ..Resumed::default() };
        self.queue.resume(spec, resumed, self.now, &mut self.fx).unwrap();
    }

    pub(super) fn cancel(&mut self, id: u64) {
        self.queue.cancel(ConsumerId(id), HandOver::AtOnce, self.now, &mut self.fx);
    }

    pub(super) fn notices(&mut self) -> Vec<(u64, MemberNotice)> {
        let mut all = Vec::new();
        self.queue.take_notices(|_, id, notice| match notice {
            ConsumerNotice::Member(notice) => all.push((id.0, notice)),
            other => panic!("{other:?}"),
        });
        all
    }

    pub(super) fn start(&mut self, id: u64, start: Start) {
        self.ask(StreamCall::StartReading { member: ConsumerId(id), start }).unwrap();
    }

    pub(super) fn release(&mut self, id: u64) {
        self.ask(StreamCall::Release { member: ConsumerId(id) }).unwrap();
    }

    /// Replaces the leader with one that has its durable state, and waits for the members.
    pub(super) fn fail_over(&mut self) {
        self.restart();
        self.queue.log_mut().raise_format(crate::format::QueueFormat::V3);
        self.queue.await_group_members();
    }

    pub(super) fn end_roll_call(&mut self) {
        self.queue.set_consumer_wait(ConsumerWait::None, self.now, &mut self.fx);
    }

    /// Takes a member's messages, and returns the offset and the returns of each repeated one.
    fn take_repeats(&mut self, id: u64) -> Vec<(u64, u32)> {
        let mut out = Vec::new();
        self.queue.log_mut().raise_format(crate::format::QueueFormat::V4);
        self.queue.take(ConsumerId(id), ALL, self.now, &mut out, &mut self.fx);
        assert!(out.iter().all(|it| it.redelivered));
        let mut repeats = Vec::new();
        for delivery in out {
            let offsets = (delivery.first_seq.index()..).take(delivery.n as usize);
            repeats.extend(offsets.map(|offset| (offset, delivery.returns.all)));
        }
        repeats
    }

    pub(super) fn incidents(&mut self) -> Vec<&'static str> {
        self.queue.take_group_incidents().unwrap().iter().map(|it| it.event).collect()
    }

    pub(super) fn tick(&mut self, later: u64) {
        self.now = self.now.plus(later);
        self.queue.tick(self.now, &mut self.fx);
    }
}

#[test]
fn first_member_reads_from_its_answer_and_the_next_follows_when_it_leaves() {
    let mut bench = Bench::with_messages(10);
    [1, 2].into_iter().for_each(|id| bench.join(member(id, Mode::Client, None)).unwrap());
    assert_eq!(bench.notices(), [(1, Activate)]);
    bench.start(2, Start::First);
    assert_eq!((bench.woken(), bench.take(1), bench.take(2)), (vec![], vec![], vec![]));
    bench.start(1, Start::Offset(7));
    bench.start(1, Start::First);
    assert_eq!((bench.notices(), bench.woken()), (vec![(1, Started { offset: 7 })], vec![1]));
    assert_eq!(bench.take(1), same(7..10));
    assert_eq!(Vec::from_iter(bench.queue.consumers().map(|it| it.active)), [true, false]);
    bench.cancel(1);
    assert_eq!(bench.notices(), [(2, Activate)]);
    assert_eq!(bench.offset("g"), None);
}

#[test]
fn partition_moves_only_after_the_old_member_has_answered() {
    let mut bench = Bench::with_messages(10);
    bench.join(member(1, Mode::Client, Some(3))).unwrap();
    bench.start(1, Start::First);
    bench.notices();
    bench.join(member(2, Mode::Client, Some(3))).unwrap();
    assert_eq!((bench.notices(), bench.take(1)), (vec![(1, Deactivate)], vec![]));
    bench.release(1);
    assert_eq!(bench.notices(), [(1, Stopped), (2, Activate)]);
    let groups = bench.queue.tracking(bench.now).unwrap().groups;
    let standings = Vec::from_iter(groups[0].members.iter().map(|it| it.standing));
    assert_eq!(standings, [Standing::Waiting, Standing::Offered]);
}

#[test]
fn stream_client_that_misses_the_deadline_of_a_handover_loses_its_turn_until_it_answers() {
    for has_started in [false, true] {
        let mut bench = Bench::with_messages(1);
        bench.join(member(1, Mode::Client, Some(1))).unwrap();
        if has_started {
            bench.start(1, Start::First);
            assert_eq!(bench.queue.next_deadline(), None);
        }
        bench.join(member(2, Mode::Client, Some(1))).unwrap();
        bench.notices();
        assert_eq!(bench.queue.next_deadline(), Some(bench.now.plus(GROUP_HANDOVER_MS)));
        bench.tick(GROUP_HANDOVER_MS - 1);
        assert!(bench.notices().is_empty() && bench.fx.cancelled.is_empty());
        bench.tick(1);
        assert!(bench.fx.cancelled.is_empty());
        assert_eq!(bench.notices(), [(1, Deactivate), (1, Stopped), (2, Activate)]);
        assert_eq!(bench.incidents(), ["stream.member_late"]);

        // Both are silent now, so the first one is asked again.
        bench.tick(GROUP_HANDOVER_MS);
        assert_eq!(bench.notices(), [(2, Deactivate), (2, Stopped), (1, Activate)]);
        bench.start(1, Start::First);
        assert_eq!(bench.notices(), [(1, Started { offset: 0 })]);
        bench.release(2);
        bench.release(1);
        assert_eq!(bench.notices(), [(1, Deactivate), (1, Stopped), (2, Activate)]);
    }
}

#[test]
fn member_that_keeps_settling_is_not_cancelled_in_a_handover() {
    let mut bench = Bench::with_messages(3);
    bench.join(member(1, ACKS, Some(1))).unwrap();
    assert_eq!(bench.take(1), same(0..3));
    bench.join(member(2, ACKS, Some(1))).unwrap();
    bench.notices();
    for offset in 0..3 {
        bench.tick(GROUP_HANDOVER_MS - 1);
        bench.settle(1, offset, 1, Settlement::Ack);
    }
    assert!(bench.fx.cancelled.is_empty());
    assert_eq!(bench.notices(), [(1, Stopped), (2, Started { offset: 3 })]);
}

#[test]
fn sequence_is_told_only_once_all_nodes_have_resent_their_publishes() {
    let mut bench = Bench::with_messages(0);
    bench.fail_over();
    let query = Lookup::Stream(StreamCall::QuerySequence { reference: "p".into() });
    assert_eq!(bench.queue.look_up(&query, bench.now, &mut bench.fx), Progress::Waiting);
    bench.end_roll_call();
    assert_ne!(bench.queue.look_up(&query, bench.now, &mut bench.fx), Progress::Waiting);
}

#[test]
fn long_roll_call_cancels_no_member() {
    let mut bench = Bench::with_messages(3);
    bench.fail_over();
    bench.resume(resuming(member(1, Mode::Client, None), Standing::Offered, 0), &[]);
    bench.tick(2 * GROUP_HANDOVER_MS);
    assert!(bench.fx.cancelled.is_empty());
    bench.end_roll_call();
    assert_eq!(bench.queue.next_deadline(), Some(bench.now.plus(GROUP_HANDOVER_MS)));
}

#[test]
fn member_is_refused_below_level_3_at_the_limit_or_if_it_disagrees_about_partitions() {
    let text = |result: Result<(), BrokerError>| result.unwrap_err().to_string();
    assert!(text(Bench::new(PLAIN).join(member(1, ACKS, None))).contains("feature level 3"));

    let mut bench = Bench::with_messages(0);
    for n in 0..STREAM_OFFSETS_MAX {
        bench.ask(StreamCall::StoreOffset { reference: n.to_string().into(), offset: 0 }).unwrap();
    }
    assert!(text(bench.join(member(1, ACKS, None))).contains("stored offsets"));
    bench.join(member(1, Mode::Client, None)).unwrap();
    assert!(text(bench.join(member(2, Mode::Client, Some(0)))).contains("super stream"));
    assert_eq!(bench.queue.counts().consumers, 1);
}

#[test]
fn only_new_references_are_refused_while_the_node_has_no_room() {
    let mut bench = Bench::with_messages(3);
    let store = |name: &str| StreamCall::StoreOffset { reference: name.into(), offset: 0 };
    let declare = |name: &str| StreamCall::DeclarePublisher { reference: name.into() };
    for has_room in [true, false] {
        bench.queue.log_mut().set_reference_room(has_room);
        assert!(bench.ask(store("old")).is_ok() && bench.ask(declare("old")).is_ok());
    }
    assert_eq!(bench.ask(store("g")), Err(StreamError::NoRoom));
    assert_eq!(bench.ask(declare("new")), Err(StreamError::NoRoom));
    assert!(bench.join(member(1, ACKS, None)).is_err());
    bench.resume(resuming(member(1, ACKS, None), Standing::Reading, 2), &[]);
    assert_eq!(bench.offset("g"), Some(1));
}

#[test]
fn stored_offset_is_the_highest_below_which_all_is_settled() {
    let mut bench = Bench::with_messages(10);
    bench.join(member(1, ACKS, None)).unwrap();
    assert_eq!((bench.notices(), bench.take(1)), (vec![(1, Started { offset: 0 })], same(0..10)));
    bench.settle(1, 2, 3, Settlement::Ack);
    assert_eq!(bench.offset("g"), None);
    bench.settle(1, 0, 2, Settlement::Reject);
    assert_eq!(bench.offset("g"), Some(4));

    bench.restart();
    bench.join(member(2, Mode::Acks { first: Start::Next }, None)).unwrap();
    assert_eq!(bench.take(2), same(5..10));
}

#[test]
fn no_ack_member_advances_the_offset_as_it_reads() {
    let mut bench = Bench::with_messages(10);
    bench.join(ConsumerSpec { no_ack: true, ..member(1, ACKS, None) }).unwrap();
    assert_eq!(bench.take(1), same(0..10));
    assert_eq!(bench.offset("g"), Some(9));
}

#[test]
fn successor_gets_the_messages_since_the_first_start_although_none_was_acknowledged() {
    let mut bench = Bench::with_messages(3);
    let from_next = Mode::Acks { first: Start::Next };
    bench.join(member(1, from_next, None)).unwrap();
    bench.publish(3..6);
    bench.sync();
    bench.restart();
    bench.join(member(2, from_next, None)).unwrap();
    assert_eq!(bench.take(2), same(3..6));
}

#[test]
fn new_group_starts_where_its_first_member_has_subscribed_although_its_turn_comes_later() {
    for (first, from, expected) in
        [(Start::Next, StreamOffset::Next, 3), (Start::Last, StreamOffset::Last, 0)]
    {
        let mut bench = Bench::with_messages(3);
        bench.fail_over();
        // The partition belongs to the second member.
        for id in [1, 2] {
            let mut spec = member(id, Mode::Acks { first }, Some(1));
            spec.read.from = from;
            bench.join(spec).unwrap();
            bench.publish(3 * id..3 * id + 3);
            bench.sync();
        }
        bench.end_roll_call();
        bench.sync();
        assert_eq!(bench.take(2), same(expected..9));
    }
}

#[test]
fn successor_of_a_stream_client_gets_marked_repeats() {
    let mut bench = Bench::with_messages(4);
    bench.join(member(1, Mode::Client, None)).unwrap();
    bench.start(1, Start::First);
    assert_eq!(bench.take(1), same(0..4));
    bench.ask(StreamCall::StoreOffset { reference: "g".into(), offset: 1 }).unwrap();
    bench.cancel(1);
    bench.join(member(2, ACKS, None)).unwrap();
    assert_eq!(bench.take_repeats(2), [(2, 0), (3, 0)]);
}

#[test]
fn first_start_by_time_skips_earlier_messages_of_a_paged_out_block() {
    let mut bench = Bench::with_messages(3);
    bench.now = Timestamp(2000);
    bench.publish(3..6);
    bench.page_out_all();
    bench.join(member(1, Mode::Acks { first: Start::Time(Timestamp(1500)) }, None)).unwrap();
    assert_eq!(bench.take(1), same(3..6));
}

#[test]
fn successor_waits_for_the_settlements_of_a_cancelled_or_displaced_member() {
    for is_cancelled in [false, true] {
        let mut bench = Bench::with_messages(10);
        bench.join(ConsumerSpec { prefetch: 4, ..member(1, ACKS, Some(1)) }).unwrap();
        assert_eq!(bench.take(1), same(0..4));
        if is_cancelled {
            bench.cancel(1);
        }
        bench.join(member(2, ACKS, Some(1))).unwrap();
        bench.settle(1, 0, 3, Settlement::Ack);
        assert_eq!((bench.take(1), bench.take(2)), (vec![], vec![]));
        bench.settle(1, 3, 1, Settlement::Ack);
        assert_eq!((bench.take(1), bench.take(2)), (vec![], same(4..10)));
    }
}

#[test]
fn requeue_repeats_only_that_message_with_its_count() {
    let mut bench = Bench::with_messages(5);
    bench.join(member(1, ACKS, None)).unwrap();
    bench.take(1);
    bench.notices();
    bench.settle(1, 2, 1, Settlement::Requeue);
    bench.settle(1, 0, 2, Settlement::Ack);
    assert_eq!((bench.notices(), bench.take(1)), (vec![(1, Deactivate)], vec![]));
    bench.settle(1, 3, 2, Settlement::Ack);
    assert_eq!(bench.notices(), [(1, Stopped), (1, Started { offset: 2 })]);
    assert_eq!(bench.take_repeats(1), [(2, 1)]);
    bench.cancel(1);
    bench.settle(1, 2, 1, Settlement::RequeueFailed);
    bench.join(member(2, ACKS, None)).unwrap();
    assert_eq!((bench.take_repeats(2), bench.offset("g")), (vec![(2, 2)], Some(1)));
    bench.settle(2, 2, 1, Settlement::Ack);
    assert_eq!(bench.offset("g"), Some(4));
}

#[test]
fn message_that_a_group_keeps_requeueing_is_a_loop() {
    let mut bench = Bench::with_messages(1);
    bench.join(member(1, ACKS, None)).unwrap();
    for _ in 0..5 {
        assert_eq!(bench.take(1), same(0..1));
        bench.settle(1, 0, 1, Settlement::RequeueFailed);
    }
    assert!(bench.queue.troubles(bench.now).requeue_loop.is_some());
}

#[test]
fn reset_also_replays_the_settled_messages_after_the_stored_offset() {
    let mut bench = Bench::with_messages(3);
    bench.join(member(1, ACKS, None)).unwrap();
    bench.take(1);
    bench.settle(1, 1, 2, Settlement::Ack);
    bench.cancel(1);
    bench.settle(1, 0, 1, Settlement::RequeueFailed);
    bench.ask(StreamCall::ResetOffset { reference: "g".into(), to: Start::First }).unwrap();
    bench.join(member(2, ACKS, None)).unwrap();
    assert_eq!(bench.take(2), same(0..3));
}

#[test]
fn late_member_loses_its_turn_and_gets_another_once_it_has_settled() {
    let mut bench = Bench::with_messages(2);
    bench.join(member(1, ACKS, Some(1))).unwrap();
    bench.take(1);
    bench.join(member(2, ACKS, Some(1))).unwrap();
    bench.notices();
    bench.tick(GROUP_HANDOVER_MS - 1);
    bench.ask(StreamCall::KeepAlive { member: ConsumerId(1) }).unwrap();
    bench.tick(GROUP_HANDOVER_MS - 1);
    assert_eq!(bench.notices(), []);
    bench.tick(1);
    assert_eq!(bench.notices(), [(1, Stopped), (2, Started { offset: 0 })]);
    assert_eq!(bench.incidents(), ["stream.member_late"]);
    assert_eq!(bench.take_repeats(2), [(0, 1), (1, 1)]);

    bench.cancel(2);
    bench.settle(2, 0, 2, Settlement::RequeueFailed);
    bench.settle(1, 0, 1, Settlement::Ack);
    assert!(bench.notices().is_empty() && bench.fx.cancelled.is_empty());
    bench.settle(1, 1, 1, Settlement::Requeue);
    assert_eq!(bench.take_repeats(1), [(1, 2)]);
}

#[test]
fn member_whose_deliveries_time_out_makes_way_until_it_settles_one() {
    let mut bench = Bench::with_messages(2);
    bench.join(member(1, ACKS, Some(0))).unwrap();
    bench.join(member(2, ACKS, Some(0))).unwrap();
    bench.take(1);
    bench.queue.rest_consumer(ConsumerId(1), REST_UNTIL_SETTLED, bench.now, &mut bench.fx);
    bench.settle(1, 0, 2, Settlement::Requeue);
    assert_eq!(bench.take_repeats(2), [(0, 1), (1, 1)]);
    bench.settle(2, 0, 2, Settlement::Ack);
    bench.notices();
    bench.queue.rest_consumer(ConsumerId(1), 0, bench.now, &mut bench.fx);
    assert_eq!(bench.notices(), [(2, Deactivate), (2, Stopped), (1, Started { offset: 2 })]);
}

#[test]
fn forgotten_delivery_of_a_busy_connection_does_not_stop_a_partition_for_good() {
    let mut bench = Bench::with_messages(1);
    bench.join(member(1, ACKS, Some(1))).unwrap();
    bench.take(1);
    bench.join(member(2, ACKS, Some(1))).unwrap();
    let n_halves = (1..100).find(|_| {
        bench.ask(StreamCall::KeepAlive { member: ConsumerId(1) }).unwrap();
        bench.tick(GROUP_HANDOVER_MS / 2);
        !bench.take(2).is_empty()
    });
    assert_eq!(n_halves, Some(17));
}

#[test]
fn group_that_continues_elsewhere_than_at_its_offset_is_reported() {
    let mut bench = Bench::with_messages(9);
    bench.ask(StreamCall::StoreOffset { reference: "g".into(), offset: 0 }).unwrap();
    bench.ask(StreamCall::Truncate { before: Start::Offset(3) }).unwrap();
    bench.incidents();
    bench.join(member(1, ACKS, None)).unwrap();
    assert_eq!(bench.incidents(), ["stream.group_overtaken"]);
    bench.ask(StreamCall::Truncate { before: Start::Offset(6) }).unwrap();
    bench.incidents();
    assert_eq!(bench.take(1), same(6..9));
    assert_eq!(bench.incidents(), ["stream.group_overtaken"]);
    bench.settle(1, 6, 3, Settlement::Ack);
    bench.cancel(1);
    bench.ask(StreamCall::StoreOffset { reference: "g".into(), offset: 100 }).unwrap();
    bench.incidents();
    bench.join(member(2, ACKS, None)).unwrap();
    assert_eq!(bench.incidents(), ["stream.group_ahead"]);
}

#[test]
fn group_without_members_is_reported_once_when_its_offset_leaves_the_stream() {
    let mut bench = Bench::with_messages(9);
    let store = |offset| StreamCall::StoreOffset { reference: "g".into(), offset };
    let truncate = |end| StreamCall::Truncate { before: Start::Offset(end) };
    for (call, events) in [
        (store(2), vec![]),
        (truncate(3), vec![]),
        (truncate(4), vec!["stream.group_overtaken"]),
        (truncate(5), vec![]),
        (store(9), vec![]),
        (store(10), vec!["stream.group_ahead"]),
        (store(11), vec![]),
    ] {
        bench.ask(call.clone()).unwrap();
        assert_eq!(bench.incidents(), events, "{call:?}");
    }
}

#[test]
fn group_is_described_from_its_second_requeue_until_that_message_is_settled() {
    let mut bench = Bench::with_messages(2);
    bench.join(member(1, ACKS, None)).unwrap();
    assert_eq!(bench.take(1), same(0..2));
    bench.settle(1, 0, 1, Settlement::Ack);
    for _ in 0..2 {
        assert_eq!(bench.queue.troubles(bench.now).requeuing_group, None);
        bench.settle(1, 1, 1, Settlement::Requeue);
        assert_eq!(bench.take(1).len(), 1);
    }
    assert!(bench.queue.troubles(bench.now).requeuing_group.unwrap().ends_with("offset 1"));
    bench.settle(1, 1, 1, Settlement::Ack);
    assert_eq!(bench.queue.troubles(bench.now).requeuing_group, None);
}

#[test]
fn stream_client_that_continues_elsewhere_than_it_asks_is_reported() {
    let overtaken = vec!["stream.group_overtaken"];
    let ahead = vec!["stream.group_ahead"];
    for (asked, events) in [(0, vec![]), (1, overtaken), (3, vec![]), (9, vec![]), (10, ahead)] {
        let mut bench = Bench::with_messages(9);
        bench.ask(StreamCall::Truncate { before: Start::Offset(3) }).unwrap();
        bench.join(member(1, Mode::Client, None)).unwrap();
        bench.start(1, Start::Offset(asked));
        assert_eq!(bench.incidents(), events, "{asked}");
    }
}

#[test]
fn offset_is_reset_only_while_the_group_has_no_members() {
    let mut bench = Bench::with_messages(5);
    let from_next = Mode::Acks { first: Start::Next };
    bench.join(member(1, from_next, None)).unwrap();
    let reset = || StreamCall::ResetOffset { reference: "g".into(), to: Start::First };
    for call in [reset(), StreamCall::DeleteOffset { reference: "g".into() }] {
        assert_eq!(bench.ask(call), Err(StreamError::GroupHasMembers));
    }
    bench.cancel(1);
    bench.ask(reset()).unwrap();
    bench.join(member(2, from_next, None)).unwrap();
    assert_eq!(bench.take(2), same(0..5));
}

#[test]
fn active_member_continues_on_the_next_leader_with_its_unsettled_messages() {
    let mut bench = Bench::with_messages(10);
    bench.join(ConsumerSpec { prefetch: 4, ..member(2, ACKS, None) }).unwrap();
    bench.join(member(1, ACKS, None)).unwrap();
    bench.take(2);
    bench.sync();
    bench.queue.step_down(&mut bench.fx);
    bench.settle(2, 0, 1, Settlement::Ack);
    let (_, held) = bench.queue.held_by_members().remove(0);
    let [active, waiting] = bench.queue.detach_consumers().try_into().unwrap();

    bench.fail_over();
    bench.resume(waiting, &[]);
    bench.resume(active, &held);
    bench.consume(3, 1, StreamOffset::First);
    assert_eq!((bench.take(1), bench.take(2), bench.take(3)), (vec![], vec![], same(0..1)));
    bench.end_roll_call();
    assert_eq!((bench.notices(), bench.take(1), bench.take(2)), (vec![], vec![], same(4..5)));
    assert_eq!(bench.offset("g"), Some(0));

    let settle = Settle { consumer: Some(ConsumerId(2)), range: held[0], how: Settlement::Ack };
    bench.queue.settle_from_earlier_leader(&settle, &mut bench.fx);
    assert!(bench.queue.next_deadline().is_some_and(|at| at <= bench.now));
    bench.tick(0);
    assert_eq!((bench.offset("g"), bench.take(2)), (Some(3), same(5..8)));
}

#[test]
fn leader_that_pauses_without_its_members_repeats_only_their_unsettled_messages() {
    let mut bench = Bench::with_messages(3);
    bench.join(member(1, ACKS, None)).unwrap();
    assert_eq!(bench.take(1), same(0..3));
    bench.settle(1, 0, 1, Settlement::Requeue);
    bench.settle(1, 1, 1, Settlement::Ack);
    assert_eq!(bench.queue.detach_consumers().len(), 1);
    bench.queue.pause();
    bench.queue.set_delivery_enabled(true, bench.now, &mut bench.fx);
    bench.join(member(2, ACKS, None)).unwrap();
    assert_eq!(bench.take_repeats(2), [(0, 1), (2, 0)]);
}

#[test]
fn message_whose_requeue_was_lost_is_marked_unlike_one_that_never_arrived() {
    let mut bench = Bench::with_messages(2);
    bench.join(member(1, ACKS, None)).unwrap();
    assert_eq!(bench.take(1), same(0..2));
    bench.resume(resuming(member(1, ACKS, None), Standing::Yielding, 1), &[]);
    let mut out = Vec::new();
    bench.queue.take(ConsumerId(1), ALL, bench.now, &mut out, &mut bench.fx);
    let marks = Vec::from_iter(out.iter().map(|it| (it.first_seq.index(), it.redelivered)));
    assert_eq!(marks, [(0, true), (1, false)]);
}

#[test]
fn member_whose_first_offset_was_lost_with_its_leader_waits_until_it_is_stored_again() {
    let mut bench = Bench::with_messages(4);
    bench.fail_over();
    bench.resume(resuming(member(1, ACKS, None), Standing::Reading, 2), &[]);
    bench.end_roll_call();
    assert_eq!(bench.take(1), []);
    bench.sync();
    assert_eq!(bench.take(1), same(2..4));
}

#[test]
fn follower_forgets_a_cancelled_member_whose_deliveries_are_lost() {
    let mut bench = Bench::with_messages(2);
    bench.join(member(1, ACKS, None)).unwrap();
    bench.take(1);
    bench.cancel(1);
    bench.queue.step_down(&mut bench.fx);
    assert_eq!(bench.queue.leaving_members().len(), 1);
    let (id, held) = bench.queue.held_by_members().remove(0);
    bench.queue.release_taken(Some(id), &held, bench.now, &mut bench.fx);
    assert!(bench.queue.leaving_members().is_empty());
}

#[test]
fn two_members_that_resume_as_active_both_yield() {
    let mut bench = Bench::with_messages(10);
    bench.fail_over();
    for id in [1, 2] {
        bench.resume(resuming(member(id, Mode::Client, None), Standing::Reading, 0), &[]);
    }
    bench.end_roll_call();
    assert_eq!(bench.notices(), [(1, Deactivate), (2, Deactivate)]);
    bench.release(1);
    assert_eq!(bench.notices(), [(1, Stopped)]);
    bench.release(2);
    assert_eq!(bench.notices(), [(2, Stopped), (1, Activate)]);
}

#[test]
fn unreachable_member_keeps_its_turn_but_gets_no_new_one() {
    let mut bench = Bench::with_messages(10);
    [1, 2, 3].into_iter().for_each(|id| bench.join(member(id, ACKS, None)).unwrap());
    bench.notices();
    [1, 2].into_iter().for_each(|id| bench.queue.suspend(ConsumerId(id), bench.now, &mut bench.fx));
    assert_eq!((bench.notices(), bench.take(1), bench.take(3)), (vec![], vec![], vec![]));
    bench.cancel(1);
    assert_eq!(bench.notices(), [(3, Started { offset: 0 })]);
}
