//! Tests token validation with generated keys and tokens.

use super::*;
use crate::testing::web_server;
use axum::response::{IntoResponse as _, Redirect};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, Header, get_current_timestamp as now};
use leveret_model::Permission;
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use ring::hmac;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair};
use serde_json::json;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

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
        let kid = Some(self.id.to_owned()).filter(|id| !id.is_empty());
        let header = Header { kid, ..Header::new(Algorithm::ES256) };
        let random = ring::rand::SystemRandom::new();
        let key = EcdsaKeyPair::from_pkcs8(&ES256, &self.key.serialize_der(), &random).unwrap();
        encode(&header, claims, |message| key.sign(&random, message).unwrap())
    }

    fn key_set(&self) -> KeyFile {
        KeyFile::new(&json!({"keys": [{"kty": "new"}, self.jwk()]}).to_string())
    }
}

/// A temporary file that is removed on drop. It displays as a TOML string.
struct KeyFile(PathBuf);

impl KeyFile {
    fn new(text: &str) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("leveret-{}-key-{}", std::process::id(), NEXT.fetch_add(1, SeqCst));
        let path = std::env::temp_dir().join(name);
        std::fs::write(&path, text).unwrap();
        Self(path)
    }

    fn pem(label: &str, der: &[u8]) -> Self {
        let text = STANDARD.encode(der);
        Self::new(&format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n"))
    }
}

impl std::fmt::Display for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "'{}'", self.0.display())
    }
}

impl Drop for KeyFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn try_keys(settings: &str, clock: &Arc<dyn Clock>) -> Result<Keys, KeysError> {
    let config = toml::from_str(&format!("resource_server_id = 'rabbitmq'\n{settings}")).unwrap();
    Keys::new(&config, Arc::clone(clock)).map(Option::unwrap)
}

fn keys_with(settings: &str) -> Keys {
    try_keys(settings, &crate::testing::clock(0)).unwrap()
}

fn keys(issuer: &Issuer, settings: &str) -> Keys {
    let file = issuer.key_set();
    keys_with(&format!("jwks_file = {file}\n{settings}"))
}

fn refusal(keys: &Keys, token: &str) -> Option<TokenError> {
    keys.user(token, Timestamp(0)).err()
}

fn claims() -> Value {
    json!({
        "sub": "anna", "aud": ["other", "rabbitmq"], "iss": "https://issuer", "exp": now() + 3600,
        "scope": "openid rabbitmq.read:*/orders rabbitmq.tag:monitoring other.write:*/*",
    })
}

fn with(key: &str, value: impl Into<Value>) -> Value {
    let mut claims = claims();
    claims[key] = value.into();
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    claims
}

fn sign_with_secret(kid: &str, secret: &[u8]) -> String {
    let header = Header { kid: Some(kid.to_owned()), ..Header::new(Algorithm::HS256) };
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    encode(&header, &claims(), |message| hmac::sign(&key, message))
}

fn encode<S: AsRef<[u8]>>(header: &Header, claims: &Value, sign: impl Fn(&[u8]) -> S) -> String {
    let parts =
        [json!(header), claims.clone()].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let message = parts.join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes())))
}

#[test]
fn token_yields_user_and_permissions() {
    let issuer = Issuer::new("k1");
    let keys = keys(&issuer, "preferred_username_claims = ['email', 'aud']");
    let user = keys.user(&issuer.sign(&claims()), Timestamp(0)).unwrap();
    assert_eq!((&*user.name, user.has_tag("monitoring")), ("anna", true));
    let grant = user.grant.as_ref().unwrap();
    assert!(grant.allows(Permission::Read, "/", "orders"));
    assert!(!grant.allows(Permission::Write, "/", "orders"), "the scope has another prefix");
    let user = keys.user(&issuer.sign(&with("email", "a@b")), Timestamp(0)).unwrap();
    assert_eq!(&*user.name, "a@b");
}

#[test]
fn token_without_a_user_name_is_accepted() {
    let issuer = Issuer::new("k1");
    assert_eq!(refusal(&keys(&issuer, ""), &issuer.sign(&with("sub", Value::Null))), None);
}

