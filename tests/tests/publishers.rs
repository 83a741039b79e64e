//! Tests the top publishers, the flows and the live tails of queues and exchanges.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_api::{TailPage, TopPublishers, read};
use leveret_tests::node::cluster;
use leveret_tests::{Broker, Client, Login, Management, Outgoing, TIMEOUT};
use leveret_tests::{connection, eventually, text};
use serde_json::{Value, json};

const REPORTS: &str = "/api/leveret/queues/%2F/reports";
const GUEST: &str = "guest:guest";
const ANNA: &str = "anna:secret";

fn send(api: &Management, verb: &str, path: &str, body: &Value) {
    let (status, answer) = api.request(verb, &format!("/api/{path}"), &body.to_string());
    assert!((200..300).contains(&status), "{path}: {status} {answer}");
}

/// Binds the queues `reports` and `views` to `amq.topic`, the first through the exchange `inner`.
fn declare(api: &Management) {
    send(api, "PUT", "exchanges/%2F/inner", &json!({"type": "topic", "durable": true}));
    for queue in ["reports", "views"] {
        send(api, "PUT", &format!("queues/%2F/{queue}"), &json!({"durable": true}));
    }
    let bindings = [
        ("amq.topic/e/inner", "report.#"),
        ("inner/q/reports", "#"),
        ("amq.topic/q/views", "view"),
    ];
    for (ends, key) in bindings {
        send(api, "POST", &format!("bindings/%2F/e/{ends}"), &json!({"routing_key": key}));
    }
}

fn add_anna(api: &Management, read: &str) {
    send(api, "PUT", "users/anna", &json!({"password": "secret", "tags": "management"}));
    send(
        api,
        "PUT",
        "permissions/%2F/anna",
        &json!({"configure": "", "write": ".*", "read": read}),
    );
}

/// Connects with a connection name, and opens channel 1 in confirm mode.
fn connect(broker: &Broker, name: &str) -> Client {
    let (mut client, login) = (Client::raw(broker.amqp()), Login::default());
    let mut properties = login.client_properties();
    properties.insert("connection_name".into(), text(name));
    client.greet();
    client.start_ok(&login, properties);
    let tune = client.tune().unwrap();
    client.tune_ok(&login, &tune);
    client.call(0, connection::Open { virtual_host: "/".into() });
    client.open(1);
    client.confirms(1);
    client
}

fn publish(client: &mut Client, key: &str, n: usize) {
    (0..n).for_each(|_| client.publish_confirmed(1, &Outgoing::new("amq.topic", key, key)));
}

fn publish_over_http(api: &Management, exchange: &str, key: &str, properties: &Value) {
    let body = json!({
        "routing_key": key, "properties": properties, "payload": "http", "payload_encoding": "string",
    });
    send(api, "POST", &format!("exchanges/%2F/{exchange}/publish"), &body);
}

/// Waits until the publishers are `expected`, each as `KIND/NAME/USER MESSAGES OPEN_CONNECTIONS`.
#[track_caller]
fn expect_publishers(api: &Management, user: &str, path: &str, expected: &[&str]) -> TopPublishers {
    eventually(&format!("{path} lists {expected:?}"), TIMEOUT, || {
        let top: TopPublishers = read(&api.request_as(user, "GET", path).1);
        let rows = top.publishers.iter().map(|it| {
            let leveret_api::MessageSource { kind, name, user } = &it.source;
            format!("{kind}/{name}/{user} {} {}", it.messages, it.open_connections)
        });
        (rows.collect::<Vec<_>>() == expected).then_some(top)
    })
}

/// Polls a tail, and moves `cursor` on.
#[track_caller]
fn poll(api: &Management, user: &str, resource: &str, cursor: &mut String) -> TailPage {
    let (status, page) = api.request_as(user, "GET", &format!("{resource}/tail?cursor={cursor}"));
    assert_eq!(status, 200, "{page}");
    let page: TailPage = read(&page);
    cursor.clone_from(&page.cursor);
    page
}

fn keys(page: &TailPage) -> Vec<&str> {
    page.messages.iter().map(|it| &*it.message.routing_key).collect()
}

