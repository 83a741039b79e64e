//! The client's side of the connection handshake.
// spec: 2.2.4 the connection class

use std::future::poll_fn;
use std::task::Poll;

use leveret_codec::amqp::AMQPClass;
use leveret_codec::amqp::connection::{self, AMQPMethod};
use leveret_codec::{FrameKind, Method, REFUSAL, Table, decode_method, put_method};
use leveret_engine::link;

use super::control::closed;
use super::wire::{FRAME_BYTES_MAX, Wire};
use super::{Publishing, Reading, printable, short, violation};
use crate::LinkError;
use crate::endpoint::{Endpoint, Mechanism};

/// The smallest frame size that AMQP allows.
const FRAME_BYTES_MIN: u32 = 4096;

/// The result of the handshake.
pub(super) struct Agreed {
    pub(super) server_properties: Table,
    pub(super) channel_max: u16,
    pub(super) frame_max: u32,
    pub(super) heartbeat_seconds: u16,
    pub(super) knows_links: bool,
}

/// Logs in and opens the vhost. The caller limits the time.
pub(super) async fn run(
    wire: &mut Wire,
    endpoint: &Endpoint,
    name: &str,
    publishing: Publishing,
) -> Result<Agreed, LinkError> {
    // The header with which a server refuses other versions is also the client's greeting.
    wire.output.extend_from_slice(&REFUSAL);
    let greeting = receive(wire).await.map_err(|error| match error.reply_code() {
        Some(_) => error,
        None => error.context("no AMQP 0-9-1 greeting (check the port and the scheme)"),
    })?;
    let AMQPMethod::Start(start) = greeting else {
        return Err(violation("expected connection.start"));
    };
    send(
        wire,
        AMQPMethod::StartOk(start_ok(&start, endpoint, &client_properties(name, publishing))?),
    );
    let reply = receive(wire).await.map_err(|error| error.context("login failed"))?;
    let AMQPMethod::Tune(tune) = reply else { return Err(violation("expected connection.tune")) };
    let options = endpoint.options();
    let frame_max = match negotiate(options.frame_max, tune.frame_max) {
        0 => FRAME_BYTES_MAX,
        size if size < FRAME_BYTES_MIN => {
            return Err(LinkError::new(format!("frame_max {size} is below {FRAME_BYTES_MIN}")));
        }
        size => size.min(FRAME_BYTES_MAX),
    };
    let channel_max = negotiate(options.channel_max, tune.channel_max);
    let heartbeat =
        if endpoint.is_local() { 0 } else { negotiate(options.heartbeat_seconds, tune.heartbeat) };
    send(wire, AMQPMethod::TuneOk(connection::TuneOk { channel_max, frame_max, heartbeat }));
    send(wire, AMQPMethod::Open(connection::Open { virtual_host: short(endpoint.vhost())? }));
    let mut knows_links = false;
    let AMQPMethod::OpenOk(_) = receive_described(wire, &mut knows_links).await? else {
        return Err(violation("expected connection.open-ok"));
    };
    let server_properties = start.server_properties.into();
    Ok(Agreed {
        server_properties,
        channel_max,
        frame_max,
        heartbeat_seconds: heartbeat,
        knows_links,
    })
}

/// Returns the lower of two limits, where 0 means no preference.
fn negotiate<T: Ord + Default + Copy>(ours: T, theirs: T) -> T {
    if ours.min(theirs) == T::default() { ours.max(theirs) } else { ours.min(theirs) }
}

fn start_ok(
    start: &connection::Start,
    endpoint: &Endpoint,
    properties: &Table,
) -> Result<connection::StartOk, LinkError> {
    let offered = String::from_utf8_lossy(start.mechanisms.as_bytes());
    // The local broker's mechanisms follow from the contract of `Host::connect`.
    let is_offered = |mechanism: &&Mechanism| {
        endpoint.is_local() || offered.split(' ').any(|name| name == mechanism.name())
    };
    let mechanism = endpoint.mechanisms().iter().find(is_offered).ok_or_else(|| {
        let offered = printable(&offered);
        LinkError::new(format!("login failed: auth_mechanism matches none of '{offered}'"))
    })?;
    let (user, password) = endpoint.login();
    let response = match mechanism {
        Mechanism::Plain => format!("\0{user}\0{password}").into_bytes(),
        Mechanism::AmqPlain => {
            Table(vec![("LOGIN".into(), user.into()), ("PASSWORD".into(), password.into())])
                .to_bytes()
        }
        Mechanism::External => Vec::new(),
    };
    Ok(connection::StartOk {
        client_properties: properties.into(),
        mechanism: mechanism.name().into(),
        response: response.into(),
        locale: "en_US".into(),
    })
}

fn client_properties(name: &str, publishing: Publishing) -> Table {
    let capabilities = [
        "authentication_failure_close",
        "basic.nack",
        "connection.blocked",
        "consumer_cancel_notify",
        "exchange_exchange_bindings",
        link::CAPABILITY,
        "publisher_confirms",
    ];
    let mut properties = Table::new();
    properties.insert("product", "leveret");
    properties.insert("version", env!("CARGO_PKG_VERSION"));
    properties.insert("platform", "Rust");
    properties.insert("connection_name", printable(name));
    let capabilities = capabilities
        .into_iter()
        .chain(publishing.ignores_cc.then_some(link::IGNORE_CC))
        .chain(publishing.retries.then_some(link::RETRIES))
        .map(|name| (name.to_owned(), true.into()));
    properties.insert("capabilities", Table(capabilities.collect()));
    properties
}

fn send(wire: &mut Wire, method: AMQPMethod) {
    put_method(&mut wire.output, 0, &AMQPClass::Connection(method));
}

/// Writes the output and returns the broker's next method. A close is an error.
async fn receive(wire: &mut Wire) -> Result<AMQPMethod, LinkError> {
    receive_described(wire, &mut false).await
}

/// Like [`receive`], and notes whether a description precedes the method.
async fn receive_described(
    wire: &mut Wire,
    is_described: &mut bool,
) -> Result<AMQPMethod, LinkError> {
    poll_fn(|cx| {
        while let Some((frame, _)) = wire.next_frame()? {
            *is_described |= frame.kind == FrameKind::DESCRIPTION;
            if matches!(frame.kind, FrameKind::HEARTBEAT | FrameKind::DESCRIPTION) {
                continue;
            }
            let method = (frame.kind == FrameKind::METHOD).then(|| decode_method(frame.payload));
            let Some(Ok(Method::Other(AMQPClass::Connection(method)))) = method else {
                return Poll::Ready(Err(violation("unexpected frame in the handshake")));
            };
            let AMQPMethod::Close(close) = method else { return Poll::Ready(Ok(method)) };
            send(wire, AMQPMethod::CloseOk(connection::CloseOk {}));
            let _ = wire.poll_write(cx);
            return Poll::Ready(Err(closed("connection", close.reply_code, &close.reply_text)));
        }
        if wire.poll_io(cx, Reading::On)? {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}
