//! Tests the PROXY protocol behind a real HAProxy, and with headers that the test writes itself.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_tests::codec::REFUSAL;
use leveret_tests::{
    Broker, Client, Folder, Login, Management, Options, TIMEOUT, eventually, free_address,
};
use serde_json::Value;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// An HAProxy process. Dropping it kills the process.
struct HaProxy(Child);

impl HaProxy {
    /// Starts HAProxy with one listener for each route: its `bind` options, its server and the
    /// server's options. Listener `n` reports its clients as `192.0.2.n`, counting from 1.
    fn start<const N: usize>(
        folder: &Folder,
        routes: [(&str, SocketAddr, &str); N],
    ) -> (Self, [SocketAddr; N]) {
        let addresses = routes.map(|_| free_address());
        let mut text = "global\n nbthread 1\n maxconn 100\ndefaults\n mode tcp\n \
                        timeout connect 60s\n timeout client 60s\n timeout server 60s\n"
            .to_owned();
        for (n, (address, (bind, server, options))) in (1..).zip(addresses.iter().zip(routes)) {
            text += &format!(
                "listen route{n}\n bind {address} {bind}\n \
                 tcp-request connection set-src ipv4(192.0.2.{n})\n server broker {server} {options}\n"
            );
        }
        let file = folder.path().join("haproxy.cfg");
        fs::write(&file, text).unwrap();
        // Debian's sbin is not on an ordinary user's path.
        let child = ["haproxy", "/usr/sbin/haproxy"].into_iter().find_map(|program| {
            Command::new(program).args(["-db", "-f"]).arg(&file).stdin(Stdio::null()).spawn().ok()
        });
        let mut proxy =
            Self(child.unwrap_or_else(|| panic!("no HAProxy; run `cargo xtask setup`")));
        for address in addresses {
            eventually("HAProxy listens", TIMEOUT, || {
                assert!(proxy.0.try_wait().unwrap().is_none(), "HAProxy has exited");
                TcpStream::connect(address).ok()
            });
        }
        (proxy, addresses)
    }
}

impl Drop for HaProxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn proxied() -> Options {
    Options::default().set("LEVERET_AMQP_PROXY_PROTOCOL", "true")
}

