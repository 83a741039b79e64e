//! Consumer groups on a stream: of the consumers with one name, only one reads at a time.
//!
//! Groups are not stored. A member carries its [`Membership`] in its arguments, and its node keeps
//! the [`Standing`] there up to date, so that it resumes in its role on any later leader.
//!
//! ```text
//!  Waiting ─Activate─▶ Offered ─Started─▶ Reading ─Deactivate─▶ Yielding ─Stopped─▶ Waiting
//! ```

use super::tracking::{Reference, Start, StreamError, is_valid_reference};
use crate::error::{ArgumentError, BrokerError, ResourceName};
use crate::limits::GROUP_HANDOVER_MS;
use crate::settings::{DeadLetterTarget, QueueKind};
use crate::time::Timestamp;
use leveret_codec::{SHORT_STRING_MAX, Table, Value};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The consumer argument in which a client names its group and stored offset.
pub const GROUP_ARGUMENT: &str = "x-stream-group";

/// The argument in which the broker passes a [`Membership`] to the stream's leader.
pub const MEMBER_ARGUMENT: &str = "x-leveret-member";

const DELIVERY_LIMIT: &str = "x-delivery-limit";
const EXCHANGE: &str = "x-dead-letter-exchange";
const ROUTING_KEY: &str = "x-dead-letter-routing-key";

/// Returns the group that a client's arguments name.
///
/// # Errors
/// The queue is no stream, or the name is invalid.
pub fn group_argument(
    arguments: &Table,
    kind: QueueKind,
    queue: &ResourceName,
) -> Result<Option<Reference>, BrokerError> {
    let Some(value) = arguments.get(GROUP_ARGUMENT) else { return Ok(None) };
    if kind != QueueKind::Stream {
        let argument = GROUP_ARGUMENT.into();
        let error = ArgumentError::NotForType { argument, resource: queue.clone(), kind };
        return Err(BrokerError::InvalidArgument(Box::new(error)));
    }
    let Some(name) = value.as_str().filter(|name| is_valid_reference(name)) else {
        let reason = StreamError::InvalidReference;
        let text = format!("invalid arg '{GROUP_ARGUMENT}' for {queue}: {reason} of text");
        return Err(BrokerError::Validation(text.into()));
    };
    Ok(Some(name.into()))
}

/// A consumer's place in a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The name of the group and of its stored offset.
    pub group: Reference,
    /// The stream's order in its super stream. The members then share the partitions. Without it,
    /// the active member stays until it leaves.
    pub partition: Option<u32>,
    /// Without it, the index of the active member is the order modulo the number of members.
    pub spread: Option<Spread>,
    /// How long it may hold up a handover without progress, in milliseconds; 0 means for good.
    pub handover_ms: u64,
    /// Orders the members in the same way on every partition and every leader.
    pub rank: u64,
    pub mode: Mode,
    pub standing: Standing,
    pub failures: FailureRules,
}

/// The treatment of the messages that a member fails to process.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureRules {
    /// The most failed deliveries after which a message is still repeated.
    pub delivery_limit: Option<u32>,
    /// The target of the messages that are rejected or exceed the limit.
    pub dead_letter: Option<DeadLetterTarget>,
}

impl FailureRules {
    /// The consumer arguments that set them.
    pub const ARGUMENTS: [&str; 3] = [DELIVERY_LIMIT, EXCHANGE, ROUTING_KEY];

