//! The login of a connection that was opened without credentials while Service Bus is on.
//!
//! Its first link decides. After a link to `$cbs`, the first valid token names the user. Any other
//! link, or a client that stays silent, gets the anonymous login. Until then the connection has no
//! user and no vhost, and its input is limited. A link to the transaction coordinator does not
//! decide, because the SDKs declare a transaction before they put their first token.

use std::sync::Arc;

use leveret_amqp10::condition::{RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS};
use leveret_amqp10::{Attach, Frame, descriptor_code};
use leveret_frontend::Answer;
use leveret_frontend::connection::{Login, LoginCredentials, LoginFailure, LoginProgress};
use leveret_frontend::contract::Broker;
use leveret_model::Timestamp;

use crate::dialect::service_bus::is_token_link;
use crate::fault::{Fault, Handled, explanation};
use crate::limits::{ANONYMOUS_BYTES_MAX, ANONYMOUS_FRAMES_MAX};
use crate::link::is_coordinator;
use crate::shared::Context;
use crate::terminus::address_of;

#[derive(Debug)]
pub(crate) struct LateLogin {
    deadline: Timestamp,
    n_frames: usize,
    n_bytes: usize,
    /// `Some` once the user is named.
    login: Option<Login>,
}

impl LateLogin {
    pub(crate) fn new(deadline: Timestamp) -> Self {
        Self { deadline, n_frames: 0, n_bytes: 0, login: None }
    }

    /// Returns whether the login has begun. No frame is processed meanwhile.
    pub(crate) fn is_running(&self) -> bool {
        self.login.is_some()
    }

    /// Returns when [`Self::time_out`] is due. A backend has its own timeout.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        if self.is_running() { None } else { Some(self.deadline) }
    }

    /// Examines a frame before it is processed. If it begins the login, it must wait for that.
    pub(crate) fn screen<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        (self.n_frames, self.n_bytes) = (self.n_frames + 1, self.n_bytes + frame.body.len());
        if self.n_frames > ANONYMOUS_FRAMES_MAX || self.n_bytes > ANONYMOUS_BYTES_MAX {
            let text = format!(
                "a connection sends at most {ANONYMOUS_FRAMES_MAX} frames and \
                 {ANONYMOUS_BYTES_MAX} bytes before it has logged in"
            );
            return Err(Fault::connection(RESOURCE_LIMIT_EXCEEDED, text));
        }
        if cx.shared.bus.is_some() || descriptor_code(frame.body) != Ok(Attach::CODE) {
            return Ok(());
        }
        let (attach, _) = Attach::decode(frame.body)?;
        if is_coordinator(&attach) {
            return Ok(());
        }
        if !is_token_link(address_of(&attach)) {
            return self.claim_anonymous(cx);
        }
        cx.select_service_bus();
        Ok(())
    }

    pub(crate) fn time_out<B: Broker>(&mut self, cx: &Context<'_, B>) -> Handled {
        if cx.shared.bus.is_some() {
            return Err(Fault::connection(
                UNAUTHORIZED_ACCESS,
                "no valid token has arrived in time",
            ));
        }
        self.claim_anonymous(cx)
    }

    fn claim_anonymous<B: Broker>(&mut self, cx: &Context<'_, B>) -> Handled {
        let shared = &*cx.shared;
        let text = "anonymous logins are off: log in with SASL, or put a token to $cbs";
        // A client that has skipped SASL has not asked for the anonymous login.
        let has_asked = !shared.core.mechanism.is_empty();
        let login = if has_asked { shared.settings.anonymous_login.clone() } else { None };
        let login = login.ok_or_else(|| Fault::connection(UNAUTHORIZED_ACCESS, text))?;
        let vhost = shared.terms.late_vhost.clone();
        self.login = Some(Login::start(login, vhost, &shared.client, cx.broker, cx.now));
        Ok(())
    }

    /// Begins the login if a token has named its user, and runs it as far as possible. Returns
    /// whether it is complete.
    pub(crate) fn advance<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        cx: &mut Context<'_, B>,
    ) -> Handled<bool> {
        let client = &mut cx.shared.client;
        if self.login.is_none()
            && let Some((user, vhost)) = cx.shared.bus.as_ref().and_then(|bus| bus.tokens.owner())
        {
            let credentials = LoginCredentials::verified(user);
            let vhost = Arc::clone(vhost);
            self.login = Some(Login::start(credentials, Some(vhost), client, cx.broker, cx.now));
        }
        let Some(login) = &mut self.login else { return Ok(false) };
        let failure = match login.advance(answer, client, cx.broker, cx.now) {
            Ok(progress) => return Ok(progress == LoginProgress::Open),
            Err(failure) => failure,
        };
        cx.shared.core.set_end(failure.to_end());
        Err(match failure {
            LoginFailure::Credentials { .. } => {
                let text = "the login was refused; the broker's log has the reason";
                Fault::connection(UNAUTHORIZED_ACCESS, text)
            }
            LoginFailure::Vhost(error) | LoginFailure::Admission(error) => {
                Fault::connection(UNAUTHORIZED_ACCESS, explanation(&error.into()))
            }
        })
    }
}
