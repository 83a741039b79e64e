//! Tests federated exchanges between the vhosts of one broker and between brokers.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::{
    Broker, Client, Folder, Management, Options, Outgoing, TIMEOUT, eventually, queue,
};
use serde_json::{Value, json};

/// A vhost with the topic exchange `x` and the queue `q`.
#[derive(Clone, Copy)]
struct Site<'a> {
    broker: &'a Broker,
    vhost: &'a str,
}

impl<'a> Site<'a> {
    fn new(broker: &'a Broker, vhost: &'a str) -> Self {
        let site = Self { broker, vhost };
        site.send("PUT", "vhosts", "", &json!({}));
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        site.send("PUT", "permissions", "/guest", &all);
        site.send("PUT", "exchanges", "/x", &json!({"type": "topic", "durable": true}));
        site.send("PUT", "queues", "/q", &json!({"durable": true}));
        site
    }

    fn send(self, verb: &str, kind: &str, rest: &str, body: &Value) -> Value {
        let path = format!("/api/{kind}/{}{}", self.vhost, rest.replace(' ', "%20"));
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, reply) = Management(self.broker.management()).request(verb, &path, &body);
        assert!(status < 300, "{verb} {path}: {status} {reply}");
        reply
    }

    fn list(self, kind: &str, rest: &str) -> Vec<Value> {
        self.send("GET", kind, rest, &Value::Null).as_array().unwrap().clone()
    }

    /// Federates `x` from the exchange of that name at `upstream`.
    fn follow(self, upstream: Site<'_>, mut options: Value) {
        let uri = format!("amqp://guest:guest@{}/{}", upstream.broker.amqp(), upstream.vhost);
        options["uri"] = json!(uri);
        options["reconnect-delay"] = json!(1);
        self.send("PUT", "parameters/federation-upstream", "/up", &json!({"value": options}));
        let policy = json!({"pattern": "^x$", "definition": {"federation-upstream-set": "all"}});
        self.send("PUT", "policies", "/federate", &policy);
    }

    fn bind(self, key: &str) {
        self.send("POST", "bindings", "/e/x/q/q", &json!({"routing_key": key}));
    }

    fn unbind(self, key: &str) {
        self.send("DELETE", "bindings", &format!("/e/x/q/q/{key}"), &Value::Null);
    }

    /// Waits until links have bound exactly these keys to `x`.
    fn expect_keys(self, expected: &[&str]) {
        eventually(&format!("{} has the keys {expected:?}", self.vhost), TIMEOUT, || {
            let bindings = self.list("exchanges", "/x/bindings/source");
            let of_links = bindings.iter().filter(|it| it["destination_type"] == "exchange");
            let mut keys: Vec<_> = of_links.map(|it| it["routing_key"].as_str().unwrap()).collect();
            keys.sort_unstable();
            (keys == expected).then_some(())
        });
    }

    /// Returns the queues or exchanges of links.
    fn resources(self, kind: &str) -> Vec<Value> {
        let mut all = self.list(kind, "");
        all.retain(|it| it["name"].as_str().unwrap().starts_with("federation: "));
        all
    }

    fn publish(self, key: &str, body: &str) {
        let message = json!({
            "properties": {"delivery_mode": 2},
            "routing_key": key, "payload": body, "payload_encoding": "string",
        });
        self.send("POST", "exchanges", "/x/publish", &message);
    }

    /// Takes the messages of `q` up to the one with the body `last`, and returns each as its body
    /// and its number of hops.
    fn receive_until(self, last: &str) -> Vec<String> {
        let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
        let mut received = Vec::new();
        loop {
            let message = eventually(&format!("{last} reaches {}", self.vhost), TIMEOUT, || {
                self.send("POST", "queues", "/q/get", &get).get(0).cloned()
            });
            let hops = message["properties"]["headers"]["x-received-from"].as_array();
            let body = message["payload"].as_str().unwrap();
            received.push(format!("{body}:{}", hops.map_or(0, Vec::len)));
            if body == last {
                return received;
            }
        }
    }
}

fn named(cluster_name: &str) -> Options {
    Options::default().set("LEVERET_CLUSTER_NAME", cluster_name)
}

