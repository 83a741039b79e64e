//! The client side of AMQP 1.0, in the dialect of RabbitMQ or of Service Bus.
//!
//! It has one session, with a link for each target and one for the consumer. Transfers leave in the
//! order of their operations, so one that waits for credit holds up the later ones. The client
//! reconnects when the node ends any of its links.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_amqp10::{
    Attach, Begin, Coordinator, DeliveryState, Detach, Disposition, Error, Flow, Frame, FrameKind,
    Head, Header, MapBuf, Message, Modified, Open, Performative, ProtocolHeader, Role,
    SenderSettleMode, Source, TransactionCommand, TransactionalState, Transfer, Value, put_data,
    put_value,
};
use leveret_engine::Timestamp;
use leveret_protocol_amqp10::testing::{WIDE, login, receiver, sender};
use leveret_protocol_amqp10::{Connection, Settings, Transport};
use leveret_service_bus::{SasKey, SasKeys};

use super::{Closure, Delivery, Event, Outgoing, Protocol, Style, Subscription, Transacted, Wire};
use crate::node::Node;
use crate::replication::tests::simulation::ledger::{Outcome, Settled};
use crate::testing::Socket;

/// The handles of the link that brings the token's response, and of the consumer's link.
const TOKEN_RESPONSES: u32 = 0;
const CONSUMER: u32 = 1;

/// The addresses of the links for tokens and for transactions. The latter is not sent.
const CBS: &str = "$cbs";
const COORDINATOR: &str = "$coordinator";

/// The most payload in one transfer frame, in bytes.
const PART_BYTES: usize = 60_000;

/// The idle timeout that the client asks for, in milliseconds. It answers each heartbeat with one.
const IDLE_MS: u32 = 40_000;

pub(super) struct Amqp10 {
    style: Style,
    /// Whether the node has accepted the token, or needs none.
    is_authorized: bool,
    backlog: VecDeque<Step>,
    /// The links to targets, by address.
    senders: BTreeMap<String, Sender>,
    consumer: Consumer,
    /// The client's handle for each of the node's.
    handles: BTreeMap<u32, u32>,
    transaction: Transaction,
    /// The transfer frames that were sent, and how many the session's window allows.
    n_frames: u32,
    n_frames_max: u32,
    n_deliveries: u32,
    /// The purpose of each unsettled transfer, by its delivery id.
    unsettled: BTreeMap<u32, Purpose>,
    /// The id and the payload so far of the delivery that is arriving.
    arriving: Option<(u32, Vec<u8>)>,
}

/// An operation that may have to wait.
enum Step {
    Send {
        address: String,
        payload: Vec<u8>,
        purpose: Purpose,
    },
    Accept(u32),
    Discharge {
        commits: bool,
    },
    /// The frames that start the consumer.
    Attach(Vec<u8>),
}

#[derive(Clone, Copy)]
enum Purpose {
    Token,
    Publish(usize),
    Declare,
    Discharge { commits: bool },
}

#[derive(PartialEq)]
enum Transaction {
    None,
    Declaring,
    Open(Vec<u8>),
}

struct Sender {
    handle: u32,
    n_sent: u32,
    n_sent_max: u32,
}

#[derive(Default)]
struct Consumer {
    no_ack: bool,
    is_detaching: bool,
    /// The deliveries that the link may have sent since its attach.
    limit: u32,
}

impl Amqp10 {
    pub(super) fn connect(node: &Node, style: &Style, now: Timestamp) -> (Socket, Self) {
        let key = SasKey::new("key", "secret", "guest", "/");
        let token = key.sign("sb://host/", now.0 / 1_000 + 1_000_000);
        let mut socket = Socket::open(node, now, |connection: &mut Connection| {
            let service_bus = Some(Arc::new(SasKeys::new(vec![key])));
            connection.configure(Settings { service_bus, ..Settings::default() }, Transport::Tcp);
        });
        let needs_token = style.protocol == Protocol::ServiceBus;
        let open = Open { idle_time_out: Some(IDLE_MS), ..Open::default() };
        if needs_token {
            socket.write(&login("ANONYMOUS", b"", &open));
        } else {
            socket.write(&login("PLAIN", b"\0guest\0guest", &open));
        }
        put(socket.output(), Begin { incoming_window: WIDE, ..Begin::default() });
        let mut wire = Self {
            style: style.clone(),
            is_authorized: !needs_token,
            backlog: VecDeque::new(),
            senders: BTreeMap::new(),
            consumer: Consumer::default(),
            handles: BTreeMap::new(),
            transaction: Transaction::None,
            n_frames: 0,
            n_frames_max: 0,
            n_deliveries: 0,
            unsettled: BTreeMap::new(),
            arriving: None,
        };
        if needs_token {
            wire.put_token(&mut socket, &token);
        }
        (socket, wire)
    }

