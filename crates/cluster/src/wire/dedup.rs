//! The frames by which nodes share the keys of deduplication exchanges. Feature level 1.

use leveret_model::exchange::deduplication::{Stamp, StampedKey};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An exchange: its vhost and its name.
pub type ExchangeName = (Arc<str>, Arc<str>);

/// A message about the keys of deduplication exchanges. Each may be lost or repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DedupMessage {
    /// Keys whose messages the sender is about to confirm.
    Remember {
        /// The batch's sequence number within the sending process.
        batch: u64,
        /// The keys, by exchange.
        keys: Vec<(ExchangeName, Vec<StampedKey>)>,
    },
    /// The response to [`Self::Remember`].
    Remembered {
        /// The batch.
        batch: u64,
    },
    /// The sender has reconnected, so the receiver may have missed keys and should fetch them.
    Resync,
    /// Asks for a page of keys, newest first.
    Fetch {
        /// The exchange.
        exchange: ExchangeName,
        /// The page holds keys with earlier stamps.
        before: Stamp,
    },
    /// The response to [`Self::Fetch`].
    Page {
        /// As in the request.
        exchange: ExchangeName,
        /// As in the request.
        before: Stamp,
        /// The keys.
        keys: Vec<StampedKey>,
        /// Where the next page begins; `None` after the last.
        next: Option<Stamp>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::wire::{Frame, HEADER_BYTES, PAYLOAD_BYTES_MAX};
    use leveret_model::Timestamp;

    #[test]
    fn messages_keep_their_bytes_and_need_version_4() {
        let exchange: ExchangeName = ("/".into(), "x".into());
        let keys =
            vec![StampedKey { key: [9; 16], stamp: Stamp(5), expires_at: Some(Timestamp(6)) }];
        let (name, key) = (&b"\x01/\x01x"[..], [&[1][..], &[9; 16], &[5, 1, 6]].concat());
        let (before, next) = (Stamp(8), Some(Stamp(5)));
        let remember =
            DedupMessage::Remember { batch: 7, keys: vec![(exchange.clone(), keys.clone())] };
        for (message, payload) in [
            (remember, [&[0, 7, 1], name, &key].concat()),
            (DedupMessage::Remembered { batch: 7 }, vec![1, 7]),
            (DedupMessage::Resync, vec![2]),
            (
                DedupMessage::Fetch { exchange: exchange.clone(), before },
                [&[3], name, &[8]].concat(),
            ),
            (
                DedupMessage::Page { exchange, before, keys, next },
                [&[4], name, &[8], &key, &[1, 5]].concat(),
            ),
        ] {
            let (frame, mut bytes) = (Frame::Dedup(message), Vec::new());
            assert!(frame.encode_as(3, 0, &mut bytes).is_err());
            frame.encode_as(4, 0, &mut bytes).unwrap();
            assert_eq!(bytes[HEADER_BYTES + 1..], payload);
            assert_eq!(Frame::decode(&bytes, PAYLOAD_BYTES_MAX), Ok(Some((frame, 0, bytes.len()))));
        }
    }
}
