//! Translates `management.oauth_*`, and the endpoints among the `auth_oauth2.*` keys, to
//! `[management.oauth]`.
// rabbitmq: rabbitmq_management.schema

use super::keys::parse_bool;
use crate::table::put_at;
use toml::{Table, Value};

/// The keys outside `oauth_resource_servers`, as candidates for a spelling hint.
pub(super) const COMMON_KEYS: [&str; 10] = [
    "management.oauth_authorization_endpoint_params.$",
    "management.oauth_client_id",
    "management.oauth_client_secret",
    "management.oauth_disable_basic_auth",
    "management.oauth_enabled",
    "management.oauth_initiated_logon_type",
    "management.oauth_metadata_url",
    "management.oauth_provider_url",
    "management.oauth_scopes",
    "management.oauth_token_endpoint_params.$",
];

const ENDPOINTS: [&str; 3] = ["authorization_endpoint", "token_endpoint", "end_session_endpoint"];

/// Adds a setting to the configuration. Returns `false` if it is not one of single sign-on or
/// cannot take effect.
///
/// # Errors
/// Returns the reason why the value is invalid.
pub(super) fn add(config: &mut Table, words: &[&str], value: &str) -> Result<bool, String> {
    let (path, value): (Vec<&str>, Value) = match words {
        ["auth_oauth2", key @ ..] => match key {
            [name] | ["oauth_providers", _, name] if ENDPOINTS.contains(name) => {
                (key.to_vec(), value.into())
            }
            _ => return Ok(false),
        },
        ["management", "oauth_response_type"]
        | ["management", "oauth_resource_servers", _, "oauth_response_type"] => {
            return Ok(value == "code");
        }
        ["management", "oauth_enabled"] => (vec!["enabled"], parse_bool(value)?.into()),
        ["management", "oauth_disable_basic_auth"] => {
            (vec!["disable_basic_auth"], parse_bool(value)?.into())
        }
        ["management", "oauth_resource_servers", name, key @ ..] => {
            let (key, value) = match key {
                ["id" | "label"] => (key.to_vec(), value.into()),
                ["disabled"] => (key.to_vec(), parse_bool(value)?.into()),
                _ => match client_key(key, value)? {
                    Some(key) => (key, value.into()),
                    None => return Ok(false),
                },
            };
            ([vec!["resource_servers", *name], key].concat(), value)
        }
        ["management", key @ ..] => match client_key(key, value)? {
            Some(key) => (key, value.into()),
            None => return Ok(false),
        },
        _ => return Ok(false),
    };
    put_at(config, &[vec!["management", "oauth"], path].concat(), value);
    Ok(true)
}