    /// Reads the rules from a client's arguments. A negative limit is none, as for a queue.
    ///
    /// # Errors
    /// The name of an invalid argument, and the reason.
    pub fn of(arguments: &Table) -> Result<Self, (&'static str, &'static str)> {
        let name = |argument: &'static str| match arguments.get(argument).map(Value::as_str) {
            None => Ok(None),
            Some(Some(text)) if text.len() <= SHORT_STRING_MAX => Ok(Some(Arc::<str>::from(text))),
            Some(_) => Err((argument, "expected a string of at most 255 bytes")),
        };
        let delivery_limit = match arguments.get(DELIVERY_LIMIT).map(Value::as_i64) {
            None => None,
            Some(Some(limit)) => u32::try_from(limit).ok(),
            Some(None) => return Err((DELIVERY_LIMIT, "expected an integer")),
        };
        let routing_key = name(ROUTING_KEY)?;
        let dead_letter = match name(EXCHANGE)? {
            Some(exchange) => Some(DeadLetterTarget { exchange, routing_key }),
            None if routing_key.is_some() => return Err((ROUTING_KEY, "it needs an exchange")),
            None => None,
        };
        Ok(Self { delivery_limit, dead_letter })
    }

    fn write(&self, fields: &mut Table) {
        if let Some(limit) = self.delivery_limit {
            fields.insert(DELIVERY_LIMIT, i64::from(limit));
        }
        if let Some(target) = &self.dead_letter {
            fields.insert(EXCHANGE, &*target.exchange);
            if let Some(key) = &target.routing_key {
                fields.insert(ROUTING_KEY, &**key);
            }
        }
    }
}

/// The place of a partition among all that a connection reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// The number of partitions of the super streams before its own.
    pub n_before: u32,
    pub n_partitions: u32,
    /// Its place in its super stream. Unlike the orders, these have no gaps.
    pub index: u32,
}

/// Something that has gone wrong in a group, for the log and the timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupIncident {
    /// The name of the timeline's event.
    pub event: &'static str,
    pub detail: String,
}

/// Who keeps track of a member's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The client stores its offsets, and answers the notices that activate and deactivate it.
    Client,
    /// Its acks advance the stored offset. It starts after that, and yields once its deliveries
    /// are settled.
    Acks {
        /// The start if no offset is stored.
        first: Start,
    },
}

/// The role of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It waits for its turn.
    #[default]
    Waiting,
    /// It is its turn, and it has yet to say where it starts.
    Offered,
    /// It gets messages.
    Reading,
    /// It gets no more messages, and the next member waits until it has finished.
    Yielding,
}

/// A leader's message to a member. It is repeated if the member resumes without having answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberNotice {
    /// Asks a member in [`Mode::Client`] for its start.
    Activate,
    /// Deliveries follow from this offset, which may be below that of earlier ones.
    Started { offset: u64 },
    /// No more deliveries follow. A member in [`Mode::Client`] answers when it has finished.
    Deactivate,
    /// Its turn is over.
    Stopped,
}

impl MemberNotice {
    /// Returns the standing that the notice announces.
    #[must_use]
    pub fn standing(self) -> Standing {
        match self {
            Self::Activate => Standing::Offered,
            Self::Started { .. } => Standing::Reading,
            Self::Deactivate => Standing::Yielding,
            Self::Stopped => Standing::Waiting,
        }
    }
}

impl Membership {
    /// Reads the membership from a consumer's arguments.
    #[must_use]
    pub fn of(arguments: &Table) -> Option<Self> {
        let Value::Table(fields) = arguments.get(MEMBER_ARGUMENT)? else { return None };
        let number = |name| Some(fields.get(name)?.as_i64()?.cast_unsigned());
        let first = match fields.get("first").and_then(Value::as_str) {
            None => None,
            Some("first") => Some(Start::First),
            Some("last") => Some(Start::Last),
            Some("offset") => Some(Start::Offset(number("at")?)),
            Some("time") => Some(Start::Time(Timestamp(number("at")?))),
            Some(_) => Some(Start::Next),
        };
        let small = |name| u32::try_from(number(name)?).ok();
        let spread = || {
            Some(Spread {
                n_before: small("partitions-before")?,
                n_partitions: small("partitions")?,
                index: small("partition-index")?,
            })
        };
        let standing = fields.get("standing")?.as_str()?;
        Some(Self {
            group: fields.get("group")?.as_str().filter(|it| is_valid_reference(it))?.into(),
            partition: small("partition"),
            spread: spread(),
            handover_ms: number("handover").unwrap_or(GROUP_HANDOVER_MS),
            rank: number("rank")?,
            mode: first.map_or(Mode::Client, |first| Mode::Acks { first }),
            standing: Standing::ALL.into_iter().find(|it| it.name() == standing)?,
            failures: FailureRules::of(fields).ok()?,
        })
    }

