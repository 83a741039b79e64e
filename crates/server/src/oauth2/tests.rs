//! Tests token validation with generated keys and tokens.

use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use leveret_engine::Permission;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use serde_json::json;

const NOW: Timestamp = Timestamp(1_000_000_000);

struct Issuer {
    key: KeyPair,
    id: &'static str,
}

impl Issuer {
    fn new(id: &'static str) -> Self {
        Self { key: KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(), id }
    }

    fn jwk(&self) -> Value {
        // An uncompressed point: the byte 4, then both coordinates.
        let (x, y) = self.key.der_bytes()[1..].split_at(32);
        let [x, y] = [x, y].map(|half| URL_SAFE_NO_PAD.encode(half));
        json!({"kty": "EC", "crv": "P-256", "kid": self.id, "use": "sig", "alg": "ES256", "x": x, "y": y})
    }

    fn sign(&self, claims: &Value) -> String {
        let header = Header { kid: Some(self.id.to_owned()), ..Header::new(Algorithm::ES256) };
        let key = EncodingKey::from_ec_der(&self.key.serialize_der());
        encode(&header, claims, &key).unwrap()
    }
}

fn keys(issuer: &Issuer, change: impl FnOnce(&mut OAuth2)) -> Keys {
    let mut config = OAuth2 {
        resource_server_id: "rabbitmq".to_owned(),
        // The tests never fetch this URL.
        jwks_url: "http://127.0.0.1:1/".to_owned(),
        ..OAuth2::default()
    };
    change(&mut config);
    let keys = Keys::new(&config).unwrap().unwrap();
    let set = json!({"keys": [{"kty": "new"}, issuer.jwk()]});
    keys.trust(read(set.to_string().as_bytes()).unwrap());
    keys
}

fn claims() -> Value {
    json!({
        "sub": "anna", "aud": ["other", "rabbitmq"], "iss": "https://issuer", "exp": 1_000_060,
        "scope": "openid rabbitmq.read:*/orders rabbitmq.tag:monitoring other.write:*/*",
    })
}

fn with(key: &str, value: Value) -> Value {
    let mut claims = claims();
    claims[key] = value;
    claims
}

#[test]
fn token_yields_user_and_permissions() {
    let issuer = Issuer::new("k1");
    let keys = keys(&issuer, |_| {});
    let user = keys.user(&issuer.sign(&claims()), NOW).unwrap();
    assert_eq!((&*user.name, user.has_tag("monitoring")), ("anna", true));
    let grant = user.grant.as_ref().unwrap();
    assert!(grant.allows(Permission::Read, "/", "orders"));
    assert!(!grant.allows(Permission::Write, "/", "orders"), "the scope has another prefix");
    assert_eq!(user.expires_at(), Some(Timestamp(1_000_060_000)));
}

#[test]
fn invalid_tokens_are_rejected() {
    let (issuer, other) = (Issuer::new("k1"), Issuer::new("k1"));
    let keys = keys(&issuer, |config| config.issuer = "https://issuer".to_owned());
    let refused = |token: &str| keys.user(token, NOW).unwrap_err();
    let at = 1_000_000;
    for (claims, why) in [
        (with("exp", json!(at)), TokenError::Expired { at, now: at }),
        (with("exp", json!(5.5)), TokenError::Expired { at: 5, now: at }),
        (with("nbf", json!(at + 1)), TokenError::NotYet),
        (with("aud", json!("other")), TokenError::Audience),
        (with("aud", Value::Null), TokenError::Audience),
        (with("iss", json!("https://else")), TokenError::Issuer),
        (with("sub", Value::Null), TokenError::NoUser),
    ] {
        assert_eq!(refused(&issuer.sign(&claims)), why, "{claims}");
    }
    assert_eq!(refused(&other.sign(&claims())), TokenError::Signature);
    assert_eq!(refused(&Issuer::new("k2").sign(&claims())), TokenError::UnknownKey);
    assert_eq!(refused("eyJhbGciOiJub25lIn0.e30."), TokenError::Malformed, "not signed at all");
    // Algorithm confusion: the public key is used as an HMAC secret.
    let header = Header { kid: Some("k1".to_owned()), ..Header::new(Algorithm::HS256) };
    let public = issuer.key.der_bytes().to_vec();
    let confused = encode(&header, &claims(), &EncodingKey::from_secret(&public)).unwrap();
    assert!(keys.user(&confused, NOW).is_err());
}

