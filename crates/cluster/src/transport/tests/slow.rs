//! Connections over a slow connection in virtual time, and the separation of calls from other work.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use tracing::Span;

use super::*;
use crate::transport::handshake::Connection;
use crate::transport::outbox::Outbox;
use crate::transport::read_lag::BUSY_MAX;
use crate::transport::stream::{FrameReader, Reader, StreamError};
use crate::transport::watchdog::SILENCE_MAX;

/// The connection carries this much per [`STEP`], about 1 Mbit/s.
const STEP_BYTES: usize = 12 << 10;
const STEP: Duration = Duration::from_millis(100);

/// The socket buffer and a large frame. Each takes several times [`SILENCE_MAX`] to pass.
const BUFFER_BYTES: usize = 2 << 20;
const LARGE_BYTES: usize = 4 << 20;

const LONG: Duration = Duration::from_secs(600);

fn large_frame() -> Frame {
    Frame::Agreement(vec![0; LARGE_BYTES].into())
}

/// Returns the dialling and the accepting end of a slow connection that stalls after `bytes_max`.
fn slow_path(bytes_max: usize) -> (Connection, Connection) {
    let (near_writer, mut buffered) = tokio::io::duplex(BUFFER_BYTES);
    let (mut arrived, far_reader) = tokio::io::duplex(STEP_BYTES);
    let (far_writer, near_reader) = tokio::io::duplex(STEP_BYTES);
    tokio::spawn(async move {
        let (mut piece, mut passed) = (vec![0; STEP_BYTES], 0);
        while passed < bytes_max {
            let n = buffered.read(&mut piece).await.unwrap();
            sleep(STEP).await;
            if n == 0 || arrived.write_all(&piece[..n]).await.is_err() {
                return;
            }
            passed += n;
        }
        std::future::pending::<()>().await;
    });
    let end = |reader, writer, peer| {
        let mut reader = FrameReader::new(Box::new(reader) as Reader);
        reader.version = VERSION_MAX;
        let theirs = identity(peer).hello(Incarnation(1), LOG);
        Connection { reader, writer: Box::new(writer), theirs }
    };
    (end(near_reader, near_writer, 2), end(far_reader, far_writer, 1))
}

/// Answers every call after a delay that exceeds the connection timeout.
struct SlowHandler;

impl CallHandler for SlowHandler {
    fn refuses(&self, _: &Hello) -> Option<HandshakeRefusal> {
        None
    }

    fn call(&self, _: NodeId, _: Frame) -> BoxFuture<Option<Frame>> {
        Box::pin(async {
            sleep(3 * SILENCE_MAX).await;
            Some(numbered_frame(1))
        })
    }
}

async fn bulk_call(bytes_max: usize) -> Result<Frame, CallError> {
    let (near, far) = slow_path(bytes_max);
    let (requests, mut receiver) = mpsc::channel(1);
    tokio::spawn(calls::run_server(far, ConnectionKind::Bulk, Arc::new(SlowHandler)));
    tokio::spawn(async move { calls::run_client(near, None, &mut receiver).await });
    calls::request(&requests, NodeId(2), large_frame(), LONG).await
}

#[tokio::test(start_paused = true)]
async fn bulk_call_survives_a_slow_connection_and_fails_on_a_stalled_one() {
    assert_eq!(bulk_call(usize::MAX).await, Ok(numbered_frame(1)));
    assert_eq!(bulk_call(LARGE_BYTES / 2).await, Err(CallError::NotConnected(NodeId(2))));
}

async fn send_large_frame(bytes_max: usize) -> Result<Event, StreamError> {
    let (near, far) = slow_path(bytes_max);
    let (outbox, (mailbox, mut events)) = (Outbox::default(), Mailbox::new());
    outbox.open(VERSION_MAX, Span::none());
    outbox.send([large_frame()]);
    let handler = Arc::new(crate::renamed::frames::Adapter(mailbox));
    tokio::spawn(async move { frames::receive(far, handler, &Handle::current(), || ()).await });
    let lags = Lags::default();
    tokio::select! {
        Err(ended) = frames::send(near, &outbox, &lags) => Err(ended),
        event = timeout(LONG, events.recv()) => Ok(event.unwrap().unwrap()),
    }
}

