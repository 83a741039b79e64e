//! The end of a shovel at an AMQP 1.0 broker. Hot path.
//!
//! It takes the methods of a consumer or a publisher and answers with their events, so that one
//! transfer serves both protocols. A message crosses the transfer as a record: 0-9-1 properties, a
//! body, and the extension section that restores the bare message.

mod edits;
mod receiver;
mod sender;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use leveret_amqp10::{DeliveryState, Role, condition};
use leveret_client::amqp10::{self as client, Error, LinkOptions, Scope, Session, Settings};
use leveret_codec::amqp::{AMQPClass, basic, channel, confirm, connection};
use leveret_codec::amqp_types::ShortString;
use leveret_model::Settlement;
use tokio::time::{Interval, MissedTickBehavior};

pub(crate) use edits::{Edits, Forwarder};
use receiver::Receiver;
use sender::Sender;

use super::control::{Control, Outlet};
use super::event::Event;
use super::wire::Wire;
use super::{
    ACCESS_REFUSED, DATA_CHANNEL, NOT_FOUND, PRECONDITION_FAILED, RESOURCE_LOCKED, Reading, Reply,
    STREAM_OFFSET,
};
use crate::endpoint::Endpoint;
use crate::error::printable;
use crate::hash::fnv1a;
use crate::limits::{WINDOW_MESSAGES_MAX, body_bytes_max};
use crate::message::Message;
use crate::{Host, LinkError};

/// The room in a message for all but its body.
const HEAD_BYTES_MAX: usize = 1 << 20;

/// The session's only link.
const LINK: client::LinkIndex = 0;

/// The node that a shovel attaches to.
#[derive(Clone, Default)]
pub(crate) struct Node {
    pub(crate) address: String,
    /// The changes to the messages for a destination.
    pub(crate) edits: Edits,
    pub(crate) forwarder: Option<Forwarder>,
}

/// The response to a method.
enum Answer {
    Reply(u16),
    Refusal(u16, LinkError),
    ChannelClosed(u16),
    Subscribed(ShortString),
    Unsubscribed,
}

/// The reason why reading has stopped.
enum Failure {
    Session(Error),
    Message(LinkError),
}

pub(super) struct Amqp10 {
    pub(super) wire: Wire,
    session: Session,
    container_id: String,
    address: String,
    ticks: Option<Interval>,
    /// Whether the broker has given a sign of life since the last tick.
    has_heard: bool,
    answers: VecDeque<Answer>,
    /// The response that waits for the broker's attach.
    on_attached: Option<Answer>,
    /// Whether the receiving link has named its start in a stream.
    has_offset: bool,
    receiver: Receiver,
    sender: Sender,
}

