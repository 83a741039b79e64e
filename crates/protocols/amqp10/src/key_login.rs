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
    let secret = response.rsplit(|byte| *byte == 0).next().unwrap_or_default();
    let key = keys.named(name).find(|key| key.has_secret(secret));
    // A user's own login counts its failure under the same name, so guesses share one limit.
    let may_be_user = keys.named(name).next().is_none()
        || keys.named(name).any(|key| *key.user == *name)
        || cx.broker.topology().user(name).is_some();
    if key.is_none() && may_be_user {
        return Ok(claimed.clone());
    }
    let attempt = cx.shared.client.peer.log_in(name, &[]);
    let screened = cx.broker.screen_signature(&attempt, key.is_some(), cx.now);
    screened.map_err(|error| error.to_string())?;
    let key = key.ok_or("the password is not the Service Bus key of this name")?;
    cx.select_service_bus().tokens.put_key(key);
    Ok(LoginCredentials::verified(&key.user))
}
