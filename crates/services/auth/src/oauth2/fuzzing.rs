//! The fuzz target for the parsers of claims, scopes and keys.

use super::audience::Audience;
use super::{key, read_unverified, scopes};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leveret_config::{OAuth2, ResourceServer};
use leveret_model::auth::Grant;
use leveret_model::{Permission, Timestamp};

/// Parses the input as a key set, a PEM key and the claims of a token. Returns whether the claims
/// grant a scope.
///
/// # Panics
/// If the scopes exceed their limits, or another node would read them differently.
pub fn fuzz_token(input: &[u8]) -> bool {
    let _ = (key::read_set(input), key::read_pem("id", input));
    let [header, claims] = [br#"{"alg":"RS256"}"#, input].map(|part| URL_SAFE_NO_PAD.encode(part));
    let Ok(token) = read_unverified(&format!("{header}.{claims}.")) else { return false };
    let config = OAuth2 {
        resource_server_type: "broker".to_owned(),
        additional_scopes_key: vec!["roles".to_owned(), "realm_access.roles".to_owned()],
        scope_aliases: [("admin".to_owned(), "mq.read:{sub}/* mq.tag:a".to_owned())].into(),
        ..OAuth2::default()
    };
    let audiences = [Audience::new(&config, "mq", ResourceServer::default())];
    let _ = (Audience::select(&audiences, &token.claims), audiences[0].user_name(&token.claims));
    let Ok((grant, tags)) = scopes::grant(&audiences[0], &token.claims, Timestamp(1)) else {
        return false;
    };
    let n_scopes = grant.text().split_whitespace().count();
    assert!(n_scopes <= scopes::SCOPES_MAX);
    assert!(grant.text().len() <= scopes::SCOPE_BYTES_MAX + n_scopes);
    let _ = grant.allows_key(Permission::Read, "v", "v-bob-1", "key");
    let forwarded = Grant::from_scopes(grant.text().split_whitespace(), grant.expires_at);
    assert_eq!(forwarded, (grant, tags));
    n_scopes > 0
}
