//! The backend of a node that has been given none, as in tests and the simulator, and of the
//! released `log_in` methods, which cannot wait. The server's logins use its chain instead.

use std::sync::Arc;

use leveret_engine::auth::{
    AuthBackends, Credentials, InternalUsers, LoginRequest, LoginResult, TokenValidator,
};
use leveret_engine::view::BoxFuture;
use leveret_engine::{AuthError, Timestamp, User};

/// A backend whose result is ready at once.
pub(super) enum BuiltIn<'a> {
    /// Admits stored users, and tokens if there is a validator.
    Active { tokens: Option<&'a dyn TokenValidator>, now: Timestamp },
    /// Admits no user, because a configured chain may exclude the stored ones.
    Superseded,
}

impl AuthBackends for BuiltIn<'_> {
    fn log_in<'a>(
        &'a self,
        login: &'a LoginRequest<'a>,
        internal: &'a dyn InternalUsers,
    ) -> BoxFuture<'a, LoginResult> {
        Box::pin(std::future::ready(self.admit(login, internal).map_err(Into::into)))
    }
}

impl BuiltIn<'_> {
    fn admit(
        &self,
        login: &LoginRequest<'_>,
        internal: &dyn InternalUsers,
    ) -> Result<Arc<User>, AuthError> {
        let Self::Active { tokens, now } = *self else { return Err(AuthError::InvalidCredentials) };
        if let Some((tokens, token)) = tokens.zip(login.token()) {
            return Ok(Arc::new(tokens.user(token, now)?));
        }
        let is_proven = |user: &Arc<User>| match login.proof {
            Credentials::Password(password) => internal.verify(user, password),
            Credentials::Certificate => true,
        };
        internal.find(login.user).filter(is_proven).ok_or(AuthError::InvalidCredentials)
    }
}
