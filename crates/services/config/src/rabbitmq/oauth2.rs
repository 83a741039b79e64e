//! Translates the `auth_oauth2.*` keys to `[auth.oauth2]`.
// rabbitmq: rabbitmq_auth_backend_oauth2.schema

use crate::table::put_at;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The most common keys, as candidates for a spelling hint.
pub(super) const COMMON_KEYS: [&str; 8] = [
    "auth_oauth2.additional_scopes_key",
    "auth_oauth2.https.cacertfile",
    "auth_oauth2.issuer",
    "auth_oauth2.jwks_uri",
    "auth_oauth2.preferred_username_claims.$",
    "auth_oauth2.resource_server_id",
    "auth_oauth2.scope_prefix",
    "auth_oauth2.verify_aud",
];

/// The `[auth.oauth2]` section as it is built up.
#[derive(Debug, Default)]
pub(super) struct OAuth2Keys {
    section: Table,
    /// The values of `scope_aliases.INDEX.alias`, by the key up to the index.
    alias_names: BTreeMap<Vec<String>, String>,
}

impl OAuth2Keys {
    /// Adds a setting. Settings must arrive in key order. Returns `false` if it is not one of
    /// OAuth 2 or cannot take effect.
    ///
    /// # Errors
    /// Returns the reason why the value is invalid.
    pub(super) fn add(&mut self, words: &[&str], value: &str) -> Result<bool, String> {
        let ["auth_oauth2", words @ ..] = words else { return Ok(false) };
        match words {
            ["resource_server_id" | "default_oauth_provider"]
            | ["resource_servers", _, "id" | "oauth_provider_id"] => self.put(words, value),
            ["scope_prefix"] if value.is_empty() => self.put(&["unprefixed_scopes"], true),
            ["resource_servers", _, key @ ..] => {
                return self.add_to_audience(&words[..2], key, value);
            }
            ["oauth_providers", _, key @ ..] => {
                return self.add_to_provider(&words[..2], key, value);
            }
            key => {
                return Ok(self.add_to_audience(&[], key, value)?
                    || self.add_to_provider(&[], key, value)?);
            }
        }
        Ok(true)
    }

    /// Stores the section in the configuration.
    pub(super) fn finish(self, config: &mut Table) {
        for (key, value) in self.section {
            put_at(config, &["auth", "oauth2", &key], value);
        }
    }

