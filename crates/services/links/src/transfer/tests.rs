//! Tests the transfer loop between two scripted brokers, with paused time.

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, basic, channel, connection};
use leveret_codec::{PropertiesWriter, put_body, put_content_header, put_deliver, put_return};
use leveret_frontend::memory::MemoryUse;
use leveret_model::view::{LinkKind, LinkState};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::publisher::{RETRY_DELAY_MAX, RETRY_DELAY_MIN, SINGLE_STEPS};
use super::*;
use crate::amqp::DATA_CHANNEL;
use crate::endpoint::Endpoint;
use crate::testing::{Harness, LimitedHost, Peer, Script, Seen};
use crate::{Host, Services as _};

const SECOND: Duration = Duration::from_secs(1);
const NO_PROPERTIES: &[u8] = &[0, 0];
const REQUEUE_ALL: Seen = Seen::Requeue { tag: 0 };

struct Rig {
    harness: Harness,
    source: Peer,
    destination: Peer,
    task: JoinHandle<Result<Ending, LinkError>>,
}

impl Rig {
    /// Starts a transfer whose hook skips the routing key `skip`.
    async fn start_with(transfer: Transfer, destination: Script) -> Self {
        Self::start_on(None, transfer, destination).await
    }

    /// Likewise. A `host` replaces that of the harness for all but the connections.
    async fn start_on(
        host: Option<Arc<dyn Host>>,
        transfer: Transfer,
        destination: Script,
    ) -> Self {
        let mut harness = Harness::new(LinkKind::DynamicShovel);
        let dialer = Arc::clone(&harness.cx.host);
        if let Some(host) = host {
            Arc::get_mut(&mut harness.cx).unwrap().host = host;
        }
        let cx = Arc::clone(&harness.cx);
        let task = tokio::spawn(async move {
            let local = Endpoint::parse("amqp://")?.into();
            let source = Connection::open(&*dialer, &local, "source", "test").await?;
            let destination = Connection::open(&*dialer, &local, "destination", "test").await?;
            let mut hook = |delivery: &Delivery<'_>, _: &mut Outgoing| {
                Ok(if delivery.routing_key == b"skip" {
                    MessageAction::Skip
                } else {
                    MessageAction::Forward
                })
            };
            transfer.run(&cx, source, destination, &mut hook).await
        });
        let source = harness.accept().await;
        let destination = harness.accept_with(destination).await;
        Self { harness, source, destination, task }
    }

    async fn start(transfer: Transfer) -> Self {
        let mut rig = Self::start_with(transfer, Script::default()).await;
        rig.source.until_consume().await;
        rig
    }

    /// Delivers messages whose one-byte bodies are the numbers.
    fn deliver(&mut self, numbers: impl IntoIterator<Item = u8>) {
        for number in numbers {
            self.source.deliver("x", "k", NO_PROPERTIES, &[number]);
        }
    }

    async fn arrived(&mut self) -> Vec<u8> {
        let number = |event| if let Seen::Publish(it) = event { Some(it.body[0]) } else { None };
        self.destination.quiet().await.into_iter().filter_map(number).collect()
    }

    fn assert_blocked(&self, reason: &str) {
        let state = self.harness.state();
        assert!(matches!(&state, LinkState::Blocked(text) if text.contains(reason)), "{state:?}");
    }

    fn block(&self) {
        let blocked = connection::Blocked { reason: "low on\nmemory".into() };
        self.destination.send(0, AMQPClass::Connection(connection::AMQPMethod::Blocked(blocked)));
    }

    fn unblock(&self) {
        let unblocked = connection::AMQPMethod::Unblocked(connection::Unblocked {});
        self.destination.send(0, AMQPClass::Connection(unblocked));
    }

    async fn error(self) -> String {
        self.task.await.unwrap().unwrap_err().to_string()
    }
}

fn upto(tag: u64) -> Seen {
    Seen::Ack { tag, multiple: true }
}

fn only(tag: u64) -> Seen {
    Seen::Ack { tag, multiple: false }
}

