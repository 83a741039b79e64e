//! A mirrored queue under load: a publisher with confirms and a consumer with acks on each of three nodes, which connect again
//! wherever they are let in, and the ledger that says what went wrong. What happens to the nodes, each test says itself.
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "a test that cannot go on fails"
)]

pub(crate) mod pika;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_lite::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
    ConfirmSelectOptions,
};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::node::Node;
use crate::{PATIENCE, eventually};
use pika::Pika;

/// The queue.
pub const QUEUE: &str = "mirrored";

/// Its policy, as it is set by the scripts that people have.
pub const POLICY: &str = r#"{"pattern":"^mirrored","apply-to":"queues","definition":
    {"ha-mode":"all","ha-sync-mode":"automatic","ha-promote-on-failure":true}}"#;

/// Publishers, and consumers: lapin on each node, and pika.
const CLIENTS: usize = 4;

/// What one publisher has under way.
const WINDOW: u64 = 50;

/// What clients did and were told.
#[derive(Default)]
struct Ledger {
    /// By publisher, how many it has published.
    published: [u64; CLIENTS],
    /// By publisher, the first that it published on each of its connections. Only what comes on one of them is in order: a node
    /// may still be passing on what it got when the publisher has long gone on elsewhere.
    connections: [BTreeSet<u64>; CLIENTS],
    confirmed: BTreeSet<(usize, u64)>,
    /// How often each was delivered, and how often that was said to be the first time.
    delivered: BTreeMap<(usize, u64), (u32, u32)>,
    /// By consumer and publisher, the last that came for the first time since it is connected.
    last: BTreeMap<(usize, usize), u64>,
    wrong: Vec<String>,
}

impl Ledger {
    /// A publisher has a new connection.
    fn connect(&mut self, from: usize) {
        self.connections[from].insert(self.published[from]);
    }

    /// So has a consumer.
    fn consume(&mut self, at: usize) {
        self.last.retain(|(to, _), _| *to != at);
    }

    /// Numbers the next message of a publisher.
    fn publish(&mut self, from: usize) -> u64 {
        self.published[from] += 1;
        self.published[from] - 1
    }

    fn confirm(&mut self, from: usize, number: u64) {
        if !self.confirmed.insert((from, number)) {
            self.wrong.push(format!("{from}-{number} was confirmed twice"));
        }
    }

    fn deliver(&mut self, to: usize, body: &[u8], redelivered: bool) {
        let text = String::from_utf8_lossy(body);
        let parts =
            text.split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
        let Some(id @ (from, number)) = parts.filter(|(from, _)| *from < CLIENTS) else {
            return self.wrong.push(format!("{text} was never published"));
        };
        let (times, firsts) = self.delivered.entry(id).or_default();
        *times += 1;
        *firsts += u32::from(!redelivered);
        if *firsts > 1 {
            self.wrong.push(format!("{text} came {times} times, {firsts} times as new"));
        }
        if redelivered {
            return;
        }
        let last = self.last.insert((to, from), number).unwrap_or(0);
        if last > number && self.connections[from].range(number + 1..=last).next().is_none() {
            self.wrong.push(format!("{text} came late to {to}, after {last}"));
        }
    }

    /// What was wrong, now that all is over.
    fn closed(&mut self) -> Vec<String> {
        let mut wrong = std::mem::take(&mut self.wrong);
        // Only now: pika's word that it publishes may come after its message.
        let unknown = self.delivered.keys().filter(|(from, n)| *n >= self.published[*from]);
        wrong.extend(unknown.map(|(from, number)| format!("{from}-{number} was never published")));
        let lost = self.confirmed.iter().filter(|id| !self.delivered.contains_key(id));
        wrong.extend(
            lost.map(|(from, number)| format!("{from}-{number} was confirmed and is lost")),
        );
        eprintln!(
            "{:?} published, {} confirmed, {} delivered, {} more than once",
            self.published,
            self.confirmed.len(),
            self.delivered.len(),
            self.delivered.values().filter(|(times, _)| *times > 1).count(),
        );
        wrong
    }
}

