//! Reads the keys of a shovel's parameter, under their current and their older names.

use std::time::Duration;

use leveret_codec::Table;
use leveret_model::parameter::ParameterValue;

use super::stamp::Overrides;
use crate::LinkError;
use crate::amqp::{Edits, short, table_of};
use crate::endpoint::Endpoints;
use crate::hash::fnv1a;
use crate::transfer::AckMode;

const AMQP_1: &str = "amqp10";
const PREFETCH: u16 = 1000;
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// The range of `reconnect-delay` in seconds. A positive value outside it is moved into it.
const RECONNECT_SECONDS: (f64, f64) = (0.1, 86_400.0);

#[derive(Debug)]
pub(super) struct Definition {
    pub(super) source: Side,
    pub(super) destination: Side,
    pub(super) origin: Origin,
    pub(super) target: Target,
    pub(super) consumer_name: String,
    pub(super) consumer_arguments: Table,
    pub(super) prefetch: u16,
    pub(super) ack_mode: AckMode,
    pub(super) delete_after: DeleteAfter,
    pub(super) duration: Option<Duration>,
    pub(super) reconnect_delay: Option<Duration>,
    pub(super) overrides: Overrides,
    /// The counterpart of `overrides` for an AMQP 1.0 destination.
    pub(super) edits: Edits,
    /// Whether a message waits until the destination exchange routes it.
    pub(super) is_mandatory: bool,
    pub(super) adds_forward_headers: bool,
    pub(super) adds_timestamp_header: bool,
}

/// The settings that the source and the destination have in common.
#[derive(Debug)]
pub(super) struct Side {
    pub(super) protocol: &'static str,
    pub(super) endpoints: Endpoints,
    pub(super) queue_arguments: Table,
    pub(super) is_predeclared: bool,
}

/// The source of the messages.
#[derive(Debug)]
pub(super) enum Origin {
    Queue(String),
    Exchange {
        name: String,
        key: String,
    },
    /// The address of an AMQP 1.0 node.
    Node(String),
}

/// The address at the destination. A message keeps the parts that are absent.
#[derive(Debug, Default)]
pub(super) struct Target {
    /// The address of an AMQP 1.0 node, which excludes the other parts.
    pub(super) node: Option<String>,
    pub(super) queue: Option<String>,
    pub(super) exchange: Option<String>,
    pub(super) key: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeleteAfter {
    Never,
    QueueLength,
    Count(u64),
}

/// A name in the definition, with its key in the `x-shovelled` header and its field in the status.
pub(super) struct Name<'a> {
    pub(super) key: &'static str,
    pub(super) field: &'static str,
    pub(super) value: &'a str,
}

impl Definition {
    pub(super) fn parse(value: &ParameterValue) -> Result<Self, LinkError> {
        let keys = Keys(value);
        let source = Side::parse(keys, "src")?;
        let destination = Side::parse(keys, "dest")?;
        let origin = match (keys.name("src-queue")?, keys.name("src-exchange")?) {
            _ if source.is_amqp_1() => Origin::Node(keys.address("src-address")?),
            (Some(name), None) => Origin::Queue(name),
            (None, Some(name)) => {
                Origin::Exchange { name, key: keys.name("src-exchange-key")?.unwrap_or_default() }
            }
            _ => return Err(LinkError::new("set exactly one of src-queue and src-exchange")),
        };
        let target = if destination.is_amqp_1() {
            Target { node: Some(keys.address("dest-address")?), ..Target::default() }
        } else {
            Target {
                node: None,
                queue: keys.name("dest-queue")?,
                exchange: keys.name("dest-exchange")?,
                key: keys.name("dest-exchange-key")?,
            }
        };
        source.check_uris("src-uri")?;
        destination.check_uris("dest-uri")?;
        if target.queue.is_some() && target.exchange.is_some() {
            return Err(LinkError::new("set at most one of dest-queue and dest-exchange"));
        }
        let ack_mode = keys.read(&["ack-mode"], |value| {
            value.as_str().and_then(AckMode::parse).ok_or_else(|| expected("an ack mode"))
        })?;
        let prefetch = keys.read(&["src-prefetch-count", "prefetch-count"], number)?;
        let delete_after = keys.read(&["src-delete-after", "delete-after"], delete_after)?;
        if source.is_amqp_1() && delete_after == Some(DeleteAfter::QueueLength) {
            return Err(LinkError::new("src-delete-after: AMQP 1.0 has no queue-length"));
        }
        let duration = keys.read(&["src-delete-after-duration"], number)?;
        let overrides =
            keys.read(&["dest-publish-properties", "publish-properties"], Overrides::parse)?;
        Ok(Self {
            source,
            destination,
            origin,
            target,
            consumer_name: keys.name("src-consumer-name")?.unwrap_or_default(),
            consumer_arguments: keys.read(&["src-consumer-args"], table_of)?.unwrap_or_default(),
            // The cast saturates, and rounding up keeps a fraction from meaning no limit.
            prefetch: prefetch.filter(|&n| n >= 0.0).map_or(PREFETCH, |n| n.ceil() as u16),
            ack_mode: ack_mode.unwrap_or_default(),
            delete_after: delete_after.unwrap_or(DeleteAfter::Never),
            duration: duration.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()),
            reconnect_delay: reconnect_delay(keys.read(&["reconnect-delay"], number)?),
            overrides: overrides.unwrap_or_default(),
            edits: Edits::parse(value)?,
            is_mandatory: keys.flag(&["dest-mandatory"])?,
            adds_forward_headers: keys
                .flag(&["dest-add-forward-headers", "add-forward-headers"])?,
            adds_timestamp_header: keys
                .flag(&["dest-add-timestamp-header", "add-timestamp-header"])?,
        })
    }
}

