//! Tests that the released sections behave as released, and convert without loss.

use super::*;
use crate::schema::known_keys;
use crate::table::{leaf, paths};
use toml::Table;

const RELEASED_KEYS: &str = "
notices.webhook.secret = 's3cret'
management.listen = 'host:1'
management.trusted_proxies = '10.0.0.0/8'
auth.backends = 'ldap'
auth.ldap.servers = 'directory'
auth.ldap.ssl_options = { verify = 'verify_none', cacertfile = 'a', certfile = 'b', keyfile = 'c' }
auth.oauth2.algorithms = 'RS256'
";

#[test]
fn conversions_keep_every_released_key() {
    let released: Config = toml::from_str(RELEASED_KEYS).unwrap();
    let whole: crate::Config = toml::from_str(RELEASED_KEYS).unwrap();
    assert_eq!(crate::Config::from(released.clone()), whole);
    assert_eq!(Config::from(whole), released);
    assert_eq!(released.without_secrets().notices.webhook.secret.0, "***");
}

#[test]
fn later_keys_are_refused_instead_of_dropped() {
    for text in [
        "mqtt.listen = 'host:1'",
        "management.oauth.enabled = true",
        "auth.ldap.ssl_options.sni = 'none'",
        "auth.oauth2.nameless_tokens = 'refuse'",
    ] {
        toml::from_str::<crate::Config>(text).unwrap();
        let error = toml::from_str::<Config>(text).unwrap_err();
        assert!(error.message().starts_with("unknown field"), "{text}: {error}");
    }
}

#[test]
fn released_keys_have_the_names_and_defaults_of_the_product() {
    let released = Table::try_from(Config::default()).unwrap();
    let known = known_keys();
    for path in paths(&released, "") {
        assert_eq!(leaf(&released, &path), leaf(&known, &path), "{path}");
    }
}

#[test]
fn released_schema_describes_its_keys() {
    let schema = schemars::schema_for!(Config).to_value();
    let key = &schema["$defs"]["Auth"]["properties"]["default_user"];
    assert_eq!(key["description"], "Name of the user created on a new broker.");
}
