//! Checks a broker's requests and responses against its own OpenAPI document.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use crate::amqp10_views::Peer;
use crate::stream_operations::StreamPeer;
use boon::{Compiler, Schemas};
use leveret_api::{self as api, openapi, read, read_list, to_json};
use leveret_tests::{Broker, Client, Management, Options, TIMEOUT, eventually, free_address};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::TcpStream;

/// The operations that this test does not see succeed, each with the reason.
const NOT_EXERCISED: [(&str, &str); 4] = [
    ("POST /api/login", "takes a form, which the test client cannot send"),
    ("DELETE /api/queues/quorum/{vhost}/{name}/replicas/delete", "needs a cluster"),
    ("POST /api/leveret/queues/{vhost}/{name}/leader", "needs a cluster"),
    ("POST /api/leveret/queues/{vhost}/{name}/promote", "needs a cluster"),
];

const MQTT_ROUTES: &str = "/api/leveret/mqtt/";

/// The lists that have no item on this broker.
const EMPTY_LISTS: [&str; 1] = ["/api/auth/attempts/{node}/source"];

/// A query that adds every optional field to a list or an object.
const SAMPLES: &str = "msg_rates_age=10&msg_rates_incr=5&lengths_age=10&lengths_incr=5&\
                       data_rates_age=10&data_rates_incr=5&leveret_oldest=true&memory=true";

/// The path parameters that differ from `q`, as the name of the parameter or its place in a path.
const FIXED_PARAMETERS: [(&str, &str); 13] = [
    ("feature-flags/{name}", "feature-flags/user_limits"),
    ("exchanges/{vhost}/{name}/delayed", "exchanges/{vhost}/later/delayed"),
    ("vhost-limits/{vhost}/{limit}", "vhost-limits/{vhost}/max-queues"),
    ("{limit}", "max-channels"),
    ("{vhost}", "%2F"),
    ("{user}", "guest"),
    ("{component}", "shovel"),
    ("{properties}", "~"),
    ("{port}", "1"),
    ("{protocol}", "amqp"),
    ("{within}", "1"),
    ("{unit}", "days"),
    ("quorum/%2F/{name}", "quorum/%2F/replicated"),
];

struct Checker {
    api: Management,
    document: Value,
    compiler: Compiler,
    schemas: Schemas,
    /// The values of path parameters, in the order in which they are replaced.
    parameters: Vec<(String, String)>,
    exercised: BTreeSet<String>,
}

impl Checker {
    fn new(api: Management) -> Self {
        let mut document = api.get("/api/openapi.json");
        assert_eq!(document["openapi"], "3.1.0");
        // Clients must ignore unknown fields, but the document must have all of this release.
        for schema in document["components"]["schemas"].as_object_mut().unwrap().values_mut() {
            schema["additionalProperties"] = false.into();
            restore_keyword(schema, openapi::REQUIRED, "required");
            let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
            for field in fields.into_iter().flat_map(|fields| fields.values_mut()) {
                restore_keyword(field, openapi::ANY_OF, "anyOf");
            }
        }
        let mut compiler = Compiler::new();
        compiler.add_resource("mem:///api", document.clone()).unwrap();
        let parameters = FIXED_PARAMETERS.map(|(from, to)| (from.to_owned(), to.to_owned())).into();
        let (schemas, exercised) = (Schemas::new(), BTreeSet::new());
        Self { api, document, compiler, schemas, parameters, exercised }
    }

    /// Returns every operation as `METHOD PATH`.
    fn operations(&self) -> Vec<String> {
        let paths = self.document["paths"].as_object().unwrap().iter();
        let of_path = |(path, item): (&String, &Value)| {
            let methods = item.as_object().unwrap().keys();
            Vec::from_iter(methods.map(|method| format!("{} {path}", method.to_uppercase())))
        };
        paths.flat_map(of_path).collect()
    }

    /// Makes `value` the parameter at the end of `place`.
    fn set(&mut self, place: &str, value: &str) {
        let (before, _) = place.rsplit_once('{').unwrap();
        let value: String = value.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.parameters.insert(0, (place.to_owned(), format!("{before}{value}")));
    }

