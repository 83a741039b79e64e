//! Drives one client session over one socket. This is on the hot path.
//!
//! Only this task reads and writes the socket. Each poll reads the available bytes, passes them to
//! the session, lets the session take deliveries from ready queues, and writes its output. When
//! neither side makes progress, the task waits for input, write space, a wakeup from the node or a
//! deadline.
//!
//! An idle connection holds no buffer: reads use a thread-local buffer, and only unprocessed input
//! is kept.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll};
use std::thread;
use std::time::Duration;

use leveret_engine::Timestamp;
use leveret_engine::view::{BoxFuture, TlsView};
use leveret_frontend::ConnectionEnd;
use leveret_frontend::contract::Protocol;
use leveret_frontend::limits::BUFFERED_INPUT_WAIT_MS;
use leveret_node::{ClientSession, Endpoints, Node, OutputState};
use leveret_protocol::connection::Connection;
use tokio::io::ReadBuf;
use tokio::time::timeout;
use tracing::{Span, error, warn};

use crate::clock::Clock;
use crate::net::connection_log::{self, SpanFields, log_end, log_open};
use crate::net::cork::Cork;
use crate::net::deadline::Deadline;
use crate::net::handshake_memory::{self, HandshakeCharge};
use crate::net::port_sharing::{self, Arrival, Detection, SecondaryProtocol};
use crate::net::send_timer::SendTimer;
use crate::net::spool::{PROBE_BYTES, READ_BYTES, Spool};
use crate::net::tls::TlsInfo;
use crate::net::workers;

pub use crate::net::transport::Transport;

/// The maximum bytes per read. A busy loopback socket has about this much ready, and a larger read
/// would not fit in the L2 cache.
const READ_SIZE: usize = 256 * 1024;

/// The minimum space for a read after an incomplete frame. The thread's buffer grows if there is
/// less, which happens with frames larger than [`READ_SIZE`].
const READ_ROOM: usize = 16 * 1024;

/// The rounds of read, process and write, and the milliseconds, after which a poll yields.
const ROUNDS: usize = 4;
const POLL_MS_MAX: u64 = 2;

/// A client that acknowledges this many messages in one read is busy and likely to send more.
const BUSY_ACKS: u64 = 128;

/// How often a busy client's socket is polled before the task sleeps: about 30 µs in total. That is
/// less than a sleep and wakeup on some machines, and under 1 µs per acknowledged message.
const SPIN_READS: usize = 20;

/// The time limit for that polling in milliseconds, in case the thread is preempted. Other
/// connections are waiting for this thread.
const SPIN_MS_MAX: u64 = 1;

/// How long a closed connection may take to read its remaining output, in milliseconds. This equals
/// RabbitMQ's silent close delay.
const LINGER_MS: u64 = 3000;

/// How often the remaining input of a vanished client asks for its next turn.
const FINISH_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum number of slices per vectored write.
const SLICES: usize = 64;

/// The logged reason for dropping a connection with stale deliveries.
const STALE_OUTPUT_TEXT: &str =
    "this node was out of its cluster, and its unsent deliveries may have gone to other consumers";

/// The text for the clients of a plugin that is disabled.
pub(crate) const DISABLED_TEXT: &str = "the protocol's plugin was disabled";

thread_local! {
    static READ_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The endpoints of an accepted stream.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The client's address.
    pub remote: SocketAddr,
    /// The broker's address.
    pub local: SocketAddr,
    /// The TLS session details, or `None` for a plain stream.
    pub tls: Option<TlsInfo>,
}

/// State shared by all connections.
pub struct Context {
    /// The broker.
    pub node: Arc<Node>,
    /// The process clock.
    pub clock: Arc<Clock>,
}

/// Serves an AMQP 0-9-1 client until its connection ends.
pub async fn serve<S: Transport>(stream: S, peer: Peer, context: Arc<Context>) {
    serve_protocol::<Connection, S>(stream, peer, context).await;
}

/// Serves a client that speaks protocol `P` until its connection ends.
pub async fn serve_protocol<P: Protocol, S: Transport>(
    stream: S,
    peer: Peer,
    context: Arc<Context>,
) {
    serve_host::<P, S>(stream, peer, context, None).await;
}

