//! Tests the handshake, calls, heartbeats and time limits of a connection.

use bytes::BytesMut;
use leveret_codec::{FRAME_END, put_heartbeat, put_method};
use leveret_model::parameter::ParameterValue;
use leveret_model::view::LinkKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::control::REQUESTS_IN_FLIGHT_MAX;
use super::wire::{FRAME_BYTES_MAX, OUTPUT_BYTES_MAX};
use super::*;
use crate::Identity;
use crate::error::{TEXT_CHARS_MAX, printable};
use crate::testing::{Harness, Peer, Script, Seen, serve};

const SECOND: Duration = Duration::from_secs(1);

async fn open(host: &dyn Host, uris: &[&str]) -> Result<Connection, LinkError> {
    let uris = ParameterValue::List(uris.iter().map(|&uri| uri.into()).collect());
    Connection::open(host, &Endpoints::parse(&uris)?, "source", "test").await
}

async fn connected(uri: &str) -> (Connection, Peer) {
    let mut harness = Harness::new(LinkKind::DynamicShovel);
    let (host, uris) = (harness.cx.host.clone(), [uri]);
    let (connection, peer) = tokio::join!(open(&*host, &uris), harness.accept());
    (connection.unwrap(), peer)
}

fn wire(connection: &mut Connection) -> &mut Wire {
    let End::Remote(wire) = &mut connection.end else { panic!("the connection has no stream") };
    wire
}

fn check(name: &str) -> Request {
    Request::CheckQueue { name: name.into() }
}

#[tokio::test(start_paused = true)]
async fn local_connection_logs_in_by_its_identity() {
    let (connection, peer) = connected("amqp:///v").await;
    assert_eq!((peer.identity, &*peer.vhost, &*peer.login.0), (Identity::Owner, "v", "EXTERNAL"));
    assert_eq!(peer.change(|script| script.tuned.heartbeat), 0);
    assert_eq!(connection.server_properties().get("cluster_name"), Some(&"there".into()));
    let (_, peer) = connected("amqp://me:secret@").await;
    assert_eq!((peer.identity, &*peer.login.1), (Identity::Login, &b"\0me\0secret"[..]));
}

#[tokio::test]
async fn remote_connection_tries_the_next_uri_and_negotiates() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let uri = format!(
        "amqp://me:secret@{address}/v?auth_mechanism=amqplain&frame_max=8192&channel_max=5000\
         &connection_timeout=600000"
    );
    let broker = async {
        drop(listener.accept().await);
        serve(listener.accept().await.unwrap().0, Script::default()).await
    };
    let (harness, first) = (Harness::new(LinkKind::DynamicShovel), format!("amqp://{address}"));
    let uris = [&*first, &*uri];
    let (connection, peer) = tokio::join!(open(&*harness.cx.host, &uris), broker);
    assert_eq!(connection.unwrap().endpoint().to_string(), format!("amqp://{address}/v"));
    assert_eq!(peer.login.1, b"\x05LOGINS\0\0\0\x02me\x08PASSWORDS\0\0\0\x06secret");
    let tuned = peer.change(|script| script.tuned.clone());
    assert_eq!((tuned.channel_max, tuned.frame_max, tuned.heartbeat), (2047, 8192, 10));
}

