//! Tests of groups with only acks, whose fsync the store's writer may defer.

use leveret_engine::Settlement;

use super::Bench;

fn with_stored_messages() -> Bench {
    let bench = Bench::new();
    bench.publish([vec![1], vec![2], vec![3]], true);
    bench.commit();
    bench
}

#[test]
fn only_a_group_of_acks_is_not_awaited() {
    let bench = with_stored_messages();
    let is_awaited = || {
        let group = bench.seal().expect("an op waits");
        let is_awaited = group.is_awaited();
        bench.write(group);
        is_awaited
    };
    bench.get(Settlement::Ack);
    assert!(!is_awaited());
    bench.publish([vec![4]], true);
    bench.get(Settlement::Ack);
    assert!(is_awaited());
    bench.get(Settlement::Ack);
    assert!(!is_awaited());
    bench.node.set_window(1);
    bench.get(Settlement::Ack);
    assert!(is_awaited(), "the group has a checkpoint");
}

#[test]
fn deferred_fsync_holds_back_acks_but_no_publish() {
    let bench = with_stored_messages();
    bench.node.set_deferring(true);
    bench.get(Settlement::Ack);
    assert_eq!(bench.commit(), 0);
    bench.publish([vec![4]], true);
    assert_eq!((bench.commit(), bench.crash().ready()), (1, (3, 0)));
    bench.get(Settlement::Ack);
    assert_eq!(bench.commit(), 0);
    bench.node.set_deferring(false);
    assert_eq!((bench.commit(), bench.crash().ready()), (1, (2, 0)));
}
