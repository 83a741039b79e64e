//! Tests how a shovel protects a source that does not recognise links, such as a RabbitMQ.

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, channel};
use leveret_model::view::LinkState;
use tokio::time::Instant;

use super::*;
use crate::amqp::DATA_CHANNEL;
use crate::shovel::REBIND_INTERVAL;

const NO_PROPERTIES: &[u8] = &[0, 0];

/// Starts an attempt whose source has a queue that differs from a plain one as `reply_text` says.
async fn start_at_rabbitmq(
    harness: &mut Harness,
    shovel: &Arc<Shovel>,
    reply_text: &'static str,
) -> (Attempt, Peer, Peer) {
    let (shovel, cx) = (Arc::clone(shovel), Arc::clone(&harness.cx));
    let attempt = tokio::spawn(async move { shovel.run(&cx).await });
    let rule = |it: &Request| matches!(it, Request::DeclareQueue { .. }).then_some(406);
    let script = Script {
        version: Some("3.13.7"),
        reply_text,
        rule: Box::new(rule),
        n_messages: 5,
        ..Script::default()
    };
    (attempt, harness.accept_with(script).await, harness.accept().await)
}

fn warning(harness: &Harness) -> String {
    let field = harness.cx.status.fields().into_iter().find(|(name, _)| *name == "warning");
    field.and_then(|(_, text)| Some(text.as_str()?.to_owned())).unwrap_or_default()
}

async fn next_offset(source: &mut Peer) -> Option<Value> {
    let Some(Seen::Consume { arguments, .. }) = source.until_consume().await.pop() else {
        unreachable!()
    };
    arguments.get("x-stream-offset").cloned()
}

fn at_offset(offset: i64) -> Vec<u8> {
    let headers = table(&[("x-stream-offset", Value::Long(offset))]).to_bytes();
    PropertiesWriter { headers: Some(&headers), ..Default::default() }.to_bytes().unwrap()
}

#[tokio::test(start_paused = true)]
async fn failed_destination_is_reconnected_while_the_source_keeps_its_consumer() {
    let mut harness = harness();
    let (_attempt, mut source, mut destination) =
        start(&mut harness, between_queues(&[]).unwrap()).await;
    source.until_consume().await;
    for number in 1..=3 {
        source.deliver("", "in", NO_PROPERTIES, &[number]);
        destination.published().await;
    }
    destination.confirm(1, false);
    assert_eq!(source.next().await, Seen::Ack { tag: 1, multiple: true });
    drop(destination);
    drop(harness.accept_stream().await);
    let mut destination = harness.accept().await;
    assert!(matches!(harness.state(), LinkState::Failed(_)));
    assert_eq!(destination.next().await, check("out"));
    for number in [2, 3] {
        assert_eq!(destination.published().await.body, [number]);
    }
    assert_eq!((source.quiet().await, harness.state()), (vec![], LinkState::Running));

    // After a rejection the messages go one at a time.
    let close = channel::Close { reply_code: 406, ..Default::default() };
    destination.send(DATA_CHANNEL, AMQPClass::Channel(channel::AMQPMethod::Close(close)));
    let mut destination = harness.accept().await;
    for (sequence, number) in [(1, 2), (2, 3)] {
        assert_eq!(destination.published().await.body, [number]);
        assert_eq!((destination.quiet().await, source.quiet().await), (vec![], vec![]));
        destination.confirm(sequence, false);
        assert_eq!(source.next().await, Seen::Ack { tag: number.into(), multiple: true });
    }
    assert_eq!(harness.cx.status.counts().failures, 3);
}

#[tokio::test(start_paused = true)]
async fn stop_during_an_outage_returns_the_messages() {
    let mut harness = harness();
    let (attempt, mut source, mut destination) =
        start(&mut harness, between_queues(&[]).unwrap()).await;
    source.until_consume().await;
    source.deliver("", "in", NO_PROPERTIES, b"");
    destination.published().await;
    drop(destination);
    assert_eq!(source.quiet().await, []);
    harness.stop.send_replace(true);
    assert_eq!(source.quiet().await, [Seen::Cancel, Seen::Requeue { tag: 0 }, Seen::Closed]);
    assert_eq!(attempt.await.unwrap(), Ok(Ending::Stopped));
}

