//! Tests of the visibility timeout.

use crate::script::check;

/// Returns a script that declares `q` with a timeout of one second, and publishes one message.
fn published(arguments: &str) -> String {
    format!(
        "C1: queue.declare queue=q durable arguments={{x-visibility-timeout=I:1000{arguments}}}
        S1: queue.declare-ok queue=q
        C1: publish key=q body=m"
    )
}

/// Like [`published`], and consumer `c` holds the message with a prefetch of one.
fn delivered(arguments: &str) -> String {
    format!(
        "{}
        C1: basic.qos count=1
        S1: basic.qos-ok
        C1: basic.consume queue=q tag=c
        S1: basic.consume-ok tag=c
        S1: basic.deliver tag=c delivery=1 key=q | | m",
        published(arguments)
    )
}

/// Returns the delivery of the message after `n` failed attempts.
fn again(tag: &str, delivery: u64, n: u32) -> String {
    format!(
        "basic.deliver tag={tag} delivery={delivery} redelivered key=q | \
         headers={{x-acquired-count=l:{n}, x-delivery-count=l:{n}}} | m"
    )
}

#[test]
fn sole_consumer_gets_the_message_again_and_its_late_settlements_are_ignored() {
    for kind in ["classic", "quorum"] {
        check(&format!(
            "{}
            + 999ms
            + 1ms
            S1: {}
            C1: basic.ack delivery=1
            C1: basic.reject delivery=1
            C1: basic.nack delivery=1 multiple requeue
            holds
            # q: 0 ready, 1 unacked
            C1: basic.ack delivery=2
            + 5s
            holds
            # q: 0 ready, 0 unacked
            C1: basic.ack delivery=2
            S1: channel.close code=406 text='PRECONDITION_FAILED - unknown delivery tag 2' class=60 method=80",
            delivered(&format!(", x-queue-type=S:{kind}")),
            again("c", 2, 1)
        ));
    }
}

#[test]
fn timeouts_count_towards_the_delivery_limit_and_back_off() {
    let arguments = ", x-queue-type=S:quorum, x-delivery-limit=I:1, \
                     x-delayed-retry-type=S:failed, x-delayed-retry-min=I:500";
    check(&format!(
        "{}
        + 1499ms
        + 1ms
        S1: {}
        + 5s
        holds
        # q: 0 ready, 0 unacked",
        delivered(arguments),
        again("c", 2, 1)
    ));
}

#[test]
fn fetched_message_times_out_and_multiple_settles_the_rest() {
    check(&format!(
        "{}
        C1: basic.get queue=q
        S1: basic.get-ok delivery=1 key=q | | m
        + 500ms
        C1: publish key=q body=n
        C1: basic.get queue=q
        S1: basic.get-ok delivery=2 key=q | | n
        + 500ms
        holds
        # q: 1 ready, 1 unacked
        C1: basic.ack delivery=2 multiple
        + 5s
        holds
        # q: 1 ready, 0 unacked",
        published("")
    ));
}

#[test]
fn no_ack_deliveries_have_no_timeout() {
    check(&format!(
        "{}
        C1: basic.consume queue=q tag=c no_ack
        S1: basic.consume-ok tag=c
        S1: basic.deliver tag=c delivery=1 key=q | | m
        + 5s",
        published("")
    ));
}

/// Returns a script in which `c` has timed out while consumer `d` is busy.
fn stuck_beside_a_busy_consumer() -> String {
    format!(
        "{}
        + 500ms
        D1: basic.qos count=1
        T1: basic.qos-ok
        D1: basic.consume queue=q tag=d
        T1: basic.consume-ok tag=d
        D1: publish key=q body=n
        T1: basic.deliver tag=d delivery=1 key=q | | n
        + 500ms
        holds
        # q: 1 ready, 1 unacked",
        delivered("")
    )
}

#[test]
fn late_consumer_leaves_the_message_to_another_for_one_timeout() {
    check(&format!(
        "{}
        D1: basic.ack delivery=1
        T1: {}
        D1: publish key=q body=o
        + 500ms
        D1: basic.nack delivery=2 \\
        D1: publish key=q body=p
        T1: basic.deliver tag=d delivery=3 key=q | | o
        + 499ms
        + 1ms
        S1: basic.deliver tag=c delivery=2 key=q | | p",
        stuck_beside_a_busy_consumer(),
        again("d", 2, 1)
    ));
}

