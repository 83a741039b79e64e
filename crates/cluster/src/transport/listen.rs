//! Answering other nodes that connect.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::handshake::{self, Connection, ConnectionKind, HANDSHAKE_TIMEOUT};
use super::{Transport, calls, frames};
use crate::ids::NodeId;
use crate::wire::Hello;

/// Connections that have not greeted yet, at most. Nodes greet at once.
const PENDING_HANDSHAKES_MAX: usize = 64;

/// How long the loop rests when the system has no descriptor left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// The connection of each class that a node has made last. One that it has made before ends first, so that nothing is read
/// in another order than it was sent in.
pub(super) type Incoming = Vec<((NodeId, ConnectionKind), JoinHandle<()>)>;

/// Accepts until it is aborted or the transport is gone.
pub(super) async fn run(transport: Weak<Transport>, listener: TcpListener) {
    let permits = Arc::new(Semaphore::new(PENDING_HANDSHAKES_MAX));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((socket, _)) => {
                let Some(transport) = transport.upgrade() else { return };
                tokio::spawn(async move {
                    let connection =
                        timeout(HANDSHAKE_TIMEOUT, accept_handshake(&transport, socket)).await;
                    drop(permit);
                    if let Ok(Some((connection, kind))) = connection {
                        serve(&transport, connection, kind);
                    }
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept connections of other nodes");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn accept_handshake(
    transport: &Transport,
    socket: TcpStream,
) -> Option<(Connection, ConnectionKind)> {
    let calls = transport.calls.get();
    if transport.identity.node != NodeId::default() && calls.is_none() {
        // This node does not know yet what it has agreed to: it is called again.
        return None;
    }
    let refuses = |theirs: &Hello| calls.and_then(|calls| calls.refuses(theirs));
    let connection =
        handshake::accept(&transport.identity, transport.hello(), socket, refuses).await;
    connection.inspect_err(|error| debug!(%error, "a greeting failed")).ok().flatten()
}

fn serve_stream(transport: &Transport, from: NodeId, connection: Connection) {
    let (Some(streams), Some(stream)) = (transport.streams.get(), connection.into_stream()) else {
        return;
    };
    if from != NodeId::default() {
        streams.serve(from, stream);
    }
}

fn serve(transport: &Transport, connection: Connection, kind: ConnectionKind) {
    let from = connection.theirs.node;
    if kind == ConnectionKind::Streams {
        return serve_stream(transport, from, connection);
    }
    if let Some(peer) = transport.peers.lock().get(&from) {
        peer.skip_backoff();
    }
    let (calls, frames) = (transport.calls.get().cloned(), transport.frames.get().cloned());
    let mut incoming = transport.incoming.lock();
    incoming.retain(|(_, task)| !task.is_finished());
    let key = (from, kind);
    // Strangers come one by one, and have nothing in common.
    let before = incoming.iter().position(|(other, _)| *other == key && from != NodeId::default());
    let before = before.map(|at| incoming.swap_remove(at).1);
    let task = tokio::spawn(async move {
        if let Some(before) = before {
            before.abort();
            // It has ended, in one way or the other.
            let _ = before.await;
        }
        let ended = match (kind, calls, frames) {
            (ConnectionKind::Calls, Some(calls), _) => {
                calls::run_server(connection, from, calls).await
            }
            (ConnectionKind::Frames, _, Some(frames)) if from != NodeId::default() => {
                frames::receive(connection, from, frames).await
            }
            // Not yet: it calls again.
            _ => return,
        };
        debug!(node = %from, %ended, "a connection of a node has ended");
    });
    incoming.push((key, task));
}
