//! Tests that the limit on retained MQTT messages does not depend on the memory.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use leveret_tests::TIMEOUT;

use super::SMALL_LIMIT;
use super::nodes::Nodes;

const N_TOPICS: usize = 1_200;
const PAYLOAD_BYTES: usize = 100_000;

/// Returns a retained PUBLISH with QoS 0 or 1.
fn publish(topic: usize, qos: u8) -> Vec<u8> {
    let mut rest = format!("\0\x08cam/{topic:04}").into_bytes();
    rest.extend([0, 1].repeat(qos.into()));
    rest.extend(format!("{topic:04}").repeat(PAYLOAD_BYTES / 4).bytes());
    let length = [rest.len() as u8 | 128, (rest.len() >> 7) as u8 | 128, (rest.len() >> 14) as u8];
    [&[0x31 | qos << 1][..], &length, &rest].concat()
}

fn expect(socket: &mut TcpStream, packet: &[u8]) {
    let mut received = vec![0; packet.len()];
    socket.read_exact(&mut received).unwrap();
    assert!(received == packet, "a packet begins with {:?}", &received[..4]);
}

#[test]
fn retained_messages_of_half_the_memory_are_stored_and_delivered() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut socket = TcpStream::connect(nodes.first().mqtt).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(b"\x10\x0f\0\x04MQTT\x04\x02\0\0\0\x03cam").unwrap();
    expect(&mut socket, b"\x20\x02\0\0");
    nodes.beside_bystanders(|| {
        for topic in 0..N_TOPICS {
            // An acknowledgement waits for an fsync, and covers the earlier messages.
            let is_acknowledged = topic % 50 == 49;
            socket.write_all(&publish(topic, is_acknowledged.into())).unwrap();
            if is_acknowledged {
                expect(&mut socket, b"\x40\x02\0\x01");
            }
        }
        socket.write_all(b"\x82\x0a\0\x02\0\x05cam/#\0").unwrap();
        expect(&mut socket, b"\x90\x03\0\x02\0");
        for topic in 0..N_TOPICS {
            expect(&mut socket, &publish(topic, 0));
        }
    });
}

#[test]
fn subscribers_that_do_not_read_share_the_budget_for_retained_messages() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let connect = || {
        let mut socket = TcpStream::connect(nodes.first().mqtt).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.write_all(b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0").unwrap();
        expect(&mut socket, b"\x20\x02\0\0");
        socket
    };
    let small = |topic| {
        [&b"\x31\x80\x08\0\x08"[..], format!("cam/{topic:04}").as_bytes(), &[0; 1014]].concat()
    };
    let messages = Vec::from_iter((0..300).flat_map(small));
    let mut publisher = connect();
    publisher.write_all(&[&messages[..], &publish(300, 1)].concat()).unwrap();
    expect(&mut publisher, b"\x40\x02\0\x01");
    let mut subscribers = Vec::from_iter((0..1000).map(|_| connect()));
    nodes.beside_bystanders(|| {
        for socket in &mut subscribers {
            socket.write_all(b"\x82\x0a\0\x02\0\x05cam/#\0").unwrap();
        }
        for socket in &mut subscribers {
            expect(socket, b"\x90\x03\0\x02\0");
            expect(socket, &messages);
        }
    });
}
