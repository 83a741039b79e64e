//! Tests the trust decision, and reading a header from a loopback socket.

use super::*;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

const LINE: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 5672\r\n";

/// A timeout that a test must not reach.
const LONG: Duration = Duration::from_secs(600);

/// Returns the proxy's and the broker's end of a connection on which `sent` has been written.
async fn connection(sent: &[u8]) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut proxy = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    proxy.set_nodelay(true).unwrap();
    proxy.write_all(sent).await.unwrap();
    (proxy, listener.accept().await.unwrap().0)
}

#[test]
fn each_listener_has_its_own_switch_and_networks() {
    let config = watch::Sender::new(Arc::new(Config::default()));
    let listeners = [
        Proxies::Amqp(config.subscribe()),
        Proxies::Management(config.subscribe()),
        Proxies::Never,
    ];
    let admissions = |text: &str, address: &str| {
        config.send_replace(Arc::new(toml::from_str(text).unwrap()));
        listeners.each_ref().map(|proxies| proxies.admission(address.parse().unwrap()))
    };
    use Admission::{Direct, Proxied, Untrusted};
    assert_eq!(admissions("", "10.0.0.1"), [Direct; 3]);
    assert_eq!(admissions("amqp.proxy_protocol = true", "10.0.0.1"), [Proxied, Direct, Direct]);
    let listed = "management = { proxy_protocol = true, trusted_proxies = '10.0.0.0/24' }";
    assert_eq!(admissions(listed, "10.0.0.1"), [Direct, Proxied, Direct]);
    assert_eq!(admissions(listed, "127.0.0.1"), [Direct, Untrusted, Direct]);
}

#[test]
fn only_a_local_proxy_can_forward_a_loopback_address() {
    let client = |proxy: &str, named: &str| {
        let local = "10.0.0.1:5672".parse().unwrap();
        let header = Header { addresses: Some((named.parse().unwrap(), local)), tls: None };
        let proxy = Peer { remote: proxy.parse().unwrap(), local, tls: None };
        forwarded(proxy, header).remote.to_string()
    };
    assert_eq!(client("127.0.0.1:1", "192.0.2.7:2"), "192.0.2.7:2");
    assert_eq!(client("127.0.0.1:1", "[::1]:2"), "[::1]:2");
    assert_eq!(client("10.0.0.9:1", "127.0.0.1:2"), "10.0.0.9:2");
    assert_eq!(client("10.0.0.9:1", "[::1]:2"), "10.0.0.9:2");
}

#[tokio::test]
async fn header_in_single_bytes_leaves_the_following_bytes_unread() {
    let (mut proxy, mut stream) = connection(b"").await;
    let send = async {
        for byte in &LINE[..LINE.len() - 1] {
            proxy.write_all(&[*byte]).await.unwrap();
            tokio::task::yield_now().await;
        }
        proxy.write_all(b"\nAMQP").await.unwrap();
    };
    let (header, ()) = tokio::join!(read(&mut stream, LONG), send);
    assert_eq!(header.unwrap().addresses.unwrap().0.port(), 40000);
    let mut rest = [0; 4];
    stream.read_exact(&mut rest).await.unwrap();
    assert_eq!(&rest, b"AMQP");
}

#[tokio::test]
async fn unfinished_header_times_out() {
    for sent in [&b""[..], &LINE[..20]] {
        let (_proxy, mut stream) = connection(sent).await;
        let result = read(&mut stream, Duration::from_millis(20)).await;
        assert!(matches!(result, Err(ReadError::TimedOut)), "{result:?}");
    }
}

#[tokio::test]
async fn closing_before_or_after_the_header_is_a_health_check() {
    for (sent, is_health_check) in [(&b""[..], true), (LINE, true), (&LINE[..20], false)] {
        let (proxy, mut stream) = connection(sent).await;
        drop(proxy);
        let error = read(&mut stream, LONG).await.unwrap_err();
        assert_eq!(matches!(error, ReadError::HealthCheck), is_health_check, "{error}");
    }
}