#[tokio::test(start_paused = true)]
async fn auto_delete_source_gets_a_warning_and_no_partial_move() {
    let text = "PRECONDITION_FAILED - inequivalent arg 'auto_delete' for queue 'in'";
    let (mut harness, shovel) = (harness(), Arc::new(between_queues(&[]).unwrap()));
    let (_attempt, mut source, _destination) = start_at_rabbitmq(&mut harness, &shovel, text).await;
    assert_eq!(next_offset(&mut source).await, None);
    assert!(warning(&harness).contains("is auto-delete"));

    let shovel = Arc::new(between_queues(&[("src-delete-after", 4.into())]).unwrap());
    let (attempt, mut source, _destination) = start_at_rabbitmq(&mut harness, &shovel, text).await;
    assert!(attempt.await.unwrap().unwrap_err().to_string().contains("would delete the messages"));
    assert!(!source.quiet().await.iter().any(|event| matches!(event, Seen::Consume { .. })));
}

#[tokio::test(start_paused = true)]
async fn queue_that_refuses_the_probe_is_consumed_without_an_offset() {
    let text = "PRECONDITION_FAILED - inequivalent arg 'x-queue-type' for queue 'in'";
    let (mut harness, shovel) = (harness(), Arc::new(between_queues(&[]).unwrap()));
    let (_attempt, mut source, _destination) = start_at_rabbitmq(&mut harness, &shovel, text).await;
    source.change(|script| script.refuses_consumers = true);
    assert_eq!(next_offset(&mut source).await, Some("next".into()));
    source.change(|script| script.refuses_consumers = false);
    assert_eq!(next_offset(&mut source).await, None);
    assert!(warning(&harness).contains("delivery limit"));
}

#[tokio::test(start_paused = true)]
async fn stream_is_resumed_only_if_it_still_has_the_message_that_was_seen() {
    let text = "PRECONDITION_FAILED - inequivalent arg 'x-queue-type' for queue 'in'";
    let cases = [(Some((41, "seen")), 42), (Some((50, "x")), 42), (Some((41, "x")), 0), (None, 0)];
    for (found, expected) in cases {
        let (mut harness, shovel) = (harness(), Arc::new(between_queues(&[]).unwrap()));
        let (attempt, mut source, _to) = start_at_rabbitmq(&mut harness, &shovel, text).await;
        assert_eq!(next_offset(&mut source).await, Some("next".into()));
        assert_eq!(next_offset(&mut source).await, Some("last".into()));
        source.deliver_first("end", &at_offset(41), b"seen");
        assert_eq!(next_offset(&mut source).await, Some(Value::Long(42)));
        drop(source);
        assert!(attempt.await.unwrap().is_err());

        let (_attempt, mut source, _to) = start_at_rabbitmq(&mut harness, &shovel, text).await;
        assert_eq!(next_offset(&mut source).await, Some(Value::Long(41)));
        if let Some((offset, body)) = found {
            source.deliver_first("start", &at_offset(offset), body.as_bytes());
        }
        assert_eq!(next_offset(&mut source).await, Some(Value::Long(expected)), "{found:?}");
        assert_eq!(warning(&harness).contains("retention"), found == Some((50, "x")));
    }
}

#[tokio::test(start_paused = true)]
async fn binds_are_repeated_while_the_shovel_runs() {
    let of_exchange = [("src-exchange", "x".into()), ("dest-queue", "out".into())];
    let of_queue = [("src-queue", "".into()), ("dest-queue", "out".into())];
    let bind = |queue| Request::BindQueue(tap::binding("x", queue, ""));
    let declarations = vec![temporary_queue(), bind("")];
    for shovel in [
        Shovel::new(&value(&of_exchange)),
        Shovel::with_declarations(&value(&of_queue), declarations, Vec::new()),
    ] {
        let mut harness = harness();
        let (attempt, mut source, mut destination) = start(&mut harness, shovel.unwrap()).await;
        source.until_consume().await;
        #[expect(clippy::disallowed_methods, reason = "tokio's clock is paused")]
        let (rebind, started) = (Seen::Request(bind("amq.gen-1")), Instant::now());
        assert_eq!(source.next().await, rebind);
        assert_eq!(started.elapsed(), REBIND_INTERVAL);

        // While the exchange is missing, the shovel warns, tries more often and still forwards.
        source.refuse(|_| Some(404));
        assert_eq!(source.next().await, rebind);
        source.deliver("x", "", NO_PROPERTIES, b"waiting");
        assert_eq!(destination.published().await.body, b"waiting");
        source.refuse(|_| None);
        assert_eq!(source.next().await, rebind);
        assert_eq!(started.elapsed(), 2 * REBIND_INTERVAL + Duration::from_secs(5));
        assert!(warning(&harness).contains("cannot bind"));
        assert!(!attempt.is_finished());
    }
}
