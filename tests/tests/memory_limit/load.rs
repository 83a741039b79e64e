//! Runs groups of publishers and their consumers, and checks that every confirmed message arrives.

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use leveret_tests::{Client, FieldTable, Login, TIMEOUT, arguments, exchange, pause, queue, text};

use super::mix::{Consumer, Group, Pace, QueueType};
use super::nodes::{Listeners, Nodes};
use super::wire::{AMQP10_FRAME_BYTES, Amqp10, Publisher};

/// The number of pieces of a slow upload, and the pause after each.
const SLOW_PIECES: usize = 15;
const SLOW_PAUSE: Duration = Duration::from_millis(100);

/// The prefetch count of the consumers that read.
const PREFETCH: u16 = 20;

/// Connected clients, which run from [`Self::start`] until [`Self::finish`].
pub(super) struct Load<'a> {
    nodes: &'a Nodes,
    unstarted: Vec<Upload>,
    publishers: Vec<JoinHandle<()>>,
    /// The stalled uploads, which stay connected to the end.
    stalled: Vec<JoinHandle<Box<dyn Publisher>>>,
    /// The consumers that take nothing, which leave when the publishers have finished.
    idle_consumers: Vec<Box<dyn Any>>,
    readers: Vec<JoinHandle<()>>,
    /// The queues that are read when the publishers have finished.
    backlogs: Vec<Reader>,
    progress: Arc<Progress>,
}

#[derive(Default)]
struct Progress {
    n_confirmed: AtomicUsize,
    is_all_confirmed: AtomicBool,
}

/// One publisher and the numbers of its messages.
struct Upload {
    publisher: Box<dyn Publisher>,
    numbers: Range<usize>,
    group: Group,
}

/// A consumer that expects the messages `0..n_messages` of `size` bytes.
struct Reader {
    node: Listeners,
    queue: String,
    n_messages: usize,
    size: usize,
    is_slow: bool,
}

impl<'a> Load<'a> {
    /// Declares an exchange and the queues of each group, and connects its clients.
    pub(super) fn prepare(nodes: &'a Nodes, groups: &[Group]) -> Self {
        let policy = r#"{"pattern": "^Mirrored", "definition": {"ha-mode": "all"}}"#;
        assert_eq!(nodes.http().request("PUT", "/api/policies/%2f/mirrored", policy).0, 201);
        let mut load = Self {
            nodes,
            unstarted: Vec::new(),
            publishers: Vec::new(),
            stalled: Vec::new(),
            idle_consumers: Vec::new(),
            readers: Vec::new(),
            backlogs: Vec::new(),
            progress: Arc::default(),
        };
        for (index, group) in groups.iter().enumerate() {
            load.add_group(index, group);
        }
        load
    }

    /// Lets the publishers begin.
    pub(super) fn start(&mut self) {
        for upload in self.unstarted.drain(..) {
            if upload.group.pace == Pace::Stalled {
                self.stalled.push(stall_upload(upload.publisher, upload.group.size));
            } else {
                let progress = Arc::clone(&self.progress);
                self.publishers.push(spawn(move || upload.run(&progress)));
            }
        }
    }

    pub(super) fn n_confirmed(&self) -> usize {
        self.progress.n_confirmed.load(Ordering::Relaxed)
    }

    /// Waits until every message is confirmed and consumed, and checks the brokers' memory.
    pub(super) fn finish(mut self) {
        self.start();
        let n_failed = self.publishers.drain(..).filter_map(|thread| thread.join().err()).count();
        self.nodes.check_peaks();
        assert_eq!(n_failed, 0, "publishers failed; see their panic messages above");
        self.progress.is_all_confirmed.store(true, Ordering::Relaxed);
        self.idle_consumers.clear();
        for reader in std::mem::take(&mut self.backlogs) {
            self.start_reader(reader);
        }
        let n_failed = self.readers.drain(..).filter_map(|thread| thread.join().err()).count();
        self.nodes.check_peaks();
        assert_eq!(n_failed, 0, "consumers failed; see their panic messages above");
    }

    fn add_group(&mut self, index: usize, group: &Group) {
        let exchange = format!("group{index}");
        let per_publisher = group.n_rounds * group.protocol.n_channels();
        let n_messages =
            if group.pace == Pace::Stalled { 0 } else { group.n_publishers * per_publisher };
        let mut admin = connect(self.nodes.nth(index));
        declare_exchange(&mut admin, &exchange);
        for (n, plan) in group.queues.iter().enumerate() {
            let queue = format!("{:?}-{index}-{n}", plan.kind);
            declare_queue(&mut admin, &queue, plan.kind, &exchange);
            let node = self.nodes.nth(index + n + 1);
            let is_slow = plan.consumer == Consumer::Slow;
            let reader = Reader { node, queue, n_messages, size: group.size, is_slow };
            self.add_consumer(plan.consumer, reader);
        }
        for n in 0..group.n_publishers {
            let publisher = group.protocol.connect(self.nodes.nth(n), &exchange);
            let numbers = n * per_publisher..(n + 1) * per_publisher;
            self.unstarted.push(Upload { publisher, numbers, group: group.clone() });
        }
    }