    /// Adds a key that the section and an entry of `resource_servers` have in common.
    fn add_to_audience(&mut self, at: &[&str], key: &[&str], value: &str) -> Result<bool, String> {
        let path = [at, key].concat();
        let alias_index = || path[..path.len() - 1].iter().map(|&word| word.to_owned()).collect();
        match key {
            ["resource_server_type" | "scope_prefix"] | ["scope_aliases", _] => {
                self.put(&path, value);
            }
            ["scope_aliases", _, "alias"] => {
                self.alias_names.insert(alias_index(), value.to_owned());
            }
            // `alias` sorts before `scope`, so the name is known.
            ["scope_aliases", _, "scope"] => {
                let Some(name) = self.alias_names.remove::<Vec<String>>(&alias_index()) else {
                    return Err("the `alias` key with the same index is missing".to_owned());
                };
                self.put(&[at, &["scope_aliases", &name]].concat(), value);
            }
            ["additional_scopes_key"] => self.put(&path, Vec::from_iter(value.split_whitespace())),
            ["preferred_username_claims", _] => self.push(&path[..path.len() - 1], value),
            ["verify_aud"] => self.put(&path, choice(value, "true", "false")?),
            // A token without `exp` is always refused.
            ["require_exp"] => return choice(value, "true", "false"),
            // Read as wildcards, regular expressions could grant more than they say.
            ["scope_pattern_syntax"] if value != "wildcard" => {
                return Err(format!("only wildcard scope patterns are supported, not {value}"));
            }
            ["scope_pattern_syntax"] => {}
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Adds a key that the section and an entry of `oauth_providers` have in common.
    fn add_to_provider(&mut self, at: &[&str], key: &[&str], value: &str) -> Result<bool, String> {
        let named = |name| [at, &[name]].concat();
        match key {
            ["issuer"] => {
                self.put(&named("issuer"), value);
                // rabbitmq: the issuer locates the keys, and `iss` is not checked
                self.put(&["verify_issuer"], false);
            }
            ["default_key" | "discovery_endpoint_path"]
            | ["signing_keys" | "inline_keys" | "discovery_endpoint_params", _] => {
                self.put(&[at, key].concat(), value);
            }
            ["jwks_uri"] => self.put(&named("jwks_url"), value),
            // rabbitmq: `jwks_uri`, which sorts earlier, wins over this deprecated name
            ["jwks_url"] if at.is_empty() => {
                self.section.entry("jwks_url").or_insert_with(|| value.into());
            }
            ["algorithms", _] => self.push(&named("algorithms"), value),
            ["https", "cacertfile"] => self.put(&named("cacertfile"), value),
            ["https", "peer_verification" | "verify"] => {
                self.put(&named("verify_peer"), choice(value, "verify_peer", "verify_none")?);
            }
            // These values describe the fixed behaviour of the HTTP client.
            ["https", "crl_check"] => return Ok(value == "false"),
            ["https", "hostname_verification"] => return choice(value, "wildcard", "none"),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn put(&mut self, path: &[&str], value: impl Into<Value>) {
        put_at(&mut self.section, path, value.into());
    }

    fn push(&mut self, path: &[&str], value: &str) {
        let first = path.first().and_then(|word| self.section.get(*word));
        let found = path.iter().skip(1).fold(first, |table, word| table?.get(*word));
        let mut list = found.and_then(Value::as_array).cloned().unwrap_or_default();
        list.push(value.into());
        self.put(path, list);
    }
}

/// Returns whether `value` is `yes`, and fails if it is not `no` either.
fn choice(value: &str, yes: &str, no: &str) -> Result<bool, String> {
    if value == yes || value == no {
        return Ok(value == yes);
    }
    Err(format!("expected {yes} or {no}, found {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rabbitmq::lines;
    use crate::{Config, OAuth2};

    /// Translates lines without their `auth_oauth2.` prefix.
    fn translate(text: &str) -> Result<OAuth2, String> {
        let mut lines = lines::read(text, |_| None).unwrap();
        lines.sort_by(|a, b| a.key.cmp(&b.key));
        let (mut keys, mut table) = (OAuth2Keys::default(), Table::new());
        for line in lines {
            let words = ["auth_oauth2"].into_iter().chain(line.key.iter().map(String::as_str));
            if !keys.add(&Vec::from_iter(words), &line.value)? {
                return Err("without effect".to_owned());
            }
        }
        keys.finish(&mut table);
        Ok(table.try_into::<Config>().unwrap().auth.oauth2)
    }

    #[test]
    fn keys_of_the_section_its_audiences_and_its_providers_are_translated() {
        let translated = translate(
            r"resource_server_id = mq
            scope_prefix = ''
            issuer = https://id
            jwks_url = https://old
            jwks_uri = https://new
            https.peer_verification = verify_none
            https.hostname_verification = wildcard
            signing_keys.a\.b = /a.pem
            discovery_endpoint_params.appid = 7
            additional_scopes_key = roles realm_access.roles
            scope_aliases.admin = a b
            scope_aliases.1.alias = api://dev.All
            scope_aliases.1.scope = c
            resource_servers.1.id = prod
            resource_servers.1.scope_prefix = ''
            resource_servers.1.oauth_provider_id = uaa
            resource_servers.1.preferred_username_claims.1 = email
            resource_servers.1.preferred_username_claims.2 = name
            resource_servers.1.scope_aliases.1.alias = x
            resource_servers.1.scope_aliases.1.scope = y
            oauth_providers.uaa.jwks_uri = https://uaa
            oauth_providers.uaa.algorithms.1 = RS256
            oauth_providers.uaa.https.cacertfile = /ca.pem",
        );
        let expected = r#"resource_server_id = "mq"
            unprefixed_scopes = true
            issuer = "https://id"
            verify_issuer = false
            jwks_url = "https://new"
            verify_peer = false
            signing_keys."a.b" = "/a.pem"
            discovery_endpoint_params.appid = "7"
            additional_scopes_key = ["roles", "realm_access.roles"]
            scope_aliases = { admin = "a b", "api://dev.All" = "c" }
            [resource_servers.1]
            id = "prod"
            scope_prefix = ""
            oauth_provider_id = "uaa"
            preferred_username_claims = ["email", "name"]
            scope_aliases.x = "y"
            [oauth_providers.uaa]
            jwks_url = "https://uaa"
            algorithms = ["RS256"]
            cacertfile = "/ca.pem""#;
        assert_eq!(translated, Ok(toml::from_str(expected).unwrap()));
    }

    #[test]
    fn settings_that_cannot_take_effect_are_not_claimed() {
        for (line, error) in [
            ("https.crl_check = peer", "without effect"),
            ("require_exp = false", "without effect"),
            ("scope_pattern_syntax = regex", "only wildcard"),
            ("https.verify = yes", "expected verify_peer or verify_none"),
            ("scope_aliases.1.scope = a", "the `alias` key"),
        ] {
            assert!(translate(line).unwrap_err().starts_with(error), "{line}");
        }
    }
}
