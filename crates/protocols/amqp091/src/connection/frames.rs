//! Splits the input into frames and dispatches them to the connection or its channels. This is on
//! the hot path.

use leveret_codec::amqp::{AMQPClass, channel, connection};
use leveret_codec::{
    FRAME_OVERHEAD, Frame, FrameHead, FrameKind, Method, ReplyCode, decode_method, method_id,
};
use leveret_frontend::contract::{Broker, Protocol};
use leveret_frontend::memory::{IncompleteInput, UNCOUNTED_BYTES_MAX};
use leveret_frontend::objects::{CHANNEL_BYTES, ObjectCharge};
use leveret_frontend::{Output, format_octets};
use leveret_model::Timestamp;

use crate::channel::{BASIC_PUBLISH, Channel, State, buffered_frames};
use crate::connection::shared::Context;
use crate::connection::{Connection, Expects, Phase};
use crate::error::{ConnectionError, Fault, Scope};
use crate::limits::UNREAD_RETURNS_BYTES_MAX;

/// The minimum payload sizes: the class and method id of a method, and the fixed fields of a
/// content header. RabbitMQ reports a shorter frame as unknown.
const METHOD_MIN: usize = 4;
const HEADER_MIN: usize = 12;

impl Connection {
    /// Handles the complete frames at the start of `input`, up to the turn's budget. Returns the
    /// number of bytes consumed.
    pub(super) fn frames<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        let mut used = self.skipper.resume(input);
        let unread_returns = out.returns_len();
        self.shared.client.budget.begin_turn();
        self.replay_deferred(now, broker, out);
        while self.wants_read()
            && !out.has_too_many_responses()
            && self.shared.client.budget.remaining() > 0
        {
            if self.discards_input() {
                return input.len();
            }
            let rest = input.get(used..).unwrap_or_default();
            match self.splitter.split(rest) {
                Ok(None) => {
                    if !self.core.alarm.is_clear() && self.begins_large_header(rest, used) {
                        self.on_content(out);
                    }
                    // No close is large enough to be skipped.
                    if matches!(self.phase, Phase::AwaitingClose { .. })
                        && let Some((head, _)) = FrameHead::split(rest)
                    {
                        used += self.skipper.begin(rest, head.size as usize + FRAME_OVERHEAD);
                    }
                    break;
                }
                Ok(Some((frame, len))) => {
                    used += len;
                    self.shared.client.counters.frames_received += 1;
                    let after = rest.get(len..).unwrap_or_default();
                    used += self.frame(&frame, after, now, broker, out);
                }
                Err(error) => {
                    let error = ConnectionError::framing(error, rest);
                    self.fail(error, (0, 0), now, broker, out);
                    return input.len();
                }
            }
        }
        if unread_returns > UNREAD_RETURNS_BYTES_MAX && out.returns_len() > unread_returns {
            let text = format!(
                "more than {UNREAD_RETURNS_BYTES_MAX} bytes of returned messages were not read"
            );
            self.force_close(ReplyCode::RESOURCE_ERROR, text, now, broker, out);
        }
        // Input after the close is discarded.
        if matches!(self.phase, Phase::Closed) { input.len() } else { used }
    }

    /// Returns whether the incomplete frame at `offset` of a read is a large header, of which
    /// earlier reads have brought little. An alarm must block before it, because a blocked
    /// connection keeps what it has read.
    #[cold]
    fn begins_large_header(&mut self, frame: &[u8], offset: usize) -> bool {
        let Some((head, _)) = FrameHead::split(frame) else { return false };
        let channel = self.channels.get_mut(head.channel);
        head.kind == FrameKind::HEADER
            && self.phase == Phase::Running
            && head.size as usize > UNCOUNTED_BYTES_MAX
            && !IncompleteInput::one(self.unconsumed.saturating_sub(offset), 0).is_under_way()
            && channel.is_some_and(|it| it.state() == State::Open && !it.expects_annotation())
    }

    /// Returns whether all input is discarded without parsing.
    fn discards_input(&self) -> bool {
        matches!(self.phase, Phase::AwaitingClose { expects: Expects::Nothing, .. })
    }

    /// Handles one frame, and returns how many bytes of `rest` were consumed as well.
    #[inline]
    fn frame<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        rest: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        if frame.channel != 0 && self.phase == Phase::Running {
            return self.channel_frame(frame, rest, now, broker, out);
        }
        self.connection_frame(frame, now, broker, out);
        0
    }

    fn channel_frame<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        rest: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        let plain = match frame.kind {
            FrameKind::METHOD => frame.payload.len() >= METHOD_MIN,
            FrameKind::HEADER => frame.payload.len() >= HEADER_MIN,
            kind => kind == FrameKind::BODY,
        };
        if !plain {
            self.fail_on_frame_kind(frame, now, broker, out);
            return 0;
        }
        // During an alarm, content is handled frame by frame so that its first frame blocks the
        // connection.
        let rest = if self.core.alarm.is_clear() { rest } else { &[] };
        let Self { shared, channels, splitter, .. } = self;
        let Some(channel) = channels.get_mut(frame.channel) else {
            self.open_channel(frame, now, broker, out);
            return 0;
        };
        if channel.state() != State::Open {
            self.closed_channel_frame(frame, now, broker, out);
            return 0;
        }
        let mut context = Context { shared, broker, out, now };
        if channel.is_waiting() {
            channel.buffer_frame(frame, &mut context);
            return 0;
        }
        // An annotation stores nothing, and the consumer that sends it helps to end the alarm.
        let may_block = !self.core.alarm.is_clear() && !channel.expects_annotation();
        // The sizes are those of all channels. If a header could begin a message beside another,
        // the client could go on for good.
        let may_finish = frame.kind == FrameKind::BODY || context.shared.incomplete.missing == 0;
        match channel.frame(frame, rest, splitter, &mut context) {
            Ok(taken) if channel.state() == State::Open && !may_block => taken,
            result => self.after_frame(frame, result, may_finish, now, broker, out),
        }
    }

    /// Handles the connection-level consequences of a channel's frame: an error, an alarm or a
    /// closed channel. With `may_finish`, a message that is under way passes an alarm. Returns the
    /// number of further bytes consumed.
    #[cold]
    fn after_frame<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        result: Result<usize, Fault>,
        may_finish: bool,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        let taken = result.unwrap_or_else(|fault| {
            self.fault(frame.channel, fault, now, broker, out);
            0
        });
        let finishes = may_finish && self.shared.incomplete.is_under_way();
        if frame.kind != FrameKind::METHOD && !finishes {
            self.on_content(out);
        }
        self.remove_if_gone(frame.channel);
        taken
    }

    /// Fails on a frame of an unknown type, or on a heartbeat outside channel 0.
    #[cold]
    fn fail_on_frame_kind<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let kind = frame.kind.0;
        let error = match frame.kind {
            FrameKind::HEARTBEAT if frame.payload.is_empty() => {
                ConnectionError::UnexpectedFrame { kind, octets: format_octets(frame.payload) }
            }
            _ => ConnectionError::UnknownFrame { kind, octets: format_octets(frame.payload) },
        };
        self.fail(error, (0, 0), now, broker, out);
    }

    /// Handles the first frame on a channel number. It must be channel.open, within `channel_max`.
    // rabbitmq: channels
    fn open_channel<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let open = self.channels.len();
        let max = self.shared.channel_max;
        if max != 0 && open >= usize::from(max) {
            let error = ConnectionError::ChannelMax { open, max };
            return self.fail(error, (0, 0), now, broker, out);
        }
        if frame.kind != FrameKind::METHOD {
            return self.fail(ConnectionError::ExpectedMethod, (0, 0), now, broker, out);
        }
        let method = method_id(frame.payload).unwrap_or((0, 0));
        match decode_method(frame.payload) {
            Ok(Method::Other(AMQPClass::Channel(channel::AMQPMethod::Open(_)))) => {}
            Ok(_) => return self.fail(ConnectionError::ChannelNotOpen, method, now, broker, out),
            Err(error) => {
                let error = ConnectionError::decode(error, frame.payload);
                let method = error.method_of(frame.payload);
                return self.fail(error, method, now, broker, out);
            }
        }
        let charge = match ObjectCharge::new(CHANNEL_BYTES, &self.shared.client, broker) {
            Ok(charge) => charge,
            Err(refusal) => {
                let error = ConnectionError::Refused(refusal.into());
                return self.fail(error, method, now, broker, out);
            }
        };
        let key = self.next_key(frame.channel);
        let mut channel = Channel::new(key, self.shared.config.default_consumer_prefetch, charge);
        let shared = &mut self.shared;
        let result = channel.open(&mut Context { shared, broker, out, now });
        self.channels.insert(channel);
        if let Err(fault) = result {
            self.fault(frame.channel, fault, now, broker, out);
        }
    }

    /// Handles a frame on a channel that is opening or closing.
    // rabbitmq: channel.close
    fn closed_channel_frame<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let Self { shared, channels, .. } = self;
        let Some(channel) = channels.get_mut(frame.channel) else { return };
        if channel.state() == State::Opening {
            channel.buffer_frame(frame, &mut Context { shared, broker, out, now });
            return;
        }
        if frame.kind != FrameKind::METHOD || channel.state() == State::ClosedByClient {
            return;
        }
        match method_id(frame.payload) {
            Some((20, 41)) => {
                channel.on_close_ok();
                self.remove_if_gone(frame.channel);
            }
            Some((20, 40)) => {
                let ok = channel::AMQPMethod::CloseOk(channel::CloseOk {});
                channel.reply(AMQPClass::Channel(ok), &mut Context { shared, broker, out, now });
            }
            Some((20, 10)) => {
                self.fail(ConnectionError::ChannelOpenTwice, (20, 10), now, broker, out);
            }
            _ => {}
        }
    }

    pub(super) fn remove_if_gone(&mut self, number: u16) {
        if self.channels.get_mut(number).is_some_and(|channel| channel.state() == State::Gone) {
            self.channels.remove(number);
        }
    }

    /// Closes the channel or the connection, depending on the error's scope.
    pub(super) fn fault<B: Broker>(
        &mut self,
        number: u16,
        fault: Fault,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let Self { shared, channels, .. } = self;
        let Some(channel) = channels.get_mut(number) else { return };
        let error = match fault.scope() {
            // A channel that never opened cannot be closed, so the connection is.
            Scope::Channel(error) if channel.state() == State::Opening => error.escalate(),
            Scope::Channel(error) => {
                channel.close_by_server(&error, &mut Context { shared, broker, out, now });
                return;
            }
            Scope::Connection(error) => error,
        };
        let method = channel.method();
        self.fail(error, method, now, broker, out);
    }

    /// Handles a frame on channel 0, or any frame while the connection is not running.
    fn connection_frame<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        if let Phase::AwaitingClose { expects, .. } = self.phase {
            return self.frame_after_close(frame, expects, out);
        }
        let kind = frame.kind.0;
        let unexpected =
            || ConnectionError::UnexpectedFrame { kind, octets: format_octets(frame.payload) };
        let unknown =
            || ConnectionError::UnknownFrame { kind, octets: format_octets(frame.payload) };
        let error = match frame.kind {
            _ if frame.channel != 0 => unexpected(),
            FrameKind::METHOD if frame.payload.len() >= METHOD_MIN => {
                return self.connection_method(frame, now, broker, out);
            }
            FrameKind::HEARTBEAT if frame.payload.is_empty() => return,
            FrameKind::HEADER if frame.payload.len() >= HEADER_MIN => unexpected(),
            FrameKind::BODY => unexpected(),
            _ => unknown(),
        };
        self.fail(error, (0, 0), now, broker, out);
    }

    fn connection_method<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let ids = method_id(frame.payload).unwrap_or((0, 0));
        match decode_method(frame.payload) {
            Ok(Method::Other(AMQPClass::Connection(method))) => {
                self.handle_connection_method(&method, ids, now, broker, out);
            }
            Ok(_) => self.unexpected_method(ids, now, broker, out),
            Err(error) => {
                let error = ConnectionError::decode(error, frame.payload);
                let method = error.method_of(frame.payload);
                self.fail(error, method, now, broker, out);
            }
        }
    }

    /// Handles a frame after the server sent connection.close. Only close-ok and a simultaneous
    /// close are processed.
    // rabbitmq: error classes
    fn frame_after_close(&mut self, frame: &Frame<'_>, expects: Expects, out: &mut Output) {
        if frame.channel != 0 || frame.kind != FrameKind::METHOD || expects == Expects::Nothing {
            return;
        }
        match method_id(frame.payload) {
            Some((10, 51)) => self.phase = Phase::Closed,
            Some((10, 50)) => {
                let ok = connection::AMQPMethod::CloseOk(connection::CloseOk {});
                leveret_codec::put_method(out.buf(), 0, &AMQPClass::Connection(ok));
            }
            _ => {}
        }
    }

    /// Replays a channel's buffered frames. Those that follow another pending call, or that would
    /// exceed the turn's budget or the limit on unread responses, are buffered again.
    pub(super) fn replay<B: Broker>(
        &mut self,
        number: u16,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let Some(bytes) = self.channels.get_mut(number).and_then(|channel| {
            (channel.state() == State::Open && !channel.is_waiting())
                .then(|| channel.take_buffered(&mut self.shared))
        }) else {
            return;
        };
        let mut rest = bytes.as_slice();
        while let Some((frame, after)) = buffered_frames::first_frame(rest, number) {
            if self.phase != Phase::Running {
                return;
            }
            if out.has_too_many_responses()
                && let Some(channel) = self.channels.get_mut(number)
                && channel.state() == State::Open
            {
                channel.buffer_frame(
                    &frame,
                    &mut Context { shared: &mut self.shared, broker, out, now },
                );
                if self.deferred.last() != Some(&number) {
                    self.deferred.push(number);
                }
            } else {
                let publish_must_wait = self.shared.client.budget.remaining() == 0
                    && method_id(frame.payload) == Some(BASIC_PUBLISH);
                if frame.kind == FrameKind::METHOD
                    && (publish_must_wait || broker.has_deferred_fan_out())
                    && let Some(channel) = self.channels.get_mut(number)
                {
                    channel.await_turn(broker);
                }
                self.channel_frame(&frame, &[], now, broker, out);
            }
            rest = after;
        }
    }

    /// Continues the replays that stopped at the limit on unread responses. If any remains
    /// afterwards, the limit is exceeded again, so new input cannot overtake its frames.
    pub(super) fn replay_deferred<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        if self.deferred.is_empty() || out.has_too_many_responses() {
            return;
        }
        for number in std::mem::take(&mut self.deferred) {
            self.replay(number, now, broker, out);
        }
        self.finish_turn(now, broker, out);
    }
}