/// The digests are stored, so their inputs must not change. They leave out hosts, credentials and
/// tuning, which a redefinition can change without losing the shovel's progress.
impl Definition {
    /// Returns a digest of the settings that select messages and their destination.
    pub(super) fn selection_digest(&self) -> u64 {
        let vhosts = [&self.source, &self.destination].map(|side| side.endpoints.first().vhost());
        let names = self.origin.names().into_iter().chain(self.target.names());
        let texts = vhosts.into_iter().chain(names.flat_map(|name| [name.key, name.value]));
        let mut arguments = self.consumer_arguments.clone();
        arguments.0.sort_by(|a, b| a.0.cmp(&b.0));
        fnv1a(texts.flat_map(|text| text.bytes().chain([0xFF])).chain(arguments.to_bytes()))
    }

    /// Returns a digest of the selection and of `src-delete-after`, unless that is `never`.
    pub(super) fn countdown_digest(&self) -> Option<u64> {
        let count = match self.delete_after {
            DeleteAfter::Never => return None,
            DeleteAfter::QueueLength => None,
            DeleteAfter::Count(n) => Some(n),
        };
        let numbers = count.into_iter().chain([self.selection_digest()]);
        Some(fnv1a(numbers.flat_map(u64::to_le_bytes)))
    }
}

impl Side {
    fn parse(keys: Keys<'_>, prefix: &str) -> Result<Self, LinkError> {
        let key = |name| format!("{prefix}-{name}");
        let protocol = keys.read(&[&key("protocol")], |value| match value.as_str() {
            Some("amqp091") => Ok("amqp091"),
            Some("local") => Ok("local"),
            Some(AMQP_1) => Ok(AMQP_1),
            _ => Err(expected("amqp091, amqp10 or local")),
        })?;
        let endpoints = keys.read(&[&key("uri")], Endpoints::parse)?;
        Ok(Self {
            protocol: protocol.unwrap_or("amqp091"),
            endpoints: endpoints.ok_or_else(|| LinkError::new(key("uri") + " is missing"))?,
            queue_arguments: keys.read(&[&key("queue-args")], table_of)?.unwrap_or_default(),
            is_predeclared: keys.flag(&[&key("predeclared")])?,
        })
    }

    pub(super) fn is_amqp_1(&self) -> bool {
        self.protocol == AMQP_1
    }

    /// Checks the parts of the URIs that only AMQP 1.0 reads.
    fn check_uris(&self, key: &str) -> Result<(), LinkError> {
        if self.is_amqp_1() {
            for endpoint in self.endpoints.iter() {
                endpoint.amqp10().map_err(|error| error.context(key))?;
            }
        }
        Ok(())
    }
}