/// Returns the properties of a stream's message.
pub(super) fn at_offset(offset: i64) -> Vec<u8> {
    let headers = Table(vec![("x-stream-offset".into(), Value::Long(offset))]).to_bytes();
    PropertiesWriter { headers: Some(&headers), ..Default::default() }.to_bytes().unwrap()
}

fn consume(tag: &str) -> Seen {
    Seen::Consume { queue: String::new(), tag: tag.into(), no_ack: false, arguments: Table::new() }
}

#[tokio::test(start_paused = true)]
async fn message_is_forwarded_unchanged_and_acked_after_its_confirm() {
    let mut rig = Rig::start(Transfer::default()).await;
    rig.source.deliver("x", "k", b"\x10\x03\x02", b"body");
    rig.source.deliver("", "", NO_PROPERTIES, b"");
    let first = rig.destination.published().await;
    assert_eq!((&*first.exchange, &*first.routing_key, first.mandatory), ("x", "k", false));
    assert_eq!((&*first.properties, &*first.body), (&b"\x10\x03\x02"[..], &b"body"[..]));
    assert_eq!(rig.destination.published().await.body, b"");
    assert_eq!(rig.source.quiet().await, []);
    assert_eq!(
        (rig.harness.state(), rig.harness.cx.status.counts().pending),
        (LinkState::Running, 2)
    );
    rig.destination.confirm(2, true);
    assert_eq!(rig.source.quiet().await, [upto(2)]);
    let counts = rig.harness.cx.status.counts();
    assert_eq!((counts.forwarded, counts.forwarded_bytes, counts.pending), (2, 4, 0));
}

#[tokio::test(start_paused = true)]
async fn confirms_out_of_order_never_ack_an_unconfirmed_message() {
    let mut rig = Rig::start(Transfer::default()).await;
    rig.deliver(1..=2);
    rig.source.deliver("x", "skip", NO_PROPERTIES, b"skipped");
    rig.deliver(4..=5);
    assert_eq!(rig.arrived().await, [1, 2, 4, 5]);
    rig.destination.confirm(2, false);
    rig.destination.confirm(4, false);
    rig.destination.confirm(4, false);
    assert_eq!(rig.source.quiet().await, []);
    rig.destination.confirm(1, false);
    assert_eq!(rig.source.quiet().await, [upto(3)]);
    drop(rig.destination);
    assert_eq!(rig.source.quiet().await, [Seen::Cancel, only(5), REQUEUE_ALL, Seen::Closed]);
    let error = rig.task.await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "destination amqp://: the peer closed the connection");
    assert_eq!(rig.harness.cx.status.counts().pending, 0);
}

