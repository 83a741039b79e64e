//! A host whose connections end at scripted brokers, for unit tests with paused time.

mod broker;
mod services;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use leveret_codec::amqp::AMQPClass;
use leveret_codec::{Table, put_ack, put_delivery, put_method, put_nack};
use leveret_model::QueueId;
use leveret_model::view::{BoxFuture, LinkId, LinkKind, LinkState};
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

pub(crate) use broker::{Script, serve};
pub(crate) use services::LimitedHost;

use crate::amqp::{DATA_CHANNEL, Request};
use crate::{Ending, Host, Identity, Link, LinkContext, LinkError, StopSignal, Transport};

/// The time after which a test that waits for an event fails.
const PATIENCE: Duration = Duration::from_secs(600);

/// The capacity of a stream in each direction.
const STREAM_BYTES: usize = 64 << 10;

/// The wall-clock time of [`FakeHost`], in milliseconds.
pub(crate) const NOW_MILLIS: u64 = 1_700_000_000_000;

pub(crate) struct FakeHost(mpsc::Sender<(Identity, DuplexStream)>, watch::Receiver<bool>);

impl Host for FakeHost {
    fn connect(&self, identity: Identity) -> BoxFuture<'_, Result<Box<dyn Transport>, LinkError>> {
        Box::pin(async move {
            let (ours, theirs) = tokio::io::duplex(STREAM_BYTES);
            self.0.send((identity, theirs)).await.map_err(|_| LinkError::new("no broker"))?;
            Ok(Box::new(ours) as Box<dyn Transport>)
        })
    }

    fn demand(&self, _queue: QueueId) -> watch::Receiver<bool> {
        self.1.clone()
    }

    fn cluster_name(&self) -> String {
        "here".into()
    }

    fn cluster_id(&self) -> String {
        "here-id".into()
    }

    fn node_name(&self) -> Arc<str> {
        "node@here".into()
    }

    fn unix_millis(&self) -> u64 {
        NOW_MILLIS
    }
}

/// The environment of one link.
pub(crate) struct Harness {
    pub(crate) cx: Arc<LinkContext>,
    pub(crate) stop: watch::Sender<bool>,
    /// The demand of every queue, which starts as false.
    pub(crate) demand: watch::Sender<bool>,
    streams: mpsc::Receiver<(Identity, DuplexStream)>,
}

impl Harness {
    pub(crate) fn new(kind: LinkKind) -> Self {
        let (sender, streams) = mpsc::channel(16);
        let (stop, signal) = StopSignal::channel();
        let id = LinkId {
            kind,
            vhost: "/".into(),
            name: "link".into(),
            upstream: "".into(),
            upstream_resource: "".into(),
        };
        let demand = watch::Sender::new(false);
        let host = Arc::new(FakeHost(sender, demand.subscribe()));
        let cx = Arc::new(LinkContext { id, host, status: Arc::default(), stop: signal });
        Self { cx, stop, demand, streams }
    }

    /// Runs one attempt.
    pub(crate) fn spawn(&self, link: impl Link + 'static) -> JoinHandle<Result<Ending, LinkError>> {
        let cx = Arc::clone(&self.cx);
        tokio::spawn(async move { link.run(&cx).await })
    }

    /// Accepts the next local connection and completes the handshake.
    pub(crate) async fn accept(&mut self) -> Peer {
        self.accept_with(Script::default()).await
    }

    pub(crate) async fn accept_with(&mut self, script: Script) -> Peer {
        let (identity, stream) = self.accept_stream().await;
        let mut peer = serve(stream, script).await;
        peer.identity = identity;
        peer
    }

    /// Accepts the next local connection and leaves the protocol to the test.
    pub(crate) async fn accept_stream(&mut self) -> (Identity, DuplexStream) {
        timeout(PATIENCE, self.streams.recv()).await.expect("no connection").unwrap()
    }

    pub(crate) fn state(&self) -> LinkState {
        self.cx.status.state().borrow().clone()
    }
}

