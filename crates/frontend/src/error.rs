//! Errors that are reported to clients, with their reply codes and texts. The texts are RabbitMQ's,
//! because clients match on them.

mod octets;

use std::sync::Arc;

use leveret_codec::{DecodeError, ReplyCode, SHORT_STRING_MAX};
use leveret_model::BrokerError;

use crate::config::Mechanism;
use crate::limits::BODY_BYTES_CEILING;

pub use octets::format_octets;

/// The reply code and text with which a channel or connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ErrorReply {
    /// The reply code. [`ReplyCode::is_hard`] tells whether it closes the whole connection.
    pub code: ReplyCode,
    /// The code's name followed by the explanation; at most 255 bytes.
    pub text: String,
}

/// An error that closed one channel of a connection; see
/// [`Broker::channel_failed`](crate::Broker::channel_failed).
#[derive(Clone, Copy, Debug)]
pub struct ChannelException<'a> {
    /// The client's user.
    pub user: &'a str,
    /// The vhost.
    pub vhost: &'a str,
    /// The channel's number.
    pub channel: u16,
    /// The operation that failed, such as `basic.get`, or `none` for a consumer timeout.
    pub method: &'a str,
    /// The code and text that the client receives.
    pub reply: &'a ErrorReply,
}

impl ErrorReply {
    /// Formats a reply as `CODE_NAME - explanation`.
    // rabbitmq: error classes
    #[must_use]
    pub fn new(code: ReplyCode, explanation: &str) -> Self {
        let text = if explanation.is_empty() {
            code.name().to_owned()
        } else {
            format!("{} - {explanation}", code.name())
        };
        Self { code, text: truncate(text) }
    }

    /// Returns the reply for a client whose token has expired.
    // rabbitmq: credential expired
    #[must_use]
    pub fn credential_expired() -> Self {
        Self::new(ReplyCode::CONNECTION_FORCED, "credential expired")
    }

    /// Returns the reply to a failed login, whose reason is only logged.
    #[doc(hidden)]
    #[must_use]
    pub fn login_refused(mechanism: Mechanism) -> Self {
        let text = format!(
            "Login was refused using authentication mechanism {}. For details see the broker \
             logfile.",
            mechanism.name()
        );
        Self::new(ReplyCode::ACCESS_REFUSED, &text)
    }

    /// Returns the reply for an acknowledgement of a delivery that is not outstanding.
    #[must_use]
    pub fn unknown_delivery_tag(tag: u64) -> Self {
        Self::new(ReplyCode::PRECONDITION_FAILED, &format!("unknown delivery tag {tag}"))
    }

    /// Returns the reply for method arguments or message properties that cannot be decoded.
    #[must_use]
    pub fn undecodable(error: DecodeError, payload: &[u8]) -> Self {
        if error == DecodeError::BadShortString {
            return Self::new(ReplyCode::FRAME_ERROR, "Malformed UTF-8 in shortstr");
        }
        let bytes = octets::format_binary(payload.get(4..).unwrap_or_default());
        Self::new(ReplyCode::FRAME_ERROR, &format!("cannot decode {bytes}"))
    }
}

/// The details of an internal error are not disclosed to the client.
impl From<BrokerError> for ErrorReply {
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::Internal(_) => Self::new(error.reply_code(), ""),
            _ => Self::new(error.reply_code(), &error.explain()),
        }
    }
}

/// Shortens a text to a short string as RabbitMQ does: 252 bytes, cut at a character boundary, and
/// an ellipsis.
fn truncate(mut text: String) -> String {
    if text.len() > SHORT_STRING_MAX {
        text.truncate(text.floor_char_boundary(SHORT_STRING_MAX - 3));
        text.push_str("...");
    }
    text
}

/// The reason why a publish is not admitted. Functions return it boxed, which keeps their result
/// the size of a pointer.
#[derive(Debug)]
#[non_exhaustive]
pub enum PublishError {
    /// The exchange is missing or internal, or a permission is refused.
    Refused(BrokerError),
    /// The properties cannot be decoded.
    MalformedProperties(ErrorReply),
    /// The body exceeds the configured maximum message size.
    MessageTooLarge {
        /// The body size in bytes.
        size: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The body, of this many bytes, exceeds [`BODY_BYTES_CEILING`].
    BodyOverCeiling(u64),
    /// The `expiration` property is not a valid number of milliseconds.
    Expiration {
        /// The property's value.
        text: String,
        /// The problem, as an Erlang term.
        reason: String,
    },
    /// The `CC` or `BCC` header is not an array.
    SenderSelectedHeader {
        /// The header's name.
        name: &'static str,
        /// RabbitMQ's name for the header's actual type.
        kind: &'static str,
    },
    /// The `user-id` property differs from the user's name.
    UserId {
        /// The property's value.
        claimed: String,
        /// The authenticated user.
        user: Arc<str>,
    },
    /// The message asks for direct reply-to, but its channel has no reply consumer.
    ReplyConsumerMissing,
}

impl From<BrokerError> for Box<PublishError> {
    #[cold]
    fn from(error: BrokerError) -> Self {
        Self::new(PublishError::Refused(error))
    }
}

impl From<Box<PublishError>> for ErrorReply {
    fn from(error: Box<PublishError>) -> Self {
        let explanation = match *error {
            PublishError::Refused(error) => return error.into(),
            PublishError::MalformedProperties(reply) => return reply,
            PublishError::BodyOverCeiling(size) => {
                let explanation = format!(
                    "content body size {size} exceeds maximum allowed size {BODY_BYTES_CEILING}"
                );
                return Self::new(ReplyCode::FRAME_ERROR, &explanation);
            }
            PublishError::MessageTooLarge { size, max } => {
                let configured = if max == BODY_BYTES_CEILING { "" } else { "configured " };
                format!("message size {size} is larger than {configured}max size {max}")
            }
            PublishError::Expiration { text, reason } => {
                format!("invalid expiration '{text}': {reason}")
            }
            PublishError::SenderSelectedHeader { name, kind } => {
                format!("invalid message: {{unacceptable_type_in_header,\"{name}\",{kind}}}")
            }
            PublishError::UserId { claimed, user } => {
                format!("user_id property set to '{claimed}' but authenticated user was '{user}'")
            }
            PublishError::ReplyConsumerMissing => "fast reply consumer does not exist".to_owned(),
        };
        Self::new(ReplyCode::PRECONDITION_FAILED, &explanation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_error_hides_its_details() {
        assert_eq!(ErrorReply::from(BrokerError::Internal("secret".into())).text, "INTERNAL_ERROR");
    }

    #[test]
    fn long_text_is_truncated_at_a_character_boundary() {
        let text = ErrorReply::new(ReplyCode::NOT_ALLOWED, &format!("x{}", "é".repeat(200))).text;
        assert_eq!(text.len(), 254);
        assert!(text.ends_with("é..."));
    }
}
