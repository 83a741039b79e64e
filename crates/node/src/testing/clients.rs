//! Test clients for numbered messages: a publisher on any node, and gets on the queue's leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_engine::queue::Attempt;
use leveret_engine::{
    Block, Body, ChannelKey, ConfirmOutcome, ConfirmRun, NewRecord, PublishBatch, QueueId,
    SeqRange, Settle, Settlement,
};
use leveret_frontend::Peer;
use leveret_frontend::contract::Event;
use leveret_protocol::connection::Connection;

use super::World;
use crate::client::ClientSession;
use crate::node::Node;
use crate::state::{ConnectionHandle, Endpoints, Mail, Turn};

/// A client that publishes numbers to one queue, with confirms.
pub(crate) struct Publisher {
    node: Arc<Node>,
    _session: ClientSession<Connection>,
    handle: Arc<ConnectionHandle>,
    channel: ChannelKey,
    queue: QueueId,
    last_tag: u64,
    waiting: BTreeMap<u64, u32>,
    /// Whether each message has its number as its deduplication header.
    deduplicated: bool,
    /// Whether the bodies stay outside their blocks, as the large ones of real clients do.
    shares_bodies: bool,
}

impl Publisher {
    /// Connects to machine `to`, which must be up.
    pub(crate) fn connect(world: &World, to: usize, queue: QueueId) -> Self {
        let node = Arc::clone(world.node(to).unwrap());
        let peer = Peer { address: "test".into(), loopback: true, ..Peer::default() };
        let endpoints = Endpoints { local: "test".into(), tls: None };
        let session = node.open_session::<Connection>(peer, endpoints, world.time());
        let handle =
            node.state().connections().all().into_iter().max_by_key(|handle| handle.id).unwrap();
        let channel = ChannelKey { connection: handle.id, number: 1, incarnation: 1 };
        let waiting = BTreeMap::new();
        Self {
            node,
            _session: session,
            handle,
            channel,
            queue,
            last_tag: 0,
            waiting,
            deduplicated: false,
            shares_bodies: false,
        }
    }

    /// Gives each message its number as its deduplication header.
    pub(crate) fn deduplicated(mut self) -> Self {
        self.deduplicated = true;
        self
    }

    pub(crate) fn sharing_bodies(mut self) -> Self {
        self.shares_bodies = true;
        self
    }

    /// Publishes persistent messages as one batch.
    pub(crate) fn publish(&mut self, world: &mut World, numbers: impl IntoIterator<Item = u32>) {
        self.publish_as(world, numbers, true);
    }

    pub(crate) fn publish_as(
        &mut self,
        world: &mut World,
        numbers: impl IntoIterator<Item = u32>,
        persistent: bool,
    ) {
        let now = world.time();
        let mut block = Block::new();
        let first_tag = self.last_tag + 1;
        for number in numbers {
            self.last_tag += 1;
            self.waiting.insert(self.last_tag, number);
            let body = Bytes::from(body(number, world.body_bytes));
            block.push(&NewRecord {
                address: b"\x00\x04main",
                properties: &properties(self.deduplicated.then_some(number)),
                persistent,
                priority: 0,
                expires_at: None,
                body: if self.shares_bodies { Body::Shared(&body) } else { Body::Inline(&body) },
            });
        }
        let run = ConfirmRun { first_record: 0, n: block.len(), channel: self.channel, first_tag };
        let incoming = PublishBatch { block, confirms: [run].into_iter().collect() };
        let Some(cell) = self.node.state().queues().get(self.queue) else { return };
        let mut turn = Turn::new(now);
        self.node.origin().publish(&cell, Some(&self.handle), incoming, Attempt::Final, &mut turn);
        self.node.dispatcher().finish(&mut turn);
        world.pump();
    }

    /// Takes the new confirms, as message numbers with `true` for an ack. Panics on a second
    /// confirm of a message.
    pub(crate) fn answers(&mut self) -> Vec<(u32, bool)> {
        let mut mail = Mail::default();
        self.handle.mailbox.drain(&mut mail, Waker::noop());
        let mut answers = Vec::new();
        for event in mail.events {
            let Event::Settled(settled) = event else { continue };
            let is_acked = settled.outcome == ConfirmOutcome::Accepted;
            for tag in settled.first_tag..settled.first_tag + u64::from(settled.n) {
                let number = self.waiting.remove(&tag).expect("each publish is confirmed once");
                answers.push((number, is_acked));
            }
        }
        answers
    }

    /// Returns the number of unconfirmed publishes.
    pub(crate) fn n_waiting(&self) -> usize {
        self.waiting.len()
    }
}

/// Encoded properties: none, or a header table with `x-deduplication-header` as a long string.
fn properties(header: Option<u32>) -> Vec<u8> {
    let Some(header) = header else { return vec![0, 0] };
    let field = format!("\x16x-deduplication-headerS\0\0\0\x08{header:08x}");
    [&[0x20, 0][..], &(field.len() as u32).to_be_bytes(), field.as_bytes()].concat()
}

/// Returns a body with `number`, padded with zeros to `bytes`.
fn body(number: u32, bytes: usize) -> Vec<u8> {
    let mut body = number.to_be_bytes().to_vec();
    body.resize(bytes.max(body.len()), 0);
    body
}

/// Gets a message from the queue on machine `on`, and settles it if `how` is given. Returns its
/// number and its `redelivered` flag.
pub(crate) fn get(
    world: &mut World,
    on: usize,
    queue: QueueId,
    how: Option<Settlement>,
) -> Option<(u32, bool)> {
    let (_, body, redelivered) = get_content(world, on, queue, how)?;
    Some((u32::from_be_bytes(*body.first_chunk().unwrap()), redelivered))
}

/// Like [`get`], but returns the properties and the body instead of the number.
pub(crate) fn get_content(
    world: &mut World,
    on: usize,
    queue: QueueId,
    how: Option<Settlement>,
) -> Option<(Vec<u8>, Vec<u8>, bool)> {
    let now = world.time();
    let node = Arc::clone(world.node(on)?);
    let cell = node.state().queues().get(queue)?;
    let mut turn = Turn::new(now);
    let got = node.executor().with_queue(&cell, &mut turn, |queue, fx| {
        let (delivery, _) = queue.get(now, fx)?;
        let record = delivery.block.record(delivery.first);
        let range = SeqRange { first: delivery.first_seq, n: 1 };
        if let Some(how) = how {
            queue.settle(&[Settle { consumer: None, range, how }], now, fx);
        }
        Some((record.properties().to_vec(), record.body().bytes().to_vec(), delivery.redelivered))
    });
    node.dispatcher().finish(&mut turn);
    world.pump();
    got
}

/// Gets and acks all messages of a queue from its current leader.
pub(crate) fn drain(world: &mut World, queue: QueueId) -> Vec<u32> {
    let mut all = Vec::new();
    let mut idle = 0;
    while idle < 3 {
        let leader = world.leader(queue).expect("a leader");
        match get(world, leader, queue, Some(Settlement::Ack)) {
            Some((number, _)) => {
                all.push(number);
                idle = 0;
            }
            None => {
                idle += 1;
                world.run_for(100);
            }
        }
    }
    all
}
