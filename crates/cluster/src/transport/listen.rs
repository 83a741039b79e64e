//! Accepts inbound peer connections.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::{Instrument as _, Span, debug, error, warn};

use super::handshake::{self, Connection, ConnectionKind, HANDSHAKE_TIMEOUT};
use super::socket::Socket;
use super::{Transport, calls, frames, span};
use crate::ids::NodeId;
use crate::wire::{HandshakeRefusal, Hello};

/// The most concurrent unfinished handshakes. Real peers complete theirs at once.
const PENDING_HANDSHAKES_MAX: usize = 64;

/// The delay after a failed `accept`, such as when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// The latest inbound connection of each node and kind. Its predecessor is closed before it is
/// read, so that frames are never reordered.
pub(super) type Incoming = Vec<((NodeId, ConnectionKind), JoinHandle<()>)>;

/// Accepts connections until the task is aborted or the transport is dropped.
pub(super) async fn run(transport: Weak<Transport>, listener: TcpListener) {
    // Register the socket with the runtime of this task.
    let listener = match listener.into_std().and_then(TcpListener::from_std) {
        Ok(listener) => listener,
        Err(error) => return error!(%error, "cannot listen for peer connections"),
    };
    let permits = Arc::new(Semaphore::new(PENDING_HANDSHAKES_MAX));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((socket, address)) => {
                let Some(transport) = transport.upgrade() else { return };
                tokio::spawn(admit(transport, Socket::Tcp(socket), address, permit));
            }
            Err(error) => {
                warn!(%error, "cannot accept a peer connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Performs the handshake, for which it holds `permit`, and then serves the connection.
pub(super) async fn admit(
    transport: Arc<Transport>,
    socket: Socket,
    address: SocketAddr,
    permit: impl Sized,
) {
    let span = span::inbound(&address);
    let handshake = accept_handshake(&transport, socket).instrument(span.clone());
    let connection = timeout(HANDSHAKE_TIMEOUT, handshake).await;
    drop(permit);
    if let Ok(Some((connection, kind))) = connection {
        let Hello { node, name, .. } = &connection.theirs;
        span::identify(&span, *node, Some(name), kind);
        if kind == ConnectionKind::Introduction {
            return transport.answer_introduction(connection, address.ip()).await;
        }
        serve(&transport, connection, kind, span);
    }
}

async fn accept_handshake(
    transport: &Transport,
    mut socket: Socket,
) -> Option<(Connection, ConnectionKind)> {
    let calls = transport.calls.get();
    // A member must have opened its Raft log. Until then, its peers retry.
    let is_ready = transport.identity.node == NodeId::default() || calls.is_some();
    // Frames are read on the main runtime, whose own IO driver then saves a thread switch per read.
    if transport.identity.wrap.is_none() {
        socket = socket.move_frames_to(&transport.runtime).await.ok()?;
    }
    let is_twin = AtomicBool::new(false);
    // A duplicate soon counts as an older copy too, and must still learn of its twin.
    let stands = |refusal: &HandshakeRefusal| {
        !(is_twin.load(Ordering::Relaxed) && matches!(refusal, HandshakeRefusal::SetBack { .. }))
    };
    let refuses = |theirs: &Hello| calls.and_then(|calls| calls.refuses(theirs)).filter(stands);
    let admits = |theirs: &Hello, kind| match kind {
        ConnectionKind::Control => {
            transport.own_nonces.note_received(theirs.nonce);
            true
        }
        // The response tells a duplicate process where its twin is.
        ConnectionKind::Introduction => {
            is_twin.store(transport.incumbents.shuts_out(theirs), Ordering::Relaxed);
            is_ready
        }
        _ => is_ready && !transport.incumbents.shuts_out(theirs),
    };
    let connection =
        handshake::accept(&transport.identity, transport.hello(), socket, admits, refuses).await;
    connection.inspect_err(|error| debug!(%error, "peer handshake failed")).ok().flatten()
}

fn serve_stream(transport: &Transport, from: NodeId, connection: Connection) {
    let (Some(streams), Some(stream)) = (transport.streams.get(), connection.into_stream()) else {
        return;
    };
    if from != NodeId::default() {
        let _entered = transport.runtime.enter();
        streams.serve(from, stream);
    }
}

fn serve(transport: &Transport, connection: Connection, kind: ConnectionKind, span: Span) {
    let from = connection.theirs.node;
    if kind == ConnectionKind::Streams {
        return serve_stream(transport, from, connection);
    }
    if kind == ConnectionKind::Control {
        if let (Some(handler), Some(stream)) = (transport.control.get(), connection.into_stream()) {
            let _entered = transport.runtime.enter();
            handler.serve(from, stream);
        }
        return;
    }
    if let Some(peer) = transport.peers.lock().get(&from) {
        peer.skip_backoff();
    }
    let calls = transport.calls.get().cloned();
    let frames = transport.frames.get().cloned();
    let mut incoming = transport.incoming.lock();
    if transport.is_shut_down.load(Ordering::SeqCst) {
        return;
    }
    incoming.retain(|(_, task)| !task.is_finished());
    let key = (from, kind);
    // Non-members all have id 0, so they must not replace each other's connections.
    let previous =
        incoming.iter().position(|(other, _)| *other == key && from != NodeId::default());
    let previous = previous.map(|at| incoming.swap_remove(at).1);
    let is_frames = kind == ConnectionKind::Frames;
    let runtime = if is_frames { &transport.runtime } else { transport.call_runtime() };
    let incumbents = Arc::clone(&transport.incumbents);
    let call_runtime = transport.call_runtime().clone();
    let task = runtime.spawn(async move {
        if let Some(previous) = previous {
            previous.abort();
            // Wait until the old task has stopped; its result does not matter.
            let _ = previous.await;
        }
        let ended = match (kind, calls, frames) {
            (ConnectionKind::Calls | ConnectionKind::Bulk, Some(calls), _) => {
                calls::run_server(connection, kind, calls).await
            }
            (ConnectionKind::Frames, _, Some(frames)) if from != NodeId::default() => {
                let tenure = incumbents.enter(&connection.theirs);
                frames::receive(connection, frames, &call_runtime, move || tenure.renew()).await
            }
            // There is no handler yet. The peer will retry.
            _ => return,
        };
        span.in_scope(|| debug!(node = %from, %ended, "inbound peer connection closed"));
    });
    incoming.push((key, task));
}