/// Adds a TLS listener with the certificate and key in `both.pem`. Also returns a client's
/// configuration that trusts it.
fn with_tls(options: Options, folder: &Folder) -> (Options, Arc<ClientConfig>) {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let file = folder.path().join("both.pem");
    fs::write(&file, issued.cert.pem() + &issued.signing_key.serialize_pem()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(Arc::new(leveret_tls::ring_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let options = Options { tls: true, ..options };
    (options.set("LEVERET_TLS_CERTFILE", &file).set("LEVERET_TLS_KEYFILE", &file), Arc::new(client))
}

/// Connects and sends a header that names `source`.
pub(crate) fn forwarded(broker: &Broker, source: &str) -> Client {
    let mut client = Client::raw(broker.amqp());
    client.send_bytes(format!("PROXY TCP4 {source} 192.0.2.100 40000 5672\r\n").as_bytes());
    client
}

fn listed(broker: &Broker, host: &str) -> Value {
    eventually("the connection is listed", TIMEOUT, || {
        let connections = Management(broker.management()).get("/api/connections");
        connections.as_array()?.iter().find(|listed| listed["peer_host"] == host).cloned()
    })
}

fn expect_in_log(broker: &Broker, text: &str) {
    eventually(text, TIMEOUT, || broker.log().contains(text).then_some(()));
}

#[test]
fn clients_behind_haproxy_have_their_own_address_and_tls_session() {
    let folder = Folder::new("haproxy");
    let (options, tls) = with_tls(proxied().set("LEVERET_AUTH_LOOPBACK_USERS", ""), &folder);
    let Some(broker) = folder.broker(options) else { return };
    let terminating = format!("ssl crt {}", folder.path().join("both.pem").display());
    let (_proxy, addresses) = HaProxy::start(
        &folder,
        [
            ("", broker.amqp(), "send-proxy"),
            ("", broker.amqp(), "send-proxy-v2 proxy-v2-options crc32c"),
            ("", broker.amqp_tls(), "send-proxy-v2"),
            (&terminating, broker.amqp(), "send-proxy-v2-ssl proxy-v2-options ssl-cipher,crc32c"),
        ],
    );
    for (n, address) in (1..).zip(addresses) {
        let is_tls = n > 2;
        let mut client = match is_tls {
            true => Client::raw_tls(address, Arc::clone(&tls)).unwrap(),
            false => Client::raw(address),
        };
        client.try_log_in(&Login::default()).unwrap();
        let connection = listed(&broker, &format!("192.0.2.{n}"));
        assert_eq!(connection["port"], address.port(), "{connection}");
        assert_eq!(connection["ssl"], is_tls, "{connection}");
        assert_eq!(connection["ssl_protocol"] == "tlsv1.3", is_tls, "{connection}");
        expect_in_log(&broker, &format!("connection open client=192.0.2.{n}:"));
    }
}

#[test]
fn health_checks_of_haproxy_log_no_warning() {
    let folder = Folder::new("haproxy-checks");
    let (options, _) = with_tls(proxied().set("LEVERET_LOG_LEVEL", "debug"), &folder);
    let Some(broker) = folder.broker(options) else { return };
    let routes = [
        ("", broker.amqp(), "send-proxy check inter 100ms"),
        ("", broker.amqp_tls(), "send-proxy-v2 check inter 100ms"),
    ];
    let _proxy = HaProxy::start(&folder, routes);
    let n_checks = || broker.log().matches("closed without sending data").count();
    eventually("several checks have passed", TIMEOUT, || (n_checks() >= 12).then_some(()));
    let log = broker.log();
    assert!(!log.lines().any(|line| line.contains("WARN") && line.contains("client=")), "{log}");
}

#[test]
fn forwarded_address_decides_loopback_users() {
    let Some(broker) = Broker::own(&proxied()) else { return };
    assert_eq!(
        forwarded(&broker, "192.0.2.7").try_log_in(&Login::default()).unwrap_err().code,
        403
    );
    forwarded(&broker, "127.0.0.1").try_log_in(&Login::default()).unwrap();
}

#[test]
fn failed_logins_count_against_the_forwarded_address() {
    let options = proxied().set("LEVERET_AUTH_LOOPBACK_USERS", "");
    let options = options.set("LEVERET_AUTH_LOGIN_FAILURES_MAX", "2");
    let Some(broker) = Broker::own(&options) else { return };
    let wrong = Login { response: b"\0guest\0wrong".to_vec(), ..Login::default() };
    for login in [&wrong, &wrong, &Login::default()] {
        forwarded(&broker, "192.0.2.7").try_log_in(login).unwrap_err();
    }
    forwarded(&broker, "192.0.2.8").try_log_in(&Login::default()).unwrap();
}

#[test]
fn rabbitmq_conf_makes_the_header_mandatory() {
    let folder = Folder::new("proxy-conf");
    let file = folder.path().join("rabbitmq.conf");
    fs::write(&file, "proxy_protocol = true\n").unwrap();
    let Some(broker) = folder.broker(Options::default().set("LEVERET_CONFIG", &file)) else {
        return;
    };
    let mut client = Client::raw(broker.amqp());
    client.send_bytes(&REFUSAL);
    client.expect_silent_end(TIMEOUT);
    expect_in_log(&broker, "does not start with a PROXY protocol header");
}

#[test]
fn proxy_outside_the_trusted_networks_is_closed() {
    let options = proxied().set("LEVERET_AMQP_TRUSTED_PROXIES", "10.0.0.0/8, fd00::/8");
    let Some(broker) = Broker::own(&options) else { return };
    let mut client = Client::raw(broker.amqp());
    // The socket may be closed already.
    let _ = client.try_send_bytes(&[b"PROXY UNKNOWN\r\n", &REFUSAL[..]].concat());
    client.expect_silent_end(TIMEOUT);
    expect_in_log(&broker, "not among the listener's trusted_proxies");
}

#[test]
fn management_listener_opts_in_separately() {
    let folder = Folder::new("haproxy-management");
    let options = Options::default()
        .set("LEVERET_MANAGEMENT_PROXY_PROTOCOL", "true")
        .set("LEVERET_MANAGEMENT_TRUSTED_PROXIES", "127.0.0.1");
    let Some(broker) = folder.broker(options) else { return };
    let (_proxy, [address]) = HaProxy::start(&folder, [("", broker.management(), "send-proxy-v2")]);
    let (status, body) = Management(address).request("PUT", "/api/vhosts/new", "");
    assert_eq!(
        (status, body["reason"].as_str()),
        (401, Some("User can only log in via localhost"))
    );
    expect_in_log(&broker, "192.0.2.1:");
    Client::connect(&broker).close();
}

#[test]
fn failed_http_logins_count_against_the_forwarded_address() {
    let options = Options::default()
        .set("LEVERET_MANAGEMENT_PROXY_PROTOCOL", "true")
        .set("LEVERET_AUTH_LOOPBACK_USERS", "")
        .set("LEVERET_AUTH_LOGIN_FAILURES_MAX", "2");
    let Some(broker) = Broker::own(&options) else { return };
    let is_admitted = |source: &str, credentials: &str| {
        let request = format!(
            "PROXY TCP4 {source} 192.0.2.100 40000 15672\r\nGET /api/whoami HTTP/1.1\r\n\
             host: h\r\nconnection: close\r\nauthorization: Basic {}\r\n\r\n",
            STANDARD.encode(credentials)
        );
        let (mut stream, mut response) =
            (TcpStream::connect(broker.management()).unwrap(), String::new());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        response.starts_with("HTTP/1.1 200")
    };
    assert!(is_admitted("192.0.2.7", "guest:guest"));
    for credentials in ["guest:wrong", "guest:wrong", "guest:guest"] {
        assert!(!is_admitted("192.0.2.7", credentials));
    }
    assert!(is_admitted("192.0.2.8", "guest:guest"));
}
