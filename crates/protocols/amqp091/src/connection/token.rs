//! The refresh of the OAuth 2 token that a client logged in with.
// rabbitmq: connection.update-secret

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::{ReplyCode, put_method};
use leveret_frontend::Output;
use leveret_frontend::connection::TokenRenewal;
use leveret_frontend::contract::Broker;
use leveret_model::auth::{LoginError, TokenError};
use leveret_model::{AuthError, Timestamp};

use super::Connection;
use super::backend::BackendWait;
use crate::error::ConnectionError;

/// The class and method id of connection.update-secret.
const UPDATE_SECRET: (u16, u16) = (10, 70);

impl Connection {
    /// Handles connection.update-secret. The new token must be for the same user and have access
    /// to the vhost. Does nothing for a user without a token.
    pub(super) fn update_secret<B: Broker>(
        &mut self,
        secret: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let client = &self.shared.client;
        match TokenRenewal::start(secret, client.key(), client, broker, now) {
            Some(renewal) => self.await_backend(BackendWait::Secret(renewal), now, broker, out),
            None => put_update_secret_ok(out),
        }
    }

    /// Completes connection.update-secret.
    pub(super) fn on_secret_result<B: Broker>(
        &mut self,
        result: Result<(), Option<LoginError>>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let text = match result {
            Ok(()) => {
                self.channels.iter_mut().for_each(|channel| channel.clear_routes());
                return put_update_secret_ok(out);
            }
            Err(Some(LoginError::Refused(AuthError::Token(TokenError::Expired { at, now })))) => {
                format!(
                    "access to vhost '{}' refused for user '{}', backend rabbit_auth_backend_oauth2 returned an error: \
                 \"Provided JWT token has expired at timestamp {at} (validated at {now})\"",
                    self.shared.client.vhost, self.shared.client.user_name
                )
            }
            Err(Some(LoginError::Refused(
                AuthError::InvalidCredentials | AuthError::Token(TokenError::Malformed),
            ))) => "Secret update failed".to_owned(),
            _ => "New secret was refused by one of the backends".to_owned(),
        };
        let error = ConnectionError::Forced { code: ReplyCode::NOT_ALLOWED, text };
        self.fail(error, UPDATE_SECRET, now, broker, out);
    }
}

fn put_update_secret_ok(out: &mut Output) {
    let ok = connection::AMQPMethod::UpdateSecretOk(connection::UpdateSecretOk {});
    put_method(out.buf(), 0, &AMQPClass::Connection(ok));
}
