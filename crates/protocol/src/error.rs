//! What closes a channel and what closes a connection, and the one place where both become a reply
//! code and a text. The texts are RabbitMQ's, since clients match on them.

use leveret_codec::{DecodeError, ReplyCode, method_id};
use leveret_engine::{BrokerError, ResourceName};
use leveret_frontend::{ErrorReply, PublishError, format_octets};

/// Why a channel is closed. The connection and its other channels go on.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.reply())]
pub(crate) enum ChannelError {
    /// An error from the broker or the frontend with a channel-level reply code.
    Refused(ErrorReply),
    /// An empty queue name on a channel that has declared no queue.
    NoPreviousQueue,
    /// tx.commit or tx.rollback without tx.select.
    NotTransactional,
    /// confirm.select after tx.select.
    TxToConfirm,
    /// tx.select after confirm.select.
    ConfirmToTx,
    /// A queue refused a message of a transaction.
    PartialTx,
    /// More uncommitted than a channel may hold.
    TransactionTooLarge,
    /// A second consumer on the direct reply-to queue.
    ReplyConsumerSet,
    /// A direct reply-to consumer that wants to ack.
    ReplyConsumerAcks,
    /// A consumer of a stream without a prefetch.
    StreamPrefetch(ResourceName),
    /// A delivery was not acked in time.
    AckTimeout {
        /// The channel.
        channel: u16,
        /// The time allowed.
        timeout_ms: u64,
    },
}

/// Why a connection is closed.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.reply())]
pub(crate) enum ConnectionError {
    /// An error from the broker or the frontend, or an escalated channel error.
    Refused(ErrorReply),
    /// A frame of a kind that AMQP does not know, or an empty method.
    UnknownFrame {
        /// The type octet.
        kind: u8,
        /// The payload in RabbitMQ's notation.
        octets: String,
    },
    /// The stream cannot be cut into frames any more.
    Framing {
        /// The type octet.
        kind: u8,
        /// The payload in RabbitMQ's notation; nothing of a frame that is too large.
        octets: String,
        /// What is wrong.
        error: DecodeError,
    },
    /// A frame where it makes no sense.
    UnexpectedFrame {
        /// The type octet.
        kind: u8,
        /// The payload in RabbitMQ's notation.
        octets: String,
    },
    /// A content frame where a method was due.
    ExpectedMethod,
    /// Something else than a header after a method with content.
    ExpectedHeader,
    /// A content header of another class.
    HeaderOfClass(u16),
    /// Something else than a body after a header.
    ExpectedBody,
    /// More body than the header announced.
    BodyTooLong,
    /// Method arguments or a content header that cannot be decoded.
    Undecodable(DecodeError, ErrorReply),
    /// A method that is not the client's to send, or not known.
    UnimplementedMethod,
    /// A method on a channel that is not open.
    ChannelNotOpen,
    /// channel.open on an open channel.
    ChannelOpenTwice,
    /// More channels than were negotiated.
    ChannelMax {
        /// How many are open.
        open: usize,
        /// How many may be.
        max: u16,
    },
    /// A method on channel 0 that is not legal in this state.
    UnexpectedMethod(&'static str),
    /// A failed login, told to clients that asked to be told.
    LoginRefused(String),
    /// basic.publish with immediate.
    Immediate,
    /// basic.qos with a size.
    PrefetchSize(u32),
    /// channel.flow(false).
    FlowOff,
    /// basic.recover without requeue.
    RecoverWithoutRequeue,
    /// A consumer tag that is taken.
    ConsumerTagReused(String),
    /// More consumers on a channel than configured.
    ConsumerMax(u32),
    /// The node closes the connection.
    Forced {
        /// The reply code.
        code: ReplyCode,
        /// The text.
        text: String,
    },
}

/// What a handler fails with. Boxed, so that success costs nothing to hand back.
#[derive(Debug)]
pub(crate) struct Fault(Box<Scope>);

/// The scope of an error is part of its type.
#[derive(Debug)]
pub(crate) enum Scope {
    /// Closes the channel.
    Channel(ChannelError),
    /// Closes the connection.
    Connection(ConnectionError),
}

impl ChannelError {
    /// Returns the code and text of channel.close.
    pub(crate) fn reply(&self) -> ErrorReply {
        let explanation = match self {
            Self::Refused(reply) => return reply.clone(),
            Self::NoPreviousQueue => {
                return ErrorReply::new(ReplyCode::NOT_FOUND, "no previously declared queue");
            }
            Self::NotTransactional => "channel is not transactional",
            Self::TxToConfirm => "cannot switch from tx to confirm mode",
            Self::ConfirmToTx => "cannot switch from confirm to tx mode",
            Self::PartialTx => "partial tx completion",
            Self::TransactionTooLarge => "transaction is too large",
            Self::ReplyConsumerSet => "reply consumer already set",
            Self::ReplyConsumerAcks => "reply consumer cannot acknowledge",
            Self::StreamPrefetch(queue) => {
                &format!("consumer prefetch count is not set for stream {queue}")
            }
            Self::AckTimeout { channel, timeout_ms } => &format!(
                "delivery acknowledgement on channel {channel} timed out. Timeout value used: \
                 {timeout_ms} ms. This timeout value can be configured, see consumers doc guide \
                 to learn more"
            ),
        };
        ErrorReply::new(ReplyCode::PRECONDITION_FAILED, explanation)
    }

