//! The client side of STOMP 1.2. Every frame whose answer matters asks for a receipt.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_engine::Timestamp;
use leveret_protocol_stomp::testing::CONNECT;
use leveret_protocol_stomp::{Connection, Settings, Transport, frame_len};

use super::{Closure, Delivery, Event, Outgoing, Style, Subscription, Transacted, Wire};
use crate::node::Node;
use crate::replication::tests::simulation::ledger::{Outcome, Settled};
use crate::testing::Socket;

pub(super) struct Stomp {
    style: Style,
    subscription_id: String,
    has_transaction: bool,
    is_committing: bool,
    n_deliveries: u64,
    /// The `ack` header of each unsettled delivery, by its tag.
    ack_ids: BTreeMap<u64, String>,
}

/// The headers of a frame that the client sends.
type Headers<'a> = Vec<(&'a str, String)>;

impl Stomp {
    pub(super) fn connect(node: &Node, style: &Style, now: Timestamp) -> (Socket, Self) {
        let mut socket = Socket::open(node, now, |connection: &mut Connection| {
            connection.wire.configure(
                Arc::new(Settings::default()),
                Arc::default(),
                Transport::Tcp,
            );
        });
        socket.write(CONNECT.as_bytes());
        let wire = Self {
            style: style.clone(),
            subscription_id: String::new(),
            has_transaction: false,
            is_committing: false,
            n_deliveries: 0,
            ack_ids: BTreeMap::new(),
        };
        (socket, wire)
    }

    /// Returns the header that puts a frame into the transaction, which it begins if necessary.
    fn join_transaction(&mut self, socket: &mut Socket) -> (&'static str, String) {
        let header = ("transaction", "t".to_owned());
        if !std::mem::replace(&mut self.has_transaction, true) {
            send(socket, "BEGIN", vec![header.clone()], b"");
        }
        header
    }

    fn handle(&mut self, frame: &str, events: &mut Vec<Event>) {
        let (head, body) = frame.split_once("\n\n").unwrap();
        let body = body.trim_end_matches(['\0', '\n']);
        let header =
            |name: &str| head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        match head.lines().next().unwrap() {
            "CONNECTED" => {}
            "RECEIPT" => events.push(self.receipt(header("receipt-id").unwrap())),
            "MESSAGE" => {
                self.n_deliveries += 1;
                if let Some(id) = header("ack") {
                    self.ack_ids.insert(self.n_deliveries, id.to_owned());
                }
                events.push(Event::Delivered(Delivery {
                    tag: self.n_deliveries,
                    is_redelivered: header("redelivered") == Some("true"),
                    offset: header("x-stream-offset").map(|offset| offset.parse().unwrap()),
                    body: body.into(),
                    ..Delivery::default()
                }));
            }
            "ERROR" => self.error(header("message").unwrap(), body, events),
            command => panic!("O4: an unexpected frame {command}"),
        }
    }

    fn receipt(&mut self, id: &str) -> Event {
        match id {
            "SUBSCRIBE" => Event::ConsumerStarted,
            "UNSUBSCRIBE" => Event::ConsumerEnded,
            "COMMIT" => {
                self.is_committing = false;
                Event::TransactionEnded(Outcome::Confirmed)
            }
            "ABORT" => Event::TransactionEnded(Outcome::RolledBack),
            number => Event::Answered(number.parse().unwrap(), Outcome::Confirmed),
        }
    }

    fn error(&self, message: &str, detail: &str, events: &mut Vec<Event>) {
        let closure = match message {
            "Message rejected" => {
                if self.is_committing {
                    events.push(Event::TransactionEnded(Outcome::CommitFailed));
                }
                Closure::Refusal
            }
            "Server cancelled subscription" => {
                events.push(Event::ConsumerCancelled);
                Closure::Missing
            }
            "not_found" => Closure::Missing,
            "connection_forced" | "internal_error" => Closure::Outage,
            // It replaces an ERROR that has waited for the confirms of an unreachable queue.
            "Confirms timed out" => Closure::Outage,
            _ => Closure::Other,
        };
        events.push(Event::Closed(closure, format!("{message}: {detail}")));
    }
}

