//! Dispatches the methods of the connection class, on channel 0.

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::put_method;
use leveret_frontend::contract::{Broker, Call, Protocol};
use leveret_frontend::limits::BUFFERED_INPUT_WAIT_MS;
use leveret_frontend::{ConnectionEnd, Output};
use leveret_model::{Command, Timestamp};

use crate::connection::backend::BackendWait;
use crate::connection::{Connection, Expects, Phase};
use crate::error::ConnectionError;

impl Connection {
    pub(super) fn handle_connection_method<B: Broker>(
        &mut self,
        method: &connection::AMQPMethod,
        ids: (u16, u16),
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        match (self.phase, method) {
            (Phase::Starting, connection::AMQPMethod::StartOk(method)) => {
                self.start_ok(method, now, broker, out);
            }
            (Phase::Tuning, connection::AMQPMethod::TuneOk(method)) => self.tune_ok(method, now),
            (Phase::Opening, connection::AMQPMethod::Open(method)) => {
                self.open(method, now, broker, out);
            }
            (Phase::Running, connection::AMQPMethod::Close(method)) => {
                let wait = BackendWait::Close(method.clone(), now.plus(BUFFERED_INPUT_WAIT_MS));
                self.await_backend(wait, now, broker, out);
            }
            (Phase::Running, connection::AMQPMethod::UpdateSecret(method)) => {
                self.update_secret(method.new_secret.as_bytes(), now, broker, out);
            }
            _ => self.unexpected_method(ids, now, broker, out),
        }
    }

    // rabbitmq: error classes
    pub(super) fn unexpected_method<B: Broker>(
        &mut self,
        ids: (u16, u16),
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let state = match self.phase {
            Phase::Starting => "starting",
            Phase::Tuning => "tuning",
            Phase::Opening => "opening",
            _ => "running",
        };
        self.fail(ConnectionError::UnexpectedMethod(state), ids, now, broker, out);
    }

    /// Handles connection.close. close-ok is sent once the client's exclusive queues are deleted.
    // rabbitmq: connection.close
    pub(super) fn close_by_client<B: Broker>(
        &mut self,
        method: &connection::Close,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.core.set_end(ConnectionEnd::ByClient {
            code: method.reply_code,
            text: method.reply_text.as_str().to_owned(),
        });
        self.batch_end(out);
        self.release_channels(now, broker, out);
        self.phase = Phase::ClosingByClient;
        let command = Command::DeleteOwned { connection: self.shared.client.id };
        if broker.call(self.shared.client.key(), Call::Command(command)).is_some() {
            self.send_close_ok(now, out);
        }
    }

    /// Sends connection.close-ok, then waits for the client to close the socket.
    pub(super) fn send_close_ok(&mut self, now: Timestamp, out: &mut Output) {
        let ok = connection::AMQPMethod::CloseOk(connection::CloseOk {});
        put_method(out.buf(), 0, &AMQPClass::Connection(ok));
        self.phase =
            Phase::AwaitingClose { until: self.close_deadline(now), expects: Expects::Nothing };
    }
}
