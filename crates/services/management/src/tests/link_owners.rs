//! Tests the owners of shovel and federation parameters on every path that writes or reads them.

use super::{add_user, expect, permit};
use crate::testing::Fake;
use axum::http::StatusCode;
use leveret_model::parameter::owner::Owner;
use serde_json::{Value, json};
use std::sync::Arc;

const PATH: &str = "/api/parameters/shovel/%2F/s";

fn shovel(uri: &str) -> Value {
    json!({"src-uri": uri, "src-queue": "a", "dest-uri": "amqp://there", "dest-queue": "b"})
}

fn definitions(value: &Value) -> Value {
    json!({"parameters": [{"component": "shovel", "vhost": "/", "name": "s", "value": value}]})
}

fn owner(fake: &Arc<Fake>) -> Option<Owner> {
    let state = fake.state();
    state.read(|topology| {
        let vhost = topology.vhost("/").unwrap();
        assert!(vhost.parameter("shovel", "s").unwrap().get("leveret-owner").is_none());
        vhost.ownership("shovel", "s").map(|it| it.owner.clone())
    })
}

#[tokio::test]
async fn owner_is_the_caller_and_is_neither_supplied_nor_shown() {
    let fake = Fake::new();
    let mut forged = shovel("amqp://");
    forged["leveret-owner"] = json!({"kind": "operator"});
    expect(&fake, "PUT", PATH, Some(json!({"value": forged})), 201).await;
    assert_eq!(owner(&fake), Some(Owner::User("guest".into())));
    assert_eq!(fake.get(PATH).await["value"], shovel("amqp://"));
    for path in ["/api/parameters", "/api/definitions", "/api/definitions/%2F"] {
        let shown = fake.get(path).await.to_string();
        assert!(shown.contains("src-queue") && !shown.contains("leveret-owner"), "{shown}");
    }
    forged["src-queue"] = json!("c");
    expect(&fake, "POST", "/api/definitions?links=stopped", Some(definitions(&forged)), 204).await;
    assert_eq!(owner(&fake), None);
}

#[tokio::test]
async fn import_starts_a_stopped_link_only_if_it_changes_it() {
    let fake = Fake::new();
    let file = definitions(&shovel("amqp://"));
    expect(&fake, "POST", "/api/definitions?links=stopped", Some(file.clone()), 204).await;
    expect(&fake, "POST", "/api/definitions", Some(file.clone()), 204).await;
    fake.state().import_definitions(file.to_string().as_bytes()).await.unwrap();
    assert_eq!(owner(&fake), None);
    expect(&fake, "PUT", PATH, Some(json!({"value": shovel("amqp://")})), 204).await;
    fake.state().import_definitions(file.to_string().as_bytes()).await.unwrap();
    assert_eq!(owner(&fake), Some(Owner::User("guest".into())));
    let changed = definitions(&shovel("amqp://other")).to_string();
    fake.state().import_definitions(changed.as_bytes()).await.unwrap();
    assert_eq!(owner(&fake), Some(Owner::Operator));
}

#[tokio::test]
async fn local_uri_must_name_a_vhost_of_the_caller() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/vhosts/private", None, 201).await;
    add_user(&fake, "maker", "policymaker").await;
    permit(&fake, "maker", ".*").await;
    for (uri, status) in [
        ("amqp:///private", StatusCode::BAD_REQUEST),
        ("amqp:///missing", StatusCode::BAD_REQUEST),
        ("amqp://there/private", StatusCode::CREATED),
        ("amqp://", StatusCode::NO_CONTENT),
    ] {
        let body = Some(json!({"value": shovel(uri)}));
        assert_eq!(fake.call_as("maker:pw", "PUT", PATH, body).await.status, status, "{uri}");
    }
}

#[tokio::test]
async fn validation_errors_quote_no_password() {
    let fake = Fake::new();
    let body = Some(json!({"value": {"src_uri": "amqp://me:secret@there"}}));
    let reason = expect(&fake, "PUT", PATH, body, 400).await["reason"].to_string();
    assert!(reason.contains("amqp://there") && !reason.contains("secret"), "{reason}");
}
