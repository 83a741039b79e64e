//! Test clients of the stream `main`, built from the frontend's parts: a publisher with a
//! reference, and the two kinds of members of a group. Each body is a number.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use leveret_engine::queue::lookup::{Found, Lookup, LookupError};
use leveret_engine::queue::membership::GROUP_ARGUMENT;
use leveret_engine::queue::tracking::{Start, StreamAnswer, StreamCall};
use leveret_engine::record::sections::Sections;
use leveret_engine::{
    Command, ConsumerId, Delivery, PeerAddress, QueueId, Seq, SeqRange, Settle, Settlement, Table,
    Value,
};
use leveret_frontend::contract::{Broker, Call, Event};
use leveret_frontend::stream::{
    self, EntryOutcome, PublisherEvent, ReadRequest, ReaderEvent, StreamMessage, StreamPublisher,
    StreamReader,
};
use leveret_frontend::subscriber::{Consumers, Role, SubscribeContext, Subscription};
use leveret_frontend::{Answer, ChannelStats, ClientState, Peer, Subscriber};

use super::amqp::{bind, exchange, table};
use super::{Client, World};
use crate::client::NodeBroker;

/// The most unsettled messages of a member with acks.
const PREFETCH: u16 = 4;

/// The ticket of a member's query for its stored offset, and that of its stores.
const QUERY_TICKET: u64 = 100;
const STORE_TICKET: u64 = 101;

/// Declares the stream on machine 0 as a second partition, so that the second member of a group
/// takes over from the first. Waits for its replicas.
pub(crate) fn declare_partition(world: &mut World) -> QueueId {
    let queue = world.declare_as(0, "main", table(&[("x-queue-type", "stream".into())]));
    make_partition(world, "main");
    world.run_until("all replicas in sync", |world| world.in_sync(queue).len() == world.len());
    world.run_for(1_000);
    queue
}

/// Makes a stream the second partition of a super stream of its own.
pub(crate) fn make_partition(world: &mut World, stream: &str) {
    let name = format!("super-{stream}");
    world.commit_topology(0, exchange(&name, "direct", &[("x-super-stream", true.into())]));
    let first = format!("before-{stream}");
    world.declare_as(0, &first, table(&[("x-queue-type", "stream".into())]));
    for (partition, order) in [(&*first, 0), (stream, 1)] {
        let Command::Bind(mut binding) = bind(&name, partition) else { unreachable!() };
        binding.arguments.insert("x-stream-partition-order", order);
        world.commit_topology(0, Command::Bind(binding));
    }
}

/// Makes a call to a stream through one machine, and waits for the answer.
pub(crate) fn ask_stream(
    world: &mut World,
    machine: usize,
    queue: QueueId,
    call: StreamCall,
) -> Result<StreamAnswer, LookupError> {
    let mut client = Client::new(world.node(machine).unwrap(), world.time());
    client.look_up(queue, Lookup::Stream(call));
    world.pump();
    let mut found = None;
    world.run_until("the stream's answer", |_| {
        found = client.found();
        found.is_some()
    });
    client.leave();
    found.unwrap().map(|found| match found {
        Found::Stream(answer) => answer,
        other => panic!("{other:?}"),
    })
}

/// A connection with the state that the frontend's parts need.
struct Connection {
    client: Client,
    state: ClientState,
    consumers: Consumers,
    stats: ChannelStats,
}

impl Connection {
    fn new(world: &World, machine: usize) -> Self {
        let node = world.node(machine).unwrap();
        let client = Client::new(node, world.time());
        let mut state = ClientState::new(client.channel.connection, Peer::default());
        let loopback = PeerAddress { loopback: true };
        let user = node.state().topology().read().authenticate("guest", b"guest", loopback);
        state.set_user(user.unwrap());
        state.vhost = "/".into();
        let consumers = Consumers::new(Arc::default(), Role::Application);
        Self { client, state, consumers, stats: ChannelStats::default() }
    }

    fn turn<R>(
        &mut self,
        work: impl FnOnce(&mut SubscribeContext<'_, NodeBroker<'_, '_>>) -> R,
    ) -> R {
        let Self { client, state, consumers, stats } = self;
        let now = client.now;
        client.broker(|broker| {
            work(&mut SubscribeContext { client: state, consumers, stats, broker, now })
        })
    }
}

/// A publisher with a reference. Each entry has two messages, whose bodies are its id.
pub(crate) struct Writer {
    connection: Connection,
    publisher: StreamPublisher,
    /// The ids that are confirmed.
    pub(crate) stored: BTreeSet<u64>,
    /// Whether its declare or an entry has failed.
    pub(crate) has_failed: bool,
}

impl Writer {
    pub(crate) fn new(world: &World, machine: usize, reference: &str) -> Self {
        let mut connection = Connection::new(world, machine);
        let key = connection.client.channel;
        let publisher = connection.turn(|cx| {
            StreamPublisher::declare(key, "main", reference, cx.now, cx.client, cx.broker)
        });
        let publisher = publisher.unwrap();
        Self { connection, publisher, stored: BTreeSet::new(), has_failed: false }
    }

