//! Merges the configuration layers. From lowest to highest precedence: defaults, RabbitMQ's files,
//! leveret's TOML file, RabbitMQ's variables, leveret's variables, flags.

use super::additions::Additions;
use super::files::Files;
use super::tls::{TlsService, TlsSettings};
use super::{Config, shovels, websocket};
use leveret_tls::suites::{self, SuitesError};
use std::path::Path;

pub use leveret_config::load::{ConfigError, ENVIRONMENT_PREFIX, Flags, Loaded};
pub(crate) use leveret_config::load::{Validated, merge_layers};

/// Loads the configuration. `file` is TOML, or in one of RabbitMQ's formats if its name ends in
/// `.conf` or `.config`. `environment` holds all variables of the process. `memory_total` is the
/// number of bytes that relative limits refer to. Keys that [`Config`] has no field for, such as
/// `management.oauth`, are validated but not returned.
///
/// # Errors
/// Returns the first invalid setting.
pub fn load(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
    flags: &Flags,
    memory_total: Option<u64>,
) -> Result<Loaded, ConfigError> {
    let environment = environment.into_iter().collect();
    merge_layers(file, environment, flags, memory_total, &Files::default())?
        .validate(check_parts)
        .map(Validated::into_loaded)
}

/// Checks the cipher suites, the static shovels and the authentication backends, and returns the
/// warnings about them. It reads no file.
pub(crate) fn check_parts(
    config: &Config,
    additions: &Additions,
) -> Result<Vec<String>, ConfigError> {
    let mut enabled = TlsService::ALL.into_iter().filter(|service| service.is_enabled(config));
    enabled.try_for_each(|service| check_suites(service.settings(config)))?;
    let mut web = websocket::tls_settings(config, additions);
    web.try_for_each(check_suites)?;
    shovels::validate(config)?;
    leveret_auth::check_settings(config, additions)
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