#[tokio::test(start_paused = true)]
async fn frame_connection_survives_a_slow_connection_and_closes_on_a_stalled_one() {
    assert_eq!(send_large_frame(usize::MAX).await.unwrap(), Event::Frame(NodeId(1), large_frame()));
    let stalled = send_large_frame(LARGE_BYTES / 2).await;
    assert!(matches!(stalled, Err(StreamError::TimedOut)), "{stalled:?}");
}

#[tokio::test(start_paused = true)]
async fn optional_frame_is_left_out_for_an_older_peer() {
    for (version, n_frames) in [(6, 0), (7, 1)] {
        let (near, _far) = slow_path(usize::MAX);
        let outbox = Outbox::default();
        outbox.open(version, Span::none());
        outbox.send([crate::wire::calls::ProxyCall::ClaimHugeTurn { number: None }]);
        outbox.set_idle(near.writer, Vec::new());
        assert_eq!(outbox.take_due().map_or(0, |batch| batch.frames.len()), n_frames);
    }
}

#[tokio::test(start_paused = true)]
async fn frames_are_late_while_a_large_one_passes() {
    let (near, far) = slow_path(usize::MAX);
    let outbox = Outbox::default();
    outbox.open(VERSION_MAX, Span::none());
    let lags = Arc::new(Lags::default());
    let handler = Arc::clone(&lags);
    tokio::spawn(async move { frames::receive(far, handler, &Handle::current(), || ()).await });
    let mut sender = Box::pin(frames::send(near, &outbox, &*lags));
    assert!(timeout(Duration::from_millis(3_500), &mut sender).await.is_err());
    assert_eq!(outbox.timing(), Some(LinkTiming { round_trip: STEP, lateness: Duration::ZERO }));

    outbox.send([large_frame()]);
    assert!(timeout(Duration::from_secs(10), &mut sender).await.is_err());
    let timing = outbox.timing().unwrap();
    assert!(timing.round_trip == STEP && timing.lateness >= Duration::from_secs(9), "{timing:?}");

    outbox.close();
    assert_eq!(outbox.timing(), None);
}

/// Records the longest lags that are reported, in milliseconds, and a peer that is slow to start.
#[derive(Default)]
struct Lags {
    own_ms: AtomicU64,
    peer_ms: AtomicU64,
    starting: tokio::sync::Notify,
}

impl PeerFrameHandler for Lags {
    fn take_for(&self, _: &Waker, _: &dyn Fn(NodeId) -> bool) -> Vec<(NodeId, PeerFrame)> {
        Vec::new()
    }

    fn frame(&self, _: NodeId, _: PeerFrame) {}

    fn silent(&self, _: NodeId) {}

    fn is_starting(&self, node: NodeId, asked_at: Timestamp) {
        assert_eq!((node, asked_at), (NodeId(2), Timestamp(NOW)));
        self.starting.notify_one();
    }

    fn up(&self, _: NodeId, _: Incarnation) {}

    fn down(&self, _: NodeId) {}

    fn reads_late(&self, _: NodeId, lag_ms: u64) {
        self.own_ms.fetch_max(lag_ms, Ordering::Relaxed);
    }

