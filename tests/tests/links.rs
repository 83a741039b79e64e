//! Tests how shovels and federation links are run: their owners' permissions, links that are stored
//! stopped, static shovels, and their placement in a cluster.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_codec::PropertiesWriter;
use leveret_tests::node::{Node, cluster, cluster_with};
use leveret_tests::{
    Broker, Client, FieldTable, Folder, Management, Options, Outgoing, TIMEOUT, eventually, tool_ok,
};
use rustix::process::Signal;
use serde_json::{Value, json};

const GUEST: &str = "guest:guest";
const SHOVEL: &str = "/api/parameters/shovel/%2F/s";

/// Returns a shovel from the queue `from` to the queue `to`.
fn shovel(uri: &str) -> Value {
    json!({"src-uri": uri, "src-queue": "from", "dest-uri": uri, "dest-queue": "to", "reconnect-delay": 0.1})
}

#[track_caller]
fn send(broker: &Broker, user: &str, verb: &str, path: &str, body: &Value) {
    let (status, answer) =
        Management(broker.management()).send_as(user, verb, path, &body.to_string());
    assert!(status < 300, "{verb} {path}: {status} {answer}");
}

fn ctl(broker: &Broker, arguments: &[&str]) {
    tool_ok("ctl", &broker.data_dir(), arguments);
}

/// Waits until the status of the only shovel contains `text`, and returns the status.
#[track_caller]
fn wait_for_status(broker: &Broker, text: &str) -> Value {
    eventually(text, TIMEOUT, || {
        let status = Management(broker.management()).get("/api/shovels")[0].clone();
        status.to_string().contains(text).then_some(status)
    })
}

#[track_caller]
fn wait_for_counts(client: &mut Client, queue: &str, counts: (u32, u32)) {
    let what = format!("{queue} has {counts:?} messages and consumers");
    eventually(&what, TIMEOUT, || (client.counts(1, queue) == counts).then_some(()));
}

/// Connects, and declares both queues.
fn connect(broker: &Broker) -> Client {
    let mut client = Client::connect(broker);
    client.confirms(1);
    for queue in ["from", "to"] {
        client.declare_durable(1, queue, FieldTable::default());
    }
    client
}

fn publish(client: &mut Client) {
    client.publish_confirmed(1, &Outgoing::new("", "from", "x"));
}

fn add_policymaker(broker: &Broker) {
    ctl(broker, &["add_user", "ann", "pw"]);
    ctl(broker, &["set_user_tags", "ann", "policymaker"]);
    ctl(broker, &["set_permissions", "ann", ".*", ".*", ".*"]);
}

#[test]
fn local_uri_has_the_current_permissions_of_its_owner() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect(&broker);
    add_policymaker(&broker);
    send(&broker, "ann:pw", "PUT", SHOVEL, &json!({"value": shovel("amqp://")}));
    publish(&mut client);
    wait_for_counts(&mut client, "to", (1, 0));

    ctl(&broker, &["set_permissions", "ann", ".*", ".*", "^$"]);
    wait_for_status(&broker, "ACCESS_REFUSED");
    publish(&mut client);
    ctl(&broker, &["delete_user", "ann"]);
    wait_for_status(&broker, "user 'ann', who defined this link, no longer exists");
    assert_eq!(client.counts(1, "from"), (1, 0));

    add_policymaker(&broker);
    wait_for_counts(&mut client, "to", (2, 0));
}

#[test]
fn foreign_user_id_passes_only_for_an_impersonator() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect(&broker);
    add_policymaker(&broker);
    let properties = PropertiesWriter { user_id: Some(b"guest"), ..PropertiesWriter::default() };
    client.publish_confirmed(1, &Outgoing::new("", "from", "x").with(&properties));
    send(&broker, "ann:pw", "PUT", SHOVEL, &json!({"value": shovel("amqp://")}));
    wait_for_status(&broker, "user_id");
    assert_eq!(client.counts(1, "to"), (0, 0));
    ctl(&broker, &["set_user_tags", "ann", "policymaker", "impersonator"]);
    wait_for_counts(&mut client, "to", (1, 0));
}

#[test]
fn local_uri_with_credentials_logs_in_and_is_logged_once_without_them() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect(&broker);
    publish(&mut client);
    send(&broker, GUEST, "PUT", SHOVEL, &json!({"value": shovel("amqp://bob:hunter2@")}));
    eventually("it has retried", TIMEOUT, || {
        (wait_for_status(&broker, "ACCESS_REFUSED")["failures"].as_u64()? >= 3).then_some(())
    });
    ctl(&broker, &["add_user", "bob", "hunter2"]);
    ctl(&broker, &["set_permissions", "bob", ".*", ".*", ".*"]);
    wait_for_counts(&mut client, "to", (1, 0));
    let log = broker.log();
    assert_eq!(log.matches("Login was refused").count(), 1, "{log}");
    assert!(!log.contains("hunter2"), "{log}");
}