#[test]
fn settings_choose_the_claims() {
    let issuer = Issuer::new("k1");
    let keys = keys(&issuer, |config| {
        config.scope_prefix = "mq:".to_owned();
        config.verify_aud = false;
        config.preferred_username_claims = vec!["email".to_owned()];
        config.additional_scopes_key = vec!["roles".to_owned()];
    });
    let token = issuer.sign(&json!({
        "sub": "1234", "email": "a@b", "scope": ["mq:read:*/a"], "roles": "mq:write:*/b",
    }));
    let user = keys.user(&token, NOW).unwrap();
    assert_eq!(&*user.name, "a@b");
    let grant = user.grant.unwrap();
    assert!(grant.allows(Permission::Read, "v", "a") && grant.allows(Permission::Write, "v", "b"));
    assert_eq!(grant.expires_at, None);
}

#[test]
fn oauth2_is_off_by_default_and_requires_keys() {
    assert!(Keys::new(&OAuth2::default()).unwrap().is_none());
    let named = OAuth2 { resource_server_id: "r".to_owned(), ..OAuth2::default() };
    assert!(matches!(Keys::new(&named), Err(KeysError::Unset)));
    let missing = OAuth2 { jwks_file: "/nowhere/keys.json".into(), ..named.clone() };
    assert!(matches!(Keys::new(&missing), Err(KeysError::Unreadable { .. })));
    let url = OAuth2 { jwks_url: "ftp://x".to_owned(), ..named };
    assert!(matches!(Keys::new(&url), Err(KeysError::Address(_))));
    assert!(read(br#"{"keys":[]}"#).is_err() && read(b"[]").is_err());
}

#[test]
fn rsa_signatures_are_verified() {
    // OpenSSL signed these tokens, and the private key was discarded.
    let signed: Value = serde_json::from_str(include_str!("tests/rsa.json")).unwrap();
    let keys = keys(&Issuer::new("k1"), |_| {});
    keys.trust(read(json!({"keys": [signed["key"]]}).to_string().as_bytes()).unwrap());
    for algorithm in ["RS256", "PS256"] {
        let token = signed[algorithm].as_str().unwrap();
        assert_eq!(&*keys.user(token, NOW).unwrap().name, "anna", "{algorithm}");
        let [head, _, signature] = token.split('.').collect::<Vec<_>>()[..] else {
            panic!("{token}")
        };
        let other = URL_SAFE_NO_PAD.encode(claims().to_string());
        let changed = format!("{head}.{other}.{signature}");
        assert_eq!(keys.user(&changed, NOW).unwrap_err(), TokenError::Signature);
    }
}

#[test]
fn removed_key_is_trusted_until_reload() {
    let (old, new) = (Issuer::new("old"), Issuer::new("new"));
    let path = std::env::temp_dir().join(format!("leveret-{}-keys.json", std::process::id()));
    let write = |issuer: &Issuer| {
        std::fs::write(&path, json!({"keys": [issuer.jwk()]}).to_string()).unwrap();
    };
    write(&old);
    let config = OAuth2 {
        resource_server_id: "rabbitmq".to_owned(),
        jwks_file: path.clone(),
        ..OAuth2::default()
    };
    let keys = Keys::new(&config).unwrap().unwrap();
    write(&new);
    let read = keys.read_file().unwrap();
    assert!(keys.user(&old.sign(&claims()), NOW).is_ok(), "nothing has changed yet");
    keys.trust(read);
    assert_eq!(keys.user(&old.sign(&claims()), NOW).unwrap_err(), TokenError::UnknownKey);
    assert!(keys.user(&new.sign(&claims()), NOW).is_ok());
    std::fs::remove_file(&path).unwrap();
    assert!(keys.read_file().is_err(), "a missing file is an error, not an empty key set");
}
