//! Merges the configuration layers. From lowest to highest precedence: defaults, RabbitMQ's files,
//! leveret's TOML file, RabbitMQ's variables, leveret's variables, flags.

mod renamed;

use super::tls::{TlsService, TlsSettings};
use super::{shovels, websocket};
use leveret_config::Config;
use leveret_tls::suites::{self, SuitesError};

pub use leveret_config::load::{ConfigError, ENVIRONMENT_PREFIX, Flags};
pub(crate) use leveret_config::load::{Validated, merge_layers};
pub use leveret_config::renamed::Loaded;
pub use renamed::load;

/// Checks the cipher suites, the static shovels and the authentication backends, and returns the
/// warnings about them. It reads no file.
pub(crate) fn check_parts(config: &Config) -> Result<Vec<String>, ConfigError> {
    let mut enabled = TlsService::ALL.into_iter().filter(|service| service.is_enabled(config));
    enabled.try_for_each(|service| check_suites(service.settings(config)))?;
    let mut web = websocket::tls_settings(config);
    web.try_for_each(check_suites)?;
    shovels::validate(config)?;
    leveret_auth::check_settings(config)
}

fn check_suites(settings: TlsSettings<'_>) -> Result<(), ConfigError> {
    match suites::select(&settings.own.versions, &settings.own.ciphers) {
        Ok(_) => Ok(()),
        Err(error @ (SuitesError::UnknownVersion(_) | SuitesError::NoVersion)) => {
            Err(settings.unusable_versions(&error.to_string()))
        }
        Err(error) => Err(settings.unusable_ciphers(&error.to_string())),
    }
}

#[cfg(test)]
mod tests;
