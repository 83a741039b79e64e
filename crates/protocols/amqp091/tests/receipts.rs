//! Tests of receipts and annotations. In a script, `@1` stands for the first receipt that appears.

use crate::script::check;

const ANNOTATE: &str = "publish key=amq.leveret.delivery";
const RETURNED: &str = "basic.return code=312 text=NO_ROUTE key=amq.leveret.delivery";

/// Returns a script that declares `q`, whose dead letters connection D receives.
fn declared(arguments: &str) -> String {
    format!(
        "D1: queue.declare queue=dead
        T1: queue.declare-ok queue=dead
        D1: queue.declare queue=q durable arguments={{x-dead-letter-exchange=S:, \
         x-dead-letter-routing-key=S:dead{arguments}}}
        T1: queue.declare-ok queue=q
        D1: basic.consume queue=dead tag=d no_ack
        T1: basic.consume-ok tag=d"
    )
}

const CONSUME: &str = "C1: basic.consume queue=q tag=c arguments={x-receipts=t:true}
    S1: basic.consume-ok tag=c";

const DELIVERY: &str = "D1: publish key=q body=m
    S1: basic.deliver tag=c delivery=1 key=q | headers={x-receipt=S:@1} | m";

/// Returns a script in which connection C holds one delivery of `q`.
fn delivered(arguments: &str) -> String {
    format!("{}\n{CONSUME}\n{DELIVERY}", declared(arguments))
}

/// Returns the delivery of the first dead letter, with `headers` before those of its death.
fn dead_letter(headers: &str, death: &str) -> String {
    let facts = |kind| {
        format!(
            "x-{kind}-death-exchange=S:, x-{kind}-death-queue=S:q, x-{kind}-death-reason=S:{death}"
        )
    };
    format!(
        "T1: basic.deliver tag=d delivery=1 key=dead | headers={{{headers}x-death=A[F{{count=l:1, \
         reason=S:{death}, queue=S:q, time=T:1700003600, exchange=S:, routing-keys=A[S:q]}}], {}, {}}} | m",
        facts("first"),
        facts("last")
    )
}

#[test]
fn dead_letter_carries_the_reason_and_the_description() {
    let headers = "x-dead-letter-reason=S:bad, x-dead-letter-description=S:why, ";
    check(&format!(
        "{}
        C1: {ANNOTATE} mandatory headers={{x-receipt=S:@1, x-reason=S:old, x-description=S:why}}
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-reason=S:bad}}
        C1: basic.nack delivery=1
        {}",
        delivered(""),
        dead_letter(headers, "rejected")
    ));
}

#[test]
fn reason_of_an_earlier_attempt_explains_a_death_by_delivery_limit() {
    check(&format!(
        "{}
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-reason=S:bad}}
        C1: basic.reject delivery=1 requeue
        S1: basic.deliver tag=c delivery=2 redelivered key=q | headers={{x-acquired-count=l:1, x-delivery-count=l:1, x-receipt=S:@2}} | m
        C1: basic.reject delivery=2 requeue
        {}",
        delivered(", x-queue-type=S:quorum, x-delivery-limit=I:1"),
        dead_letter("x-dead-letter-reason=S:bad, ", "delivery_limit")
    ));
}

#[test]
fn publisher_supplies_neither_the_receipt_nor_the_reason() {
    check(&format!(
        "{}
        {CONSUME}
        D1: publish key=q body=m headers={{x-receipt=S:mine, x-dead-letter-reason=S:old}}
        S1: basic.deliver tag=c delivery=1 key=q | headers={{x-dead-letter-reason=S:old, x-receipt=S:@1}} | m
        C1: basic.nack delivery=1
        {}",
        declared(""),
        dead_letter("x-receipt=S:mine, ", "rejected")
    ));
}

#[test]
fn delay_holds_back_only_the_next_requeue() {
    check(&format!(
        "{}
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-delay=I:500}}
        + 1s
        C1: basic.nack delivery=1 requeue
        + 499ms
        + 1ms
        S1: basic.deliver tag=c delivery=2 redelivered key=q | headers={{x-receipt=S:@2}} | m
        C1: basic.nack delivery=2 requeue
        S1: basic.deliver tag=c delivery=3 redelivered key=q | headers={{x-receipt=S:@3}} | m",
        delivered("")
    ));
}

#[test]
fn delay_applies_when_the_channel_closes() {
    check(&format!(
        "{}
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-delay=I:500}}
        C: gone
        holds
        # q: 0 ready, 0 unacked
        # dead: 0 ready, 0 unacked
        + 500ms
        holds
        # q: 1 ready, 0 unacked
        # dead: 0 ready, 0 unacked",
        delivered("")
    ));
}

#[test]
fn foreign_and_stale_receipts_change_nothing_and_are_returned() {
    let headers = "headers={x-receipt=S:@1, x-reason=S:bad}";
    check(&format!(
        "{}
        C2: queue.declare queue=r
        S2: queue.declare-ok queue=r
        C2: basic.consume queue=r tag=e arguments={{x-receipts=t:true}}
        S2: basic.consume-ok tag=e
        C2: publish key=r body=n
        S2: basic.deliver tag=e delivery=1 key=r | headers={{x-receipt=S:@2}} | n
        C2: {ANNOTATE} mandatory {headers}
        S2: {RETURNED} | {headers} | ''
        D1: {ANNOTATE} mandatory {headers}
        T1: {RETURNED} | {headers} | ''
        C1: {ANNOTATE} mandatory headers={{x-receipt=I:1}}
        S1: {RETURNED} | headers={{x-receipt=I:1}} | ''
        C1: basic.nack delivery=1 requeue
        S1: basic.deliver tag=c delivery=2 redelivered key=q | headers={{x-receipt=S:@3}} | m
        C1: {ANNOTATE} {headers}
        C1: {ANNOTATE} mandatory {headers}
        S1: {RETURNED} | {headers} | ''
        C1: basic.nack delivery=2
        {}",
        delivered(""),
        dead_letter("", "rejected")
    ));
}

