//! A mock HTTP server for the broker's outgoing requests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use serde_json::Value;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

/// A request received by the mock server.
#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    /// The request line and headers, in lower case.
    pub head: String,
    /// The JSON body, or `Null` if there is none.
    pub body: Value,
    /// The body as text.
    pub text: String,
}

/// Serves on a free port until the test process exits. `respond` returns the status and body for
/// each request.
///
/// # Panics
/// If no port can be bound.
pub fn web_server(
    respond: impl FnMut(&ReceivedRequest) -> (u16, String) + Send + 'static,
) -> SocketAddr {
    web_server_with(None, respond)
}

/// Like [`web_server`], over TLS if `tls` is given.
///
/// # Panics
/// If no port can be bound.
pub fn web_server_with(
    tls: Option<Arc<ServerConfig>>,
    mut respond: impl FnMut(&ReceivedRequest) -> (u16, String) + Send + 'static,
) -> SocketAddr {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap_or_else(|error| panic!("{error}"));
    let address = socket.local_addr().unwrap_or_else(|error| panic!("{error}"));
    std::thread::spawn(move || {
        for stream in socket.incoming().flatten() {
            // Some tests kill the broker during a request.
            let _ = match tls.clone().map(ServerConnection::new) {
                None => serve(stream, &mut respond),
                Some(Ok(session)) => serve(StreamOwned::new(session, stream), &mut respond),
                Some(Err(error)) => panic!("{error}"),
            };
        }
    });
    address
}

fn serve(
    mut stream: impl Read + Write,
    respond: &mut impl FnMut(&ReceivedRequest) -> (u16, String),
) -> std::io::Result<()> {
    let asked = read(&mut stream)?;
    let (status, body) = respond(&asked);
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 {status} Mock\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )?;
    stream.flush()
}

fn read(stream: &mut impl Read) -> std::io::Result<ReceivedRequest> {
    let mut bytes = Vec::new();
    let mut byte = [0];
    while !bytes.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        bytes.extend(byte);
    }
    let head = String::from_utf8_lossy(&bytes).to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.and_then(|length| length.parse().ok()).unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let text = String::from_utf8_lossy(&body).into_owned();
    Ok(ReceivedRequest { text, body: serde_json::from_slice(&body).unwrap_or(Value::Null), head })
}
