//! Transports that connect to each other over loopback.

mod slow;

use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;

use super::*;
use crate::wire::CLOCK_SKEW_MAX_MS;

/// A generous timeout for slow machines.
const TIMEOUT: Duration = Duration::from_secs(30);

const CLUSTER: ClusterId = ClusterId(7);
const NOW: u64 = 1_000_000;

fn draw() -> [u8; 32] {
    static DRAWN: AtomicU64 = AtomicU64::new(1);
    let mut drawn = [0; 32];
    drawn[..8].copy_from_slice(&DRAWN.fetch_add(1, Ordering::Relaxed).to_le_bytes());
    drawn
}

fn identity(node: u64) -> Identity {
    Identity {
        cluster: CLUSTER,
        node: NodeId(node),
        name: format!("rabbit@{node}").into(),
        secret: b"a secret of ours"[..].into(),
        wrap: None,
        clock: Arc::new(|| Timestamp(NOW)),
        draw,
    }
}

/// Responds to a heartbeat with its number plus 100 times the caller's id. It refuses node 9 as
/// forgotten and node 8 as rolled back.
struct Echo;

/// The last Raft log index that test nodes report.
const LOG: u64 = 70;

impl CallHandler for Echo {
    fn refuses(&self, theirs: &Hello) -> Option<HandshakeRefusal> {
        let (name, node, has) = (theirs.name.clone(), theirs.node, theirs.log);
        match node {
            NodeId(9) => Some(HandshakeRefusal::Unknown { name, node }),
            NodeId(8) => Some(HandshakeRefusal::SetBack { name, node, has, had: LOG + 1 }),
            _ => None,
        }
    }

    fn call(&self, from: NodeId, frame: Frame) -> BoxFuture<Option<Frame>> {
        Box::pin(async move {
            let Frame::Heartbeat { number, .. } = frame else { return None };
            Some(Frame::Heard { number: number + 100 * from.0 })
        })
    }
}

/// A frame handler that records its events and queues outgoing frames.
struct Mailbox {
    events: mpsc::Sender<Event>,
    to_send: Mutex<Vec<(NodeId, Frame)>>,
    waker: Mutex<Option<Waker>>,
}

#[derive(Debug, PartialEq)]
enum Event {
    Frame(NodeId, Frame),
    Up(NodeId, Incarnation),
    Down(NodeId),
    Silent(NodeId),
}

impl FrameHandler for Mailbox {
    fn take(&self, waker: &Waker) -> Vec<(NodeId, Frame)> {
        *self.waker.lock() = Some(waker.clone());
        std::mem::take(&mut *self.to_send.lock())
    }

    fn frame(&self, from: NodeId, frame: Frame) {
        self.events.try_send(Event::Frame(from, frame)).unwrap();
    }

    fn up(&self, node: NodeId, incarnation: Incarnation) {
        // The test may be over.
        let _ = self.events.try_send(Event::Up(node, incarnation));
    }

    fn silent(&self, node: NodeId) {
        let _ = self.events.try_send(Event::Silent(node));
    }

    fn down(&self, node: NodeId) {
        let _ = self.events.try_send(Event::Down(node));
    }
}

impl Mailbox {
    fn new() -> (Arc<Self>, mpsc::Receiver<Event>) {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        (
            Arc::new(Self { events: sender, to_send: Mutex::default(), waker: Mutex::default() }),
            events,
        )
    }

    fn send(&self, to: u64, number: u64) {
        self.send_frame(to, numbered_frame(number));
    }

    fn send_frame(&self, to: u64, frame: Frame) {
        self.to_send.lock().push((NodeId(to), frame));
        if let Some(waker) = self.waker.lock().take() {
            waker.wake();
        }
    }
}

/// More events than any test produces.
const EVENTS_MAX: usize = 1000;

struct Node {
    transport: Arc<Transport>,
    address: String,
    frames: Arc<Mailbox>,
    events: mpsc::Receiver<Event>,
}

/// Returns a numbered Raft frame, which the transport does not interpret.
fn numbered_frame(number: u64) -> Frame {
    Frame::Agreement(number.to_be_bytes()[..].into())
}

async fn start(identity: Identity) -> Node {
    start_at(identity, "127.0.0.1:0").await
}

