//! Refresh and expiry of the OAuth 2 token that a client logged in with.
// rabbitmq: connection.update-secret, credential expired

use leveret_codec::ReplyCode;
use leveret_engine::auth::TokenError;
use leveret_engine::{AuthError, Timestamp};
use leveret_frontend::{Broker, ErrorReply, Output};

use super::Connection;
use crate::error::ConnectionError;

impl Connection {
    /// Handles connection.update-secret. The new token must be for the same user. Does nothing for
    /// a user without a token.
    pub(super) fn update_secret<B: Broker>(
        &mut self,
        secret: &[u8],
        now: Timestamp,
        broker: &B,
    ) -> Result<(), ConnectionError> {
        if self.shared.client.user.as_ref().is_none_or(|user| user.grant.is_none()) {
            return Ok(());
        }
        let login = self.shared.client.peer.log_in(&self.shared.client.user_name, secret);
        let refused = |text: String| ConnectionError::Forced { code: ReplyCode::NOT_ALLOWED, text };
        match broker.log_in(&login, now) {
            Ok(user) if user.grant.is_some() && user.name == self.shared.client.user_name => {
                self.shared.client.user = Some(user);
                self.channels.iter_mut().for_each(|channel| channel.clear_routes());
                Ok(())
            }
            Err(AuthError::Token(TokenError::Expired { at, now })) => Err(refused(format!(
                "access to vhost '{}' refused for user '{}', backend rabbit_auth_backend_oauth2 returned an error: \
                 \"Provided JWT token has expired at timestamp {at} (validated at {now})\"",
                self.shared.client.vhost, self.shared.client.user_name
            ))),
            Err(AuthError::InvalidCredentials | AuthError::Token(TokenError::Malformed)) => {
                Err(refused("Secret update failed".to_owned()))
            }
            _ => Err(refused("New secret was refused by one of the backends".to_owned())),
        }
    }

    /// Closes the connection if its token has expired.
    pub(super) fn check_token<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        if self.shared.client.token_deadline().is_some_and(|at| now >= at) {
            let error = ConnectionError::Refused(ErrorReply::credential_expired());
            self.fail(error, (0, 0), now, broker, out);
        }
    }
}
