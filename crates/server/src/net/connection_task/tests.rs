//! Tests the connection task against an in-process broker, over pipes that fill up at once.

use super::*;
use crate::config::Config;
use crate::startup::Server;
use leveret_frontend::limits::ROUTED_PER_TURN_MAX;
use leveret_frontend::memory::MemoryUse;
use std::io::Read as _;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, DuplexStream, duplex};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The limit for something that must happen.
const PATIENCE: Duration = Duration::from_secs(20);

/// The capacity of a pipe, which is less than connection.start needs.
const PIPE_BYTES: usize = 128;

const CHANNEL_OPEN_OK: &[u8] = &[1, 0, 1, 0, 0, 0, 8, 0, 20, 0, 11, 0, 0, 0, 0, 0xce];

/// Like TLS, this transport accepts bytes that its socket has no room for.
impl Transport for BufWriter<DuplexStream> {}

fn frame(kind: u8, channel: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind, 0, channel, 0, 0, 0, payload.len() as u8], payload, &[0xce]].concat()
}

/// Returns the handshake and channel.open, pipelined.
fn login(heartbeat: u8) -> Vec<u8> {
    [
        b"AMQP\0\0\x09\x01".to_vec(),
        frame(1, 0, b"\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US"),
        frame(1, 0, &[0, 10, 0, 31, 0, 1, 0, 2, 0, 0, 0, heartbeat]),
        frame(1, 0, b"\0\x0a\0\x28\x01/\0\0"),
        frame(1, 1, &[0, 20, 0, 10, 0]),
    ]
    .concat()
}

struct Fixture(Server);

impl Fixture {
    async fn start(test: &str, configure: impl FnOnce(&mut Config)) -> Self {
        let data_dir = std::env::temp_dir().join(format!("leveret-{test}-{}", std::process::id()));
        let mut config = Config { data_dir, node_name: "rabbit@test".into(), ..Config::default() };
        config.amqp.listen.clear();
        config.management.listen.clear();
        config.prometheus.listen.clear();
        configure(&mut config);
        Self(Box::pin(Server::start(config)).await.unwrap())
    }

    fn endpoints(&self) -> (Peer, Context) {
        let address = SocketAddr::from(([127, 0, 0, 1], 5672));
        let context = Context { node: Arc::clone(self.0.node()), clock: Arc::new(Clock::start()) };
        (Peer { remote: address, local: address, tls: None }, context)
    }

    /// Connects a client and sends `input`. Returns the client and the broker's task.
    async fn connect<S: Transport>(
        &self,
        transport: impl FnOnce(DuplexStream) -> S,
        input: &[u8],
    ) -> (DuplexStream, JoinHandle<()>) {
        let (mut client, stream) = duplex(PIPE_BYTES);
        let (peer, context) = self.endpoints();
        let task = tokio::spawn(serve(transport(stream), peer, Arc::new(context)));
        client.write_all(input).await.unwrap();
        (client, task)
    }

    async fn stop(self) {
        let data_dir = self.0.info().data_dir;
        self.0.shutdown().await;
        std::fs::remove_dir_all(data_dir).unwrap();
    }
}

