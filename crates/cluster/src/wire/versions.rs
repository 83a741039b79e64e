//! Protocol versions: the range that this build offers, and the version that each frame needs.
//!
//! Every version can carry the frames of the versions before it, with the same payload bytes.

use super::calls::{DeliveryHold, ProxyCall, ProxyMessage, ProxyNotice};
use super::dedup::DedupMessage;
use super::proxy::{ProxyEvent, ProxyRequest, ProxyResponse, SettleAction};
use super::routing::Body;
use super::{Frame, PeerFrame};
use crate::metadata::FeatureLevel;
use crate::replication::ReplicaMessage;
use crate::replication::stored::ChunkListId;
use leveret_model::ConsumerNotice;
use leveret_model::queue::lookup::{Found, Lookup, LookupError, Progress};
use leveret_model::queue::tracking::StreamCall;
use leveret_model::session::SessionCall;

/// The oldest protocol version that this build speaks, and the only one of leveret 0.1.0.
pub const VERSION: u16 = 3;

/// The newest protocol version of leveret 0.2.0.
const VERSION_4: u16 = 4;

/// The protocol version of feature level 2. Offering it shows that a node can read that level's
/// ops, records and Raft commands, which frames carry as opaque bytes.
const VERSION_5: u16 = 5;

/// The protocol version of feature level 3.
const VERSION_6: u16 = 6;

/// The protocol version of feature level 4.
const VERSION_7: u16 = 7;

/// The newest protocol version that this build speaks.
pub const VERSION_MAX: u16 = VERSION_7;

impl FeatureLevel {
    /// Returns the protocol version that every member supports at this level. A node with an older
    /// one is refused.
    #[must_use]
    pub fn protocol_version(self) -> u16 {
        match self {
            Self::V0 => VERSION,
            Self::V1 => VERSION_4,
            Self::V2 => VERSION_5,
            Self::V3 => VERSION_6,
            _ => VERSION_7,
        }
    }
}

impl Frame {
    /// Returns the oldest protocol version that can carry this frame.
    ///
    /// The matches have no wildcard, so a new variant does not compile until it has a version. A
    /// new variant of any other type inside a frame needs a case of its own.
    #[must_use]
    pub fn min_version(&self) -> u16 {
        match self {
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
            | Self::Knows { .. } => VERSION,
            Self::LevelQuery | Self::LevelReport(_) => VERSION_4,
            Self::Copies(messages) => messages.iter().map(of_message).max().unwrap_or(VERSION),
            Self::Ask(_, request) => of_request(request),
            Self::Tell(event) => of_event(event),
            Self::Dedup(message) => of_dedup(message),
            Self::Routing(routing) => of_routing(&routing.body),
        }
    }
}

impl PeerFrame {
    /// Returns whether the frame is sent at every feature level, and left out for an older peer.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        let Self::Proxy(message) = self else { return false };
        matches!(**message, ProxyMessage::Call(ProxyCall::ClaimHugeTurn { .. }))
    }

    /// Removes the [`ChunkListId`] from each snapshot part, if `version` cannot carry it.
    #[doc(hidden)]
    pub fn downgrade_to(&mut self, version: u16) {
        if version >= VERSION_7 {
            return;
        }
        let Self::Basic(Frame::Copies(messages)) = self else { return };
        for message in messages {
            if let ReplicaMessage::Part(part) = message
                && let Some((_, payload)) = ChunkListId::split(&part.state)
            {
                part.state = payload.into();
            }
        }
    }

    /// Like [`Frame::min_version`].
    pub(crate) fn min_version(&self) -> u16 {
        match self {
            Self::Basic(frame) => frame.min_version(),
            Self::Proxy(message) => match **message {
                ProxyMessage::Call(ProxyCall::Lookup {
                    lookup:
                        Lookup::CheckRoom(_)
                        | Lookup::FindScheduled(_)
                        | Lookup::CancelBefore { .. }
                        | Lookup::Stream(
                            StreamCall::DeclarePublisherAt { .. }
                            | StreamCall::KeepAlive { .. }
                            | StreamCall::QueryPosition { .. },
                        ),
                    ..
                })
                | ProxyMessage::Notice(ProxyNotice::Looked {
                    progress:
                        Progress::Answered(
                            Ok(Found::Scheduled(_))
                            | Err(LookupError::Full | LookupError::NotScheduled(_)),
                        ),
                    ..
                }) => VERSION_7,
                ProxyMessage::Call(
                    ProxyCall::Purge { .. }
                    | ProxyCall::HoldDeliveries { hold: DeliveryHold::AllSizes }
                    | ProxyCall::ClaimHugeTurn { .. }
                    | ProxyCall::CheckProducer { .. },
                )
                | ProxyMessage::Notice(ProxyNotice::AskAgain { .. }) => VERSION_7,
                ProxyMessage::Call(
                    ProxyCall::HoldDeliveries { .. }
                    | ProxyCall::RequestMemory
                    | ProxyCall::GrantMemory
                    | ProxyCall::Lookup {
                        lookup:
                            Lookup::Session(SessionCall::ListUpdated { .. })
                            | Lookup::ConfirmRemoval(_)
                            | Lookup::Stream(_),
                        ..
                    },
                )
                | ProxyMessage::Notice(
                    ProxyNotice::Lock { .. }
                    | ProxyNotice::Consumer { notice: ConsumerNotice::Member(_), .. }
                    | ProxyNotice::Looked {
                        progress:
                            Progress::Pending { .. }
                            | Progress::Answered(Ok(Found::Stream(_)) | Err(LookupError::Stream(_))),
                        ..
                    },
                ) => VERSION_6,
                ProxyMessage::Call(_) | ProxyMessage::Notice(_) => VERSION_5,
            },
            Self::Transfer(_) => VERSION_5,
            Self::Padding(_) | Self::Fragment(_) => VERSION_7,
            Self::Sizing(_) | Self::Repair(_) | Self::ReadLag { .. } | Self::Clients(_) => {
                VERSION_6
            }
        }
    }
}

