//! Tests OAuth 2 token logins over AMQP and HTTP. The test generates the signing key, and the
//! expected responses are RabbitMQ 4.3's.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leveret_tests::node::cluster_with;
use leveret_tests::{
    Broker, Client, Closed, Folder, Login, Management, Options, Outgoing, TIMEOUT, connection,
    eventually, queue, web_server,
};
use rcgen::{KeyPair, PKCS_ED25519, PublicKeyData as _, SigningKey as _};
use rustix::process::Signal;
use serde_json::{Value, json};

const SCOPES: &str = "openid rabbitmq.configure:*/a* rabbitmq.read:*/* rabbitmq.write:*/a* \
                      rabbitmq.write:%2F/amq.topic/k.* rabbitmq.tag:management";

struct Issuer {
    key: KeyPair,
    /// The key id (`kid`).
    id: u32,
}

impl Issuer {
    fn new() -> Self {
        Self { key: KeyPair::generate_for(&PKCS_ED25519).unwrap(), id: 1 }
    }

    /// Returns the JWKS document with this issuer's key.
    fn keys(&self) -> String {
        let x = URL_SAFE_NO_PAD.encode(self.key.der_bytes());
        let kid = self.id.to_string();
        let key = json!({"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": kid, "x": x});
        json!({"keys": [key]}).to_string()
    }

    /// Starts a broker that trusts this issuer.
    fn broker(&self, folder: &Folder) -> Broker {
        self.broker_with(folder, Options::default())
    }

    fn broker_with(&self, folder: &Folder, options: Options) -> Broker {
        let file = folder.path().join("keys.json");
        std::fs::write(&file, self.keys()).unwrap();
        let options = options
            .set("LEVERET_AUTH_OAUTH2_RESOURCE_SERVER_ID", "rabbitmq")
            .set("LEVERET_AUTH_OAUTH2_JWKS_FILE", file);
        folder.broker(options).unwrap()
    }

    fn token(&self, user: &str, seconds: i64) -> String {
        self.token_with(user, seconds, &json!({}))
    }

