//! The formats of 0.1.0 (peer protocol 3, feature level 0): the released bytes decode to the
//! expected values, and the same values still encode to the released bytes. The sample lists are
//! frozen with the golden files, so they name the variants of that release only; a later release
//! gets lists and files of its own.

mod engine_types;
mod frames;
#[path = "../../engine/src/queue/tests/golden.rs"]
mod golden;
mod metadata;
mod stored;

use std::collections::BTreeMap;
use std::fmt::Debug;

use golden::Golden;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The peer protocol version of 0.1.0.
pub(crate) const PROTOCOL: u16 = 3;

/// Golden lines are named after the variant or type in 0.1.0: file, current name, released name.
const RELEASED_NAMES: [(&str, &str, &str); 10] = [
    ("checkpoint-heads", "CheckpointHead", "Head"),
    ("node-records", "NodeInfo", "NodeRecord"),
    ("queue-records", "QueueAssignment", "QueueRecord"),
    ("raft-requests", "AwaitApplied", "Applied"),
    ("raft-requests", "TimeoutNow", "Lead"),
    ("raft-requests", "TransferLeader", "Transfer"),
    ("raft-responses", "Committed", "Agreed"),
    ("raft-responses", "Done", "Noted"),
    ("raft-responses", "HeartbeatAck", "Heard"),
    ("raft-responses", "NotLeader", "NotLeading"),
];

/// Asserts that `samples` encode to the lines of the golden `file`, and that those lines decode to
/// `samples`.
pub(crate) fn check<T: Debug>(
    file: &str,
    samples: &[T],
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> T,
) {
    let encoded: Vec<_> =
        names(file, samples).into_iter().zip(samples.iter().map(&encode)).collect();
    let golden = Golden::check(&format!("0.1.0-{file}.hex"), &encoded);
    for ((name, _), sample) in encoded.iter().zip(samples) {
        let decoded = decode(golden.bytes(name));
        // Not every type has `PartialEq`, and not every `Debug` shows all bytes: compare both ways.
        assert_eq!(format!("{decoded:?}"), format!("{sample:?}"), "{file}: {name}");
        assert_eq!(encode(&decoded), golden.bytes(name), "{file}: {name}");
    }
}

/// Like [`check`], for a type that is embedded in frames or log entries as plain postcard.
fn check_embedded<T: Debug + Serialize + DeserializeOwned>(file: &str, samples: &[T]) {
    let decode = |bytes: &[u8]| {
        let (value, rest) = postcard::take_from_bytes(bytes).unwrap();
        assert!(rest.is_empty(), "{file}: trailing bytes");
        value
    };
    check(file, samples, |sample| postcard::to_extend(sample, Vec::new()).unwrap(), decode);
}

/// Names each sample after its variant, and numbers samples of the same variant.
fn names<T: Debug>(file: &str, samples: &[T]) -> Vec<String> {
    let mut counts = BTreeMap::new();
    let name = |sample| {
        let variant: String =
            format!("{sample:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
        let renamed = RELEASED_NAMES.iter().find(|(of, now, _)| *of == file && *now == variant);
        let variant = renamed.map_or(variant, |(.., released)| (*released).to_owned());
        let count = counts.entry(variant.clone()).or_insert(0);
        *count += 1;
        format!("{variant}.{count}")
    };
    samples.iter().map(name).collect()
}