/// Like [`serve_protocol`], but hands the connection over if its first bytes select a secondary
/// protocol.
pub(crate) async fn serve_host<P: Protocol, S: Transport>(
    stream: S,
    peer: Peer,
    context: Arc<Context>,
    secondaries: Option<Arc<[SecondaryProtocol]>>,
) {
    let span = connection_log::span(&peer);
    let at = context.clock.now();
    let mut task = Task::<P, S>::open(stream, &peer, &context, &span, at);
    task.secondaries = secondaries;
    let end = task.run(&peer, &span).await;
    let (End::Secondary(index), Some(secondaries)) = (&end, task.secondaries.take()) else {
        task.finish(&end, &span).await;
        return span.in_scope(|| log_end(&peer, task.session.protocol(), &end));
    };
    task.session.withdraw();
    drop(task.timer);
    let stream = Box::new(task.stream);
    let input = task.pending;
    (secondaries[*index].serve)(Arrival { stream, input, peer, context, at }).await;
}

/// Like [`serve_protocol`]. `configure` gives the protocol its own settings before any input.
/// The session opens at once, so the future must be run. No login succeeds once `is_retired`.
pub(crate) fn serve_arrival<P: Protocol + Send + 'static>(
    Arrival { stream, input, peer, context, at }: Arrival,
    is_retired: Option<Arc<AtomicBool>>,
    configure: impl FnOnce(&mut P) + Send + 'static,
) -> BoxFuture<'static, ()> {
    // An idle connection keeps the whole future, so that holds neither the arguments nor `finish`.
    let span = connection_log::span(&peer);
    let mut task = Task::open(stream, &peer, &context, &span, at);
    configure(task.session.protocol_mut());
    task.is_retired = is_retired;
    (task.has_pending_frames, task.pending) = (!input.is_empty(), input);
    Box::pin(async move {
        let end = task.run(&peer, &span).await;
        Box::pin(task.finish(&end, &span)).await;
        span.in_scope(|| log_end(&peer, task.session.protocol(), &end));
    })
}

/// The reason why the task ended.
pub(super) enum End {
    /// The session closed, and its output was written or timed out.
    Closed,
    /// The client closed the socket.
    Eof,
    /// A read or write failed.
    Io(io::Error),
    /// The client made no progress within the send timeout.
    SendTimeout,
    /// The session panicked.
    Panicked,
    /// The client speaks the secondary protocol with this index. Its input is pending.
    Secondary(usize),
}

/// The state of a connection that has not been open yet.
#[derive(Default)]
struct Handshake {
    span_fields: SpanFields,
    charge: HandshakeCharge,
}

struct Task<P: Protocol, S> {
    stream: S,
    session: ClientSession<P>,
    node: Arc<Node>,
    clock: Arc<Clock>,
    /// Input that the session has not consumed: an incomplete frame, or frames held back by
    /// backpressure.
    pending: Vec<u8>,
    /// Whether `pending` may contain complete frames.
    has_pending_frames: bool,
    /// Whether the transport may still hold written bytes in a buffer of its own, as TLS does.
    unflushed: bool,
    cork: Cork,
    /// `Some` from when the client leaves output unread until it has read all.
    spool: Option<Box<Spool>>,
    send_timer: SendTimer,
    timer: Deadline,
    /// The deadline for writing the remaining output once the session is closed.
    lingers_until: Option<Timestamp>,
    /// `None` once the connection is open.
    handshake: Option<Handshake>,
    /// Whether the listener's plugin was disabled.
    is_retired: Option<Arc<AtomicBool>>,
    /// Whether the last read acknowledged at least [`BUSY_ACKS`] messages.
    busy: bool,
    /// The protocols that the client may turn out to speak. `None` once it is known not to.
    secondaries: Option<Arc<[SecondaryProtocol]>>,
}