    fn put_token(&mut self, socket: &mut Socket, token: &str) {
        let name = TOKEN_RESPONSES.to_string();
        put(socket.output(), Attach { name: &name, ..receiver(TOKEN_RESPONSES, CBS) });
        put(socket.output(), self.credit(TOKEN_RESPONSES, 1));
        let request = MapBuf::new(|map| {
            map.string_entry("operation", "put-token");
            map.string_entry("name", "sb://host/");
        });
        let mut payload = Vec::new();
        Head { application_properties: request.view(), ..Head::default() }.encode(&mut payload);
        put_value(&mut payload, |out| out.string(token));
        self.push(socket, Step::Send { address: CBS.to_owned(), payload, purpose: Purpose::Token });
    }

    fn address(&self, exchange: &str, key: &str) -> String {
        if self.style.protocol == Protocol::ServiceBus {
            key.to_owned()
        } else if exchange.is_empty() {
            format!("/queues/{key}")
        } else {
            format!("/exchanges/{exchange}/{key}")
        }
    }

    /// Returns a flow that lets a link send `limit` messages since its attach.
    fn credit(&self, handle: u32, limit: u32) -> Flow<'static> {
        Flow {
            incoming_window: WIDE,
            next_outgoing_id: self.n_frames,
            handle: Some(handle),
            link_credit: Some(limit),
            ..Flow::default()
        }
    }

    fn add_credit(&mut self, socket: &mut Socket) {
        self.consumer.limit += 1;
        if !self.consumer.is_detaching {
            put(socket.output(), self.credit(CONSUMER, self.consumer.limit));
        }
    }

    fn push(&mut self, socket: &mut Socket, step: Step) {
        self.backlog.push_back(step);
        self.flush(socket);
    }

    fn flush(&mut self, socket: &mut Socket) {
        while let Some(step) = self.backlog.pop_front() {
            if !self.take_step(socket, &step) {
                return self.backlog.push_front(step);
            }
        }
    }

    /// Returns `false` if the step has to wait.
    fn take_step(&mut self, socket: &mut Socket, step: &Step) -> bool {
        let is_transacted = self.style.transacted != Transacted::Nothing;
        match step {
            Step::Send { address, payload, purpose: Purpose::Token } => {
                self.transfer(socket, address, payload, Purpose::Token, None)
            }
            _ if !self.is_authorized => false,
            Step::Attach(frames) => {
                socket.write(frames);
                true
            }
            Step::Send { address, payload, purpose } if !is_transacted => {
                self.transfer(socket, address, payload, *purpose, None)
            }
            Step::Send { address, payload, purpose } => {
                let Some(txn_id) = &self.transaction_id(socket) else { return false };
                let state =
                    DeliveryState::Transactional(TransactionalState { txn_id, outcome: None });
                self.transfer(socket, address, payload, *purpose, Some(state))
            }
            Step::Accept(id) => {
                let Some(txn_id) = &self.transaction_id(socket) else { return false };
                let outcome = DeliveryState::Accepted.outcome();
                let state = DeliveryState::Transactional(TransactionalState { txn_id, outcome });
                self.dispose(socket, *id, state);
                true
            }
            &Step::Discharge { commits } => {
                let Some(txn_id) = &self.transaction_id(socket) else { return false };
                let payload = command(
                    TransactionCommand::DISCHARGE,
                    &[Value::Binary(txn_id), Value::Bool(!commits)],
                );
                self.transfer(socket, COORDINATOR, &payload, Purpose::Discharge { commits }, None)
            }
        }
    }

    /// Returns the id of the open transaction, or else asks for one.
    fn transaction_id(&mut self, socket: &mut Socket) -> Option<Vec<u8>> {
        if let Transaction::Open(id) = &self.transaction {
            return Some(id.clone());
        }
        let payload = command(TransactionCommand::DECLARE, &[]);
        if self.transaction == Transaction::None
            && self.transfer(socket, COORDINATOR, &payload, Purpose::Declare, None)
        {
            self.transaction = Transaction::Declaring;
        }
        None
    }

    /// Sends a delivery, and attaches its link first. Returns `false` if it has to wait.
    fn transfer(
        &mut self,
        socket: &mut Socket,
        address: &str,
        payload: &[u8],
        purpose: Purpose,
        state: Option<DeliveryState<'_>>,
    ) -> bool {
        let new_handle = CONSUMER + 1 + self.senders.len() as u32;
        let link = self.senders.entry(address.to_owned()).or_insert_with(|| {
            let name = new_handle.to_string();
            let mut attach = Attach { name: &name, ..sender(new_handle, Some(address)) };
            if address == COORDINATOR {
                attach.target = Some(Coordinator::default().into());
            }
            put(socket.output(), attach);
            Sender { handle: new_handle, n_sent: 0, n_sent_max: 0 }
        });
        let has_window = self.n_frames < self.n_frames_max;
        // A session that begins with a closed window gets no credit either.
        let is_attached = self.handles.values().any(|handle| *handle == link.handle);
        let may_send = match has_window {
            true => link.n_sent < link.n_sent_max,
            false => self.style.ignores_window && is_attached,
        };
        if !may_send {
            return false;
        }
        let tag = self.n_deliveries.to_be_bytes();
        let mut parts = payload.chunks(PART_BYTES).peekable();
        while let Some(part) = parts.next() {
            let transfer = Transfer {
                handle: link.handle,
                delivery_id: Some(self.n_deliveries),
                delivery_tag: Some(&tag),
                more: parts.peek().is_some(),
                state,
                ..Transfer::default()
            };
            transfer.put(socket.output(), 0, part);
            self.n_frames += 1;
        }
        link.n_sent += 1;
        self.unsettled.insert(self.n_deliveries, purpose);
        self.n_deliveries += 1;
        true
    }

    fn dispose(&mut self, socket: &mut Socket, id: u32, state: DeliveryState<'_>) {
        let disposition = Disposition {
            role: Role::Receiver,
            first: id,
            settled: true,
            state: Some(state),
            ..Disposition::default()
        };
        put(socket.output(), disposition);
        self.add_credit(socket);
    }

    fn handle(&mut self, socket: &mut Socket, body: &[u8], events: &mut Vec<Event>) {
        let (performative, payload) = Performative::decode(body).unwrap();
        match performative {
            Performative::Open(_) => {}
            Performative::Begin(begin) => self.n_frames_max = begin.incoming_window,
            Performative::Attach(attach) => {
                let handle = attach.name.parse().unwrap();
                self.handles.insert(attach.handle, handle);
                // A refusal has no source, and a detach follows it.
                if handle == CONSUMER && attach.source.is_some() {
                    events.push(Event::ConsumerStarted);
                }
            }
            Performative::Flow(flow) => self.note_flow(&flow),
            Performative::Transfer(transfer) => {
                self.receive_part(socket, &transfer, payload, events)
            }
            // A disposition of the node's own deliveries reports their timeout.
            Performative::Disposition(disposition) if disposition.role == Role::Sender => {}
            Performative::Disposition(disposition) => {
                let ids = disposition.first..=disposition.last.unwrap_or(disposition.first);
                for id in ids {
                    let purpose =
                        self.unsettled.remove(&id).expect("O4: an outcome without a transfer");
                    events.extend(self.note_outcome(purpose, disposition.state.unwrap()));
                }
            }
            Performative::Detach(detach) => {
                let is_consumer = self.handles.remove(&detach.handle) == Some(CONSUMER);
                if is_consumer && self.consumer.is_detaching && detach.error.is_none() {
                    return events.push(Event::ConsumerEnded);
                }
                if is_consumer {
                    events.push(Event::ConsumerCancelled);
                }
                events.push(self.closed(detach.error));
            }
            Performative::End(end) => events.push(self.closed(end.error)),
            Performative::Close(close) => events.push(self.closed(close.error)),
        }
    }

    fn note_flow(&mut self, flow: &Flow<'_>) {
        self.n_frames_max = flow.next_incoming_id.unwrap_or(0) + flow.incoming_window;
        let handle = flow.handle.and_then(|handle| self.handles.get(&handle));
        if let Some(link) = self.senders.values_mut().find(|link| Some(&link.handle) == handle) {
            link.n_sent_max = flow.delivery_count.unwrap_or(0) + flow.link_credit.unwrap_or(0);
        }
    }

    fn receive_part(
        &mut self,
        socket: &mut Socket,
        transfer: &Transfer<'_>,
        part: &[u8],
        events: &mut Vec<Event>,
    ) {
        let first = || (transfer.delivery_id.unwrap(), Vec::new());
        self.arriving.get_or_insert_with(first).1.extend_from_slice(part);
        if transfer.more {
            return;
        }
        let (id, payload) = self.arriving.take().unwrap();
        let message = Message::decode(&payload).unwrap();
        if self.handles[&transfer.handle] == TOKEN_RESPONSES {
            let status = message.head.application_properties.get("status-code");
            assert_eq!(status.and_then(Value::as_i64), Some(202), "L1: a token is refused");
            self.is_authorized = true;
            return;
        }
        events.push(Event::Delivered(Delivery {
            tag: id.into(),
            is_redelivered: !message.head.header.first_acquirer,
            offset: message.head.annotations.get("x-stream-offset").and_then(Value::as_u64),
            body: message.body.only_data().unwrap().to_vec(),
            ..Delivery::default()
        }));
        if self.consumer.no_ack {
            self.add_credit(socket);
        }
    }

    fn note_outcome(&mut self, purpose: Purpose, state: DeliveryState<'_>) -> Option<Event> {
        let is_accepted = matches!(state, DeliveryState::Accepted | DeliveryState::Released);
        match (purpose, state) {
            (Purpose::Token, _) => None,
            (Purpose::Declare, DeliveryState::Declared(declared)) => {
                self.transaction = Transaction::Open(declared.txn_id.to_vec());
                None
            }
            (Purpose::Declare, _) => panic!("L1: a transaction is refused with {state:?}"),
            (Purpose::Discharge { commits }, _) => {
                self.transaction = Transaction::None;
                let outcome = match (commits, is_accepted) {
                    (false, _) => Outcome::RolledBack,
                    (true, true) => Outcome::Confirmed,
                    (true, false) => Outcome::CommitFailed,
                };
                Some(Event::TransactionEnded(outcome))
            }
            (Purpose::Publish(_), _) if self.style.transacted != Transacted::Nothing => None,
            // As with a confirm of AMQP 0-9-1, the ledger knows whether it needed a route.
            (Purpose::Publish(number), _) if is_accepted => {
                Some(Event::Answered(number, Outcome::Confirmed))
            }
            (Purpose::Publish(number), DeliveryState::Rejected(Some(error))) => {
                let outcome = if is_missing(&error) { Outcome::Open } else { Outcome::Refused };
                Some(Event::Answered(number, outcome))
            }
            (Purpose::Publish(_), _) => panic!("O4: a publish has the outcome {state:?}"),
        }
    }

    fn closed(&self, error: Option<Error<'_>>) -> Event {
        let Some(error) = error else {
            return Event::Closed(Closure::Other, "no error".to_owned());
        };
        let closure = match error.condition {
            _ if is_missing(&error) => Closure::Missing,
            "amqp:connection:forced" | "amqp:internal-error" | "amqp:illegal-state" => {
                Closure::Outage
            }
            // A client that does not read sends no heartbeats.
            "amqp:resource-limit-exceeded" => Closure::Outage,
            "amqp:session:window-violation" if self.style.ignores_window => Closure::Outage,
            _ => Closure::Other,
        };
        let text = format!("{}: {}", error.condition, error.description.unwrap_or_default());
        Event::Closed(closure, text)
    }
}