impl Amqp10 {
    /// Logs in and begins the session. The caller limits the time.
    pub(super) async fn open(
        mut wire: Wire,
        (host, endpoint): (&dyn Host, &Endpoint),
        (role, name): (&str, &str),
        node: &Node,
    ) -> Result<Self, LinkError> {
        let options = endpoint.amqp10()?;
        let identity = format!("{} {name} {role} {}", host.node_name(), host.unix_millis());
        let unique = || format!("leveret-shovel-{:016x}", fnv1a(identity.bytes()));
        let container_id = options.container_id.map_or_else(unique, str::to_owned);
        let settings = Settings {
            credentials: options.credentials,
            hostname: &options.hostname,
            container_id: &container_id,
            connection_name: &printable(name),
            idle_timeout_ms: options.idle_timeout_ms,
            frame_bytes_max: options.frame_bytes_max,
            message_bytes_max: body_bytes_max(host) + HEAD_BYTES_MAX,
        };
        let mut session =
            Session::start_with(&settings, Some(leveret_model::link::CAPABILITY), &mut wire.output);
        poll_fn(|cx| {
            let polled = wire.poll_io(cx, Reading::On);
            let has_progressed = polled.map_err(|error| error.context("no AMQP 1.0 session"))?;
            let (input, output) = wire.buffers();
            session.receive(input, output, |_| Ok(())).map_err(|error| explain(&error))?;
            if session.is_open() {
                return Poll::Ready(Ok::<_, LinkError>(()));
            }
            if has_progressed {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await?;
        Ok(Self {
            ticks: session.tick_interval_ms().map(ticks),
            wire,
            session,
            container_id,
            address: node.address.clone(),
            has_heard: true,
            answers: VecDeque::new(),
            on_attached: None,
            has_offset: false,
            receiver: Receiver::default(),
            sender: Sender::new(node),
        })
    }

    /// Renews the credit, reads once, writes and checks heartbeats. Returns whether bytes moved.
    pub(super) fn poll_io(
        &mut self,
        cx: &mut Context<'_>,
        reading: Reading,
    ) -> Result<bool, LinkError> {
        while let Some(ticks) = &mut self.ticks
            && ticks.poll_tick(cx).is_ready()
        {
            let has_heard = std::mem::take(&mut self.has_heard) || reading == Reading::Suspended;
            let elapsed_ms = ticks.period().as_millis() as u32;
            let ticked = self.session.tick(elapsed_ms, has_heard, &mut self.wire.output);
            ticked.map_err(|error| explain(&error))?;
        }
        if self.on_attached.is_none() {
            self.receiver.renew_credit(&mut self.session, &mut self.wire.output);
        }
        let n_unread = self.wire.buffers().0.unread().len();
        let has_progressed = self.wire.poll_io(cx, reading)?;
        self.has_heard |= self.wire.buffers().0.unread().len() > n_unread;
        Ok(has_progressed)
    }

    /// Passes the input to `control` and `handle`. Returns whether there was any.
    pub(super) fn read(
        &mut self,
        control: &mut Control,
        is_broken: &mut bool,
        mut handle: impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<bool, LinkError> {
        let Self { wire, session, answers, on_attached, receiver, sender, .. } = self;
        let (input, output) = wire.buffers();
        let received = session.receive(input, output, |event| {
            match event {
                client::Event::Attached(_) => answers.extend(on_attached.take()),
                client::Event::Message { tag, payload, .. } => {
                    receiver.on_message(tag, payload, &mut handle).map_err(Failure::Message)?;
                }
                client::Event::Outcome { sequences, state } => {
                    // Older messages have been settled, because the window holds no more.
                    let oldest = sender.n_begun().saturating_sub(WINDOW_MESSAGES_MAX as u64);
                    (sequences.start.max(oldest)..sequences.end)
                        .try_for_each(|sequence| handle(outcome(sequence, state)))
                        .map_err(Failure::Message)?;
                }
            }
            Ok(())
        });
        receiver.end_batch(session, output);
        if self.session.is_stream(LINK) && !self.has_offset {
            return Err(LinkError::new(
                "the source is a stream, so set 'x-stream-offset' in 'src-consumer-args': without \
                 a stored start, a reconnect would skip messages",
            ));
        }
        let has_answered = self.answer(control, &mut handle)?;
        if self.session.is_closed() {
            control.on_closed();
        }
        match received {
            Ok(has_read) => Ok(has_read || has_answered),
            Err(Failure::Session(error @ Error::Ended { scope: Scope::Link, .. })) => {
                control.on_channel_error(DATA_CHANNEL, explain(&error)).map(|()| true)
            }
            Err(Failure::Session(error)) => {
                // The messages before one that cannot be taken are still settled.
                *is_broken |= !matches!(error, Error::MessageTooLarge(_) | Error::UnknownFormat(_));
                Err(explain(&error))
            }
            Err(Failure::Message(error)) => Err(error),
        }
    }

    fn answer(
        &mut self,
        control: &mut Control,
        handle: &mut impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<bool, LinkError> {
        let has_answers = !self.answers.is_empty();
        while let Some(answer) = self.answers.pop_front() {
            match answer {
                Answer::Reply(channel) => control.on_reply(channel, Reply::default(), self)?,
                Answer::Refusal(channel, error) => control.on_channel_error(channel, error)?,
                Answer::ChannelClosed(channel) => control.on_channel_closed(channel),
                Answer::Subscribed(tag) => {
                    control.on_basic_reply();
                    handle(Event::Subscribed(tag))?;
                }
                Answer::Unsubscribed => {
                    control.on_basic_reply();
                    handle(Event::Unsubscribed)?;
                }
            }
        }
        Ok(has_answers)
    }

    /// Settles the delivery `tag`, or with `is_multiple` all up to it, where 0 means all.
    pub(super) fn settle(&mut self, tag: u64, is_multiple: bool, how: Settlement) {
        let tags = match (is_multiple, tag) {
            (false, _) => tag..=tag,
            (true, 0) => 0..=u64::MAX,
            (true, _) => 0..=tag,
        };
        let is_ack = how == Settlement::Ack;
        let state = if is_ack { DeliveryState::Accepted } else { DeliveryState::Released };
        self.receiver.settle(tags, state, &self.session, &mut self.wire.output);
    }

    pub(super) fn partial_bytes(&self) -> Option<usize> {
        self.session.partial_message(LINK).map(|(_, bytes)| bytes.len())
    }

    pub(super) fn store_partial_message(&mut self, host: &dyn Host) -> io::Result<()> {
        let Some((tag, bytes)) = self.session.partial_message(LINK) else {
            unreachable!("the caller has seen a partial message");
        };
        self.receiver.store_start(tag, bytes, host)?;
        self.session.release_partial_message(LINK);
        Ok(())
    }

    /// Returns whether the broker accepts another frame of a message.
    #[inline]
    pub(super) fn has_credit(&self) -> bool {
        self.session.can_send(LINK)
    }

    /// Buffers the next frame of a message. Returns whether that was the last.
    pub(super) fn publish(&mut self, message: &Message) -> Result<bool, LinkError> {
        self.sender.send_frame(message, &mut self.session, &mut self.wire.output)
    }

    /// Requests the link, and keeps `answer` until the broker has accepted it.
    fn attach(&mut self, options: LinkOptions<'_>, answer: Answer) {
        let name = if options.name.is_empty() { &self.container_id } else { options.name };
        let options = LinkOptions { name, address: &self.address, ..options };
        match self.session.attach(&options, &mut self.wire.output) {
            Ok(index) => {
                assert_eq!(index, LINK, "a connection has one link");
                self.on_attached = Some(answer);
            }
            Err(error) => {
                // A consumer without a link has no credit to renew.
                self.receiver = Receiver::default();
                self.answers.push_back(Answer::Refusal(DATA_CHANNEL, explain(&error)));
            }
        }
    }

    /// Starts a consumer. A later one takes over the link of the first.
    fn consume(&mut self, consume: &basic::Consume) {
        let is_first = !self.receiver.has_consumed();
        let answer = Answer::Subscribed(self.receiver.start(consume));
        if !is_first {
            return self.answers.push_back(answer);
        }
        let arguments: leveret_codec::Table = (&consume.arguments).into();
        self.has_offset = arguments.contains_key(STREAM_OFFSET);
        let (filter, properties) = receiver::link_maps(&arguments);
        let options = LinkOptions {
            name: consume.consumer_tag.as_str(),
            role: Role::Receiver,
            filter: filter.view(),
            properties: properties.view(),
            ..LinkOptions::default()
        };
        self.attach(options, answer);
    }
}

impl Outlet for Amqp10 {
    fn send(&mut self, channel: u16, method: &AMQPClass) {
        let session = &mut self.session;
        let output = &mut self.wire.output;
        match method {
            AMQPClass::Channel(channel::AMQPMethod::Open(_)) => {
                self.answers.push_back(Answer::Reply(channel));
            }
            AMQPClass::Channel(channel::AMQPMethod::Close(_)) => {
                self.receiver.close(session, output);
                self.answers.push_back(Answer::ChannelClosed(channel));
            }
            AMQPClass::Confirm(confirm::AMQPMethod::Select(_)) => {
                let options = LinkOptions { role: Role::Sender, ..LinkOptions::default() };
                self.attach(options, Answer::Reply(channel));
            }
            AMQPClass::Basic(basic::AMQPMethod::Qos(qos)) => {
                self.receiver.set_prefetch(qos.prefetch_count);
            }
            AMQPClass::Basic(basic::AMQPMethod::Consume(consume)) => self.consume(consume),
            AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)) => {
                self.receiver.cancel(&cancel.consumer_tag, session, output);
                self.answers.push_back(Answer::Unsubscribed);
            }
            AMQPClass::Connection(connection::AMQPMethod::Close(_)) => session.close(output),
            _ => {
                let error = LinkError::new("AMQP 1.0 cannot declare queues and exchanges");
                self.answers.push_back(Answer::Refusal(channel, error));
            }
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Session(error)
    }
}

fn ticks(interval_ms: u32) -> Interval {
    let mut ticks = tokio::time::interval(Duration::from_millis(interval_ms.into()));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.reset();
    ticks
}

fn outcome(sequence: u64, state: DeliveryState<'_>) -> Event<'static> {
    match state {
        DeliveryState::Accepted => Event::Ack { sequence, is_multiple: false },
        DeliveryState::Released => Event::Released { sequence },
        _ => Event::Nack { sequence, is_multiple: false },
    }
}

/// Words an error, with the reply code that AMQP 0-9-1 has for its condition.
fn explain(error: &Error) -> LinkError {
    let text = printable(&error.to_string());
    let Error::Ended { condition, .. } = error else { return LinkError::new(text) };
    let code = match condition.as_str() {
        condition::UNAUTHORIZED_ACCESS => ACCESS_REFUSED,
        condition::NOT_FOUND => NOT_FOUND,
        condition::RESOURCE_LOCKED => RESOURCE_LOCKED,
        condition::PRECONDITION_FAILED
        | condition::INVALID_FIELD
        | condition::NOT_IMPLEMENTED
        | condition::DECODE_ERROR
        | condition::MESSAGE_SIZE_EXCEEDED => PRECONDITION_FAILED,
        _ => return LinkError::new(text),
    };
    LinkError::closed(code, text)
}
