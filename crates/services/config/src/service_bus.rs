//! The `[service_bus]` section.

use super::error::ConfigError;
use leveret_settings::values::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The shortest key, in bytes. Anyone who has seen a token can guess its key offline.
const KEY_BYTES_MIN: usize = 16;

/// The `[service_bus]` section.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServiceBus {
    /// Whether the public key of Microsoft's emulator (`RootManageSharedAccessKey` and
    /// `SAS_KEY_VALUE`) logs in as `auth.default_user`, to whom `auth.loopback_users` applies. It
    /// is for development only.
    pub emulator_key: bool,
    /// Path of a `Config.json` in the format of Microsoft's emulator. Its queues, topics,
    /// subscriptions and rules are created or updated at every start.
    pub entities: String,
    /// Vhost of those entities, and of the keys that name none. Empty means `auth.default_vhost`.
    pub vhost: String,
    /// Shared access keys by their `SharedAccessKeyName`. Each is a table with `key` (the
    /// `SharedAccessKey`, at least 16 bytes), the `user` whose permissions apply, and optionally a
    /// `vhost`.
    pub keys: BTreeMap<String, SharedAccessKey>,
}

/// One entry of `service_bus.keys`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SharedAccessKey {
    /// The `SharedAccessKey` of the connection string.
    pub key: Secret,
    /// The user whose permissions apply.
    pub user: String,
    /// The vhost. Empty means `service_bus.vhost`.
    pub vhost: String,
}

impl ServiceBus {
    /// Returns the vhost of the entities file, and of the keys that name none.
    #[must_use]
    pub fn vhost<'a>(&'a self, default_vhost: &'a str) -> &'a str {
        if self.vhost.is_empty() { default_vhost } else { &self.vhost }
    }

    /// Returns the warnings about a valid section. The arguments are the keys of `[auth]`.
    pub(super) fn validate(
        &self,
        default_user: &str,
        loopback_users: &[String],
    ) -> Result<Vec<String>, ConfigError> {
        for (name, SharedAccessKey { key, user, .. }) in &self.keys {
            let reason = if key.0.len() < KEY_BYTES_MIN {
                format!(
                    "the `key` of {name:?} must have at least {KEY_BYTES_MIN} bytes; \
                     `openssl rand -base64 32` prints a good one"
                )
            } else if key.0.contains(';') || name.contains(';') {
                format!("{name:?} has a `;`, which a connection string cannot hold")
            } else if user.is_empty() {
                format!("{name:?} needs a `user`")
            } else {
                continue;
            };
            return Err(ConfigError::Unusable { key: "service_bus.keys", reason });
        }
        let mut warnings = Vec::new();
        if self.emulator_key && !loopback_users.iter().any(|user| user == default_user) {
            warnings.push(format!(
                "service_bus.emulator_key is public: anyone who can reach an AMQP port can log in \
                 as user '{default_user}'"
            ));
        }
        if !self.entities.is_empty() && !self.emulator_key && self.keys.is_empty() {
            warnings.push(
                "service_bus.entities is set, but no Service Bus client can connect without \
                 service_bus.keys or service_bus.emulator_key"
                    .to_owned(),
            );
        }
        Ok(warnings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    const KEY: &str = "0123456789abcdef";

    fn section(key: &str, user: &str) -> ServiceBus {
        toml::from_str(&format!("keys.app = {{ key = {key:?}, user = {user:?} }}")).unwrap()
    }

    #[test]
    fn a_key_needs_a_length_and_a_user() {
        assert_eq!(section(KEY, "app").validate("guest", &[]).unwrap(), [""; 0]);
        for (key, user, expected) in
            [(&KEY[1..], "app", "at least 16 bytes"), (KEY, "", "needs a `user`")]
        {
            let error = section(key, user).validate("guest", &[]).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains(key), "{error}");
        }
    }

    #[test]
    fn the_public_key_is_a_warning_unless_its_user_is_local() {
        let section = ServiceBus { emulator_key: true, ..ServiceBus::default() };
        assert_eq!(section.validate("guest", &["guest".to_owned()]).unwrap(), [""; 0]);
        assert!(section.validate("guest", &[]).unwrap()[0].contains("is public"));
    }

    #[test]
    fn keys_are_never_shown() {
        let config = Config { service_bus: section(KEY, "app"), ..Config::default() };
        assert_eq!(config.without_secrets().service_bus.keys["app"].key.0, "***");
        assert!(!format!("{config:?}").contains(KEY));
    }
}
