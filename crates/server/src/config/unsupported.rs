//! Refuses a configuration with a setting that restricts access but has no effect in leveret,
//! because the broker would be more open than its operator believes. `ignore_unsupported` lists the
//! exceptions.
//!
//! | Module | Finds restrictions in |
//! |---|---|
//! | `keys` | `rabbitmq.conf` |
//! | `variables` | the environment and `rabbitmq-env.conf` |
//! | `erlang` | `rabbitmq.config`, `advanced.config` and the arguments of the Erlang runtime |

mod erlang;
pub(super) mod keys;
mod variables;

use super::environment::Environment;
use super::{Config, ConfigError};
use std::io::{ErrorKind, Read as _};
use std::path::Path;

/// The maximum size of a scanned file in bytes. A larger file stops the start.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Returns whether a configuration achieves the purpose of a setting by other means.
type IsRedundant = fn(&Config) -> bool;

/// The condition of a setting that nothing can replace.
const NEVER: IsRedundant = |_| false;

/// A setting that restricts access and has no effect.
#[derive(Debug)]
pub(super) struct Restriction {
    /// The name that `ignore_unsupported` must list.
    name: String,
    /// The place of the setting. It must not contain a secret.
    origin: String,
    is_redundant: IsRedundant,
}

/// The unsupported settings found so far.
#[derive(Debug, Default)]
pub(super) struct Unsupported {
    restrictions: Vec<Restriction>,
    warnings: Vec<String>,
}

impl Unsupported {
    /// Adds the restrictions of `rabbitmq.conf`.
    pub(super) fn extend(&mut self, restrictions: Vec<Restriction>) {
        self.restrictions.extend(restrictions);
    }

    /// Examines a variable that has leveret's prefix but names no key.
    pub(super) fn add_unknown_variable(&mut self, name: &str, value: &str, nearest: Option<&str>) {
        if variables::is_misspelt_restriction(name, value, nearest) {
            let hint = nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
            self.add(name, &format!("unknown variable{hint}"), NEVER);
        }
    }

    /// Examines the variables of RabbitMQ that were not read, and the files of RabbitMQ that
    /// leveret does not read. `main_file` is the path of `rabbitmq.conf`, which need not exist.
    ///
    /// # Errors
    /// Fails if such a file exists and cannot be read.
    pub(super) fn scan(
        &mut self,
        main_file: Option<&Path>,
        environment: &Environment,
    ) -> Result<(), ConfigError> {
        erlang::scan_files(self, main_file, environment)?;
        variables::scan(self, main_file, environment)
    }

    /// Returns the warnings about unread files and ignored restrictions.
    ///
    /// # Errors
    /// Names every restriction that `config` neither achieves nor ignores.
    pub(super) fn check(mut self, config: &Config) -> Result<Vec<String>, ConfigError> {
        let listed = &config.ignore_unsupported;
        if listed.iter().any(|entry| entry.strip_suffix(".*").unwrap_or(entry).contains('*')) {
            let reason = "expected names of settings, or prefixes such as trust_store.*".to_owned();
            return Err(ConfigError::Unusable { key: "ignore_unsupported", reason });
        }
        let unmet = self.restrictions.iter().filter(|found| !(found.is_redundant)(config));
        let (ignored, refused): (Vec<_>, Vec<_>) =
            unmet.partition(|found| listed.iter().any(|entry| covers(entry, &found.name)));
        if !refused.is_empty() {
            let reason = refusal(&refused, listed);
            return Err(ConfigError::Unusable { key: "configuration", reason });
        }
        if !ignored.is_empty() {
            let names: Vec<&str> = ignored.iter().map(|found| found.name.as_str()).collect();
            self.warnings.push(format!(
                "ignore_unsupported: these restrictions are not enforced: {}",
                names.join(", ")
            ));
        }
        Ok(self.warnings)
    }

    fn add(&mut self, name: &str, origin: &str, is_redundant: IsRedundant) {
        let (name, origin) = (name.to_owned(), origin.to_owned());
        self.restrictions.push(Restriction { name, origin, is_redundant });
    }
}

/// Returns whether an entry of `ignore_unsupported` is `name` or a prefix of it.
fn covers(entry: &str, name: &str) -> bool {
    entry.strip_suffix('*').map_or(entry == name, |prefix| name.starts_with(prefix))
}

fn refusal(refused: &[&Restriction], listed: &[String]) -> String {
    let described = refused.iter().map(|found| format!("{} ({})", found.name, found.origin));
    let mut names: Vec<&str> = listed.iter().map(String::as_str).collect();
    for found in refused {
        if !names.contains(&found.name.as_str()) {
            names.push(&found.name);
        }
    }
    format!(
        "these settings restrict access, but would have no effect in leveret: {}; replace or \
         remove them, or start without their protection by listing them in ignore_unsupported: \
         LEVERET_IGNORE_UNSUPPORTED={}",
        described.collect::<Vec<_>>().join(", "),
        names.join(",")
    )
}

/// Returns the text of a file, or `None` if it does not exist.
fn read_if_present(path: &Path) -> Result<Option<String>, ConfigError> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let source = match read {
        Ok(n) if n as u64 <= FILE_BYTES_MAX => {
            return Ok(Some(String::from_utf8_lossy(&bytes).into_owned()));
        }
        Ok(_) => ErrorKind::FileTooLarge.into(),
        Err(error) => error,
    };
    match source.kind() {
        // Docker mounts an empty directory in place of a missing file.
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory => Ok(None),
        _ => Err(ConfigError::Unreadable { path: path.to_owned(), source }),
    }
}

/// Returns whether a new broker gets no `guest` with the password `guest`.
fn replaces_guest(config: &Config) -> bool {
    let auth = &config.auth;
    auth.default_user != "guest"
        || auth.default_pass.0 != "guest"
        || !config.definitions.load.is_empty()
}

/// Returns whether a listener's IP address stands for all interfaces.
fn is_wildcard(address: &str) -> bool {
    matches!(address, "0.0.0.0" | "::" | "auto" | "any" | "{0,0,0,0}" | "{0,0,0,0,0,0,0,0}")
}

#[cfg(test)]
mod tests;
