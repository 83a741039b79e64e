//! The login of a connection that was opened without credentials while Service Bus is on.
//!
//! Its first link decides. After a link to `$cbs`, the first valid token names the user. Any other
//! link, or a client that stays silent, gets the anonymous login. Until then the connection has no
//! user and no vhost, and its input is limited.

use std::sync::Arc;

use leveret_amqp10::condition::{RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS};
use leveret_amqp10::{Attach, Frame, descriptor_code};
use leveret_frontend::{Answer, Broker, ConnectionEnd};
use leveret_model::Timestamp;

use crate::dialect::service_bus::{ServiceBus, is_token_link};
use crate::fault::{Fault, Handled, explanation};
use crate::handshake::{Handshake, Refusal};
use crate::limits::{ANONYMOUS_BYTES_MAX, ANONYMOUS_FRAMES_MAX};
use crate::link::address_of;
use crate::settings::Login;
use crate::shared::{Context, Shared};

#[derive(Debug)]
pub(crate) struct LateLogin {
    deadline: Timestamp,
    n_frames: usize,
    n_bytes: usize,
    /// The steps from the claim of a user to the check of the vhost, once they have begun.
    steps: Option<Handshake>,
}

/// The reason for closing the connection, for the client and for the log.
pub(crate) type Refused = (Box<Fault>, Option<ConnectionEnd>);

impl LateLogin {
    pub(crate) fn new(deadline: Timestamp) -> Self {
        Self { deadline, n_frames: 0, n_bytes: 0, steps: None }
    }

    /// Returns whether the login has begun. No frame is processed meanwhile.
    pub(crate) fn is_running(&self) -> bool {
        self.steps.is_some()
    }

    /// Returns when [`Self::time_out`] is due. A backend has its own timeout.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        Some(self.deadline).filter(|_| !self.is_running())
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
        if !is_token_link(address_of(&Attach::decode(frame.body)?.0)) {
            return self.claim_anonymous(cx.shared);
        }
        let terms = &mut cx.shared.terms;
        (terms.dialect, terms.nonce) =
            (&ServiceBus, u128::from_le_bytes(cx.broker.random()) as u32);
        cx.shared.bus = Some(Box::default());
        Ok(())
    }

    pub(crate) fn time_out(&mut self, shared: &Shared) -> Handled {
        if shared.bus.is_some() {
            return Err(Fault::connection(
                UNAUTHORIZED_ACCESS,
                "no valid token has arrived in time",
            ));
        }
        self.claim_anonymous(shared)
    }

    fn claim_anonymous(&mut self, shared: &Shared) -> Handled {
        let text = "anonymous logins are off: log in with SASL, or put a token to $cbs";
        // A client that has skipped SASL has not asked for the anonymous login.
        let has_asked = !shared.terms.mechanism.is_empty();
        let login = shared.settings.anonymous_login.clone().filter(|_| has_asked);
        let login = login.ok_or_else(|| Fault::connection(UNAUTHORIZED_ACCESS, text))?;
        self.steps = Some(Handshake::Claimed(login));
        Ok(())
    }

    /// Begins the login if a token has named its user, and runs it as far as possible. Returns
    /// whether it is complete.
    pub(crate) fn advance<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        cx: &mut Context<'_, B>,
    ) -> Result<bool, Refused> {
        if self.steps.is_none()
            && let Some((user, vhost)) = cx.shared.bus.as_ref().and_then(|bus| bus.tokens.owner())
        {
            let login = Login { user: user.to_string(), password: Vec::new() };
            cx.shared.terms.late_vhost = Some(Arc::clone(vhost));
            self.steps = Some(Handshake::Claimed(login));
        }
        let Some(steps) = &mut self.steps else { return Ok(false) };
        steps.advance(answer, cx).map_err(explain)?;
        Ok(matches!(steps, Handshake::Done))
    }
}

fn explain(refusal: Refusal) -> Refused {
    let (text, end) = match refusal {
        Refusal::Explained(fault) => return (fault, None),
        Refusal::Silently(ConnectionEnd::ByServer { code, text }) => {
            let reply = leveret_frontend::ErrorReply { code, text };
            (explanation(&reply).to_owned(), ConnectionEnd::ByServer { code, text: reply.text })
        }
        Refusal::Now(end) | Refusal::Silently(end) => {
            ("the login was refused; the broker's log has the reason".to_owned(), end)
        }
    };
    (Fault::connection(UNAUTHORIZED_ACCESS, text), Some(end))
}