#[test]
fn bindings_propagate_and_the_link_cleans_up() {
    let Some(broker) = Broker::own(&named("site")) else { return };
    let (up, down) = (Site::new(&broker, "up"), Site::new(&broker, "%2F"));
    down.bind("early");
    down.follow(up, json!({"expires": 600_000, "message-ttl": 300_000}));
    let mut client = Client::connect(&broker);
    let exclusive = client.declare_exclusive(1);
    let (exchange, routing_key) = ("x".into(), "exclusive".into());
    let queue = exclusive.as_str().into();
    client.call(1, queue::Bind { queue, exchange, routing_key, ..Default::default() });
    up.expect_keys(&["early", "exclusive"]);

    let [queue] = &up.resources("queues")[..] else { panic!("one queue") };
    assert_eq!(queue["name"], "federation: x -> site:/:x");
    let expected = json!({
        "x-expires": 600_000, "x-message-ttl": 300_000,
        "x-internal-purpose": "federation", "x-queue-type": "classic",
    });
    assert_eq!(queue["arguments"], expected);
    let [exchange] = &up.resources("exchanges")[..] else { panic!("one exchange") };
    assert_eq!(exchange["type"], "x-federation-upstream");
    let expected = json!({
        "x-max-hops": 1, "x-downstream-name": "site", "x-downstream-vhost": "/",
        "x-internal-purpose": "federation",
    });
    assert_eq!(exchange["arguments"], expected);

    client.consume(1, &exclusive, "c", true);
    up.publish("exclusive", "one");
    assert_eq!(client.next_message(1).text(), "one");
    client.close();
    up.expect_keys(&["early"]);

    down.send("DELETE", "policies", "/federate", &Value::Null);
    eventually("the link deletes its resources", TIMEOUT, || {
        (up.resources("queues").is_empty() && up.resources("exchanges").is_empty()).then_some(())
    });
}

#[test]
fn ring_delivers_each_message_once_everywhere() {
    let Some(broker) = Broker::own(&named("site")) else { return };
    let ring = ["a", "b", "c"].map(|vhost| Site::new(&broker, vhost));
    for (at, site) in ring.iter().enumerate() {
        site.follow(ring[(at + 2) % 3], json!({"max-hops": 9}));
        site.bind("k");
    }
    ring.iter().for_each(|site| site.expect_keys(&["k", "k"]));
    ring[0].publish("k", "first");
    for (hops, site) in ring.iter().enumerate() {
        assert_eq!(site.receive_until("first"), [format!("first:{hops}")]);
    }
    // A copy of the first message that went round again would precede this one.
    ring[2].publish("k", "second");
    assert_eq!(ring[0].receive_until("second"), ["second:1"]);

    ring.iter().for_each(|site| site.unbind("k"));
    ring.iter().for_each(|site| site.expect_keys(&[]));
}

#[test]
fn message_stops_at_the_hop_limit_although_its_route_is_cached() {
    let Some(broker) = Broker::own(&named("site")) else { return };
    let [a, b, c] = ["a", "%2F", "c"].map(|vhost| Site::new(&broker, vhost));
    b.follow(a, json!({}));
    c.follow(b, json!({}));
    c.bind("only-c");
    [b, c].iter().for_each(|site| site.bind("k"));
    b.expect_keys(&["k", "only-c"]);
    a.expect_keys(&["k"]);
    a.publish("k", "far");
    assert_eq!(b.receive_until("far"), ["far:1"]);
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::new("x", "k", "near"));
    assert_eq!(c.receive_until("near"), ["near:1"]);
}

#[test]
fn restarted_downstream_receives_what_was_published_meanwhile() {
    let Some(upstream) = Broker::own(&named("up")) else { return };
    let folder = Folder::new("federation");
    let downstream = folder.broker(named("down")).unwrap();
    let (up, down) = (Site::new(&upstream, "v"), Site::new(&downstream, "v"));
    down.bind("kept");
    down.send("PUT", "queues", "/transient", &json!({"durable": false}));
    down.send("POST", "bindings", "/e/x/q/transient", &json!({"routing_key": "stale"}));
    down.follow(up, json!({}));
    up.expect_keys(&["kept", "stale"]);
    downstream.kill();
    up.publish("kept", "meanwhile");

    let downstream = folder.broker(named("down")).unwrap();
    assert_eq!(
        Site { broker: &downstream, vhost: "v" }.receive_until("meanwhile"),
        ["meanwhile:1"]
    );
    up.expect_keys(&["kept"]);
}

#[test]
fn downstream_keeps_its_queue_when_its_default_name_changes() {
    let Some(upstream) = Broker::own(&Options::default()) else { return };
    let folder = Folder::new("federation-renamed");
    let node = |name: &str| Options { node_name: Some(name.into()), ..Options::default() };
    let downstream = folder.broker(node("rabbit@old")).unwrap();
    let (up, down) = (Site::new(&upstream, "v"), Site::new(&downstream, "v"));
    down.bind("k");
    down.follow(up, json!({}));
    up.expect_keys(&["k"]);
    downstream.kill();
    up.publish("k", "meanwhile");

    let downstream = folder.broker(node("rabbit@new")).unwrap();
    let down = Site { broker: &downstream, vhost: "v" };
    assert_eq!(down.receive_until("meanwhile"), ["meanwhile:1"]);
    down.follow(up, json!({"prefetch-count": 5}));
    up.publish("k", "later");
    assert_eq!(down.receive_until("later").pop().unwrap(), "later:1");
    let [queue] = &up.resources("queues")[..] else { panic!("one queue") };
    assert_eq!(queue["name"], "federation: x -> rabbit@old");
}