/// Binds `address`, and retries while another local socket briefly occupies it.
async fn listen(address: &str) -> TcpListener {
    let free = async {
        loop {
            match TcpListener::bind(address).await {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                result => return result.unwrap(),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, free).await.expect("the address stays in use")
}

async fn start_at(identity: Identity, address: &str) -> Node {
    let transport = Transport::new(identity);
    let listener = listen(address).await;
    let address = listener.local_addr().unwrap().to_string();
    transport.listen(listener);
    transport.set_call_handler(Arc::new(Echo));
    let (frames, events) = Mailbox::new();
    let node = transport.identity().node.0;
    transport.start_frames(Incarnation(10 * node), Arc::clone(&frames) as _);
    Node { transport, address, frames, events }
}

impl Node {
    async fn next_event(&mut self) -> Event {
        tokio::time::timeout(TIMEOUT, self.events.recv()).await.expect("no event arrived").unwrap()
    }

    /// Repeats a call until it gets a response.
    async fn call_until_ok(&self, to: u64, number: u64) -> Frame {
        let call = async {
            loop {
                let (incarnation, durable) = (Incarnation(1), 0);
                let frame = Frame::Heartbeat { number, incarnation, durable };
                match self.transport.call(NodeId(to), frame, TIMEOUT).await {
                    Ok(response) => return response,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        tokio::time::timeout(TIMEOUT, call).await.expect("no response arrived")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_get_responses() {
    let (a, b) = (start(identity(1)).await, start(identity(2)).await);
    a.transport.add_peer(NodeId(2), &b.address);
    assert_eq!(a.call_until_ok(2, 5).await, Frame::Heard { number: 105 });
    assert_eq!(a.call_until_ok(2, 6).await, Frame::Heard { number: 106 });
    let nowhere = a.transport.call(NodeId(3), Frame::Heard { number: 1 }, TIMEOUT).await;
    assert_eq!(nowhere, Err(CallError::NoWay(NodeId(3))));
    assert_eq!(a.transport.connected(), [NodeId(2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn frames_arrive_in_order_and_the_connection_reconnects() {
    let (mut a, mut b) = (start(identity(1)).await, start(identity(2)).await);
    a.transport.add_peer(NodeId(2), &b.address);
    assert_eq!(a.next_event().await, Event::Up(NodeId(2), Incarnation(20)));
    for number in 0..100 {
        a.frames.send(2, number);
    }
    for number in 0..100 {
        assert_eq!(b.next_event().await, Event::Frame(NodeId(1), numbered_frame(number)));
    }
    b.transport.shutdown();
    drop(b.transport);
    assert_eq!(a.next_event().await, Event::Down(NodeId(2)));
    assert_eq!(b.events.recv().await, Some(Event::Silent(NodeId(1))));
    // The node restarts at the same address.
    let mut again = start_at(identity(2), &b.address).await;
    assert_eq!(a.next_event().await, Event::Up(NodeId(2), Incarnation(20)));
    a.frames.send(2, 7);
    assert_eq!(again.next_event().await, Event::Frame(NodeId(1), numbered_frame(7)));
}

#[tokio::test(flavor = "multi_thread")]
async fn frames_keep_their_order_whichever_thread_writes_them() {
    let (mut a, mut b) = (start(identity(1)).await, start(identity(2)).await);
    a.transport.add_peer(NodeId(2), &b.address);
    assert_eq!(a.next_event().await, Event::Up(NodeId(2), Incarnation(20)));
    let frame = |number: u64| match number % 7 {
        0 => Frame::Agreement(vec![number as u8; 100_000].into()),
        _ => numbered_frame(number),
    };
    let mailbox = Arc::clone(&a.frames);
    let sender = std::thread::spawn(move || {
        for number in 0..300 {
            let send = || mailbox.send_frame(2, frame(number));
            if number % 3 == 0 { send() } else { send_frames_after(send) }
        }
    });
    for number in 0..300 {
        assert!(b.next_event().await == Event::Frame(NodeId(1), frame(number)), "{number}");
    }
    sender.join().unwrap();
}

#[tokio::test]
async fn peer_added_during_start_frames_gets_one_frame_connection() {
    const NODES: u64 = 20;
    for _ in 0..1_000 {
        let (transport, (frames, _)) = (Transport::new(identity(1)), Mailbox::new());
        std::thread::scope(|threads| {
            threads.spawn(|| {
                (2..2 + NODES).for_each(|node| transport.add_peer(NodeId(node), "nowhere"))
            });
            while transport.peers.lock().is_empty() {
                std::thread::yield_now();
            }
            transport.start_frames(Incarnation(1), frames);
        });
        // The transport, and one sender per node.
        assert_eq!(Arc::strong_count(transport.frames.get().unwrap()) as u64, 1 + NODES);
    }
}

/// Returns the error that a misconfigured node 3 gets from node 1.
async fn refused(other: impl FnOnce(&mut Identity)) -> String {
    let a = start(identity(1)).await;
    let mut identity = identity(3);
    other(&mut identity);
    let hello = identity.hello(Incarnation(1), LOG);
    let called =
        handshake::connect(&identity, hello, ConnectionKind::Calls, &a.address, |_| Ok(())).await;
    called.err().expect("the handshake must fail").to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_peer_gets_the_reason() {
    let text = refused(|other| other.cluster = ClusterId(8)).await;
    assert!(text.contains("belongs to cluster 00000000000000000000000000000008"), "{text}");
    let text = refused(|other| other.secret = b"another secret"[..].into()).await;
    assert!(text.contains("does not have this cluster's secret"), "{text}");
    let late = Timestamp(NOW + CLOCK_SKEW_MAX_MS + 1);
    let text = refused(|other| other.clock = Arc::new(move || late)).await;
    assert!(text.contains("clocks") && text.contains("synchronise them with NTP"), "{text}");
    let text = refused(|other| other.node = NodeId(9)).await;
    assert!(text.contains("was forgotten"), "{text}");
    let text = refused(|other| other.node = NodeId(8)).await;
    assert!(text.contains("an older copy (last index 70, previously 71)"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn non_member_can_call_and_learns_the_cluster_id() {
    let a = start(identity(1)).await;
    let non_member =
        Identity { cluster: ClusterId::default(), node: NodeId::default(), ..identity(0) };
    let frame = Frame::Heartbeat { number: 4, incarnation: Incarnation(0), durable: 0 };
    let result = call_as_non_member(&non_member, &a.address, frame.clone()).await.unwrap();
    assert_eq!(result, (Frame::Heard { number: 4 }, CLUSTER));
    let standalone = start(non_member.clone()).await;
    let refused = call_as_non_member(&non_member, &standalone.address, frame).await.unwrap_err();
    let no_cluster =
        |refused: &HandshakeRefusal| matches!(refused, HandshakeRefusal::NoCluster { .. });
    assert!(
        matches!(&refused, HandshakeError::Refused { refused, .. } if no_cluster(refused)),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dialling_the_wrong_node_does_not_replace_a_connection() {
    let (mut a, b) = (start(identity(1)).await, start(identity(2)).await);
    a.transport.add_peer(NodeId(2), &b.address);
    assert_eq!(a.next_event().await, Event::Up(NodeId(2), Incarnation(20)));
    assert_eq!(a.call_until_ok(2, 5).await, Frame::Heard { number: 105 });
    // Node 3 had this address, and node 1 does not know yet that it is gone.
    let hello = a.transport.hello();
    let check_peer = a.transport.peer_check(NodeId(3));
    let called = handshake::connect(
        a.transport.identity(),
        hello,
        ConnectionKind::Frames,
        &b.address,
        check_peer,
    )
    .await;
    let error = called.err().expect("the handshake must fail").to_string();
    assert!(error.contains("expected node 3, but found node 2"), "{error}");
    a.frames.send(2, 7);
    assert_eq!(a.call_until_ok(2, 6).await, Frame::Heard { number: 106 });
    assert!(a.events.try_recv().is_err(), "the connection has ended");
}

/// Collects the log output of the test process.
struct LogCapture;

static CAPTURED: Mutex<Vec<u8>> = Mutex::new(Vec::new());

impl std::io::Write for LogCapture {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        CAPTURED.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn warning_carries_the_peer_span_at_log_level_warn() {
    // A thread-local subscriber would race with other tests for tracing's callsite cache.
    let subscriber = tracing_subscriber::fmt().with_env_filter("warn").with_ansi(false);
    tracing::subscriber::set_global_default(subscriber.with_writer(|| LogCapture).finish())
        .unwrap();
    tracing::callsite::rebuild_interest_cache();

    let (a, b) = (start(identity(1)).await, start(identity(77)).await);
    a.transport.add_peer(NodeId(77), &b.address);
    a.call_until_ok(77, 5).await;
    b.transport.shutdown();

    let span = format!(
        r#"WARN peer{{direction="outbound" address={} id=77 name="rabbit@77" kind="calls"}}"#,
        b.address
    );
    let log = || String::from_utf8_lossy(&CAPTURED.lock()).into_owned();
    let is_expected = |line: &str| line.contains(&span) && line.contains("connection lost");
    let logged = tokio::time::timeout(TIMEOUT, async {
        while !log().lines().any(is_expected) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert!(logged.await.is_ok(), "{}", log());
}

#[tokio::test(flavor = "multi_thread")]
async fn unregistered_twin_is_shut_out_until_the_connected_process_has_gone() {
    let (mut a, b) = (start(identity(1)).await, start(identity(2)).await);
    b.transport.add_peer(NodeId(1), &a.address);
    let twin = identity(2);
    let connect = async |address: &str| {
        let hello = twin.hello(Incarnation::default(), LOG);
        handshake::connect(&twin, hello, ConnectionKind::Calls, address, |_| Ok(())).await.is_ok()
    };
    let shut_out = async {
        while connect(&a.address).await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, shut_out).await.expect("the twin stays accepted");
    b.transport.shutdown();
    assert_eq!(a.next_event().await, Event::Silent(NodeId(2)));
    let accepted = async {
        while !connect(&a.address).await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, accepted).await.expect("the restart stays shut out");
}
