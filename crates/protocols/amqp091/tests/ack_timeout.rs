//! Tests of the consumer timeout.

use std::fmt::Write as _;

use leveret_protocol::limits::TIMED_OUT_RANGES_MAX;

use crate::script::check;

/// Returns a script in which consumer `c` gets one message from a durable queue.
fn delivered(arguments: &str) -> String {
    format!(
        "C1: queue.declare queue=q durable arguments={{{arguments}}}
        S1: queue.declare-ok queue=q
        C1: basic.consume queue=q tag=c
        S1: basic.consume-ok tag=c
        C1: publish key=q body=1
        S1: basic.deliver tag=c delivery=1 key=q | | 1"
    )
}

fn closed(timeout_ms: u64) -> String {
    format!(
        "S1: channel.close code=406 text='PRECONDITION_FAILED - delivery acknowledgement on \
         channel 1 timed out. Timeout value used: {timeout_ms} ms. This timeout value can be \
         configured, see consumers doc guide to learn more'"
    )
}

const QUORUM: &str = "x-queue-type=S:quorum, x-consumer-timeout=I:5000";

#[test]
fn quorum_queue_cancels_the_consumer_and_requeues_each_message_at_its_deadline() {
    check(&format!(
        "{}
        + 3s
        C1: publish key=q body=2
        S1: basic.deliver tag=c delivery=2 key=q | | 2
        C1: publish key=q body=3
        S1: basic.deliver tag=c delivery=3 key=q | | 3
        + 1999ms
        + 1001ms
        S1: basic.cancel tag=c nowait
        C1: basic.cancel-ok tag=c
        holds
        # q: 1 ready, 2 unacked
        C1: basic.ack delivery=2
        + 3s
        holds
        # q: 2 ready, 0 unacked
        C1: basic.nack delivery=1
        C1: basic.ack delivery=3 multiple
        holds
        # q: 2 ready, 0 unacked
        C1: basic.ack delivery=3
        S1: channel.close code=406 text='PRECONDITION_FAILED - unknown delivery tag 3' class=60 method=80",
        delivered(QUORUM)
    ));
}

#[test]
fn default_timeout_closes_the_channel_of_a_client_without_cancel_notifications() {
    check(&format!(
        "C: log in capabilities={{}}
        {}
        + 1799s
        + 2s
        {}
        holds
        # q: 1 ready, 0 unacked",
        delivered("x-queue-type=S:quorum"),
        closed(1_800_000)
    ));
}

#[test]
fn classic_queue_closes_the_channel_on_time() {
    let start = delivered("x-consumer-timeout=I:1500");
    check(&format!("{start}\n+ 1499ms\n+ 1001ms\n{}", closed(1500)));
}

#[test]
fn timeout_after_the_clients_cancel_closes_the_channel() {
    let cancel = "C1: basic.cancel tag=c\nS1: basic.cancel-ok tag=c";
    check(&format!("{}\n{cancel}\n+ 6s\n{}", delivered(QUORUM), closed(5000)));
}

#[test]
fn delivery_from_a_deleted_queue_does_not_time_out() {
    check(&format!(
        "{}
        D1: queue.delete queue=q
        S1: basic.cancel tag=c nowait
        T1: queue.delete-ok
        + 6s
        C1: basic.ack delivery=1",
        delivered(QUORUM)
    ));
}

#[test]
fn consumer_argument_sets_a_timeout_behind_an_older_delivery() {
    check(&format!(
        "{}
        C1: queue.declare queue=r durable arguments={{x-queue-type=S:quorum}}
        S1: queue.declare-ok queue=r
        C1: basic.consume queue=r tag=d arguments={{x-consumer-timeout=I:2000}}
        S1: basic.consume-ok tag=d
        C1: publish key=r body=2
        S1: basic.deliver tag=d delivery=2 key=r | | 2
        + 3s
        S1: basic.cancel tag=d nowait",
        delivered("x-queue-type=S:quorum")
    ));
}

#[test]
fn rolled_back_ack_times_out() {
    check(&format!(
        "{}
        C1: tx.select
        S1: tx.select-ok
        C1: basic.ack delivery=1
        + 6s
        C1: tx.rollback
        S1: tx.rollback-ok
        + 1s
        S1: basic.cancel tag=c nowait",
        delivered(QUORUM)
    ));
}

#[test]
fn oldest_timed_out_tags_are_forgotten_beyond_the_limit() {
    let mut script = delivered(QUORUM);
    // Acknowledging every second delivery makes each of the others a range of its own.
    for tag in 2..=2 * TIMED_OUT_RANGES_MAX + 1 {
        script += "\nC1: publish key=q body=m";
        let _ = write!(script, "\nS1: basic.deliver tag=c delivery={tag} key=q | | m");
        if tag % 2 == 0 {
            let _ = write!(script, "\nC1: basic.ack delivery={tag}");
        }
    }
    check(&format!(
        "{script}
        + 6s
        S1: basic.cancel tag=c nowait
        C1: basic.ack delivery=3
        C1: basic.ack delivery=1
        S1: channel.close code=406 text='PRECONDITION_FAILED - unknown delivery tag 1' class=60 method=80"
    ));
}
