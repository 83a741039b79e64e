//! The messages with which a replica fetches the content of a damaged chunk from the others, from
//! feature level 3 on. Variants are serialized by position, so new ones must be added at the end.
//!
//! Chunk boundaries differ between replicas, so a request names positions. Any message may be
//! lost; the replica then makes another attempt.

use leveret_model::{QueueId, SeqRange, Timestamp};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

use crate::ids::{Epoch, Incarnation};
use crate::shared_bytes;

/// Identifies one attempt to repair one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptId {
    /// The process that makes the attempt.
    pub incarnation: Incarnation,
    /// Its number for the attempt.
    pub number: u64,
}

/// A request for a replica's intact messages at some positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRequest {
    /// The attempt.
    pub attempt: AttemptId,
    /// The queue.
    pub queue: QueueId,
    /// The history that the damaged replica belongs to.
    pub lineage: u32,
    /// The epoch of the damaged replica's last entry. Its leader had the wanted messages.
    pub epoch: Epoch,
    /// The positions.
    pub wanted: SeqRange,
}

/// A message in either direction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RepairMessage {
    /// Asks for messages. The response is any number of excerpts, and then an end.
    Request(RepairRequest),
    /// Some of the wanted messages.
    Excerpt {
        /// The attempt.
        attempt: AttemptId,
        /// The arrival time of the first message.
        arrived_at: Timestamp,
        /// The messages, in the format of a chunk.
        #[serde(with = "shared_bytes")]
        data: Arc<[u8]>,
    },
    /// Ends a response.
    End {
        /// The attempt.
        attempt: AttemptId,
        /// The number of excerpts that were sent, which reveals the loss of one.
        n_excerpts: usize,
        /// Whether the replica is certain to have no more of the wanted messages.
        is_exhaustive: bool,
    },
}

#[cfg(test)]
pub(crate) fn samples() -> [super::PeerFrame; 3] {
    let attempt = AttemptId { incarnation: Incarnation(3), number: 70_000 };
    let wanted = SeqRange { first: leveret_model::Seq::new(2, 300), n: 40 };
    let request = RepairRequest { attempt, queue: QueueId(9), lineage: 1, epoch: Epoch(4), wanted };
    let messages = [
        RepairMessage::Request(request),
        RepairMessage::Excerpt { attempt, arrived_at: Timestamp(1_700), data: [1, 2, 3].into() },
        RepairMessage::End { attempt, n_excerpts: 1, is_exhaustive: true },
    ];
    messages.map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::super::{PAYLOAD_BYTES_MAX, PeerFrame, WireError};
    use super::samples;
    use crate::metadata::FeatureLevel;

    #[test]
    fn repair_frames_round_trip_and_need_level_3() {
        let needs = FeatureLevel::V3.protocol_version();
        let too_old = WireError::NeedsVersion { kind: 22, needs, version: needs - 1 };
        for frame in samples() {
            let mut bytes = Vec::new();
            assert_eq!(frame.encode_as(needs - 1, 0, &mut bytes), Err(too_old));
            frame.encode_as(needs, 0, &mut bytes).unwrap();
            let decoded = PeerFrame::decode_as(needs, &bytes, PAYLOAD_BYTES_MAX);
            assert_eq!(decoded, Ok(Some((frame, 0, bytes.len()))));
        }
    }
}