impl Origin {
    pub(super) fn queue(&self) -> Option<&str> {
        if let Self::Queue(name) = self { Some(name) } else { None }
    }

    pub(super) fn names(&self) -> Vec<Name<'_>> {
        match self {
            Self::Queue(value) => vec![Name { key: "src-queue", field: "src_queue", value }],
            Self::Node(value) => vec![Name { key: "src-address", field: "src_address", value }],
            Self::Exchange { name, key } => vec![
                Name { key: "src-exchange", field: "src_exchange", value: name },
                Name { key: "src-exchange-key", field: "src_exchange_key", value: key },
            ],
        }
    }
}

impl Target {
    /// Returns the exchange and the routing key, as far as they are fixed.
    pub(super) fn address(&self) -> (Option<&str>, Option<&str>) {
        match &self.queue {
            Some(queue) => (Some(""), Some(queue)),
            None => (self.exchange.as_deref(), self.key.as_deref()),
        }
    }

    /// Returns the queue that receives every message, also if the default exchange addresses it.
    pub(super) fn only_queue(&self) -> Option<&str> {
        if let (Some(""), queue) = self.address() { queue } else { None }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = Name<'_>> {
        [
            ("dest-address", "dest_address", &self.node),
            ("dest-exchange", "dest_exchange", &self.exchange),
            ("dest-exchange-key", "dest_exchange_key", &self.key),
            ("dest-queue", "dest_queue", &self.queue),
        ]
        .into_iter()
        .filter_map(|(key, field, value)| Some(Name { key, field, value: value.as_deref()? }))
    }
}

#[derive(Clone, Copy)]
struct Keys<'a>(&'a ParameterValue);

impl Keys<'_> {
    /// Parses the first of `names` that is present, and names it in an error.
    fn read<T>(
        self,
        names: &[&str],
        parse: impl FnOnce(&ParameterValue) -> Result<T, LinkError>,
    ) -> Result<Option<T>, LinkError> {
        let found = names.iter().find_map(|name| Some((name, self.0.get(name)?)));
        found.map(|(name, value)| parse(value).map_err(|error| error.context(name))).transpose()
    }

    fn name(self, key: &str) -> Result<Option<String>, LinkError> {
        self.read(&[key], short_text)
    }

    fn address(self, key: &str) -> Result<String, LinkError> {
        let address = self.0.get(key).and_then(ParameterValue::as_str).filter(|it| !it.is_empty());
        address.map(str::to_owned).ok_or_else(|| LinkError::new(format!("{key} is missing")))
    }

    fn flag(self, names: &[&str]) -> Result<bool, LinkError> {
        let flag =
            self.read(names, |value| value.as_bool().ok_or_else(|| expected("a boolean")))?;
        Ok(flag.unwrap_or(false))
    }
}

pub(super) fn short_text(value: &ParameterValue) -> Result<String, LinkError> {
    short(value.as_str().ok_or_else(|| expected("a string"))?).map(Into::into)
}

pub(super) fn number(value: &ParameterValue) -> Result<f64, LinkError> {
    match *value {
        ParameterValue::Integer(value) => Ok(value as f64),
        ParameterValue::Float(value) if !value.is_nan() => Ok(value),
        _ => Err(expected("a number")),
    }
}

fn delete_after(value: &ParameterValue) -> Result<DeleteAfter, LinkError> {
    match (value.as_str(), number(value)) {
        (Some("never"), _) => Ok(DeleteAfter::Never),
        (Some("queue-length"), _) => Ok(DeleteAfter::QueueLength),
        (_, Ok(n)) if n >= 0.0 => Ok(DeleteAfter::Count(n as u64)),
        _ => Err(expected("never, queue-length or a number from 0")),
    }
}

fn reconnect_delay(seconds: Option<f64>) -> Option<Duration> {
    let (least, most) = RECONNECT_SECONDS;
    match seconds {
        Some(0.0) => None,
        Some(seconds) if seconds > 0.0 => Some(Duration::from_secs_f64(seconds.clamp(least, most))),
        _ => Some(RECONNECT_DELAY),
    }
}

pub(super) fn expected(kind: &str) -> LinkError {
    LinkError::new(format!("expected {kind}"))
}
