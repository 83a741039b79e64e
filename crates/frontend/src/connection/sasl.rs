//! The SASL mechanisms that the AMQP protocols share.
// rabbitmq: authentication

use leveret_codec::TableView;

use super::LoginCredentials;
use crate::config::{ConnectionSettings, Mechanism, Peer};

/// The name of the mechanism without credentials, which AMQP 0-9-1 does not offer.
#[doc(hidden)]
pub const ANONYMOUS: &str = "ANONYMOUS";

/// Returns the mechanisms for a peer, in order of preference. EXTERNAL needs a certificate.
pub fn offered(config: &ConnectionSettings, peer: &Peer) -> impl Iterator<Item = Mechanism> {
    let has_certificate = peer.certificate_name.is_some();
    let all = config.mechanisms.iter().copied();
    all.filter(move |mechanism| has_certificate || *mechanism != Mechanism::External)
}

/// Parses the response of a mechanism, or returns `None` if it is malformed.
#[must_use]
pub fn parse(mechanism: Mechanism, response: &[u8], peer: &Peer) -> Option<LoginCredentials> {
    match mechanism {
        Mechanism::Plain => plain(response),
        Mechanism::AmqPlain => amqplain(response),
        Mechanism::External => peer.certificate_name.as_deref().map(LoginCredentials::verified),
    }
}

/// Parses `identity\0user\0password`. The identity must be empty or the user.
fn plain(response: &[u8]) -> Option<LoginCredentials> {
    let mut parts = response.split(|byte| *byte == 0);
    let identity = parts.next()?;
    let user = parts.next()?;
    let password = parts.next()?;
    let is_valid = (identity.is_empty() || identity == user) && parts.next().is_none();
    if is_valid { with_password(user, password) } else { None }
}

/// Parses table fields, without a length prefix, that include `LOGIN` and `PASSWORD`.
fn amqplain(response: &[u8]) -> Option<LoginCredentials> {
    let table = TableView::new(response);
    table.check().ok()?;
    with_password(table.get("LOGIN")?.as_bytes()?, table.get("PASSWORD")?.as_bytes()?)
}

fn with_password(user: &[u8], password: &[u8]) -> Option<LoginCredentials> {
    Some(LoginCredentials::new(str::from_utf8(user).ok()?, password))
}