impl Wire for Amqp10 {
    fn publish(&mut self, socket: &mut Socket, message: Outgoing) {
        // Headers that start with `x-` are annotations.
        let [annotations, properties] = [true, false].map(|is_annotation| {
            MapBuf::new(|map| {
                if is_annotation && let Some(due_at) = message.due_at {
                    map.entry("x-opt-scheduled-enqueue-time", Value::Timestamp(due_at as i64));
                }
                let own = message
                    .headers
                    .iter()
                    .filter(|(name, _)| name.starts_with("x-") == is_annotation);
                for (name, value) in own {
                    let value = value
                        .as_str()
                        .map_or_else(|| Value::Long(value.as_i64().unwrap()), Value::String);
                    if is_annotation {
                        map.entry(name, value);
                    } else {
                        map.string_entry(name, value);
                    }
                }
            })
        });
        let (priority, ttl) = (Some(message.priority), message.ttl_ms.map(|ms| ms as u32));
        let head = Head {
            header: Header { durable: message.is_persistent, priority, ttl, ..Header::default() },
            annotations: annotations.view(),
            application_properties: properties.view(),
            ..Head::default()
        };
        let mut payload = Vec::new();
        head.encode(&mut payload);
        put_data(&mut payload, &message.body);
        let address = self.address(&message.exchange, &message.key);
        self.push(
            socket,
            Step::Send { address, payload, purpose: Purpose::Publish(message.number) },
        );
    }

