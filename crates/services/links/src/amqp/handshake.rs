//! Runs the handshake of `leveret-client` on a link's stream, and words its errors.

use std::future::poll_fn;
use std::task::Poll;

use leveret_client::handshake::{
    self, Agreed, Handshake, HandshakeError, Login, Mechanisms, Step, negotiate,
};
use leveret_codec::Table;
use leveret_model::link;

use super::control::closed;
use super::wire::{FRAME_BYTES_MAX, Wire};
use super::{Publishing, Reading, short, violation};
use crate::LinkError;
use crate::endpoint::Endpoint;
use crate::error::printable;

/// Logs in and opens the vhost. The caller limits the time.
pub(super) async fn run(
    wire: &mut Wire,
    endpoint: &Endpoint,
    name: &str,
    publishing: Publishing,
) -> Result<Agreed, LinkError> {
    let login = login(endpoint, client_properties(name, publishing))?;
    let mut handshake = Handshake::start(login, &mut wire.output);
    poll_fn(|cx| {
        loop {
            let step = handshake.step();
            let Some((frame, output)) = wire.next_frame().map_err(|error| at(step, error))? else {
                break;
            };
            match handshake.on_frame(frame, output) {
                Ok(None) => {}
                Ok(Some(agreed)) => return Poll::Ready(Ok(agreed)),
                Err(error) => {
                    // The output may hold a `close-ok`.
                    let _ = wire.poll_write(cx);
                    return Poll::Ready(Err(explain(step, &error)));
                }
            }
        }
        if wire.poll_io(cx, Reading::On).map_err(|error| at(handshake.step(), error))? {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

pub(super) fn client_properties(name: &str, publishing: Publishing) -> Table {
    let extensions = ["exchange_exchange_bindings", link::CAPABILITY]
        .into_iter()
        .chain(publishing.ignores_cc.then_some(link::IGNORE_CC))
        .chain(publishing.retries.then_some(link::RETRIES));
    handshake::client_properties(&printable(name), extensions)
}

fn login(endpoint: &Endpoint, properties: Table) -> Result<Login<'_>, LinkError> {
    let (user, password) = endpoint.login();
    let options = endpoint.options();
    let mechanisms = match endpoint.mechanisms() {
        // The local broker's mechanisms follow from the contract of `Host::connect`.
        &[only] if endpoint.is_local() => Mechanisms::Fixed(only),
        wanted => Mechanisms::FirstOffered(wanted),
    };
    Ok(Login {
        user,
        password,
        vhost: short(endpoint.vhost())?,
        mechanisms,
        properties,
        channel_max: options.channel_max,
        frame_max: negotiate(options.frame_max, FRAME_BYTES_MAX),
        heartbeat_seconds: (!endpoint.is_local()).then_some(options.heartbeat_seconds),
    })
}

fn explain(step: Step, error: &HandshakeError) -> LinkError {
    match error {
        HandshakeError::Closed { code, text } => at(step, closed("connection", *code, text)),
        HandshakeError::UnexpectedFrame => at(step, violation(error)),
        HandshakeError::Expected(_) => violation(error),
        HandshakeError::NoMechanism(offered) => {
            let offered = printable(offered);
            LinkError::new(format!("login failed: auth_mechanism matches none of '{offered}'"))
        }
        HandshakeError::FrameTooSmall(_) => LinkError::new(error.to_string()),
    }
}

/// Adds the likely cause to the error that has come in place of a step's method.
fn at(step: Step, error: LinkError) -> LinkError {
    match step {
        Step::Start if error.reply_code().is_none() => {
            error.context("no AMQP 0-9-1 greeting (check the port and the scheme)")
        }
        Step::Tune => error.context("login failed"),
        Step::Start | Step::OpenOk => error,
    }
}