    /// Converts the error to a connection error with the same code and text.
    pub(crate) fn escalate(self) -> ConnectionError {
        ConnectionError::Refused(self.reply())
    }
}

impl ConnectionError {
    /// The code and text of connection.close.
    pub(crate) fn reply(&self) -> ErrorReply {
        match self {
            Self::Refused(reply) | Self::Undecodable(_, reply) => reply.clone(),
            _ => ErrorReply::new(self.code(), &self.explain()),
        }
    }

    /// Whether the rest of the input has no meaning, so that not even close-ok can be read.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Self::Framing { .. })
    }

    fn code(&self) -> ReplyCode {
        match self {
            Self::Refused(reply) | Self::Undecodable(_, reply) => reply.code,
            Self::UnknownFrame { .. } | Self::Framing { .. } | Self::BodyTooLong => {
                ReplyCode::FRAME_ERROR
            }
            Self::UnexpectedFrame { .. }
            | Self::ExpectedMethod
            | Self::ExpectedHeader
            | Self::HeaderOfClass(_)
            | Self::ExpectedBody => ReplyCode::UNEXPECTED_FRAME,
            Self::UnimplementedMethod => ReplyCode::COMMAND_INVALID,
            Self::ChannelNotOpen | Self::ChannelOpenTwice | Self::UnexpectedMethod(_) => {
                ReplyCode::CHANNEL_ERROR
            }
            Self::ChannelMax { .. } | Self::ConsumerTagReused(_) | Self::ConsumerMax(_) => {
                ReplyCode::NOT_ALLOWED
            }
            Self::LoginRefused(_) => ReplyCode::ACCESS_REFUSED,
            Self::Immediate
            | Self::PrefetchSize(_)
            | Self::FlowOff
            | Self::RecoverWithoutRequeue => ReplyCode::NOT_IMPLEMENTED,
            Self::Forced { code, .. } => *code,
        }
    }

    fn explain(&self) -> String {
        match self {
            Self::UnknownFrame { kind, octets } => {
                format!("type {kind}, {octets}: unknown_frame")
            }
            Self::Framing { kind, octets, error } => {
                let head = format!("type {kind}, {octets}: ");
                let term = framing_term(*error, head.len());
                head + &term
            }
            Self::UnexpectedFrame { kind, octets } => format!("type {kind}, {octets}"),
            Self::HeaderOfClass(class) => {
                format!("expected content header for class 60, got one for class {class} instead")
            }
            Self::ChannelMax { open, max } => format!(
                "number of channels opened ({open}) has reached the negotiated channel_max ({max})"
            ),
            Self::UnexpectedMethod(state) => {
                format!("unexpected method in connection state {state}")
            }
            Self::LoginRefused(mechanism) => format!(
                "Login was refused using authentication mechanism {mechanism}. For details see \
                 the broker logfile."
            ),
            Self::PrefetchSize(size) => format!("prefetch_size!=0 ({size})"),
            Self::ConsumerTagReused(tag) => format!("attempt to reuse consumer tag '{tag}'"),
            Self::ConsumerMax(max) => format!("reached maximum ({max}) of consumers per channel"),
            Self::Forced { text, .. } => text.clone(),
            fixed => fixed.fixed_text().to_owned(),
        }
    }

    fn fixed_text(&self) -> &'static str {
        match self {
            Self::ExpectedMethod => "expected method frame, got non method frame instead",
            Self::ExpectedHeader => {
                "expected content header for class 60, got non content header frame instead"
            }
            Self::ExpectedBody => "expected content body, got non content body frame instead",
            Self::BodyTooLong => "content body frame exceeds remaining content size",
            Self::UnimplementedMethod => "unimplemented method",
            Self::ChannelNotOpen => "expected 'channel.open'",
            Self::ChannelOpenTwice => "second 'channel.open' seen",
            Self::Immediate => "immediate=true",
            Self::FlowOff => "active=false",
            Self::RecoverWithoutRequeue => "requeue=false",
            _ => "",
        }
    }
}