/// An action of the link.
#[derive(Debug, PartialEq)]
pub(crate) enum Seen {
    Request(Request),
    Qos(u16),
    Consume { queue: String, tag: String, no_ack: bool, arguments: Table },
    Cancel,
    Publish(Published),
    Ack { tag: u64, multiple: bool },
    Requeue { tag: u64 },
    Closed,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Published {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    pub(crate) mandatory: bool,
    pub(crate) properties: Vec<u8>,
    pub(crate) body: Vec<u8>,
}

/// A broker that answers every request and otherwise does as the test says. Dropping it closes the
/// stream.
pub(crate) struct Peer {
    pub(crate) vhost: String,
    pub(crate) identity: Identity,
    /// The SASL mechanism and response.
    pub(crate) login: (String, Vec<u8>),
    script: Arc<Mutex<Script>>,
    wake: Arc<tokio::sync::Notify>,
    events: mpsc::Receiver<Seen>,
    task: JoinHandle<()>,
    last_tag: u64,
}

impl Peer {
    pub(crate) async fn next(&mut self) -> Seen {
        timeout(PATIENCE, self.events.recv()).await.expect("the link is silent").expect("closed")
    }

    /// Returns the events until the link has been silent for a millisecond.
    pub(crate) async fn quiet(&mut self) -> Vec<Seen> {
        let mut events = Vec::new();
        while let Ok(Some(event)) = timeout(Duration::from_millis(1), self.events.recv()).await {
            events.push(event);
        }
        events
    }

    pub(crate) async fn until_consume(&mut self) -> Vec<Seen> {
        let mut events = Vec::new();
        while !matches!(events.last(), Some(Seen::Consume { .. })) {
            events.push(self.next().await);
        }
        events
    }

    pub(crate) async fn published(&mut self) -> Published {
        loop {
            if let Seen::Publish(published) = self.next().await {
                return published;
            }
        }
    }

    /// Closes the channel for each request for which `rule` returns a reply code.
    pub(crate) fn refuse(&self, rule: impl FnMut(&Request) -> Option<u16> + Send + 'static) {
        self.change(|script| script.rule = Box::new(rule));
    }

    pub(crate) fn set_n_messages(&self, n: u32) {
        self.change(|script| script.n_messages = n);
    }

    /// Delivers the first message of a channel to a consumer.
    pub(crate) fn deliver_first(&self, consumer: &str, properties: &[u8], body: &[u8]) {
        let tag = consumer.as_bytes();
        self.put(|out| {
            put_delivery(out, DATA_CHANNEL, tag, 1, false, b"\0\0", properties, 0, body)
        });
    }

    /// Delivers a message and returns its tag.
    pub(crate) fn deliver(
        &mut self,
        exchange: &str,
        routing_key: &str,
        properties: &[u8],
        body: &[u8],
    ) -> u64 {
        self.last_tag += 1;
        let short = |name: &str| [&[name.len() as u8], name.as_bytes()].concat();
        let (address, tag) = ([short(exchange), short(routing_key)].concat(), self.last_tag);
        self.put(|out| {
            put_delivery(out, DATA_CHANNEL, b"c", tag, false, &address, properties, 131_072, body);
        });
        tag
    }

    pub(crate) fn confirm(&self, sequence: u64, multiple: bool) {
        self.put(|out| put_ack(out, DATA_CHANNEL, sequence, multiple));
    }

    pub(crate) fn nack(&self, sequence: u64, multiple: bool) {
        self.put(|out| put_nack(out, DATA_CHANNEL, sequence, multiple, false));
    }

    pub(crate) fn send(&self, channel: u16, method: AMQPClass) {
        self.put(|out| put_method(out, channel, &method));
    }

    /// Sends arbitrary bytes.
    pub(crate) fn put(&self, put: impl FnOnce(&mut BytesMut)) {
        self.change(|script| put(&mut script.output));
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Script) -> T) -> T {
        self.wake.notify_one();
        change(&mut self.script.lock())
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
