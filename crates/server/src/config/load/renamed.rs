//! The released loader, which returns the released form of the configuration.

use super::{ConfigError, Flags, Loaded, check_parts, merge_layers};
use crate::config::files::Files;
use std::path::Path;

/// Loads the configuration. `file` is TOML, or in one of RabbitMQ's formats if its name ends in
/// `.conf` or `.config`. `environment` holds all variables of the process. `memory_total` is the
/// number of bytes that relative limits refer to. Keys that the result has no field for, such as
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
        .map(Loaded::from)
}