    fn add_consumer(&mut self, consumer: Consumer, reader: Reader) {
        match consumer {
            Consumer::Fast | Consumer::Slow => return self.start_reader(reader),
            Consumer::Absent => {}
            Consumer::Stalled => {
                let mut client = connect(reader.node);
                client.consume(1, &reader.queue, "", false);
                self.idle_consumers.push(Box::new(client));
            }
            Consumer::WithoutCredit => {
                self.idle_consumers.push(Box::new(Amqp10::receiver(reader.node, &reader.queue)));
            }
        }
        self.backlogs.push(reader);
    }

    fn start_reader(&mut self, reader: Reader) {
        let progress = Arc::clone(&self.progress);
        self.readers.push(spawn(move || reader.run(&progress)));
    }
}

/// Sends most of a message. The connection stays open as long as the result exists.
fn stall_upload(mut publisher: Box<dyn Publisher>, size: usize) -> JoinHandle<Box<dyn Publisher>> {
    spawn(move || {
        let bytes = publisher.encode(&[body(usize::MAX, size)]);
        let most = bytes.len() - bytes.len() / 16;
        // A large AMQP 1.0 message stops between two frames.
        let end = if most > AMQP10_FRAME_BYTES { most - most % AMQP10_FRAME_BYTES } else { most };
        // The broker may close this client.
        let _ = publisher.write(&bytes[..end]);
        publisher
    })
}

impl Upload {
    fn run(mut self, progress: &Progress) {
        let Group { protocol, size, pace, .. } = self.group;
        for first in self.numbers.step_by(protocol.n_channels()) {
            let numbers = first..first + protocol.n_channels();
            let bodies: Vec<_> = numbers.map(|number| body(number, size)).collect();
            let bytes = self.publisher.encode(&bodies);
            drop(bodies);
            let n_pieces = if pace == Pace::Slow { SLOW_PIECES } else { 1 };
            let written = bytes.chunks(bytes.len().div_ceil(n_pieces)).try_for_each(|piece| {
                if pace == Pace::Slow {
                    pause(SLOW_PAUSE);
                }
                self.publisher.write(piece)
            });
            let confirmed = self.publisher.await_confirms();
            assert!(
                written.is_ok() && confirmed.is_ok(),
                "{pace:?} {protocol:?} publisher of {size} bytes: {written:?}, {confirmed:?}"
            );
            progress.n_confirmed.fetch_add(protocol.n_channels(), Ordering::Relaxed);
        }
    }
}

impl Reader {
    fn run(self, progress: &Progress) {
        let Self { node, queue, n_messages, size, is_slow } = self;
        let mut client = connect(node);
        client.prefetch(1, PREFETCH);
        client.consume(1, &queue, "", false);
        let mut missing: BTreeSet<_> = (0..n_messages).collect();
        while !missing.is_empty() {
            let is_all_confirmed = progress.is_all_confirmed.load(Ordering::Relaxed);
            let Some(message) = client.message_within(1, TIMEOUT) else {
                assert!(!is_all_confirmed, "{queue} lacks {missing:?}");
                continue;
            };
            let number = message.number() as usize;
            assert!(missing.remove(&number), "{queue} has an unexpected message {number}");
            assert!(message.body == body(number, size), "{queue} has damaged message {number}");
            if is_slow && !is_all_confirmed {
                pause(SLOW_PAUSE);
            }
            client.ack(1, message.delivery_tag, false);
        }
        client.close();
    }
}

/// Returns a body that begins with its number.
fn body(number: usize, size: usize) -> Vec<u8> {
    let mut body = vec![number as u8; size];
    body[..8].copy_from_slice(&(number as u64).to_be_bytes());
    body
}

fn connect(node: Listeners) -> Client {
    let mut client = Client::login(node.amqp, &Login::default());
    client.open(1);
    client
}

/// Declares a fanout exchange, which also gets the MQTT topic of its name.
fn declare_exchange(admin: &mut Client, name: &str) {
    let declare = exchange::Declare {
        exchange: name.into(),
        kind: "fanout".into(),
        durable: true,
        ..Default::default()
    };
    admin.call(1, declare);
    let bind = exchange::Bind {
        destination: name.into(),
        source: "amq.topic".into(),
        routing_key: name.into(),
        ..Default::default()
    };
    admin.call(1, bind);
}

fn declare_queue(admin: &mut Client, name: &str, kind: QueueType, exchange: &str) {
    let arguments = match kind {
        QueueType::Quorum => arguments([("x-queue-type", text("quorum"))]),
        QueueType::Classic | QueueType::Mirrored => FieldTable::default(),
    };
    admin.declare_durable(1, name, arguments);
    let bind = queue::Bind { queue: name.into(), exchange: exchange.into(), ..Default::default() };
    admin.call(1, bind);
}