/// Reads the broker's responses to [`login`].
async fn read_login(client: &mut DuplexStream) {
    let mut received = Vec::new();
    while !received.ends_with(CHANNEL_OPEN_OK) {
        let read = timeout(PATIENCE, client.read_buf(&mut received)).await;
        assert_ne!(read.expect("the output is incomplete").unwrap(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn buffering_transport_is_flushed() {
    let broker = Fixture::start("task-flush", |_| {}).await;
    let (mut client, task) = broker.connect(BufWriter::new, &login(0)).await;
    read_login(&mut client).await;
    drop(client);
    task.await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn output_waits_outside_a_transport_that_cannot_flush() {
    let broker = Fixture::start("task-unflushed", |_| {}).await;
    let (_client, pipe) = duplex(PIPE_BYTES);
    let (peer, context) = broker.endpoints();
    let (stream, now) = (BufWriter::new(pipe), context.clock.now());
    let mut task = Task::<Connection, _>::open(stream, &peer, &context, &Span::none(), now);
    for n_left in [0, 1000] {
        task.session.output().buf().extend_from_slice(&[0; 1000]);
        task.write(&mut task::Context::from_waker(task::Waker::noop()), false).unwrap();
        assert_eq!(task.session.output().len(), n_left);
    }
    task.finish(&End::Closed, &Span::none()).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_output_that_the_socket_refuses_counts_until_the_client_reads() {
    let broker = Fixture::start("task-unwritten", |_| {}).await;
    let (mut client, stream) = duplex(100);
    let (peer, context) = broker.endpoints();
    let now = context.clock.now();
    let mut task = Task::<Connection, _>::open(stream, &peer, &context, &Span::none(), now);
    task.session.output().buf().extend_from_slice(&[0; 150]);
    let mut counted_after_send = || {
        assert!(task.send(&mut task::Context::from_waker(task::Waker::noop()), now).is_ok());
        context.node.memory().used_for(MemoryUse::Output)
    };
    assert!(counted_after_send() >= 50);
    client.read_exact(&mut [0; 100]).await.unwrap();
    assert_eq!(counted_after_send(), 0);
    task.finish(&End::Closed, &Span::none()).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_connection_ends_although_its_output_is_stuck() {
    let broker = Fixture::start("task-close", |_| {}).await;
    let close_ok = frame(1, 0, &[0, 10, 0, 51]);
    let unknown_frame = frame(9, 0, &[]);
    let mut connections = Vec::new();
    // One client misses its heartbeats, and the other is closed for an error.
    for input in [login(1), [login(0), unknown_frame, close_ok].concat()] {
        connections.push(broker.connect(BufWriter::new, &input).await);
        connections.push(broker.connect(|pipe| pipe, &input).await);
    }
    for (_client, task) in connections {
        timeout(PATIENCE, task).await.unwrap().unwrap();
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_does_not_read_is_closed_by_the_send_timeout() {
    let broker = Fixture::start("task-send", |config| config.amqp.send_timeout = 200).await;
    let plain = broker.connect(|pipe| pipe, &login(0)).await;
    let buffered = broker.connect(BufWriter::new, &login(0)).await;
    for (_client, task) in [plain, buffered] {
        timeout(PATIENCE, task).await.unwrap().unwrap();
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn send_timeout_is_suspended_while_an_alarm_blocks_the_client() {
    let broker = Fixture::start("task-alarm", |config| {
        config.amqp.send_timeout = 1000;
        config.resources.disk_free_limit.0 = 1 << 60;
    })
    .await;
    while !broker.0.node().has_alarm() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let publish = frame(1, 1, &[0, 60, 0, 40, 0, 0, 0, 0, 0]);
    let header = frame(2, 1, &[0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0]);
    let input = [login(0), publish, header].concat();
    let (mut blocked, mut blocked_task) = broker.connect(|pipe| pipe, &input).await;
    let (_idle, idle_task) = broker.connect(|pipe| pipe, &login(0)).await;
    timeout(PATIENCE, idle_task).await.unwrap().unwrap();
    assert!(timeout(Duration::from_millis(500), &mut blocked_task).await.is_err());
    read_login(&mut blocked).await;
    blocked_task.abort();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_behind_a_pending_declare_survives_the_end_of_the_stream() {
    let broker = Fixture::start("task-buffered", |_| {}).await;
    let (mut client, task) = broker.connect(|pipe| pipe, &login(0)).await;
    read_login(&mut client).await;
    let durable_declare = frame(1, 1, b"\0\x32\0\x0a\0\0\x01q\x12\0\0\0\0");
    let publish = frame(1, 1, b"\0\x3c\0\x28\0\0\0\x01q\0");
    let header = frame(2, 1, &[0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    client.write_all(&[durable_declare, publish, header].concat()).await.unwrap();
    drop(client);
    task.await.unwrap();

    let (mut client, _task) = broker.connect(|pipe| pipe, &login(0)).await;
    read_login(&mut client).await;
    client.write_all(&frame(1, 1, b"\0\x3c\0\x46\0\0\x01q\x01")).await.unwrap();
    let mut response = [0; 11];
    timeout(PATIENCE, client.read_exact(&mut response)).await.unwrap().unwrap();
    assert_eq!(response[7..], [0, 60, 0, 71], "basic.get-ok");
    drop(client);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_behind_a_pause_survive_the_loss_of_the_socket() {
    const N_MESSAGES: u32 = 2 * ROUTED_PER_TURN_MAX as u32 + 1;
    let broker = Fixture::start("task-paused", |_| {}).await;
    // The publishes of one turn exceed the smallest backlog.
    broker.0.node().set_write_backlog(0);
    let (mut client, stream) = duplex(READ_SIZE);
    let address = SocketAddr::from(([127, 0, 0, 1], 5672));
    let peer = Peer { remote: address, local: address, tls: None };
    let context = Context { node: Arc::clone(broker.0.node()), clock: Arc::new(Clock::start()) };
    let span = Span::none();
    let mut task = Task::<Connection, _>::open(stream, &peer, &context, &span, context.clock.now());
    let prepare = async {
        client.write_all(&login(0)).await.unwrap();
        read_login(&mut client).await;
        assert_eq!(declare_queue(&mut client).await, 0);
        client.shutdown().await.unwrap();
    };
    let end = tokio::join!(task.run(&peer, &span), prepare).0;

    let publish = frame(1, 1, b"\0\x3c\0\x28\0\0\0\x01q\0");
    let persistent = frame(2, 1, &[0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 0x10, 0, 2]);
    let body = frame(3, 1, &[0; 255]);
    task.pending = [publish, persistent, body].concat().repeat(N_MESSAGES as usize);
    task.has_pending_frames = true;
    task.finish(&end, &span).await;

    let mut client = broker.connect(|pipe| pipe, &login(0)).await.0;
    read_login(&mut client).await;
    assert_eq!(declare_queue(&mut client).await, N_MESSAGES);
    drop(client);
    broker.stop().await;
}

/// Declares the durable queue `q`, and returns its length.
async fn declare_queue(client: &mut DuplexStream) -> u32 {
    client.write_all(&frame(1, 1, b"\0\x32\0\x0a\0\0\x01q\x02\0\0\0\0")).await.unwrap();
    let mut response = [0; 22];
    timeout(PATIENCE, client.read_exact(&mut response)).await.unwrap().unwrap();
    assert_eq!(response[7..11], [0, 50, 0, 11], "queue.declare-ok");
    u32::from_be_bytes(response[13..17].try_into().unwrap())
}

#[tokio::test]
async fn probe_writes_to_a_socket_that_is_not_reported_writable() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut chunk = vec![0; 16 * 1024];
    let mut written = 0;
    while let Some(n) = stream.write_now(&[IoSlice::new(&chunk)]) {
        written += n;
    }
    // The runtime is never polled below, so it cannot learn that the socket has room.
    while stream.write_now(&[IoSlice::new(&chunk)]).is_none() {
        assert!(written > 0, "the drained socket takes no bytes");
        written -= client.read(&mut chunk).unwrap();
    }
}
