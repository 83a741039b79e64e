//! Deduplication keys on a follower that is promoted.

use super::{Deduplicating, batch};
use crate::queue::storage::ops::{EmittedOp, OpIndex};
use crate::settings::Deduplication;

const WINDOW: Deduplication = Deduplication { ttl: None, size: Some(100) };

/// Returns a follower that has applied `ops` and then become the leader.
fn promoted(ops: &[EmittedOp]) -> Deduplicating {
    let mut follower = Deduplicating::new(WINDOW, |_| {});
    let bench = &mut follower.bench;
    bench.queue.step_down(&mut bench.fx);
    ops.iter().for_each(|logged| bench.queue.apply_op(logged.index, logged.op.clone()));
    bench.queue.become_leader(ops.last().unwrap().index, bench.now, &mut bench.fx);
    follower
}

#[test]
fn a_duplicate_is_not_confirmed_while_the_inherited_original_is_uncommitted() {
    let mut leader = Deduplicating::new(WINDOW, |_| {});
    leader.publish(&["a"]);
    let bench = &mut promoted(leader.bench.queue.log().emitted_ops()).bench;
    bench.queue.publish(batch(&["a"]), bench.now, &mut bench.fx);
    assert_eq!(bench.confirms(), []);
    bench.queue.mark_durable(bench.queue.last_op().unwrap(), bench.now, &mut bench.fx);
    assert_eq!(bench.confirms().len(), 1);
}

#[test]
fn a_log_that_ends_between_a_publish_and_its_headers_still_deduplicates() {
    let mut leader = Deduplicating::new(WINDOW, |_| {});
    leader.publish(&["a", "b"]);
    assert_eq!(
        promoted(&leader.bench.queue.log().emitted_ops()[..1]).publish(&["a", "b", "c"]).1,
        3
    );
}

#[test]
fn the_window_is_repeated_one_op_per_commit() {
    let mut leader = Deduplicating::new(WINDOW, |_| {});
    leader.publish(&["a", "b", "c", "d", "e"]);
    let bench = &mut leader.bench;
    let after = bench.queue.last_op().unwrap();
    bench.queue.log_mut().take_ops();
    for step in 1..=3 {
        assert_eq!(bench.queue.window_complete_from(), Some(OpIndex(0)));
        (0..2).for_each(|_| bench.queue.repeat_window(after, &mut bench.fx));
        assert_eq!(bench.queue.log().emitted_ops().len(), step);
        bench.queue.mark_durable(bench.queue.last_op().unwrap(), bench.now, &mut bench.fx);
    }
    bench.queue.repeat_window(after, &mut bench.fx);
    assert_eq!(bench.queue.log().emitted_ops().len(), 3);
    assert_eq!(bench.queue.window_complete_from(), Some(OpIndex(after.0 + 1)));
    assert_eq!(
        promoted(bench.queue.log().emitted_ops()).publish(&["a", "b", "c", "d", "e", "f"]).1,
        1
    );
}