impl Wire for Stomp {
    fn publish(&mut self, socket: &mut Socket, message: Outgoing) {
        let destination = match message.exchange.as_str() {
            "" => format!("/amq/queue/{}", message.key),
            exchange => format!("/exchange/{exchange}/{}", message.key),
        };
        let mut headers = vec![
            ("destination", destination),
            ("persistent", message.is_persistent.to_string()),
            ("priority", message.priority.to_string()),
            ("content-length", message.body.len().to_string()),
        ];
        headers.extend(message.ttl_ms.map(|ms| ("expiration", ms.to_string())));
        for (name, value) in message.headers.iter() {
            let text = value.as_str().map(str::to_owned);
            headers.push((name, text.unwrap_or_else(|| value.as_i64().unwrap().to_string())));
        }
        if self.style.transacted == Transacted::Nothing {
            headers.push(("receipt", message.number.to_string()));
        } else {
            headers.push(self.join_transaction(socket));
        }
        send(socket, "SEND", headers, &message.body);
    }

    fn end_transaction(&mut self, socket: &mut Socket, commits: bool) {
        let command = if commits { "COMMIT" } else { "ABORT" };
        let headers = vec![self.join_transaction(socket), ("receipt", command.to_owned())];
        send(socket, command, headers, b"");
        self.has_transaction = false;
        self.is_committing = commits;
    }

    fn consume(&mut self, socket: &mut Socket, subscription: &Subscription<'_>) {
        self.subscription_id = subscription.actor.to_string();
        let ack = if subscription.no_ack { "auto" } else { "client-individual" };
        let mut headers = vec![
            ("id", self.subscription_id.clone()),
            ("destination", format!("/amq/queue/{}", subscription.queue)),
            ("ack", ack.to_owned()),
            ("prefetch-count", self.style.prefetch.to_string()),
            ("receipt", "SUBSCRIBE".to_owned()),
        ];
        if subscription.is_stream {
            headers.push(("x-stream-offset", "first".to_owned()));
        }
        send(socket, "SUBSCRIBE", headers, b"");
    }

    fn cancel(&mut self, socket: &mut Socket) {
        let headers =
            vec![("id", self.subscription_id.clone()), ("receipt", "UNSUBSCRIBE".to_owned())];
        send(socket, "UNSUBSCRIBE", headers, b"");
    }

    fn settle(&mut self, socket: &mut Socket, tag: u64, how: Settled) {
        let mut headers = vec![("id", self.ack_ids.remove(&tag).unwrap())];
        if self.style.transacted == Transacted::PublishesAndAcks {
            headers.push(self.join_transaction(socket));
        }
        if how == Settled::Ack {
            return send(socket, "ACK", headers, b"");
        }
        headers.push(("requeue", (how != Settled::Reject).to_string()));
        send(socket, "NACK", headers, b"");
    }

    fn receive(&mut self, socket: &mut Socket) -> Vec<Event> {
        let received = socket.read();
        let mut rest = &received[..];
        let mut events = Vec::new();
        while !rest.is_empty() {
            let (frame, after) = rest.split_at(frame_len(rest));
            // A single newline is a heart-beat.
            if frame != b"\n" {
                self.handle(str::from_utf8(frame).unwrap(), &mut events);
            }
            rest = after;
        }
        events
    }

    fn has_backlog(&self) -> bool {
        false
    }
}

fn send(socket: &mut Socket, command: &str, headers: Headers<'_>, body: &[u8]) {
    socket.write(format!("{command}\n").as_bytes());
    for (name, value) in headers {
        socket.write(format!("{name}:{value}\n").as_bytes());
    }
    socket.write(b"\n");
    socket.write(body);
    socket.write(b"\0");
}
