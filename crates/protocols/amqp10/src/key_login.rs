//! The login by SASL `PLAIN` with the name and the secret of a Service Bus key, as from Qpid JMS.
//!
//! It is equal to a token for the whole namespace that never expires.

use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::contract::Broker;

use crate::shared::Context;

/// Returns the credentials to log in with: those of the key's user if `claimed` names a key and
/// `response` has its secret, and otherwise `claimed`. The error is a reason for the log.
pub(crate) fn screen<B: Broker>(
    claimed: &LoginCredentials,
    response: &[u8],
    cx: &mut Context<'_, B>,
) -> Result<LoginCredentials, String> {
    let Some(keys) = cx.shared.settings.service_bus.clone() else { return Ok(claimed.clone()) };
    let name = claimed.user();
    // An internal user may have a key's secret as its password, and keeps plain AMQP 1.0.
    if cx.broker.topology().user(name).is_some() {
        return Ok(claimed.clone());
    }
    let secret = response.rsplit(|byte| *byte == 0).next().unwrap_or_default();
    // A user of another backend may have the name of a key. Its login counts a failure under that
    // name too, so guesses share one limit.
    let Some(key) = keys.named(name).find(|key| key.has_secret(secret)) else {
        return Ok(claimed.clone());
    };
    let attempt = cx.shared.client.peer.log_in(name, &[]);
    cx.broker.screen_signature(&attempt, true, cx.now).map_err(|error| error.to_string())?;
    cx.select_service_bus().tokens.put_key(key);
    Ok(LoginCredentials::verified(&key.user))
}