    /// Creates a writer, and waits until it may publish.
    pub(crate) fn declared(world: &mut World, machine: usize, reference: &str) -> Self {
        let mut writer = Self::new(world, machine, reference);
        world.pump();
        world.run_until("a declared publisher", |world| writer.poll(world));
        writer
    }

    /// Reads its mail, and returns whether it may publish.
    pub(crate) fn poll(&mut self, world: &World) -> bool {
        let Connection { client, state, stats, .. } = &mut self.connection;
        client.now = world.time();
        for event in client.events() {
            let event = self.publisher.on_event(event, state);
            self.has_failed |= event.is_some_and(|event| event != PublisherEvent::Declared);
        }
        self.publisher.flush_confirms(state, stats, |ids, outcome| match outcome {
            EntryOutcome::Stored => self.stored.extend(ids),
            _ => self.has_failed = true,
        });
        self.publisher.is_declared() && !self.has_failed
    }

    pub(crate) fn publish(&mut self, ids: impl IntoIterator<Item = u64>) {
        self.connection.turn(|cx| {
            for (id, index) in ids.into_iter().flat_map(|id| [(id, 0), (id, 1)]) {
                let (properties, sections, body) = (&[0, 0], Sections::NONE, &id.to_be_bytes());
                let message = StreamMessage { id, index, count: 2, properties, sections, body };
                self.publisher.publish(&message, cx.client, cx.stats, cx.broker);
            }
        });
    }

    /// Publishes one entry of `count` messages of 1 KiB.
    pub(crate) fn publish_batch(&mut self, id: u64, count: u16) {
        self.connection.turn(|cx| {
            for index in 0..count {
                let (properties, sections, body) = (&[0, 0], Sections::NONE, &[0; 1024]);
                let message = StreamMessage { id, index, count, properties, sections, body };
                self.publisher.publish(&message, cx.client, cx.stats, cx.broker);
            }
        });
    }

    /// Publishes entries, and waits for their confirms.
    pub(crate) fn write(&mut self, world: &mut World, ids: std::ops::Range<u64>) {
        self.poll(world);
        self.publish(ids.clone());
        world.pump();
        world.run_until("the confirms", |world| {
            assert!(self.poll(world), "an entry has failed");
            self.publisher.n_unconfirmed() == 0
        });
        assert!(ids.into_iter().all(|id| self.stored.contains(&id)));
    }

    pub(crate) fn leave(self) {
        self.connection.client.leave();
    }
}

/// How a member keeps its progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It acknowledges messages, as over AMQP.
    Acks,
    /// It stores offsets and answers activations, as over the stream protocol.
    Stores,
}

/// A message that a member has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) offset: u64,
    pub(crate) number: u64,
}

/// A member of a group.
pub(crate) struct Member {
    pub(crate) machine: usize,
    connection: Connection,
    queue: QueueId,
    group: Arc<str>,
    part: Part,
    /// The offsets that it has yet to settle or store, oldest first.
    pub(crate) held: VecDeque<u64>,
    /// Whether it was refused, cancelled or disconnected.
    pub(crate) is_out: bool,
}

enum Part {
    Acks { subscriber: Subscriber, id: ConsumerId },
    Stores { reader: StreamReader, must_release: bool },
}

impl Member {
    pub(crate) fn new(
        world: &World,
        machine: usize,
        queue: QueueId,
        group: &str,
        progress: Progress,
    ) -> Self {
        let mut connection = Connection::new(world, machine);
        let key = connection.client.channel;
        let mut is_out = false;
        let part = connection.turn(|cx| match progress {
            Progress::Acks => {
                let start = ("x-stream-offset", Value::from("first"));
                let arguments = table(&[(GROUP_ARGUMENT, group.into()), start]);
                let (queue, tag, no_ack, exclusive) = ("main", "t", false, false);
                let subscription = Subscription { queue, tag, no_ack, exclusive, arguments };
                let mut subscriber = Subscriber::new(key, PREFETCH);
                let call = subscriber.subscribe(subscription, cx).unwrap();
                let Call::Consume { spec, .. } = &call else { panic!() };
                let id = spec.id;
                if let Some(Answer::Consuming(result)) = cx.broker.call(key, call) {
                    is_out = subscriber.on_subscribed(result, cx).is_err();
                }
                Part::Acks { subscriber, id }
            }
            Progress::Stores => {
                let request = ReadRequest {
                    stream: "main",
                    tag: "t",
                    from: Start::First,
                    filter: None,
                    group: Some(group),
                    super_stream: Some("super-main"),
                    properties: Table::new(),
                };
                let reader = StreamReader::subscribe(key, request, cx).unwrap();
                Part::Stores { reader, must_release: false }
            }
        });
        let (group, held) = (group.into(), VecDeque::new());
        Self { machine, connection, queue, group, part, held, is_out }
    }

