//! The error conditions by which the SDKs choose their exceptions, and the broker's errors in them.

use leveret_amqp10::condition::{NOT_ALLOWED, NOT_FOUND, NOT_IMPLEMENTED, RESOURCE_LIMIT_EXCEEDED};
use leveret_model::queue::lookup::LookupError;
use leveret_model::session::SessionError;
use leveret_model::topology::ClientBound;
use leveret_service_bus::Error;

use crate::fault::Fault;

pub(crate) const ARGUMENT_ERROR: &str = "com.microsoft:argument-error";
pub(crate) const ENTITY_DISABLED: &str = "com.microsoft:entity-disabled";
pub(crate) const ENTITY_EXISTS: &str = "com.microsoft:entity-already-exists";
pub(crate) const MESSAGE_LOCK_LOST: &str = "com.microsoft:message-lock-lost";
pub(crate) const MESSAGE_NOT_FOUND: &str = "com.microsoft:message-not-found";
pub(crate) const SERVER_BUSY: &str = "com.microsoft:server-busy";
pub(crate) const SESSION_LOCKED: &str = "com.microsoft:session-cannot-be-locked";
pub(crate) const SESSION_LOCK_LOST: &str = "com.microsoft:session-lock-lost";
pub(crate) const TIMEOUT: &str = "com.microsoft:timeout";

pub(crate) fn lock_lost() -> Box<Fault> {
    let text = "The lock has expired or is lost, or the message is settled.";
    Fault::link(MESSAGE_LOCK_LOST, text)
}

pub(crate) fn entity_not_found(name: &str) -> Box<Fault> {
    Fault::link(NOT_FOUND, format!("The messaging entity '{name}' could not be found."))
}

impl From<Error> for Box<Fault> {
    fn from(error: Error) -> Self {
        let condition = match error {
            Error::Exists(_) => ENTITY_EXISTS,
            Error::NotFound(_) => NOT_FOUND,
            Error::Invalid(_) => ARGUMENT_ERROR,
            Error::Limit(_) => RESOURCE_LIMIT_EXCEEDED,
            Error::Unsupported(_) => NOT_IMPLEMENTED,
        };
        Fault::link(condition, error.to_string())
    }
}

impl From<SessionError> for Box<Fault> {
    fn from(error: SessionError) -> Self {
        let condition = match error {
            SessionError::Locked => SESSION_LOCKED,
            SessionError::LockLost => SESSION_LOCK_LOST,
            SessionError::NotRequired => NOT_ALLOWED,
            SessionError::InvalidId => ARGUMENT_ERROR,
            SessionError::StateTooLarge | SessionError::TooManyStates => RESOURCE_LIMIT_EXCEEDED,
            // A leader on another node also answers with this when its own bounds are reached.
            SessionError::StatesFull => {
                let vhost = ClientBound::Vhost.key();
                let node = ClientBound::Node.key();
                let text = format!("{error}, and must fit {vhost} and {node} on its leader");
                return Fault::link(RESOURCE_LIMIT_EXCEEDED, text);
            }
        };
        Fault::link(condition, error.to_string())
    }
}

impl From<LookupError> for Box<Fault> {
    fn from(error: LookupError) -> Self {
        let condition = match error {
            LookupError::Session(error) => return error.into(),
            LookupError::QueueDeleted => NOT_FOUND,
            LookupError::Unavailable | LookupError::TooManyOpen => SERVER_BUSY,
            LookupError::NotNumbered
            | LookupError::SeveralPriorities
            | LookupError::Stream(_)
            | LookupError::NoDeadLetterExchange => NOT_ALLOWED,
            LookupError::NotFound(_) | LookupError::NotScheduled(_) | LookupError::Locked(_) => {
                MESSAGE_NOT_FOUND
            }
            LookupError::Full => RESOURCE_LIMIT_EXCEEDED,
            LookupError::LockLost(_) => MESSAGE_LOCK_LOST,
            LookupError::TooManyNumbers
            | LookupError::TooLarge
            | LookupError::TooFarAhead
            | LookupError::AnnotationRefused => ARGUMENT_ERROR,
        };
        Fault::link(condition, error.to_string())
    }
}
