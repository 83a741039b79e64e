//! Bearer tokens: who reads them, and why one is refused.

use super::User;
use crate::time::Timestamp;

/// Reads bearer tokens. Whoever implements it has the keys.
pub trait TokenValidator: Send + Sync {
    /// The user that a token stands for.
    ///
    /// # Errors
    /// Why it is refused.
    fn user(&self, token: &str, now: Timestamp) -> Result<User, TokenError>;
}

/// Why a token is refused. Clients are not told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It is not one.
    #[error("it cannot be read")]
    Malformed,
    /// No key of this name is known.
    #[error(
        "it names a signing key that is not known (auth.oauth2.jwks_file, auth.oauth2.jwks_url)"
    )]
    UnknownKey,
    /// The signature is not that of the key.
    #[error("its signature is not valid")]
    Signature,
    /// Its time is over.
    #[error("it has expired at timestamp {at}, now it is {now}")]
    Expired {
        /// When, in seconds.
        at: u64,
        /// Now, in seconds.
        now: u64,
    },
    /// Its time has not come.
    #[error("it is not valid yet")]
    NotYet,
    /// It is for others.
    #[error("its audience does not name this broker (auth.oauth2.resource_server_id)")]
    Audience,
    /// Somebody else has issued it.
    #[error("its issuer is not the one that is trusted (auth.oauth2.issuer)")]
    Issuer,
    /// It does not say whose it is.
    #[error("it names no user (auth.oauth2.preferred_username_claims)")]
    NoUser,
}