#[tokio::test(start_paused = true)]
async fn failed_handshake_is_explained_without_credentials() {
    let mut refusal = BytesMut::new();
    let reply_text = "NOT_ALLOWED - refused for user 'me'\x1b".into();
    let close = connection::Close { reply_code: 530, reply_text, ..Default::default() };
    put_method(&mut refusal, 0, &AMQPClass::Connection(connection::AMQPMethod::Close(close)));
    for (answer, expected) in [
        (&b""[..], "the AMQP handshake timed out after 10s"),
        (b"HTTP/1.1 400 secret\r\n", "no AMQP 0-9-1 greeting"),
        (&refusal, r"530 NOT_ALLOWED - refused for the user\u{1b}"),
    ] {
        let mut harness = Harness::new(LinkKind::DynamicShovel);
        let host = harness.cx.host.clone();
        let (result, _stream) = tokio::join!(open(&*host, &["amqp://me:secret@/v"]), async {
            let (_, mut stream) = harness.accept_stream().await;
            stream.read_u64().await.unwrap();
            stream.write_all(answer).await.unwrap();
            stream
        });
        let error = result.err().unwrap().to_string();
        assert!(error.starts_with("source amqp:///v: ") && error.contains(expected), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_a_long_list_is_shortened() {
    let host = Harness::new(LinkKind::DynamicShovel).cx.host.clone();
    let error = open(&*host, &["amqp://"; FAILURES_SHOWN_MAX + 2]).await.err().unwrap();
    assert_eq!(error.to_string(), "source amqp://: no broker; ".repeat(4) + "and 2 more");
    assert_eq!(printable(&"é".repeat(TEXT_CHARS_MAX + 1)).chars().count(), TEXT_CHARS_MAX);
}

#[tokio::test(start_paused = true)]
async fn connection_survives_a_refused_request() {
    for uri in ["amqp://", "amqp://?channel_max=1"] {
        let (mut connection, mut peer) = connected(uri).await;
        peer.refuse(|request| (*request == check("absent")).then_some(NOT_FOUND));
        assert_eq!(connection.ensure_queue("absent", &Table::new()).await.unwrap().queue, "absent");
        let declare = Request::durable_queue("absent", &Table::new());
        assert_eq!(peer.quiet().await, [check("absent"), declare].map(Seen::Request));
        let error = connection.call(check(&"é".repeat(128))).await.unwrap_err();
        assert!(error.to_string().ends_with("is longer than 255 bytes"), "{error}");
        let requests = ["a", "absent", "b"].map(check);
        assert!(connection.call_all(requests.to_vec()).await.is_err());
        assert_eq!(peer.quiet().await, [check("a"), check("absent")].map(Seen::Request));
        connection.call_all(vec![check("a"); 3 * REQUESTS_IN_FLIGHT_MAX]).await.unwrap();
        connection.open_for_publishing().await.unwrap();
        connection.close().await;
        assert_eq!(peer.quiet().await.len(), 3 * REQUESTS_IN_FLIGHT_MAX + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn unanswered_requests_are_limited_and_time_out() {
    let (mut connection, mut peer) = connected("amqp://").await;
    connection.call(check("a")).await.unwrap();
    peer.change(|script| script.is_answering = false);
    let error = connection.call_all(vec![check("a"); 100]).await.unwrap_err();
    assert_eq!(error.to_string(), "source amqp://: no reply to a request in 30s");
    assert_eq!(peer.quiet().await.len(), 1 + REQUESTS_IN_FLIGHT_MAX);

    let (connection, peer) = connected("amqp://").await;
    peer.change(|script| script.is_answering = false);
    assert!(timeout(CLOSE_TIMEOUT + SECOND, connection.close()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_are_sent_and_a_silent_peer_is_noticed_only_while_reading() {
    let (mut connection, peer) = connected("amqp://").await;
    wire(&mut connection).start_heartbeats(2);
    let suspended = poll_fn(|cx| {
        while connection.poll_step(cx, Reading::Suspended, |_| Ok(())).unwrap() {}
        Poll::<()>::Pending
    });
    assert!(timeout(SECOND * 61 / 2, suspended).await.is_err());
    assert_eq!(peer.change(|script| script.n_heartbeats), 30);
    for _ in 0..10 {
        peer.put(put_heartbeat);
        connection.during(sleep(3 * SECOND)).await.unwrap();
    }
    let error = connection.during(sleep(3 * SECOND)).await.unwrap_err();
    assert_eq!(error.to_string(), "source amqp://: missed heartbeats: no data for 4s");
}

#[tokio::test(start_paused = true)]
async fn frames_and_unsent_output_are_bounded() {
    let (mut connection, peer) = connected("amqp://").await;
    let head = |size: u32| [&[8, 0, 0][..], &size.to_be_bytes()].concat();
    let largest = [head(FRAME_BYTES_MAX), vec![0; FRAME_BYTES_MAX as usize], vec![FRAME_END]];
    peer.put(|out| out.extend_from_slice(&largest.concat()));
    connection.during(sleep(SECOND)).await.unwrap();
    peer.put(|out| out.extend_from_slice(&head(FRAME_BYTES_MAX + 1)));
    let error = connection.during(sleep(SECOND)).await.unwrap_err();
    assert!(error.to_string().contains("frame payload of 4194305 bytes"), "{error}");

    let (mut connection, peer) = connected("amqp://").await;
    peer.change(|script| script.is_reading = false);
    wire(&mut connection).output.resize(OUTPUT_BYTES_MAX + 1, 0);
    let error = connection.during(sleep(SECOND)).await.unwrap_err();
    assert!(error.to_string().ends_with("does not read its connection"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn unsolicited_replies_fail_the_connection() {
    let close_ok = AMQPClass::Connection(connection::AMQPMethod::CloseOk(connection::CloseOk {}));
    let open_ok = AMQPClass::Channel(channel::AMQPMethod::OpenOk(channel::OpenOk {}));
    for (channel, method, expected) in
        [(0, close_ok, "the connection is closed"), (2, open_ok, "a reply without a request")]
    {
        let (mut connection, peer) = connected("amqp://").await;
        peer.send(channel, method);
        let error = connection.during(sleep(SECOND)).await.unwrap_err();
        assert!(error.to_string().ends_with(expected), "{error}");
    }
}

#[test]
fn arguments_that_amqp_cannot_encode_are_rejected() {
    let object = |key: &str, value| ParameterValue::Object(vec![(key.into(), value)]);
    let table = table_of(&object("k", 5.into())).unwrap();
    assert_eq!(table, Table(vec![("k".into(), Value::Long(5))]));
    assert!(table_of(&object(&"k".repeat(256), 5.into())).is_err());
    assert!(table_of(&(0..200).fold(5.into(), |inner, _| object("k", inner))).is_err());
    assert!(table_of(&"text".into()).is_err());
}
