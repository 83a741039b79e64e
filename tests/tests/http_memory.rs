//! Tests that HTTP requests take bounded memory, whatever their patterns, bodies and results.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::net::SocketAddr;

use leveret_tests::{Broker, Management, Options};
use serde_json::{Value, json};

const GUEST: &str = "guest:guest";

/// Just under the default `management.max_body_size`.
const BODY_BYTES: usize = 19_900_000;

/// Returns `{"KEY":[ITEM,ITEM,...]}` with `BODY_BYTES` of items.
fn largest_body(key: &str, item: impl Fn(usize) -> String) -> String {
    let mut body = format!(r#"{{"{key}":[{}"#, item(0));
    for n in 1.. {
        if body.len() >= BODY_BYTES {
            break;
        }
        body.push(',');
        body.push_str(&item(n));
    }
    body + "]}"
}

fn queue(n: usize) -> String {
    let arguments = r#"{"x-max-length":1000}"#;
    format!(
        r#"{{"name":"q{n}","vhost":"/","durable":true,"auto_delete":false,"arguments":{arguments}}}"#
    )
}

#[test]
fn large_patterns_are_refused_before_they_are_compiled() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let api = Management(broker.management());
    let overview = api.get("/api/overview");
    let mut listeners = overview["listeners"].as_array().unwrap().iter();
    let port = &listeners.find(|it| it["protocol"] == "http/prometheus").unwrap()["port"];
    let metrics = Management(SocketAddr::new(api.0.ip(), port.as_u64().unwrap() as u16));
    let memory = broker.memory().unwrap();
    for part in [r"(?=\w{15})", r"(?=\pL{19})", "(?=.{900})"] {
        let pattern = part.repeat(300);
        let escaped: String = pattern.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let policy = json!({"pattern": pattern, "definition": {"max-length": 1}}).to_string();
        for (api, verb, path, body) in [
            (metrics, "GET", format!("/metrics/detailed?queue={escaped}&queue={escaped}"), ""),
            (api, "GET", format!("/api/queues?page=1&use_regex=true&name={escaped}"), ""),
            (api, "PUT", "/api/policies/%2F/p".to_owned(), &policy),
        ] {
            assert_eq!(api.request_slowly(GUEST, verb, &path, body).0, 400, "{verb} {part}");
        }
    }
    memory.check_peak("large patterns", 32);
}

#[test]
fn dense_bodies_are_refused_before_they_are_parsed() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let api = Management(broker.management());
    let user = r#"{"password":"pw","tags":"management"}"#;
    assert_eq!(api.request("PUT", "/api/users/viewer", user).0, 201);
    let body = largest_body("queues", |_| "[0]".to_owned());
    let memory = broker.memory().unwrap();
    assert_eq!(api.request_slowly("viewer:pw", "POST", "/api/definitions", &body).0, 401);
    memory.check_peak("an unauthorised body", 16);
    // Together, these bodies are 480 MB.
    std::thread::scope(|scope| {
        for (verb, path) in [("POST", "/api/definitions"), ("PUT", "/api/queues/%2F/q")].repeat(12)
        {
            let body = &body;
            scope.spawn(move || {
                let (status, _) = api.request_slowly(GUEST, verb, path, body);
                assert!(matches!(status, 400 | 503), "{path}: {status}");
            });
        }
    });
    memory.check_peak("24 dense bodies at once", 300);
}

#[test]
fn large_file_is_imported_and_listed_in_little_memory() {
    const QUEUES: usize = 10_000;
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let api = Management(broker.management());
    let file = largest_body("queues", |n| queue(n % QUEUES));
    let memory = broker.memory().unwrap();
    assert_eq!(api.request_slowly(GUEST, "POST", "/api/definitions", &file), (204, Value::Null));
    memory.check_peak("an import of 20 MB", 150);
    for (path, list) in [
        ("/api/queues", ""),
        ("/api/queues?sort=memory&lengths_age=20&lengths_incr=5", ""),
        ("/api/bindings", ""),
        ("/api/definitions", "/queues"),
    ] {
        let memory = broker.memory().unwrap();
        let (_, response) = api.request_slowly(GUEST, "GET", path, "");
        assert_eq!(response.pointer(list).and_then(Value::as_array).unwrap().len(), QUEUES);
        memory.check_peak(path, 24);
    }
}
