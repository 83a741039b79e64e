//! Tests distributed tracing: the trace context reaches the consumer unchanged, and the broker
//! exports its spans over OTLP.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::{Arc, Mutex};

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::{Broker, Client, Options, Outgoing, TIMEOUT, eventually, web_server};
use serde_json::{Value, json};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

/// Publishes a message with the given trace flags and checks that it is delivered unchanged.
#[track_caller]
fn pass(client: &mut Client, queue: &str, flags: &str) {
    let (context, mut headers) = (format!("00-{TRACE}-{PARENT}-{flags}"), Vec::new());
    TableWriter::new(&mut headers).string("traceparent", &context);
    let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
    client.publish_confirmed(1, &Outgoing::new("", queue, "body").with(&properties));
    let message = client.next_message(1);
    assert_eq!(message.properties().headers().unwrap().as_bytes(), headers);
}

/// Returns a span attribute by name.
fn attribute<'a>(span: &'a Value, name: &str) -> &'a Value {
    let all = span["attributes"].as_array().unwrap();
    let found = all.iter().find(|attribute| attribute["key"] == name);
    found.unwrap_or_else(|| panic!("{name}: {span}"))["value"]
        .as_object()
        .unwrap()
        .values()
        .next()
        .unwrap()
}

#[test]
fn broker_exports_spans_for_sampled_traces() {
    let exported: Arc<Mutex<Vec<Value>>> = Arc::default();
    let sink = Arc::clone(&exported);
    let server = web_server(move |request| {
        assert!(request.head.starts_with("post /v1/traces http/1.1"), "{}", request.head);
        assert!(request.head.contains("\r\napi-key: known\r\n"), "{}", request.head);
        sink.lock().unwrap().push(request.body.clone());
        (200, "{}".to_owned())
    });
    let options = Options::default()
        .set("LEVERET_TRACES_URL", format!("http://{server}/v1/traces"))
        .set("LEVERET_TRACES_HEADER", "api-key: known");
    let Some(broker) = Broker::own(&options) else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare(1, "orders");
    client.consume(1, "orders", "c", true);
    for flags in ["00", "01", "01"] {
        pass(&mut client, "orders", flags);
    }
    let spans: Vec<Value> = eventually("all spans are exported", TIMEOUT, || {
        let exported = exported.lock().unwrap();
        let scopes = exported.iter().map(|body| &body["resourceSpans"][0]["scopeSpans"][0]);
        let all = scopes.flat_map(|scope| scope["spans"].as_array().unwrap());
        let all: Vec<Value> = all.cloned().collect();
        (all.len() >= 4).then_some(all)
    });
    let names: Vec<&Value> = spans.iter().map(|span| &span["name"]).collect();
    let pair = ["publish amq.default", "deliver orders"];
    assert_eq!(names, [pair, pair].concat(), "an unsampled trace must have no spans");
    for span in &spans {
        assert_eq!((&span["traceId"], &span["parentSpanId"]), (&json!(TRACE), &json!(PARENT)));
        assert_eq!(span["spanId"].as_str().unwrap().len(), 16);
        let time = |key: &str| span[key].as_str().unwrap().parse::<u64>().unwrap();
        assert_eq!(time("endTimeUnixNano") - time("startTimeUnixNano"), 1_000_000);
        assert_eq!(attribute(span, "messaging.system"), "rabbitmq");
        assert_eq!(attribute(span, "messaging.rabbitmq.destination.routing_key"), "orders");
        assert_eq!(attribute(span, "messaging.message.body.size"), "4");
    }
    assert_eq!(attribute(&spans[0], "leveret.queues"), "1");
    assert_eq!(attribute(&spans[1], "leveret.redelivered"), false);
    let resource = &exported.lock().unwrap()[0]["resourceSpans"][0]["resource"];
    assert_eq!(attribute(resource, "service.name"), "leveret");
}