impl<P: Protocol, S: Transport> Task<P, S> {
    /// Opens the session of a client that has connected at the time `at`.
    fn open(stream: S, peer: &Peer, context: &Context, span: &Span, at: Timestamp) -> Self {
        let (client, endpoints) = peer.describe();
        let session = span.in_scope(|| context.node.open_session::<P>(client, endpoints, at));
        Self {
            stream,
            send_timer: SendTimer::new(session.send_timeout_ms()),
            session,
            node: Arc::clone(&context.node),
            clock: Arc::clone(&context.clock),
            pending: Vec::new(),
            has_pending_frames: false,
            unflushed: false,
            cork: Cork::default(),
            spool: None,
            timer: Deadline::default(),
            lingers_until: None,
            handshake: Some(Handshake::default()),
            is_retired: None,
            busy: false,
            secondaries: None,
        }
    }

    /// Serves the client until the connection ends.
    fn run(&mut self, peer: &Peer, span: &Span) -> impl Future<Output = End> {
        poll_fn(move |cx| {
            // Entered once per poll, however many messages the poll handles.
            let _entered = span.enter();
            // A panic closes only this connection.
            catch_unwind(AssertUnwindSafe(|| self.poll(peer, span, cx)))
                .unwrap_or(Poll::Ready(End::Panicked))
        })
    }

    /// Handles the input that a vanished client has left, and releases the session's resources.
    async fn finish(&mut self, end: &End, span: &Span) {
        if matches!(end, End::Eof | End::Io(_)) {
            let mut waits_since = self.clock.now();
            while self.clock.now().since(waits_since) < BUFFERED_INPUT_WAIT_MS {
                let pending_bytes = self.pending.len();
                let finish = poll_fn(|cx| {
                    let _entered = span.enter();
                    let finish = || self.finish_input(cx);
                    let is_done = catch_unwind(AssertUnwindSafe(finish)).unwrap_or(true);
                    if is_done { Poll::Ready(()) } else { Poll::Pending }
                });
                if timeout(FINISH_INTERVAL, finish).await.is_ok() {
                    break;
                }
                if self.session.awaits_room() || self.pending.len() < pending_bytes {
                    waits_since = self.clock.now();
                }
            }
        }
        let _entered = span.enter();
        let now = self.clock.now();
        if catch_unwind(AssertUnwindSafe(|| self.session.disconnect(now))).is_err() {
            error!("panic while releasing the resources of a connection");
        }
    }

    /// Passes the input that has been read to the session, as far as it accepts it. Returns `false`
    /// while some of it waits for the broker.
    fn finish_input(&mut self, cx: &task::Context<'_>) -> bool {
        let now = self.clock.now();
        loop {
            let is_done = self.session.finish_input(now, cx.waker());
            if !self.has_pending_frames {
                return is_done;
            }
            // Asked first, because another thread can end the throttling at any time.
            if self.session.is_throttled(now) {
                return false;
            }
            if !self.session.wants_read(now) {
                return is_done;
            }
            self.receive_pending(now);
        }
    }

