//! The part of a broker that only the adapter of a released protocol calls.

use std::sync::Arc;

use leveret_model::auth::LoginRequest;
use leveret_model::drops::DropCause;
use leveret_model::{AuthError, Exchange, NewRecord, RouteDecision, Timestamp, User};

/// The released methods that the product never calls, and that cannot be derived from the others.
/// Only a protocol that implements the released trait reaches them.
#[doc(hidden)]
pub trait ReleasedMethods {
    /// [`crate::Broker::log_in`].
    fn released_log_in(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> Result<Arc<User>, AuthError>;

    /// [`crate::Broker::pass`].
    fn released_pass(&self, exchange: &Exchange, record: &NewRecord<'_>) -> RouteDecision;

    /// [`crate::Broker::dropped`].
    fn released_dropped(&mut self, vhost: &Arc<str>, exchange: &[u8], cause: DropCause);
}
