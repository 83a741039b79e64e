//! The state of a connection apart from messages: open channels, calls, blocking and closing.

use std::collections::VecDeque;

use bytes::BytesMut;
use leveret_codec::amqp::{AMQPClass, basic, channel, connection, queue};
use leveret_codec::amqp_types::ShortString;
use leveret_codec::{Frame, FrameKind, Method, decode_method, put_method};
use leveret_model::link::Description;

use super::{DATA_CHANNEL, Reply, violation};
use crate::LinkError;
use crate::error::printable;

/// The maximum number of unanswered requests. Further ones wait.
pub(super) const REQUESTS_IN_FLIGHT_MAX: usize = 64;

/// The channel for requests, unless the connection allows only one channel.
const REQUEST_CHANNEL: u16 = 2;

/// A buffer of the methods for a broker.
pub(super) trait Outlet {
    fn send(&mut self, channel: u16, method: &AMQPClass);
}

impl Outlet for BytesMut {
    fn send(&mut self, channel: u16, method: &AMQPClass) {
        put_method(self, channel, method);
    }
}

#[derive(Default)]
pub(super) struct Control {
    request_channel: u16,
    /// Indexed by channel number.
    is_open: [bool; REQUEST_CHANNEL as usize + 1],
    is_data_channel_protected: bool,
    is_closed: bool,
    blocked_reason: Option<String>,
    is_flow_stopped: bool,
    /// The channel of the current call.
    call_channel: u16,
    unsent: VecDeque<AMQPClass>,
    n_unanswered: usize,
    result: Option<Result<Reply, LinkError>>,
    /// The number of unanswered basic.consume and basic.cancel methods.
    n_unanswered_basic: usize,
    /// The description of the last queue or exchange that the current call has looked up.
    description: Description,
}

impl Control {
    pub(super) fn new(channel_max: u16) -> Self {
        let request_channel = if channel_max == 1 { DATA_CHANNEL } else { REQUEST_CHANNEL };
        Self { request_channel, ..Self::default() }
    }

    /// Starts a call, and opens its channel if necessary. The result is the reply to the last
    /// method. The methods follow those of an abandoned call.
    pub(super) fn start(&mut self, channel: u16, methods: Vec<AMQPClass>, out: &mut impl Outlet) {
        if self.n_unanswered > 0 && channel != self.call_channel {
            return self.reject(LinkError::new("an abandoned request is still unanswered"));
        }
        (self.call_channel, self.result) = (channel, None);
        self.description = Description::default();
        self.unsent.extend(methods);
        if !self.is_open(channel) && self.n_unanswered == 0 {
            let open = channel::AMQPMethod::Open(channel::Open {});
            out.send(channel, &AMQPClass::Channel(open));
            self.n_unanswered = 1;
        }
        self.continue_call(Reply::default(), out);
    }

    /// Ends a call that cannot be sent.
    pub(super) fn reject(&mut self, error: LinkError) {
        self.result = Some(Err(error));
    }

    fn continue_call(&mut self, reply: Reply, out: &mut impl Outlet) {
        while self.is_open(self.call_channel)
            && self.n_unanswered < REQUESTS_IN_FLIGHT_MAX
            && let Some(method) = self.unsent.pop_front()
        {
            out.send(self.call_channel, &method);
            self.n_unanswered += 1;
        }
        if self.n_unanswered == 0 {
            self.result = Some(Ok(reply));
        }
    }

    pub(super) fn take_result(&mut self) -> Option<Result<Reply, LinkError>> {
        self.result.take()
    }

    pub(super) fn note_sent(&mut self, method: &AMQPClass) {
        use basic::AMQPMethod::{Cancel, Consume};
        self.n_unanswered_basic +=
            usize::from(matches!(method, AMQPClass::Basic(Consume(_) | Cancel(_))));
    }

    /// Handles a frame, or returns `true` if it belongs to the consumer or the publisher.
    #[inline]
    pub(super) fn passes(
        &mut self,
        frame: Frame<'_>,
        out: &mut BytesMut,
    ) -> Result<bool, LinkError> {
        match (frame.kind, frame.channel, frame.payload) {
            (FrameKind::METHOD, DATA_CHANNEL, [0, 60, 0, 21 | 31, ..]) => {
                self.on_basic_reply();
                Ok(true)
            }
            (FrameKind::METHOD, DATA_CHANNEL, [0, 60, ..])
            | (FrameKind::HEADER | FrameKind::BODY, DATA_CHANNEL, _) => Ok(true),
            (FrameKind::HEARTBEAT, ..) => Ok(false),
            (FrameKind::DESCRIPTION, _, fields) => {
                self.description = Description::from_bytes(fields);
                Ok(false)
            }
            (FrameKind::METHOD, 0..=REQUEST_CHANNEL, payload) => {
                match decode_method(payload).map_err(violation)? {
                    Method::Other(AMQPClass::Connection(method)) => self.on_connection(method, out),
                    Method::Other(method) => self.on_channel(frame.channel, method, out),
                    _ => Err(violation("a method of class basic on the wrong channel")),
                }
                .map(|()| false)
            }
            (FrameKind(kind), channel, _) => {
                Err(violation(format_args!("unexpected frame of type {kind} on channel {channel}")))
            }
        }
    }