#[test]
fn short_lived_connections_are_one_publisher_of_their_queue_and_exchanges() {
    let broker = Broker::start();
    let api = Management(broker.management());
    declare(&api);
    add_anna(&api, "");
    let mut agent = connect(&broker, "agent");
    publish(&mut agent, "view", 100);
    publish(&mut agent, "report", 3);
    for _ in 0..30 {
        let mut cron = connect(&broker, "cron");
        publish(&mut cron, "report", 1);
        cron.close();
    }
    let of_queue = format!("{REPORTS}/publishers");
    let both = ["connection/cron/guest 30 0", "connection/agent/guest 3 1"];
    let top = expect_publishers(&api, GUEST, &of_queue, &both);
    assert_eq!((top.publishers[0].channels, &*top.publishers[0].exchanges[0]), (30, "amq.topic"));
    assert_eq!(
        top.publishers[1].connections,
        [api.get("/api/connections")[0]["name"].as_str().unwrap()]
    );
    expect_publishers(&api, GUEST, "/api/leveret/exchanges/%2F/inner/publishers", &both);
    let first = "/api/leveret/exchanges/%2F/amq.topic/publishers?count=1";
    assert_eq!(expect_publishers(&api, GUEST, first, &["connection/agent/guest 103 1"]).omitted, 1);
    expect_publishers(&api, GUEST, &format!("{of_queue}?by=user"), &["user//guest 33 1"]);
    let hidden = expect_publishers(&api, ANNA, &of_queue, &["hidden// 33 0"]);
    assert!(hidden.publishers[0].peer_hosts.is_empty());
    assert_eq!(
        api.request_as(ANNA, "GET", "/api/exchanges/%2F/amq.topic").1["incoming"],
        json!([])
    );
    agent.close();
    expect_publishers(&api, GUEST, &of_queue, &[both[0], "connection/agent/guest 3 0"]);
    assert_eq!(api.request("GET", &format!("{of_queue}?by=host"), "").0, 400);
}

#[test]
fn dead_letters_and_http_publishes_name_their_source() {
    let broker = Broker::start();
    let api = Management(broker.management());
    declare(&api);
    let arguments = json!({"x-message-ttl": 0, "x-dead-letter-exchange": "inner"});
    send(&api, "PUT", "queues/%2F/jobs", &json!({"durable": true, "arguments": arguments}));
    let mut cursor = String::new();
    poll(&api, GUEST, REPORTS, &mut cursor);
    publish_over_http(&api, "amq.default", "jobs", &json!({}));
    expect_publishers(&api, GUEST, "/api/leveret/queues/%2F/jobs/publishers", &["http//guest 1 0"]);
    expect_publishers(&api, GUEST, &format!("{REPORTS}/publishers"), &["dead_letter/jobs/ 1 0"]);
    assert_eq!(poll(&api, GUEST, REPORTS, &mut cursor).messages[0].publisher.name, "jobs");
    let message = json!({"exchange": "", "routing_key": "", "properties": "AAA=", "payload": ""});
    let import = json!({"messages": [message]});
    send(&api, "POST", "leveret/queues/%2F/views/messages", &import);
    expect_publishers(
        &api,
        GUEST,
        "/api/leveret/queues/%2F/views/publishers",
        &["move//rmq-cli 1 0"],
    );
}

