//! The connection handshake, from the protocol header to `connection.open-ok`, as a whole or step
//! by step.

use std::net::SocketAddr;
use std::sync::Arc;

use leveret_codec::REFUSAL;
use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::amqp_types::{AMQPValue, FieldTable};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use super::{Client, Closed, arguments};
use crate::call::Call as _;
use crate::stream::Stream;

/// Login and tuning parameters.
#[derive(Clone, Debug)]
pub struct Login {
    /// The SASL mechanism.
    pub mechanism: &'static str,
    /// The SASL response.
    pub response: Vec<u8>,
    /// The vhost.
    pub vhost: &'static str,
    /// Seconds between heartbeats, 0 for none.
    pub heartbeat: u16,
    /// The maximum frame size; 0 accepts the broker's proposal.
    pub frame_max: u32,
    /// The maximum channel count; 0 accepts the broker's proposal.
    pub channel_max: u16,
    /// Whether the client announces support for RabbitMQ's extensions.
    pub capable: bool,
}

impl Default for Login {
    fn default() -> Self {
        Self {
            mechanism: "PLAIN",
            response: b"\0guest\0guest".to_vec(),
            vhost: "/",
            heartbeat: 0,
            frame_max: 0,
            channel_max: 0,
            capable: true,
        }
    }
}

impl Login {
    /// Returns the client properties for `connection.start-ok`.
    #[must_use]
    pub fn client_properties(&self) -> FieldTable {
        let names = [
            "authentication_failure_close",
            "basic.nack",
            "connection.blocked",
            "consumer_cancel_notify",
            "exchange_exchange_bindings",
            "publisher_confirms",
        ];
        let capabilities = names.map(|name| (name, AMQPValue::Boolean(self.capable)));
        arguments([("capabilities", AMQPValue::FieldTable(arguments(capabilities)))])
    }
}

impl Client {
    /// Connects and logs in; no channel is open.
    ///
    /// # Panics
    /// When the broker refuses.
    #[track_caller]
    #[must_use]
    pub fn login(address: SocketAddr, login: &Login) -> Self {
        let mut client = Self::raw(address);
        if let Err(closed) = client.try_log_in(login) {
            panic!("the login was refused: {closed:?}");
        }
        client
    }

    /// Opens a TLS connection without sending any AMQP.
    ///
    /// # Errors
    /// If the TLS handshake fails. With TLS 1.3, a rejected client certificate may only show on a
    /// later read.
    pub fn raw_tls(address: SocketAddr, config: Arc<ClientConfig>) -> std::io::Result<Self> {
        let name = ServerName::try_from("localhost").map_err(std::io::Error::other)?;
        Ok(Self::over(Stream::tls(address, config, name)?))
    }

    /// Performs the handshake on a fresh connection.
    ///
    /// # Errors
    /// If the broker sends `connection.close`.
    ///
    /// # Panics
    /// If the broker closes the socket or sends an unexpected method.
    #[track_caller]
    pub fn try_log_in(&mut self, login: &Login) -> Result<(), Closed> {
        self.greet();
        self.start_ok(login, login.client_properties());
        let tune = self.tune()?;
        self.tune_ok(login, &tune);
        let open = connection::Open { virtual_host: login.vhost.into() };
        self.send_method(0, &open.method());
        match self.next_method(0)? {
            AMQPClass::Connection(connection::AMQPMethod::OpenOk(_)) => Ok(()),
            other => panic!("connection.open was answered with {other:?}"),
        }
    }

    /// Sends the protocol header and waits for `connection.start`.
    ///
    /// # Panics
    /// If the broker sends anything else.
    #[track_caller]
    pub fn greet(&mut self) -> connection::Start {
        self.send_bytes(&REFUSAL);
        match self.next_method(0) {
            Ok(AMQPClass::Connection(connection::AMQPMethod::Start(start))) => {
                self.server_properties = start.server_properties.clone();
                start
            }
            other => panic!("the protocol header was answered with {other:?}"),
        }
    }

    /// Sends `connection.start-ok`.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn start_ok(&mut self, login: &Login, client_properties: FieldTable) {
        let start_ok = connection::StartOk {
            client_properties,
            mechanism: login.mechanism.into(),
            response: login.response.clone().into(),
            locale: "en_US".into(),
        };
        let method = connection::AMQPMethod::StartOk(start_ok);
        self.send_method(0, &AMQPClass::Connection(method));
    }

    /// Waits for `connection.tune`.
    ///
    /// # Errors
    /// If the broker sends `connection.close`.
    ///
    /// # Panics
    /// If the broker sends anything else.
    #[track_caller]
    pub fn tune(&mut self) -> Result<connection::Tune, Closed> {
        match self.next_method(0)? {
            AMQPClass::Connection(connection::AMQPMethod::Tune(tune)) => Ok(tune),
            other => panic!("connection.start-ok was answered with {other:?}"),
        }
    }

    /// Sends `connection.tune-ok` with the values from `login`.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn tune_ok(&mut self, login: &Login, proposed: &connection::Tune) {
        let or = |requested: u32, proposed: u32| if requested == 0 { proposed } else { requested };
        let frame_max = or(login.frame_max, proposed.frame_max);
        let channel_max = or(login.channel_max.into(), proposed.channel_max.into()) as u16;
        let heartbeat = login.heartbeat;
        self.frame_max = frame_max;
        self.splitter.set_frame_max(frame_max);
        let tune_ok = connection::TuneOk { channel_max, frame_max, heartbeat };
        self.send_method(0, &AMQPClass::Connection(connection::AMQPMethod::TuneOk(tune_ok)));
    }
}
