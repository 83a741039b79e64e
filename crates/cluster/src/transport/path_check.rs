//! Checks that large packets reach a peer.
//!
//! A path that silently drops packets above some size carries handshakes and keepalives, but no
//! messages. With padding it fails like a cut, for all peers of the affected node at once, so that
//! the controller pauses that node and not the ones that happen to send it large frames.

use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::handshake::Connection;
use super::stream::StreamError;
use super::watchdog::SILENCE_MAX;
use crate::ids::Incarnation;
use crate::wire::{Frame, PAYLOAD_BYTES_MAX, PeerFrame};

/// The size of the padding in bytes. It fills a packet even with jumbo frames.
const PADDING_BYTES: usize = 9_000;

/// The number of the keepalive that follows the first padding. No other one has it.
const CHECK_NUMBER: u64 = u64::MAX;

/// One in this many keepalives follows padding.
pub(super) const PADDED_EVERY: u64 = 2;

/// Returns the padding, if a connection with this protocol version can carry it.
pub(super) fn padding(version: u16) -> Option<PeerFrame> {
    let frame = PeerFrame::Padding(vec![0; PADDING_BYTES].into());
    (frame.min_version() <= version).then_some(frame)
}

/// Waits until the peer has read padding on a new frame connection.
pub(super) async fn check(connection: &mut Connection) -> Result<(), StreamError> {
    let version = connection.version();
    let Some(padding) = padding(version) else { return Ok(()) };
    let incarnation = Incarnation::default();
    let keepalive = Frame::Heartbeat { number: CHECK_NUMBER, incarnation, durable: 0 };
    let mut bytes = Vec::new();
    padding.encode_as(version, 0, &mut bytes)?;
    keepalive.encode_as(version, 0, &mut bytes)?;
    let write = async {
        connection.writer.write_all(&bytes).await?;
        connection.writer.flush().await
    };
    timeout(SILENCE_MAX, write).await.map_err(|_| StreamError::TimedOut)??;
    loop {
        // Any other response shows that the peer is only slow.
        let response = timeout(SILENCE_MAX, connection.reader.next_peer_frame(PAYLOAD_BYTES_MAX));
        let (frame, _) = response.await.map_err(|_| StreamError::TimedOut)??;
        if frame == PeerFrame::Basic(Frame::Heard { number: CHECK_NUMBER }) {
            return Ok(());
        }
    }
}
