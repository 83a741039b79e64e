//! Tests of the node `/management`.

use leveret_amqp10::{MapBuf, put_value};

use super::*;
use crate::limits::{DELETED_DETACH_MS, REQUEST_BYTES_MAX, REQUESTS_MAX};

fn paired(response_credit: u32) -> World {
    let mut world = opened();
    world.attach(&sender(0, Some("/management")));
    world.attach(&receiver(1, "/management"));
    world.put(credit(1, response_credit));
    world
}

impl World {
    /// Sends a request, and returns all answers but flows.
    fn request(&mut self, line: &str, fields: &[(&str, Value<'_>)]) -> String {
        let (mut bytes, (method, path)) = (Vec::new(), line.split_once(' ').unwrap());
        let properties =
            Properties { subject: Some(method), to: Some(path), ..Properties::default() };
        Head { properties, ..Head::default() }.encode(&mut bytes);
        put_value(&mut bytes, |out| {
            out.map(|map| fields.iter().for_each(|(k, v)| map.string_entry(k, *v)))
        });
        self.transfer(Transfer { settled: Some(true), ..transfer(0, 0) }, &bytes);
        self.lines().into_iter().filter(|line| !line.starts_with("credit")).collect()
    }
}

#[test]
fn requests_get_rabbitmqs_statuses() {
    let (mut world, no) = (paired(WIDE), Value::Bool(false));
    for (line, fields, status) in [
        ("PUT /queues/a%20b", &[][..], "201"),
        ("PUT /queues/a%20b", &[("durable", Value::Null)], "200"),
        ("PUT /queues/a%20b", &[("durable", no)], "409"),
        ("PUT /queues/a%20b", &[("other", no)], "400"),
        ("PUT /queues/amq.x", &[], "403"),
        ("PUT /queues/", &[], "400"),
        ("GET /queues/a%20b", &[], "200"),
        ("DELETE /queues/a%20b/messages", &[], "200"),
        ("DELETE /queues/a%20b", &[], "200"),
        ("GET /queues/a%20b", &[], "404"),
        ("DELETE /queues/a%20b/messages", &[], "404"),
        ("PUT /exchanges/x", &[], "204"),
        ("PUT /exchanges/x", &[("type", "topic".into())], "409"),
        ("PUT /exchanges/y", &[("type", "other".into())], "400"),
        ("PUT /exchanges/amq.default", &[], "403"),
        ("DELETE /exchanges/amq.topic", &[], "403"),
        ("POST /bindings", &[("source", "x".into()), ("destination_queue", "none".into())], "400"),
        ("DELETE /exchanges/x", &[], "204"),
        ("GET /other", &[], "400"),
    ] {
        let response = world.request(line, fields);
        assert!(response.starts_with(status), "{line}: {response}");
    }
}

#[test]
fn binding_is_removed_by_its_location() {
    let (mut world, arguments) = (paired(WIDE), MapBuf::new(|map| map.string_entry("a", 1)));
    let ends = [("source", "amq.direct".into()), ("destination_exchange", "amq.topic".into())];
    world.request("POST /bindings", &ends);
    world.request("POST /bindings", &[ends[0], ends[1], ("arguments", arguments.view().into())]);
    let list = |world: &mut World| {
        let text = world.request("GET /bindings?src=amq.direct&dste=amq.topic&key=", &[]);
        Vec::from_iter(text.split('"').filter(|it| it.starts_with("/bindings/")).map(str::to_owned))
    };
    let [plain, with_arguments] = &list(&mut world)[..] else { panic!("not two bindings") };
    for location in [with_arguments, with_arguments] {
        assert_eq!(world.request(&format!("DELETE {location}"), &[]), "204 null");
    }
    assert_eq!(list(&mut world), ["/bindings/src=amq.direct;dste=amq.topic;key=;args="]);
    assert!(plain.ends_with("args="));
}

#[test]
fn unanswered_requests_use_up_the_credit() {
    let mut world = paired(0);
    for _ in 0..REQUESTS_MAX {
        assert_eq!(world.request("DELETE /exchanges/x", &[]), "");
    }
    world.put(credit(1, 1));
    assert_eq!(world.lines(), ["204 null", "credit 1 after 8"]);
    world.request("DELETE /exchanges/x", &[]);
    assert_eq!(world.request("GET /", &[]), "detach amqp:link:transfer-limit-exceeded");
}

#[test]
fn oversized_request_detaches_its_link() {
    let mut world = paired(1);
    for _ in 0..2 {
        world.transfer(
            Transfer { more: true, ..transfer(0, 0) },
            &vec![0; REQUEST_BYTES_MAX / 2 + 1],
        );
    }
    assert_eq!(world.lines(), ["detach amqp:link:message-size-exceeded"]);
}

#[test]
fn missing_permission_refuses_a_link_and_ends_the_session_of_a_request() {
    let mut world = paired(1);
    world
        .node
        .apply(&Command::ClearPermission { vhost: "/".into(), user: "guest".into() })
        .unwrap();
    world.put(sender(2, Some("/exchanges/amq.topic")));
    assert_eq!(world.lines(), ["refusal", "detach amqp:unauthorized-access"]);
    assert_eq!(world.request("PUT /queues/q", &[]), "end amqp:unauthorized-access");
}

#[test]
fn body_may_precede_the_properties() {
    let (mut world, mut bytes) = (paired(1), Vec::new());
    put_value(&mut bytes, |out| out.null());
    let properties =
        Properties { subject: Some("DELETE"), to: Some("/exchanges/x"), ..Properties::default() };
    Head { properties, ..Head::default() }.encode(&mut bytes);
    world.transfer(transfer(0, 0), &bytes);
    assert_eq!(world.lines(), ["0..=0 accepted", "204 null"]);
}

#[test]
fn sender_to_a_deleted_queue_is_detached_after_the_response() {
    let mut world = paired(2);
    world.request("PUT /queues/q", &[]);
    world.attach(&sender(2, Some("/queues/q")));
    let response = world.request("DELETE /queues/q", &[]);
    assert!(response.starts_with("200") && !response.contains("detach"), "{response}");
    world.pass(DELETED_DETACH_MS);
    assert_eq!(world.lines(), ["detach amqp:resource-deleted"]);
}

#[test]
fn queues_and_bindings_are_described_only_with_a_permission() {
    let bindings = "GET /bindings?src=amq.direct&dstq=q&key=";
    let unbind = "DELETE /bindings/src=amq.direct;dstq=q;key=;args=00";
    let refused = "end amqp:unauthorized-access";
    for (line, write, read, expected) in [
        ("GET /queues/q", "^$", "^$", refused),
        ("GET /queues/missing", "^$", "^$", refused),
        ("GET /queues/q", "^q$", "^$", "200"),
        ("GET /queues/q", "^$", "^q$", "200"),
        (bindings, "^q$", "^$", refused),
        (bindings, "^$", ".*", refused),
        (bindings, "^q$", "^amq", "200"),
        (unbind, "^$", "^$", refused),
        (unbind, "^q$", "^amq", "204"),
    ] {
        let mut world = paired(WIDE);
        world.request("PUT /queues/q", &[]);
        world.node.permit("^$", write, read);
        let response = world.request(line, &[]);
        assert!(response.starts_with(expected), "{line} with {write} and {read}: {response}");
    }
}
