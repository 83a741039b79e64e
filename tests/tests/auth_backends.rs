//! Tests the chain of authentication backends against a mock of RabbitMQ's HTTP backend protocol.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::{Arc, Mutex};

use leveret_tests::codec::{PropertiesWriter, Table, Value};
use leveret_tests::node::cluster_with;
use leveret_tests::{
    Broker, Client, Login, Management, Options, Outgoing, TIMEOUT, connection, eventually, leveret,
    queue, web_server, web_server_with,
};
use serde_json::json;
use tokio_rustls::rustls::ServerConfig;

use crate::proxy_protocol::forwarded;
use crate::tls::Certificates;

/// The value of [`Service::denied`] that makes every request fail.
const OUTAGE: &str = "outage";

/// A backend that accepts the password `pw`, and the user `robot` without a password. It denies
/// every request that contains `secret`.
struct Service {
    scheme: &'static str,
    address: SocketAddr,
    /// The method, path and parameters of each request, in lower case.
    requests: Arc<Mutex<Vec<String>>>,
    /// Responses wait while this is locked. Requests that contain its text are denied.
    denied: Arc<Mutex<&'static str>>,
}

impl Service {
    fn start() -> Self {
        Self::start_with(None)
    }

    fn start_with(tls: Option<Arc<ServerConfig>>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (requests, denied) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new("secret")));
        let (seen, word) = (Arc::clone(&requests), Arc::clone(&denied));
        let address = web_server_with(tls, move |received| {
            let line = received.head.split(" http/").next().unwrap().replace('?', " ");
            let request = format!("{line} {}", received.text.to_lowercase()).trim().to_owned();
            seen.lock().unwrap().push(request.clone());
            let word = *word.lock().unwrap();
            let (is_denied, is_down) = (request.contains(word), word == OUTAGE);
            match request.contains(" /user ") {
                _ if is_down || request.contains("broken") => (500, "allow".to_owned()),
                _ if request.contains("huge") => (200, format!("allow {}", "x".repeat(20_000))),
                true if request.ends_with("&password=pw") => (200, "allow policymaker".to_owned()),
                true if request.ends_with(" username=robot") => (200, "allow".to_owned()),
                false if !is_denied => (200, "allow".to_owned()),
                _ => (200, "deny".to_owned()),
            }
        });
        Self { scheme, address, requests, denied }
    }

    fn settings(&self, backends: &str) -> Vec<(&'static str, String)> {
        let url = |path| format!("{}://{}/{path}", self.scheme, self.address);
        vec![
            ("LEVERET_AUTH_BACKENDS", backends.to_owned()),
            ("LEVERET_AUTH_HTTP_USER_PATH", url("user")),
            ("LEVERET_AUTH_HTTP_VHOST_PATH", url("vhost")),
            ("LEVERET_AUTH_HTTP_RESOURCE_PATH", url("resource")),
            ("LEVERET_AUTH_HTTP_TOPIC_PATH", url("topic")),
        ]
    }

    fn options(&self, backends: &str) -> Options {
        self.add_to(Options::default(), backends)
    }

    fn add_to(&self, options: Options, backends: &str) -> Options {
        let settings = self.settings(backends).into_iter();
        settings.fold(options, |options, (key, value)| options.set(key, value))
    }

    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }

    fn await_request(&self) {
        eventually("the backend is asked", TIMEOUT, || self.take_requests().pop());
    }
}

pub(crate) fn login(user: &str, password: &str) -> Login {
    Login { response: format!("\0{user}\0{password}").into_bytes(), ..Login::default() }
}

/// Returns the reply code of a refused login.
pub(crate) fn refusal(broker: &Broker, login: &Login) -> Option<u16> {
    Client::raw(broker.amqp()).try_log_in(login).err().map(|closed| closed.code)
}

pub(crate) fn declare(name: &str) -> queue::Declare {
    queue::Declare { queue: name.into(), ..queue::Declare::default() }
}

fn anna(broker: &Broker) -> Client {
    let mut client = Client::login(broker.amqp(), &login("anna", "pw"));
    client.open(1);
    client
}