    fn end_transaction(&mut self, socket: &mut Socket, commits: bool) {
        self.push(socket, Step::Discharge { commits });
    }

    fn consume(&mut self, socket: &mut Socket, subscription: &Subscription<'_>) {
        let filter = MapBuf::new(|map| {
            if subscription.is_stream {
                map.entry("rabbitmq:stream-offset-spec", "first");
            }
        });
        let properties = MapBuf::new(|map| {
            if let Some(group) = subscription.group {
                map.entry("x-stream-group", group);
            }
        });
        let address = self.address("", subscription.queue);
        let mode = if subscription.no_ack {
            SenderSettleMode::Settled
        } else {
            SenderSettleMode::Unsettled
        };
        let attach = Attach {
            name: &CONSUMER.to_string(),
            source: Some(Source {
                address: Some(&address),
                filter: filter.view(),
                ..Source::default()
            }),
            snd_settle_mode: mode,
            properties: properties.view(),
            ..receiver(CONSUMER, &address)
        };
        let limit = self.style.prefetch.into();
        self.consumer = Consumer { no_ack: subscription.no_ack, is_detaching: false, limit };
        let mut frames = Vec::new();
        put(&mut frames, attach);
        put(&mut frames, self.credit(CONSUMER, limit));
        if self.is_authorized {
            socket.write(&frames);
        } else {
            self.push(socket, Step::Attach(frames));
        }
    }

