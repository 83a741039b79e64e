//! Checks that the scanner finds exactly the deliveries that the codec encoded, however the stream
//! is split into reads.

use bytes::BytesMut;
use leveret_codec::amqp::{AMQPClass, basic};
use leveret_codec::{put_delivery, put_heartbeat, put_method};

use super::*;

const FRAME_MAX: u32 = 4_096;

#[derive(Debug, PartialEq, Eq, Clone)]
enum Scanned {
    Delivery { tag: u64, redelivered: bool, head: Vec<u8> },
    Method,
}

/// Records the scanner's output and counts the deliveries that took the fast path.
#[derive(Default)]
struct Recorder {
    seen: Vec<Scanned>,
    in_runs: usize,
}

impl FrameHandler for Recorder {
    fn on_run(&mut self, deliveries: Deliveries<'_>) {
        self.in_runs += deliveries.len();
        for (i, (redelivered, body)) in deliveries.bodies().enumerate() {
            let head = body[..body.len().min(STAMP_BYTES)].to_vec();
            self.seen.push(Scanned::Delivery { tag: deliveries.tag(i), redelivered, head });
        }
    }

    fn on_delivery(&mut self, tag: u64, redelivered: bool, head: &[u8]) {
        self.seen.push(Scanned::Delivery { tag, redelivered, head: head.to_vec() });
    }

    fn on_method(&mut self, _: Frame<'_>) -> Result<(), PerfError> {
        self.seen.push(Scanned::Method);
        Ok(())
    }
}

/// An encoded stream and the output expected from scanning it.
#[derive(Default)]
struct Stream {
    bytes: BytesMut,
    expected: Vec<Scanned>,
}

impl Stream {
    fn delivery(
        &mut self,
        consumer: &str,
        redelivered: bool,
        address: &[u8],
        properties: &[u8],
        size: usize,
    ) {
        let tag = self.expected.len() as u64 + 1;
        let body: Vec<u8> = (0..size).map(|i| (i as u64 * 31 + tag) as u8).collect();
        let consumer = consumer.as_bytes();
        put_delivery(
            &mut self.bytes,
            1,
            consumer,
            tag,
            redelivered,
            address,
            properties,
            FRAME_MAX,
            &body,
        );
        let head = body[..size.min(STAMP_BYTES)].to_vec();
        self.expected.push(Scanned::Delivery { tag, redelivered, head });
    }

    fn small(&mut self) {
        self.delivery("c0", false, b"\x00\x04perf", &[0, 0], 16);
    }

    fn method(&mut self, channel: u16) {
        let method = basic::AMQPMethod::ConsumeOk(basic::ConsumeOk { consumer_tag: "c0".into() });
        put_method(&mut self.bytes, channel, &AMQPClass::Basic(method));
        self.expected.push(Scanned::Method);
    }

    /// Scans the stream in reads of `piece` bytes.
    fn scan(&self, piece: usize) -> Recorder {
        let (mut scanner, mut handler) = (Scanner::new(FRAME_MAX), Recorder::default());
        let mut unread = Vec::new();
        for part in self.bytes.chunks(piece) {
            unread.extend_from_slice(part);
            let taken = scanner.scan(&unread, &mut handler).unwrap();
            unread.drain(..taken);
        }
        assert!(unread.is_empty(), "{} bytes left with pieces of {piece}", unread.len());
        handler
    }

    fn check(&self) {
        for piece in [1, 7, 64, 78, 100, 1_000, 4_096, 100_000, self.bytes.len()] {
            assert_eq!(self.scan(piece).seen, self.expected, "pieces of {piece}");
        }
    }
}

#[test]
fn identical_deliveries_take_the_fast_path() {
    let mut stream = Stream::default();
    (0..1_000).for_each(|_| stream.small());
    stream.check();
    let whole = stream.scan(stream.bytes.len());
    assert_eq!(whole.in_runs, 999, "only the first delivery takes the slow path");
}

