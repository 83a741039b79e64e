//! The interface for validating bearer tokens, and its errors.

use super::User;
use crate::time::Timestamp;

/// Validates bearer tokens. The implementation holds the signing keys.
pub trait TokenValidator: Send + Sync {
    /// Validates a token and returns its user.
    ///
    /// # Errors
    /// The reason why the token is rejected.
    fn user(&self, token: &str, now: Timestamp) -> Result<User, TokenError>;
}

/// The reason why a token is rejected. It is not disclosed to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token cannot be parsed.
    #[error("malformed token")]
    Malformed,
    /// The token names an unknown signing key.
    #[error("unknown signing key (auth.oauth2.jwks_file, auth.oauth2.jwks_url)")]
    UnknownKey,
    /// The signature does not match the key.
    #[error("invalid signature")]
    Signature,
    /// The token has expired.
    #[error("expired at timestamp {at} (current time {now})")]
    Expired {
        /// The expiry time, in seconds.
        at: u64,
        /// The current time, in seconds.
        now: u64,
    },
    /// The token is not valid yet.
    #[error("not valid yet")]
    NotYet,
    /// The audience does not include this broker.
    #[error("audience does not include this broker (auth.oauth2.resource_server_id)")]
    Audience,
    /// The issuer is not the trusted one.
    #[error("untrusted issuer (auth.oauth2.issuer)")]
    Issuer,
    /// The token has no user name claim.
    #[error("no user name claim (auth.oauth2.preferred_username_claims)")]
    NoUser,
}
