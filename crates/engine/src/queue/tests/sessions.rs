//! Sessions: ownership, order, the index, state, and their survival of restarts and failovers.

use super::disk::Disk;
use super::support::{Bench, channel, spec};
use crate::error::BrokerError;
use crate::format::QueueFormat;
use crate::ids::{ConsumerId, QueueId, Seq, SeqRange};
use crate::limits::{SESSION_INDEX_RUNS_MAX, SESSION_PAGE_MAX};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::failover::{ConsumerWait, Resumed};
use crate::queue::delivery::work::claims::Holder;
use crate::queue::effects::{ConfirmOutcome, ConfirmRun, Effects, PublishBatch};
use crate::queue::lookup::{DEFER_MS, Found, Lookup, LookupError, Progress};
use crate::queue::storage::ops::encode::{read_ops, write_op};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::storage::recovery::Recovery;
use crate::queue::{Queue, Settle, Settlement};
use crate::record::{Body, NewRecord};
use crate::session::{SessionAnswer, SessionCall, SessionClaim, SessionError, SessionNotice};
use crate::settings::{EffectiveSettings, QueueSettings};
use crate::time::Timestamp;
use crate::{Annotation, CREDIT_ARGUMENT, ConsumerNotice, Flow, Probe};
use SessionClaim::{Named, Next};

const NONE: [i64; 0] = [];

fn bench_with(settings: QueueSettings) -> Bench {
    let stored = QueueSettings { durable: true, quorum_consumers: true, ..settings };
    let (settings, now) =
        (EffectiveSettings { requires_session: true, ..stored.into() }, Timestamp(1000));
    let mut queue = Queue::create(QueueId(1), "/".into(), "q".into(), settings, now);
    queue.log_mut().raise_format(QueueFormat::V2);
    Bench { queue, now, fx: Effects::default() }
}

fn bench() -> Bench {
    bench_with(QueueSettings::default())
}

