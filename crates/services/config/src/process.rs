//! The names of leveret's environment variables, and of the host.

/// The prefix of leveret's environment variables.
pub const ENVIRONMENT_PREFIX: &str = "LEVERET_";

/// The variable that the container image sets to its volume.
pub const VOLUME: &str = "LEVERET_CONTAINER_VOLUME";

/// Returns the environment variable of a key.
pub(super) fn variable_name(path: &str) -> String {
    ENVIRONMENT_PREFIX.to_owned() + &path.replace('.', "_").to_uppercase()
}

pub(super) fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let short = name.split('.').next().unwrap_or_default();
    if short.is_empty() { "localhost".to_owned() } else { short.to_owned() }
}
