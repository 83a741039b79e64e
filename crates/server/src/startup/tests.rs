//! Tests in-process brokers over loopback sockets.

mod sections;

use super::*;
use crate::config::Config;
use leveret_engine::auth::{Credentials, LoginProtocol, LoginRequest};
use std::net::SocketAddr;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A temporary directory that is removed on drop.
struct Dir(PathBuf);

impl Dir {
    fn new(name: &str) -> Self {
        Self(std::env::temp_dir().join(format!("leveret-server-{}-{name}", std::process::id())))
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn config(dir: &Dir) -> Config {
    let any = || vec!["127.0.0.1:0".to_owned()];
    let mut config = Config { data_dir: dir.0.clone(), ..Config::default() };
    config.node_name = "rabbit@test".to_owned();
    config.amqp.listen = any();
    config.management.listen = any();
    config.prometheus.listen = any();
    config
}

/// Sends a raw HTTP request and returns the whole response.
async fn http_request(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    let read = stream.read_to_string(&mut response);
    tokio::time::timeout(TIMEOUT, read).await.unwrap().unwrap();
    response
}

fn get(path: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\nConnection: close\r\n\r\n"
    )
}

/// Sends the AMQP protocol header and reads the start of the broker's first frame.
async fn start_handshake(address: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"AMQP\x00\x00\x09\x01").await.unwrap();
    let mut head = [0; 7];
    let read = stream.read_exact(&mut head);
    tokio::time::timeout(TIMEOUT, read).await.unwrap().unwrap();
    assert_eq!(head[0], 1, "connection.start is a method frame");
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_serves_all_listeners_and_shuts_down() {
    let dir = Dir::new("ports");
    let server = Server::start(config(&dir)).await.unwrap();
    let info = server.info();
    let address = |protocol| info.address(protocol).unwrap();
    let client = start_handshake(address(Protocol::Amqp)).await;
    let overview = http_request(address(Protocol::Http), &get("/api/overview")).await;
    assert!(overview.starts_with("HTTP/1.1 200 OK\r\n"), "{overview}");
    assert!(overview.contains("\"node\":\"rabbit@test\""), "{overview}");
    let metrics = http_request(address(Protocol::Prometheus), &get("/metrics")).await;
    assert!(metrics.contains("\nrabbitmq_connections 1\n"), "{metrics}");
    drop(client);
    assert_eq!(server.shutdown().await, 0);
    assert!(TcpStream::connect(address(Protocol::Amqp)).await.is_err());
    assert!(TcpStream::connect(address(Protocol::Http)).await.is_err());
    // The directory lock has been released.
    Server::start(config(&dir)).await.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_broker_on_the_same_directory_is_refused() {
    let dir = Dir::new("lock");
    let server = Server::start(config(&dir)).await.unwrap();
    let refused = Server::start(config(&dir)).await.err().unwrap().to_string();
    assert!(refused.contains("in use by another leveret"), "{refused}");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_error_names_the_key() {
    let dir = Dir::new("wrong");
    let mut bad = config(&dir);
    bad.management.listen = vec!["nonsense".to_owned()];
    let error = Server::start(bad).await.err().unwrap().to_string();
    assert!(error.starts_with("management.listen: `nonsense` is not an address"), "{error}");
    let mut bad = config(&dir);
    bad.amqp.tls_listen = vec!["127.0.0.1:0".to_owned()];
    let error = Server::start(bad).await.err().unwrap().to_string();
    assert_eq!(error, "tls.certfile is not set");
}

#[tokio::test(flavor = "multi_thread")]
async fn ipv6_wildcard_accepts_both_families() {
    let dir = Dir::new("ipv6");
    if tokio::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_err() {
        // Skip the test on a machine without IPv6.
        return;
    }
    let mut both = config(&dir);
    both.amqp.listen = vec!["[::]:0".to_owned()];
    let server = Server::start(both).await.unwrap();
    let port = server.info().address(Protocol::Amqp).unwrap().port();
    for address in [
        SocketAddr::from((Ipv6Addr::LOCALHOST, port)),
        SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
    ] {
        start_handshake(address).await;
    }
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn alarm_is_active_from_startup() {
    let dir = Dir::new("alarm");
    let mut config = config(&dir);
    config.resources.disk_free_limit.0 = u64::MAX;
    let server = Server::start(config).await.unwrap();
    let http = server.info().address(Protocol::Http).unwrap();
    let response = http_request(http, &get("/api/health/checks/alarms")).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    assert!(response.contains("\"resource\":\"disk\""), "{response}");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_admits_stored_users_directly_unless_a_chain_is_configured() {
    let key_server = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    for (has_chain, has_tokens) in [(false, false), (false, true), (true, false), (true, true)] {
        let dir = Dir::new("log-in");
        let mut config = config(&dir);
        if has_chain {
            config.auth.backends = vec!["oauth2".to_owned()];
        }
        if has_tokens {
            config.auth.oauth2.resource_server_id = "rabbitmq".to_owned();
            config.auth.oauth2.jwks_url = format!("http://{}/", key_server.local_addr().unwrap());
        }
        let server = Server::start(config).await.unwrap();
        let (protocol, proof) = (LoginProtocol::Amqp, Credentials::Password(b"guest"));
        let login = LoginRequest { protocol, user: "guest", proof, address: "::1", loopback: true };
        assert_eq!(server.node().log_in(&login, server.clock.now()).is_ok(), !has_chain);
        server.shutdown().await;
    }
}
