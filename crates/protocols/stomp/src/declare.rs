//! Derives queues and consumer arguments from the headers of SEND and SUBSCRIBE.
// rabbitmq: STOMP plugin, queue properties

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leveret_codec::{SHORT_STRING_MAX, Table, Value};
use leveret_frontend::declarer::TopologyRequest;
use md5::{Digest as _, Md5};

use crate::destination::Destination;
use crate::fault::{Fault, Outcome};
use crate::frame::Frame;

/// The headers that are numeric queue arguments.
const NUMBERS: [&str; 7] = [
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-stream-filter-size-bytes",
    "x-stream-max-segment-size-bytes",
];

/// The headers that are textual queue arguments.
const TEXTS: [&str; 4] =
    ["x-dead-letter-exchange", "x-dead-letter-routing-key", "x-max-age", "x-queue-type"];

/// Returns the declare of a `/queue/` destination.
pub(crate) fn shared_queue(name: &str, frame: Frame<'_>) -> Outcome<TopologyRequest> {
    Ok(TopologyRequest::DeclareQueue {
        name: name.to_owned(),
        durable: frame.flag("durable").unwrap_or(true),
        exclusive: frame.flag("exclusive").unwrap_or(false),
        auto_delete: frame.flag("auto-delete").unwrap_or(false),
        arguments: queue_arguments(frame)?,
    })
}

/// Returns the declare of a `/temp-queue/`, which the broker names.
pub(crate) fn temporary_queue() -> TopologyRequest {
    TopologyRequest::DeclareQueue {
        name: String::new(),
        durable: false,
        exclusive: true,
        auto_delete: true,
        arguments: Table::new(),
    }
}

/// Returns whether a SUBSCRIBE or UNSUBSCRIBE is about a durable subscription.
pub(crate) fn is_durable(frame: Frame<'_>) -> bool {
    ["durable", "persistent"].iter().any(|name| frame.flag(name) == Some(true))
}

/// Returns the name and the declare of the queue that a subscription binds with `key`.
pub(crate) fn subscription_queue(
    destination: &Destination<'_>,
    key: &str,
    frame: Frame<'_>,
    random: [u8; 16],
) -> Outcome<(String, TopologyRequest)> {
    let durable = is_durable(frame);
    let chosen = frame.text("x-queue-name")?;
    let is_shared = matches!(destination, Destination::Topic(_)) && (durable || chosen.is_some());
    let name = match chosen {
        Some(name) if (1..=SHORT_STRING_MAX).contains(&name.len()) => name.into_owned(),
        Some(_) => return Err(Fault::invalid_header("x-queue-name", "1 to 255 bytes long")),
        None if durable => {
            let id = frame.get("id").ok_or_else(|| Fault::missing_header("id"))?;
            generated_name(durable_digest(key.as_bytes(), &id))
        }
        None => generated_name(random),
    };
    let declare = TopologyRequest::DeclareQueue {
        name: name.clone(),
        durable,
        exclusive: frame.flag("exclusive").unwrap_or(!is_shared),
        auto_delete: frame.flag("auto-delete").unwrap_or(true),
        arguments: queue_arguments(frame)?,
    };
    Ok((name, declare))
}

fn generated_name(bytes: [u8; 16]) -> String {
    format!("stomp-subscription-{}", URL_SAFE_NO_PAD.encode(bytes))
}

/// Hashes the Erlang term `{Key, Id}`. Definitions from RabbitMQ have queues with these names.
fn durable_digest(key: &[u8], id: &[u8]) -> [u8; 16] {
    let mut term = vec![0x83, 0x68, 2];
    for text in [key, id] {
        if text.is_empty() {
            term.push(0x6a);
        } else {
            term.push(0x6b);
            term.extend((text.len() as u16).to_be_bytes());
            term.extend(text);
        }
    }
    Md5::digest(term).into()
}

fn queue_arguments(frame: Frame<'_>) -> Outcome<Table> {
    let mut arguments = Table::new();
    for name in NUMBERS {
        if let Some(number) = frame.number(name)? {
            arguments.insert(name, Value::Long(number));
        }
    }
    for name in TEXTS {
        if let Some(text) = frame.text(name)? {
            arguments.insert(name, text.trim());
        }
    }
    Ok(arguments)
}

pub(crate) fn consumer_arguments(frame: Frame<'_>) -> Outcome<Table> {
    let mut arguments = Table::new();
    if let Some(priority) = frame.number("x-priority")? {
        arguments.insert("x-priority", Value::Long(priority));
    }
    if let Some(offset) = frame.text("x-stream-offset")? {
        let value = match offset.split_once('=') {
            Some(("offset", number)) => number.parse().ok().map(Value::Long),
            Some(("timestamp", seconds)) => seconds.parse().ok().map(Value::Timestamp),
            Some(_) => None,
            None => Some(Value::from(&*offset)),
        };
        let expected = "first, last, next, offset=N or timestamp=SECONDS";
        let value = value.ok_or_else(|| Fault::invalid_header("x-stream-offset", expected))?;
        arguments.insert("x-stream-offset", value);
    }
    if let Some(filter) = frame.text("x-stream-filter")? {
        let values = filter.split(',').map(Value::from).collect();
        arguments.insert("x-stream-filter", Value::Array(values));
    }
    if let Some(matches) = frame.flag("x-stream-match-unfiltered") {
        arguments.insert("x-stream-match-unfiltered", matches);
    }
    Ok(arguments)
}
