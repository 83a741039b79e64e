//! The connection handshake, from the protocol header to connection.open-ok: authentication, tuning
//! and opening the vhost.
//!
//! As in RabbitMQ, most handshake errors are not reported; the socket is closed after three
//! seconds.

mod sasl;
mod start;

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::{ProtocolHeader, REFUSAL, Table, put_method};
use leveret_frontend::{
    Access, Answer, Broker, Call, ConnectionEnd, Deferred, ErrorReply, Mechanism, Output,
};
use leveret_model::auth::{Credentials, LoginRequest, LoginResult};
use leveret_model::{BrokerError, Timestamp};

use crate::connection::backend::BackendWait;
use crate::connection::shared::Capabilities;
use crate::connection::{Connection, Phase};
use crate::error::ConnectionError;
use crate::limits::FRAME_MIN;

pub(crate) use sasl::{SaslLogin, credentials};
pub(crate) use start::start;

/// The class and method id of connection.open, reported when it is refused.
const CONNECTION_OPEN: (u16, u16) = (10, 40);

/// The mechanism and client properties from connection.start-ok.
#[derive(Debug, Default)]
pub(crate) struct Login {
    pub(crate) mechanism: Option<Mechanism>,
    pub(crate) client_properties: Table,
    /// Whether the login has had to wait for a backend.
    pub(crate) has_waited: bool,
    /// The end of that wait.
    pub(crate) resumed_at: Option<Timestamp>,
}

impl Login {
    /// Returns the `connection_name` client property.
    pub(crate) fn connection_name(&self) -> Option<String> {
        let name = self.client_properties.get("connection_name")?.as_bytes()?;
        Some(String::from_utf8_lossy(name).into_owned())
    }
}

impl Connection {
    /// Handles the protocol header and returns the number of bytes consumed.
    // spec: 4.2.2 protocol header
    pub(crate) fn protocol_header(&mut self, input: &[u8], out: &mut Output) -> usize {
        match ProtocolHeader::recognise(input) {
            None => 0,
            Some(ProtocolHeader::Supported) => {
                let offered = start(&self.shared.config, &self.shared.client.peer);
                put_method(out.buf(), 0, &offered);
                self.phase = Phase::Starting;
                ProtocolHeader::LEN
            }
            Some(ProtocolHeader::Unsupported) => {
                out.buf().extend_from_slice(&REFUSAL);
                self.set_end(ConnectionEnd::WrongProtocol);
                self.phase = Phase::Closed;
                input.len()
            }
        }
    }

    // rabbitmq: authentication
    pub(crate) fn start_ok<B: Broker>(
        &mut self,
        method: &connection::StartOk,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.login.client_properties = Table::from(&method.client_properties);
        self.shared.set_capabilities(capabilities(&self.login.client_properties));
        let name = method.mechanism.as_str();
        let mechanism = Mechanism::parse(name).filter(|mechanism| self.offers(*mechanism));
        let Some(mechanism) = mechanism else {
            return self.silent_close(format!("unknown authentication mechanism '{name}'"), now);
        };
        self.login.mechanism = Some(mechanism);
        let Some(login) =
            credentials(mechanism, method.response.as_bytes(), &self.shared.client.peer)
        else {
            return self.silent_close(format!("{name} response is invalid"), now);
        };
        let SaslLogin { user, password } = login;
        let client = &self.shared.client;
        let proof = match (&password, &client.peer.known) {
            (Some(password), _) => Credentials::Password(password),
            // A connection from within the process is already authenticated.
            (None, Some(known)) => {
                return self.on_login_result(Ok(Arc::clone(known)), &user, mechanism, now, out);
            }
            (None, None) => Credentials::Certificate,
        };
        let request = LoginRequest { proof, ..client.peer.log_in(&user, &[]) };
        let result = Deferred::new(broker.authenticate(&request, now), broker.waker(client.key()));
        self.await_backend(BackendWait::Login { user, mechanism, result }, now, broker, out);
    }

    fn offers(&self, mechanism: Mechanism) -> bool {
        let has_name = self.shared.client.peer.certificate_name.is_some();
        self.shared.config.mechanisms.contains(&mechanism)
            && (mechanism != Mechanism::External || has_name)
    }

    /// Completes connection.start-ok. `claimed` is the user name that the client sent.
    pub(crate) fn on_login_result(
        &mut self,
        result: LoginResult,
        claimed: &str,
        mechanism: Mechanism,
        now: Timestamp,
        out: &mut Output,
    ) {
        self.login.resumed_at = self.login.has_waited.then_some(now);
        match result {
            Ok(user) => {
                self.shared.client.set_user(user);
                self.tune(out);
            }
            Err(error) => self.login_refused(claimed, error.to_string(), mechanism, now, out),
        }
    }

    /// Ends a failed login. Only clients with the `authentication_failure_close` capability get
    /// connection.close; for others the socket closes silently.
    fn login_refused(
        &mut self,
        user: &str,
        reason: String,
        mechanism: Mechanism,
        now: Timestamp,
        out: &mut Output,
    ) {
        self.set_end(ConnectionEnd::LoginRefused { user: user.to_owned(), reason });
        if self.shared.capabilities.authentication_failure_close {
            let error = ConnectionError::Refused(ErrorReply::login_refused(mechanism));
            self.put_close(&error, (0, 0), now, out);
        } else {
            self.silent_close(String::new(), now);
        }
    }

