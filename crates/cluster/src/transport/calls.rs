//! Request-response calls: the client and the server side of a call connection.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::control::connect_as_non_member;
use super::handshake::{Connection, ConnectionKind, HANDSHAKE_TIMEOUT, HandshakeError};
use super::stream::{StreamError, write};
use super::watchdog::{Watchdog, probe_timer};
use super::{CallHandler, Identity};
use crate::ids::NodeId;
use crate::wire::{ClusterId, Frame, Nonce, PAYLOAD_BYTES_MAX};

/// The most requests queued for one peer.
pub(super) const QUEUED_CALLS_MAX: usize = 256;

/// The most requests of one peer that are handled concurrently. Reading pauses at the limit. It is
/// high because some requests wait for seconds, and heartbeats must not queue behind them.
const CONCURRENT_CALLS_MAX: usize = 1024;

/// The stream id of a progress report. No request has it.
const PROGRESS_STREAM: u32 = 0;

/// Why a call got no response. The peer may still have handled the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The node's address is unknown.
    #[error("the address of node {0} is unknown")]
    NoWay(NodeId),
    /// There is no connection, or it closed during the call.
    #[error("node {0} is not connected")]
    NotConnected(NodeId),
    /// The call timed out.
    #[error("the request to node {0} timed out")]
    Silent(NodeId),
    /// The connection's protocol version cannot carry the request, so it was not sent.
    #[error("node {0} speaks an older version of the cluster protocol")]
    OldProtocol(NodeId),
}

/// A queued request, with the channel for its response.
pub(super) struct PendingCall {
    frame: Frame,
    /// Receives `None` if the request is too new for the connection.
    reply: oneshot::Sender<Option<Frame>>,
}

/// Queues a request for a peer's connection and waits for the response.
pub(super) async fn request(
    requests: &mpsc::Sender<PendingCall>,
    node: NodeId,
    frame: Frame,
    within: Duration,
) -> Result<Frame, CallError> {
    let result = timeout(within, async {
        let (reply, response) = oneshot::channel();
        requests.send(PendingCall { frame, reply }).await.map_err(|_| CallError::NoWay(node))?;
        response
            .await
            .map_err(|_| CallError::NotConnected(node))?
            .ok_or(CallError::OldProtocol(node))
    });
    result.await.unwrap_or(Err(CallError::Silent(node)))
}

/// Sends `first` and the queued requests, and dispatches responses, until the connection closes or
/// times out.
pub(super) async fn run_client(
    connection: Connection,
    mut first: Option<PendingCall>,
    requests: &mut mpsc::Receiver<PendingCall>,
) -> Result<Infallible, StreamError> {
    let version = connection.version();
    let Connection { mut reader, mut writer, .. } = connection;
    let waiting = parking_lot::Mutex::new(HashMap::<u32, oneshot::Sender<Option<Frame>>>::new());
    let watchdog = Watchdog::new(version);
    let writing = async {
        let mut id = PROGRESS_STREAM;
        loop {
            let request = if first.is_some() { first.take() } else { requests.recv().await };
            let PendingCall { frame, reply } = request.ok_or(StreamError::Closed)?;
            if reply.is_closed() {
                continue;
            }
            if frame.min_version() > version {
                // The caller may have timed out.
                let _ = reply.send(None);
                continue;
            }
            id = id.checked_add(1).unwrap_or(PROGRESS_STREAM + 1);
            waiting.lock().insert(id, reply);
            let mut bytes = Vec::new();
            frame.encode_as(version, id, &mut bytes)?;
            drop(frame);
            watchdog.write(&mut writer, &bytes).await?;
        }
    };
    let reading = async {
        let mut probe = probe_timer();
        let mut has_response = false;
        loop {
            tokio::select! {
                response = reader.next(PAYLOAD_BYTES_MAX) => {
                    let (frame, id) = response?;
                    has_response = true;
                    watchdog.reset();
                    if let Some(reply) = waiting.lock().remove(&id) {
                        // The caller may have timed out.
                        let _ = reply.send(Some(frame));
                    }
                }
                _ = probe.tick() => {
                    let mut waiting = waiting.lock();
                    // Abandoned calls count towards the timeout of a silent peer.
                    if std::mem::take(&mut has_response) {
                        waiting.retain(|_, reply| !reply.is_closed());
                    }
                    if waiting.is_empty() { watchdog.reset() } else { watchdog.tick()? }
                }
            }
        }
    };
    tokio::select! {
        ended = writing => ended,
        ended = reading => ended,
    }
}

/// Runs `work` while there is no connection, and fails incoming calls at once.
pub(super) async fn reject_calls_during<T>(
    requests: &mut mpsc::Receiver<PendingCall>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            Some(request) = requests.recv() => drop(request),
        }
    }
}

/// Handles requests until the connection closes. A bulk connection also reports progress while a
/// request arrives or is being handled.
pub(super) async fn run_server(
    connection: Connection,
    kind: ConnectionKind,
    calls: Arc<dyn CallHandler>,
) -> StreamError {
    let version = connection.version();
    let from = connection.theirs.node;
    let Connection { mut reader, writer, .. } = connection;
    let writer = Arc::new(Mutex::new(writer));
    let permits = Arc::new(Semaphore::new(CONCURRENT_CALLS_MAX));
    let mut probe = probe_timer();
    loop {
        let (frame, id) = tokio::select! {
            read = reader.next(PAYLOAD_BYTES_MAX) => match read {
                Ok(read) => read,
                Err(error) => return error,
            },
            _ = probe.tick(), if kind == ConnectionKind::Bulk => {
                if reader.take_progress() || permits.available_permits() < CONCURRENT_CALLS_MAX {
                    let (mut writer, report) = (writer.lock().await, Frame::Heard { number: 0 });
                    // The reader detects a broken connection.
                    let _ = write(&mut *writer, version, &report, PROGRESS_STREAM).await;
                }
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return StreamError::Closed;
        };
        let response = calls.call_in_version(from, version, frame);
        let writer = Arc::clone(&writer);
        tokio::spawn(async move {
            let _place = permit;
            let Some(response) = response.await else { return };
            let mut writer = writer.lock().await;
            // The reader detects a broken connection.
            let _ = write(&mut *writer, version, &response, id).await;
        });
    }
}

/// Makes one call as a node that is not in a cluster.
pub(super) async fn call_as_non_member(
    identity: &Identity,
    address: &str,
    frame: Frame,
) -> Result<(Frame, ClusterId), HandshakeError> {
    let nonce = Nonce((identity.draw)());
    let connection = connect_as_non_member(identity, nonce, ConnectionKind::Calls, address).await?;
    let version = connection.version();
    let Connection { mut reader, mut writer, theirs } = connection;
    let exchanged = timeout(HANDSHAKE_TIMEOUT * 4, async {
        write(&mut writer, version, &frame, 1).await?;
        reader.next(PAYLOAD_BYTES_MAX).await
    });
    let exchanged = exchanged.await.unwrap_or(Err(StreamError::TimedOut));
    let unreachable = |error: StreamError| HandshakeError::Unreached {
        address: address.to_owned(),
        reason: error.to_string(),
    };
    Ok((exchanged.map_err(unreachable)?.0, theirs.cluster))
}
