//! A test client that calls the [`Broker`] interface directly, without a wire protocol.

use std::sync::Arc;
use std::task::Waker;

use leveret_engine::queue::lookup::{DEFER_MS, Found, Lookup, LookupError, Schedule};
use leveret_engine::record::sections::Sections;
use leveret_engine::{
    Annotation, Body, Budget, ChannelCredit, ChannelKey, ConfirmOutcome, ConsumerId, ConsumerSpec,
    Delivery, HandOver, NewRecord, QueueId, SeqRange, Settle, Settlement, Table, Timestamp,
};
use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call, Event};

use crate::client::{Batches, NodeBroker};
use crate::node::Node;
use crate::state::{ConnectionHandle, Endpoints, LocalMail, Mail, Source, Taking, Turn};

/// A connection with one channel on one node.
pub(crate) struct Client {
    node: Arc<Node>,
    /// The time of the client's next action.
    pub(crate) now: Timestamp,
    /// Whether published messages are persistent.
    pub(crate) persistent: bool,
    pub(crate) priority: u8,
    /// The encoded properties of published messages.
    pub(crate) properties: Vec<u8>,
    /// The channel's global prefetch, and the consumers that share it.
    credit: Option<Arc<ChannelCredit>>,
    sharing: Vec<(QueueId, ConsumerId)>,
    handle: Arc<ConnectionHandle>,
    pending: Batches,
    own: LocalMail,
    mail: Mail,
    pub(crate) channel: ChannelKey,
    next_tag: u64,
    /// The received publisher confirms: delivery tag and outcome.
    pub(crate) settled: Vec<(u64, ConfirmOutcome)>,
    pub(crate) cancelled: Vec<ConsumerId>,
    /// The reason, if the node has closed the connection.
    pub(crate) closed: Option<String>,
    answers: Vec<Answer>,
    replies: Vec<String>,
    /// The received events that the client has asked for.
    notices: Vec<Event>,
}

impl Client {
    pub(crate) fn new(node: &Arc<Node>, now: Timestamp) -> Self {
        Self::speaking(leveret_engine::view::AMQP_0_9_1, node, now)
    }