/// The last column of a line into which Erlang prints a tuple without breaking it.
const TUPLE_COLUMNS: usize = 78;

/// What is wrong with the frame, as Erlang prints it from `column` on.
fn framing_term(error: DecodeError, column: usize) -> String {
    match error {
        DecodeError::FrameTooLarge { size, max } => format!("{{frame_too_large,{size},{max}}}"),
        DecodeError::BadFrameEnd(octet) => {
            let (name, end) = ("{invalid_frame_end_marker,", format!("{octet}}}"));
            if column + name.len() + end.len() <= TUPLE_COLUMNS {
                return format!("{name}{end}");
            }
            format!("{name}\n{:indent$}{end}", "", indent = column + 1)
        }
        other => other.to_string(),
    }
}

impl Fault {
    /// What it closes.
    pub(crate) fn scope(self) -> Scope {
        *self.0
    }
}

impl From<ChannelError> for Fault {
    #[cold]
    fn from(error: ChannelError) -> Self {
        Self(Box::new(Scope::Channel(error)))
    }
}

impl From<ConnectionError> for Fault {
    #[cold]
    fn from(error: ConnectionError) -> Self {
        Self(Box::new(Scope::Connection(error)))
    }
}

/// The reply code determines whether the channel or the connection is closed.
// rabbitmq: error classes
impl From<ErrorReply> for Fault {
    #[cold]
    fn from(reply: ErrorReply) -> Self {
        if reply.code.is_hard() {
            ConnectionError::Refused(reply).into()
        } else {
            ChannelError::Refused(reply).into()
        }
    }
}

impl From<BrokerError> for Fault {
    #[cold]
    fn from(error: BrokerError) -> Self {
        ErrorReply::from(error).into()
    }
}

impl From<Box<PublishError>> for Fault {
    #[cold]
    fn from(error: Box<PublishError>) -> Self {
        ErrorReply::from(error).into()
    }
}

impl ConnectionError {
    /// The error for a stream that cannot be cut into frames at `rest`.
    pub(crate) fn framing(error: DecodeError, rest: &[u8]) -> Self {
        let kind = rest.first().copied().unwrap_or_default();
        let payload = match (error, rest) {
            (DecodeError::BadFrameEnd(_), [_, _, _, s0, s1, s2, s3, payload @ ..]) => {
                let size = u32::from_be_bytes([*s0, *s1, *s2, *s3]);
                payload.get(..size as usize).unwrap_or_default()
            }
            _ => &[],
        };
        Self::Framing { kind, octets: format_octets(payload), error }
    }

    /// The error for arguments of a method that do not decode.
    pub(crate) fn decode(error: DecodeError, payload: &[u8]) -> Self {
        match error {
            DecodeError::UnknownMethod { .. } => Self::UnimplementedMethod,
            _ => Self::Undecodable(error, ErrorReply::undecodable(error, payload)),
        }
    }

    /// The ids of the method in a payload that does not decode, as connection.close names them. Text that is
    /// not UTF-8 is found before RabbitMQ knows which method it belongs to.
    // rabbitmq: connection.close
    pub(crate) fn method_of(&self, payload: &[u8]) -> (u16, u16) {
        match self {
            Self::Undecodable(DecodeError::BadShortString, _) => (0, 0),
            _ => method_id(payload).unwrap_or((0, 0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reply_text_is_truncated_to_255_bytes() {
        let error = ConnectionError::ConsumerTagReused("t".repeat(255));
        let text = error.reply().text;
        assert_eq!(text.len(), 255);
        assert!(text.starts_with("NOT_ALLOWED - attempt to reuse consumer tag 'ttt"));
        assert!(text.ends_with("ttt..."));
    }

    #[test]
    fn reply_code_determines_the_error_scope() {
        let soft = Fault::from(BrokerError::DefaultExchange);
        assert!(matches!(soft.scope(), Scope::Channel(_)));
        let hard = Fault::from(BrokerError::NotImplemented("x".into()));
        assert!(matches!(hard.scope(), Scope::Connection(_)));
    }

    #[test]
    fn escalated_error_keeps_its_text() {
        let error = ChannelError::Refused(ErrorReply::unknown_delivery_tag(7)).escalate();
        assert_eq!(error.reply().text, "PRECONDITION_FAILED - unknown delivery tag 7");
    }
}
