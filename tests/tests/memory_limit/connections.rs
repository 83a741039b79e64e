//! Tests the memory of many connections: before their login, at rest, and after a large message.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::BytesMut;
use leveret_tests::codec::amqp::{AMQPClass, basic};
use leveret_tests::codec::put_method;
use leveret_tests::{Client, Login, Outgoing, TIMEOUT, eventually, free_address, pause, tool_ok};

use super::nodes::Nodes;
use super::wire::Protocol;
use super::{MIB, SMALL_LIMIT, bind_widely};

const STOMP_CONNECT: &[u8] = b"CONNECT\naccept-version:1.2\nhost:/\n\n\0";

/// A CONNECT of MQTT 5 with a clean start, no keep-alive and an empty client id.
const MQTT_CONNECT: &[u8] = b"\x10\x0d\x00\x04MQTT\x05\x02\x00\x00\x00\x00\x00";

#[test]
fn unfinished_stomp_logins_raise_no_alarm() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    leave_unfinished(&nodes, nodes.first().stomp, 3000, &padded(b"CONNECT\nlogin:", 60_000));
}

#[test]
fn unfinished_mqtt_logins_raise_no_alarm() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    leave_unfinished(&nodes, nodes.first().mqtt, 3000, &padded(b"\x10\xe8\xfb\x03", 60_000));
}

#[test]
fn unfinished_websocket_upgrades_raise_no_alarm() {
    let address = free_address();
    let listener = [("LEVERET_WEB_STOMP_LISTEN", address.to_string())];
    let Some(nodes) = Nodes::start_with(1, SMALL_LIMIT, &listener) else { return };
    leave_unfinished(&nodes, address, 5000, &padded(b"GET /ws HTTP/1.1\r\nCookie: ", 30_000));
}

#[test]
fn unfinished_http_heads_raise_no_alarm() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT / 2) else { return };
    let address = nodes.brokers()[0].management();
    leave_unfinished(&nodes, address, 250, &padded(b"GET / HTTP/1.1\r\nCookie: ", 400_000));
}

#[test]
fn decoded_client_properties_raise_no_alarm() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let long = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let voids = long(&[&b"\x01vA"[..], &long(&[b'V'; 3000])].concat());
    let login = [&b"\x05PLAIN"[..], &long(b"\0guest\0guest"), b"\x05en_US"].concat();
    let start_ok = long(&[&[0, 10, 0, 11][..], &voids, &login].concat());
    let input = [&b"AMQP\0\0\x09\x01\x01\0\0"[..], &start_ok, b"\xce"].concat();
    leave_unfinished(&nodes, nodes.first().amqp, 2000, &input);
}

#[test]
fn new_clients_wait_while_connections_fill_the_memory() {
    let Some(nodes) = Nodes::start(1, 64 * MIB) else { return };
    let broker = nodes.brokers()[0];
    let is_full = || broker.log().contains("memory is nearly full; new clients wait");
    let mut sockets = Vec::new();
    while !is_full() {
        assert!(sockets.len() < 7000, "{}", broker.log());
        sockets.extend((0..100).map(|_| open(nodes.first().stomp, STOMP_CONNECT)));
        // A test that ran ahead of the broker would fill the listen backlog, and block in `open`.
        let last = sockets.last().unwrap();
        last.set_nonblocking(true).unwrap();
        eventually("the broker answers, or makes clients wait", TIMEOUT, || {
            (last.peek(&mut [0]).is_ok() || is_full()).then_some(())
        });
    }
    let mut waiting = open(nodes.first().stomp, STOMP_CONNECT);
    drop(sockets);
    read_stomp(&mut waiting, "CONNECTED");
}

#[test]
fn channels_that_poll_many_queues_raise_no_alarm() {
    const N_QUEUES: usize = 1000;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT / 2) else { return };
    bind_widely(&nodes, N_QUEUES);
    let mut client = Client::connect(nodes.brokers()[0]);
    for channel in 2..400 {
        client.open(channel);
        let mut gets = BytesMut::new();
        for n in 0..N_QUEUES {
            let get = basic::Get { queue: format!("q{n}").into(), no_ack: true };
            put_method(&mut gets, channel, &AMQPClass::Basic(basic::AMQPMethod::Get(get)));
        }
        client.send_bytes(&gets);
        for _ in 0..N_QUEUES {
            let answer = client.next_async_method(channel);
            assert!(matches!(answer, AMQPClass::Basic(basic::AMQPMethod::GetEmpty(_))));
        }
    }
    nodes.check_peaks();
    nodes.check_no_alarm();
}

