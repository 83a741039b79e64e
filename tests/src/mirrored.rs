//! Load for a replicated queue: a publisher with confirms and a consumer with acks on each of three
//! nodes. They reconnect to any available node, and a ledger checks the results. Each test injects
//! its own faults.
#![allow(clippy::unwrap_used, clippy::missing_panics_doc, reason = "a panic fails the test")]

pub(crate) mod pika;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_lite::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
    ConfirmSelectOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::ledger::{Id, Ledger};
use crate::node::Node;
use crate::{Deadline, TIMEOUT, eventually, pause};
use pika::Pika;

/// The queue name.
pub const QUEUE: &str = "mirrored";

/// The mirroring policy, as existing deployment scripts set it.
pub const POLICY: &str = r#"{"pattern":"^mirrored","apply-to":"queues","definition":
    {"ha-mode":"all","ha-sync-mode":"automatic","ha-promote-on-failure":true}}"#;

/// The maximum number of unconfirmed publishes per publisher.
const WINDOW: u64 = 50;

/// The pause of a publisher after each window, at full and at light load.
const PAUSE: Duration = Duration::from_millis(20);
const LIGHT_PAUSE: Duration = Duration::from_millis(800);

/// The prefetch of a consumer at full load, and at light load, where it has backlogs to read.
const PREFETCH: u16 = 30;
const BACKLOG_PREFETCH: u16 = 500;

/// How the messages of a load are read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueKind {
    /// By competing consumers, while they are published.
    Queue,
    /// By one consumer, from the first offset, at the end.
    Stream,
}

/// The running clients.
pub struct Load {
    shared: Arc<Shared>,
    publishers: Vec<JoinHandle<()>>,
    consumers: Vec<JoinHandle<()>>,
    pika: Option<Pika>,
    runtime: Runtime,
}

/// The state shared by the clients.
struct Shared {
    queue: &'static str,
    kind: QueueKind,
    pause: Duration,
    ledger: Mutex<Ledger>,
    n_connections: AtomicU64,
    /// The addresses of the nodes that are not known to be down. A restart may change an address.
    addresses: Mutex<[Option<SocketAddr>; 3]>,
    publishing: AtomicBool,
    consuming: AtomicBool,
    /// Whether the consumers stay away for now.
    holding: AtomicBool,
}

async fn within<T>(future: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(TIMEOUT, future).await.context("timed out")
}

impl Load {
    /// Starts the lapin clients.
    #[must_use]
    pub fn start(nodes: &[Node]) -> Self {
        Self::start_on(nodes, QUEUE, QueueKind::Queue, PAUSE)
    }

    /// Starts the lapin clients on any queue, at a rate that leaves room for other loads.
    #[must_use]
    pub fn start_light(nodes: &[Node], queue: &'static str, kind: QueueKind) -> Self {
        Self::start_on(nodes, queue, kind, LIGHT_PAUSE)
    }

    fn start_on(nodes: &[Node], queue: &'static str, kind: QueueKind, pause: Duration) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = { runtime }.worker_threads(2).enable_all().build().unwrap();
        let shared = Arc::new(Shared {
            queue,
            kind,
            pause,
            holding: AtomicBool::new(kind == QueueKind::Stream),
            ledger: Mutex::default(),
            n_connections: AtomicU64::new(0),
            addresses: Mutex::default(),
            publishing: AtomicBool::new(true),
            consuming: AtomicBool::new(true),
        });
        let (mut publishers, mut consumers) = (Vec::new(), Vec::new());
        for at in 0..3 {
            publishers.push(runtime.spawn(publisher(Arc::clone(&shared), at)));
            if kind == QueueKind::Queue || at == 0 {
                consumers.push(runtime.spawn(consumer(Arc::clone(&shared), at)));
            }
        }
        let load = Self { shared, publishers, consumers, pika: None, runtime };
        nodes.iter().enumerate().for_each(|(at, node)| load.up(at, node));
        load
    }

    /// Starts the lapin clients and pika. The nodes must run in their own network namespaces, so
    /// that their addresses are stable.
    #[must_use]
    pub fn start_with_pika(nodes: &[Node]) -> Self {
        let load = Self::start(nodes);
        Self { pika: Some(Pika::start(&load.shared, nodes)), ..load }
    }

    /// Marks a node as down.
    pub fn down(&self, at: usize) {
        self.shared.addresses.lock().unwrap()[at] = None;
    }

    /// Marks a node as up.
    pub fn up(&self, at: usize, node: &Node) {
        self.shared.addresses.lock().unwrap()[at] = Some(node.broker().amqp());
    }