    fn cancel(&mut self, socket: &mut Socket) {
        self.consumer.is_detaching = true;
        put(socket.output(), Detach { handle: CONSUMER, closed: true, error: None });
    }

    fn settle(&mut self, socket: &mut Socket, tag: u64, how: Settled) {
        if self.style.transacted == Transacted::PublishesAndAcks {
            return self.push(socket, Step::Accept(tag as u32));
        }
        let state = match how {
            Settled::Ack => DeliveryState::Accepted,
            Settled::Reject => DeliveryState::Rejected(None),
            Settled::Fail => {
                DeliveryState::Modified(Modified { delivery_failed: true, ..Modified::default() })
            }
            Settled::Return => DeliveryState::Released,
            Settled::Defer => DeliveryState::Modified(Modified {
                undeliverable_here: true,
                ..Modified::default()
            }),
        };
        self.dispose(socket, tag as u32, state);
    }

    fn receive(&mut self, socket: &mut Socket) -> Vec<Event> {
        let received = socket.read();
        let mut rest = &received[..];
        let mut events = Vec::new();
        while !rest.is_empty() {
            if rest.first_chunk().and_then(ProtocolHeader::decode).is_some() {
                rest = &rest[8..];
                continue;
            }
            let (frame, len) = Frame::split(rest, u32::MAX).unwrap().unwrap();
            if frame.body.is_empty() {
                socket.write(&rest[..len]);
            } else if frame.kind == FrameKind::Amqp {
                self.handle(socket, frame.body, &mut events);
            }
            rest = &rest[len..];
        }
        self.flush(socket);
        events
    }

    fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }
}

fn put<'a>(out: &mut Vec<u8>, performative: impl Into<Performative<'a>>) {
    performative.into().put(out, 0);
}

/// Returns the payload of a message to the coordinator.
fn command(descriptor: u64, fields: &[Value<'_>]) -> Vec<u8> {
    let mut payload = Vec::new();
    put_value(&mut payload, |out| {
        out.described(descriptor, |out| {
            out.list(|list| fields.iter().for_each(|it| list.value(*it)))
        });
    });
    payload
}

fn is_missing(error: &Error<'_>) -> bool {
    matches!(error.condition, "amqp:not-found" | "amqp:resource-deleted")
}
