//! The HTTP request that opens a WebSocket, and its response.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tracing::{debug, warn};

use super::{Framing, WebSocket};
use crate::net::connection_log;
use crate::net::connection_task::{Peer, Transport};
use crate::net::handshake_memory::HandshakeCharge;

/// The time for the whole request to arrive, after which the connection is closed.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest request, which leaves room for a site's cookies. A longer one gets status 431.
pub(super) const REQUEST_BYTES_MAX: usize = 32 * 1024;

/// The most header lines; more get status 431.
const HEADERS_MAX: usize = 100;

// spec: RFC 6455, 1.3
const ACCEPT_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The requirements of a protocol on its WebSocket.
#[derive(Clone, Copy)]
pub(crate) struct Subprotocols {
    /// The names that it accepts, the preferred one first.
    pub(crate) names: &'static [&'static str],
    /// Whether a client that offers none of them is refused.
    pub(crate) is_required: bool,
    pub(crate) framing: Framing,
}

/// The WebSocket settings of a listener.
pub(crate) struct Endpoint {
    pub(crate) subprotocols: Subprotocols,
    pub(crate) path: String,
    /// The origins whose pages may connect; empty allows all.
    pub(crate) origins: Vec<String>,
    /// Whether, in place of all origins, only those and the request's own host are allowed.
    pub(crate) checks_host: bool,
    pub(crate) frame_max: Option<u64>,
    /// The value of `Strict-Transport-Security`; empty sends none.
    pub(crate) hsts_policy: String,
}

/// The facts of an upgrade request that concern the protocol.
#[derive(Default)]
pub(crate) struct Upgrade {
    /// The user and password of an `Authorization: Basic` header.
    pub(crate) credentials: Option<(String, Vec<u8>)>,
}

/// The reason why a connection did not become a WebSocket.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpgradeError {
    #[error("the connection closed without sending data")]
    HealthCheck,
    #[error("the request did not arrive in time")]
    TimedOut,
    #[error("{reason}")]
    Refused { status: &'static str, reason: &'static str },
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl UpgradeError {
    /// Logs the failure of a client.
    pub(crate) fn log(&self, peer: &Peer) {
        let _entered = connection_log::span(peer).entered();
        match self {
            Self::HealthCheck => debug!(client = %peer.remote, "{self}"),
            error => warn!(client = %peer.remote, %error, "WebSocket upgrade failed"),
        }
    }
}

impl Endpoint {
    /// Reads the client's request, of which `input` has arrived, and answers it.
    pub(crate) async fn accept(
        &self,
        mut stream: Box<dyn Transport>,
        input: Vec<u8>,
    ) -> Result<(WebSocket, Upgrade), UpgradeError> {
        let exchange = async {
            let judged =
                read_request(&mut stream, input).await.and_then(|request| self.judge(&request));
            match &judged {
                Ok((response, _)) => stream.write_all(response.as_bytes()).await?,
                Err(UpgradeError::Refused { status, reason }) => {
                    stream.write_all(refusal(status, reason).as_bytes()).await?;
                    stream.shutdown().await?;
                }
                Err(_) => {}
            }
            let (_, upgrade) = judged?;
            stream.flush().await?;
            Ok::<_, UpgradeError>(upgrade)
        };
        let timed = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let upgrade = timed.map_err(|_| UpgradeError::TimedOut)??;
        Ok((WebSocket::new(stream, self.subprotocols.framing, self.frame_max), upgrade))
    }

