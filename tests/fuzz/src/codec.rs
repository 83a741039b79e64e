//! Fuzzes the AMQP 0-9-1 parsers with mutations of the golden frames.

#[path = "../../../crates/codec/tests/golden/files.rs"]
#[expect(dead_code, reason = "the fuzzer needs only the bytes of the files")]
mod files;

use std::path::Path;

use leveret_codec::fuzzing::{fuzz_properties, fuzz_stream, fuzz_table};
use leveret_codec::{
    FrameKind, Method, Properties, ProtocolHeader, Splitter, decode_content_header, decode_method,
};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

/// The maximum input size, comparable to a frame.
const INPUT_BYTES_MAX: usize = 16 * 1024;
/// Bytes with a special meaning: lengths, type tags, frame end and frame kinds.
const INTERESTING: &[u8] = b"\x00\x01\x02\x03\x08\x3C\x7F\x80\xCE\xFFtbBsuIilLfdDSATFVxUZ";

pub(crate) fn fuzz_streams(run: &Run) {
    fuzz_corpus(run, &Corpora::load().streams, fuzz_stream);
}

pub(crate) fn fuzz_tables(run: &Run) {
    fuzz_corpus(run, &Corpora::load().tables, fuzz_table);
}

pub(crate) fn fuzz_property_lists(run: &Run) {
    fuzz_corpus(run, &Corpora::load().properties, fuzz_properties);
}

fn fuzz_corpus(run: &Run, corpus: &[Vec<u8>], check: fn(&[u8])) {
    assert!(corpus.len() > 3, "the corpus is too small");
    let mut unchanged = corpus.iter().cloned();
    run.fuzz(|random| unchanged.next().unwrap_or_else(|| mutated(corpus, random)), check);
}

/// The inputs that the golden frames contain for each parser.
struct Corpora {
    streams: Vec<Vec<u8>>,
    tables: Vec<Vec<u8>>,
    properties: Vec<Vec<u8>>,
}

impl Corpora {
    fn load() -> Self {
        let directory =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/codec/tests/golden");
        let [mut streams, mut tables, mut properties] = [const { Vec::new() }; 3];
        for golden in files::load_from(&directory) {
            let supported =
                ProtocolHeader::recognise(&golden.bytes) == Some(ProtocolHeader::Supported);
            let skipped = if supported { ProtocolHeader::LEN } else { 0 };
            let mut rest = &golden.bytes[skipped..];
            while let Ok(Some((frame, used))) = Splitter::new(0).split(rest) {
                streams.push([&[2, 40], &rest[..used]].concat());
                if frame.kind == FrameKind::HEADER {
                    let header = decode_content_header(frame.payload).expect("a golden header");
                    properties.push(header.properties.to_vec());
                    let headers = Properties::new(header.properties).headers();
                    tables.extend(headers.map(|headers| headers.as_bytes().to_vec()));
                }
                if let Ok(Method::Publish(_)) = decode_method(frame.payload) {
                    streams.push([&[3, 7], rest].concat());
                }
                rest = &rest[used..];
            }
        }
        Self { streams, tables, properties }
    }
}

/// Returns a corpus input with up to eight mutations.
fn mutated(corpus: &[Vec<u8>], random: &mut StdRng) -> Vec<u8> {
    let mut input = corpus[random.random_range(0..corpus.len())].clone();
    for _ in 0..=random.random_range(0..8) {
        let at = random.random_range(0..=input.len());
        let until = (at + random.random_range(1..=12)).min(input.len());
        match random.random_range(0..7) {
            0 if at < input.len() => input[at] ^= 1 << random.random_range(0..8),
            1 if at < input.len() => {
                input[at] = INTERESTING[random.random_range(0..INTERESTING.len())]
            }
            2 => input.insert(at, INTERESTING[random.random_range(0..INTERESTING.len())]),
            3 if at < until => drop(input.drain(at..until)),
            4 if at < until => {
                let again = input[at..until].repeat(random.random_range(1..=40));
                input.splice(at..at, again);
            }
            5 => {
                let other = &corpus[random.random_range(0..corpus.len())];
                let from = random.random_range(0..=other.len());
                input.truncate(at);
                input.extend(&other[from..]);
            }
            _ => nest(&mut input, at, random),
        }
    }
    input.truncate(INPUT_BYTES_MAX);
    input
}

/// Wraps the bytes from `at` onwards in nested tables and arrays.
fn nest(input: &mut Vec<u8>, at: usize, random: &mut StdRng) {
    let content = input.split_off(at);
    for _ in 0..=random.random_range(0..80) {
        input.extend(if random.random() { &b"\x00F"[..] } else { b"A" });
        input.extend((content.len() as u32).to_be_bytes());
    }
    input.extend(content);
}