#[test]
fn redelivered_flag_does_not_end_a_run() {
    let mut stream = Stream::default();
    (0..100).for_each(|i| stream.delivery("c0", i % 3 == 0, b"\x00\x01q", &[0, 0], 16));
    stream.check();
    assert_eq!(stream.scan(stream.bytes.len()).in_runs, 99);
}

#[test]
fn queue_names_of_equal_length_share_a_shape() {
    let mut stream = Stream::default();
    for i in 0..100u8 {
        stream.delivery("c0", false, &[0, 2, b'q', b'0' + i % 10], &[0, 0], 16);
    }
    stream.check();
    assert_eq!(stream.scan(stream.bytes.len()).in_runs, 99);
}

#[test]
fn stream_offsets_do_not_change_the_shape() {
    let mut stream = Stream::default();
    for offset in 0..100u8 {
        let properties =
            [&b"\x20\x00\0\0\0\x0b\x01ol"[..], &[0, 0, 0, 0, 0, 0, 0, offset]].concat();
        stream.delivery("c0", false, b"\x00\x01q", &properties, 16);
    }
    stream.check();
    assert_eq!(stream.scan(stream.bytes.len()).in_runs, 99);
}

#[test]
fn shapes_may_change_at_any_message() {
    let mut stream = Stream::default();
    for i in 0..300usize {
        match i % 11 {
            0 => stream.delivery("c0", false, b"\x00\x04perf", &[0, 0], i),
            1 => stream.delivery("another", true, b"\x02ex\x02rk", &[0x10, 0, 2], 16),
            2 => stream.delivery("c0", false, b"\x00\x04perf", &[0, 0], 0),
            3 => stream.method(1),
            // Same frame sizes, but a different split between exchange and routing key.
            4 => stream.delivery("c0", false, b"\x01e\x03erf", &[0, 0], 16),
            5 => stream.delivery("c0", false, b"\x00\x04perf", &[0, 0], 10_000),
            _ => stream.small(),
        }
    }
    stream.check();
}

#[test]
fn small_message_after_a_large_shape_is_not_delayed() {
    let mut stream = Stream::default();
    stream.delivery("c0", false, b"\x00\x01q", &[0, 0], 1_000);
    stream.delivery("c0", false, b"\x00\x01q", &[0, 0], 0);
    stream.delivery("c0", false, b"\x00\x01q", &[0, 0], 10);
    stream.check();
}

#[test]
fn channel_zero_frames_may_interleave_with_a_message() {
    let mut message = Stream::default();
    message.delivery("c0", false, b"\x00\x01q", &[0, 0], 6_000);
    let splitter = Splitter::new(FRAME_MAX);
    let mut stream = Stream::default();
    let mut rest = &message.bytes[..];
    while let Some((_, len)) = splitter.split(rest).unwrap() {
        stream.bytes.extend_from_slice(&rest[..len]);
        put_heartbeat(&mut stream.bytes);
        stream.method(0);
        rest = &rest[len..];
    }
    // The last method follows the complete message.
    stream.expected.insert(3, message.expected[0].clone());
    stream.check();
}

#[test]
fn corrupt_frames_are_errors() {
    let mut stream = Stream::default();
    (0..3).for_each(|_| stream.small());
    let whole = stream.bytes.to_vec();
    let message = whole.len() / 3;
    for at in [message - 1, 2 * message - 1, 3 * message - 1] {
        let mut bytes = whole.clone();
        bytes[at] = 0;
        let mut handler = Recorder::default();
        assert!(Scanner::new(FRAME_MAX).scan(&bytes, &mut handler).is_err(), "byte {at}");
    }
    let mut handler = Recorder::default();
    let header_first = &whole[message - 46..];
    assert!(Scanner::new(FRAME_MAX).scan(header_first, &mut handler).is_err());
    assert!(handler.seen.is_empty());
}