    fn call(&mut self, operation: &str) -> Value {
        self.send(operation, &Value::Null)
    }

    /// Sends `METHOD PATH?QUERY`, and checks the bodies and the status against the document.
    fn send(&mut self, operation: &str, body: &Value) -> Value {
        let (method, target) = operation.split_once(' ').unwrap();
        let route = target.split('?').next().unwrap();
        let place = format!("/paths/{}/{}", route.replace('/', "~1"), method.to_lowercase());
        let request = format!("{place}/requestBody");
        assert_eq!(self.document.pointer(&request).is_some(), !body.is_null(), "{operation}");
        if !body.is_null() {
            self.validate(&request, body);
        }
        let path = self.parameters.iter().fold(route.to_owned(), |it, (a, b)| it.replace(a, b));
        let segments = path.split('/').map(|it| if it.starts_with('{') { "q" } else { it });
        let path = Vec::from_iter(segments).join("/") + &target[route.len()..];
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let (status, response) = self.api.request(method, &path, &text);
        let documented = format!("{place}/responses/{status}");
        assert!(
            self.document.pointer(&documented).is_some(),
            "{method} {path}: {status} {response}"
        );
        self.validate(&documented, &response);
        self.exercised.insert(format!("{method} {route}"));
        response
    }

    /// Validates a body against the request or response at a JSON pointer into the document.
    fn validate(&mut self, place: &str, body: &Value) {
        let Some(content) = self.document.pointer(place).unwrap()["content"].as_object() else {
            return assert!(body.is_null(), "{place} has no content, but got {body}");
        };
        let Some(media_type) = content.keys().find(|it| it.contains("json")) else { return };
        let place = place.replace('{', "%7B").replace('}', "%7D");
        let url = format!("mem:///api#{place}/content/{}/schema", media_type.replace('/', "~1"));
        let schema = self.compiler.compile(&url, &mut self.schemas).unwrap();
        if let Err(error) = self.schemas.validate(body, schema) {
            panic!("{error:#}\n{body}");
        }
    }
}