    /// Reads its mail, and returns the new messages. It gets none while its node has no lease.
    pub(crate) fn poll(&mut self, world: &World) -> Vec<Received> {
        self.connection.client.now = world.time();
        let mut events = self.connection.client.events();
        while !events.is_empty() && !self.is_out {
            events.into_iter().for_each(|event| self.on_event(event));
            events = self.connection.client.events();
        }
        self.release_if_done();
        let node = world.node(self.machine).unwrap();
        if self.is_out || !node.state().is_current(world.time()) {
            return Vec::new();
        }
        let mut deliveries = self.connection.client.take_ready();
        if let Part::Stores { reader, .. } = &mut self.part {
            let Connection { state, stats, .. } = &mut self.connection;
            deliveries.retain(|delivery| reader.accept(delivery, state, stats));
        }
        let received = Vec::from_iter(deliveries.iter().flat_map(messages_of));
        self.held.extend(received.iter().map(|message| message.offset));
        received
    }

    fn on_event(&mut self, event: Event) {
        let (key, queue, reference) = (self.connection.client.channel, self.queue, &self.group);
        self.is_out |= matches!(event, Event::Cancelled { .. } | Event::Close { .. });
        self.is_out |= !self.connection.turn(|cx| match (&mut self.part, event) {
            (Part::Acks { subscriber, .. }, Event::Answer { answer, .. }) => match answer {
                Answer::Consuming(result) => subscriber.on_subscribed(result, cx).is_ok(),
                _ => true,
            },
            (Part::Acks { .. }, _) | (_, Event::Found { ticket: STORE_TICKET, .. }) => true,
            (Part::Stores { reader, .. }, Event::Found { ticket: QUERY_TICKET, result, .. }) => {
                let Ok(Found::Stream(StreamAnswer::Offset(last))) = result else { return false };
                reader.start(last.map(|last| Start::Offset(last + 1)), cx);
                true
            }
            (Part::Stores { reader, must_release }, event) => {
                match reader.on_event(event, cx) {
                    Some(ReaderEvent::Subscribed) => reader.set_reading(true, cx),
                    Some(ReaderEvent::Activated) => {
                        let query = StreamCall::QueryOffset { reference: Arc::clone(reference) };
                        stream::ask(key, QUERY_TICKET, queue, query, cx.broker);
                    }
                    Some(ReaderEvent::Deactivated) => *must_release = true,
                    Some(ReaderEvent::Refused(_) | ReaderEvent::Cancelled) => return false,
                    None => {}
                }
                true
            }
        });
    }

    fn release_if_done(&mut self) {
        if let Part::Stores { reader, must_release } = &mut self.part
            && self.held.is_empty()
            && std::mem::take(must_release)
        {
            self.connection.turn(|cx| reader.release(cx));
        }
    }

    /// Acknowledges or stores its oldest message, and returns that one's offset.
    pub(crate) fn process(&mut self) -> u64 {
        let offset = self.held.pop_front().unwrap();
        self.settle(offset, Settlement::Ack);
        self.release_if_done();
        offset
    }

    /// Requeues its oldest message.
    pub(crate) fn requeue(&mut self) {
        let offset = self.held.pop_front().unwrap();
        self.settle(offset, Settlement::Requeue);
    }

    fn settle(&mut self, offset: u64, how: Settlement) {
        let (key, queue, reference) = (self.connection.client.channel, self.queue, &self.group);
        self.connection.turn(|cx| match &self.part {
            Part::Acks { id, .. } => {
                let range = SeqRange { first: Seq(offset), n: 1 };
                cx.broker.settle(queue, Settle { consumer: Some(*id), range, how });
            }
            Part::Stores { .. } if how == Settlement::Ack => {
                let store = StreamCall::StoreOffset { reference: Arc::clone(reference), offset };
                stream::ask(key, STORE_TICKET, queue, store, cx.broker);
            }
            Part::Stores { .. } => {}
        });
    }

    /// Cancels a member with acks, which keeps its messages.
    pub(crate) fn cancel(&mut self) {
        let Part::Acks { id, .. } = self.part else { panic!("it has no acks") };
        self.connection.client.cancel(self.queue, id);
        self.connection.client.look();
    }

    /// Like [`Self::poll`], after [`Self::cancel`].
    pub(crate) fn finish_cancel(&mut self) {
        self.connection.client.look();
    }

    /// Closes its connection.
    pub(crate) fn leave(mut self) {
        self.connection.turn(|cx| match &mut self.part {
            Part::Acks { subscriber, .. } => _ = subscriber.close(cx),
            Part::Stores { reader, .. } => reader.close(cx),
        });
        while !self.held.is_empty() {
            self.requeue();
        }
        self.connection.client.leave();
    }
}

fn messages_of(delivery: &Delivery) -> impl Iterator<Item = Received> {
    let records = (delivery.first..delivery.first + delivery.n).map(|at| delivery.block.record(at));
    (delivery.first_seq.index()..).zip(records).map(|(offset, record)| Received {
        offset,
        number: u64::from_be_bytes(record.body().bytes().try_into().unwrap()),
    })
}