    /// Creates a client whose connection has this protocol.
    pub(crate) fn speaking(protocol: &'static str, node: &Arc<Node>, now: Timestamp) -> Self {
        let node = Arc::clone(node);
        let id = node.state().ids().connection();
        let endpoints = Endpoints { local: "test".into(), tls: None };
        let handle = Arc::new(ConnectionHandle::new(id, protocol, endpoints));
        node.state().connections().add(&handle);
        let channel = ChannelKey { connection: id, number: 1, incarnation: 1 };
        Self {
            node,
            now,
            persistent: false,
            priority: 0,
            properties: vec![0, 0],
            credit: None,
            sharing: Vec::new(),
            handle,
            pending: Batches::default(),
            own: LocalMail::default(),
            mail: Mail::default(),
            channel,
            next_tag: 0,
            settled: Vec::new(),
            cancelled: Vec::new(),
            closed: None,
            answers: Vec::new(),
            replies: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Sets a global prefetch limit that all consumers of the client share.
    pub(crate) fn with_channel_limit(self, limit: u32) -> Self {
        Self { credit: Some(Arc::new(ChannelCredit::new(limit))), ..self }
    }

    /// Runs `work` on the broker interface, in one turn.
    pub(crate) fn broker<R>(&mut self, work: impl FnOnce(&mut NodeBroker<'_, '_>) -> R) -> R {
        self.turn(work)
    }

    /// Takes the received direct replies.
    pub(crate) fn replies(&mut self) -> Vec<String> {
        self.look();
        std::mem::take(&mut self.replies)
    }

    pub(crate) fn turn<R>(&mut self, work: impl FnOnce(&mut NodeBroker<'_, '_>) -> R) -> R {
        let mut turn = Turn::for_connection(self.handle.id, &mut self.own, self.now);
        let mut broker =
            NodeBroker::new(self.node.clients(), &self.handle, &mut self.pending, &mut turn);
        let result = work(&mut broker);
        broker.flush();
        self.node.dispatcher().finish(&mut turn);
        result
    }

    /// Publishes with confirms.
    pub(crate) fn publish(&mut self, queue: QueueId, bodies: &[&str]) {
        let (channel, persistent, priority) = (self.channel, self.persistent, self.priority);
        let (mut tag, properties) = (self.next_tag, self.properties.clone());
        self.turn(|broker| {
            for body in bodies {
                tag += 1;
                let record = NewRecord {
                    address: b"\x00\x01q",
                    properties: &properties,
                    persistent,
                    priority,
                    expires_at: None,
                    body: Body::Inline(body.as_bytes()),
                };
                broker.publish(queue, &record, Some((channel, tag)));
            }
        });
        self.next_tag = tag;
    }

    /// Publishes a message that is due in `delay_ms`, with a confirm. Returns its schedule's id.
    pub(crate) fn schedule(&mut self, queue: QueueId, body: &[u8], delay_ms: u64) -> u64 {
        self.next_tag += 1;
        let (now, confirm) = (self.now, Some((self.channel, self.next_tag)));
        let record = NewRecord {
            address: b"\x00\x01q",
            properties: &[0, 0],
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(body),
        };
        self.turn(|broker| {
            let schedule = Schedule::new(now.plus(delay_ms), now, broker.random()).unwrap();
            broker.set_sections(schedule.added_to(Sections::NONE).unwrap().view());
            broker.publish(queue, &record, confirm);
            broker.set_sections(Sections::NONE);
            schedule.id
        })
    }

    pub(crate) fn defer(&mut self, queue: QueueId, delivery: &Delivery) {
        let annotation = Annotation { reason: None, delay_ms: Some(DEFER_MS) };
        self.turn(|broker| broker.annotate(queue, delivery.first_seq, annotation));
        self.settle(queue, delivery, Settlement::Requeue);
    }

    /// Starts a lookup; [`Client::found`] returns its answer.
    pub(crate) fn look_up(&mut self, queue: QueueId, lookup: Lookup) {
        let channel = self.channel;
        self.turn(|broker| broker.call(channel, Call::Lookup { queue, ticket: 0, lookup }));
    }

    /// Takes the oldest answer to a lookup.
    pub(crate) fn found(&mut self) -> Option<Result<Found, LookupError>> {
        self.take_events();
        let mut answers = self.notices.extract_if(.., |event| matches!(event, Event::Found { .. }));
        let Event::Found { result, .. } = answers.next()? else { unreachable!() };
        Some(result)
    }

    pub(crate) fn call(&mut self, call: Call) {
        let channel = self.channel;
        let answer = self.turn(|broker| broker.call(channel, call));
        self.answers.extend(answer);
    }

    /// Lets the connection's task find its socket empty.
    pub(crate) fn drain_socket(&self) {
        self.handle.presence.note_drained(self.node.state().n_interruptions(), self.now);
    }

    /// Closes the socket of a connection that its node does not read.
    pub(crate) fn give_up(&self) {
        self.handle.presence.give_up();
    }

    /// Makes a call that has no answer.
    pub(crate) fn request(&mut self, call: Call) {
        let channel = self.channel;
        self.turn(|broker| broker.call(channel, call));
    }

    /// Takes the received notices.
    pub(crate) fn notices(&mut self) -> Vec<Event> {
        self.look();
        std::mem::take(&mut self.notices)
    }

    /// Takes the response to the last call.
    pub(crate) fn answer(&mut self) -> Answer {
        self.look();
        self.answers.pop().expect("an answer")
    }

    pub(crate) fn has_response(&mut self) -> bool {
        self.look();
        !self.answers.is_empty()
    }

    /// Drains the mailbox and retries the calls that are due.
    pub(crate) fn look(&mut self) {
        self.take_events();
        for retry in std::mem::take(&mut self.mail.retries) {
            let answer = self.turn(|broker| broker.retry(retry));
            self.answers.extend(answer);
        }
    }

    /// Takes the new events as they are, for a caller that never [looks](Self::look).
    pub(crate) fn events(&mut self) -> Vec<Event> {
        self.handle.mailbox.drain(&mut self.mail, Waker::noop());
        let mut events = std::mem::take(&mut self.mail.events);
        events.append(&mut self.own.events);
        events
    }

    fn take_events(&mut self) {
        for event in self.events() {
            match event {
                Event::Settled(settled) => {
                    let tags = settled.first_tag..settled.first_tag + u64::from(settled.n);
                    self.settled.extend(tags.map(|tag| (tag, settled.outcome)));
                }
                Event::Answer { answer, .. } => self.answers.push(answer),
                Event::Reply { block, .. } => self.replies.extend((0..block.len()).map(|at| {
                    String::from_utf8_lossy(block.record(at).body().bytes()).into_owned()
                })),
                Event::Cancelled { consumer, .. } => self.cancelled.push(consumer),
                Event::Close { text, .. } => self.closed = Some(text),
                notice => self.notices.push(notice),
            }
        }
    }

    pub(crate) fn spec(&mut self, prefetch: u16) -> ConsumerSpec {
        ConsumerSpec {
            id: self.node.state().ids().consumer(),
            channel: self.channel,
            tag: "tag".into(),
            no_ack: false,
            exclusive: false,
            prefetch,
            priority: 0,
            channel_credit: self.credit.clone(),
            read: Default::default(),
            arguments: Table::default(),
            user: "guest".into(),
        }
    }

    /// Starts a consumer; [`Client::answer`] returns the response.
    pub(crate) fn consume(&mut self, queue: QueueId, spec: ConsumerSpec) -> ConsumerId {
        let id = spec.id;
        self.sharing.extend(self.credit.as_ref().map(|_| (queue, id)));
        self.call(Call::Consume { queue, spec });
        id
    }

    /// Returns whether a consumer may have deliveries to take.
    pub(crate) fn has_ready(&self) -> bool {
        !self.mail.ready.is_empty() || !self.own.ready.is_empty()
    }

    /// Takes all deliveries for the client's consumers.
    pub(crate) fn take(&mut self) -> Vec<Delivery> {
        self.look();
        self.take_ready()
    }

    /// Like [`Self::take`], after [`Self::events`].
    pub(crate) fn take_ready(&mut self) -> Vec<Delivery> {
        let mut taken = Vec::new();
        loop {
            let mut ready = std::mem::take(&mut self.mail.ready);
            ready.append(&mut self.own.ready);
            if ready.is_empty() {
                return taken;
            }
            for ready in ready {
                let budget = Budget { records: 1000, bytes: 1 << 20 };
                let mut turn = Turn::for_connection(self.handle.id, &mut self.own, self.now);
                match &ready.source {
                    Source::Queue(cell) => {
                        while self.node.executor().with_queue(cell, &mut turn, |queue, fx| {
                            queue.take(ready.consumer, budget, self.now, &mut taken, fx)
                        }) {}
                    }
                    Source::Proxy(consumer) => {
                        let consumers = self.node.origin().consumers();
                        while consumers.take_deliveries(
                            consumer,
                            budget,
                            Taking::ForClient,
                            &mut taken,
                        ) {}
                    }
                }
                self.node.dispatcher().finish(&mut turn);
            }
        }
    }

    pub(crate) fn settle(&mut self, queue: QueueId, delivery: &Delivery, how: Settlement) {
        let range = SeqRange { first: delivery.first_seq, n: delivery.n };
        let get = delivery.consumer == ConsumerId::GET;
        let consumer = (!get).then_some(delivery.consumer);
        self.turn(|broker| broker.settle(queue, Settle { consumer, range, how }));
        for (queue, consumer) in self.sharing.clone() {
            let channel = self.channel;
            self.turn(|broker| broker.call(channel, Call::Credit { queue, consumer }));
        }
    }

    /// Cancels a consumer; [`Client::answer`] returns its last deliveries.
    pub(crate) fn cancel(&mut self, queue: QueueId, consumer: ConsumerId) {
        self.call(Call::Cancel { queue, consumer, hand_over: HandOver::AtOnce });
    }

    /// Drops the connection without a close handshake.
    pub(crate) fn leave(self) {
        self.node.origin().requests().forget_requests_of(&self.handle);
        self.node.clients().disconnected(&self.handle, Vec::new(), self.now);
    }

    pub(crate) fn accepted(&self) -> Vec<u64> {
        assert!(self.settled.iter().all(|(_, how)| *how == ConfirmOutcome::Accepted));
        self.settled.iter().map(|(tag, _)| *tag).collect()
    }
}

pub(crate) fn bodies(deliveries: &[Delivery]) -> Vec<String> {
    let records = deliveries.iter().flat_map(|delivery| {
        (delivery.first..delivery.first + delivery.n).map(|at| delivery.block.record(at))
    });
    records.map(|record| String::from_utf8_lossy(record.body().bytes()).into_owned()).collect()
}