    fn poll(&mut self, peer: &Peer, span: &Span, cx: &mut task::Context<'_>) -> Poll<End> {
        let mut began_at = None;
        for _ in 0..ROUNDS {
            if let Some(end) = self.refusal() {
                return Poll::Ready(end);
            }
            let now = self.clock.now();
            if now.since(*began_at.get_or_insert(now)) > POLL_MS_MAX {
                break;
            }
            if self.stream.has_ended() {
                self.session.note_client_left(now);
            }
            let could_read = self.can_read(now);
            let received = match self.receive(cx, now) {
                Ok(received) => received,
                Err(end) => {
                    // A client that has only closed its sending side still reads.
                    _ = self.cork.is_holding().then(|| self.send(cx, now));
                    return Poll::Ready(end);
                }
            };
            self.update_span(span);
            self.session.run(now, cx.waker());
            if !self.pending.is_empty() && self.session.take_close_notice() {
                self.has_pending_frames = true;
            }
            self.update_span(span);
            if !self.is_corked(cx)
                && let Err(end) = self.send(cx, now)
            {
                return Poll::Ready(end);
            }
            if self.handshake.is_some()
                && let Err(end) = self.review_handshake(peer)
            {
                return Poll::Ready(end);
            }
            if self.session.is_closed() && self.poll_close(cx, now) {
                return Poll::Ready(End::Closed);
            }
            // The node or the write may have lifted backpressure.
            let has_input = (received && (self.busy || !self.stream.is_drained()))
                || (self.has_pending_frames && self.session.wants_read(now))
                || (!could_read && self.can_read(now));
            if !has_input && !self.session.has_work() && !self.poll_deadline(cx) {
                self.session.note_idle(could_read && !self.has_pending_frames, now);
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Counts the memory of the handshake, or ends it if the connection has opened.
    #[inline(never)]
    fn review_handshake(&mut self, peer: &Peer) -> Result<(), End> {
        let protocol = self.session.protocol();
        if self.session.is_open() {
            // The plugin may have been disabled during this round.
            if let Some(end) = self.refusal() {
                return Err(end);
            }
            self.handshake = None;
            log_open(peer, protocol, self.session.protocol_name());
        } else if let Some(handshake) = &mut self.handshake {
            let input_bytes = self.pending.len() + protocol.incomplete_input().buffered;
            if let Err(error) = handshake.charge.grow_to(input_bytes + protocol.handshake_bytes()) {
                // The rest of its input must not complete the login.
                self.has_pending_frames = false;
                return Err(End::Io(error));
            }
        }
        Ok(())
    }

    /// Ends a handshake whose plugin is disabled. The node closes the clients that have logged in.
    #[inline]
    fn refusal(&self) -> Option<End> {
        let is_refused = self.handshake.is_some()
            && self.is_retired.as_ref().is_some_and(|flag| flag.load(Ordering::Acquire));
        is_refused.then(|| End::Io(io::Error::other(DISABLED_TEXT)))
    }

    #[inline]
    fn can_read(&self, now: Timestamp) -> bool {
        self.session.wants_read(now) && self.session.read_limit() > 0
    }

    /// Adds the user and vhost to the log span as the handshake reveals them.
    #[inline]
    fn update_span(&mut self, span: &Span) {
        if let Some(handshake) = &mut self.handshake {
            handshake.span_fields.update(span, self.session.protocol());
        }
    }

    /// Shuts the transport of a closed session down once the output is written. Returns whether
    /// that is done, or the client has run out of time. The first call starts the linger time.
    fn poll_close(&mut self, cx: &mut task::Context<'_>, now: Timestamp) -> bool {
        // The shutdown fails if the peer is already gone, which is harmless.
        let is_shut_down = self.session.output().is_empty()
            && Pin::new(&mut self.stream).poll_shutdown(cx).is_ready();
        // Lingering for a dead client would only delay the requeue of its messages.
        is_shut_down
            || matches!(self.session.end(), ConnectionEnd::HeartbeatTimeout { .. })
            || now >= *self.lingers_until.get_or_insert_with(|| now.plus(LINGER_MS))
    }

    /// Passes buffered input or one read to the session. Returns whether it made progress.
    fn receive(&mut self, cx: &mut task::Context<'_>, now: Timestamp) -> Result<bool, End> {
        if !self.session.wants_read(now) {
            return Ok(false);
        }
        if self.has_pending_frames {
            let used = self.receive_pending(now);
            if used > 0 || self.has_pending_frames {
                return Ok(used > 0);
            }
        }
        READ_BUFFER.with_borrow_mut(|buffer| self.read_into(buffer, cx, now))
    }

    /// Passes the pending input to the session, and returns how many bytes it has used.
    #[inline]
    fn receive_pending(&mut self, now: Timestamp) -> usize {
        let used = self.session.receive(&self.pending, now);
        self.pending.drain(..used);
        if self.pending.is_empty() {
            self.pending = Vec::new();
        }
        self.has_pending_frames =
            !self.pending.is_empty() && (used > 0 || !self.session.wants_read(now));
        used
    }

    fn read_into(
        &mut self,
        buffer: &mut Vec<u8>,
        cx: &mut task::Context<'_>,
        now: Timestamp,
    ) -> Result<bool, End> {
        let limit = match self.handshake {
            Some(_) => self.session.read_limit().min(handshake_memory::READ_BYTES_MAX),
            None => self.session.read_limit(),
        };
        if limit == 0 {
            return Ok(false);
        }
        let pending = self.pending.len();
        if buffer.len() < READ_SIZE.max(pending + READ_ROOM) {
            buffer.resize(READ_SIZE.max(2 * pending + READ_ROOM), 0);
        }
        let (head, room) = buffer.split_at_mut(pending);
        let limit = limit.min(room.len());
        let room = &mut room[..limit];
        head.copy_from_slice(&self.pending);
        let mut read = ReadBuf::new(room);
        let n = match Pin::new(&mut self.stream).poll_read(cx, &mut read) {
            Poll::Ready(Ok(())) => read.filled().len(),
            Poll::Ready(Err(error)) => return Err(End::Io(error)),
            Poll::Pending => match self.spin_read(room, now) {
                Some(n) => n,
                None => return Ok(false),
            },
        };
        if n == 0 {
            return Err(End::Eof);
        }
        let input = buffer.get(..pending + n).unwrap_or_default();
        if self.secondaries.is_some() && self.withholds(input)? {
            return Ok(true);
        }
        let acked = self.session.acked();
        let used = self.session.receive(input, now);
        self.busy = self.session.acked() - acked >= BUSY_ACKS;
        self.pending.clear();
        self.pending.extend_from_slice(input.get(used..).unwrap_or_default());
        if self.pending.is_empty() {
            self.pending = Vec::new();
        }
        // The session may have stopped midway even though it accepts input again.
        self.has_pending_frames = !self.pending.is_empty();
        Ok(true)
    }

    /// Examines the first bytes of the connection. Returns whether they are kept from the session
    /// until more arrive.
    #[inline(never)]
    fn withholds(&mut self, input: &[u8]) -> Result<bool, End> {
        let result =
            match port_sharing::detect(self.secondaries.as_deref().unwrap_or_default(), input) {
                Detection::Host => {
                    self.secondaries = None;
                    return Ok(false);
                }
                Detection::PerhapsHost => return Ok(false),
                Detection::PerhapsSecondary => Ok(true),
                Detection::Secondary(index) => Err(End::Secondary(index)),
            };
        (self.pending, self.has_pending_frames) = (input.to_vec(), false);
        result
    }

    /// Briefly spins for a busy client's next input. If the task slept whenever it was slightly
    /// ahead of the client, the two would soon alternate instead of running in parallel.
    fn spin_read(&mut self, room: &mut [u8], now: Timestamp) -> Option<usize> {
        if !self.busy || self.session.has_work() || !self.session.output().is_empty() {
            return None;
        }
        self.busy = false;
        if workers::has_waiting_tasks() {
            return None;
        }
        for _ in 0..SPIN_READS {
            let read = self.stream.look(room);
            if read.is_some() || self.clock.now().since(now) > SPIN_MS_MAX {
                return read;
            }
            // The client may be waiting for this core.
            thread::yield_now();
        }
        None
    }

    /// Returns whether the output waits for the turns of other connections to add to it.
    #[inline]
    fn is_corked(&mut self, cx: &task::Context<'_>) -> bool {
        // A full socket must be probed on time.
        self.send_timer.deadline().is_none()
            && self.spool.is_none()
            && !self.session.is_closed()
            && self.cork.holds(
                self.session.output().len(),
                || workers::join_pass(cx.waker()),
                workers::is_running,
            )
    }

    /// Writes output and checks the send timeout.
    fn send(&mut self, cx: &mut task::Context<'_>, now: Timestamp) -> Result<(), End> {
        // Read the clock again, because the process may have been paused since `now`.
        match self.session.output_state(|| self.clock.now()) {
            OutputState::Writable => {}
            OutputState::Held => {
                self.spool_if_due(now);
                self.send_timer.stop();
                return Ok(());
            }
            OutputState::Stale => return Err(End::Io(io::Error::other(STALE_OUTPUT_TEXT))),
        }
        let probe = self.send_timer.deadline().is_some_and(|at| at <= now);
        let wrote = self.write(cx, probe).map_err(End::Io)?;
        if wrote {
            self.session.note_output(now);
        }
        let out = self.session.output();
        self.spool.take_if(|spool| spool.is_done(out, now));
        if self.spool.is_some() || !out.is_empty() || out.holds_memory() {
            self.spool_if_due(now);
        }
        if self.session.output().is_empty() && !self.unflushed {
            self.send_timer.stop();
            return Ok(());
        }
        let restart = wrote || self.session.waits_for_broker(now);
        if self.send_timer.on_full_socket(now, restart, self.session.n_settles()) {
            return Err(End::SendTimeout);
        }
        Ok(())
    }

    /// Counts the unwritten output, and moves it to a file if others need its memory.
    #[inline(never)]
    fn spool_if_due(&mut self, now: Timestamp) {
        self.session.note_unwritten(now);
        let spool = self.spool.get_or_insert_default();
        let has_waiting =
            !self.session.output().holds_memory() && self.session.has_proxied_deliveries();
        if spool.is_due(self.session.output(), self.node.memory(), has_waiting, now)
            && let Some(directory) = self.node.resources().spool_directory()
        {
            let stored: io::Result<()> = workers::run_blocking(|| {
                loop {
                    self.stream.before_release(self.session.output());
                    spool.store(self.session.output(), directory, now)?;
                    if !self.session.deliver_for_disk(self.clock.now()) {
                        return Ok(());
                    }
                }
            });
            if let Err(error) = stored {
                warn!(%error, "cannot move unread output to disk; it stays in the memory budget");
            }
            self.session.note_output(now);
        }
    }

    /// Writes as much output as the socket accepts; with `probe`, even if it is not reported as
    /// writable. Returns whether anything was written.
    fn write(&mut self, cx: &mut task::Context<'_>, probe: bool) -> io::Result<bool> {
        // A flush does not tell whether it has made progress.
        let mut wrote = self.unflushed && self.stream.write_now(&[]).is_some();
        loop {
            if self.unflushed {
                self.unflushed = Pin::new(&mut self.stream).poll_flush(cx)?.is_pending();
            }
            let out = self.session.output();
            // TLS would take more into its buffer, which the memory budget does not count.
            if out.is_empty() || self.unflushed {
                return Ok(wrote);
            }
            let spooled;
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = if let Some(spool) = &self.spool
                && out.released_len() > 0
            {
                spooled = spool.read(out, if wrote { READ_BYTES } else { PROBE_BYTES })?;
                slices[0] = IoSlice::new(&spooled);
                1
            } else {
                out.chunks(&mut slices)
            };
            let slices = slices.get(..count).unwrap_or_default();
            let written = match Pin::new(&mut self.stream).poll_write_vectored(cx, slices)? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(n) => Some(n),
                Poll::Pending if probe => self.stream.write_now(slices),
                Poll::Pending => None,
            };
            let Some(n) = written else { return Ok(wrote) };
            out.advance(n);
            (wrote, self.unflushed) = (true, true);
        }
    }

    /// Arms the timer for the next deadline. Returns whether the deadline has passed.
    fn poll_deadline(&mut self, cx: &mut task::Context<'_>) -> bool {
        let spool = self.spool.as_ref().and_then(|spool| spool.deadline());
        let output = Timestamp::earliest(self.send_timer.deadline(), spool);
        let session = Timestamp::earliest(self.session.next_deadline(), self.lingers_until);
        let Some(deadline) = Timestamp::earliest(session, output) else { return false };
        self.timer.poll(deadline, &self.clock, cx)
    }
}

impl Peer {
    /// Converts the endpoints to the forms used by the protocol and the management API.
    fn describe(&self) -> (leveret_frontend::Peer, Endpoints) {
        let login = self.tls.as_ref().and_then(|tls| tls.login.as_deref());
        let peer = leveret_frontend::Peer {
            address: Arc::from(self.remote.to_string()),
            loopback: self.remote.ip().is_loopback(),
            certificate_name: login.map(Arc::from),
            known: None,
        };
        let tls = self.tls.as_ref().map(|tls| Arc::new(tls.view()));
        (peer, Endpoints { local: Arc::from(self.local.to_string()), tls })
    }
}

impl TlsInfo {
    fn view(&self) -> TlsView {
        let certificate = self.certificate.as_ref();
        TlsView {
            protocol: Arc::from(self.protocol.unwrap_or_default()),
            cipher: Arc::from(self.cipher.as_deref().unwrap_or_default()),
            peer_cert_subject: certificate
                .map(|certificate| Arc::from(certificate.subject.as_str())),
            peer_cert_issuer: certificate.map(|certificate| Arc::from(certificate.issuer.as_str())),
            peer_cert_validity: certificate
                .map(|certificate| Arc::from(certificate.validity.as_str())),
        }
    }
}

#[cfg(test)]
mod tests;
