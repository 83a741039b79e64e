//! Tests that extension sections follow a message through the broker's own clients.

use super::{Dir, TIMEOUT, config, http_request};
use crate::admin::internal_client::session::InternalSession;
use crate::startup::{Protocol, Server};
use leveret_engine::User;
use leveret_engine::record::sections::{Section, SectionKind, Sections, SectionsBuf};
use leveret_frontend::Put;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

async fn api(server: &Server, method: &str, path: &str, body: Value) {
    let body = body.to_string();
    let request = format!(
        "{method} /api/{path} HTTP/1.1\r\nHost: x\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    let response = http_request(server.info().address(Protocol::Http).unwrap(), &request).await;
    assert!(response.starts_with("HTTP/1.1 2"), "{response}");
}

async fn session(server: &Server) -> InternalSession {
    let user = Arc::new(User::operator());
    InternalSession::open(&server.node, &server.clock, &user, "/", true).await.unwrap()
}

/// Waits for `n` messages in a queue, and returns their carried sections. They stay in the queue.
async fn sections_in(server: &Server, queue: &str, n: usize) -> Vec<SectionsBuf> {
    let (mut session, mut found) = (session(server).await, Vec::new());
    let collect = async {
        while found.len() < n {
            match session.get(&queue.into(), false).await.unwrap() {
                Some(message) => found.push(message.record().sections().carried().into()),
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, collect).await.unwrap();
    session.close().await;
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn sections_survive_a_shovel_a_move_and_a_restart_but_never_leave_the_process() {
    let dir = Dir::new("sections");
    let server = Server::start(config(&dir)).await.unwrap();
    for name in ["source", "shovelled", "moved", "remote"] {
        api(&server, "PUT", &format!("queues/%2F/{name}"), json!({"durable": true})).await;
    }
    let of = |content: &[u8]| {
        let section = Section { kind: SectionKind::FIRST_CARRIED, version: 1, content };
        SectionsBuf::new(&[section]).unwrap()
    };
    let sent = [of(b"first"), Sections::NONE.into(), of(&[7; 60_000]), Sections::NONE.into()];
    let (queue, mut publisher) =
        (server.node.find_queue("/", "source").unwrap(), session(&server).await);
    for sections in &sent {
        // The properties say that the message is persistent.
        let put =
            Put { queue: queue.id, address: b"\x00\x01k", properties: &[0x10, 0, 2], body: b"b" };
        publisher.put(&put, sections.view());
    }
    publisher.close().await;

    let shovel = |from: &str, uri: &str, to: &str| {
        json!({"value": {
            "src-uri": "amqp://?frame_max=8192", "src-queue": from, "src-delete-after": 4,
            "dest-uri": uri, "dest-queue": to,
        }})
    };
    let local = shovel("source", "amqp://?frame_max=8192", "shovelled");
    api(&server, "PUT", "parameters/shovel/%2F/local", local).await;
    assert_eq!(sections_in(&server, "shovelled", 4).await, sent);
    let job = json!({"vhost": "/", "queue": "shovelled", "to": "moved"});
    api(&server, "POST", "leveret/redrives", job).await;
    assert_eq!(sections_in(&server, "moved", 4).await, sent);

    server.shutdown().await;
    let server = Server::start(config(&dir)).await.unwrap();
    assert_eq!(sections_in(&server, "moved", 4).await, sent);
    let socket = format!("amqp://{}", server.info().address(Protocol::Amqp).unwrap());
    api(&server, "PUT", "parameters/shovel/%2F/remote", shovel("moved", &socket, "remote")).await;
    assert_eq!(sections_in(&server, "remote", 4).await, vec![SectionsBuf::default(); 4]);
    server.shutdown().await;
}