#[test]
fn tail_sees_cached_routes_consumes_nothing_and_keeps_secrets() {
    let broker = Broker::start();
    let api = Management(broker.management());
    declare(&api);
    add_anna(&api, "^(inner|amq.default)$");
    let topics = json!({"exchange": "inner", "write": ".*", "read": "public"});
    send(&api, "PUT", "topic-permissions/%2F/anna", &topics);
    let mut cron = connect(&broker, "cron");
    publish(&mut cron, "report.public", 2);
    let inner = "/api/leveret/exchanges/%2F/inner";
    let [mut of_queue, mut of_exchange, mut of_anna] = [const { String::new() }; 3];
    poll(&api, GUEST, REPORTS, &mut of_queue);
    poll(&api, GUEST, inner, &mut of_exchange);
    poll(&api, ANNA, inner, &mut of_anna);
    publish(&mut cron, "report.public", 2);
    publish(&mut cron, "view", 1);
    publish_over_http(&api, "amq.topic", "other", &json!({"headers": {"BCC": ["report.blind"]}}));
    for (resource, cursor) in [(REPORTS, &mut of_queue), (inner, &mut of_exchange)] {
        let page = poll(&api, GUEST, resource, cursor);
        assert_eq!(keys(&page), ["report.public", "report.public", "other"]);
        assert_eq!(page.messages[0].publisher.name, "cron");
        assert_eq!(page.messages[2].publisher.kind, "http");
        assert!(!format!("{page:?}").contains("blind"));
        assert!(poll(&api, GUEST, resource, cursor).messages.is_empty());
    }
    let page = poll(&api, ANNA, inner, &mut of_anna);
    assert_eq!(keys(&page), ["report.public"; 2]);
    assert!(!format!("{page:?}").contains("cron"));
    assert_eq!(cron.counts(1, "reports").0, 5);
    let status = |path: &str| api.request_as(ANNA, "GET", path).0;
    assert_eq!(status(&format!("{REPORTS}/tail")), 401);
    assert_eq!(status("/api/leveret/exchanges/%2F/amq.topic/tail"), 401);
    assert_eq!(status("/api/leveret/exchanges/%2F/amq.default/tail"), 400);
    assert_eq!(status(&format!("{inner}/tail?cursor=x")), 400);
}

#[test]
fn every_node_reports_the_publishers_flows_and_tail_of_all_nodes() {
    let Some(nodes) = cluster() else { return };
    declare(&nodes[0].http());
    for node in &nodes {
        eventually("the last binding", TIMEOUT, || {
            node.http()
                .request("GET", "/api/bindings/%2F/e/amq.topic/q/views", "")
                .1
                .get(0)
                .cloned()
        });
    }
    let mut cursor = String::new();
    poll(&nodes[0].http(), GUEST, REPORTS, &mut cursor);
    let mut clients = [1, 2].map(|n| connect(nodes[n].broker(), "cron"));
    clients.iter_mut().for_each(|client| publish(client, "report", 2));
    clients[0].get(1, "reports", true).unwrap();
    let page = poll(&nodes[1].http(), GUEST, REPORTS, &mut cursor);
    assert_eq!((keys(&page), page.interrupted), (vec!["report"; 4], false));
    let api = nodes[2].http();
    expect_publishers(
        &api,
        GUEST,
        &format!("{REPORTS}/publishers"),
        &["connection/cron/guest 4 2"],
    );
    let queue = eventually("the get", TIMEOUT, || {
        Some(api.get("/api/queues/%2F/reports"))
            .filter(|it| it["deliveries"][0]["stats"]["get_no_ack"] == 1)
    });
    let exchange = api.get("/api/exchanges/%2F/amq.topic");
    assert_eq!(queue["incoming"][0]["exchange"], json!({"name": "amq.topic", "vhost": "/"}));
    assert_eq!(queue["incoming"][0]["stats"]["publish"], 4);
    assert_eq!(exchange["outgoing"][0]["queue"]["name"], "reports");
    assert_eq!(exchange["outgoing"][0]["stats"]["publish"], 4);
    assert_eq!(exchange["incoming"].as_array().unwrap().len(), 2);
    let name = queue["deliveries"][0]["channel_details"]["name"].as_str().unwrap();
    let channel =
        api.get(&format!("/api/channels/{}", name.replace(' ', "%20").replace('>', "%3E")));
    assert_eq!(channel["publishes"][0]["stats"]["publish"], 2);
    assert_eq!(channel["deliveries"][0]["queue"]["name"], "reports");
    let listed = nodes[0].ctl(&["list_queue_publishers", "reports"]).stdout;
    assert!(String::from_utf8(listed).unwrap().contains("connection\tcron\tguest"));
}

#[test]
fn users_learn_their_own_permissions() {
    let broker = Broker::start();
    let api = Management(broker.management());
    add_anna(&api, "^own");
    let get = |path: &str| api.request_as(ANNA, "GET", &format!("/api/leveret/permitted{path}")).1;
    assert_eq!(
        get(""),
        json!([{"vhost": "/", "configure": "none", "write": "all", "read": "some"}])
    );
    assert_eq!(get("/%2F/q/own.jobs"), json!({"configure": false, "write": true, "read": true}));
    assert_eq!(get("/%2F/e/amq.default")["read"], false);
}