/// Turns an extension back into the keyword that it replaces for the sake of client generators.
fn restore_keyword(schema: &mut Value, extension: &str, keyword: &str) {
    if let Some(value) = schema.get(extension).cloned() {
        schema[keyword] = value;
    }
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

#[test]
fn every_operation_matches_the_openapi_document() {
    let broker = Broker::start();
    let mut checker = Checker::new(Management(broker.management()));
    let node = read::<api::Overview>(&checker.call("GET /api/overview")).node.unwrap();
    for place in ["{node}", "nodes/{name}", "node/{name}", "reset/{name}"] {
        checker.set(place, &node);
    }
    inspect_mqtt(&mut checker);
    inspect_streams(&mut checker);
    create_users(&mut checker);
    create_topology(&mut checker);
    create_links(&mut checker, &broker);
    create_messages(&mut checker);
    let client = connect(&broker, &mut checker);
    read_all(&mut checker);
    change_all(&mut checker, &node);
    let (status, error) = checker.api.request("GET", "/api/queues/%2F/absent", "");
    assert_eq!(status, 404);
    checker.validate("/paths/~1api~1queues~1{vhost}~1{name}/get/responses/default", &error);
    delete_all(&mut checker, client);

    let mut left = checker.operations();
    left.retain(|operation| !checker.exercised.contains(operation));
    let named = NOT_EXERCISED.map(|(operation, _)| operation.to_owned());
    assert_eq!(BTreeSet::from_iter(left), named.into(), "exercise or name each operation");
}

/// Uses a broker of its own, whose client `q` has a will, a subscription and a retained message.
fn inspect_mqtt(checker: &mut Checker) {
    let address = free_address();
    let broker = Broker::with(&Options::default().set("LEVERET_MQTT_LISTEN", address.to_string()));
    let other = std::mem::replace(&mut checker.api, Management(broker.management()));
    let connect = b"\x10\x21\0\x04MQTT\x04\xC4\0\0\0\x01q\0\x01w\0\x01m\0\x05guest\0\x05guest";
    let (subscribe, publish) = (b"\x82\x06\0\x01\0\x01q\x01", b"\x31\x04\0\x01qm");
    let mut device = TcpStream::connect(address).unwrap();
    device.write_all(&[&connect[..], subscribe, publish].concat()).unwrap();
    eventually("the message is retained", TIMEOUT, || {
        let page = checker.call("GET /api/leveret/mqtt/{vhost}/retained");
        page.to_string().contains(r#""topic":"q""#).then_some(())
    });
    checker.call("GET /api/leveret/mqtt");
    for method in ["GET", "DELETE"] {
        let prefix = format!("{method} {MQTT_ROUTES}");
        for operation in checker.operations().iter().filter(|it| it.starts_with(&prefix)) {
            checker.call(operation);
        }
    }
    checker.api = other;
}

/// Uses a broker of its own, whose super stream `q` has a publisher, a consumer and an offset.
fn inspect_streams(checker: &mut Checker) {
    let address = free_address();
    let broker =
        Broker::with(&Options::default().set("LEVERET_STREAM_LISTEN", address.to_string()));
    let other = std::mem::replace(&mut checker.api, Management(broker.management()));
    let parameters = checker.parameters.clone();
    checker.send("PUT /api/stream/super-streams/{vhost}/{name}", &json!({"partitions": 1}));
    let mut peer = StreamPeer::connect(address);
    peer.publish("q-0", "q");
    peer.subscribe("q-0");
    let connection = eventually("the connection is listed", TIMEOUT, || {
        read_list::<api::Connection>(&checker.call("GET /api/stream/connections")).pop()
    });
    checker.set("connections/{vhost}/{name}", &connection.name);
    for place in ["/streams/{vhost}/{name}", "/stream/{vhost}/{name}", "publishers/{vhost}/{name}"]
    {
        checker.set(place, "q-0");
    }
    let stream = "/api/leveret/streams/{vhost}/{name}";
    checker.send(&format!("PUT {stream}/offsets/{{reference}}"), &json!({"position": "next"}));
    checker.send(&format!("POST {stream}/truncate"), &json!({"before": {"offset": 0}}));
    let mut operations = checker.operations();
    operations.retain(|operation| is_about_streams(operation));
    for operation in operations.iter().filter(|it| it.starts_with("GET ")) {
        assert_ne!(checker.call(operation), json!([]), "{operation}");
    }
    checker.call("DELETE /api/stream/connections/{vhost}/{name}");
    checker.call(&format!("DELETE {stream}/offsets/{{reference}}"));
    checker.call(&format!("DELETE {stream}/writers/{{reference}}"));
    checker.call("DELETE /api/leveret/super-streams/{vhost}/{name}");
    (checker.api, checker.parameters) = (other, parameters);
}

fn is_about_streams(route: &str) -> bool {
    route.contains("/stream") || route.contains("/super-streams/")
}

fn create_users(checker: &mut Checker) {
    let user = api::UserRequest { password: some("pw"), ..api::UserRequest::default() };
    checker.set("{user}", "anna");
    checker.send("PUT /api/users/{user}", &to_json(&user));
    checker.parameters.remove(0);
    let login = api::AuthenticateRequest { name: "anna".into(), password: "pw".into() };
    checker.send("POST /api/leveret/authenticate", &to_json(&login));
    let [configure, write, read] = [".*"; 3].map(str::to_owned);
    let topic = api::TopicPermissionRequest {
        exchange: "q".into(),
        write: write.clone(),
        read: read.clone(),
    };
    checker.send("PUT /api/topic-permissions/{vhost}/{user}", &to_json(&topic));
    let all = api::PermissionRequest { configure, write, read };
    checker.send("PUT /api/permissions/{vhost}/{user}", &to_json(&all));
    let limit = to_json(&api::ValueRequest { value: 100.into() });
    checker.send("PUT /api/user-limits/{user}/{limit}", &limit);
    checker.send("PUT /api/vhost-limits/{vhost}/{limit}", &limit);
    checker.send("PUT /api/global-parameters/{name}", &limit);
}

fn create_topology(checker: &mut Checker) {
    let vhost = api::VhostRequest {
        description: some("text"),
        tags: Some(api::Words::List(vec!["tag".into()])),
        ..api::VhostRequest::default()
    };
    checker.send("PUT /api/vhosts/{vhost}", &to_json(&vhost));
    assert_eq!(read::<api::Vhost>(&checker.call("GET /api/vhosts/{vhost}")).tags, ["tag"]);
    checker.call("POST /api/vhosts/{vhost}/deletion/protection");
    let arguments = |value: Value| value.as_object().cloned();
    for (name, arguments) in [
        ("replicated", arguments(json!({"x-queue-type": "quorum", "x-dead-letter-exchange": "q"}))),
        ("spare", None),
        ("q", None),
    ] {
        checker.set("queues/{vhost}/{name}", name);
        let queue = api::QueueRequest {
            durable: Some(name != "spare"),
            arguments,
            ..api::QueueRequest::default()
        };
        checker.send("PUT /api/queues/{vhost}/{name}", &to_json(&queue));
        checker.parameters.remove(0);
    }
    let declare = "PUT /api/exchanges/{vhost}/{name}";
    let mut exchange = api::ExchangeRequest { kind: some("fanout"), ..Default::default() };
    checker.send(declare, &to_json(&exchange));
    exchange.kind = some("x-delayed-message");
    exchange.arguments = arguments(json!({"x-delayed-type": "direct"}));
    checker.set("exchanges/{vhost}/{name}", "later");
    checker.send(declare, &to_json(&exchange));
    checker.parameters.remove(0);
    for kind in ["e", "q"] {
        checker.set("{kind}", kind);
        let binding = to_json(&api::BindingRequest::default());
        checker.send("POST /api/bindings/{vhost}/e/{source}/{kind}/{destination}", &binding);
    }
    let policy = api::PolicyRequest {
        pattern: "^q$".into(),
        definition: json!({"max-length": 100}),
        priority: Some(1),
        apply_to: some("queues"),
    };
    checker.send("PUT /api/operator-policies/{vhost}/{name}", &to_json(&policy));
}

fn shovel() -> Value {
    let value =
        json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"});
    to_json(&api::ValueRequest { value })
}

/// Creates a shovel that runs, and a federation link whose upstream vhost does not exist.
fn create_links(checker: &mut Checker, broker: &Broker) {
    let put = "PUT /api/parameters/{component}/{vhost}/{name}";
    checker.send(put, &shovel());
    checker.set("{component}", "federation-upstream");
    let uri = format!("amqp://{}/absent", broker.amqp());
    checker.send(put, &to_json(&api::ValueRequest { value: json!({"uri": uri}) }));
    checker.parameters.remove(0);
    let definition = json!({"federation-upstream": "q"});
    let policy = api::PolicyRequest {
        pattern: "^q$".into(),
        definition,
        priority: None,
        apply_to: some("exchanges"),
    };
    checker.send("PUT /api/policies/{vhost}/{name}", &to_json(&policy));
    let link = eventually("the link fails", TIMEOUT, || {
        read_list::<api::FederationLink>(&checker.call("GET /api/federation-links/state/down"))
            .pop()
    });
    checker.set("federation-links/vhost/{vhost}/{id}", &link.id);
}

/// Leaves a dead letter in `q`, a delayed message in `later` and a finished dry run.
fn create_messages(checker: &mut Checker) {
    for (exchange, properties) in
        [("amq.default", json!({})), ("later", json!({"headers": {"x-delay": 600_000}}))]
    {
        let message = api::PublishRequest {
            routing_key: "replicated".into(),
            properties,
            payload_encoding: "string".into(),
            ..api::PublishRequest::default()
        };
        checker.set("exchanges/{vhost}/{name}", exchange);
        checker.send("POST /api/exchanges/{vhost}/{name}/publish", &to_json(&message));
        checker.parameters.remove(0);
    }
    let get = api::GetRequest {
        count: 1,
        ackmode: "reject_requeue_false".into(),
        encoding: "auto".into(),
        truncate: Some(10),
    };
    checker.set("queues/{vhost}/{name}", "replicated");
    assert_ne!(checker.send("POST /api/queues/{vhost}/{name}/get", &to_json(&get)), json!([]));
    checker.parameters.remove(0);
    let message = eventually("the dead letter arrives", TIMEOUT, || {
        let page = checker.call("GET /api/leveret/queues/{vhost}/{name}/browse");
        read::<api::BrowsePage<api::BrowsedMessage>>(&page).messages.pop()
    });
    checker.set("messages/{id}", &message.id);
    let delayed = checker.call("GET /api/leveret/exchanges/{vhost}/{name}/delayed");
    checker.set("delayed/{id}", &read_list::<api::DelayedMessage>(&delayed)[0].id.to_string());
    let redrive = api::RedriveRequest {
        vhost: "/".into(),
        queue: "q".into(),
        reason: some("rejected"),
        dry_run: Some(true),
        ..api::RedriveRequest::default()
    };
    let redrive: api::Redrive =
        read(&checker.send("POST /api/leveret/redrives", &to_json(&redrive)));
    checker.set("redrives/{id}", &redrive.id.to_string());
}

/// Lists the sessions of an AMQP 1.0 client that has a link in each direction.
fn list_sessions(broker: &Broker, checker: &mut Checker) {
    let mut peer = Peer::connect(broker);
    peer.attach_sender("spare");
    peer.attach_receiver("spare");
    let connection = eventually("the connection is listed", TIMEOUT, || {
        let all = read_list::<api::Connection>(&checker.call("GET /api/connections"));
        all.into_iter().find(|connection| connection.container_id.is_some())
    });
    checker.set("connections/{name}", &connection.name);
    let sessions = checker.call("GET /api/connections/{name}/sessions");
    assert_eq!(read_list::<api::Amqp10Session>(&sessions)[0].outgoing_links.len(), 1);
    drop(peer);
    eventually("its consumer is gone", TIMEOUT, || {
        (checker.api.get("/api/queues/%2F/spare")["consumers"] == 0).then_some(())
    });
}

/// Connects a client that has a channel and a consumer.
fn connect(broker: &Broker, checker: &mut Checker) -> Client {
    list_sessions(broker, checker);
    let mut client = Client::connect(broker);
    client.open(7);
    client.consume(7, "spare", "tag", false);
    let channel = eventually("the channel is listed", TIMEOUT, || {
        let channels = read_list::<api::Channel>(&checker.call("GET /api/channels"));
        channels.into_iter().find(|channel| channel.number == 7)
    });
    checker.set("channels/{name}", &channel.name);
    checker.set("connections/{name}", &channel.connection_details.name);
    checker.parameters.push(("{name}/consumers".to_owned(), "spare/consumers".to_owned()));
    let holder = eventually("the consumer is listed", TIMEOUT, || {
        let list = checker.call("GET /api/leveret/queues/{vhost}/{name}/consumers");
        read::<api::HolderList>(&list).consumers.pop()
    });
    checker.set("consumers/{id}", &holder.id);
    client
}

/// Sends every GET, and those of lists and objects also with samples and for one page.
fn read_all(checker: &mut Checker) {
    for operation in checker.operations() {
        let Some(route) = operation.strip_prefix("GET ") else { continue };
        // Other steps have read the routes that need another protocol.
        if route.ends_with("/sessions")
            || route.starts_with(MQTT_ROUTES)
            || is_about_streams(route)
            || NOT_EXERCISED.iter().any(|(named, _)| *named == operation)
        {
            continue;
        }
        // The federation link is not down while it tries to connect.
        eventually(&format!("{route} has an item"), TIMEOUT, || {
            (checker.call(&operation) != json!([]) || EMPTY_LISTS.contains(&route)).then_some(())
        });
        if checker.document["paths"][route]["get"]["parameters"].to_string().contains("columns") {
            checker.call(&format!("{operation}?{SAMPLES}"));
            checker.call(&format!("{operation}?page=1&disable_stats=true"));
        }
    }
}

fn change_all(checker: &mut Checker, node: &str) {
    for route in ["/api/definitions", "/api/definitions/{vhost}", "/api/all-configuration"] {
        let definitions = checker.call(&format!("GET {route}"));
        checker.send(&format!("POST {route}"), &definitions);
    }
    let grow = to_json(&api::GrowRequest { strategy: some("all"), ..Default::default() });
    let replay = api::ReplayRequest { keep: Some(true), ..Default::default() };
    let message = api::ImportedMessage { properties: "AAA=".into(), ..Default::default() };
    let import = api::ImportRequest { messages: vec![message; 90] };
    let on_node = api::NodeRequest { node: node.into() };
    let users = api::BulkDeleteRequest { users: vec!["absent".into()] };
    let sync = api::ActionRequest { action: "sync".into() };
    let change = json!({"arguments": {"x-max-length": 1000}});
    for (operation, body) in [
        ("PUT /api/cluster-name", to_json(&api::Name { name: "hares".into() })),
        ("PUT /api/feature-flags/{name}/enable", Value::Null),
        ("POST /api/vhosts/{vhost}/start/{node}", Value::Null),
        ("POST /api/rebalance/queues", Value::Null),
        ("POST /api/users/bulk-delete", to_json(&users)),
        ("POST /api/queues/{vhost}/{name}/actions", to_json(&sync)),
        ("POST /api/queues/quorum/{vhost}/{name}/replicas/add", to_json(&on_node)),
        ("POST /api/queues/quorum/replicas/on/{node}/grow", grow.clone()),
        ("POST /api/leveret/replicas/on/{node}", grow),
        ("POST /api/leveret/queues/{vhost}/{name}/messages/{id}/replay", to_json(&replay)),
        ("POST /api/leveret/queues/{vhost}/{name}/consumers/{id}/release", Value::Null),
        ("PATCH /api/queues/{vhost}/{name}", change),
        ("GET /api/queues/{vhost}/{name}/former-arguments", Value::Null),
        ("PUT /api/leveret/queues/{vhost}/{name}/pause", Value::Null),
        ("POST /api/leveret/queues/{vhost}/{name}/messages", to_json(&import)),
    ] {
        checker.send(operation, &body);
    }
    // Only a running redrive can be cancelled.
    let slow = api::RedriveRequest {
        vhost: "/".into(),
        queue: "q".into(),
        to: some("replicated"),
        rate: Some(1),
        ..api::RedriveRequest::default()
    };
    let slow: api::Redrive = read(&checker.send("POST /api/leveret/redrives", &to_json(&slow)));
    checker.set("redrives/{id}", &slow.id.to_string());
}

/// Sends every DELETE. The order of the document is reversed, so that a part goes before its whole.
fn delete_all(checker: &mut Checker, client: Client) {
    const LAST: [&str; 4] =
        ["queues/{vhost}/{name}", "permissions/{vhost}/{user}", "vhosts/{vhost}", "users/{user}"];
    let topic = api::TopicPermissionRequest { exchange: "q".into(), ..Default::default() };
    checker.call("DELETE /api/connections/{name}");
    drop(client);
    for operation in checker.operations().into_iter().rev() {
        let Some(route) = operation.strip_prefix("DELETE /api/") else { continue };
        let is_named = NOT_EXERCISED.iter().any(|(named, _)| *named == operation);
        match route {
            _ if is_named || checker.exercised.contains(&operation) => continue,
            _ if LAST.contains(&route) => continue,
            // An earlier request has deleted these two.
            "parameters/{component}/{vhost}/{name}" => {
                checker.send("PUT /api/parameters/{component}/{vhost}/{name}", &shovel());
            }
            "topic-permissions/{vhost}/{user}" => {
                checker.send("PUT /api/topic-permissions/{vhost}/{user}", &to_json(&topic));
            }
            _ => {}
        }
        checker.call(&operation);
    }
    checker.call("PUT /api/leveret/maintenance");
    checker.call("DELETE /api/leveret/maintenance");
    for route in LAST {
        checker.call(&format!("DELETE /api/{route}"));
    }
}
