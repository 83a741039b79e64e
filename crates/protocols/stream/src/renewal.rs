//! The update of the secret on an open connection, by which a client renews its token.

use leveret_frontend::ClientState;
use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::connection::{Login, LoginProgress};
use leveret_frontend::contract::Broker;

use crate::context::{Context, Ending};
use crate::frame::{Code, RequestId};
use crate::handshake::refuse_sasl;

/// The verification of a new secret.
#[derive(Debug)]
pub(crate) struct Renewal {
    login: Login,
    /// Takes the user of the new secret, who may be another one.
    candidate: ClientState,
    is_verified: bool,
}

impl Renewal {
    pub(crate) fn start<B: Broker>(credentials: LoginCredentials, cx: &Context<'_, B>) -> Self {
        let candidate = ClientState::new(cx.client.id, cx.client.peer.clone());
        let login = Login::start(credentials, None, &candidate, cx.broker, cx.now);
        Self { login, candidate, is_verified: false }
    }

    /// Returns whether the secret has replaced the old one. The caller then checks the permissions
    /// again, and responds.
    pub(crate) fn poll<B: Broker>(
        &mut self,
        id: RequestId,
        cx: &mut Context<'_, B>,
    ) -> Result<bool, Ending> {
        if self.is_verified {
            return Ok(true);
        }
        match self.login.advance(None, &mut self.candidate, cx.broker, cx.now) {
            Ok(LoginProgress::Pending) => return Ok(false),
            Ok(LoginProgress::Authenticated | LoginProgress::Open) => {}
            Err(failure) => {
                cx.respond(id, Code::LoginFailed);
                return Err(Ending::new(failure.to_end()));
            }
        }
        let user = self.candidate.user.take().filter(|user| user.name == cx.client.user_name);
        let user = user.ok_or_else(|| refuse_sasl(id, Code::UserChanged, cx))?;
        cx.client.set_user(user);
        self.is_verified = true;
        Ok(true)
    }
}
