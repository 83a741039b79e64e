//! The formats of 0.1.0 (peer protocol 3, feature level 0) to 0.4.0 (protocol 6, level 3): the
//! released bytes decode to the expected values, and the same values still encode to the released
//! bytes. The sample lists are frozen with the golden files. [`level_1`] has the variants that
//! 0.2.0 added, and [`level_2`] the open types, which exist from that level on.

mod engine_types;
mod frames;
#[path = "../../engine/src/queue/tests/golden.rs"]
mod golden;
pub(crate) mod level_1;
pub(crate) mod level_2;
mod metadata;
#[path = "../../engine/src/queue/tests/samples.rs"]
mod samples;
mod stored;

use std::collections::BTreeMap;
use std::fmt::Debug;

pub(crate) use golden::Golden;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A release that has golden files.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    /// The prefix of its files.
    version: &'static str,
    /// Its newest peer protocol version.
    pub(crate) protocol: u16,
}

pub(crate) const V0_1: Release = Release { version: "0.1.0", protocol: 3 };
pub(crate) const V0_2: Release = Release { version: "0.2.0", protocol: 4 };
pub(crate) const V0_3: Release = Release { version: "0.3.0", protocol: 5 };
pub(crate) const V0_4: Release = Release { version: "0.4.0", protocol: 6 };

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

impl Release {
    /// Asserts that `samples` encode to the lines of the golden `file`, and that those lines decode
    /// to `samples`.
    pub(crate) fn check<T: Debug>(
        self,
        file: &str,
        samples: &[T],
        encode: impl Fn(&T) -> Vec<u8>,
        decode: impl Fn(&[u8]) -> T,
    ) {
        let encoded: Vec<_> =
            names(file, samples).into_iter().zip(samples.iter().map(&encode)).collect();
        let golden = Golden::check(&format!("{}-{file}.hex", self.version), &encoded);
        for ((name, _), sample) in encoded.iter().zip(samples) {
            let decoded = decode(golden.bytes(name));
            // Not every type has `PartialEq`, and not every `Debug` shows all bytes: compare both.
            assert_eq!(format!("{decoded:?}"), format!("{sample:?}"), "{file}: {name}");
            assert_eq!(encode(&decoded), golden.bytes(name), "{file}: {name}");
        }
    }

    /// Like [`Self::check`], for a type that frames or log entries embed as plain postcard.
    pub(crate) fn check_embedded<T: Debug + Serialize + DeserializeOwned>(
        self,
        file: &str,
        samples: &[T],
    ) {
        let decode = |bytes: &[u8]| {
            let (value, rest) = postcard::take_from_bytes(bytes).unwrap();
            assert!(rest.is_empty(), "{file}: trailing bytes");
            value
        };
        self.check(file, samples, |sample| postcard::to_vec(sample).unwrap(), decode);
    }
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
