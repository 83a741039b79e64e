//! Refuses a configuration with a setting that restricts access but has no effect in leveret,
//! because the broker would be more open than its operator believes. `ignore_unsupported` lists the
//! exceptions.
//!
//! | Module | Finds restrictions in |
//! |---|---|
//! | `keys` | `rabbitmq.conf`, and the Erlang terms that map onto its keys |
//! | `variables` | the environment, `rabbitmq-env.conf` and the flags of the Erlang runtime |

pub(super) mod keys;
mod variables;

use super::environment::Environment;
use super::error::ConfigError;
use super::model::Config;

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

/// A restriction that a configuration does not achieve.
pub struct Unenforced {
    pub name: String,
    pub origin: String,
    /// Whether `ignore_unsupported` lets the broker start without it.
    pub is_ignored: bool,
}

/// The unsupported settings found so far.
#[derive(Debug, Default)]
pub(super) struct Unsupported {
    restrictions: Vec<Restriction>,
}

impl Unsupported {
    /// Adds the restrictions of `rabbitmq.conf`.
    pub(super) fn extend(&mut self, restrictions: Vec<Restriction>) {
        self.restrictions.extend(restrictions);
    }

    /// Keeps only the restrictions whose name passes `keep`.
    pub(super) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.restrictions.retain(|found| keep(&found.name));
    }

    /// Examines a variable that has leveret's prefix but names no key.
    pub(super) fn add_unknown_variable(&mut self, name: &str, value: &str, nearest: Option<&str>) {
        if variables::is_misspelt_restriction(name, value, nearest) {
            let hint = nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
            self.add(name, &format!("unknown variable{hint}"), NEVER);
        }
    }

    /// Examines the variables of RabbitMQ that were not read.
    pub(super) fn scan(&mut self, environment: &Environment) {
        variables::scan(self, environment);
    }

    /// Returns the restrictions that `config` does not achieve.
    pub(super) fn unmet(&self, config: &Config) -> Vec<Unenforced> {
        let unmet = self.restrictions.iter().filter(|found| !(found.is_redundant)(config));
        let describe = |Restriction { name, origin, .. }: &Restriction| Unenforced {
            name: name.clone(),
            origin: origin.clone(),
            is_ignored: config.ignore_unsupported.iter().any(|entry| covers(entry, name)),
        };
        unmet.map(describe).collect()
    }

    /// Returns the warning about ignored restrictions.
    ///
    /// # Errors
    /// Names every restriction that `config` neither achieves nor ignores.
    pub(super) fn check(self, config: &Config) -> Result<Option<String>, ConfigError> {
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
        let names = ignored.iter().map(|found| found.name.as_str()).collect::<Vec<_>>().join(", ");
        let warning = format!("ignore_unsupported: these restrictions are not enforced: {names}");
        Ok((!ignored.is_empty()).then_some(warning))
    }

    fn add(&mut self, name: &str, origin: &str, is_redundant: IsRedundant) {
        self.restrictions.push(Restriction {
            name: name.to_owned(),
            origin: origin.to_owned(),
            is_redundant,
        });
    }
}

/// Returns whether an entry of `ignore_unsupported` is `name` or a prefix of it.
fn covers(entry: &str, name: &str) -> bool {
    // The keys of `web_amqp.tls` are read as those of `web_amqp.ssl`.
    let entry = entry.replace("web_amqp.tls.", "web_amqp.ssl.");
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

/// Returns whether a new broker gets no `guest` with the password `guest`.
fn replaces_guest(config: &Config) -> bool {
    let auth = &config.auth;
    auth.default_user != "guest"
        || auth.default_pass.0 != "guest"
        || config.definitions.has_sources()
}

#[cfg(test)]
mod tests;