    /// Adds the membership to a consumer's arguments.
    pub fn write(&self, arguments: &mut Table) {
        let mut fields = Table::new();
        fields.insert("group", &*self.group);
        fields.insert("rank", self.rank.cast_signed());
        fields.insert("standing", self.standing.name());
        if let Some(order) = self.partition {
            fields.insert("partition", i64::from(order));
        }
        if let Some(spread) = self.spread {
            fields.insert("partitions-before", i64::from(spread.n_before));
            fields.insert("partitions", i64::from(spread.n_partitions));
            fields.insert("partition-index", i64::from(spread.index));
        }
        if self.handover_ms != GROUP_HANDOVER_MS {
            fields.insert("handover", self.handover_ms.cast_signed());
        }
        if let Mode::Acks { first } = self.mode {
            let (kind, at) = match first {
                Start::First => ("first", 0),
                Start::Last => ("last", 0),
                Start::Next => ("next", 0),
                Start::Offset(offset) => ("offset", offset),
                Start::Time(time) => ("time", time.0),
            };
            fields.insert("first", kind);
            fields.insert("at", at.cast_signed());
        }
        self.failures.write(&mut fields);
        arguments.insert(MEMBER_ARGUMENT, Value::Table(fields));
    }
}

impl Standing {
    const ALL: [Self; 4] = [Self::Waiting, Self::Offered, Self::Reading, Self::Yielding];

    /// Returns the name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Offered => "offered",
            Self::Reading => "reading",
            Self::Yielding => "yielding",
        }
    }

    /// Replaces the standing in a consumer's arguments, if it is a member.
    pub fn write(self, arguments: &mut Table) {
        if let Some(membership) = Membership::of(arguments) {
            Membership { standing: self, ..membership }.write(arguments);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_round_trips_through_the_arguments() {
        let time = Start::Time(Timestamp(7));
        let starts = [Start::First, Start::Last, Start::Next, Start::Offset(u64::MAX), time];
        let modes = starts.map(|first| Mode::Acks { first }).into_iter().chain([Mode::Client]);
        for (mode, standing) in modes.zip(Standing::ALL.into_iter().cycle()) {
            let partition = (standing == Standing::Reading).then_some(3);
            let member = Membership {
                group: "g".into(),
                partition,
                spread: partition.map(|n_before| Spread { n_before, n_partitions: 5, index: 2 }),
                handover_ms: 7,
                rank: 9,
                failures: FailureRules {
                    delivery_limit: partition,
                    dead_letter: Some(DeadLetterTarget {
                        exchange: "".into(),
                        routing_key: Some("dead".into()),
                    }),
                },
                mode,
                standing,
            };
            let mut arguments = Table::new();
            Membership { standing: Standing::Waiting, ..member.clone() }.write(&mut arguments);
            standing.write(&mut arguments);
            assert_eq!(Membership::of(&arguments), Some(member));
        }
    }

    #[test]
    fn group_is_a_short_text_and_only_for_streams() {
        let of = |value: Value, kind| {
            let arguments = Table(vec![(GROUP_ARGUMENT.into(), value)]);
            group_argument(&arguments, kind, &ResourceName::queue(&"/".into(), "s")).ok()
        };
        assert_eq!(of("g".into(), QueueKind::Stream), Some(Some("g".into())));
        assert_eq!(of("g".into(), QueueKind::Quorum), None);
        for invalid in ["".into(), "g".repeat(256).as_str().into(), Value::Bool(true)] {
            assert_eq!(of(invalid, QueueKind::Stream), None);
        }
    }
}