    fn is_read_late(&self, _: NodeId, lag_ms: u64) {
        self.peer_ms.fetch_max(lag_ms, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_that_exchanges_no_frames_yet_is_reported_as_starting() {
    let [running, starting] = [1, 2].map(|node| Transport::new(identity(node)));
    let listener = listen("127.0.0.1:0").await;
    let address = listener.local_addr().unwrap().to_string();
    starting.listen(listener);
    starting.set_call_handler(Arc::new(Echo));
    running.set_call_handler(Arc::new(Echo));
    let lags = Arc::new(Lags::default());
    running.start_peer_frames(Incarnation(10), Arc::clone(&lags) as _);
    running.add_peer(NodeId(2), &address);
    timeout(TIMEOUT, lags.starting.notified()).await.expect("no report arrived");
}

#[tokio::test(start_paused = true)]
async fn path_check_fails_only_if_large_packets_vanish() {
    for (bytes_max, passes) in [(usize::MAX, true), (0, false)] {
        let (mut near, far) = slow_path(bytes_max);
        let runtime = Handle::current();
        let checked = tokio::select! {
            checked = path_check::check(&mut near) => checked,
            ended = frames::receive(far, Arc::new(Lags::default()), &runtime, || ()) => Err(ended),
        };
        assert_eq!(checked.is_ok(), passes);
    }
}

#[tokio::test(start_paused = true)]
async fn frame_connection_survives_a_busy_receiver_and_closes_on_a_hung_one() {
    for (version, knows_lag) in [(VERSION_MAX, true), (5, false)] {
        let (mut near, mut far) = slow_path(usize::MAX);
        (near.reader.version, far.reader.version) = (version, version);
        let (outbox, lags) = (Outbox::default(), Arc::new(Lags::default()));
        outbox.open(version, Span::none());
        let runtime = Handle::current();
        let mut receiver = Box::pin(frames::receive(far, Arc::clone(&lags) as _, &runtime, || ()));
        let mut sender = Box::pin(frames::send(near, &outbox, &*lags));
        let both = async { tokio::join!(&mut receiver, &mut sender) };
        assert!(timeout(2 * SILENCE_MAX, both).await.is_err());
        assert_eq!(lags.own_ms.load(Ordering::Relaxed), 0);

        // The receiver's task is not polled, as when it waits for a lock or for its thread.
        assert!(timeout(2 * SILENCE_MAX, &mut sender).await.is_err(), "the connection is closed");
        assert!(lags.own_ms.load(Ordering::Relaxed) >= 6_000);
        assert_eq!(lags.peer_ms.load(Ordering::Relaxed) >= 6_000, knows_lag);
        let hung = timeout(BUSY_MAX, &mut sender).await;
        assert!(matches!(hung, Ok(Err(StreamError::TimedOut))), "{hung:?}");
    }
}

/// Queues a frame when its connection is up, and returns only once the test lets it.
struct SlowToConnect {
    mailbox: Arc<Mailbox>,
    may_return: Mutex<std::sync::mpsc::Receiver<()>>,
}

impl FrameHandler for SlowToConnect {
    fn take(&self, waker: &Waker) -> Vec<(NodeId, Frame)> {
        self.mailbox.take(waker)
    }

    fn frame(&self, _: NodeId, _: Frame) {}

    fn silent(&self, _: NodeId) {}

    fn up(&self, node: NodeId, _: Incarnation) {
        self.mailbox.send(node.0, 1);
        // The wait ends when the test drops the sender.
        _ = tokio::task::block_in_place(|| self.may_return.lock().recv());
    }

    fn down(&self, _: NodeId) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn frames_are_sent_while_the_handler_works_on_the_new_connection() {
    let (sender, mut receiver) = (Transport::new(identity(1)), start(identity(2)).await);
    let (_blocks, may_return) = std::sync::mpsc::sync_channel(0);
    let handler = SlowToConnect { mailbox: Mailbox::new().0, may_return: may_return.into() };
    sender.set_call_handler(Arc::new(Echo));
    sender.start_frames(Incarnation(1), Arc::new(handler));
    sender.add_peer(NodeId(2), &receiver.address);
    let event = timeout(TIMEOUT, receiver.events.recv()).await;
    assert_eq!(event, Ok(Some(Event::Frame(NodeId(1), numbered_frame(1)))));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_calls_use_their_own_connection_unless_the_peer_is_older() {
    for (version, has_bulk) in [(VERSION_MAX, true), (4, true), (VERSION, false)] {
        let (caller, called) =
            (Transport::offering(identity(1), version), start(identity(2)).await);
        caller.set_call_handler(Arc::new(Echo));
        caller.add_peer(NodeId(2), &called.address);
        let heartbeat = Frame::Heartbeat { number: 1, incarnation: Incarnation(1), durable: 0 };
        let answered = async {
            while caller.call_bulk(NodeId(2), heartbeat.clone(), TIMEOUT).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, answered).await.unwrap();
        let incoming = called.transport.incoming.lock();
        assert_eq!(incoming.iter().any(|((_, kind), _)| *kind == ConnectionKind::Bulk), has_bulk);
    }
}

#[test]
fn calls_are_answered_while_the_main_runtime_does_not_run() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (stalled, running) = (runtime(), runtime());
    let (_called, address) = stalled.block_on(async {
        let listener = listen("127.0.0.1:0").await;
        let address = listener.local_addr().unwrap().to_string();
        let called = Transport::with_call_thread(identity(2)).unwrap();
        called.set_call_handler(Arc::new(Echo));
        called.listen(listener);
        (called, address)
    });
    running.block_on(async {
        let caller = start(identity(1)).await;
        caller.transport.add_peer(NodeId(2), &address);
        assert_eq!(caller.call_until_ok(2, 5).await, Frame::Heard { number: 105 });
    });
}
