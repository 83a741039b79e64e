//! Questions and answers: the calling end, and the called one.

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

/// Questions that wait to be written to one node, at most.
pub(super) const QUEUED_CALLS_MAX: usize = 256;

/// Questions of one node that are answered at a time, at most; more are not read meanwhile.
const CONCURRENT_CALLS_MAX: usize = 64;

/// How long nothing comes over a connection on which something should before it is given up: a cut is not noticed
/// otherwise for minutes.
pub(super) const LINK_TIMEOUT: Duration = Duration::from_secs(4);

/// How often that is looked at.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Why there is no answer. The question may have been heard all the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// It is not known where the node is.
    #[error("there is no way to node {0}")]
    NoWay(NodeId),
    /// There is no connection, or it has ended.
    #[error("node {0} is not connected")]
    NotConnected(NodeId),
    /// The answer takes too long.
    #[error("node {0} does not answer")]
    Silent(NodeId),
    /// The protocol version of the connection cannot carry the question, so it was not sent.
    #[error("node {0} speaks an older version of the cluster protocol")]
    OldProtocol(NodeId),
}

/// A question, and where its answer is waited for.
pub(super) struct PendingCall {
    frame: Frame,
    /// Given `None` if the question is too new for the connection.
    tell: oneshot::Sender<Option<Frame>>,
}

/// Asks over a peer's connection.
pub(super) async fn request(
    requests: &mpsc::Sender<PendingCall>,
    node: NodeId,
    frame: Frame,
    within: Duration,
) -> Result<Frame, CallError> {
    let answered = timeout(within, async {
        let (tell, told) = oneshot::channel();
        requests.send(PendingCall { frame, tell }).await.map_err(|_| CallError::NoWay(node))?;
        told.await.map_err(|_| CallError::NotConnected(node))?.ok_or(CallError::OldProtocol(node))
    });
    answered.await.unwrap_or(Err(CallError::Silent(node)))
}

/// Carries questions there and answers back until the connection ends, or nothing comes back over it.
pub(super) async fn run_client(
    connection: Connection,
    requests: &mut mpsc::Receiver<PendingCall>,
) -> StreamError {
    let version = connection.version();
    let Connection { mut reader, mut writer, .. } = connection;
    let mut waiting: HashMap<u32, oneshot::Sender<Option<Frame>>> = HashMap::new();
    let mut last = 0_u32;
    let mut look = tokio::time::interval(PROBE_INTERVAL);
    let mut quiet = 0;
    loop {
        tokio::select! {
            request = requests.recv() => {
                let Some(PendingCall { frame, tell }) = request else { return StreamError::Closed };
                if frame.min_version() > version {
                    // The caller may have given up.
                    let _ = tell.send(None);
                    continue;
                }
                last = last.wrapping_add(1);
                waiting.insert(last, tell);
                let written = timeout(LINK_TIMEOUT, write(&mut writer, version, &frame, last)).await;
                if let Err(error) = written.unwrap_or(Err(StreamError::TimedOut)) {
                    return error;
                }
            }
            answer = reader.next(PAYLOAD_BYTES_MAX) => match answer {
                Ok((frame, number)) => {
                    quiet = 0;
                    if let Some(tell) = waiting.remove(&number) {
                        // Whoever asked may have given up.
                        let _ = tell.send(Some(frame));
                    }
                }
                Err(error) => return error,
            },
            _ = look.tick() => {
                quiet = if waiting.is_empty() { 0 } else { quiet + 1 };
                if PROBE_INTERVAL * quiet > LINK_TIMEOUT {
                    return StreamError::TimedOut;
                }
                // Those who have given up leave nothing behind, but what is asked of a node that is there is answered.
                if quiet == 0 {
                    waiting.retain(|_, tell| !tell.is_closed());
                }
            }
        }
    }
}

/// Drops questions while there is no connection, so that whoever asks is told at once.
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

/// Answers what comes over a connection until it ends.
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
        let (frame, number) = match reader.next(PAYLOAD_BYTES_MAX).await {
            Ok(read) => read,
            Err(error) => return error,
        };
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return StreamError::Closed;
        };
        let answer = calls.call_in_version(from, version, frame);
        let writer = Arc::clone(&writer);
        tokio::spawn(async move {
            let _place = permit;
            let Some(answer) = answer.await else { return };
            let mut writer = writer.lock().await;
            // The reader notices that the connection has ended.
            let _ = write(&mut *writer, version, &answer, number).await;
        });
    }
}

/// Asks a node once, as one that belongs to no cluster.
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
    let unreached = |error: StreamError| HandshakeError::Unreached {
        address: address.to_owned(),
        reason: error.to_string(),
    };
    Ok((exchanged.map_err(unreached)?.0, theirs.cluster))
}
