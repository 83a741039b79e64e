//! The errors that a client receives, each with the endpoint that it ends.

use std::sync::Arc;

use leveret_amqp10::condition::{
    CONNECTION_FORCED, DECODE_ERROR, FRAMING_ERROR, INTERNAL_ERROR, NOT_ALLOWED, NOT_FOUND,
    NOT_IMPLEMENTED, PRECONDITION_FAILED, RESOURCE_DELETED, RESOURCE_LIMIT_EXCEEDED,
    RESOURCE_LOCKED, UNAUTHORIZED_ACCESS,
};
use leveret_amqp10::{DecodeError, Error};
use leveret_codec::ReplyCode;
use leveret_frontend::objects::{ObjectRefusal, StoredRefusal};
use leveret_frontend::{ConnectionEnd, ErrorReply};
use leveret_model::{BrokerError, ResourceName};

/// The bytes of a description, which may repeat a client's text. An error then fits any frame.
const DESCRIPTION_BYTES_MAX: usize = 255;

/// The conditions that have a counterpart among the broker's reply codes.
const CODES: [(ReplyCode, &str); 10] = [
    (ReplyCode::ACCESS_REFUSED, UNAUTHORIZED_ACCESS),
    (ReplyCode::CONNECTION_FORCED, CONNECTION_FORCED),
    (ReplyCode::FRAME_ERROR, DECODE_ERROR),
    (ReplyCode::FRAME_ERROR, FRAMING_ERROR),
    (ReplyCode::NOT_ALLOWED, NOT_ALLOWED),
    (ReplyCode::NOT_FOUND, NOT_FOUND),
    (ReplyCode::NOT_IMPLEMENTED, NOT_IMPLEMENTED),
    (ReplyCode::PRECONDITION_FAILED, PRECONDITION_FAILED),
    (ReplyCode::RESOURCE_ERROR, RESOURCE_LIMIT_EXCEEDED),
    (ReplyCode::RESOURCE_LOCKED, RESOURCE_LOCKED),
];

/// The result of handling a frame or an event.
pub(crate) type Handled<T = ()> = Result<T, Box<Fault>>;

/// The content of an `error`, and its consequence.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) scope: Scope,
    pub(crate) condition: &'static str,
    pub(crate) description: String,
    /// A reason that the log gets, and the client must not.
    pub(crate) detail: Option<&'static str>,
}

/// The endpoint that a fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Link,
    Session,
    Connection,
}

impl Fault {
    #[cold]
    pub(crate) fn link(condition: &'static str, description: impl Into<String>) -> Box<Self> {
        let mut description = description.into();
        description.truncate(description.floor_char_boundary(DESCRIPTION_BYTES_MAX));
        Box::new(Self { scope: Scope::Link, condition, description, detail: None })
    }

    pub(crate) fn session(condition: &'static str, description: impl Into<String>) -> Box<Self> {
        Self::link(condition, description).ending(Scope::Session)
    }

    pub(crate) fn connection(condition: &'static str, description: impl Into<String>) -> Box<Self> {
        Self::link(condition, description).ending(Scope::Connection)
    }

    pub(crate) fn queue_deleted() -> Box<Self> {
        Self::link(RESOURCE_DELETED, "the queue has been deleted")
    }

    pub(crate) fn ending(mut self: Box<Self>, scope: Scope) -> Box<Self> {
        self.scope = scope;
        self
    }

    pub(crate) fn to_error(&self) -> Error<'_> {
        Error::new(self.condition, &self.description)
    }

    /// Returns the fault in the terms of the log.
    pub(crate) fn to_reply(&self) -> ErrorReply {
        let known = CODES.iter().find(|(_, condition)| *condition == self.condition);
        let code = known.map_or(ReplyCode::PRECONDITION_FAILED, |(code, _)| *code);
        let detail = self.detail.map(|detail| format!(" ({detail})")).unwrap_or_default();
        ErrorReply { code, text: format!("{} - {}{detail}", self.condition, self.description) }
    }

    pub(crate) fn to_end(&self) -> ConnectionEnd {
        let ErrorReply { code, text } = self.to_reply();
        ConnectionEnd::ByServer { code, text }
    }
}

/// Returns the text of a reply without the name of its code.
pub(crate) fn explanation(reply: &ErrorReply) -> &str {
    reply.text.split_once(" - ").map_or(&reply.text, |(_, explanation)| explanation)
}

/// An error of the broker ends the link that has caused it.
impl From<ErrorReply> for Box<Fault> {
    fn from(reply: ErrorReply) -> Self {
        let known = CODES.iter().find(|(code, _)| *code == reply.code);
        Fault::link(known.map_or(INTERNAL_ERROR, |(_, condition)| condition), explanation(&reply))
    }
}

impl From<ObjectRefusal> for Box<Fault> {
    fn from(refusal: ObjectRefusal) -> Self {
        ErrorReply::from(refusal).into()
    }
}

impl From<StoredRefusal> for Box<Fault> {
    fn from(refusal: StoredRefusal) -> Self {
        Fault::link(RESOURCE_LIMIT_EXCEEDED, refusal.to_string())
    }
}

impl From<BrokerError> for Box<Fault> {
    fn from(error: BrokerError) -> Self {
        ErrorReply::from(error).into()
    }
}

impl From<DecodeError> for Box<Fault> {
    fn from(error: DecodeError) -> Self {
        Fault::link(error.condition(), error.to_string())
    }
}

pub(crate) fn missing_queue(vhost: &Arc<str>, name: &str) -> BrokerError {
    BrokerError::NotFound(ResourceName::queue(vhost, name))
}