    /// Returns the response to a complete request that may open a WebSocket.
    fn judge(&self, bytes: &[u8]) -> Result<(String, Upgrade), UpgradeError> {
        let mut room = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut room);
        match request.parse(bytes) {
            Ok(httparse::Status::Complete(len)) if len == bytes.len() => {}
            Ok(_) => return refuse(BAD_REQUEST, "data was sent before the upgrade's response"),
            Err(httparse::Error::TooManyHeaders) => return refuse(TOO_LARGE, "too many headers"),
            Err(_) => return refuse(BAD_REQUEST, NOT_HTTP),
        }
        let headers = Headers(request.headers);
        let path = request.path.and_then(|target| target.split('?').next());
        if path.map(without_final_slash) != Some(without_final_slash(&self.path)) {
            return refuse("404 Not Found", "the path is not the listener's ws_path");
        }
        let is_upgrade = request.method == Some("GET")
            && headers.has_token("upgrade", "websocket")
            && headers.has_token("connection", "upgrade")
            && headers.has_token("sec-websocket-version", "13");
        if !is_upgrade {
            return refuse("426 Upgrade Required", "expected an upgrade to WebSocket version 13");
        }
        let is_key = |key: &&[u8]| STANDARD.decode(key).is_ok_and(|nonce| nonce.len() == 16);
        let Some(key) = headers.values("sec-websocket-key").find(is_key) else {
            return refuse(BAD_REQUEST, "Sec-WebSocket-Key is missing or invalid");
        };
        // Only browsers send an origin, and only they can be trusted to tell the truth.
        let host = headers.values("host").next();
        if !headers.values("origin").all(|origin| self.allows(origin, host)) {
            return refuse("403 Forbidden", "the origin is not among the listener's allow_origins");
        }
        let Subprotocols { names, is_required, .. } = self.subprotocols;
        let chosen = match names.iter().find(|it| headers.has_token("sec-websocket-protocol", it)) {
            Some(name) => format!("Sec-WebSocket-Protocol: {name}\r\n"),
            None if is_required => {
                return refuse(BAD_REQUEST, "no supported subprotocol is offered");
            }
            None => String::new(),
        };
        let hsts = match &*self.hsts_policy {
            "" => String::new(),
            policy => format!("Strict-Transport-Security: {policy}\r\n"),
        };
        let proof = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, ACCEPT_SUFFIX.as_bytes()].concat());
        let response = format!(
            "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Accept: {}\r\n{chosen}{hsts}\r\n",
            STANDARD.encode(proof)
        );
        Ok((response, Upgrade { credentials: headers.values("authorization").find_map(basic) }))
    }

    fn allows(&self, origin: &[u8], host: Option<&[u8]>) -> bool {
        let matches = |allowed: &String| {
            allowed == "*" || allowed.trim_end_matches('/').as_bytes().eq_ignore_ascii_case(origin)
        };
        let authority =
            origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
        let is_own = authority.zip(host).is_some_and(|(own, host)| own.eq_ignore_ascii_case(host));
        let needs_no_entry = if self.checks_host { is_own } else { self.origins.is_empty() };
        needs_no_entry || self.origins.iter().any(matches)
    }
}

const BAD_REQUEST: &str = "400 Bad Request";
const TOO_LARGE: &str = "431 Request Header Fields Too Large";
const NOT_HTTP: &str = "this port expects an HTTP request for a WebSocket";

// rabbitmq: a final slash makes no difference, in a request or in `ws_path`
fn without_final_slash(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}

fn refuse<T>(status: &'static str, reason: &'static str) -> Result<T, UpgradeError> {
    Err(UpgradeError::Refused { status, reason })
}

fn refusal(status: &str, reason: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nSec-WebSocket-Version: 13\r\n\
         Content-Type: text/plain\r\nContent-Length: {}\r\n\r\n{reason}\n",
        reason.len() + 1
    )
}

/// Reads until `request` has an empty line.
async fn read_request(
    stream: &mut Box<dyn Transport>,
    mut request: Vec<u8>,
) -> Result<Vec<u8>, UpgradeError> {
    let mut charge = HandshakeCharge::default();
    let mut unsearched = 0;
    let mut buffer = [0; 1024];
    loop {
        if request.first().is_some_and(|first| !first.is_ascii_uppercase()) {
            return refuse(BAD_REQUEST, NOT_HTTP);
        }
        if request.len() > REQUEST_BYTES_MAX {
            return refuse(TOO_LARGE, "the request is too long");
        }
        let is_empty_line = |bytes: &[u8]| matches!(bytes, b"\n\r\n" | [_, b'\n', b'\n']);
        if request[unsearched..].windows(3).any(is_empty_line) {
            return Ok(request);
        }
        charge.grow_to(request.len())?;
        let n = match stream.read(&mut buffer).await {
            Ok(0) | Err(_) if request.is_empty() => return Err(UpgradeError::HealthCheck),
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            read => read?,
        };
        unsearched = request.len().saturating_sub(2);
        request.extend_from_slice(&buffer[..n]);
    }
}

/// Decodes the value of an `Authorization` header with the scheme `Basic`.
fn basic(value: &[u8]) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = str::from_utf8(value).ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let pair = STANDARD.decode(encoded.trim()).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some((str::from_utf8(&pair[..colon]).ok()?.to_owned(), pair[colon + 1..].to_vec()))
}

struct Headers<'a>(&'a [httparse::Header<'a>]);

impl<'a> Headers<'a> {
    fn values(&self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        let named = self.0.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
        named.map(|header| header.value.trim_ascii())
    }

    /// Returns whether a comma-separated list has an item.
    fn has_token(&self, name: &'a str, token: &str) -> bool {
        let mut items = self.values(name).flat_map(|value| value.split(|byte| *byte == b','));
        items.any(|item| item.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
    }
}