#[tokio::test(start_paused = true)]
async fn weaker_modes_ack_without_a_confirm_and_drop_a_nack_of_an_exchange() {
    for ack_mode in [AckMode::OnPublish, AckMode::NoAck] {
        let mut rig = Rig::start(Transfer { ack_mode, ..Transfer::default() }).await;
        rig.deliver(1..=2);
        assert_eq!(rig.arrived().await, [1, 2]);
        assert_eq!(rig.source.quiet().await, [upto(2)]);
        rig.destination.nack(1, false);
        rig.destination.confirm(2, false);
        sleep(SECOND).await;
        assert_eq!((rig.arrived().await, rig.source.quiet().await), (vec![], vec![]));
        let counts = rig.harness.cx.status.counts();
        assert_eq!((counts.forwarded, counts.refused, counts.pending), (1, 1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn nacked_messages_are_retried_in_order_with_backoff_and_never_requeued() {
    let mut rig = Rig::start(Transfer::default()).await;
    rig.deliver(1..=4);
    assert_eq!(rig.arrived().await, [1, 2, 3, 4]);
    rig.destination.confirm(3, false);
    rig.destination.nack(4, true);
    let (mut sequence, mut delay) = (4, RETRY_DELAY_MIN);
    for _ in 0..12 {
        sleep(delay - RETRY_DELAY_MIN / 2).await;
        assert_eq!(rig.arrived().await, b"");
        rig.assert_blocked("nacks");
        sleep(RETRY_DELAY_MIN).await;
        assert_eq!(rig.arrived().await, [1]);
        sequence += 1;
        rig.destination.nack(sequence, false);
        delay = (delay * 2).min(RETRY_DELAY_MAX);
    }
    assert_eq!(rig.source.quiet().await, [only(3)]);
    for number in [1, 2, 4] {
        assert_eq!(rig.destination.published().await.body, [number]);
        sequence += 1;
        rig.destination.confirm(sequence, false);
        assert_eq!(rig.source.quiet().await, [upto(number.into())]);
    }
    sleep(2 * SECOND).await;
    assert_eq!(rig.harness.state(), LinkState::Running);

    rig.deliver(0..=255);
    let mut batches = Vec::new();
    while let n @ 1.. = rig.arrived().await.len() as u64 {
        batches.push(n);
        sequence += n;
        rig.destination.confirm(sequence, true);
    }
    assert!(batches[..SINGLE_STEPS as usize - 3].iter().all(|&n| n == 1), "{batches:?}");
    assert!(batches.len() < 120 && batches.iter().sum::<u64>() == 256, "{batches:?}");
}

#[tokio::test(start_paused = true)]
async fn returned_message_is_kept_until_the_queue_is_declared_again() {
    let declare = Request::durable_queue("k", &Table::new());
    let redeclare = Some(declare.clone());
    let mut rig = Rig::start(Transfer { mandatory: true, redeclare, ..Transfer::default() }).await;
    rig.deliver([7]);
    assert!(rig.destination.published().await.mandatory);
    rig.destination.put(|out| {
        put_return(out, DATA_CHANNEL, 312, "NO_ROUTE", b"\x00\x01\xFF");
        put_content_header(out, DATA_CHANNEL, 1, NO_PROPERTIES);
        put_body(out, DATA_CHANNEL, 0, &[7]);
    });
    rig.destination.confirm(1, false);
    assert_eq!(rig.destination.next().await, Seen::Request(declare));
    rig.assert_blocked("does not exist");
    assert_eq!((rig.arrived().await, rig.source.quiet().await), (vec![7], vec![]));
    rig.destination.confirm(2, false);
    assert_eq!(rig.source.quiet().await, [upto(1)]);
}

#[tokio::test(start_paused = true)]
async fn blocked_destination_stops_the_source_at_the_byte_limit() {
    let mut rig = Rig::start(Transfer { ack_mode: AckMode::NoAck, ..Transfer::default() }).await;
    rig.block();
    let (body, n_held) = (vec![1; 1 << 20], (WINDOW_BYTES_MAX >> 20) as u64);
    for _ in 0..n_held + 4 {
        rig.source.deliver("x", "k", NO_PROPERTIES, &body);
    }
    sleep(120 * SECOND).await;
    rig.assert_blocked(r"low on\nmemory");
    assert_eq!(rig.harness.cx.status.counts().pending, n_held);
    assert!(rig.source.change(|script| script.output.len()) > 3 << 20);
    assert_eq!(rig.arrived().await, b"");
    rig.unblock();
    for sequence in 1..=n_held + 4 {
        assert!(rig.destination.published().await.body == body);
        rig.destination.confirm(sequence, false);
    }
    assert_eq!(rig.harness.state(), LinkState::Running);
}

#[tokio::test(start_paused = true)]
async fn long_block_sheds_the_surplus_unless_the_source_is_a_stream() {
    for (properties, is_stream) in [(vec![0, 0], false), (at_offset(0), true)] {
        let mut rig = Rig::start(Transfer::default()).await;
        rig.block();
        let (body, n_held) = (vec![1; 1 << 20], (WINDOW_BYTES_MAX >> 20) as u64);
        for _ in 0..n_held + 3 {
            rig.source.deliver("x", "k", &properties, &body);
        }
        sleep(14 * SECOND).await;
        assert!(rig.source.change(|script| !script.output.is_empty()));
        sleep(2 * SECOND).await;
        assert_eq!(rig.source.change(|script| script.output.is_empty()), !is_stream);
        if is_stream {
            continue;
        }
        // The message that had partly arrived is kept too.
        let n_held = n_held + 1;
        assert_eq!(rig.harness.cx.status.counts().pending, n_held);
        rig.unblock();
        for sequence in 1..=n_held {
            assert_eq!(rig.source.quiet().await, []);
            rig.destination.published().await;
            rig.destination.confirm(sequence, false);
        }
        let requeued = [1, 2].map(|n| Seen::Requeue { tag: n_held + n });
        let events = rig.source.quiet().await;
        assert_eq!((&events[..2], &events[2..]), (&requeued[..], &[upto(n_held)][..]));
        rig.deliver([9]);
        assert_eq!(rig.arrived().await, [9]);
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_destination_stops_the_source_at_the_message_limit() {
    let mut rig = Rig::start(Transfer::default()).await;
    rig.deliver([0]);
    assert_eq!(rig.arrived().await, [0]);
    rig.destination.change(|script| script.is_reading = false);
    rig.deliver(std::iter::repeat_n(1, WINDOW_MESSAGES_MAX + 10_000));
    sleep(11 * SECOND).await;
    rig.assert_blocked("no confirm for 10s");
    let n_held = rig.harness.cx.status.counts().pending as usize;
    assert!((WINDOW_MESSAGES_MAX..WINDOW_MESSAGES_MAX + 5000).contains(&n_held), "{n_held}");
    // Confirms are read although the write is stuck.
    rig.destination.confirm(1, false);
    assert_eq!(rig.source.quiet().await, [upto(1)]);
}

#[tokio::test(start_paused = true)]
async fn message_larger_than_the_window_is_reframed_for_the_destination() {
    let mut script = Script::default();
    script.tune.frame_max = 4096;
    let mut rig = Rig::start_with(Transfer::default(), script).await;
    rig.source.until_consume().await;
    let body: Vec<u8> = (0..=250).collect::<Vec<_>>().repeat(WINDOW_BYTES_MAX / 250);
    rig.source.deliver("x", "k", NO_PROPERTIES, &body);
    assert!(rig.destination.published().await.body == body);
    rig.destination.confirm(1, false);
    assert_eq!(rig.source.quiet().await, [upto(1)]);
    rig.source.deliver("x", "k", &[0; 5000], b"");
    assert_eq!(rig.source.quiet().await, [Seen::Cancel, REQUEUE_ALL, Seen::Closed]);
    assert!(rig.error().await.contains("too many for the destination's frame_max 4096"));
}

#[tokio::test(start_paused = true)]
async fn orderly_stop_settles_the_messages_in_flight() {
    let mut rig = Rig::start(Transfer::default()).await;
    rig.deliver(1..=2);
    rig.harness.stop.send_replace(true);
    assert_eq!(rig.arrived().await, [1, 2]);
    assert_eq!(rig.source.quiet().await, [Seen::Cancel]);
    rig.destination.confirm(2, true);
    assert_eq!(rig.source.quiet().await, [upto(2), Seen::Closed]);
    assert_eq!(rig.task.await.unwrap(), Ok(Ending::Stopped));
}

#[tokio::test(start_paused = true)]
async fn stop_does_not_wait_for_a_blocked_or_silent_destination() {
    for (is_blocked, wait) in [(true, SECOND), (false, 11 * SECOND)] {
        let mut rig = Rig::start(Transfer::default()).await;
        rig.deliver([1]);
        assert_eq!(rig.arrived().await, [1]);
        if is_blocked {
            rig.block();
        }
        rig.harness.stop.send_replace(true);
        sleep(wait).await;
        assert_eq!(rig.source.quiet().await, [Seen::Cancel, REQUEUE_ALL, Seen::Closed]);
        assert_eq!(rig.task.await.unwrap(), Ok(Ending::Stopped));
    }
}

#[tokio::test(start_paused = true)]
async fn acked_messages_are_still_published_after_the_source_fails() {
    let mut rig = Rig::start(Transfer { ack_mode: AckMode::NoAck, ..Transfer::default() }).await;
    rig.block();
    rig.deliver(1..=2);
    assert_eq!(rig.arrived().await, b"");
    rig.source.put(|out| out.extend_from_slice(b"not a frame"));
    sleep(SECOND).await;
    rig.unblock();
    assert_eq!(rig.arrived().await, [1, 2]);
    rig.destination.confirm(2, true);
    assert!(rig.error().await.starts_with("source amqp://: AMQP 0-9-1 protocol violation"));
}

#[tokio::test(start_paused = true)]
async fn no_ack_leaves_a_message_that_is_too_large_at_the_source() {
    let transfer = Transfer { ack_mode: AckMode::NoAck, ..Transfer::default() };
    let mut rig = Rig::start_with(transfer, Script::default()).await;
    assert_eq!(rig.source.until_consume().await, [consume("")]);
    rig.deliver([1]);
    assert_eq!((rig.arrived().await, rig.source.quiet().await), (vec![1], vec![upto(1)]));
    rig.destination.confirm(1, false);
    rig.source.put(|out| {
        put_deliver(out, DATA_CHANNEL, b"c", 2, false, b"\0\0");
        put_content_header(out, DATA_CHANNEL, MESSAGE_BYTES_MAX + 1, NO_PROPERTIES);
    });
    assert_eq!(rig.source.quiet().await, [Seen::Cancel, REQUEUE_ALL, Seen::Closed]);
    assert!(rig.error().await.contains("exceeds 536870912 bytes"));
}

#[tokio::test(start_paused = true)]
async fn rejected_publish_is_requeued_and_the_next_attempt_publishes_one_at_a_time() {
    let progress = Progress::default();
    let transfer = || Transfer { progress: progress.clone(), ..Transfer::default() };
    let mut rig = Rig::start(transfer()).await;
    rig.deliver(1..=3);
    assert_eq!(rig.arrived().await, [1, 2, 3]);
    let reply_text = "ACCESS_REFUSED - no write permission".into();
    let close = channel::Close { reply_code: 403, reply_text, ..Default::default() };
    rig.destination.confirm(1, false);
    rig.destination.send(DATA_CHANNEL, AMQPClass::Channel(channel::AMQPMethod::Close(close)));
    let events = [Seen::Cancel, upto(1), REQUEUE_ALL, Seen::Closed];
    assert_eq!(rig.source.quiet().await, events);
    assert!(rig.error().await.ends_with("403 ACCESS_REFUSED - no write permission"));

    let mut rig = Rig::start(transfer()).await;
    rig.deliver(2..=3);
    assert_eq!(rig.arrived().await, [2]);
    rig.destination.confirm(1, false);
    assert_eq!(rig.arrived().await, [3]);
}

#[tokio::test(start_paused = true)]
async fn stream_resumes_at_its_first_unconfirmed_message() {
    let progress = Progress::default();
    let subscribe = async || {
        let transfer = Transfer { progress: progress.clone(), ..Transfer::default() };
        let mut rig = Rig::start_with(transfer, Script::default()).await;
        let Some(Seen::Consume { arguments, .. }) = rig.source.until_consume().await.pop() else {
            unreachable!()
        };
        (rig, arguments.get("x-stream-offset").and_then(Value::as_i64))
    };
    let mut expected = None;
    for (offsets, confirmed, next) in [([7, 9, 12], [1, 3], 9), ([9, 12, 13], [1, 2], 13)] {
        let (mut rig, offset) = subscribe().await;
        assert_eq!(offset, expected);
        for offset in offsets {
            rig.source.deliver("", "k", &at_offset(offset), &[0]);
        }
        assert_eq!(rig.arrived().await.len(), 3);
        confirmed.into_iter().for_each(|sequence| rig.destination.confirm(sequence, false));
        rig.source.quiet().await;
        drop(rig.destination);
        assert_eq!(rig.source.quiet().await, [Seen::Cancel, Seen::Closed]);
        expected = Some(next);
    }
    assert_eq!(subscribe().await.1, expected);
}

#[tokio::test(start_paused = true)]
async fn queue_that_refuses_an_offset_is_no_longer_taken_for_a_stream() {
    let progress = Progress::default();
    progress.set_stream_offset(7, None);
    let transfer = || Transfer { progress: progress.clone(), ..Transfer::default() };
    let rig = Rig::start_with(transfer(), Script::default()).await;
    rig.source.change(|script| script.refuses_consumers = true);
    assert!(rig.error().await.contains("406"));

    let mut rig = Rig::start_with(transfer(), Script::default()).await;
    assert_eq!(rig.source.until_consume().await[1], consume(""));
    rig.source.deliver("", "k", &at_offset(7), &[0]);
    assert_eq!(rig.arrived().await, [0]);
    drop(rig.destination);
    assert_eq!(rig.source.quiet().await, [Seen::Cancel, REQUEUE_ALL, Seen::Closed]);
    assert_eq!(progress.stream_offset(), None);
}

#[tokio::test(start_paused = true)]
async fn cancel_by_the_source_fails_the_attempt() {
    let rig = Rig::start(Transfer { queue: "q".into(), ..Transfer::default() }).await;
    let cancel = basic::Cancel { consumer_tag: "amq.ctag-1".into(), nowait: true };
    rig.source.send(DATA_CHANNEL, AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)));
    assert!(rig.error().await.ends_with("queue 'q' is deleted or unavailable"));
}

#[tokio::test(start_paused = true)]
async fn malformed_deliveries_and_confirms_are_errors() {
    type Frames = fn(&mut bytes::BytesMut);
    fn start(out: &mut bytes::BytesMut, tag: u64, body_size: u64) {
        put_deliver(out, DATA_CHANNEL, b"c", tag, false, b"\0\0");
        put_content_header(out, DATA_CHANNEL, body_size, NO_PROPERTIES);
    }
    let cases: [(Frames, &str); 5] = [
        (|out| put_body(out, DATA_CHANNEL, 0, b"stray"), "out of order"),
        (|out| put_body(out, 9, 0, b"stray"), "unexpected frame of type 3 on channel 9"),
        (|out| start(out, 0, 0), "tags do not increase"),
        (|out| start(out, 1, MESSAGE_BYTES_MAX + 1), "exceeds 536870912 bytes"),
        (
            |out| {
                start(out, 1, 1);
                put_body(out, DATA_CHANNEL, 0, b"long");
            },
            "exceeds its announced size",
        ),
    ];
    for (frames, expected) in cases {
        let rig = Rig::start(Transfer::default()).await;
        rig.source.put(frames);
        let error = rig.error().await;
        assert!(error.contains(expected), "{error}");
    }
    let rig = Rig::start(Transfer::default()).await;
    rig.destination.confirm(u64::MAX, true);
    assert!(rig.error().await.contains("was not published"));
}

#[tokio::test(start_paused = true)]
async fn limit_withholds_the_acks_that_would_let_the_source_deliver_more() {
    let limit = Some(Limit::Exactly(5));
    let mut rig = Rig::start(Transfer { limit, prefetch: 3, ..Transfer::default() }).await;
    rig.harness.cx.status.count(|counts| counts.remaining = Some(5));
    rig.deliver(1..=3);
    assert_eq!(rig.arrived().await, [1, 2, 3]);
    rig.destination.confirm(3, true);
    assert_eq!(rig.source.quiet().await, [upto(2)]);
    // The sixth is beyond the credit, as from a broker that ignores it.
    rig.deliver(4..=6);
    assert_eq!(rig.arrived().await, [4, 5]);
    assert_eq!(rig.source.quiet().await, [Seen::Cancel, upto(3)]);
    rig.destination.confirm(5, true);
    assert_eq!(rig.source.quiet().await, [upto(5), Seen::Closed]);
    assert_eq!(rig.task.await.unwrap(), Ok(Ending::Completed));
    assert_eq!(rig.harness.cx.status.counts().remaining, Some(0));
}

#[tokio::test(start_paused = true)]
async fn withheld_acks_are_released_while_a_limit_waits_for_messages() {
    let transfer = Transfer {
        limit: Some(Limit::Exactly(5)),
        consumer_tag: "t".into(),
        ack_mode: AckMode::NoAck,
        ..Transfer::default()
    };
    let mut rig = Rig::start_with(transfer, Script::default()).await;
    assert_eq!(rig.source.until_consume().await, [Seen::Qos(5), consume("t")]);
    rig.deliver(1..=2);
    assert_eq!(rig.arrived().await, [1, 2]);
    rig.destination.confirm(2, true);
    assert_eq!(rig.source.quiet().await, []);
    sleep(60 * SECOND).await;
    assert_eq!(rig.source.quiet().await, [Seen::Qos(3), consume("t+"), Seen::Cancel, upto(2)]);
    assert!(!rig.task.is_finished());
}

#[tokio::test(start_paused = true)]
async fn upper_limit_completes_once_the_queue_is_empty() {
    let mut rig =
        Rig::start(Transfer { limit: Some(Limit::AtMost(5)), ..Default::default() }).await;
    rig.source.set_n_messages(4);
    rig.deliver([1]);
    assert_eq!(rig.arrived().await, [1]);
    rig.destination.confirm(1, false);
    sleep(5 * SECOND).await;
    assert!(!rig.task.is_finished());
    rig.source.set_n_messages(0);
    assert_eq!(rig.task.await.unwrap(), Ok(Ending::Completed));
    assert!(rig.source.quiet().await.contains(&upto(1)));
}

#[tokio::test(start_paused = true)]
async fn upper_limit_does_not_complete_on_an_empty_queue_whose_message_was_shed() {
    let host = LimitedHost::default();
    host.fill_disk();
    let windows = host.windows();
    let transfer = Transfer { limit: Some(Limit::AtMost(5)), ..Transfer::default() };
    let mut rig = Rig::start_on(Some(Arc::new(host)), transfer, Script::default()).await;
    let probe = || Seen::Request(Request::CheckQueue { name: String::new() });
    rig.source.set_n_messages(1);
    rig.source.until_consume().await;
    assert_eq!(rig.source.next().await, probe());

    // The next probe is still unanswered when the link stops reading.
    rig.source.change(|script| script.is_reading = false);
    sleep(SECOND).await;
    let other_links = windows.charge(MemoryUse::Messages, 1 << 30);
    sleep(SECOND).await;
    rig.assert_blocked("other links hold the memory");
    rig.deliver([1]);
    rig.source.set_n_messages(0);
    rig.source.change(|script| script.is_reading = true);
    sleep(20 * SECOND).await;
    assert_eq!(rig.source.quiet().await, [probe()]);
    assert!(!rig.task.is_finished());

    drop(other_links);
    assert_eq!(rig.source.next().await, Seen::Requeue { tag: 1 });
    rig.deliver([1]);
    assert_eq!(rig.arrived().await, [1]);
    rig.destination.confirm(1, false);
    assert_eq!(rig.task.await.unwrap(), Ok(Ending::Completed));
    assert!(rig.source.quiet().await.contains(&upto(2)));
}

#[tokio::test(start_paused = true)]
async fn upper_limit_releases_the_acks_for_which_the_source_waits() {
    let mut rig =
        Rig::start(Transfer { limit: Some(Limit::AtMost(9)), ..Default::default() }).await;
    rig.source.set_n_messages(7);
    rig.deliver(1..=2);
    assert_eq!(rig.arrived().await, [1, 2]);
    rig.destination.confirm(2, true);
    sleep(SECOND).await;
    let mut events = rig.source.quiet().await;
    events.retain(|event| !matches!(event, Seen::Request(_)));
    assert_eq!(events, [Seen::Qos(2), consume(""), Seen::Cancel, upto(2)]);
    rig.deliver(3..=4);
    assert_eq!(rig.arrived().await, [3, 4]);
    rig.destination.confirm(4, true);
    assert!(rig.source.quiet().await.contains(&upto(4)));
}

#[tokio::test(start_paused = true)]
async fn upper_limit_keeps_its_consumer_until_all_messages_are_confirmed() {
    let mut rig =
        Rig::start(Transfer { limit: Some(Limit::AtMost(2)), ..Default::default() }).await;
    rig.deliver(1..=2);
    assert_eq!(rig.arrived().await, [1, 2]);
    rig.destination.confirm(1, false);
    sleep(5 * SECOND).await;
    assert_eq!(rig.source.quiet().await, []);
    rig.destination.confirm(2, false);
    assert_eq!(rig.source.quiet().await, [Seen::Cancel, upto(2), Seen::Closed]);
    assert_eq!(rig.task.await.unwrap(), Ok(Ending::Completed));
}

#[tokio::test(start_paused = true)]
async fn duration_completes_the_transfer() {
    let rig = Rig::start(Transfer { duration: Some(60 * SECOND), ..Transfer::default() }).await;
    sleep(59 * SECOND).await;
    assert!(!rig.task.is_finished());
    assert_eq!(rig.task.await.unwrap(), Ok(Ending::Completed));
}

#[tokio::test(start_paused = true)]
async fn inactive_transfer_withholds_acks_and_cancels_after_lingering() {
    let (gate, active) = watch::channel(false);
    let transfer = Transfer { active: Some(active), linger: Some(SECOND), ..Transfer::default() };
    let mut rig = Rig::start_with(transfer, Script::default()).await;
    assert_eq!((rig.source.quiet().await, rig.harness.state()), (vec![], LinkState::Running));
    gate.send_replace(true);
    assert_eq!(rig.source.quiet().await, [Seen::Qos(u16::MAX), consume("")]);
    for number in [1, 2] {
        gate.send_replace(false);
        rig.deliver([number]);
        assert_eq!(rig.arrived().await, [number]);
        rig.destination.confirm(number.into(), false);
        assert_eq!(rig.source.quiet().await, []);
        if number == 1 {
            gate.send_replace(true);
            assert_eq!(rig.source.quiet().await, [upto(1)]);
        }
    }
    sleep(SECOND).await;
    assert_eq!(rig.source.quiet().await, [Seen::Cancel, upto(2)]);
    gate.send_replace(true);
    assert_eq!(rig.source.quiet().await, [Seen::Qos(u16::MAX), consume("")]);
}

#[tokio::test(start_paused = true)]
async fn refused_call_does_not_interrupt_the_transfer() {
    let (caller, calls) = calls();
    let mut rig = Rig::start(Transfer { calls: Some(calls), ..Transfer::default() }).await;
    rig.source.refuse(|request| matches!(request, Request::CheckExchange { .. }).then_some(404));
    let refused = caller.call(Request::CheckExchange { name: "x".into() }).await;
    assert_eq!(refused.unwrap_err().reply_code(), Some(404));
    assert_eq!(caller.call(Request::CheckQueue { name: "q".into() }).await.unwrap().queue, "q");
    rig.deliver([1]);
    assert_eq!(rig.arrived().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn return_repeats_only_the_messages_with_its_address() {
    let mut rig = Rig::start(Transfer { mandatory: true, ..Transfer::default() }).await;
    for (number, key) in [(1, "k"), (2, "unbound"), (3, "k")] {
        rig.source.deliver("x", key, NO_PROPERTIES, &[number]);
    }
    assert_eq!(rig.arrived().await, [1, 2, 3]);
    rig.destination.put(|out| {
        put_return(out, DATA_CHANNEL, 312, "NO_ROUTE", b"\x01x\x07unbound");
        put_content_header(out, DATA_CHANNEL, 1, NO_PROPERTIES);
        put_body(out, DATA_CHANNEL, 0, &[2]);
    });
    rig.destination.confirm(3, true);
    assert_eq!(rig.destination.published().await.body, [2]);
    rig.destination.confirm(4, false);
    sleep(SECOND).await;
    assert_eq!(rig.arrived().await, [0; 0]);
}