#[test]
fn annotations_are_confirmed_in_sequence_with_other_publishes() {
    check(&format!(
        "{}
        C1: confirm.select
        S1: confirm.select-ok
        C1: {ANNOTATE} headers={{x-receipt=S:@1}}
        S1: basic.ack delivery=1
        C1: {ANNOTATE} mandatory headers={{x-receipt=S:x}}
        S1: {RETURNED} | headers={{x-receipt=S:x}} | ''
        S1: basic.ack delivery=2
        C1: publish key=nowhere
        S1: basic.ack delivery=3",
        delivered("")
    ));
}

#[test]
fn annotation_in_a_transaction_waits_for_the_commit() {
    check(&format!(
        "{}
        C1: tx.select
        S1: tx.select-ok
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-description=S:undone}}
        C1: tx.rollback
        S1: tx.rollback-ok
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-reason=S:bad}}
        C1: {ANNOTATE} mandatory headers={{x-receipt=S:x}}
        C1: basic.nack delivery=1
        C1: tx.commit
        S1: {RETURNED} | headers={{x-receipt=S:x}} | ''
        S1: tx.commit-ok
        {}",
        delivered(""),
        dead_letter("x-dead-letter-reason=S:bad, ", "rejected")
    ));
}

#[test]
fn annotating_needs_read_permission_on_the_queue_and_no_other() {
    check(&format!(
        "user u
        permit u ^$ ^$ ^q$
        {}
        C: log in user=u
        {CONSUME}
        {DELIVERY}
        C1: {ANNOTATE} mandatory headers={{x-receipt=S:@1, x-reason=S:bad}}
        permit u .* .* ^$
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-reason=S:bad}}
        S1: channel.close code=403 text='ACCESS_REFUSED - read access to queue 'q' in vhost '/' \
         refused for user 'u'' class=60 method=40",
        declared("")
    ));
}

#[test]
fn annotation_is_not_blocked_by_an_alarm() {
    check(&format!(
        "{}
        alarm low on memory
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-reason=S:bad}}
        C1: basic.nack delivery=1
        {}
        C1: {ANNOTATE} body=large
        S: connection.blocked reason='low on memory'",
        delivered(""),
        dead_letter("x-dead-letter-reason=S:bad, ", "rejected")
    ));
}

#[test]
fn invalid_annotation_closes_the_channel() {
    let duration = "x-delay must be a number of milliseconds from 0 to 315360000000";
    for (rest, error) in [
        (", x-reason=I:1}", "x-reason must be a string"),
        (", x-delay=S:soon}", duration),
        ("} body=text", "the body must be empty"),
    ] {
        check(&format!(
            "{}
            C1: {ANNOTATE} headers={{x-receipt=S:@1{rest}
            S1: channel.close code=406 text='PRECONDITION_FAILED - invalid annotation: {error}' \
             class=60 method=40",
            delivered("")
        ));
    }
}

#[test]
fn receipt_of_a_no_ack_delivery_is_stale_at_once() {
    check(&format!(
        "{}
        C1: basic.consume queue=q tag=c no_ack arguments={{x-receipts=t:true}}
        S1: basic.consume-ok tag=c
        {DELIVERY}
        C1: {ANNOTATE} mandatory headers={{x-receipt=S:@1}}
        S1: {RETURNED} | headers={{x-receipt=S:@1}} | ''",
        declared("")
    ));
}

#[test]
fn receipts_are_refused_on_a_stream_and_with_another_type() {
    for (kind, value, error) in [
        ("stream", "t:true", " of queue type rabbit_stream_queue"),
        ("classic", "S:yes", ": \"expected boolean, got longstr\""),
    ] {
        check(&format!(
            "C1: queue.declare queue=q durable arguments={{x-queue-type=S:{kind}}}
            S1: queue.declare-ok queue=q
            C1: basic.qos count=1
            S1: basic.qos-ok
            C1: basic.consume queue=q tag=c arguments={{x-receipts={value}}}
            S1: channel.close code=406 text='PRECONDITION_FAILED - invalid arg 'x-receipts' for \
             queue 'q' in vhost '/'{error}' class=60 method=20"
        ));
    }
}

#[test]
fn extend_restarts_the_visibility_timeout_with_its_own_length() {
    check(&format!(
        "{}
        + 900ms
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-extend=I:2000}}
        + 1999ms
        C1: {ANNOTATE} mandatory headers={{x-receipt=S:@1, x-extend=I:50, x-delay=I:100}}
        + 149ms
        + 1ms
        S1: basic.deliver tag=c delivery=2 redelivered key=q | headers={{x-acquired-count=l:1, x-delivery-count=l:1, x-receipt=S:@2}} | m
        C1: {ANNOTATE} mandatory headers={{x-receipt=S:@1, x-extend=I:9000}}
        S1: {RETURNED} | headers={{x-receipt=S:@1, x-extend=I:9000}} | ''",
        delivered(", x-visibility-timeout=I:1000")
    ));
}

#[test]
fn extend_restarts_the_consumer_timeout() {
    check(&format!(
        "{}
        + 4s
        C1: {ANNOTATE} headers={{x-receipt=S:@1, x-extend=I:10000}}
        + 9999ms
        + 1ms
        S1: basic.cancel tag=c nowait",
        delivered(", x-queue-type=S:quorum, x-consumer-timeout=I:5000")
    ));
}