    // rabbitmq: tune
    fn tune(&mut self, out: &mut Output) {
        let config = &self.shared.config;
        let tune = connection::Tune {
            channel_max: config.channel_max,
            frame_max: config.frame_max,
            heartbeat: config.heartbeat,
        };
        let method = AMQPClass::Connection(connection::AMQPMethod::Tune(tune));
        put_method(out.buf(), 0, &method);
        self.phase = Phase::Tuning;
    }

    /// Handles connection.tune-ok. As in RabbitMQ, a value out of range closes the socket silently.
    // rabbitmq: tune-ok
    pub(crate) fn tune_ok(&mut self, method: &connection::TuneOk, now: Timestamp) {
        let config = &self.shared.config;
        let frame_max =
            check_negotiated("frame_max", method.frame_max, FRAME_MIN, config.frame_max);
        let channel_max = check_negotiated(
            "channel_max",
            u32::from(method.channel_max),
            1,
            u32::from(config.channel_max),
        );
        if let Err(reason) = frame_max.and(channel_max) {
            return self.silent_close(reason, now);
        }
        self.shared.frame_max = method.frame_max;
        self.shared.channel_max = method.channel_max;
        self.splitter.set_frame_max(method.frame_max);
        self.heartbeat.start(method.heartbeat, now);
        self.phase = Phase::Opening;
    }

    // rabbitmq: connection.open
    pub(crate) fn open<B: Broker>(
        &mut self,
        method: &connection::Open,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let vhost: Arc<str> = Arc::from(method.virtual_host.as_str());
        if broker.topology().vhost(&vhost).is_none() {
            return self.open_refused(BrokerError::VhostNotFound(vhost), now, out);
        }
        self.shared.client.vhost = vhost.clone();
        let user = self.shared.client.user_name.clone();
        self.phase = Phase::Admitting;
        if let Some(answer) = broker.call(self.shared.client.key(), Call::Open { vhost, user }) {
            self.on_open_answer(answer, now, broker, out);
        }
    }

    /// Completes connection.open. As in RabbitMQ, vhost access is checked after the connection
    /// limits.
    pub(crate) fn on_open_answer<B: Broker>(
        &mut self,
        answer: Answer,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        match answer {
            Answer::Opened(Ok(())) => self.check_vhost_access(now, broker, out),
            Answer::Opened(Err(error)) => self.open_refused(error, now, out),
            _ => {}
        }
    }

    /// Opens the vhost if the user has access to it, which an external backend may decide later.
    pub(crate) fn check_vhost_access<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let client = &mut self.shared.client;
        let permitted = Access::new(client, &broker.topology()).check_vhost();
        if let Err(error) = permitted {
            return match client.inquire(client.key(), broker) {
                Some(inquiry) => self.await_backend(BackendWait::Vhost(inquiry), now, broker, out),
                None => self.open_refused(error, now, out),
            };
        }
        client.end_inquiry(now);
        self.phase = Phase::Running;
        if self.shared.capabilities.is_link {
            leveret_codec::put_description(out.buf(), 0, &[]);
        }
        let ok = connection::AMQPMethod::OpenOk(connection::OpenOk {});
        put_method(out.buf(), 0, &AMQPClass::Connection(ok));
    }

    fn open_refused(&mut self, error: BrokerError, now: Timestamp, out: &mut Output) {
        self.put_close(&ConnectionError::Refused(error.into()), CONNECTION_OPEN, now, out);
    }
}

/// Extracts the capabilities from the client properties.
fn capabilities(properties: &Table) -> Capabilities {
    let table = properties.get("capabilities").and_then(leveret_codec::Value::as_table);
    let has = |name: &str| {
        table.and_then(|table| table.get(name)).and_then(leveret_codec::Value::as_bool)
            == Some(true)
    };
    Capabilities {
        consumer_cancel_notify: has("consumer_cancel_notify"),
        authentication_failure_close: has("authentication_failure_close"),
        connection_blocked: has("connection.blocked"),
        is_link: has(leveret_model::link::CAPABILITY),
        ignores_cc: leveret_model::link::is_client_with(properties, leveret_model::link::IGNORE_CC),
    }
}

/// Checks a tuning value from the client. RabbitMQ refuses a value out of range instead of taking
/// the minimum of both sides.
fn check_negotiated(name: &str, value: u32, min: u32, server: u32) -> Result<(), String> {
    if value != 0 && value < min {
        return Err(format!(
            "negotiated {name} = {value} is lower than the minimum allowed value ({min})"
        ));
    }
    if server != 0 && (value == 0 || value > server) {
        let unlimited = if value == 0 { " (no limit)" } else { "" };
        return Err(format!(
            "negotiated {name} = {value}{unlimited} is higher than the maximum allowed value \
             ({server})"
        ));
    }
    Ok(())
}