    /// Disconnects the consumers of a queue, so that a backlog builds up, or lets them return.
    pub fn hold_consumers(&self, holding: bool) {
        if self.shared.kind == QueueKind::Queue {
            self.shared.holding.store(holding, Ordering::Relaxed);
        }
    }

    fn n_confirmed(&self) -> usize {
        self.shared.ledger.lock().unwrap().n_confirmed()
    }

    /// Waits for more than 100 further confirms.
    #[track_caller]
    pub fn wait_for_progress(&self) {
        Self::wait_for_progress_of(std::slice::from_ref(self));
    }

    /// Waits for more than 100 further confirms in each of the loads.
    #[track_caller]
    pub fn wait_for_progress_of(loads: &[Self]) {
        let before: Vec<_> = loads.iter().map(Self::n_confirmed).collect();
        for (load, before) in loads.iter().zip(before) {
            let what = format!("more publishes to {} are confirmed", load.shared.queue);
            eventually(&what, TIMEOUT, || (load.n_confirmed() > before + 100).then_some(()));
        }
    }

    /// Waits until the stream has delivered every confirmed message, or delivers no more.
    fn read_stream(&self) {
        let (mut n_left, mut stalled) = (usize::MAX, Deadline::after(TIMEOUT));
        while n_left > 0 && !stalled.is_over() {
            pause(LIGHT_PAUSE);
            let n_missing = self.shared.ledger.lock().unwrap().missing().len();
            if n_missing < n_left {
                (n_left, stalled) = (n_missing, Deadline::after(TIMEOUT));
            }
        }
    }

    /// Stops the publishers, waits until the queue is empty, and asserts that there were no
    /// violations.
    #[track_caller]
    pub fn end(mut self, nodes: &[Node]) {
        if let Some(pika) = &mut self.pika {
            pika.publish_no_more();
        }
        self.shared.publishing.store(false, Ordering::Relaxed);
        eventually("publishers have ended", TIMEOUT * 2, || {
            self.publishers.iter().all(JoinHandle::is_finished).then_some(())
        });
        self.shared.holding.store(false, Ordering::Relaxed);
        match self.shared.kind {
            QueueKind::Queue => eventually("the queue is empty", TIMEOUT, || {
                let queue = nodes[0].http().get(&format!("/api/queues/%2f/{}", self.shared.queue));
                (queue["messages"] == 0).then_some(())
            }),
            QueueKind::Stream => self.read_stream(),
        }
        self.shared.consuming.store(false, Ordering::Relaxed);
        eventually("consumers have ended", TIMEOUT * 2, || {
            self.consumers.iter().all(JoinHandle::is_finished).then_some(())
        });
        if let Some(pika) = self.pika {
            pika.end();
        }
        self.runtime.shutdown_background();
        let ledger = self.shared.ledger.lock().unwrap();
        eprintln!("{ledger}");
        let violations = ledger.violations();
        let queue = self.shared.queue;
        let first = &violations[..violations.len().min(50)];
        assert!(violations.is_empty(), "{} in {queue}, beginning {first:#?}", violations.len());
    }
}

/// The delay before a reconnect attempt.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// The connect timeout, after which a client tries the next node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