#[test]
fn channels_that_use_many_routing_keys_raise_no_alarm() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let publish = |_| {
        let mut client = Client::connect(nodes.brokers()[0]);
        for channel in 2..2000 {
            client.open(channel);
            for key in 0..50 {
                let message = Outgoing::new("amq.direct", &format!("{key:0>110}"), Vec::new());
                client.publish_later(channel, &message);
            }
            client.flush_publishes();
        }
        client.open(2000);
        client
    };
    let _idle = Vec::from_iter((0..8).map(publish));
    nodes.check_peaks();
    nodes.check_no_alarm();
}

#[test]
fn stomp_connections_keep_no_large_headers() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let head = padded(b"SEND\ndestination:/topic/t\nreceipt:r\nnote:", 60_000);
    let send = [&head[..], b"\n\n\0"].concat();
    let publish = |_| {
        let mut socket = open(nodes.first().stomp, STOMP_CONNECT);
        read_stomp(&mut socket, "CONNECTED");
        socket.write_all(&send).unwrap();
        read_stomp(&mut socket, "RECEIPT");
        socket
    };
    let _idle = Vec::from_iter((0..2000).map(publish));
    nodes.check_no_alarm();
}

#[test]
fn mqtt_connections_keep_no_large_topics() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let publish = |_| {
        let mut socket = connect_mqtt(&nodes);
        assert_eq!(publish_long_topic(&mut socket, &[]), PUBACK);
        socket
    };
    let _idle = Vec::from_iter((0..1500).map(publish));
    nodes.check_no_alarm();
}

#[test]
fn mqtt_topic_aliases_count_as_objects() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let bound = r#"{"value": {"connection-client-bytes": 150000}}"#;
    assert_eq!(nodes.http().request("PUT", "/api/global-parameters/vhost_bounds", bound).0, 201);
    let mut socket = connect_mqtt(&nodes);
    let answers = [1, 1, 2, 2, 3].map(|alias| publish_long_topic(&mut socket, &[0x23, 0, alias]));
    assert_eq!(answers, [PUBACK, PUBACK, PUBACK, PUBACK, DISCONNECT]);
    drop(socket);
    eventually("the log names the bound", TIMEOUT, || {
        nodes.brokers()[0].log().contains("connection-client-bytes").then_some(())
    });
}

#[test]
fn uploads_that_are_closed_for_stalling_keep_no_input() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut frames = BytesMut::new();
    let publish = basic::AMQPMethod::Publish(basic::Publish::default());
    put_method(&mut frames, 1, &AMQPClass::Basic(publish));
    let size = 120_000_u64.to_be_bytes();
    let header = [&[2, 0, 1, 0, 0, 0, 14, 0, 60, 0, 0][..], &size, &[0, 0, 0xce]].concat();
    let body = padded(&[&[3, 0, 1][..], &size[4..]].concat(), 100_000);
    let input = [&frames[..], &header, &body].concat();
    let mut clients = Vec::from_iter((0..1800).map(|_| Client::connect(nodes.brokers()[0])));
    clients.iter_mut().for_each(|client| client.send_bytes(&input));
    eventually("most uploads are closed", TIMEOUT, || {
        let node = nodes.http().get("/api/nodes");
        let n_closed = &node[0]["leveret_memory_budget"]["closed_connections"]["upload_stalled"];
        (n_closed.as_u64() >= Some(1100)).then_some(())
    });
    nodes.check_no_alarm();

    // A client that returns still learns the reason.
    let first = &mut clients[0];
    first.send_bytes(&padded(b"", 20_001));
    assert_eq!(first.closed().code, 506);
    first.expect_end();
}

#[test]
fn amqp10_client_that_is_closed_within_a_frame_learns_the_reason() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut publisher = Protocol::Amqp10.connect(nodes.first(), "amq.fanout");
    let bytes = publisher.encode(&[vec![0; 20_000]]);
    let await_input = |what, is_held: bool| {
        eventually(what, TIMEOUT, || {
            let held = &nodes.http().get("/api/nodes")[0]["leveret_memory_budget"]["uploads_bytes"];
            ((held.as_u64() > Some(0)) == is_held).then_some(())
        });
    };
    publisher.write(&bytes[..10_000]).unwrap();
    await_input("the broker holds the start of the frame", true);
    tool_ok("ctl", &nodes.brokers()[0].data_dir(), &["close_all_connections", "maintenance"]);
    await_input("the broker drops it", false);
    publisher.write(&bytes[10_000..]).unwrap();
    let reason = publisher.await_confirms().unwrap_err();
    assert!(reason.contains("maintenance"), "{reason}");
}

