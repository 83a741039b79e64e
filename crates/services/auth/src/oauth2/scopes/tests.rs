//! Tests the scopes of the claims that identity providers issue.

use super::*;
use leveret_config::{OAuth2, ResourceServer};
use leveret_model::Permission;
use serde_json::json;

fn try_grant(settings: &str, claims: &Value) -> Result<Grant, TokenError> {
    let config: OAuth2 = toml::from_str(settings).unwrap();
    let audience = Audience::new(&config, "mq", ResourceServer::default());
    grant(&audience, claims, Timestamp(1)).map(|(grant, _)| grant)
}

#[track_caller]
fn assert_scopes(settings: &str, claims: &Value, expected: &str) {
    assert_eq!(try_grant(settings, claims).unwrap().text().trim_end(), expected, "{claims}");
}

#[test]
fn additional_claims_may_be_nested_dotted_or_keyed_by_audience() {
    let settings = "additional_scopes_key = ['a.b', 'https://x.example/roles', 'by_audience']";
    for claims in [
        json!({"a": {"b": ["mq.read:v/q", 7, "other.read:*/*"]}}),
        json!({"a": [{"b": "openid mq.read:v/q"}, {"c": "mq.write:*/*"}, 7]}),
        json!({"https://x.example/roles": ["mq.read:v/q"], "ab": "mq.write:*/*"}),
        json!({"by_audience": {"mq": ["read:v/q"], "other": ["read:*/*"]}}),
        json!({"authorization": {"permissions": [{"rsid": "r"}, {"scopes": ["mq.read:v/q"]}]}}),
    ] {
        assert_scopes(settings, &claims, "read:v/q");
    }
    assert_scopes("", &json!({"a": {"b": "mq.read:v/q"}}), "");
}

#[test]
fn aliases_expand_once_from_any_scope_claim() {
    let settings = "additional_scopes_key = 'groups'
        scope_aliases = { dev = 'mq.read:v/q admin', admin = 'mq.tag:a', 'Ops Team' = 'mq.tag:b' }";
    assert_scopes(settings, &json!({"scope": "dev", "groups": ["Ops Team"]}), "read:v/q tag:b");
    assert_scopes(settings, &json!({"groups": ["my admin", "x mq.tag:administrator"]}), "");
}

#[test]
fn prefix_is_the_audience_a_setting_or_empty() {
    let claims = json!({"scope": "mq.tag:a api://tag:b tag:c openid"});
    assert_scopes("", &claims, "tag:a");
    assert_scopes("scope_prefix = 'api://'", &claims, "tag:b");
    assert_scopes("unprefixed_scopes = true", &claims, "tag:c");
}

#[test]
fn variables_match_only_the_literal_value_of_their_claim() {
    for name in ["bob", "*", "%2A", "a/b", "{vhost}", "x tag:administrator", "é\u{2003}"] {
        let claims = json!({"sub": name, "scope": "mq.read:*/{vhost}-{sub}-*"});
        let grant = try_grant("", &claims).unwrap();
        assert!(grant.allows(Permission::Read, "v", &format!("v-{name}-1")), "{name}");
        for other in ["v-eve-1", "v-v-1", &format!("w-{name}-1")] {
            assert!(!grant.allows(Permission::Read, "v", other), "{name} {other}");
        }
        assert_eq!(grant.text().split_whitespace().count(), 1, "{name}");
    }
    for scope in ["mq.read:*/{none}*", "mq.read:*/{empty}*", "mq.read:*/{list}", "mq.read:*/{a"] {
        assert_scopes("", &json!({"empty": "", "list": ["a"], "scope": scope}), "");
    }
}

#[test]
fn authorization_details_of_this_type_and_cluster_become_scopes() {
    let claims = json!({"authorization_details": [
        {"type": "broker", "actions": ["read", "monitoring", "impersonator"], "locations": [
            "cluster:m*/vhost:v/queue:a b", "cluster:other", "vhost:v",
            "cluster:mq/queue:a/exchange:b",
        ]},
        {"type": "broker", "actions": "write", "locations": "vrn/cluster:mq/exchange:x/routing-key:k"},
        {"type": "broker", "actions": "administrator", "locations": "cluster:other"},
        {"type": "other", "actions": "configure", "locations": "cluster:mq"},
        {"type": "", "actions": "configure", "locations": "cluster:mq"},
    ]});
    let expected = "read:v/a%20b/* tag:monitoring write:*/x/k";
    assert_scopes("resource_server_type = 'broker'", &claims, expected);
    assert_scopes("", &claims, "");
}

#[test]
fn too_many_or_too_long_scopes_refuse_the_token() {
    let many = |n| json!({"scope": Vec::from_iter((0..n).map(|n| format!("mq.read:v/{n}")))});
    assert!(try_grant("", &many(SCOPES_MAX)).is_ok());
    assert_eq!(try_grant("", &many(SCOPES_MAX + 1)), Err(TokenError::Malformed));
    let value = "a".repeat(SCOPE_BYTES_MAX / 2);
    for scope in ["mq.read:v/{a}{a}{a}", "mq.read:v/{a} mq.write:v/{a}"] {
        assert_eq!(try_grant("", &json!({"a": value, "scope": scope})), Err(TokenError::Malformed));
    }
}