fn of_message(message: &ReplicaMessage) -> u16 {
    use ReplicaMessage as M;
    match message {
        M::Append(_) | M::Ack(_) | M::Conflict(_) | M::Stale(_) | M::Part(_) | M::PartAck(_) => {
            VERSION
        }
    }
}

fn of_request(request: &ProxyRequest) -> u16 {
    use ProxyRequest as R;
    match request {
        R::Settle { settles, .. } => {
            settles.iter().map(|settled| of_action(settled.how)).max().unwrap_or(VERSION)
        }
        R::Publish { .. }
        | R::EndSession { .. }
        | R::Consume { .. }
        | R::Cancel { .. }
        | R::Finish { .. }
        | R::Room { .. }
        | R::Get { .. }
        | R::Purge { .. }
        | R::Apply { .. }
        | R::Counts { .. }
        | R::StoodDown { .. }
        | R::Credit { .. }
        | R::HeldUp { .. }
        | R::PutBack { .. } => VERSION,
        R::Resume { .. }
        | R::Roster { .. }
        | R::DeleteIf { .. }
        | R::PassiveCounts { .. }
        | R::Annotate { .. }
        | R::Rest { .. } => VERSION_4,
    }
}

fn of_action(action: SettleAction) -> u16 {
    use SettleAction::{Ack, Reject, RejectFailed, Requeue, RequeueFailed};
    match action {
        Ack | Requeue | RequeueFailed | Reject | RejectFailed => VERSION,
    }
}

fn of_event(event: &ProxyEvent) -> u16 {
    use ProxyEvent as E;
    match event {
        E::Answer { told: response, .. } => of_response(response),
        E::Settled { .. }
        | E::Missing { .. }
        | E::Leads { .. }
        | E::Deliver { .. }
        | E::Cancelled { .. }
        | E::Reply { .. }
        | E::Recall { .. } => VERSION,
        E::RollCall { .. } => VERSION_4,
    }
}

fn of_response(response: &ProxyResponse) -> u16 {
    use ProxyResponse::{Applied, Consuming, Counts, Finished, Got, Purged};
    match response {
        Consuming(_) | Finished | Got(_) | Purged(_) | Applied(_) | Counts(_) => VERSION,
    }
}

fn of_dedup(message: &DedupMessage) -> u16 {
    use DedupMessage::{Fetch, Page, Remember, Remembered, Resync};
    match message {
        Remember { .. } | Remembered { .. } | Resync | Fetch { .. } | Page { .. } => VERSION_4,
    }
}

fn of_routing(body: &Body) -> u16 {
    use Body::{Ack, Delta, Doomed, State, Status};
    match body {
        Delta(_) | State { .. } | Status { .. } | Ack { .. } | Doomed { .. } => VERSION_4,
    }
}

#[cfg(test)]
mod tests {
    use leveret_model::Timestamp;

    use super::*;
    use crate::replication::wire::samples::hello;
    use crate::replication::wire::{HandshakeRefusal, Hello, PAYLOAD_BYTES_MAX, WireError};

    #[test]
    fn two_nodes_use_the_newest_version_that_both_offer() {
        let offers = |oldest, newest| Hello { oldest, newest, ..hello() };
        let check = |theirs| offers(VERSION, VERSION_MAX).check(&theirs, Timestamp(1_000_000));
        assert_eq!(check(offers(3, 3)), Ok(3));
        assert_eq!(check(offers(3, 4)), Ok(4));
        assert_eq!(check(offers(3, 5)), Ok(5));
        assert_eq!(check(offers(4, 8)), Ok(7));
        for theirs in [offers(1, 2), offers(8, 9), offers(4, 3)] {
            assert!(matches!(check(theirs), Err(HandshakeRefusal::Version { .. })));
        }
    }

    #[test]
    fn a_frame_is_read_only_in_the_version_of_its_connection() {
        let frame = Frame::Knows { upto: 7 };
        for (version, other) in [(3, 4), (4, 3), (4, 5), (5, 4)] {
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
        assert_eq!(Frame::LevelQuery.encode_as(4, 0, &mut bytes), Ok(()));
    }

    #[test]
    fn each_level_has_its_own_protocol_version() {
        let levels = (0..=FeatureLevel::SUPPORTED.0).map(FeatureLevel);
        assert!(levels.map(FeatureLevel::protocol_version).eq(VERSION..=VERSION_MAX));
    }
}