/// The clients of all nodes.
pub struct Load {
    shared: Arc<Shared>,
    publishers: Vec<JoinHandle<()>>,
    consumers: Vec<JoinHandle<()>>,
    pika: Option<Pika>,
    runtime: Runtime,
}

/// What the clients have in common.
struct Shared {
    ledger: Mutex<Ledger>,
    /// Where the nodes are that are not known to be down; one that starts again may be elsewhere.
    addresses: Mutex<[Option<SocketAddr>; 3]>,
    publishing: AtomicBool,
    consuming: AtomicBool,
}

async fn within<T>(future: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(PATIENCE, future).await.context("nothing happened")
}

impl Load {
    /// Starts the clients of these nodes.
    #[must_use]
    pub fn start(nodes: &[Node]) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = { runtime }.worker_threads(2).enable_all().build().unwrap();
        let shared = Arc::new(Shared {
            ledger: Mutex::default(),
            addresses: Mutex::default(),
            publishing: AtomicBool::new(true),
            consuming: AtomicBool::new(true),
        });
        let (mut publishers, mut consumers) = (Vec::new(), Vec::new());
        for at in 0..3 {
            publishers.push(runtime.spawn(publisher(Arc::clone(&shared), at)));
            consumers.push(runtime.spawn(consumer(Arc::clone(&shared), at)));
        }
        let load = Self { shared, publishers, consumers, pika: None, runtime };
        nodes.iter().enumerate().for_each(|(at, node)| load.up(at, node));
        load
    }

    /// The same with a program in Python beside them. For nodes on machines of their own, which keep their addresses.
    #[must_use]
    pub fn in_two_languages(nodes: &[Node]) -> Self {
        let load = Self::start(nodes);
        Self { pika: Some(Pika::start(&load.shared, nodes)), ..load }
    }

    /// A node is down.
    pub fn down(&self, at: usize) {
        self.shared.addresses.lock().unwrap()[at] = None;
    }

    /// A node is up.
    pub fn up(&self, at: usize, node: &Node) {
        self.shared.addresses.lock().unwrap()[at] = Some(node.broker().amqp());
    }

    fn n_confirmed(&self) -> usize {
        self.shared.ledger.lock().unwrap().confirmed.len()
    }

    /// Waits until more is confirmed.
    #[track_caller]
    pub fn goes_on(&self) {
        let before = self.n_confirmed();
        eventually("more is confirmed", PATIENCE, || {
            (self.n_confirmed() > before + 100).then_some(())
        });
    }

    /// Ends the publishers, waits until all is consumed, and makes sure that nothing was wrong.
    #[track_caller]
    pub fn end(mut self, nodes: &[Node]) {
        self.pika.iter_mut().for_each(Pika::publish_no_more);
        self.shared.publishing.store(false, Ordering::Relaxed);
        eventually("publishers have ended", PATIENCE * 2, || {
            self.publishers.iter().all(JoinHandle::is_finished).then_some(())
        });
        eventually("all is consumed", PATIENCE, || {
            let queue = nodes[0].http().get(&format!("/api/queues/%2f/{QUEUE}"));
            (queue["messages"] == 0).then_some(())
        });
        self.shared.consuming.store(false, Ordering::Relaxed);
        eventually("consumers have ended", PATIENCE * 2, || {
            self.consumers.iter().all(JoinHandle::is_finished).then_some(())
        });
        if let Some(pika) = self.pika {
            pika.end();
        }
        self.runtime.shutdown_background();
        let wrong = self.shared.ledger.lock().unwrap().closed();
        assert!(wrong.is_empty(), "{}\n{wrong:#?}", wrong.len());
    }
}

/// A client that has just lost its connection, or got none, waits so long.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// How long a node may take to let a client in before it tries the next one.
const LET_IN_WITHIN: Duration = Duration::from_secs(10);

