//! Reason codes, and the errors that end a connection.

use std::borrow::Cow;

use leveret_frontend::connection::LoginFailure;
use leveret_frontend::objects::ObjectRefusal;
use leveret_frontend::{ErrorReply, PublishError};
use leveret_model::BrokerError;

/// A reason code of MQTT 5. Older versions get the nearest code that they have, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reason(pub(crate) u8);

impl Reason {
    pub(crate) const SUCCESS: Self = Self(0);
    pub(crate) const NO_MATCHING_SUBSCRIBERS: Self = Self(0x10);
    pub(crate) const NO_SUBSCRIPTION_EXISTED: Self = Self(0x11);
    pub(crate) const UNSPECIFIED: Self = Self(0x80);
    pub(crate) const MALFORMED: Self = Self(0x81);
    pub(crate) const PROTOCOL_ERROR: Self = Self(0x82);
    pub(crate) const UNSUPPORTED_VERSION: Self = Self(0x84);
    pub(crate) const INVALID_CLIENT_ID: Self = Self(0x85);
    pub(crate) const BAD_CREDENTIALS: Self = Self(0x86);
    pub(crate) const NOT_AUTHORIZED: Self = Self(0x87);
    pub(crate) const UNAVAILABLE: Self = Self(0x88);
    pub(crate) const SHUTTING_DOWN: Self = Self(0x8B);
    pub(crate) const BAD_AUTHENTICATION_METHOD: Self = Self(0x8C);
    pub(crate) const KEEP_ALIVE_TIMEOUT: Self = Self(0x8D);
    pub(crate) const TAKEN_OVER: Self = Self(0x8E);
    pub(crate) const INVALID_TOPIC_ALIAS: Self = Self(0x94);
    pub(crate) const PACKET_TOO_LARGE: Self = Self(0x95);
    pub(crate) const QUOTA_EXCEEDED: Self = Self(0x97);
    pub(crate) const ADMINISTRATIVE_ACTION: Self = Self(0x98);
    pub(crate) const MAXIMUM_CONNECT_TIME: Self = Self(0xA0);

    pub(crate) fn is_error(self) -> bool {
        self.0 >= Self::UNSPECIFIED.0
    }

    /// Returns the code for a CONNACK before MQTT 5, or `None` if the client gets no CONNACK.
    // rabbitmq: a connection limit is "not authorized"
    pub(crate) fn return_code(self) -> Option<u8> {
        Some(match self {
            Self::MALFORMED | Self::PROTOCOL_ERROR | Self::PACKET_TOO_LARGE => return None,
            Self::UNSUPPORTED_VERSION => 1,
            Self::INVALID_CLIENT_ID => 2,
            Self::BAD_CREDENTIALS => 4,
            Self::NOT_AUTHORIZED | Self::QUOTA_EXCEEDED => 5,
            _ => 3,
        })
    }
}

/// An error with its code for the client and its text for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) reason: Reason,
    pub(crate) text: Cow<'static, str>,
}

impl Fault {
    #[cold]
    pub(crate) fn new(reason: Reason, text: impl Into<Cow<'static, str>>) -> Self {
        Self { reason, text: text.into() }
    }

    pub(crate) fn malformed(text: &'static str) -> Self {
        Self::new(Reason::MALFORMED, text)
    }

    pub(crate) fn protocol(text: &'static str) -> Self {
        Self::new(Reason::PROTOCOL_ERROR, text)
    }

    /// Returns the error for reaching the limit with this configuration key.
    pub(crate) fn limit(key: &str) -> Self {
        Self::new(Reason::QUOTA_EXCEEDED, format!("the limit {key} is reached"))
    }
}

impl From<BrokerError> for Fault {
    fn from(error: BrokerError) -> Self {
        let reason = match error {
            BrokerError::AccessRefused { .. }
            | BrokerError::TopicAccessRefused { .. }
            | BrokerError::VhostAccessRefused { .. } => Reason::NOT_AUTHORIZED,
            // rabbitmq: an unknown vhost is part of the user name
            BrokerError::VhostNotFound(_) => Reason::BAD_CREDENTIALS,
            BrokerError::ConnectionLimit { .. }
            | BrokerError::VhostQueueLimit { .. }
            | BrokerError::QueueLimit { .. }
            | BrokerError::BindingLimit { .. } => Reason::QUOTA_EXCEEDED,
            _ => Reason::UNSPECIFIED,
        };
        Self::new(reason, error.explain())
    }
}

impl From<ObjectRefusal> for Fault {
    fn from(refusal: ObjectRefusal) -> Self {
        Self::new(Reason::QUOTA_EXCEEDED, refusal.to_string())
    }
}

impl From<LoginFailure> for Fault {
    fn from(failure: LoginFailure) -> Self {
        match failure {
            LoginFailure::Credentials { reason, .. } => Self::new(Reason::BAD_CREDENTIALS, reason),
            LoginFailure::Vhost(error) | LoginFailure::Admission(error) => error.into(),
        }
    }
}

impl From<Box<PublishError>> for Fault {
    fn from(error: Box<PublishError>) -> Self {
        let reason = match &*error {
            PublishError::Refused(error) => return error.clone().into(),
            PublishError::MessageTooLarge { .. } => Reason::PACKET_TOO_LARGE,
            _ => Reason::UNSPECIFIED,
        };
        Self::new(reason, ErrorReply::from(error).text)
    }
}