#[test]
fn invalid_tokens_are_rejected() {
    let (issuer, other) = (Issuer::new("k1"), Issuer::new("k1"));
    let keys = keys(&issuer, "issuer = 'https://issuer'");
    for (claims, why) in [
        (with("exp", Value::Null), TokenError::Malformed),
        (with("exp", "99999999999"), TokenError::Malformed),
        (with("exp", -1), TokenError::Malformed),
        (with("exp", 1e300), TokenError::Malformed),
        (with("nbf", "0"), TokenError::Malformed),
        (with("nbf", now() + 600), TokenError::NotYet),
        (with("aud", "other"), TokenError::Audience),
        (with("aud", Value::Null), TokenError::Audience),
        (with("iss", "https://else"), TokenError::Issuer),
        (with("iss", Value::Null), TokenError::Issuer),
    ] {
        assert_eq!(refusal(&keys, &issuer.sign(&claims)), Some(why), "{claims}");
    }
    let this_second = now();
    for (exp, expected) in [(json!(0), 0), (json!(5.5), 5), (json!(this_second), this_second)] {
        let why = refusal(&keys, &issuer.sign(&with("exp", exp)));
        assert!(matches!(why, Some(TokenError::Expired { at, .. }) if at == expected), "{why:?}");
    }
    assert_eq!(refusal(&keys, &other.sign(&claims())), Some(TokenError::Signature));
    assert_eq!(refusal(&keys, &Issuer::new("k2").sign(&claims())), Some(TokenError::UnknownKey));
    assert_eq!(refusal(&keys, "eyJhbGciOiJub25lIn0.e30."), Some(TokenError::Malformed));
}

#[test]
fn settings_relax_or_tighten_the_checks() {
    let issuer = Issuer::new("k1");
    let entra = "issuer = 'https://login.microsoftonline.com/t1/v2.0'";
    for (settings, claims, why) in [
        ("", with("nbf", now() + 50), None),
        ("leeway = 0", with("nbf", now() + 50), Some(TokenError::NotYet)),
        ("verify_aud = false", with("aud", Value::Null), None),
        ("issuer = 'https://else'\nverify_issuer = false", claims(), None),
        (entra, with("iss", "https://sts.windows.net/t1/"), None),
        (entra, with("iss", "https://sts.windows.net/t2/"), Some(TokenError::Issuer)),
        ("algorithms = ['ES512', 'ES256']", claims(), None),
        ("algorithms = 'RS256'", claims(), Some(TokenError::Signature)),
    ] {
        assert_eq!(refusal(&keys(&issuer, settings), &issuer.sign(&claims)), why, "{settings}");
    }
}

#[tokio::test]
async fn times_are_judged_by_the_corrected_wall_clock() {
    let (issuer, clock) = (Issuer::new("k1"), crate::testing::clock(600_000));
    let file = issuer.key_set();
    let keys = try_keys(&format!("jwks_file = {file}"), &clock).unwrap();
    let user = |claims| keys.user(&issuer.sign(&claims), clock.now());
    assert!(matches!(user(with("exp", now() - 300)), Err(TokenError::Expired { .. })));
    let deadline = user(with("nbf", now() - 300)).unwrap().expires_at().unwrap();
    let left = deadline.since(clock.now()) / 1000;
    assert!((3400..3800).contains(&left), "{left}");

    let corrected = tokio::sync::Notify::new();
    tokio::select! {
        () = keys.run(|| corrected.notify_one()) => unreachable!(),
        woken = tokio::time::timeout(KEY_WAIT, corrected.notified()) => woken.unwrap(),
    }
}

#[test]
fn pem_keys_and_certificates_verify_their_own_algorithm_only() {
    let (issuer, other) = (Issuer::new("k1"), Issuer::new(""));
    let certificate = CertificateParams::default().self_signed(&issuer.key).unwrap();
    let other_file = KeyFile::new(&other.key.public_key_pem());
    for pem in [issuer.key.public_key_pem(), certificate.pem()] {
        let file = KeyFile::new(&pem);
        let files = format!("signing_keys = {{ k1 = {file}, k2 = {other_file} }}");
        let keys = keys_with(&files);
        assert_eq!(refusal(&keys, &issuer.sign(&claims())), None);
        for secret in [pem.as_bytes(), issuer.key.der_bytes()] {
            assert_eq!(
                refusal(&keys, &sign_with_secret("k1", secret)),
                Some(TokenError::Signature)
            );
        }
        for (default, why) in [("", None), ("k2", None), ("k1", Some(TokenError::Signature))] {
            let keys = keys_with(&format!("{files}\ndefault_key = '{default}'"));
            assert_eq!(refusal(&keys, &other.sign(&claims())), why, "{default}");
        }
    }
}