#[test]
fn late_ack_ends_the_rest() {
    let start = stuck_beside_a_busy_consumer();
    check(&format!("{start}\nC1: basic.ack delivery=1\nS1: {}", again("c", 2, 1)));
}

#[test]
fn rest_ends_when_the_other_consumer_leaves() {
    check(&format!(
        "{}
        D1: basic.cancel tag=d
        S1: {}
        T1: basic.cancel-ok tag=d",
        stuck_beside_a_busy_consumer(),
        again("c", 2, 1)
    ));
}

#[test]
fn visibility_timeout_replaces_a_shorter_consumer_timeout() {
    check(&format!(
        "C1: queue.declare queue=q arguments={{x-visibility-timeout=I:5000, x-consumer-timeout=I:1}}
        S1: queue.declare-ok queue=q
        C1: basic.consume queue=q tag=c
        S1: basic.consume-ok tag=c
        C1: publish key=q body=m
        S1: basic.deliver tag=c delivery=1 key=q | | m
        + 5s
        S1: {}",
        again("c", 2, 1)
    ));
}

#[test]
fn ack_in_a_transaction_stops_the_timeout_until_it_is_rolled_back() {
    check(&format!(
        "{}
        C1: tx.select
        S1: tx.select-ok
        C1: basic.ack delivery=1
        + 5s
        C1: tx.rollback
        S1: tx.rollback-ok
        + 1ms
        S1: {}",
        delivered(""),
        again("c", 2, 1)
    ));
}

#[test]
fn ack_that_the_broker_has_not_read_is_in_time() {
    check(&format!(
        "{}
        alarm low on memory
        C1: publish key=nowhere body=x
        S: connection.blocked reason='low on memory'
        C1: basic.ack delivery=1
        + 5s
        alarm clears
        S: connection.unblocked
        + 5s
        holds
        # q: 0 ready, 0 unacked",
        delivered("")
    ));
}

/// Returns a script in which `c` holds the messages 1 to 3, with a prefetch of three.
fn three_held() -> String {
    let hold =
        |n| format!("C1: publish key=q body=m\nS1: basic.deliver tag=c delivery={n} key=q | | m");
    let first = delivered("").replace("count=1", "count=3");
    format!("{first}\n{}\n{}", hold(2), hold(3))
}

#[test]
fn delivery_behind_others_does_not_time_out_while_they_are_settled() {
    check(&format!(
        "{}
        + 900ms
        C1: basic.ack delivery=1
        + 900ms
        C1: basic.ack delivery=2
        + 999ms
        + 1ms
        S1: {}",
        three_held(),
        again("c", 4, 1)
    ));
}

#[test]
fn overtaken_delivery_times_out_although_later_ones_are_settled() {
    check(&format!(
        "{}
        + 900ms
        C1: basic.ack delivery=2
        C1: basic.ack delivery=3
        + 100ms
        S1: {}",
        three_held(),
        again("c", 4, 1)
    ));
}

#[test]
fn late_consumer_gets_two_deliveries_at_a_time_until_it_has_caught_up() {
    check(&format!(
        "{}
        + 1s
        S1: {}
        S1: {}
        C1: basic.ack delivery=1
        C1: basic.ack delivery=2
        holds
        # q: 1 ready, 2 unacked
        C1: basic.ack delivery=3
        S1: {}",
        three_held(),
        again("c", 4, 1),
        again("c", 5, 1),
        again("c", 6, 1)
    ));
}

#[test]
fn consumer_that_settles_nothing_is_cut_off() {
    let deliver = |n, nth| again("c", 2 * u64::from(n) + nth, n);
    let probe = |n| format!("+ 1s\nS1: {}\nS1: {}\n", deliver(n, 2), deliver(n, 3));
    let probes: String = (1..=20).map(probe).collect();
    check(&format!("{}\n{probes}+ 60s\nholds\n# q: 3 ready, 0 unacked", three_held()));
}

#[test]
fn message_that_always_times_out_neither_cuts_its_consumer_off_nor_blocks_others() {
    let retries: String =
        (1..=30).map(|n| format!("+ 1s\nS1: {}\n", again("c", u64::from(n) + 1, n))).collect();
    check(&format!(
        "{}
        {retries}C1: publish key=q body=m
        S1: basic.deliver tag=c delivery=32 key=q | | m",
        delivered("").replace("count=1", "count=3")
    ));
}