#[test]
fn http_backend_gets_rabbitmqs_requests_once_per_permission() {
    for method in ["get", "post"] {
        let service = Service::start();
        let options = service.options("http").set("LEVERET_AUTH_HTTP_HTTP_METHOD", method);
        let Some(broker) = Broker::own(&options) else { return };
        let mut client = anna(&broker);
        client.confirms(1);
        for _ in 0..2 {
            client.call(1, declare("a b&c"));
            client.publish_confirmed(1, &Outgoing::new("amq.topic", "k", "body"));
        }
        let (who, tags) = ("username=anna&vhost=%2f", "tags=policymaker");
        let expected = [
            "/user username=anna&password=pw".to_owned(),
            format!("/vhost {who}&ip=127.0.0.1&{tags}"),
            format!("/resource {who}&resource=queue&name=a+b%26c&permission=configure&{tags}"),
            format!("/resource {who}&resource=exchange&name=amq.topic&permission=write&{tags}"),
            format!(
                "/topic {who}&resource=topic&name=amq.topic&permission=write&{tags}&routing_key=k\
                 &variable_map.username=anna&variable_map.vhost=%2f"
            ),
        ];
        assert_eq!(service.take_requests(), expected.map(|request| format!("{method} {request}")));
        assert_eq!(refusal(&broker, &Login::default()), Some(403), "internal is not listed");
    }
}

#[test]
fn every_denial_and_every_failure_of_the_backend_refuses() {
    let service = Service::start();
    let Some(broker) = Broker::own(&service.options("http")) else { return };
    for (user, password) in [("anna", "hunter2"), ("broken", "pw"), ("huge", "pw")] {
        assert_eq!(refusal(&broker, &login(user, password)), Some(403), "{user}");
    }
    assert_eq!(refusal(&broker, &login("secret", "pw")), Some(530), "the vhost is denied");
    assert!(!broker.log().contains("password="), "{}", broker.log());

    let mut client = anna(&broker);
    assert!(client.declare_exclusive(1).starts_with("amq.gen-"));
    for (channel, name) in [(2, "secret"), (3, "broken")] {
        client.open(channel);
        assert_eq!(client.refused(channel, declare(name)).code, 403);
    }
    let mut headers = Table::new();
    headers.insert("CC", Value::Array(vec!["open".into(), "secret".into()]));
    let headers = headers.to_bytes();
    let with_cc = PropertiesWriter { headers: Some(&headers), ..PropertiesWriter::default() };
    let forged = PropertiesWriter { user_id: Some(b"guest"), ..PropertiesWriter::default() };
    for (channel, key, properties, code) in [
        (4, "secret", PropertiesWriter::default(), 403),
        (5, "k", with_cc, 403),
        (6, "k", forged, 406),
    ] {
        client.open(channel);
        client.publish(channel, &Outgoing::new("amq.topic", key, "body").with(&properties));
        assert_eq!(client.closed().code, code);
    }

    // A revoked permission is refused on a new channel.
    client.declare(1, "revoked");
    *service.denied.lock().unwrap() = "revoked";
    client.open(7);
    assert_eq!(client.refused(7, declare("revoked")).code, 403);
}

#[test]
fn slow_backend_delays_only_its_channel_and_keeps_the_order_until_the_close() {
    let service = Service::start();
    let Some(broker) = Broker::own(&service.options("internal,http")) else { return };
    let mut client = anna(&broker);
    client.open(2);
    client.declare(2, "q");
    service.take_requests();

    let stalled = service.denied.lock().unwrap();
    for number in 0..100 {
        client.publish_later(1, &Outgoing::number("q", number));
    }
    client.flush_publishes();
    service.await_request();
    assert_eq!(client.counts(2, "q"), (0, 0));
    client.send(
        0,
        connection::Close { reply_code: 200, reply_text: "".into(), class_id: 0, method_id: 0 },
    );
    let mut guest = Client::login(broker.amqp(), &Login::default());
    guest.open(1);
    guest.consume(1, "q", "c", true);
    drop(stalled);
    for number in 0..100 {
        assert_eq!(guest.next_message(1).number(), number);
    }
}

#[test]
fn publisher_outlasts_an_outage_until_the_backend_denies() {
    let service = Service::start();
    let Some(broker) = Broker::own(&service.options("http")) else { return };
    let (mut client, message) = (anna(&broker), Outgoing::new("amq.topic", "k", "body"));
    // A new channel discards the cached permissions.
    for (channel, denied) in [(2, "secret"), (3, OUTAGE), (4, OUTAGE)] {
        *service.denied.lock().unwrap() = denied;
        client.open(channel);
        client.confirms(channel);
        client.publish_confirmed(channel, &message);
    }
    assert_eq!(refusal(&broker, &login("anna", "pw")), Some(403));
    *service.denied.lock().unwrap() = "amq.topic";
    client.open(5);
    client.publish(5, &message);
    assert_eq!(client.closed().code, 403);
}

