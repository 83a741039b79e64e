//! Server-initiated closes: with connection.close, or silently after a delay.

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::{put_method, short_string};
use leveret_frontend::contract::{Broker, Protocol};
use leveret_frontend::{ConnectionEnd, Output};
use leveret_model::Timestamp;

use crate::connection::shared::Context;
use crate::connection::{Connection, Expects, Phase};
use crate::error::ConnectionError;
use crate::limits::{CLOSE_WAIT_MS_MAX, SILENT_CLOSE_MS};

impl Connection {
    /// Closes the connection because of an error. Before connection.tune-ok, no error is sent to
    /// the peer.
    // rabbitmq: error classes
    pub(super) fn fail<B: Broker>(
        &mut self,
        error: ConnectionError,
        method: (u16, u16),
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        match self.phase {
            Phase::Header | Phase::Starting | Phase::Tuning => {
                self.silent_close(error.reply().text, now);
            }
            Phase::Opening | Phase::Admitting | Phase::Running | Phase::ClosingByClient => {
                self.batch_end(out);
                self.put_close(&error, method, now, out);
                self.release_channels(now, broker, out);
            }
            Phase::AwaitingClose { .. } => {
                // After a framing error close-ok cannot be parsed, so only the deadline ends the
                // connection.
                if let Phase::AwaitingClose { expects, .. } = &mut self.phase
                    && error.is_fatal()
                {
                    *expects = Expects::Nothing;
                }
            }
            Phase::Closed => {}
        }
    }

    /// Sends connection.close and waits for close-ok, unless the input can no longer be parsed.
    pub(crate) fn put_close(
        &mut self,
        error: &ConnectionError,
        (class_id, method_id): (u16, u16),
        now: Timestamp,
        out: &mut Output,
    ) {
        let reply = error.reply();
        let close = connection::Close {
            reply_code: reply.code.0,
            reply_text: short_string(&reply.text),
            class_id,
            method_id,
        };
        let method = AMQPClass::Connection(connection::AMQPMethod::Close(close));
        put_method(out.buf(), 0, &method);
        let until = if error.is_fatal() || self.phase == Phase::Starting {
            now.plus(SILENT_CLOSE_MS)
        } else {
            self.close_deadline(now)
        };
        let expects = if error.is_fatal() { Expects::Nothing } else { Expects::CloseOk };
        self.core.set_end(ConnectionEnd::ByServer { code: reply.code, text: reply.text });
        self.phase = Phase::AwaitingClose { until, expects };
    }

    /// Closes the socket after [`SILENT_CLOSE_MS`] without sending anything.
    pub(crate) fn silent_close(&mut self, reason: String, now: Timestamp) {
        self.core.set_end(ConnectionEnd::Handshake(reason));
        let until = now.plus(SILENT_CLOSE_MS);
        self.phase = Phase::AwaitingClose { until, expects: Expects::Nothing };
    }

    /// Returns the deadline for the client to close: one heartbeat interval, and at most 30
    /// seconds.
    // rabbitmq: error classes
    pub(super) fn close_deadline(&self, now: Timestamp) -> Timestamp {
        let heartbeat = u64::from(self.core.idle.heartbeat_s()) * 1000;
        now.plus(if heartbeat == 0 { CLOSE_WAIT_MS_MAX } else { heartbeat.min(CLOSE_WAIT_MS_MAX) })
    }

    /// Releases and removes all channels.
    pub(super) fn release_channels<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let Self { shared, channels, .. } = self;
        let mut context = Context { shared, broker, out, now };
        for number in channels.numbers() {
            if let Some(channel) = channels.get_mut(number) {
                channel.release_unless_closed(&mut context);
                channels.remove(number);
            }
        }
        context.flush_settles();
    }
}