    fn on_connection(
        &mut self,
        method: connection::AMQPMethod,
        out: &mut BytesMut,
    ) -> Result<(), LinkError> {
        use connection::AMQPMethod::{Blocked, Close, CloseOk, Unblocked};
        match method {
            Blocked(blocked) => self.blocked_reason = Some(printable(blocked.reason.as_str())),
            Unblocked(_) => self.blocked_reason = None,
            CloseOk(_) => self.is_closed = true,
            Close(close) => {
                self.is_closed = true;
                put_method(out, 0, &AMQPClass::Connection(CloseOk(connection::CloseOk {})));
                return Err(closed("connection", close.reply_code, &close.reply_text));
            }
            _ => return Err(violation("unexpected method of class connection")),
        }
        Ok(())
    }

    fn on_channel(
        &mut self,
        number: u16,
        method: AMQPClass,
        out: &mut BytesMut,
    ) -> Result<(), LinkError> {
        use channel::AMQPMethod::{Close, CloseOk, Flow, FlowOk};
        match method {
            AMQPClass::Channel(Close(close)) => {
                put_method(out, number, &AMQPClass::Channel(CloseOk(channel::CloseOk {})));
                let error = closed("channel", close.reply_code, &close.reply_text);
                self.on_channel_error(number, error)?;
            }
            AMQPClass::Channel(CloseOk(_)) => self.on_channel_closed(number),
            AMQPClass::Channel(Flow(channel::Flow { active })) => {
                if number == DATA_CHANNEL {
                    self.is_flow_stopped = !active;
                }
                put_method(out, number, &AMQPClass::Channel(FlowOk(channel::FlowOk { active })));
            }
            reply => self.on_reply(number, reply_of(reply), out)?,
        }
        Ok(())
    }

    /// Handles the reply to the oldest unanswered method of the current call.
    pub(super) fn on_reply(
        &mut self,
        channel: u16,
        reply: Reply,
        out: &mut impl Outlet,
    ) -> Result<(), LinkError> {
        if !self.is_calling(channel) {
            return Err(violation("a reply without a request"));
        }
        self.is_open[usize::from(channel)] = true;
        self.n_unanswered -= 1;
        self.continue_call(reply, out);
        Ok(())
    }

    /// Handles the reply to a basic.consume or basic.cancel.
    pub(super) fn on_basic_reply(&mut self) {
        self.n_unanswered_basic = self.n_unanswered_basic.saturating_sub(1);
    }

    /// Handles a channel that the broker has closed. Fails if it is the protected data channel.
    pub(super) fn on_channel_error(
        &mut self,
        channel: u16,
        error: LinkError,
    ) -> Result<(), LinkError> {
        self.on_channel_closed(channel);
        if channel == DATA_CHANNEL && self.is_data_channel_protected {
            return Err(error);
        }
        if self.is_calling(channel) {
            self.unsent.clear();
            self.n_unanswered = 0;
            self.reject(error);
        }
        Ok(())
    }

    pub(super) fn on_channel_closed(&mut self, channel: u16) {
        self.is_open[usize::from(channel)] = false;
    }

    pub(super) fn on_closed(&mut self) {
        self.is_closed = true;
    }

    /// Records the reason for which the broker accepts no messages, if there is one.
    pub(super) fn set_blocked(&mut self, reason: Option<&str>) {
        if reason.is_some() != self.blocked_reason.is_some() {
            self.blocked_reason = reason.map(printable);
        }
    }

    pub(super) fn set_description(&mut self, description: Description) {
        self.description = description;
    }

    fn is_calling(&self, channel: u16) -> bool {
        channel == self.call_channel && self.n_unanswered > 0
    }

    /// Makes a closure of the data channel an error of the connection instead of a call's result.
    pub(super) fn protect_data_channel(&mut self) {
        self.is_data_channel_protected = true;
    }

    /// Undoes [`Self::protect_data_channel`], and expects no further reply on that channel.
    pub(super) fn abandon_data_channel(&mut self) {
        (self.is_data_channel_protected, self.n_unanswered_basic) = (false, 0);
    }

    pub(super) fn description(&self) -> Description {
        self.description
    }

    pub(super) fn request_channel(&self) -> u16 {
        self.request_channel
    }

    pub(super) fn is_open(&self, channel: u16) -> bool {
        self.is_open[usize::from(channel)]
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn awaits_reply(&self) -> bool {
        self.n_unanswered + self.n_unanswered_basic > 0
    }

    pub(super) fn blocked_reason(&self) -> Option<&str> {
        self.blocked_reason.as_deref().or_else(|| self.is_flow_stopped.then_some("channel.flow"))
    }
}

fn reply_of(method: AMQPClass) -> Reply {
    match method {
        AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok)) => Reply {
            queue: ok.queue.into(),
            n_messages: ok.message_count,
            n_consumers: ok.consumer_count,
        },
        _ => Reply::default(),
    }
}

/// Returns the error for a `channel.close` or `connection.close` from the broker.
pub(super) fn closed(subject: &str, code: u16, text: &ShortString) -> LinkError {
    let text = printable(text.as_str());
    LinkError::closed(code, format!("the broker closed the {subject}: {code} {text}"))
}
