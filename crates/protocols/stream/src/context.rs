//! The environment of a command, and its possible results.

use leveret_codec::ReplyCode;
use leveret_frontend::connection::ConnectionCore;
use leveret_frontend::contract::{Broker, Report};
use leveret_frontend::subscriber::{Consumers, SubscribeContext};
use leveret_frontend::{
    ChannelException, ChannelStats, ClientState, ConnectionEnd, ErrorReply, Output,
};
use leveret_model::queue::lookup::LookupError;
use leveret_model::{BrokerError, Timestamp};

use crate::frame::{Code, FrameWriter, RequestId, key, put_empty_response};
use crate::limits::LOG_PAUSE_MS;

/// The parts of a connection that all commands use.
pub(crate) struct Context<'a, B> {
    pub(crate) client: &'a mut ClientState,
    pub(crate) core: &'a mut ConnectionCore,
    pub(crate) consumers: &'a mut Consumers,
    pub(crate) stats: &'a mut ChannelStats,
    /// When the next refusal may be logged.
    pub(crate) logs_from: &'a mut Timestamp,
    pub(crate) broker: &'a mut B,
    pub(crate) out: &'a mut Output,
    pub(crate) now: Timestamp,
}

impl<B: Broker> Context<'_, B> {
    pub(crate) fn for_reader(&mut self) -> SubscribeContext<'_, B> {
        let Self { client, consumers, stats, broker, now, .. } = self;
        SubscribeContext { client, consumers, stats, broker, now: *now }
    }

    /// Answers a request whose response has no other content than its code.
    pub(crate) fn respond(&mut self, id: RequestId, code: Code) {
        self.count(code, 1);
        put_empty_response(id, code, self.out);
    }

    /// Counts a code that is sent `n` times, for the metrics.
    pub(crate) fn count(&self, code: Code, n: u64) {
        if code != Code::Ok {
            let errors = &self.broker.environment().stream_errors;
            (0..n).for_each(|_| errors.count(code as u16));
        }
    }

    /// Tells the client that its frame is unacceptable.
    pub(crate) fn close(&mut self, code: Code, reason: &str) -> Ending {
        self.count(code, 1);
        FrameWriter::new(key::CLOSE, self.out).u32(1).code(code).text(reason);
        Ending::silently(ReplyCode::FRAME_ERROR, reason)
    }

    /// Answers a request that has failed.
    pub(crate) fn refuse(&mut self, id: RequestId, refusal: Refusal) {
        self.respond(id, refusal.code);
        self.log(id.key, refusal);
    }

    /// Logs the reason of a refusal, for which the protocol has no field.
    pub(crate) fn log(&mut self, key: u16, refusal: Refusal) {
        if refusal.code == Code::NoStream {
            return;
        }
        let Some(reply) = refusal.reason else { return };
        if self.now < *self.logs_from {
            return;
        }
        *self.logs_from = self.now.plus(LOG_PAUSE_MS);
        self.broker.report(Report::ChannelFailed(&ChannelException {
            user: &self.client.user_name,
            vhost: &self.client.vhost,
            channel: 0,
            method: command_name(key),
            reply: &reply,
        }));
    }
}

fn command_name(key: u16) -> &'static str {
    match key {
        key::DECLARE_PUBLISHER => "stream.declare_publisher",
        key::PUBLISH => "stream.publish",
        key::SUBSCRIBE => "stream.subscribe",
        key::STORE_OFFSET => "stream.store_offset",
        key::CREATE | key::CREATE_SUPER_STREAM => "stream.create",
        key::DELETE | key::DELETE_SUPER_STREAM => "stream.delete",
        _ => "stream.query",
    }
}

/// The state of a frame after an attempt to execute it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It is consumed, although its response may follow later.
    Done,
    /// It is attempted again after the next event, and holds back the frames behind it.
    Waiting,
    /// It is continued in the next turn.
    Yielded,
}

/// Why a command has failed. The connection stays open.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) code: Code,
    reason: Option<ErrorReply>,
}

impl Refusal {
    pub(crate) fn precondition(reason: &str) -> Self {
        ErrorReply::new(ReplyCode::PRECONDITION_FAILED, reason).into()
    }
}

impl From<Code> for Refusal {
    fn from(code: Code) -> Self {
        Self { code, reason: None }
    }
}

impl From<ErrorReply> for Refusal {
    fn from(reply: ErrorReply) -> Self {
        let code = match reply.code {
            ReplyCode::NOT_FOUND => Code::NoStream,
            ReplyCode::ACCESS_REFUSED => Code::AccessRefused,
            ReplyCode::INTERNAL_ERROR => Code::InternalError,
            _ => Code::PreconditionFailed,
        };
        Self { code, reason: Some(reply) }
    }
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::ReservedName(_) | BrokerError::DefaultExchange => {
                Self::precondition(&error.explain())
            }
            _ => ErrorReply::from(error).into(),
        }
    }
}

impl From<LookupError> for Refusal {
    fn from(error: LookupError) -> Self {
        match error {
            LookupError::QueueDeleted => Code::NoStream.into(),
            LookupError::Stream(error) => Self::precondition(&error.to_string()),
            _ => Code::StreamUnavailable.into(),
        }
    }
}

/// The end of a connection, whose last frame has been written.
#[derive(Debug)]
pub(crate) struct Ending(pub(crate) Box<ConnectionEnd>);

impl Ending {
    pub(crate) fn new(end: ConnectionEnd) -> Self {
        Self(Box::new(end))
    }

    /// Ends the connection on the broker's account, without a frame.
    pub(crate) fn silently(code: ReplyCode, reason: &str) -> Self {
        let ErrorReply { code, text } = ErrorReply::new(code, reason);
        Self::new(ConnectionEnd::ByServer { code, text })
    }

    pub(crate) fn malformed(key: u16) -> Self {
        Self::silently(ReplyCode::FRAME_ERROR, &format!("malformed frame with key {key}"))
    }
}