#[test]
fn link_without_an_owner_stays_stopped_until_it_is_started() {
    let folder = Folder::new("links-stopped");
    let entry =
        json!({"component": "shovel", "vhost": "/", "name": "s", "value": shovel("amqp://")});
    let (definitions, file) =
        (json!({"parameters": [entry]}), folder.path().join("definitions.json"));
    std::fs::write(&file, definitions.to_string()).unwrap();
    let Some(broker) = folder.open() else { return };
    // This stores the value as 0.1.0 did.
    send(&broker, GUEST, "POST", "/api/definitions?links=stopped", &definitions);
    broker.kill();

    let broker = folder.broker(Options::default().set("LEVERET_DEFINITIONS_LOAD", &file)).unwrap();
    let mut client = connect(&broker);
    publish(&mut client);
    let command = "leveret ctl start_shovel -p / s";
    wait_for_status(&broker, command);
    eventually("the log names the command", TIMEOUT, || {
        broker.log().contains(command).then_some(())
    });
    assert_eq!(client.counts(1, "from"), (1, 0));
    ctl(&broker, &["set_parameter", "shovel", "s", &shovel("amqp://").to_string()]);
    wait_for_counts(&mut client, "to", (1, 0));

    broker.kill();
    let broker = folder.open().unwrap();
    wait_for_counts(&mut connect(&broker), "from", (0, 1));
}

#[test]
fn temporary_shovel_can_be_defined_again_as_soon_as_it_is_gone() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let (mut client, mut value) = (connect(&broker), shovel("amqp://"));
    value["src-delete-after"] = json!("queue-length");
    for round in 1..=5 {
        publish(&mut client);
        send(&broker, GUEST, "PUT", SHOVEL, &json!({"value": value}));
        let is_gone = || Management(broker.management()).request("GET", SHOVEL, "").0 == 404;
        eventually("the shovel deletes itself", TIMEOUT, || is_gone().then_some(()));
        assert_eq!(client.counts(1, "to"), (round, 0));
    }
}

#[test]
fn static_shovel_declares_follows_a_reload_and_pauses_for_maintenance() {
    let folder = Folder::new("links-static");
    let file = folder.path().join("advanced.config");
    let write = |to: &str| {
        let text = format!(
            r#"[{{rabbitmq_shovel, [{{shovels, [{{tap, [
                {{source, [{{uris, ["amqp://"]}}, {{queue, <<"from">>}}]}},
                {{destination, [{{uris, ["amqp://"]}},
                    {{declarations, [{{'queue.declare', [{{queue, <<"{to}">>}}, durable]}}]}},
                    {{publish_fields, [{{exchange, <<>>}}, {{routing_key, <<"{to}">>}}]}}]}},
                {{reconnect_delay, 0.1}}]}}]}}]}}]."#
        );
        std::fs::write(&file, text).unwrap();
    };
    write("to");
    let Some(broker) = folder.broker(Options::default().set("LEVERET_CONFIG", &file)) else {
        return;
    };
    assert_eq!(wait_for_status(&broker, "NOT_FOUND")["type"], "static");
    let mut client = connect(&broker);
    publish(&mut client);
    wait_for_counts(&mut client, "to", (1, 0));

    write("other");
    broker.signal(Signal::HUP);
    wait_for_status(&broker, "other");
    client.close();
    ctl(&broker, &["drain"]);
    wait_for_status(&broker, "maintenance mode");
    ctl(&broker, &["revive"]);
    let mut client = connect(&broker);
    wait_for_counts(&mut client, "from", (0, 1));
    publish(&mut client);
    wait_for_counts(&mut client, "other", (1, 0));
}

/// Waits until exactly one node other than `gone` runs the shovel, and returns its index.
#[track_caller]
fn wait_for_runner(nodes: &[Node], gone: Option<usize>) -> usize {
    let asked = usize::from(gone == Some(0));
    eventually("one node runs the shovel", TIMEOUT, || {
        let (_, all) = nodes[asked].http().request("GET", "/api/shovels", "");
        let running: Vec<_> =
            all.as_array()?.iter().filter(|it| it["state"] == "running").collect();
        let [only] = running[..] else { return None };
        nodes.iter().position(|node| only["node"] == node.name()).filter(|at| Some(*at) != gone)
    })
}

#[test]
fn shovel_runs_on_one_node_and_moves_when_that_node_fails() {
    let (Some(mut nodes), Some(remote)) = (cluster(), Broker::own(&Options::default())) else {
        return;
    };
    let mut client = connect(&remote);
    let value = shovel(&format!("amqp://guest:guest@{}", remote.amqp()));
    send(nodes[0].broker(), GUEST, "PUT", SHOVEL, &json!({"value": value}));
    let first = wait_for_runner(&nodes, None);
    wait_for_counts(&mut client, "from", (0, 1));

    nodes[first].kill();
    let second = wait_for_runner(&nodes, Some(first));
    publish(&mut client);
    wait_for_counts(&mut client, "to", (1, 0));
    nodes[first].start().unwrap();
    assert_eq!(wait_for_runner(&nodes, Some(second)), first);
    wait_for_counts(&mut client, "from", (0, 1));

    // The other two may have moved the shovel by then, so its node must let go.
    let others =
        || nodes.iter().enumerate().filter(|(at, _)| *at != first).map(|(_, it)| it.broker());
    others().for_each(|broker| broker.signal(Signal::STOP));
    wait_for_counts(&mut client, "from", (0, 0));
    others().for_each(|broker| broker.signal(Signal::CONT));
    wait_for_counts(&mut client, "from", (0, 1));
}

#[test]
fn links_are_stopped_at_feature_level_0() {
    let Some(nodes) = cluster_with(&[("LEVERET_CLUSTER_FEATURE_LEVEL_MAX", "0".to_owned())]) else {
        return;
    };
    send(nodes[0].broker(), GUEST, "PUT", SHOVEL, &json!({"value": shovel("amqp://")}));
    wait_for_status(nodes[0].broker(), "links need feature level 1");
    assert_eq!(nodes[0].http().request("GET", "/api/queues/%2F/from", "").0, 404);
}