/// Returns a queue with a log, and the stored state of `recovery`.
fn recovered(recovery: Recovery) -> Bench {
    let (mut bench, next) = (bench(), recovery.next_op());
    let log = LogMode::Kept { next, keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.recover(recovery, log, bench.now, &mut bench.fx);
    bench
}

fn claiming(id: u64, claim: SessionClaim<'_>) -> ConsumerSpec {
    let mut spec = spec(id);
    claim.write(&mut spec.arguments);
    spec
}

impl Bench {
    /// Publishes one message per session id. Its number is its position plus 1.
    fn send<'a>(&mut self, ids: impl IntoIterator<Item = &'a str>) {
        let first = self.queue.messages().first().map_or(0, |level| level.next()) + 1;
        let mut batch = PublishBatch::default();
        for (number, id) in (first..).zip(ids) {
            batch.block.push(&NewRecord {
                address: b"\x01x\x01k",
                properties: &[&[0, 8, id.len() as u8], id.as_bytes()].concat(),
                persistent: true,
                priority: 0,
                expires_at: None,
                // 500 of them fill a chunk.
                body: Body::Inline(&[&number.to_le_bytes()[..], &[0; 132]].concat()),
            });
        }
        let n = batch.block.len();
        batch.confirms.push(ConfirmRun { first_record: 0, n, channel: channel(9), first_tag: 1 });
        self.queue.publish(batch, self.now, &mut self.fx);
    }

    /// Takes the notices as `consumer=session`, or `consumer refused`.
    fn notices(&mut self) -> String {
        let describe = |(_, id, notice): (_, ConsumerId, _)| match notice {
            SessionNotice::Granted(session) => format!("{}={session}", id.0),
            SessionNotice::Refused => format!("{} refused", id.0),
        };
        Vec::from_iter(self.queue.take_session_notices().into_iter().map(describe)).join(", ")
    }

    fn accept(&mut self, id: u64, claim: SessionClaim<'_>) -> String {
        self.consume(claiming(id, claim));
        self.notices()
    }

    fn ask(&mut self, call: SessionCall) -> Progress {
        self.queue.look_up(&Lookup::Session(call), self.now, &mut self.fx)
    }

    fn set_state(&mut self, owner: u64, state: Option<&[u8]>) {
        let call = SessionCall::SetState { owner: ConsumerId(owner), state: state.map(Vec::from) };
        let (progress, stored) = (self.ask(call), Ok(Found::Session(SessionAnswer::Stored)));
        let expected = self.queue.last_op().map_or(Progress::Answered(stored), Progress::Changed);
        assert_eq!(progress, expected);
    }

    fn state(&mut self, owner: u64) -> Result<Option<Vec<u8>>, SessionError> {
        match self.ask(SessionCall::GetState { owner: ConsumerId(owner) }) {
            Progress::Answered(Ok(Found::Session(SessionAnswer::State(state)))) => Ok(state),
            Progress::Answered(Err(LookupError::Session(error))) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    fn session_ids(&mut self, skip: u32, top: u32) -> Vec<String> {
        let listed = self.ask(SessionCall::List { skip, top });
        let Progress::Answered(Ok(Found::Session(SessionAnswer::Ids(ids)))) = listed else {
            panic!("{listed:?}");
        };
        ids.iter().map(ToString::to_string).collect()
    }
}

#[test]
fn owner_gets_all_of_its_session_in_order_and_nothing_else() {
    let mut bench = bench();
    bench.send(["x", "y", "x", "y", "y"]);
    assert_eq!(bench.accept(1, Named("y")), "1=y");
    assert_eq!(bench.accept(2, Named("y")), "2 refused");
    assert_eq!(bench.accept(3, Named("empty")), "3=empty");
    bench.send(["empty", "y"]);
    assert_eq!([1, 2, 3].map(|id| bench.take_numbers(id)), [vec![2, 4, 5, 7], vec![], vec![6]]);
    bench.settle(1, 3, 1, Settlement::RequeueFailed);
    assert_eq!(bench.take_numbers(1), [-4]);
    assert_eq!(
        bench.queue.flow().groups.map(|it| (it.n_waiting, it.n_blocked_groups)),
        Some((2, 1))
    );
}

#[test]
fn next_session_is_the_free_one_with_the_oldest_message_and_is_awaited() {
    let mut bench = bench();
    bench.send(["y", "x", "y"]);
    assert_eq!([1, 2, 3, 4].map(|id| bench.accept(id, Next)), ["1=y", "2=x", "", ""]);
    bench.cancel(3);
    bench.send(["x", "z"]);
    assert_eq!(bench.notices(), "4=z");
    assert_eq!([1, 2, 4].map(|id| bench.take_numbers(id)), [vec![1, 3], vec![2, 4], vec![5]]);
}

#[test]
fn reset_of_a_leader_gives_no_session_to_a_waiting_consumer() {
    let mut bench = recovered(Recovery::default());
    bench.send(["x"]);
    bench.accept(1, Named("x"));
    assert_eq!(bench.take_numbers(1), [1]);
    bench.settle(1, 0, 1, Settlement::Ack);
    bench.cancel(1);
    bench.send(["x"]);
    assert_eq!(bench.accept(2, Named("x")), "");
    bench.queue.reset(LogMode::Memory, bench.now, &mut bench.fx);
    assert_eq!(bench.notices(), "");
    assert_eq!(bench.queue.n_messages(), 0);
}

#[test]
fn session_is_free_once_its_messages_are_back_and_its_acks_are_durable() {
    for claim in [Next, Named("x")] {
        let mut bench = recovered(Recovery::default());
        bench.send(["x", "x", "x"]);
        bench.accept(1, Named("x"));
        assert_eq!(bench.take_numbers(1), [1, 2, 3]);
        bench.cancel(1);
        assert_eq!(bench.accept(2, claim), "");
        bench.settle(1, 2, 1, Settlement::Requeue);
        bench.settle(1, 0, 1, Settlement::Ack);
        bench.settle(1, 1, 1, Settlement::Requeue);
        assert_eq!(bench.notices(), "");
        bench.queue.mark_durable(bench.queue.last_op().unwrap(), bench.now, &mut bench.fx);
        assert_eq!(bench.notices(), "2=x");
        assert_eq!(bench.take_numbers(2), [-2, -3]);
    }
}

#[test]
fn message_or_consumer_without_a_session_is_refused() {
    let mut bench = bench();
    bench.send(["x", "", "", "y"]);
    let (ack, nack) = (ConfirmOutcome::Accepted, ConfirmOutcome::Rejected);
    assert_eq!(bench.confirms(), [(1, ack), (2, nack), (3, nack), (4, ack)]);
    assert_eq!((bench.ready(), bench.queue.discarded().refused), (2, 2));
    let refused = bench.queue.consume(spec(1), bench.now, &mut bench.fx);
    assert!(matches!(refused, Err(BrokerError::Validation(text)) if text.contains("session")));
}

#[test]
fn delayed_and_expired_messages_do_not_hold_up_their_session() {
    let mut bench = bench_with(QueueSettings { message_ttl: Some(500), ..Default::default() });
    bench.send(["y", "x"]);
    bench.now = bench.now.plus(400);
    bench.send(["x", "x"]);
    bench.now = bench.now.plus(200);
    bench.consume(ConsumerSpec { prefetch: 1, ..claiming(1, Named("x")) });
    assert_eq!(bench.take_numbers(1), [3]);
    let annotation = Annotation { reason: None, delay_ms: Some(100) };
    bench.queue.annotate(Seq(2), &annotation, bench.now, &mut bench.fx);
    bench.settle(1, 2, 1, Settlement::Requeue);
    assert_eq!(bench.take_numbers(1), [4]);
    bench.settle(1, 3, 1, Settlement::Ack);
    bench.tick(100);
    assert_eq!(bench.take_numbers(1), [-3]);
}

#[test]
fn next_owner_takes_over_the_lock_of_a_deferred_message() {
    let mut bench = bench();
    let stored = bench.queue.settings().clone();
    let settings = EffectiveSettings {
        requires_session: true,
        behaviours: super::support::numbered(),
        ..stored.into()
    };
    bench.queue.configure(settings, bench.now, &mut bench.fx);
    bench.send(["x", "x"]);
    bench.consume(ConsumerSpec { prefetch: 1, ..claiming(1, Named("x")) });
    assert_eq!(bench.take_numbers(1), [1]);
    let annotation = Annotation { reason: None, delay_ms: Some(DEFER_MS) };
    bench.queue.annotate(Seq(0), &annotation, bench.now, &mut bench.fx);
    bench.settle(1, 0, 1, Settlement::Requeue);
    assert_eq!(bench.take_numbers(1), [2]);
    let mut look_up = |lookup: Lookup| bench.queue.look_up(&lookup, bench.now, &mut bench.fx);
    let lock =
        |holder, id: &str| Lookup::Lock { numbers: vec![1], holder, session: Some(id.into()) };
    for holder in [7, 8] {
        assert!(matches!(look_up(lock(holder, "x")), Progress::Answered(Ok(Found::Messages(_)))));
    }
    assert_eq!(look_up(lock(9, "y")), Progress::Answered(Err(LookupError::NotFound(1))));
    let renewed = look_up(Lookup::Renew { numbers: vec![1], holder: 7 });
    assert_eq!(renewed, Progress::Answered(Err(LookupError::LockLost(1))));

    // The owner's lock lasts as long as its session.
    look_up(lock(1, "x"));
    bench.tick(3_600_000);
    let renew = Lookup::Renew { numbers: vec![1], holder: 1 };
    let renewed = bench.queue.look_up(&renew, bench.now, &mut bench.fx);
    assert!(matches!(renewed, Progress::Answered(Ok(Found::LockedUntil(_)))));
    bench.settle(1, 1, 1, Settlement::Ack);
    bench.cancel(1);
    let renewed = bench.queue.look_up(&renew, bench.now, &mut bench.fx);
    assert_eq!(renewed, Progress::Answered(Err(LookupError::LockLost(1))));
}

#[test]
fn message_that_an_operator_has_taken_is_not_overtaken() {
    let mut bench = bench();
    bench.send(["x", "y", "x", "y"]);
    assert_eq!(bench.queue.hold(&[Seq(1)], bench.now, &mut bench.fx), [Seq(1)]);
    bench.consume(ConsumerSpec { prefetch: 1, ..claiming(1, Named("x")) });
    assert_eq!(bench.take_numbers(1), [1]);
    bench.send(["x"]);
    assert_eq!(bench.get(), Some(3));
    bench.settle(1, 0, 1, Settlement::Ack);
    assert_eq!((bench.take_numbers(1), bench.accept(2, Next)), (vec![], "1=x".to_owned()));
    bench.settle(0, 2, 1, Settlement::Requeue);
    assert_eq!(bench.take_numbers(1), [-3]);
    bench.queue.release_held(&[Seq(1)], bench.now, &mut bench.fx);
    assert_eq!((bench.notices(), bench.take_numbers(2)), ("2=y".to_owned(), vec![2, 4]));
}

#[test]
fn owner_waits_for_the_messages_that_a_returning_node_claims() {
    for (node, how, expected) in [
        (1, Settlement::Requeue, [vec![], vec![-2]]),
        (1, Settlement::Ack, [vec![], vec![3]]),
        // The owner's own node.
        (0, Settlement::Ack, [vec![3], vec![]]),
    ] {
        let mut bench = bench();
        bench.send(["x", "x", "x"]);
        bench.consume(ConsumerSpec { prefetch: 1, ..claiming(1, Named("x")) });
        assert_eq!(bench.take_numbers(1), [1]);
        let range = SeqRange { first: Seq(1), n: 1 };
        bench.queue.claim(Holder { node, consumer: None }, &[range], bench.now, &mut bench.fx);
        bench.settle(1, 0, 1, Settlement::Ack);
        let before = bench.take_numbers(1);
        let settle = Settle { consumer: None, range, how };
        bench.queue.settle_claimed(node, &settle, bench.now, &mut bench.fx);
        assert_eq!([before, bench.take_numbers(1)], expected);
    }
}

#[test]
fn owner_that_resumes_after_the_claim_of_another_node_waits_for_it() {
    let mut bench = bench();
    bench.send(["x", "x"]);
    let held = [SeqRange { first: Seq(0), n: 1 }];
    bench.queue.claim(Holder { node: 1, consumer: None }, &held, bench.now, &mut bench.fx);
    let owner = claiming(1, SessionClaim::Owned("x"));
    bench.queue.resume(owner, Resumed::default(), bench.now, &mut bench.fx).unwrap();
    assert!(bench.take(1).is_empty());
    bench.queue.end_claims(|_| true, bench.now, &mut bench.fx);
    assert_eq!(bench.take_numbers(1), [-1, 2]);
}

#[test]
fn owner_waits_for_a_foreign_claim_next_to_one_of_its_own_node() {
    let mut bench = bench();
    bench.send(["x", "x", "x"]);
    for (node, first) in [(0, Seq(1)), (1, Seq(0))] {
        let held = [SeqRange { first, n: 1 }];
        bench.queue.claim(Holder { node, consumer: None }, &held, bench.now, &mut bench.fx);
    }
    let owner = claiming(1, SessionClaim::Owned("x"));
    bench.queue.resume(owner, Resumed::default(), bench.now, &mut bench.fx).unwrap();
    assert!(bench.take(1).is_empty());
    bench.queue.end_claims(|holder| holder.node == 1, bench.now, &mut bench.fx);
    assert_eq!(bench.take_numbers(1), [-1, 3]);
}

#[test]
fn owner_goes_on_once_its_node_has_renewed_its_claim() {
    let mut bench = bench();
    bench.send(["x"]);
    let (holder, held) = (Holder { node: 0, consumer: None }, [SeqRange { first: Seq(0), n: 1 }]);
    bench.queue.claim(holder, &held, bench.now, &mut bench.fx);
    let owner = claiming(1, SessionClaim::Owned("x"));
    bench.queue.resume(owner, Resumed::default(), bench.now, &mut bench.fx).unwrap();
    bench.queue.forget_claims();
    bench.send(["x"]);
    assert!(bench.take(1).is_empty(), "a former owner may hold the first message");
    bench.queue.claim(holder, &held, bench.now, &mut bench.fx);
    assert_eq!(bench.take_numbers(1), [2]);
}

#[test]
fn large_session_hides_no_other_but_a_full_index_does_until_it_has_room() {
    let mut bench = bench();
    bench.send(std::iter::repeat_n("large", 4 * SESSION_INDEX_RUNS_MAX).chain(["late"]));
    bench.accept(1, Named("late"));
    assert_eq!(bench.take_numbers(1).len(), 1);
    bench.send(["a", "b"].into_iter().cycle().take(2 * SESSION_INDEX_RUNS_MAX).chain(["late"]));
    assert_eq!(bench.take_numbers(1), NONE);
    assert!(bench.queue.flow().groups.unwrap().is_look_ahead_full);
    bench.consume(ConsumerSpec { no_ack: true, ..claiming(2, Named("a")) });
    bench.consume(ConsumerSpec { no_ack: true, ..claiming(3, Named("b")) });
    while bench.take(2).len() + bench.take(3).len() > 0 {}
    assert_eq!(bench.take_numbers(1).len(), 1);
}

#[test]
fn restart_keeps_states_from_the_log_and_the_checkpoint_and_finds_paged_out_sessions() {
    let (mut bench, mut disk) = (recovered(Recovery::default()), Disk::default());
    for (id, session) in [(1, "kept"), (2, "cleared"), (3, "replaced")] {
        bench.accept(id, Named(session));
        bench.set_state(id, Some(b"old"));
    }
    for session in ["a", "b", "a", "c"] {
        bench.send(std::iter::repeat_n(session, 500));
        disk.emitted(bench.queue.log_mut().take_ops());
        disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
        disk.seal_for(&mut bench.queue);
    }
    bench.set_state(2, None);
    bench.set_state(3, Some(b"new"));
    disk.emitted(bench.queue.log_mut().take_ops());
    disk.seal();

    let mut bench = recovered(disk.recovery());
    let mut drain = claiming(1, Named("c"));
    drain.arguments.insert(CREDIT_ARGUMENT, true);
    bench.consume(drain);
    let flow = Flow { number: 1, credit: 501, probe: Probe::Drain };
    bench.queue.set_flow(ConsumerId(1), flow, None, bench.now, &mut bench.fx);
    bench.queue.take_notices(|_, _, notice| panic!("{notice:?} precedes the session's messages"));
    assert_eq!(bench.ask(SessionCall::List { skip: 0, top: 9 }), Progress::Waiting);
    disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    assert!(bench.queue.paged_out().0 > 0, "the scan evicts the chunks that it has read");
    assert_eq!(bench.take_numbers(1), Vec::from_iter((1501..=2000).map(|n: i64| -n)));
    let mut notices = Vec::new();
    bench.queue.take_notices(|_, _, notice| notices.push(notice));
    assert!(
        matches!(notices[..], [ConsumerNotice::Report(it)] if it.is_drained && it.available == 0)
    );
    assert_eq!(bench.session_ids(0, 9), ["a", "b", "c", "kept", "replaced"]);
    for (id, session, state) in
        [(2, "kept", Some(b"old")), (3, "cleared", None), (4, "replaced", Some(b"new"))]
    {
        bench.accept(id, Named(session));
        assert_eq!(bench.state(id), Ok(state.map(Vec::from)));
    }
}

#[test]
fn state_is_for_the_owner_and_the_list_is_paged() {
    let mut bench = bench();
    let ids = Vec::from_iter((0..=SESSION_PAGE_MAX).map(|n| format!("{n:04}")));
    bench.send(ids.iter().map(String::as_str));
    bench.accept(1, Named("0001"));
    bench.accept(2, Named("0001"));
    bench.accept(3, Named("held"));
    bench.set_state(1, Some(b""));
    assert_eq!([bench.state(1), bench.state(2)], [Ok(Some(vec![])), Err(SessionError::LockLost)]);
    assert_eq!(bench.session_ids(1, 2), ["0001", "0002"]);
    assert_eq!(bench.session_ids(0, u32::MAX), ids[..SESSION_PAGE_MAX as usize]);
    assert_eq!(bench.session_ids(SESSION_PAGE_MAX, 5), ["1000"]);
    bench.cancel(1);
    assert_eq!(bench.state(1), Err(SessionError::LockLost));
}

#[test]
fn new_leader_restores_owners_before_it_grants_and_refuses_a_second_owner() {
    let (mut old, mut new) = (recovered(Recovery::default()), recovered(Recovery::default()));
    new.queue.step_down(&mut new.fx);
    old.send(["x", "x", "x"]);
    old.consume(ConsumerSpec { prefetch: 2, ..claiming(1, Next) });
    assert_eq!(old.take_numbers(1), [1, 2]);
    old.set_state(1, Some(b"step"));
    assert_eq!(old.ask(SessionCall::GetState { owner: ConsumerId(1) }), Progress::Waiting);
    for op in old.queue.log_mut().take_ops() {
        let mut bytes = Vec::new();
        write_op(&op, &mut bytes);
        read_ops(&bytes).map(Result::unwrap).for_each(|(index, op)| new.queue.apply_op(index, op));
    }
    let owner = old.queue.detach_consumers().remove(0);

    new.queue.become_leader(old.queue.last_op().unwrap(), new.now, &mut new.fx);
    new.queue.await_session_owners();
    new.queue.set_consumer_wait(ConsumerWait::KeepQueue, new.now, &mut new.fx);
    new.queue.set_delivery_enabled(true, new.now, &mut new.fx);
    assert_eq!([new.accept(2, Named("x")), new.accept(3, Named("y"))], ["", ""]);
    assert_eq!(new.ask(SessionCall::GetState { owner: owner.id }), Progress::Waiting);
    let held = [SeqRange { first: Seq(0), n: 2 }];
    let resumed = Resumed { held: &held, lost: &[], was_active: true };
    assert_eq!(new.queue.resume(owner.clone(), resumed, new.now, &mut new.fx).unwrap(), held);
    assert_eq!(new.notices(), "1=x, 2 refused");
    new.settle(1, 0, 1, Settlement::Ack);
    assert_eq!((new.take_numbers(1), new.state(1)), (vec![-3], Ok(Some(b"step".to_vec()))));
    new.queue.set_consumer_wait(ConsumerWait::None, new.now, &mut new.fx);
    assert_eq!(new.notices(), "3=y");

    let rival = ConsumerSpec { id: ConsumerId(4), ..owner };
    let refused = new.queue.resume(rival, Resumed::default(), new.now, &mut new.fx);
    assert!(matches!(refused, Err(BrokerError::ExclusiveUse(_))));
}

#[test]
fn sessions_are_listed_by_the_time_of_their_state() {
    let mut bench = bench();
    let start = bench.now;
    for (owner, id) in [(1, "old"), (2, "new"), (3, "cleared")] {
        bench.accept(owner, Named(id));
        bench.set_state(owner, Some(b"state"));
        bench.tick(10);
    }
    bench.set_state(3, None);
    bench.send(["stateless"]);
    let listed = |bench: &mut Bench, after, skip, ids: &[&str]| {
        let ids = SessionAnswer::Ids(ids.iter().map(|id| (*id).into()).collect());
        let progress = bench.ask(SessionCall::ListUpdated { after, skip, top: 9 });
        assert_eq!(progress, Progress::Answered(Ok(Found::Session(ids))));
    };
    listed(&mut bench, start, 0, &["new"]);
    listed(&mut bench, Timestamp(0), 1, &["old"]);
    listed(&mut bench, start.plus(10), 0, &[]);
}
