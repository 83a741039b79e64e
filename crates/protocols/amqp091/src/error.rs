//! AMQP channel and connection errors, with their reply codes and texts. The texts are RabbitMQ's,
//! because clients match on them. Errors common to all protocols arrive as an [`ErrorReply`].

use leveret_codec::{DecodeError, FrameHead, ReplyCode, method_id};
use leveret_frontend::{ErrorReply, PublishError, format_octets};
use leveret_model::BrokerError;

/// An error that closes a channel. The connection and its other channels stay open.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.reply())]
pub(crate) enum ChannelError {
    /// An error from the broker or the frontend with a channel-level reply code.
    Refused(ErrorReply),
    /// tx.commit or tx.rollback without tx.select.
    NotTransactional,
    /// confirm.select after tx.select.
    TxToConfirm,
    /// tx.select after confirm.select.
    ConfirmToTx,
    /// A queue refused a message of a transaction.
    PartialTx,
    /// A transaction exceeds its size limit.
    TransactionTooLarge,
    /// A second consumer on the direct reply-to pseudo-queue.
    ReplyConsumerSet,
    /// A direct reply-to consumer with manual acknowledgement.
    ReplyConsumerAcks,
}

/// An error that closes the connection.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.reply())]
pub(crate) enum ConnectionError {
    /// An error from the broker or the frontend, or an escalated channel error.
    Refused(ErrorReply),
    /// A frame of an unknown type, or one that is too short for its type.
    UnknownFrame {
        /// The type octet.
        kind: u8,
        /// The payload in RabbitMQ's notation.
        octets: String,
    },
    /// The input can no longer be split into frames.
    Framing {
        /// The type octet.
        kind: u8,
        /// The payload in RabbitMQ's notation; empty for a frame that is too large.
        octets: String,
        /// The cause.
        error: DecodeError,
    },
    /// A frame that is not valid on its channel or in the current state.
    UnexpectedFrame {
        /// The type octet.
        kind: u8,
        /// The payload in RabbitMQ's notation.
        octets: String,
    },
    /// A content frame where a method was expected.
    ExpectedMethod,
    /// A frame other than a content header after basic.publish.
    ExpectedHeader,
    /// A content header of a class other than basic.
    HeaderOfClass(u16),
    /// A frame other than a body after a content header.
    ExpectedBody,
    /// More body bytes than the header announced.
    BodyTooLong,
    /// Method arguments or a content header that cannot be decoded.
    Undecodable(DecodeError, ErrorReply),
    /// An unknown method, or one that only the server may send.
    UnimplementedMethod,
    /// A method on a channel that is not open.
    ChannelNotOpen,
    /// channel.open on an open channel.
    ChannelOpenTwice,
    /// More channels than were negotiated.
    ChannelMax {
        /// The number of open channels.
        open: usize,
        /// The negotiated limit.
        max: u16,
    },
    /// A method on channel 0 that is not legal in this state.
    UnexpectedMethod(&'static str),
    /// basic.publish with the `immediate` flag.
    Immediate,
    /// basic.qos with a non-zero `prefetch_size`.
    PrefetchSize(u32),
    /// channel.flow with `active` false.
    FlowOff,
    /// basic.recover without requeue.
    RecoverWithoutRequeue,
    /// The node closes the connection.
    Forced {
        /// The reply code.
        code: ReplyCode,
        /// The explanation.
        text: String,
    },
}

/// The error type of method handlers. It is boxed to keep their result the size of a pointer.
#[derive(Debug)]
pub(crate) struct Fault(Box<Scope>);

/// An error together with its scope.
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
            Self::NotTransactional => "channel is not transactional",
            Self::TxToConfirm => "cannot switch from tx to confirm mode",
            Self::ConfirmToTx => "cannot switch from confirm to tx mode",
            Self::PartialTx => "partial tx completion",
            Self::TransactionTooLarge => "transaction is too large",
            Self::ReplyConsumerSet => "reply consumer already set",
            Self::ReplyConsumerAcks => "reply consumer cannot acknowledge",
        };
        ErrorReply::new(ReplyCode::PRECONDITION_FAILED, explanation)
    }

    /// Converts the error to a connection error with the same code and text.
    pub(crate) fn escalate(self) -> ConnectionError {
        ConnectionError::Refused(self.reply())
    }
}

impl ConnectionError {
    /// Returns the code and text of connection.close.
    pub(crate) fn reply(&self) -> ErrorReply {
        match self {
            Self::Refused(reply) | Self::Undecodable(_, reply) => reply.clone(),
            _ => ErrorReply::new(self.code(), &self.explain()),
        }
    }

    /// Returns whether the remaining input cannot be parsed, not even for close-ok.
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
            Self::ChannelMax { .. } => ReplyCode::NOT_ALLOWED,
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
            Self::PrefetchSize(size) => format!("prefetch_size!=0 ({size})"),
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

/// The line width beyond which Erlang breaks a tuple across lines.
const TUPLE_COLUMNS: usize = 78;

/// Formats a framing error as Erlang would print it starting at `column`.
fn framing_term(error: DecodeError, column: usize) -> String {
    match error {
        DecodeError::FrameTooLarge { size, max } => format!("{{frame_too_large,{size},{max}}}"),
        DecodeError::BadFrameEnd(octet) => {
            let name = "{invalid_frame_end_marker,";
            let end = format!("{octet}}}");
            if column + name.len() + end.len() <= TUPLE_COLUMNS {
                return format!("{name}{end}");
            }
            format!("{name}\n{:indent$}{end}", "", indent = column + 1)
        }
        other => other.to_string(),
    }
}

impl Fault {
    /// Unwraps the error and its scope.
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

impl From<Box<ErrorReply>> for Fault {
    #[cold]
    fn from(reply: Box<ErrorReply>) -> Self {
        (*reply).into()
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
    /// Returns the error for input that cannot be split into frames at `rest`.
    pub(crate) fn framing(error: DecodeError, rest: &[u8]) -> Self {
        let kind = rest.first().copied().unwrap_or_default();
        let payload = match (error, FrameHead::split(rest)) {
            (DecodeError::BadFrameEnd(_), Some((head, after))) => {
                after.get(..head.size as usize).unwrap_or_default()
            }
            _ => &[],
        };
        Self::Framing { kind, octets: format_octets(payload), error }
    }

    /// Returns the error for a method or content header that cannot be decoded.
    pub(crate) fn decode(error: DecodeError, payload: &[u8]) -> Self {
        match error {
            DecodeError::UnknownMethod { .. } => Self::UnimplementedMethod,
            _ => Self::Undecodable(error, ErrorReply::undecodable(error, payload)),
        }
    }

    /// Returns the class and method id to report in connection.close for an undecodable payload.
    /// RabbitMQ detects invalid UTF-8 before it knows the method, and reports `(0, 0)`.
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
        let error =
            ConnectionError::Refused(leveret_frontend::subscriber::tag_in_use(&"t".repeat(255)));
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
