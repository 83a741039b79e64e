//! Fuzzes the PROXY protocol header reader with corrupted headers, on a stable toolchain.
//!
//! Run `cargo run --release -p leveret-server --example fuzz_proxy_headers -- [SECONDS] [SEED]`.
//! SECONDS defaults to 20. The example panics if the result depends on how the input is cut into
//! pieces or on the bytes behind the header.

#![expect(clippy::print_stdout, reason = "the counts are the output")]
#![expect(clippy::disallowed_methods, reason = "the run is limited by wall-clock time")]
#![expect(clippy::expect_used, reason = "failures are reported by panicking")]

use std::time::{Duration, Instant};

use leveret_server::net::proxy::header::{HEADER_BYTES_MAX, Header, HeaderError, HeaderReader};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Inputs between two reads of the clock.
const BATCH: u64 = 1_000;

const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

const SAMPLES: [&[u8]; 7] = [
    b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 5672\r\n",
    b"PROXY TCP6 2001:db8::7 ::ffff:192.0.2.1 40000 5672\r\n",
    b"PROXY UNKNOWN\r\n",
    b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0",
    b"\r\n\r\n\0\r\nQUIT\n\x21\x21\0\x24source..........destination.....port",
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x1asrc.dst.port\xea\0\x04vpce\x03\0\x04crc.",
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x24src.dst.port\x20\0\x15\x01\0\0\0\0\x21\0\x07TLSv1.3\x23\0\x03AES",
];

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| match arguments.next() {
        Some(text) => text.parse().expect("SECONDS and SEED are numbers"),
        None => default,
    };
    let (limit, seed) = (Duration::from_secs(number(20)), number(1));
    let (start, mut n, mut n_accepted) = (Instant::now(), 0, 0);
    let mut random = StdRng::seed_from_u64(seed);
    while start.elapsed() < limit {
        for _ in 0..BATCH {
            let input = corrupt_header(&mut random);
            let _guard = PrintOnPanic(&input);
            let whole = read(&input, input.len());
            assert_eq!(read(&input, random.random_range(1..40)), whole);
            if let Ok((n_taken, Some(_))) = whole {
                assert!(n_taken <= HEADER_BYTES_MAX);
                assert_eq!(read(&input[..n_taken], n_taken), whole);
                n_accepted += 1;
            }
        }
        n += BATCH;
    }
    println!("proxy headers: {n} inputs, {n_accepted} accepted, seed {seed}");
}

/// Feeds `input` in pieces. Returns the number of bytes taken, and the header if it is complete.
fn read(input: &[u8], piece_bytes: usize) -> Result<(usize, Option<Header>), HeaderError> {
    let (mut reader, mut n_taken) = (HeaderReader::default(), 0);
    for piece in input.chunks(piece_bytes) {
        let (n, header) = reader.feed(piece)?;
        n_taken += n;
        if header.is_some() {
            return Ok((n_taken, header));
        }
        assert_eq!(n, piece.len(), "an incomplete header takes all bytes");
    }
    Ok((n_taken, None))
}

/// Prints the input when it is dropped during a panic.
struct PrintOnPanic<'a>(&'a [u8]);

impl Drop for PrintOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("input: \"{}\"", self.0.escape_ascii());
        }
    }
}

/// Returns a header with some bytes changed, cut or inserted. The length of a version 2 header is
/// usually recomputed, so that the input reaches the TLVs.
fn corrupt_header(random: &mut StdRng) -> Vec<u8> {
    let mut bytes = SAMPLES[random.random_range(0..SAMPLES.len())].to_vec();
    for _ in 0..random.random_range(0..5) {
        let at = random.random_range(0..bytes.len());
        match random.random_range(0..8) {
            0 => bytes.truncate(at.max(1)),
            1 => bytes.insert(at, random.random()),
            2 => bytes.extend_from_within(at..),
            3 => bytes[at] = random.random_range(0..0x30),
            _ => bytes[at] = random.random(),
        }
    }
    if random.random_bool(0.8) && bytes.starts_with(V2_SIGNATURE) && bytes.len() >= 16 {
        let n = u16::try_from(bytes.len() - 16).expect("the samples are small");
        bytes[14..16].copy_from_slice(&n.to_be_bytes());
    }
    if random.random_bool(0.5) {
        bytes.extend(b"AMQP\0\0\x09\x01");
    }
    bytes
}