#[test]
fn message_whose_headers_fill_a_frame_passes_a_link() {
    let Some(broker) = Broker::own(&named("site")) else { return };
    let (up, down) = (Site::new(&broker, "up"), Site::new(&broker, "down"));
    down.bind("k");
    down.follow(up, json!({}));
    up.expect_keys(&["k"]);
    let message = json!({
        "properties": {"headers": {"padding": "x".repeat(131_000)}},
        "routing_key": "k", "payload": "large", "payload_encoding": "string",
    });
    up.send("POST", "exchanges", "/x/publish", &message);
    up.publish("k", "next");
    assert_eq!(down.receive_until("next"), ["large:1", "next:1"]);
}

#[test]
fn changed_queue_arguments_keep_the_waiting_messages() {
    let Some(broker) = Broker::own(&named("site")) else { return };
    let (up, down) = (Site::new(&broker, "up"), Site::new(&broker, "down"));
    down.bind("k");
    down.follow(up, json!({}));
    up.expect_keys(&["k"]);
    let has_consumers = |n| (up.list("consumers", "").len() == n).then_some(());
    eventually("the link consumes", TIMEOUT, || has_consumers(1));
    down.follow(Site { vhost: "missing", ..up }, json!({}));
    eventually("the link is down", TIMEOUT, || has_consumers(0));
    up.publish("k", "waiting");

    down.follow(up, json!({"message-ttl": 600_000}));
    assert_eq!(down.receive_until("waiting"), ["waiting:1"]);
    eventually("the queue is replaced", TIMEOUT, || match &up.resources("queues")[..] {
        [queue] if queue["name"] == "federation: x -> site:down:x" => {
            (queue["arguments"]["x-message-ttl"] == 600_000).then_some(())
        }
        _ => None,
    });
    up.publish("k", "later");
    assert_eq!(down.receive_until("later"), ["later:1"]);
}

#[test]
fn deleted_upstream_queue_is_declared_again() {
    let Some(broker) = Broker::own(&named("site")) else { return };
    let (up, down) = (Site::new(&broker, "up"), Site::new(&broker, "down"));
    down.bind("k");
    down.follow(up, json!({}));
    up.expect_keys(&["k"]);
    up.send("DELETE", "queues", "/federation: x -%3E site:down:x", &Value::Null);
    eventually("the link consumes again", TIMEOUT, || up.list("consumers", "").pop());
    up.expect_keys(&["k"]);
    up.publish("k", "after");
    assert_eq!(down.receive_until("after"), ["after:1"]);
}

#[test]
fn downstreams_with_the_same_default_name_get_a_queue_each() {
    let Some(upstream) = Broker::own(&Options::default()) else { return };
    let other = Broker::with(&Options::default());
    let third = Broker::with(&Options::default());
    let up = Site::new(&upstream, "v");
    let downstreams = [Site::new(&other, "v"), Site::new(&third, "v")];
    downstreams.iter().for_each(|down| down.bind("k"));
    downstreams.iter().for_each(|down| down.follow(up, json!({})));
    up.expect_keys(&["k", "k"]);
    up.publish("k", "first");
    up.publish("k", "second");
    for down in downstreams {
        assert_eq!(down.receive_until("second"), ["first:1", "second:1"]);
    }
    let names: Vec<_> = up.resources("queues").into_iter().map(|it| it["name"].clone()).collect();
    assert!(names.contains(&json!("federation: x -> leveret@localhost")), "{names:?}");
}

#[test]
fn second_downstream_with_a_chosen_name_fails_and_takes_nothing() {
    let Some(upstream) = Broker::own(&named("up")) else { return };
    let brokers = [Broker::with(&named("twin")), Broker::with(&named("twin"))];
    let up = Site::new(&upstream, "v");
    let [first, second] = brokers.each_ref().map(|broker| Site::new(broker, "v"));
    first.bind("k");
    first.follow(up, json!({}));
    eventually("the link consumes", TIMEOUT, || up.list("consumers", "").pop());
    second.bind("other");
    second.follow(up, json!({}));
    eventually("the second link fails", TIMEOUT, || {
        let link = second.list("federation-links", "").pop()?;
        link["error"].as_str()?.contains("set_cluster_name").then_some(())
    });
    up.expect_keys(&["k"]);
    up.publish("k", "one");
    up.publish("k", "two");
    assert_eq!(first.receive_until("two"), ["one:1", "two:1"]);
}