#[test]
fn slow_uploads_of_small_messages_delay_no_prompt_one() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let send = padded(b"SEND\ndestination:/exchange/amq.fanout\n\n", 3000);
    let mut sockets = publish_beside_slow_uploads(&nodes, 800, &send, "/", 10_000);
    sockets.iter_mut().for_each(|it| it.write_all(b"\0DISCONNECT\nreceipt:r\n\n\0").unwrap());
    sockets.iter_mut().for_each(|socket| read_stomp(socket, "RECEIPT"));
    nodes.check_no_alarm();
}

#[test]
fn slow_uploads_of_large_messages_delay_no_other_vhost() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let send = padded(b"SEND\ndestination:/exchange/amq.fanout\ncontent-length:120000\n\n", 30_000);
    nodes.beside_bystanders(|| {
        publish_beside_slow_uploads(&nodes, 2000, &send, "other", 1_000_000);
    });
    nodes.check_no_alarm();
}

/// Has `n` STOMP clients send `start` and then a trickle, until a message of `size` bytes to
/// `vhost` is confirmed. Returns their sockets.
fn publish_beside_slow_uploads(
    nodes: &Nodes,
    n: usize,
    start: &[u8],
    vhost: &'static str,
    size: usize,
) -> Vec<TcpStream> {
    let mut sockets = Vec::from_iter((0..n).map(|_| open(nodes.first().stomp, STOMP_CONNECT)));
    sockets.iter_mut().for_each(|socket| read_stomp(socket, "CONNECTED"));
    sockets.iter_mut().for_each(|socket| socket.write_all(start).unwrap());
    let mut trickle = || {
        sockets.iter_mut().for_each(|socket| socket.write_all(&[b'x'; 50]).unwrap());
        pause(Duration::from_millis(200));
    };
    (0..20).for_each(|_| trickle());

    let mut client = Client::login(nodes.first().amqp, &Login { vhost, ..Login::default() });
    client.open(1);
    client.confirms(1);
    let message = Outgoing::new("amq.fanout", "", vec![0; size]);
    let publisher = std::thread::spawn(move || client.publish_confirmed(1, &message));
    while !publisher.is_finished() {
        trickle();
    }
    publisher.join().unwrap();
    sockets
}

/// Opens `n` sockets, then sends `input` on each, and waits until the broker has closed the last.
fn leave_unfinished(nodes: &Nodes, address: SocketAddr, n: usize, input: &[u8]) {
    let mut sockets = Vec::from_iter((0..n).map(|_| open(address, b"")));
    for socket in &mut sockets {
        // The broker may close it halfway.
        let _ = socket.write_all(input);
    }
    Client::connect(nodes.brokers()[0]).close();
    let _ = sockets[n - 1].read_to_end(&mut Vec::new());
    nodes.check_peaks();
    nodes.check_no_alarm();
}

fn padded(start: &[u8], n_further: usize) -> Vec<u8> {
    [start, &vec![b'x'; n_further]].concat()
}

fn open(address: SocketAddr, input: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(input).unwrap();
    socket
}

fn read_stomp(socket: &mut TcpStream, command: &str) {
    let mut frame = Vec::new();
    while !frame.contains(&0) {
        let mut piece = [0; 512];
        let n = socket.read(&mut piece).unwrap();
        assert_ne!(n, 0);
        frame.extend_from_slice(&piece[..n]);
    }
    let frame = String::from_utf8_lossy(&frame);
    assert!(frame.trim_start().starts_with(command), "{frame}");
}

const CONNACK: u8 = 0x20;
const PUBACK: u8 = 0x40;
const DISCONNECT: u8 = 0xe0;

fn connect_mqtt(nodes: &Nodes) -> TcpStream {
    let mut socket = open(nodes.first().mqtt, MQTT_CONNECT);
    assert_eq!(read_mqtt(&mut socket), CONNACK);
    socket
}

/// Publishes to a topic of 60 kB with QoS 1, and returns the type of the answer.
fn publish_long_topic(socket: &mut TcpStream, properties: &[u8]) -> u8 {
    let topic = padded(&60_000_u16.to_be_bytes(), 60_000);
    let rest = [&topic[..], &[0, 1, properties.len() as u8], properties].concat();
    let len = rest.len();
    let head = [0x32, len as u8 | 0x80, (len >> 7) as u8 | 0x80, (len >> 14) as u8];
    socket.write_all(&[&head[..], &rest].concat()).unwrap();
    read_mqtt(socket)
}

/// Returns the type of the next packet, and discards a rest below 128 bytes.
fn read_mqtt(socket: &mut TcpStream) -> u8 {
    let mut head = [0; 2];
    socket.read_exact(&mut head).unwrap();
    if head[1] < 0x80 {
        socket.read_exact(&mut vec![0; head[1].into()]).unwrap();
    }
    head[0]
}