async fn publisher(shared: Arc<Shared>, at: usize) {
    let mut first = at;
    let mut next = Id::new(at as u64, 0);
    while shared.publishing.load(Ordering::Relaxed) {
        if let Ok((connection, channel)) = shared.open(first).await {
            first = at;
            // After an error, the loop reconnects.
            let _ = shared.publish(&mut next, &channel).await;
            let _ = within(connection.close(200, "done".into())).await;
        } else {
            first += 1;
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

async fn consumer(shared: Arc<Shared>, at: usize) {
    let mut first = at;
    while shared.consuming.load(Ordering::Relaxed) {
        if shared.holding.load(Ordering::Relaxed) {
            first = at;
        } else if let Ok((connection, channel)) = shared.open(first).await {
            first = at;
            let _ = shared.consume(&channel).await;
            let _ = within(connection.close(200, "done".into())).await;
        } else {
            first += 1;
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

impl Shared {
    /// Connects to node `first`, or to the next node that is up.
    async fn open(&self, first: usize) -> Result<(Connection, Channel)> {
        let address = {
            let addresses = self.addresses.lock().unwrap();
            (0..3).find_map(|n| addresses[(first + n) % 3]).context("no node")?
        };
        let uri = format!("amqp://guest:guest@{address}/%2f?heartbeat=5");
        let opened = async {
            let connection = Connection::connect(&uri, ConnectionProperties::default()).await?;
            let channel = connection.create_channel().await?;
            Ok((connection, channel))
        };
        tokio::time::timeout(CONNECT_TIMEOUT, opened).await.context("connect timed out")?
    }

    /// Returns the ledger's number for a new connection. Order holds only within a connection: a
    /// node may still forward messages after the publisher has reconnected elsewhere.
    fn new_connection(&self) -> u64 {
        self.n_connections.fetch_add(1, Ordering::Relaxed)
    }

    fn deliver(&self, body: &str, connection: u64, redelivered: bool) {
        let mut ledger = self.ledger.lock().unwrap();
        match id_of(body) {
            Some(id) => ledger.deliver(id, connection, redelivered),
            None => ledger.report(format!("D2: {body} was never published")),
        }
    }

    async fn publish(&self, next: &mut Id, channel: &Channel) -> Result<()> {
        within(channel.confirm_select(ConfirmSelectOptions::default())).await??;
        let connection = self.new_connection();
        while self.publishing.load(Ordering::Relaxed) {
            let mut confirms = Vec::new();
            for _ in 0..WINDOW {
                let id = *next;
                next.number += 1;
                self.ledger.lock().unwrap().publish(id, connection);
                let body = format!("{}-{}", id.publisher, id.number);
                let properties = BasicProperties::default().with_delivery_mode(2);
                let options = BasicPublishOptions::default();
                let confirm = channel.basic_publish(
                    "".into(),
                    self.queue.into(),
                    options,
                    body.as_bytes(),
                    properties,
                );
                confirms.push((id, within(confirm).await??));
            }
            for (id, confirm) in confirms {
                if within(confirm).await??.is_ack() {
                    self.ledger.lock().unwrap().confirm(id);
                }
            }
            tokio::time::sleep(self.pause).await;
        }
        Ok(())
    }

    async fn consume(&self, channel: &Channel) -> Result<()> {
        let prefetch = if self.pause == PAUSE { PREFETCH } else { BACKLOG_PREFETCH };
        within(channel.basic_qos(prefetch, BasicQosOptions::default())).await??;
        let options = BasicConsumeOptions::default();
        let mut arguments = FieldTable::default();
        if self.kind == QueueKind::Stream {
            arguments.insert("x-stream-offset".into(), AMQPValue::LongString("first".into()));
        }
        let consumer = channel.basic_consume(self.queue.into(), "".into(), options, arguments);
        let mut consumer = within(consumer).await??;
        let connection = self.new_connection();
        while self.consuming.load(Ordering::Relaxed) && !self.holding.load(Ordering::Relaxed) {
            let next = tokio::time::timeout(Duration::from_millis(200), consumer.next());
            let Ok(next) = next.await else { continue };
            let delivery = next.context("the consumer has ended")??;
            self.deliver(
                &String::from_utf8_lossy(&delivery.data),
                connection,
                delivery.redelivered,
            );
            within(delivery.ack(BasicAckOptions::default())).await??;
        }
        Ok(())
    }
}

/// Parses a body, which is `PUBLISHER-NUMBER`.
fn id_of(body: &str) -> Option<Id> {
    let (publisher, number) = body.split_once('-')?;
    Some(Id::new(publisher.parse().ok()?, number.parse().ok()?))
}

/// Sets the policy, declares the queue and waits until both mirrors are in sync.
#[track_caller]
pub fn declare(nodes: &[Node]) {
    let (status, answer) = nodes[0].http().request("PUT", "/api/policies/%2f/ha", POLICY);
    assert_eq!(status, 201, "{answer}");
    nodes[0].declare(QUEUE);
    wait_in_sync(nodes);
}

/// Returns the queue leader and the number of in-sync mirrors, as reported by node `by`.
#[must_use]
pub fn replica_status(nodes: &[Node], by: usize) -> (Option<usize>, usize) {
    let (status, queue) = nodes[by].http().request("GET", &format!("/api/queues/%2f/{QUEUE}"), "");
    if status != 200 {
        return (None, 0);
    }
    let leader = nodes.iter().position(|node| queue["node"] == node.name());
    (leader, queue["synchronised_slave_nodes"].as_array().map_or(0, Vec::len))
}

/// Waits until every node reports both mirrors in sync, and returns the leader.
#[track_caller]
pub fn wait_in_sync(nodes: &[Node]) -> usize {
    eventually("both mirrors are in sync", TIMEOUT, || {
        let (leader, n) = replica_status(nodes, 0);
        let known = |by| replica_status(nodes, by) == (leader, n);
        if n == 2 && (1..nodes.len()).all(known) { leader } else { None }
    })
}

/// Waits until a node other than `old_leader` leads the queue.
#[track_caller]
pub fn wait_for_failover(nodes: &[Node], old_leader: usize) {
    eventually("another node leads", TIMEOUT, || {
        replica_status(nodes, (old_leader + 1) % 3).0.filter(|leader| *leader != old_leader)
    });
}
