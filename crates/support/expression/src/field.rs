//! The fields of a message that an expression can name, and their names in each syntax.

use std::borrow::Cow;

/// A field of a message. The first thirteen are the `properties` section of AMQP 1.0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field<'a> {
    /// `message-id`.
    MessageId,
    /// `user-id`.
    UserId,
    /// `to`.
    To,
    /// `subject`, and a rule's `sys.Label`.
    Subject,
    /// `reply-to`.
    ReplyTo,
    /// `correlation-id`.
    CorrelationId,
    /// `content-type`.
    ContentType,
    /// `content-encoding`.
    ContentEncoding,
    /// `absolute-expiry-time`, and a rule's `sys.ExpiresAtUtc`.
    AbsoluteExpiryTime,
    /// `creation-time`.
    CreationTime,
    /// `group-id`, and a rule's `sys.SessionId`.
    GroupId,
    /// `group-sequence`.
    GroupSequence,
    /// `reply-to-group-id`, and a rule's `sys.ReplyToSessionId`.
    ReplyToGroupId,
    /// The header's `priority`. The evaluator supplies the default, 4.
    Priority,
    /// The header's `ttl` in milliseconds. Only rules name this field and the following ones.
    TimeToLive,
    /// The number of deliveries.
    DeliveryCount,
    /// The number that the broker gave the message.
    SequenceNumber,
    /// The time at which the broker accepted the message.
    EnqueuedTime,
    /// The time for which the message is scheduled.
    ScheduledEnqueueTime,
    /// The sender's partition key.
    PartitionKey,
    /// The entity that dead-lettered the message.
    DeadLetterSource,
    /// The size of the message in bytes.
    Size,
    /// An application property, which any syntax can name.
    Application(Name<'a>),
}

/// The `properties` section, by the symbols of the specification.
pub(crate) const PROPERTIES: &[(&str, Field<'static>)] = &[
    ("message-id", Field::MessageId),
    ("user-id", Field::UserId),
    ("to", Field::To),
    ("subject", Field::Subject),
    ("reply-to", Field::ReplyTo),
    ("correlation-id", Field::CorrelationId),
    ("content-type", Field::ContentType),
    ("content-encoding", Field::ContentEncoding),
    ("absolute-expiry-time", Field::AbsoluteExpiryTime),
    ("creation-time", Field::CreationTime),
    ("group-id", Field::GroupId),
    ("group-sequence", Field::GroupSequence),
    ("reply-to-group-id", Field::ReplyToGroupId),
];

/// The names after `sys.` in a rule. Generations of Service Bus clients name some differently.
pub(crate) const SYSTEM: &[(&str, Field<'static>)] = &[
    ("MessageId", Field::MessageId),
    ("CorrelationId", Field::CorrelationId),
    ("To", Field::To),
    ("ReplyTo", Field::ReplyTo),
    ("Label", Field::Subject),
    ("Subject", Field::Subject),
    ("ContentType", Field::ContentType),
    ("SessionId", Field::GroupId),
    ("ReplyToSessionId", Field::ReplyToGroupId),
    ("TimeToLive", Field::TimeToLive),
    ("ExpiresAtUtc", Field::AbsoluteExpiryTime),
    ("ExpiresAt", Field::AbsoluteExpiryTime),
    ("DeliveryCount", Field::DeliveryCount),
    ("SequenceNumber", Field::SequenceNumber),
    ("EnqueuedSequenceNumber", Field::SequenceNumber),
    ("EnqueuedTimeUtc", Field::EnqueuedTime),
    ("EnqueuedTime", Field::EnqueuedTime),
    ("ScheduledEnqueueTimeUtc", Field::ScheduledEnqueueTime),
    ("ScheduledEnqueueTime", Field::ScheduledEnqueueTime),
    ("PartitionKey", Field::PartitionKey),
    ("DeadLetterSource", Field::DeadLetterSource),
    ("Size", Field::Size),
];

impl Field<'static> {
    /// Returns the field for a key of `amqp:properties-filter`, such as `message-id`.
    pub fn from_symbol(symbol: &str) -> Option<Self> {
        PROPERTIES.iter().find(|(name, _)| *name == symbol).map(|(_, field)| field.clone())
    }

    /// Returns the field for a Service Bus system property in any case, such as `Label`.
    pub fn from_system_name(wanted: &str) -> Option<Self> {
        let found = SYSTEM.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
        found.map(|(_, field)| field.clone())
    }
}

impl Field<'_> {
    /// Whether an action may set the field: the broker's own fields are read-only.
    pub(crate) fn is_writable(&self) -> bool {
        !matches!(
            self,
            Self::AbsoluteExpiryTime
                | Self::DeliveryCount
                | Self::SequenceNumber
                | Self::EnqueuedTime
                | Self::DeadLetterSource
                | Self::Size
        )
    }

    /// Whether a change of `other` is a change of this field.
    pub(crate) fn is_same(&self, other: &Field<'_>) -> bool {
        match (self, other) {
            (Self::Application(name), Field::Application(other)) => {
                name.matches(other.as_str().as_bytes())
            }
            _ => self == other,
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        if let Self::Application(name) = self { name.text.len() } else { 0 }
    }
}

/// The name of an application property, with the rule for comparing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name<'a> {
    text: Cow<'a, str>,
    ignores_case: bool,
}

impl<'a> Name<'a> {
    /// Returns a name that matches only the same bytes, as in a stream's filter.
    pub fn exact(text: impl Into<Cow<'a, str>>) -> Self {
        Self { text: text.into(), ignores_case: false }
    }

    /// Returns a name that matches in any case, as in a rule.
    pub fn any_case(text: impl Into<Cow<'a, str>>) -> Self {
        Self { text: text.into(), ignores_case: true }
    }

    /// Returns the name as the user wrote it.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether a message's `key` has this name.
    pub fn matches(&self, key: &[u8]) -> bool {
        fn folded(text: &str) -> impl Iterator<Item = char> {
            text.chars().flat_map(char::to_lowercase)
        }
        if !self.ignores_case {
            self.text.as_bytes() == key
        } else if key.is_ascii() && self.text.is_ascii() {
            self.text.as_bytes().eq_ignore_ascii_case(key)
        } else {
            str::from_utf8(key).is_ok_and(|key| folded(key).eq(folded(&self.text)))
        }
    }
}