#[test]
fn rsa_signatures_are_verified() {
    // OpenSSL signed these tokens, and the private key was discarded. They have no `exp`, which is
    // checked after the signature.
    let signed: Value = serde_json::from_str(include_str!("tests/rsa.json")).unwrap();
    let n = URL_SAFE_NO_PAD.decode(signed["key"]["n"].as_str().unwrap()).unwrap();
    let pkcs1 = [&b"\x30\x82\x01\x0a\x02\x82\x01\x01\0"[..], &n, b"\x02\x03\x01\0\x01"].concat();
    let pem = KeyFile::pem("RSA PUBLIC KEY", &pkcs1);
    let set = KeyFile::new(&json!({"keys": [signed["key"]]}).to_string());
    let uaa = json!({"kty": "RSA", "e": "AQAB", "n": STANDARD.encode([&[0], &n[..]].concat())});
    let uaa = KeyFile::new(&json!({"keys": [uaa]}).to_string());
    let sources = [("jwks_file", set), ("jwks_file", uaa), ("signing_keys.rsa", pem)];
    for (key, file) in sources {
        let keys = keys_with(&format!("{key} = {file}"));
        for algorithm in ["RS256", "PS256"] {
            let token = signed[algorithm].as_str().unwrap();
            assert_eq!(refusal(&keys, token), Some(TokenError::Malformed), "{algorithm}");
            let [head, _, signature] = token.split('.').collect::<Vec<_>>()[..] else {
                panic!("{token}")
            };
            let other = URL_SAFE_NO_PAD.encode(claims().to_string());
            let changed = format!("{head}.{other}.{signature}");
            assert_eq!(refusal(&keys, &changed), Some(TokenError::Signature));
        }
    }
}

#[test]
fn each_audience_trusts_only_its_own_provider() {
    let (root, uaa) = (Issuer::new("k1"), Issuer::new("k1"));
    let file = uaa.key_set();
    let keys = keys(
        &root,
        &format!(
            "resource_servers.1 = {{ id = 'dev', oauth_provider_id = 'uaa' }}
            oauth_providers.uaa.jwks_file = {file}"
        ),
    );
    let mut dev = with("aud", "dev");
    dev["scope"] = json!("dev.tag:a rabbitmq.tag:b");
    assert_eq!(keys.user(&uaa.sign(&dev), Timestamp(0)).unwrap().tags, ["a".into()]);
    assert_eq!(refusal(&keys, &root.sign(&claims())), None);
    assert_eq!(refusal(&keys, &root.sign(&dev)), Some(TokenError::Signature));
    assert_eq!(refusal(&keys, &uaa.sign(&claims())), Some(TokenError::Signature));
    assert_eq!(
        refusal(&keys, &root.sign(&with("aud", "dev rabbitmq"))),
        Some(TokenError::Audience)
    );
}

