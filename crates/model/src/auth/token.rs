//! The interface for validating bearer tokens, its errors, and the clock of their expiry.

use super::User;
use crate::time::Timestamp;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// Validates bearer tokens. The implementation holds the signing keys.
pub trait TokenValidator: Send + Sync {
    /// Validates a token and returns its user.
    ///
    /// # Errors
    /// The reason why the token is rejected.
    fn user(&self, token: &str, now: Timestamp) -> Result<User, TokenError>;
}

/// The lead of the wall clock over the process clock. Clones share the value, which the server
/// updates when the wall clock is corrected.
#[derive(Clone, Debug, Default)]
pub struct WallClockOffset(Arc<AtomicI64>);

impl WallClockOffset {
    /// Returns the lead in milliseconds, which is negative if the wall clock is behind.
    #[must_use]
    pub fn ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets the lead in milliseconds.
    pub fn set_ms(&self, ms: i64) {
        self.0.store(ms, Ordering::Relaxed);
    }
}

impl PartialEq for WallClockOffset {
    fn eq(&self, other: &Self) -> bool {
        self.ms() == other.ms()
    }
}

impl Eq for WallClockOffset {}

/// The reason why a token is rejected. It is not disclosed to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token cannot be parsed, has no valid expiry time, or has too many scopes.
    #[error("malformed token, no valid exp claim, or too many scopes")]
    Malformed,
    /// The token names an unknown signing key.
    #[error("unknown signing key (auth.oauth2.jwks_file, auth.oauth2.jwks_url)")]
    UnknownKey,
    /// The signature does not match the key, or its algorithm is not accepted.
    #[error("invalid signature, or an algorithm that is not accepted")]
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
    #[error("audience does not name this broker exactly once (auth.oauth2.resource_server_id)")]
    Audience,
    /// The issuer is not the trusted one.
    #[error("untrusted issuer (auth.oauth2.issuer)")]
    Issuer,
    /// The token has no user name claim.
    #[error("no user name claim (auth.oauth2.preferred_username_claims)")]
    NoUser,
}
