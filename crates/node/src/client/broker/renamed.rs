//! The methods of the released `Broker` trait that only a protocol outside the workspace calls.

use std::sync::Arc;

use leveret_engine::auth::LoginRequest;
use leveret_engine::drops::{DropCause, Dropped};
use leveret_engine::{AuthError, Exchange, NewRecord, RouteDecision, Timestamp, User};
use leveret_frontend::contract::ReleasedMethods;

use super::{NodeBroker, block_of};

impl ReleasedMethods for NodeBroker<'_, '_> {
    fn released_log_in(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> Result<Arc<User>, AuthError> {
        self.services.auth.log_in(login, now)
    }

    fn released_pass(&self, exchange: &Exchange, record: &NewRecord<'_>) -> RouteDecision {
        let keep = || block_of(record, &self.sections);
        self.services.router.pass(exchange, record.properties, self.turn.now, keep)
    }

    fn released_dropped(&mut self, vhost: &Arc<str>, exchange: &[u8], cause: DropCause) {
        Dropped::at_exchange(self.turn.dropped(), vhost, exchange, cause);
    }
}