#[test]
fn topic_permission_takes_any_user_name_literally() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let api = Management(broker.management());
    for (path, body) in [
        ("users", json!({"password": "pw", "tags": ""})),
        ("permissions/%2F", json!({"configure": ".*", "write": ".*", "read": ".*"})),
        (
            "topic-permissions/%2F",
            json!({"exchange": "amq.topic", "write": "^{username}$", "read": ""}),
        ),
    ] {
        assert_eq!(api.request("PUT", &format!("/api/{path}/a.(b"), &body.to_string()).0, 201);
    }
    let mut client = Client::login(broker.amqp(), &login("a.(b", "pw"));
    client.open(1);
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::new("amq.topic", "a.(b", "body"));
    client.publish(1, &Outgoing::new("amq.topic", "ax(b", "body"));
    assert_eq!(client.closed().code, 403);
}

#[test]
fn silent_backend_times_out_and_the_next_one_is_tried() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = Options::default()
        .set("LEVERET_AUTH_BACKENDS", "http,internal")
        .set("LEVERET_AUTH_HTTP_USER_PATH", format!("http://{}/", silent.local_addr().unwrap()))
        .set("LEVERET_AUTH_HTTP_REQUEST_TIMEOUT", "200");
    let Some(broker) = Broker::own(&options) else { return };
    assert_eq!(refusal(&broker, &login("anna", "pw")), Some(403));
    assert_eq!(refusal(&broker, &Login::default()), None);
    assert!(broker.log().contains("timed out (auth.http.request_timeout)"));
}

#[test]
fn certificate_login_asks_the_backend_without_a_password() {
    let (service, certificates) = (Service::start(), Certificates::new("http-external"));
    let Some(broker) = Broker::own(&service.add_to(certificates.mutual(), "http")) else { return };
    assert_eq!(certificates.external_refusal(&broker, "robot"), None);
    assert_eq!(service.take_requests()[0], "get /user username=robot");
    assert_eq!(certificates.external_refusal(&broker, "guest"), Some(403));
    assert_eq!(refusal(&broker, &login("robot", "")), Some(403), "an empty password is sent");
}

#[test]
fn forwarded_address_reaches_the_backend_and_decides_its_loopback_users() {
    let service = Service::start();
    let options = service
        .options("http")
        .set("LEVERET_AMQP_PROXY_PROTOCOL", "true")
        .set("LEVERET_AUTH_LOOPBACK_USERS", "anna");
    let Some(broker) = Broker::own(&options) else { return };
    let refusal = |source, user| {
        forwarded(&broker, source).try_log_in(&login(user, "pw")).err().map(|closed| closed.code)
    };
    assert_eq!(refusal("192.0.2.7", "bert"), None);
    assert!(service.take_requests()[1].contains("&ip=192.0.2.7&"));
    assert_eq!(refusal("127.0.0.1", "anna"), None);
    for user in ["anna", "Anna "] {
        assert_eq!(refusal("192.0.2.7", user), Some(403), "{user}");
    }
}

#[test]
fn https_backend_is_verified_gets_the_client_certificate_and_is_never_proxied() {
    let (ours, theirs) = (Certificates::new("https-ours"), Certificates::new("https-theirs"));
    let proxy = format!("http://{}", web_server(|_| (502, String::new())));
    for (host, trusted, code) in [
        ("127.0.0.1", &ours, None),
        ("127.0.0.1", &theirs, Some(403)),
        ("other.test", &ours, Some(403)),
    ] {
        let service = Service::start_with(Some(ours.server(host)));
        let options = service
            .options("http")
            .set("LEVERET_AUTH_HTTP_SSL_OPTIONS_CACERTFILE", trusted.dir.join("ca.pem"))
            .set("LEVERET_AUTH_HTTP_SSL_OPTIONS_CERTFILE", ours.dir.join("server.pem"))
            .set("LEVERET_AUTH_HTTP_SSL_OPTIONS_KEYFILE", ours.dir.join("server.key"))
            .set("HTTPS_PROXY", &proxy)
            .set("NO_PROXY", "");
        let Some(broker) = Broker::own(&options) else { return };
        assert_eq!(refusal(&broker, &login("anna", "pw")), code, "{}", broker.log());
        assert_eq!(service.take_requests().is_empty(), code.is_some());
    }
}

#[test]
fn cache_answers_repeated_logins_and_checks() {
    let service = Service::start();
    let options = service
        .options("cache")
        .set("LEVERET_AUTH_CACHE_CACHED_BACKEND", "http")
        .set("LEVERET_AUTH_CACHE_CACHE_TTL", "3600000");
    let Some(broker) = Broker::own(&options) else { return };
    for n_requests in [3, 0] {
        anna(&broker).call(1, declare("q"));
        assert_eq!(service.take_requests().len(), n_requests);
    }
    assert_eq!(refusal(&broker, &login("anna", "other")), Some(403));
}

