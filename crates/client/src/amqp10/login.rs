//! The protocol headers and the SASL layer, up to the client's `open` and `begin`.

// spec: 2.2 version negotiation, 5.3 SASL

use std::fmt;

use bytes::BytesMut;
use leveret_amqp10::{Frame, FrameKind, MapBuf, Open, ProtocolHeader, Sasl, SaslInit, SaslOutcome};

use super::window::Windows;
use super::{CHANNEL, Error};
use crate::ReadBuffer;

/// The maximum size of a SASL frame. A larger one fails the login.
const SASL_FRAME_BYTES_MAX: u32 = 8 << 10;

/// A SASL mechanism and its input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Credentials<'a> {
    /// A user name and a password.
    Plain(&'a str, &'a str),
    /// The broker chooses the user.
    Anonymous,
    /// The TLS certificate names the user.
    External,
}

/// The settings of a connection.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The login.
    pub credentials: Credentials<'a>,
    /// The host to reach. RabbitMQ and leveret read `vhost:NAME` as a virtual host.
    pub hostname: &'a str,
    /// The client's identity, which some brokers require to be unique.
    pub container_id: &'a str,
    /// The name that the broker shows for the connection.
    pub connection_name: &'a str,
    /// The longest silence that the peer is asked to keep; `None` allows any.
    pub idle_timeout_ms: Option<u32>,
    /// The largest frame to accept. A larger one fails the session.
    pub frame_bytes_max: u32,
    /// The largest message to accept. A larger one fails the session.
    pub message_bytes_max: usize,
}

/// The peer's next move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    SaslHeader,
    Mechanisms,
    Outcome,
    AmqpHeader,
}

/// A login in progress. `Debug` hides the credentials.
pub(super) struct Login {
    step: Step,
    mechanism: &'static str,
    /// The encoded `sasl-init`.
    init: Vec<u8>,
    /// The encoded header, `open` and `begin`.
    opening: Vec<u8>,
}

impl Login {
    pub(super) fn start(
        settings: &Settings<'_>,
        capability: Option<&str>,
        out: &mut BytesMut,
    ) -> Self {
        out.extend_from_slice(&ProtocolHeader::Sasl.bytes());
        let (mechanism, response) = match settings.credentials {
            Credentials::Plain(user, password) => ("PLAIN", format!("\0{user}\0{password}")),
            Credentials::Anonymous => ("ANONYMOUS", String::new()),
            Credentials::External => ("EXTERNAL", String::new()),
        };
        let mut init = Vec::new();
        let hostname = Some(settings.hostname);
        SaslInit { mechanism, initial_response: Some(response.as_bytes()), hostname }
            .put(&mut init);

        let properties = MapBuf::new(|map| {
            map.entry("product", "leveret");
            map.entry("version", env!("CARGO_PKG_VERSION"));
            map.entry("connection_name", settings.connection_name);
            if let Some(capability) = capability {
                map.symbol("capabilities");
                map.map(|capabilities| capabilities.entry(capability, true));
            }
        });
        let open = Open {
            container_id: settings.container_id,
            hostname,
            max_frame_size: settings.frame_bytes_max,
            idle_time_out: settings.idle_timeout_ms,
            properties: properties.view(),
            ..Open::default()
        };
        let mut opening = ProtocolHeader::Amqp.bytes().to_vec();
        open.put(&mut opening, CHANNEL);
        Windows::begin().put(&mut opening, CHANNEL);
        Self { step: Step::SaslHeader, mechanism, init, opening }
    }

    /// Consumes the peer's part of the login. Returns whether AMQP frames follow.
    pub(super) fn receive(
        &mut self,
        input: &mut ReadBuffer,
        out: &mut BytesMut,
    ) -> Result<bool, Error> {
        if self.step == Step::SaslHeader && take_header(input, ProtocolHeader::Sasl)? {
            self.step = Step::Mechanisms;
        }
        while matches!(self.step, Step::Mechanisms | Step::Outcome)
            && let Some((frame, n_bytes)) = Frame::split(input.unread(), SASL_FRAME_BYTES_MAX)?
        {
            self.on_frame(frame, out)?;
            input.consume(n_bytes);
        }
        Ok(self.step == Step::AmqpHeader && take_header(input, ProtocolHeader::Amqp)?)
    }

    fn on_frame(&mut self, frame: Frame<'_>, out: &mut BytesMut) -> Result<(), Error> {
        if frame.kind != FrameKind::Sasl {
            return Err(Error::Violation("an AMQP frame during the login"));
        }
        let (answer, step) = match (Sasl::decode(frame.body)?, self.step) {
            (Sasl::Mechanisms(offer), Step::Mechanisms) => {
                if !offer.mechanisms.contains(self.mechanism) {
                    let offered = offer.mechanisms.iter().collect::<Vec<_>>().join(" ");
                    return Err(Error::NoMechanism { wanted: self.mechanism, offered });
                }
                (&self.init, Step::Outcome)
            }
            (Sasl::Outcome(SaslOutcome { code: SaslOutcome::OK, .. }), Step::Outcome) => {
                (&self.opening, Step::AmqpHeader)
            }
            (Sasl::Outcome(outcome), _) => return Err(Error::Refused(outcome.code)),
            _ => return Err(Error::Violation("an unexpected SASL frame")),
        };
        out.extend_from_slice(answer);
        self.step = step;
        Ok(())
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.step.fmt(f)
    }
}

/// Consumes a protocol header. Returns false while it is incomplete.
fn take_header(input: &mut ReadBuffer, expected: ProtocolHeader) -> Result<bool, Error> {
    let Some(header) = input.unread().first_chunk() else { return Ok(false) };
    if ProtocolHeader::decode(header) != Some(expected) {
        return Err(Error::WrongProtocol);
    }
    input.consume(expected.bytes().len());
    Ok(true)
}