    #[expect(clippy::disallowed_methods, reason = "black-box tests run in real time")]
    fn token_with(&self, user: &str, seconds: i64, more: &Value) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let exp = now.saturating_add_signed(seconds);
        let mut claims = json!({"sub": user, "aud": "rabbitmq", "scope": SCOPES, "exp": exp});
        claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let header = json!({"alg": "EdDSA", "typ": "JWT", "kid": self.id.to_string()});
        let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let signed = format!("{}.{}", part(&header), part(&claims));
        let signature = self.key.sign(signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// Returns a login with `token` as the password. The broker ignores the user name.
fn login(token: &str) -> Login {
    Login { response: format!("\0somebody\0{token}").into_bytes(), ..Login::default() }
}

fn declare(name: &str) -> queue::Declare {
    queue::Declare { queue: name.into(), ..queue::Declare::default() }
}

fn renew(token: &str) -> connection::UpdateSecret {
    connection::UpdateSecret { new_secret: token.into(), reason: "renewed".into() }
}

fn closed(channel: u16, code: u16, text: &str) -> Closed {
    Closed { channel, code, text: text.to_owned() }
}

#[test]
fn token_scopes_determine_permissions() {
    let (issuer, folder) = (Issuer::new(), Folder::new("oauth2"));
    let broker = issuer.broker(&folder);
    let token = issuer.token("anna", 3600);
    let mut client = Client::login(broker.amqp(), &login(&token));
    client.open(1);
    client.confirms(1);
    client.declare(1, "abc");
    client.open(2);
    let refused = client.refused(2, declare("bcd"));
    let text =
        "ACCESS_REFUSED - configure access to queue 'bcd' in vhost '/' refused for user 'anna'";
    assert_eq!(refused, closed(2, 403, text));
    client.publish_confirmed(1, &Outgoing::new("amq.topic", "k.1", "allowed"));
    client.publish(1, &Outgoing::new("amq.topic", "n.1", "not allowed"));
    let text = "ACCESS_REFUSED - write access to topic 'n.1' in exchange 'amq.topic' in vhost '/' \
                refused for user 'anna'";
    client.expect_close(1, 403, text);

    // The login can be renewed only with a token for the same user.
    client.call(0, renew(&issuer.token("anna", 7200)));
    let refused = client.refused(0, renew(&issuer.token("bert", 7200)));
    let text = "NOT_ALLOWED - New secret was refused by one of the backends";
    assert_eq!(refused, closed(0, 530, text));

    // A token without access to the vhost does not extend the connection.
    let mut client = Client::login(broker.amqp(), &login(&token));
    let elsewhere = issuer.token_with("anna", 7200, &json!({"scope": "rabbitmq.read:other/*"}));
    assert_eq!(client.refused(0, renew(&elsewhere)), closed(0, 530, text));

    // Password logins still work.
    Client::connect(&broker).close();
    let api = Management(broker.management());
    let (status, me) = api.request_as(&token, "GET", "/api/whoami");
    let expected = json!({"name": "anna", "tags": ["management"], "is_internal_user": false});
    assert_eq!((status, me), (200, expected));
    assert_eq!(api.request_as(&format!("x:{token}"), "GET", "/api/whoami").0, 200);
    assert_eq!(api.request_as(&token, "GET", "/api/nodes").0, 401, "the tag is not enough");

    // The audit log names the token's subject, not the user name sent with it.
    for login in [&token, &format!("guest:{token}")] {
        assert_eq!(api.request_as(login, "DELETE", "/api/users/nobody").0, 401);
    }
    let log = broker.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("/api/users/nobody")).collect();
    assert_eq!(lines.len(), 2, "{log}");
    assert!(lines.iter().all(|line| line.contains("user=\"anna\"")), "{lines:?}");
}

#[test]
fn tokens_without_a_user_claim_log_in_but_own_nothing() {
    let (issuer, folder) = (Issuer::new(), Folder::new("oauth2"));
    let broker = issuer.broker(&folder);
    let nameless = |id: u32| issuer.token_with("", 3600, &json!({"sub": null, "jti": id}));
    let mut client = Client::login(broker.amqp(), &login(&nameless(1)));
    client.open(1);
    let api = Management(broker.management());
    let is_listed = || (api.get("/api/channels") != json!([])).then_some(());
    eventually("the channel is listed", TIMEOUT, is_listed);
    let name = api.get("/api/connections")[0]["name"].as_str().unwrap().replace(' ', "%20");
    let connection = format!("/api/connections/{}", name.replace('>', "%3E"));

    let other = nameless(2);
    assert_eq!(api.request_as(&other, "GET", "/api/whoami").1["name"], "unknown");
    for list in ["/api/connections", "/api/channels", "/api/vhosts/%2F/connections"] {
        assert_eq!(api.request_as(&other, "GET", list), (200, json!([])), "{list}");
    }
    for path in [&connection, "/api/connections/username/unknown"] {
        assert_eq!(api.request_as(&other, "DELETE", path).0, 401, "{path}");
    }
    client.call(0, renew(&nameless(3)));
    assert_eq!(broker.log().matches("a token has no user claim").count(), 1);
}

#[test]
fn tokens_without_a_user_claim_are_refused_on_request() {
    let (issuer, folder) = (Issuer::new(), Folder::new("oauth2"));
    let options = Options::default().set("LEVERET_AUTH_OAUTH2_NAMELESS_TOKENS", "refuse");
    let broker = issuer.broker_with(&folder, options);
    let nameless = issuer.token_with("", 3600, &json!({"sub": null}));
    assert!(Client::raw(broker.amqp()).try_log_in(&login(&nameless)).is_err());
    let api = Management(broker.management());
    assert_eq!(api.request_as(&nameless, "GET", "/api/whoami").0, 401);
    assert_eq!(api.request_as(&issuer.token("anna", 3600), "GET", "/api/whoami").0, 200);
}

#[test]
fn invalid_and_expired_tokens_are_refused() {
    let (issuer, folder) = (Issuer::new(), Folder::new("oauth2"));
    let broker = issuer.broker(&folder);
    let old = issuer.token("anna", -5);
    for token in [&old, &Issuer::new().token("anna", 3600)] {
        let mut client = Client::raw(broker.amqp());
        let text = "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. For \
                    details see the broker logfile.";
        assert_eq!(client.try_log_in(&login(token)), Err(closed(0, 403, text)));
        assert_eq!(Management(broker.management()).request_as(token, "GET", "/api/whoami").0, 401);
    }
    let mut client = Client::login(broker.amqp(), &login(&issuer.token("anna", 3600)));
    let refused = client.refused(0, renew(&old));
    assert_eq!((refused.channel, refused.code), (0, 530));
    let expected = "NOT_ALLOWED - access to vhost '/' refused for user 'anna', backend \
                rabbit_auth_backend_oauth2 returned an error: \"Provided JWT token has expired at timestamp ";
    assert!(refused.text.starts_with(expected), "{refused:?}");

    let mut client = Client::login(broker.amqp(), &login(&issuer.token("anna", 3)));
    client.set_timeout(TIMEOUT + Duration::from_secs(3));
    client.expect_close(0, 320, "CONNECTION_FORCED - credential expired");
}

#[test]
fn large_tokens_work_up_to_the_initial_frame_size() {
    let (issuer, folder) = (Issuer::new(), Folder::new("oauth2"));
    let broker = issuer.broker(&folder);
    let token = |n| issuer.token_with("anna", 3600, &json!({"groups": vec!["g".repeat(97); n]}));
    let (fits, too_large) = (token(450), token(500));
    let mut client = Client::login(broker.amqp(), &login(&fits));
    client.call(0, renew(&too_large));
    assert_eq!(Management(broker.management()).request_as(&too_large, "GET", "/api/whoami").0, 200);
    let (mut refused, login) = (Client::raw(broker.amqp()), login(&too_large));
    refused.greet();
    refused.start_ok(&login, login.client_properties());
    refused.expect_end();
}

#[test]
fn key_removed_from_the_jwks_file_is_untrusted_after_sighup() {
    let (old, new, folder) = (Issuer::new(), Issuer::new(), Folder::new("oauth2"));
    let broker = old.broker(&folder);
    let api = Management(broker.management());
    let is_accepted = |issuer: &Issuer| {
        api.request_as(&issuer.token("anna", 3600), "GET", "/api/whoami").0 == 200
    };
    assert!(is_accepted(&old) && !is_accepted(&new));
    std::fs::write(folder.path().join("keys.json"), new.keys()).unwrap();
    broker.signal(Signal::HUP);
    eventually("the file is read", TIMEOUT, || is_accepted(&new).then_some(()));
    assert!(!is_accepted(&old));
}

#[test]
fn keys_are_discovered_from_the_issuer_and_refetched_on_rotation() {
    let issuer = Arc::new(Mutex::new(Issuer::new()));
    let known = Arc::clone(&issuer);
    let server = web_server(move |received| {
        let host = received.head.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
        if received.head.starts_with("get /realm/.well-known/openid-configuration ") {
            return (200, json!({"jwks_uri": format!("http://{host}/certs")}).to_string());
        }
        assert!(received.head.starts_with("get /certs "), "{}", received.head);
        (200, known.lock().unwrap().keys())
    });
    let options = Options::default()
        .set("LEVERET_AUTH_OAUTH2_RESOURCE_SERVER_ID", "rabbitmq")
        .set("LEVERET_AUTH_OAUTH2_ISSUER", format!("http://{server}/realm"));
    let Some(broker) = Broker::own(&options) else { return };
    let api = Management(broker.management());
    let is_accepted = |what: &str| {
        let claims = json!({"iss": format!("http://{server}/realm")});
        let token = issuer.lock().unwrap().token_with("anna", 3600, &claims);
        // The broker refetches keys at most every ten seconds.
        eventually(what, TIMEOUT + Duration::from_secs(10), || {
            (api.request_as(&token, "GET", "/api/whoami").0 == 200).then_some(())
        });
    };
    is_accepted("the key is known");
    let without_issuer = issuer.lock().unwrap().token("anna", 3600);
    assert_eq!(
        api.request_as(&without_issuer, "GET", "/api/whoami").0,
        401,
        "the token has no issuer claim"
    );
    *issuer.lock().unwrap() = Issuer { id: 2, ..Issuer::new() };
    is_accepted("the new key is known");
}

#[test]
fn token_permissions_apply_to_queues_on_other_nodes() {
    let (issuer, folder) = (Issuer::new(), Folder::new("oauth2"));
    let file = folder.path().join("keys.json");
    std::fs::write(&file, issuer.keys()).unwrap();
    let settings = [
        ("LEVERET_AUTH_OAUTH2_RESOURCE_SERVER_ID", "rabbitmq".to_owned()),
        ("LEVERET_AUTH_OAUTH2_JWKS_FILE", file.to_str().unwrap().to_owned()),
    ];
    let Some(nodes) = cluster_with(&settings) else { return };
    // An internal user with the same name and more privileges.
    let body = r#"{"password":"secret","tags":"administrator"}"#;
    assert_eq!(nodes[0].http().request("PUT", "/api/users/anna", body).0, 201);
    for queue in ["abc", "bcd"] {
        nodes[2].declare(queue);
        nodes.iter().for_each(|node| node.wait_for_queue(queue));
    }
    let _other = Client::connect(nodes[2].broker());

    let token = issuer.token("anna", 3600);
    let mut client = Client::login(nodes[0].broker().amqp(), &login(&token));
    client.open(1);
    client.confirms(1);
    let bind = queue::Bind {
        queue: "abc".into(),
        exchange: "amq.fanout".into(),
        ..queue::Bind::default()
    };
    client.call(1, bind);
    client.publish_confirmed(1, &Outgoing::new("amq.fanout", "", "allowed"));
    client.consume(1, "abc", "c", true);
    assert_eq!(client.next_message(1).body, b"allowed");
    let refused = client.refused(1, queue::Delete { queue: "bcd".into(), ..Default::default() });
    assert_eq!((refused.channel, refused.code), (1, 403));

    let request = |verb: &str, path: &str| nodes[0].http().request_as(&token, verb, path);
    let (status, shown) = request("GET", "/api/queues/%2f/abc");
    assert_eq!((status, &shown["node"]), (200, &json!("rabbit@n3")), "{shown}");
    assert_eq!(request("DELETE", "/api/queues/%2f/abc/contents").0, 204);
    assert_eq!(request("DELETE", "/api/queues/%2f/bcd").0, 401);
    assert_eq!(request("DELETE", "/api/queues/%2f/abc").0, 204);
    let (_, connections) = request("GET", "/api/connections");
    let users: Vec<&Value> =
        connections.as_array().unwrap().iter().map(|connection| &connection["user"]).collect();
    assert_eq!(users, ["anna"], "other users' connections need the monitoring tag");
}
