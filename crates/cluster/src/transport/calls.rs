//! Request-response calls: the client and the server side of a call connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::handshake::{self, Connection, ConnectionKind, HANDSHAKE_TIMEOUT, HandshakeError};
use super::stream::{StreamError, write};
use super::{CallHandler, Identity};
use crate::ids::{Incarnation, NodeId};
use crate::wire::{ClusterId, Frame, PAYLOAD_BYTES_MAX};

/// The most requests queued for one peer.
pub(super) const QUEUED_CALLS_MAX: usize = 256;

/// The most requests of one peer that are handled concurrently. Reading pauses at the limit.
const CONCURRENT_CALLS_MAX: usize = 64;

/// How long a connection may be silent while a response is due before it is closed. TCP alone takes
/// minutes to detect a network partition.
pub(super) const LINK_TIMEOUT: Duration = Duration::from_secs(4);

/// How often that timeout is checked.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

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

/// Sends requests and dispatches responses, until the connection closes or times out.
pub(super) async fn run_client(
    connection: Connection,
    requests: &mut mpsc::Receiver<PendingCall>,
) -> StreamError {
    let version = connection.version();
    let Connection { mut reader, mut writer, .. } = connection;
    let mut waiting: HashMap<u32, oneshot::Sender<Option<Frame>>> = HashMap::new();
    let mut last_id = 0_u32;
    let mut probe = tokio::time::interval(PROBE_INTERVAL);
    let mut silent_probes = 0;
    loop {
        tokio::select! {
            request = requests.recv() => {
                let Some(PendingCall { frame, reply }) = request else { return StreamError::Closed };
                if frame.min_version() > version {
                    // The caller may have timed out.
                    let _ = reply.send(None);
                    continue;
                }
                last_id = last_id.wrapping_add(1);
                waiting.insert(last_id, reply);
                let written = timeout(LINK_TIMEOUT, write(&mut writer, version, &frame, last_id)).await;
                if let Err(error) = written.unwrap_or(Err(StreamError::TimedOut)) {
                    return error;
                }
            }
            response = reader.next(PAYLOAD_BYTES_MAX) => match response {
                Ok((frame, id)) => {
                    silent_probes = 0;
                    if let Some(reply) = waiting.remove(&id) {
                        // The caller may have timed out.
                        let _ = reply.send(Some(frame));
                    }
                }
                Err(error) => return error,
            },
            _ = probe.tick() => {
                silent_probes = if waiting.is_empty() { 0 } else { silent_probes + 1 };
                if PROBE_INTERVAL * silent_probes > LINK_TIMEOUT {
                    return StreamError::TimedOut;
                }
                // Drop abandoned calls only while the peer is responsive, so that they still count
                // towards the timeout.
                if silent_probes == 0 {
                    waiting.retain(|_, reply| !reply.is_closed());
                }
            }
        }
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

/// Handles requests until the connection closes.
pub(super) async fn run_server(
    connection: Connection,
    from: NodeId,
    calls: Arc<dyn CallHandler>,
) -> StreamError {
    let version = connection.version();
    let Connection { mut reader, writer, .. } = connection;
    let writer = Arc::new(Mutex::new(writer));
    let permits = Arc::new(Semaphore::new(CONCURRENT_CALLS_MAX));
    loop {
        let (frame, id) = match reader.next(PAYLOAD_BYTES_MAX).await {
            Ok(read) => read,
            Err(error) => return error,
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
    let hello = identity.hello(Incarnation::default(), 0);
    let connection =
        handshake::connect(identity, hello, ConnectionKind::Calls, address, |_| Ok(())).await?;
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