#[test]
fn http_api_obeys_the_backend_on_every_node() {
    let service = Service::start();
    let Some(nodes) = cluster_with(&service.settings("internal,http")) else { return };
    let (home, api) = (nodes[0].http(), nodes[1].http());
    for path in ["vhosts/secret", "queues/secret/q", "queues/%2F/q", "queues/%2F/secret"] {
        assert_eq!(home.request("PUT", &format!("/api/{path}"), r#"{"durable":true}"#).0, 201);
    }
    let send = |verb: &str, path: &str, body: &str| {
        api.send_as("anna:pw", verb, &format!("/api/{path}"), body)
    };
    assert_eq!(send("GET", "whoami", "").1["tags"], json!(["policymaker"]));
    assert_eq!(send("GET", "vhosts?columns=name", "").1, json!([{"name": "/"}]));
    let queues = send("GET", "queues?columns=vhost", "").1.to_string();
    assert!(queues.contains('/') && !queues.contains("secret"), "{queues}");
    assert_eq!(send("GET", "queues/secret/q", "").0, 404);

    let publish =
        r#"{"routing_key":"q","payload":"x","payload_encoding":"string","properties":{}}"#;
    let get = r#"{"count":1,"ackmode":"ack_requeue_true","encoding":"auto"}"#;
    for (verb, path, body) in [
        ("PUT", "exchanges/%2F/NAME", r#"{"type":"topic"}"#),
        ("PUT", "queues/%2F/NAME", r#"{"durable":true}"#),
        ("POST", "bindings/%2F/e/amq.topic/q/q", r#"{"routing_key":"NAME"}"#),
        ("POST", "exchanges/%2F/amq.topic/publish", &publish.replace("\"q\"", "\"NAME\"")),
        ("POST", "queues/%2F/NAME/get", get),
        ("POST", "leveret/redrives", r#"{"vhost":"/","queue":"NAME","dry_run":true}"#),
        ("DELETE", "queues/%2F/NAME/contents", ""),
        ("DELETE", "queues/%2F/NAME", ""),
    ] {
        let status = |name| send(verb, &path.replace("NAME", name), &body.replace("NAME", name)).0;
        let (refused, allowed) = (status("secret"), status("q"));
        assert!(matches!(refused, 400 | 401) && allowed < 300, "{path}: {refused}, {allowed}");
    }

    // Only the node of a connection knows it, and must show it to its user alone.
    let _clients = [anna(nodes[0].broker()), Client::connect(nodes[0].broker())];
    eventually("the connection is listed", TIMEOUT, || {
        (send("GET", "connections?columns=user", "").1 == json!([{"user": "anna"}])).then_some(())
    });
}

#[test]
fn passwords_can_be_refused_over_http_while_amqp_and_ctl_work() {
    let options = Options::default().set("LEVERET_MANAGEMENT_DISABLE_BASIC_AUTH", "true");
    let Some(broker) = Broker::own(&options) else { return };
    let api = Management(broker.management());
    assert_eq!(api.request("GET", "/api/whoami", "").0, 401);
    assert_eq!(api.send_as("", "POST", "/api/login", "username=guest&password=guest").0, 401);
    Client::connect(&broker).close();
    let mut ctl = Command::new(leveret());
    ctl.arg("ctl").arg("--data-dir").arg(broker.data_dir()).arg("list_users");
    eventually("ctl answers", TIMEOUT, || ctl.output().unwrap().status.success().then_some(()));
}

#[test]
fn metrics_can_require_a_monitoring_user() {
    let service = Service::start();
    let options =
        service.options("internal,http").set("LEVERET_PROMETHEUS_AUTHENTICATION_ENABLED", "true");
    let Some(broker) = Broker::own(&options) else { return };
    let listeners = Management(broker.management()).get("/api/overview")["listeners"].take();
    let mut listeners = listeners.as_array().unwrap().iter();
    let port = &listeners.find(|it| it["protocol"] == "http/prometheus").unwrap()["port"];
    let metrics = Management(format!("127.0.0.1:{port}").parse().unwrap());
    for (user, status) in [("", 401), ("guest:wrong", 401), ("anna:pw", 401), ("guest:guest", 200)]
    {
        assert_eq!(metrics.request_as(user, "GET", "/metrics/per-object").0, status, "{user}");
    }
}