#[test]
fn oauth2_is_off_by_default_and_bad_settings_are_rejected() {
    let clock = crate::testing::clock(0);
    assert!(Keys::new(&OAuth2::default(), Arc::clone(&clock)).unwrap().is_none());
    let private = KeyFile::new(&Issuer::new("k1").key.serialize_pem());
    let empty = KeyFile::new(r#"{"keys":[{"kty":"oct","k":""}]}"#);
    for (settings, text) in [
        ("", "needs keys"),
        ("jwks_file = '/nowhere/keys.json'", "cannot read"),
        (&format!("jwks_file = {empty}"), "no usable key"),
        (&format!("signing_keys.a = {private}"), "openssl pkey -pubout"),
        ("jwks_url = 'ftp://u:p@x'", "found 'ftp://***@x'"),
        ("leeway = 3601", "at most 3600"),
        ("default_oauth_provider = 'x'", "has no `x`"),
        ("resource_servers = { a = {}, b.id = 'a' }", "not unique"),
        ("jwks_url = 'http://127.0.0.1:1'\nalgorithms = ['RS256', 'none']", "none is not"),
        ("jwks_url = 'http://127.0.0.1:1'\nalgorithms = 'ES512'", "ES512 is not"),
    ] {
        let error = try_keys(settings, &clock).err().unwrap().to_string();
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn key_set_file_may_be_saved_by_a_windows_editor() {
    let issuer = Issuer::new("saved");
    let file = issuer.key_set();
    let text = format!("\u{feff}{}\r\n", std::fs::read_to_string(&file.0).unwrap());
    for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
        std::fs::write(&file.0, bytes).unwrap();
        let keys = keys_with(&format!("jwks_file = {file}"));
        assert_eq!(refusal(&keys, &issuer.sign(&claims())), None);
    }
}

#[test]
fn removed_key_is_trusted_until_reload() {
    let (old, new) = (Issuer::new("old"), Issuer::new("new"));
    let file = old.key_set();
    let keys = keys_with(&format!("jwks_file = {file}"));
    std::fs::copy(&new.key_set().0, &file.0).unwrap();
    let read = keys.read_file().unwrap();
    assert_eq!(refusal(&keys, &old.sign(&claims())), None, "nothing has changed yet");
    keys.trust(read);
    assert_eq!(refusal(&keys, &old.sign(&claims())), Some(TokenError::UnknownKey));
    assert_eq!(refusal(&keys, &new.sign(&claims())), None);
    drop(file);
    assert!(keys.read_file().is_err(), "a missing file is an error, not an empty key set");
}

/// A provider with discovery and a redirecting key set, and a validator that trusts it.
struct Published {
    keys: Arc<Keys>,
    set: Arc<Mutex<Vec<Value>>>,
    n_fetches: Arc<AtomicUsize>,
}

impl Published {
    async fn start(jwk: Value, settings: &str) -> Self {
        let (set, n_fetches) = (Arc::new(Mutex::new(vec![jwk])), Arc::new(AtomicUsize::new(0)));
        let (served, counted) = (Arc::clone(&set), Arc::clone(&n_fetches));
        let server = web_server(move |uri, headers, _| match &*uri.to_string() {
            "/realm/discover?appid=7" => {
                let url = format!("http://{}/moved", headers["host"].to_str().unwrap());
                json!({"jwks_uri": url}).to_string().into_response()
            }
            "/moved" => Redirect::to("/keys").into_response(),
            path => {
                assert_eq!(path, "/keys");
                counted.fetch_add(1, SeqCst);
                json!({"keys": *served.lock()}).to_string().into_response()
            }
        });
        let keys = Arc::new(keys_with(&format!(
            "issuer = 'http://{}/realm/'\nverify_issuer = false\n{settings}
            discovery_endpoint_path = 'discover'\ndiscovery_endpoint_params.appid = '7'",
            server.await
        )));
        let running = Arc::clone(&keys);
        tokio::spawn(async move { running.run(|| {}).await });
        Self { keys, set, n_fetches }
    }
}

#[tokio::test]
async fn first_token_of_a_rotation_is_accepted_even_after_bogus_key_ids() {
    let (old, new) = (Issuer::new("old"), Issuer::new("new"));
    let Published { keys, set, n_fetches } = Published::start(old.jwk(), "").await;
    keys.authenticate(&old.sign(&claims())).await.unwrap();
    let mut logins = JoinSet::new();
    for _ in 0..50 {
        let (keys, token) = (Arc::clone(&keys), Issuer::new("bogus").sign(&claims()));
        logins.spawn(async move { keys.authenticate(&token).await.err() });
    }
    assert_eq!(logins.join_all().await, [Some(TokenError::UnknownKey); 50]);
    assert!(n_fetches.load(SeqCst) <= 3, "the logins share their fetches");

    *set.lock() = vec![new.jwk()];
    keys.authenticate(&new.sign(&claims())).await.unwrap();
    assert_eq!(refusal(&keys, &old.sign(&claims())), Some(TokenError::UnknownKey));
}

#[tokio::test]
async fn published_secret_is_trusted_only_if_its_algorithm_is_listed() {
    let jwk = json!({"kty": "MAC", "kid": "s", "alg": "HMACSHA256", "value": "tokenKey"});
    for (settings, why) in [("", Some(TokenError::UnknownKey)), ("algorithms = 'HS256'", None)] {
        let keys = Published::start(jwk.clone(), settings).await.keys;
        assert_eq!(keys.authenticate(&sign_with_secret("s", b"tokenKey")).await.err(), why);
    }
}
