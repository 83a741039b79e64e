//! Protocol versions: the range that this build offers, and the version that each frame needs.
//!
//! Every version can carry the frames of the versions before it, with the same payload bytes.

use super::Frame;
use super::proxy::{ProxyEvent, ProxyRequest, ProxyResponse, SettleAction};
use crate::metadata::FeatureLevel;
use crate::replication::ReplicaMessage;

/// The oldest protocol version that this build speaks, and the only one of leveret 0.1.0.
pub const VERSION: u16 = 3;

/// The newest protocol version that this build speaks.
pub const VERSION_MAX: u16 = 4;

impl FeatureLevel {
    /// Returns the protocol version that every member supports at this level. A node with an older
    /// one is refused.
    #[must_use]
    pub fn protocol_version(self) -> u16 {
        if self == Self::V0 { VERSION } else { VERSION_MAX }
    }
}

impl Frame {
    /// Returns the oldest protocol version that can carry this frame.
    ///
    /// The variants of version 3 are listed, so a variant that is appended to one of these enums
    /// needs version 4 without a change here. A new variant of any other type inside a frame needs
    /// a case of its own.
    #[must_use]
    pub fn min_version(&self) -> u16 {
        let is_v3 = match self {
            Self::Hello(_)
            | Self::Proof(_)
            | Self::Refused(_)
            | Self::Heartbeat { .. }
            | Self::Heard { .. }
            | Self::Alter(_)
            | Self::Transient(_)
            | Self::Agreement(_)
            | Self::Notified(_)
            | Self::Alarm(_)
            | Self::Knows { .. } => true,
            Self::Copies(messages) => messages.iter().all(is_v3_message),
            Self::Ask(_, request) => is_v3_request(request),
            Self::Tell(event) => is_v3_event(event),
            _ => false,
        };
        if is_v3 { VERSION } else { VERSION_MAX }
    }
}

fn is_v3_message(message: &ReplicaMessage) -> bool {
    use ReplicaMessage as M;
    matches!(
        message,
        M::Append(_) | M::Ack(_) | M::Conflict(_) | M::Stale(_) | M::Part(_) | M::PartAck(_)
    )
}

fn is_v3_request(request: &ProxyRequest) -> bool {
    if let ProxyRequest::Settle { settles, .. } = request {
        use SettleAction::{Ack, Reject, RejectFailed, Requeue, RequeueFailed};
        let is_v3 = |how| matches!(how, Ack | Requeue | RequeueFailed | Reject | RejectFailed);
        return settles.iter().all(|settled| is_v3(settled.how));
    }
    matches!(
        request,
        ProxyRequest::Publish { .. }
            | ProxyRequest::EndSession { .. }
            | ProxyRequest::Consume { .. }
            | ProxyRequest::Cancel { .. }
            | ProxyRequest::Finish { .. }
            | ProxyRequest::Room { .. }
            | ProxyRequest::Get { .. }
            | ProxyRequest::Purge { .. }
            | ProxyRequest::Apply { .. }
            | ProxyRequest::Counts { .. }
            | ProxyRequest::StoodDown { .. }
            | ProxyRequest::Credit { .. }
            | ProxyRequest::HeldUp { .. }
            | ProxyRequest::PutBack { .. }
    )
}

fn is_v3_event(event: &ProxyEvent) -> bool {
    if let ProxyEvent::Answer { told: response, .. } = event {
        use ProxyResponse::{Applied, Consuming, Counts, Finished, Got, Purged};
        return matches!(
            response,
            Consuming(_) | Finished | Got(_) | Purged(_) | Applied(_) | Counts(_)
        );
    }
    matches!(
        event,
        ProxyEvent::Settled { .. }
            | ProxyEvent::Missing { .. }
            | ProxyEvent::Leads { .. }
            | ProxyEvent::Deliver { .. }
            | ProxyEvent::Cancelled { .. }
            | ProxyEvent::Reply { .. }
            | ProxyEvent::Recall { .. }
    )
}

#[cfg(test)]
mod tests {
    use leveret_engine::Timestamp;

    use super::*;
    use crate::replication::wire::samples::hello;
    use crate::replication::wire::{HandshakeRefusal, Hello, PAYLOAD_BYTES_MAX, WireError};

    #[test]
    fn two_nodes_use_the_newest_version_that_both_offer() {
        let offers = |oldest, newest| Hello { oldest, newest, ..hello() };
        let check = |theirs| offers(VERSION, VERSION_MAX).check(&theirs, Timestamp(1_000_000));
        assert_eq!(check(offers(3, 3)), Ok(3));
        assert_eq!(check(offers(3, 4)), Ok(4));
        assert_eq!(check(offers(4, 5)), Ok(4));
        for theirs in [offers(1, 2), offers(5, 6), offers(4, 3)] {
            assert!(matches!(check(theirs), Err(HandshakeRefusal::Version { .. })));
        }
    }

    #[test]
    fn a_frame_is_read_only_in_the_version_of_its_connection() {
        let frame = Frame::Knows { upto: 7 };
        for (version, other) in [(3, 4), (4, 3)] {
            let mut bytes = Vec::new();
            frame.encode_as(version, 0, &mut bytes).unwrap();
            let read = |version| Frame::decode_as(version, &bytes, PAYLOAD_BYTES_MAX);
            assert_eq!(read(version), Ok(Some((frame.clone(), 0, bytes.len()))));
            assert_eq!(read(other), Err(WireError::Version(version)));
        }
    }

    #[test]
    fn a_frame_of_version_4_is_not_encoded_for_version_3() {
        let mut bytes = vec![1];
        let refused = Frame::LevelQuery.encode_as(3, 0, &mut bytes);
        assert_eq!(refused, Err(WireError::NeedsVersion { kind: 15, needs: 4, version: 3 }));
        assert_eq!(bytes, [1]);
    }
}