async fn publisher(shared: Arc<Shared>, at: usize) {
    let mut first = at;
    while shared.publishing.load(Ordering::Relaxed) {
        if let Ok((connection, channel)) = shared.open(first).await {
            first = at;
            // A connection that is lost is made anew.
            let _ = shared.publish(at, &channel).await;
            let _ = within(connection.close(200, "done".into())).await;
        } else {
            first += 1;
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

async fn consumer(shared: Arc<Shared>, at: usize) {
    let mut first = at;
    while shared.consuming.load(Ordering::Relaxed) {
        if let Ok((connection, channel)) = shared.open(first).await {
            first = at;
            let _ = shared.consume(at, &channel).await;
            let _ = within(connection.close(200, "done".into())).await;
        } else {
            first += 1;
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

impl Shared {
    /// Connects to a node, or to the next one that is up.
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
        tokio::time::timeout(LET_IN_WITHIN, opened).await.context("not let in")?
    }

    async fn publish(&self, at: usize, channel: &Channel) -> Result<()> {
        within(channel.confirm_select(ConfirmSelectOptions::default())).await??;
        self.ledger.lock().unwrap().connect(at);
        while self.publishing.load(Ordering::Relaxed) {
            let mut confirms = Vec::new();
            for _ in 0..WINDOW {
                let number = self.ledger.lock().unwrap().publish(at);
                let body = format!("{at}-{number}");
                let properties = BasicProperties::default().with_delivery_mode(2);
                let options = BasicPublishOptions::default();
                let confirm = channel.basic_publish(
                    "".into(),
                    QUEUE.into(),
                    options,
                    body.as_bytes(),
                    properties,
                );
                confirms.push((number, within(confirm).await??));
            }
            for (number, confirm) in confirms {
                if within(confirm).await??.is_ack() {
                    self.ledger.lock().unwrap().confirm(at, number);
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn consume(&self, at: usize, channel: &Channel) -> Result<()> {
        within(channel.basic_qos(30, BasicQosOptions::default())).await??;
        let options = BasicConsumeOptions::default();
        let consumer =
            channel.basic_consume(QUEUE.into(), "".into(), options, FieldTable::default());
        let mut consumer = within(consumer).await??;
        self.ledger.lock().unwrap().consume(at);
        while self.consuming.load(Ordering::Relaxed) {
            let next = tokio::time::timeout(Duration::from_millis(200), consumer.next());
            let Ok(next) = next.await else { continue };
            let delivery = next.context("the consumer has ended")??;
            self.ledger.lock().unwrap().deliver(at, &delivery.data, delivery.redelivered);
            within(delivery.ack(BasicAckOptions::default())).await??;
        }
        Ok(())
    }
}

/// Sets the policy and declares the queue, with both mirrors in sync.
#[track_caller]
pub fn declare(nodes: &[Node]) {
    let (status, answer) = nodes[0].http().request("PUT", "/api/policies/%2f/ha", POLICY);
    assert_eq!(status, 201, "{answer}");
    nodes[0].declare(QUEUE);
    in_sync(nodes);
}

/// Who leads the queue and how many mirrors are in sync, as a node sees it.
#[must_use]
pub fn seen(nodes: &[Node], by: usize) -> (Option<usize>, usize) {
    let (status, queue) = nodes[by].http().request("GET", &format!("/api/queues/%2f/{QUEUE}"), "");
    if status != 200 {
        return (None, 0);
    }
    let leader = nodes.iter().position(|node| queue["node"] == node.name());
    (leader, queue["synchronised_slave_nodes"].as_array().map_or(0, Vec::len))
}

/// Waits until both mirrors are in sync as every node sees it, and says who leads.
#[track_caller]
pub fn in_sync(nodes: &[Node]) -> usize {
    eventually("both mirrors are in sync", PATIENCE, || {
        let (leader, n) = seen(nodes, 0);
        let known = |by| seen(nodes, by) == (leader, n);
        leader.filter(|_| n == 2 && (1..nodes.len()).all(known))
    })
}

/// Waits until another node leads than one that is gone.
#[track_caller]
pub fn led_by_another(nodes: &[Node], than: usize) {
    eventually("another node leads", PATIENCE, || {
        seen(nodes, (than + 1) % 3).0.filter(|leader| *leader != than)
    });
}
