//! Tests of a connection on a fake node. This file has the client that they share.

mod connection;
mod management;
mod publishing;
mod receiving;
mod runs;
mod service_bus;
mod transactions;

use leveret_amqp10::{
    Attach, DeliveryState, Disposition, Error, Flow, FrameKind, Head, Message, Open, Performative,
    Properties, Role, Sasl, Transfer, Value, put_data,
};
use leveret_codec::Table;
use leveret_frontend::Container as _;
use leveret_model::{Command, QueueDeclare};

use crate::Settings;
use crate::testing::{WIDE, World, credit, receiver, sender};

/// The handle of the link to the queue `q`.
const TO_QUEUE: u32 = 0;

/// Returns a world with a session, the queue `q` and a link to it.
fn with_queue(kind: &str, arguments: &[(&str, leveret_codec::Value)]) -> World {
    let mut world = opened();
    world.declare(kind, arguments);
    world
}

fn opened() -> World {
    let mut world = World::local(Settings::default());
    world.open(&Open::default());
    world
}

fn message(head: &Head<'_>, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    head.encode(&mut bytes);
    put_data(&mut bytes, body);
    bytes
}

fn addressed(to: &str, body: &[u8]) -> Vec<u8> {
    let properties = Properties { to: Some(to), ..Properties::default() };
    message(&Head { properties, ..Head::default() }, body)
}

fn transfer(handle: u32, id: u32) -> Transfer<'static> {
    Transfer { handle, delivery_id: Some(id), ..Transfer::default() }
}

fn outcome(first: u32, state: DeliveryState<'_>) -> Disposition<'_> {
    let (role, state) = (Role::Receiver, Some(state));
    Disposition { role, first, settled: true, state, ..Disposition::default() }
}

/// Returns a flow that lets the session send `limit` transfers since its begin.
fn window(limit: u32) -> Flow<'static> {
    Flow { incoming_window: limit, ..Flow::default() }
}

impl World {
    fn declare(&mut self, kind: &str, more: &[(&str, leveret_codec::Value)]) {
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", kind);
        more.iter().for_each(|(key, value)| arguments.insert(*key, value.clone()));
        let declare = QueueDeclare {
            vhost: "/".into(),
            name: "q".into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments,
            user: "guest".into(),
            id: None,
        };
        self.node.apply(&Command::DeclareQueue(declare)).unwrap();
        self.put(sender(TO_QUEUE, Some("/queues/q")));
        self.take_frames();
    }

    fn transfer(&mut self, transfer: Transfer<'_>, payload: &[u8]) {
        let mut bytes = Vec::new();
        transfer.put(&mut bytes, 0, payload);
        self.send(bytes);
    }

    /// Publishes to `q` in one read, with the delivery ids from 0.
    fn publish<T: AsRef<[u8]>>(&mut self, bodies: impl IntoIterator<Item = T>) {
        let mut bytes = Vec::new();
        for (id, body) in (0..).zip(bodies) {
            transfer(TO_QUEUE, id).put(&mut bytes, 0, &message(&Head::default(), body.as_ref()));
        }
        self.send(bytes);
    }

    /// Attaches a link, and discards all output so far.
    fn attach(&mut self, attach: &Attach<'_>) {
        self.put(*attach);
        self.take_frames();
    }

    /// Returns the ready and the unacknowledged messages of the only queue.
    fn counts(&self) -> (u64, u64) {
        let [(_, ready, unacked)] = self.node.contents()[..] else { panic!("not one queue") };
        (ready, unacked)
    }

    /// Takes the received frames, each as a few words.
    fn lines(&mut self) -> Vec<String> {
        self.take_frames().iter().map(|(kind, body)| summary(*kind, body)).collect()
    }
}

fn summary(kind: FrameKind, body: &[u8]) -> String {
    let with = |name: &str, error: Option<Error<'_>>| {
        error.map_or_else(|| name.to_owned(), |it| format!("{name} {}", it.condition))
    };
    if kind == FrameKind::Sasl {
        return match Sasl::decode(body).unwrap() {
            Sasl::Mechanisms(it) => Vec::from_iter(it.mechanisms.iter()).join(" "),
            Sasl::Outcome(it) => format!("outcome {}", it.code),
            _ => "challenge".to_owned(),
        };
    }
    let Ok((performative, payload)) = Performative::decode(body) else { return "empty".to_owned() };
    match performative {
        Performative::Open(_) => "open".to_owned(),
        Performative::Begin(_) => "begin".to_owned(),
        Performative::Attach(it) if it.source.is_none() && it.target.is_none() => "refusal".into(),
        Performative::Attach(_) => "attach".to_owned(),
        Performative::Flow(Flow { link_credit: Some(credit), delivery_count, drain, .. }) => {
            format!(
                "{} {credit} after {}",
                if drain { "drained" } else { "credit" },
                delivery_count.unwrap()
            )
        }
        Performative::Flow(it) => format!("window {}", it.incoming_window),
        Performative::Transfer(_) => match Message::decode(payload) {
            Ok(Message { head, body, .. }) => match body.only_data() {
                Some(data) => String::from_utf8_lossy(data).into_owned(),
                None => format!(
                    "{} {}",
                    head.properties.subject.unwrap(),
                    body.value().unwrap_or(Value::Null)
                ),
            },
            Err(_) => "part".to_owned(),
        },
        Performative::Disposition(Disposition { first, last, state, settled, .. }) => {
            let state = match state.unwrap() {
                DeliveryState::Rejected(error) => with("rejected", error),
                DeliveryState::Declared(_) => "declared".to_owned(),
                DeliveryState::Transactional(state) => {
                    format!("staged {:?}", state.outcome.unwrap()).to_lowercase()
                }
                other => format!("{other:?}").to_lowercase(),
            };
            format!("{first}..={} {state}{}", last.unwrap_or(first), if settled { "" } else { "?" })
        }
        Performative::Detach(it) => with("detach", it.error),
        Performative::End(it) => with("end", it.error),
        Performative::Close(it) => with("close", it.error),
    }
}
