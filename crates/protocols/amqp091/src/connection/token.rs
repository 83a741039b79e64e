//! Refresh and expiry of the OAuth 2 token that a client logged in with.
// rabbitmq: connection.update-secret, credential expired

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::{ReplyCode, put_method};
use leveret_frontend::{Broker, Deferred, ErrorReply, Output};
use leveret_model::auth::{LoginError, LoginResult, TokenError};
use leveret_model::{AuthError, Timestamp, User};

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
        if !client.user.as_deref().is_some_and(has_token) {
            return put_update_secret_ok(out);
        }
        let result = broker.authenticate(&client.peer.log_in(&client.user_name, secret), now);
        let wait = BackendWait::Secret(Deferred::new(result, broker.waker(client.key())));
        self.await_backend(wait, now, broker, out);
    }

    /// Completes connection.update-secret.
    pub(super) fn on_secret_result<B: Broker>(
        &mut self,
        result: LoginResult,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let text = match result {
            Ok(user)
                if has_token(&user)
                    && user.name == self.shared.client.user_name
                    && broker.topology().check_vhost(&user, &self.shared.client.vhost).is_ok() =>
            {
                self.shared.client.user = Some(user);
                self.channels.iter_mut().for_each(|channel| channel.clear_routes());
                return put_update_secret_ok(out);
            }
            Err(LoginError::Refused(AuthError::Token(TokenError::Expired { at, now }))) => format!(
                "access to vhost '{}' refused for user '{}', backend rabbit_auth_backend_oauth2 returned an error: \
                 \"Provided JWT token has expired at timestamp {at} (validated at {now})\"",
                self.shared.client.vhost, self.shared.client.user_name
            ),
            Err(LoginError::Refused(
                AuthError::InvalidCredentials | AuthError::Token(TokenError::Malformed),
            )) => "Secret update failed".to_owned(),
            _ => "New secret was refused by one of the backends".to_owned(),
        };
        let error = ConnectionError::Forced { code: ReplyCode::NOT_ALLOWED, text };
        self.fail(error, UPDATE_SECRET, now, broker, out);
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

fn has_token(user: &User) -> bool {
    user.grant.is_some() && user.decisions().is_none()
}

fn put_update_secret_ok(out: &mut Output) {
    let ok = connection::AMQPMethod::UpdateSecretOk(connection::UpdateSecretOk {});
    put_method(out.buf(), 0, &AMQPClass::Connection(ok));
}
