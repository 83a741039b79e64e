//! A proxy that makes a broker treat links like any other client, as RabbitMQ does.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use crate::broker::Broker;

const CAPABILITY: &[u8] = b"leveret_link";

/// Returns a URI of `broker` through which the capability of links does not arrive. The proxy
/// serves until the test process exits.
///
/// # Panics
/// If no port can be bound.
#[must_use]
pub fn uri_without_links(broker: &Broker) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, target) = (listener.local_addr().unwrap(), broker.amqp());
    thread::spawn(move || listener.incoming().flatten().try_for_each(|it| join(it, target)));
    format!("amqp://guest:guest@{address}")
}

fn join(client: TcpStream, target: SocketAddr) -> std::io::Result<()> {
    let server = TcpStream::connect(target)?;
    for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        thread::spawn(move || copy(from, to));
    }
    Ok(())
}

/// Relies on `connection.start-ok` arriving in one read.
fn copy(mut from: TcpStream, mut to: TcpStream) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(n @ 1..) = from.read(&mut buffer) {
        if let Some(at) = buffer[..n].windows(CAPABILITY.len()).position(|it| it == CAPABILITY) {
            buffer[at] = b'_';
        }
        if to.write_all(&buffer[..n]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}
