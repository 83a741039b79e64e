//! The interface for validating bearer tokens, its errors, and the clock of their expiry.

use super::User;
use crate::error::token::TokenError;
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
