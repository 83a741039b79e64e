//! The authentication backends: the [`Chain`] that `auth.backends` describes, its HTTP, LDAP and
//! cache backends, and [`oauth2`] with the web UI's single sign-on.
//!
//! The node applies the limit on failed logins and `loopback_users`, and calls the chain through
//! [`leveret_model::auth::AuthBackends`].
//!
//! This crate is internal.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod cache;
mod chain;
mod http;
mod ldap;
mod limiter;
pub mod oauth2;
mod remote;
#[cfg(test)]
mod testing;

pub use chain::{Chain, accepts_internal_users};

use leveret_config::{Config, ConfigError};
use leveret_model::Timestamp;
use leveret_model::auth::WallClockOffset;

/// The process clock, on which cached responses and tokens expire.
pub trait Clock: Send + Sync {
    /// Returns the current time. It does not follow corrections of the wall clock.
    fn now(&self) -> Timestamp;

    /// Measures the lead of the wall clock over this clock, and updates all clones of the result.
    fn wall_offset(&self) -> &WallClockOffset;
}

/// Checks the settings of the backends in use, without reading files. Returns the warnings about
/// single sign-on.
///
/// # Errors
/// Returns the first invalid setting.
pub fn check_settings(config: &Config) -> Result<Vec<String>, ConfigError> {
    chain::validate(&config.auth)?;
    Ok(oauth2::sign_on::Plan::new(config).warnings)
}

fn unusable(key: &'static str, reason: impl ToString) -> ConfigError {
    ConfigError::Unusable { key, reason: reason.to_string() }
}
