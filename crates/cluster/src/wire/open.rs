//! [`PeerFrame`]: the open set of one-way frames. New frames are added here, because [`Frame`] is a
//! released enum that cannot grow.

use serde::{Deserialize, Serialize};

use super::calls::{ProxyCall, ProxyMessage, ProxyNotice};
use super::clients::ClientReport;
use super::repair::RepairMessage;
use super::transfer::{Transfer, encoded_bytes};
use super::{Envelope, Fragment, Frame, KINDS, OpaqueBytes, Sizing, WireError, put_frame};

/// The highest kind of a [`PeerFrame`].
const OPEN_KINDS: u8 = 26;

/// A message on a frame connection. Variants are serialized by position, so new ones must be added
/// at the end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerFrame {
    /// A frame of feature level 0 or 1. It is sent as it is, without this wrapper.
    Basic(Frame),
    /// The transfer of the transient topology in pages.
    Transfer(Box<Transfer>),
    /// The open part of the proxy protocol.
    Proxy(Box<ProxyMessage>),
    /// The size of a copy that a follower needs.
    Sizing(Sizing),
    /// The repair of a damaged chunk.
    Repair(Box<RepairMessage>),
    /// The receiver's report that it is behind with the frames of this connection.
    ReadLag {
        /// The least time for which they wait, in milliseconds.
        lag_ms: u64,
    },
    /// The counts for the limits on connections and channels.
    Clients(Box<ClientReport>),
    /// Bytes without a meaning, which show whether large packets arrive.
    Padding(OpaqueBytes),
    /// A part of a large frame, from feature level 4 on.
    Fragment(Fragment),
}

impl From<Frame> for PeerFrame {
    #[inline]
    fn from(frame: Frame) -> Self {
        Self::Basic(frame)
    }
}

impl From<Transfer> for PeerFrame {
    fn from(message: Transfer) -> Self {
        Self::Transfer(Box::new(message))
    }
}

impl From<ProxyCall> for PeerFrame {
    fn from(call: ProxyCall) -> Self {
        Self::Proxy(Box::new(ProxyMessage::Call(call)))
    }
}

impl From<ProxyNotice> for PeerFrame {
    fn from(notice: ProxyNotice) -> Self {
        Self::Proxy(Box::new(ProxyMessage::Notice(notice)))
    }
}

impl From<RepairMessage> for PeerFrame {
    fn from(message: RepairMessage) -> Self {
        Self::Repair(Box::new(message))
    }
}

impl PeerFrame {
    /// Like [`Frame::payload_bytes`].
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        match self {
            Self::Basic(frame) => frame.payload_bytes(),
            Self::Transfer(message) => encoded_bytes(message),
            Self::Proxy(message) => encoded_bytes(message),
            Self::ReadLag { .. } => 0,
            Self::Sizing(message) => encoded_bytes(message),
            Self::Repair(message) => encoded_bytes(message),
            Self::Clients(report) => encoded_bytes(report),
            Self::Padding(bytes) => bytes.len(),
            Self::Fragment(fragment) => fragment.bytes.len(),
        }
    }

    /// Returns the number of messages in the frame.
    pub(crate) fn n_messages(&self) -> usize {
        if let Self::Basic(Frame::Copies(all)) = self { all.len() } else { 1 }
    }

    pub(super) fn kind(&self) -> u8 {
        match self {
            Self::Basic(frame) => frame.kind(),
            Self::Transfer(_) => 19,
            Self::Proxy(_) => 20,
            Self::Sizing(_) => 21,
            Self::Repair(_) => 22,
            Self::ReadLag { .. } => 23,
            Self::Clients(_) => 24,
            Self::Padding(_) => 25,
            Self::Fragment(_) => 26,
        }
    }

    pub(super) fn fits(&self, version: u16) -> Result<(), WireError> {
        let kind = self.kind();
        let needs = self.min_version();
        if version < needs { Err(WireError::NeedsVersion { kind, needs, version }) } else { Ok(()) }
    }

    /// Like [`Frame::encode_as`].
    ///
    /// # Errors
    /// [`WireError::TooLarge`] and [`WireError::NeedsVersion`]; `out` is then unchanged.
    pub fn encode_as(&self, version: u16, stream: u32, out: &mut Vec<u8>) -> Result<(), WireError> {
        if let Self::Basic(frame) = self {
            return frame.encode_as(version, stream, out);
        }
        self.fits(version)?;
        put_frame(self.kind(), self, version, stream, out)
    }

    /// Like [`Frame::decode_as`].
    pub(crate) fn decode_as(
        version: u16,
        bytes: &[u8],
        limit: usize,
    ) -> Result<Option<(Self, u32, usize)>, WireError> {
        let Some(envelope) = Envelope::read(OPEN_KINDS, version, bytes, limit)? else {
            return Ok(None);
        };
        let frame = if envelope.kind <= KINDS {
            Self::Basic(Frame::from_envelope(&envelope, version)?)
        } else {
            let frame = envelope.decode(Self::kind)?;
            frame.fits(version)?;
            frame
        };
        Ok(Some((frame, envelope.stream, envelope.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{frames, transfers};
    use super::super::{PAYLOAD_BYTES_MAX, VERSION_MAX};
    use super::*;
    use crate::metadata::FeatureLevel;

    fn decode(version: u16, bytes: &[u8]) -> Result<Option<PeerFrame>, WireError> {
        Ok(PeerFrame::decode_as(version, bytes, PAYLOAD_BYTES_MAX)?.map(|(frame, ..)| frame))
    }

    #[test]
    fn basic_frames_keep_their_bytes() {
        for frame in frames() {
            let (mut released, mut open) = (Vec::new(), Vec::new());
            frame.encode_as(VERSION_MAX, 0, &mut released).unwrap();
            let frame = PeerFrame::from(frame);
            frame.encode_as(VERSION_MAX, 0, &mut open).unwrap();
            assert_eq!((decode(VERSION_MAX, &released), open), (Ok(Some(frame)), released));
        }
    }

    #[test]
    fn transfers_round_trip_and_need_level_2() {
        let needs = FeatureLevel::V2.protocol_version();
        let too_old = WireError::NeedsVersion { kind: 19, needs, version: needs - 1 };
        for frame in transfers().into_iter().map(PeerFrame::from) {
            let (mut bytes, mut older) = (Vec::new(), Vec::new());
            assert_eq!(frame.encode_as(needs - 1, 0, &mut bytes), Err(too_old));
            put_frame(19, &frame, needs - 1, 0, &mut older).unwrap();
            assert_eq!(decode(needs - 1, &older), Err(too_old));
            frame.encode_as(needs, 0, &mut bytes).unwrap();
            assert_eq!(Frame::decode(&bytes, PAYLOAD_BYTES_MAX), Err(WireError::Kind(19)));
            assert_eq!(PeerFrame::from_released(frame.clone().into_released()), frame);
            assert_eq!(decode(needs, &bytes), Ok(Some(frame)));
        }
    }

    #[test]
    fn frame_with_an_unreadable_transfer_is_malformed() {
        for frame in transfers().into_iter().map(PeerFrame::from) {
            let whole = postcard::to_vec(&frame).unwrap();
            let longer = [&whole[..], &[0]].concat();
            for payload in (0..whole.len()).map(|n| &whole[..n]).chain([&longer[..]]) {
                let envelope = Envelope { kind: 19, stream: 0, payload };
                assert_eq!(envelope.decode(PeerFrame::kind), Err(WireError::Malformed(19)));
            }
        }
    }
}