/// Returns leveret's name for a key that the section and a resource server have in common.
fn client_key<'a>(key: &[&'a str], value: &str) -> Result<Option<Vec<&'a str>>, String> {
    let [first, rest @ ..] = key else { return Ok(None) };
    let Some(name) = first.strip_prefix("oauth_") else { return Ok(None) };
    match (name, rest) {
        ("initiated_logon_type", []) if !matches!(value, "sp_initiated" | "idp_initiated") => {
            Err(format!("expected sp_initiated or idp_initiated, found {value}"))
        }
        ("client_id" | "client_secret" | "scopes" | "provider_url" | "metadata_url", [])
        | ("initiated_logon_type", [])
        | ("authorization_endpoint_params" | "token_endpoint_params", [_]) => {
            Ok(Some([&[name], rest].concat()))
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use crate::load::Validated;
    use crate::testing::Tree;

    const CONF: &str = "auth_oauth2.resource_server_id = mq
        auth_oauth2.end_session_endpoint = https://id/bye?key=s3cret
        auth_oauth2.oauth_providers.B.token_endpoint = https://b/token
        management.oauth_enabled = true
        management.oauth_disable_basic_auth = false
        management.oauth_client_id = ui
        management.oauth_client_secret = s3cret
        management.oauth_provider_url = https://id
        management.oauth_metadata_url = https://u:s3cret@id/meta
        management.oauth_response_type = code
        management.oauth_scopes = openid mq.tag:management
        management.oauth_authorization_endpoint_params.tenantId = T
        management.oauth_token_endpoint_params.key = s3cret
        management.oauth_resource_servers.Dev.id = dev
        management.oauth_resource_servers.Dev.label = Development
        management.oauth_resource_servers.Dev.disabled = true
        management.oauth_resource_servers.Dev.oauth_client_secret = s3cret
        management.oauth_resource_servers.Dev.oauth_initiated_logon_type = idp_initiated";

    const TOML: &str = "[management]
        path_prefix = '/mq'
        [management.oauth]
        enabled = true
        disable_basic_auth = false
        client_id = 'ui'
        client_secret = 's3cret'
        provider_url = 'https://id'
        metadata_url = 'https://u:s3cret@id/meta'
        scopes = 'openid mq.tag:management'
        end_session_endpoint = 'https://id/bye?key=s3cret'
        oauth_providers.B.token_endpoint = 'https://b/token'
        authorization_endpoint_params.tenantId = 'T'
        token_endpoint_params.key = 's3cret'
        [management.oauth.resource_servers.Dev]
        id = 'dev'
        label = 'Development'
        disabled = true
        client_secret = 's3cret'
        initiated_logon_type = 'idp_initiated'";

    fn load(file: &str, text: &str) -> Result<Validated, String> {
        Tree::with(&[(&format!("etc/rabbitmq/{file}"), text)]).validate(None, &[])
    }

    fn load_toml(text: &str, variables: &[(&str, &str)]) -> Result<Validated, String> {
        Tree::with(&[("own.toml", text)]).validate(Some("/own.toml"), variables)
    }

    #[test]
    fn rabbitmq_keys_equal_the_native_ones() {
        let (conf, native) = (load("rabbitmq.conf", CONF).unwrap(), load_toml(TOML, &[]).unwrap());
        assert_eq!(conf.config.management.oauth, native.config.management.oauth);
        assert_eq!(native.config.management.oauth.client_id, "ui");
        assert_eq!(native.config.management.path_prefix, "/mq");
        assert!(!conf.warnings.concat().contains("no effect"), "{:?}", conf.warnings);
    }

    #[test]
    fn advanced_config_and_variables_set_the_keys() {
        let terms = r#"[{rabbitmq_management, [{oauth_enabled, true}, {oauth_client_id, "ui"},
            {oauth_resource_servers, #{<<"dev">> => [{oauth_scopes, <<"a b">>}]}}]}]."#;
        let oauth = load("advanced.config", terms).unwrap().config.management.oauth;
        assert!(oauth.enabled && oauth.client_id == "ui");
        assert_eq!(oauth.resource_servers["dev"].scopes.as_deref(), Some("a b"));
        let loaded = load_toml(TOML, &[("LEVERET_MANAGEMENT_OAUTH_CLIENT_SECRET", "7")]).unwrap();
        assert_eq!(loaded.config.management.oauth.client_secret.0, "7");
    }

    #[test]
    fn shown_configuration_has_the_keys_without_their_secrets() {
        let config = load("rabbitmq.conf", CONF).unwrap().config;
        let shown = toml::to_string(&config.without_secrets()).unwrap();
        assert!(shown.contains("client_id = \"ui\"") && !shown.contains("s3cret"), "{shown}");
        assert!(shown.starts_with("data_dir = "), "{shown}");
        let reloaded = load_toml(&shown, &[]).unwrap().config;
        assert_eq!(reloaded.management, config.without_secrets().management);
    }

    #[test]
    fn mistakes_and_unsupported_values_are_named() {
        for (line, expected) in [
            ("management.oauth_enabled = yes", "expected true or false"),
            ("management.oauth_initiated_logon_type = x", "expected sp_initiated or"),
            ("management.oauth_clientid = x", "did you mean `management.oauth_client_id`"),
            ("management.oauth_response_type = token", "no effect in leveret: management.oauth_r"),
        ] {
            let text = load("rabbitmq.conf", line).map_or_else(|it| it, |it| it.warnings.concat());
            assert!(text.contains(expected), "{line}: {text}");
        }
        for (line, expected) in [
            ("management.oauth.clientid = 'x'", "did you mean `management.oauth.client_id`"),
            ("management.oauth.enabled = 3", "expected true or false"),
            ("management.oauth.client_secret = 12345", "management.oauth.client_secret"),
            ("management.oauth.enabled = true\namqp.heartbeat = 'x'", "amqp.heartbeat"),
        ] {
            let error = load_toml(line, &[]).unwrap_err();
            assert!(error.contains(expected) && !error.contains("`12345`"), "{line}: {error}");
        }
    }
}
