//! Fuzzes the PROXY protocol header reader with corrupted headers. The result must depend neither
//! on how the input is cut into pieces nor on the bytes behind the header.

use leveret_server::net::proxy::header::{HEADER_BYTES_MAX, Header, HeaderError, HeaderReader};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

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

pub(crate) fn fuzz(run: &Run) {
    let generate =
        |random: &mut StdRng| [vec![random.random_range(1..40)], corrupt_header(random)].concat();
    run.fuzz_parser(generate, |input| check(usize::from(input[0]), &input[1..]));
}

/// Returns whether the input starts with a valid header.
fn check(piece_bytes: usize, input: &[u8]) -> bool {
    let whole = read(input, input.len());
    assert_eq!(read(input, piece_bytes), whole);
    let Ok((n_taken, Some(_))) = whole else { return false };
    assert!(n_taken <= HEADER_BYTES_MAX);
    assert_eq!(read(&input[..n_taken], n_taken), whole);
    true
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
