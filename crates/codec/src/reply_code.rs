//! The reply codes of close and return methods, with their names and severities.

use serde::{Deserialize, Serialize};

/// An AMQP reply code. Unknown values are preserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplyCode(pub u16);

/// The scope that an error closes.
#[derive(Clone, Copy, PartialEq)]
enum Severity {
    /// Not an error.
    None,
    /// Closes the channel.
    Soft,
    /// Closes the connection.
    Hard,
}

macro_rules! reply_codes {
    ($($(#[$doc:meta])* $name:ident($value:literal, $severity:ident);)*) => {
        impl ReplyCode {
            $($(#[$doc])* pub const $name: Self = Self($value);)*

            fn entry(self) -> Option<(&'static str, Severity)> {
                match self.0 {
                    $($value => Some((stringify!($name), Severity::$severity)),)*
                    _ => None,
                }
            }
        }
    };
}

// spec: 1.1 reply codes; rabbitmq: error classes
reply_codes! {
    /// Success.
    REPLY_SUCCESS(200, None);
    /// The content is larger than the peer accepts.
    CONTENT_TOO_LARGE(311, Soft);
    /// A mandatory message matched no queue.
    NO_ROUTE(312, Soft);
    /// An immediate message found no consumer.
    NO_CONSUMERS(313, Soft);
    /// An operator closed the connection.
    CONNECTION_FORCED(320, Hard);
    /// The virtual host path is unknown.
    INVALID_PATH(402, Hard);
    /// The user lacks a permission.
    ACCESS_REFUSED(403, Soft);
    /// A queue or exchange does not exist.
    NOT_FOUND(404, Soft);
    /// Another connection owns the queue, or a consumer is exclusive.
    RESOURCE_LOCKED(405, Soft);
    /// Arguments conflict with an existing object, or a delivery tag is unknown.
    PRECONDITION_FAILED(406, Soft);
    /// A frame cannot be decoded.
    FRAME_ERROR(501, Hard);
    /// A field holds an illegal value.
    SYNTAX_ERROR(502, Hard);
    /// The method is unknown or invalid.
    COMMAND_INVALID(503, Hard);
    /// The method is not allowed in the channel's current state.
    CHANNEL_ERROR(504, Hard);
    /// A frame of another type was expected.
    UNEXPECTED_FRAME(505, Hard);
    /// The server lacks resources.
    RESOURCE_ERROR(506, Hard);
    /// The server's settings forbid the operation.
    NOT_ALLOWED(530, Hard);
    /// The feature is not implemented.
    NOT_IMPLEMENTED(540, Hard);
    /// The server failed.
    INTERNAL_ERROR(541, Hard);
}

impl ReplyCode {
    /// Returns the name that starts a reply text, such as `NOT_FOUND`, or `UNKNOWN`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.entry().map_or("UNKNOWN", |(name, _)| name)
    }

    /// Returns whether this error closes the connection rather than a channel. Unknown codes do.
    #[must_use]
    pub fn is_hard(self) -> bool {
        self.entry().is_none_or(|(_, severity)| severity == Severity::Hard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amqp::{AMQPHardError, AMQPSoftError};

    #[test]
    fn names_and_severities_match_amq_protocol() {
        let mut known = 0;
        for value in 0..=u16::MAX {
            let code = ReplyCode(value);
            if let Some(soft) = AMQPSoftError::from_id(value) {
                assert_eq!(code.name(), soft.to_string().replace('-', "_"));
                assert!(!code.is_hard());
                known += 1;
            } else if let Some(hard) = AMQPHardError::from_id(value) {
                assert_eq!(code.name(), hard.to_string().replace('-', "_"));
                assert!(code.is_hard());
                known += 1;
            } else {
                assert_eq!(code.name() == "UNKNOWN", value != 200);
            }
        }
        assert_eq!(known, 18);
    }
}
