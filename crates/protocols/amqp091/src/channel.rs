//! The state of one channel, and the dispatch of its methods to the modules in `channel/`.
//!
//! ```text
//! Opening --ok--> Open --channel.close--> ClosedByClient --consumers cancelled, close-ok--> Gone
//!                  \----error, close-----> ClosedByServer --close-ok received-------------> Gone
//! ```

mod annotation;
mod authorize;
pub(crate) mod buffered_frames;
mod calls;
mod close;
mod confirms;
mod consume;
mod content;
mod deliver;
mod method_names;
mod publish;
mod reply_to;
mod topology;
mod transaction;

use leveret_codec::amqp::{AMQPClass, access as access_class, basic, channel, tx};
use leveret_codec::{
    DecodeError, FRAME_END, Frame, FrameKind, Method, Splitter, decode_method, method_id,
    put_method,
};
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::objects::{CHANNEL_BYTES, ObjectCharge};
use leveret_frontend::subscriber::{Consumers, SubscriberInfo};
use leveret_frontend::{ChannelInfo, ChannelStats, Declarer, Publisher, Subscriber};
use leveret_model::{ChannelKey, ConsumerId, Settlement};

use crate::connection::shared::{Context, Shared};
use crate::error::{ConnectionError, Fault};

use authorize::{Authorizing, Operation};
use buffered_frames::BufferedFrames;
use content::Content;
pub(crate) use deliver::DeliveryEncoder;
use reply_to::ReplyConsumer;
use topology::OkMethod;
use transaction::Transaction;

/// The class and method id of basic.publish. Errors in content frames report them.
pub(crate) const BASIC_PUBLISH: (u16, u16) = (60, 40);

/// The lifecycle state of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// channel.open-ok has not been sent yet.
    Opening,
    Open,
    /// The client sent channel.close and waits for close-ok.
    ClosedByClient,
    /// The server sent channel.close and waits for close-ok.
    ClosedByServer,
    /// The channel is closed and its number can be reused.
    Gone,
}

/// The channel's unanswered call, with the data needed to complete it. Incoming frames are buffered
/// until then.
#[derive(Debug)]
enum PendingCall {
    Open,
    Topology(Option<OkMethod>),
    Consume {
        nowait: bool,
    },
    Cancel {
        nowait: bool,
    },
    Get,
    Commit,
    /// The replay of the buffered frames waits for its next turn.
    Turn,
    Authorize(Box<Authorizing>),
}

/// One AMQP channel.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) key: ChannelKey,
    state: State,
    /// The class and method id being handled, for close methods; `(0, 0)` if none.
    method: (u16, u16),
    content: Content,
    publisher: Publisher,
    subscriber: Subscriber,
    declarer: Declarer,
    /// `Some` in transactional mode, which excludes confirm mode.
    transaction: Option<Box<Transaction>>,
    reply: Option<ReplyConsumer>,
    waiting: Option<PendingCall>,
    /// Consumers that the broker cancelled during a pending call. The client is notified after the
    /// call's reply.
    deferred_cancels: Vec<ConsumerId>,
    buffered: BufferedFrames,
    buffered_bytes: usize,
    /// Whether the channel is in the connection's list of channels with confirms to send.
    dirty: bool,
    stats: ChannelStats,
    _charge: ObjectCharge,
}

impl Channel {
    /// Creates a channel in [`State::Opening`].
    pub(crate) fn new(key: ChannelKey, prefetch: u16, charge: ObjectCharge) -> Self {
        Self {
            key,
            state: State::Opening,
            method: (0, 0),
            content: Content::Method,
            publisher: Publisher::new(key),
            subscriber: Subscriber::new(key, prefetch),
            declarer: Declarer::default(),
            transaction: None,
            reply: None,
            waiting: None,
            deferred_cancels: Vec::new(),
            buffered: BufferedFrames::default(),
            buffered_bytes: 0,
            dirty: false,
            stats: ChannelStats::default(),
            _charge: charge,
        }
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Returns the class and method id to report in a close method.
    pub(crate) fn method(&self) -> (u16, u16) {
        self.method
    }

    /// Returns whether a call is pending, so that incoming frames must be buffered.
    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Asks the node to admit the channel under its limits.
    pub(crate) fn open<B: Broker>(&mut self, context: &mut Context<'_, B>) -> Result<(), Fault> {
        // rabbitmq: a new channel starts without cached permissions
        if let Some(decisions) = context.shared.client.decisions() {
            decisions.clear_cache();
        }
        let user = context.shared.client.user_name.clone();
        self.call(Call::OpenChannel { user }, PendingCall::Open, context)
    }

    /// Buffers a frame until the pending call completes.
    pub(crate) fn buffer_frame<B>(&mut self, frame: &Frame<'_>, context: &mut Context<'_, B>) {
        let cost = self.buffered.push(frame);
        self.count_buffered(cost, context.shared);
    }

    /// Counts the input that the pending call itself keeps, unless the channel's charge covers it.
    fn count_pending(&mut self, bytes: usize, shared: &mut Shared) {
        if bytes > CHANNEL_BYTES {
            self.count_buffered(bytes, shared);
        }
    }

    /// Counts input that waits for the pending call, until [`Self::take_buffered`] or the close.
    fn count_buffered(&mut self, bytes: usize, shared: &mut Shared) {
        self.buffered_bytes += bytes;
        shared.buffered_bytes += bytes;
    }

    /// Takes the buffered frames.
    pub(crate) fn take_buffered(&mut self, shared: &mut Shared) -> Vec<u8> {
        shared.buffered_bytes -= std::mem::take(&mut self.buffered_bytes);
        self.buffered.take()
    }

    /// Handles channel.close-ok, which frees the channel number.
    pub(crate) fn on_close_ok(&mut self) {
        self.state = State::Gone;
    }

    /// Clears the current method, for an error that no method caused.
    pub(crate) fn clear_method(&mut self) {
        self.method = (0, 0);
    }

    /// Handles a frame on an open channel. `rest` is the input after the frame. Returns how many
    /// bytes of `rest` were consumed as well.
    #[inline]
    pub(crate) fn frame<B: Broker>(
        &mut self,
        frame: &Frame<'_>,
        rest: &[u8],
        splitter: &Splitter,
        context: &mut Context<'_, B>,
    ) -> Result<usize, Fault> {
        if !matches!(self.content, Content::Method) {
            self.content_frame(frame, context)?;
            return Ok(0);
        }
        if frame.kind != FrameKind::METHOD {
            self.method = (0, 0);
            return Err(ConnectionError::ExpectedMethod.into());
        }
        match decode_method(frame.payload) {
            Ok(Method::Publish(publish)) => {
                self.method = BASIC_PUBLISH;
                self.publish(&publish, frame.payload, rest, splitter, context)
            }
            Ok(Method::Ack { delivery_tag, multiple }) => {
                self.method = (60, 80);
                self.settle(delivery_tag, multiple, Settlement::Ack, context).map(|()| 0)
            }
            Ok(Method::Nack { delivery_tag, multiple, requeue }) => {
                self.method = (60, 120);
                let how = if requeue { Settlement::Requeue } else { Settlement::Reject };
                self.settle(delivery_tag, multiple, how, context).map(|()| 0)
            }
            Ok(Method::Reject { delivery_tag, requeue }) => {
                self.method = (60, 90);
                let how =
                    if requeue { Settlement::RequeueFailed } else { Settlement::RejectFailed };
                self.settle(delivery_tag, false, how, context).map(|()| 0)
            }
            Ok(Method::Other(class)) => {
                self.method = method_id(frame.payload).unwrap_or((0, 0));
                if let Err(fault) = self.dispatch(&class, frame.payload, context) {
                    let operation = || Operation::Method(frame.payload.to_vec());
                    self.authorize_or_fail(fault, operation, context)?;
                }
                Ok(0)
            }
            Err(error) => Err(self.undecodable(error, frame.payload)),
        }
    }

    #[cold]
    fn undecodable(&mut self, error: DecodeError, payload: &[u8]) -> Fault {
        let error = ConnectionError::decode(error, payload);
        self.method = error.method_of(payload);
        error.into()
    }

    fn dispatch<B: Broker>(
        &mut self,
        class: &AMQPClass,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        match class {
            AMQPClass::Basic(method) => self.basic(method, payload, context),
            AMQPClass::Queue(method) => self.queue(method, payload, context),
            AMQPClass::Exchange(method) => self.exchange(method, payload, context),
            AMQPClass::Channel(method) => self.channel(method, context),
            AMQPClass::Confirm(method) => self.confirm_class(method, context),
            AMQPClass::Tx(tx::AMQPMethod::Select(_)) => self.tx_select(context),
            AMQPClass::Tx(tx::AMQPMethod::Commit(_)) => self.tx_commit(context),
            AMQPClass::Tx(tx::AMQPMethod::Rollback(_)) => self.tx_rollback(context),
            AMQPClass::Access(access_class::AMQPMethod::Request(_)) => {
                self.access_ok(context);
                Ok(())
            }
            _ => Err(ConnectionError::UnimplementedMethod.into()),
        }
    }

    fn basic<B: Broker>(
        &mut self,
        method: &basic::AMQPMethod,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        match method {
            basic::AMQPMethod::Qos(method) => self.qos(method, payload, context),
            basic::AMQPMethod::Consume(method) => self.consume(method, context),
            basic::AMQPMethod::Cancel(method) => self.cancel(method, context),
            // rabbitmq: 4.3 accepts this reply to the basic.cancel of a consumer timeout
            basic::AMQPMethod::CancelOk(_) if self.subscriber.has_had_ack_timeout() => Ok(()),
            basic::AMQPMethod::Get(method) => self.get(method, context),
            basic::AMQPMethod::RecoverAsync(method) => self.recover(method.requeue, context),
            basic::AMQPMethod::Recover(method) => {
                self.recover(method.requeue, context)?;
                let ok = basic::AMQPMethod::RecoverOk(basic::RecoverOk {});
                self.reply(AMQPClass::Basic(ok), context);
                Ok(())
            }
            _ => Err(ConnectionError::UnimplementedMethod.into()),
        }
    }

    fn channel<B: Broker>(
        &mut self,
        method: &channel::AMQPMethod,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        match method {
            channel::AMQPMethod::Open(_) => Err(ConnectionError::ChannelOpenTwice.into()),
            channel::AMQPMethod::Close(_) => {
                self.close_by_client(context);
                Ok(())
            }
            channel::AMQPMethod::Flow(flow) if flow.active => {
                let ok = channel::AMQPMethod::FlowOk(channel::FlowOk { active: true });
                self.reply(AMQPClass::Channel(ok), context);
                Ok(())
            }
            channel::AMQPMethod::Flow(_) => Err(ConnectionError::FlowOff.into()),
            _ => Err(ConnectionError::UnimplementedMethod.into()),
        }
    }

    /// Sends access.request-ok with ticket 1. It is encoded here because `amq-protocol` cannot set
    /// the ticket.
    // rabbitmq: access.request
    fn access_ok<B>(&self, context: &mut Context<'_, B>) {
        let [high, low] = self.key.number.to_be_bytes();
        let kind = FrameKind::METHOD.0;
        let frame = [kind, high, low, 0, 0, 0, 6, 0, 30, 0, 11, 0, 1, FRAME_END];
        context.out.buf().extend_from_slice(&frame);
    }

    pub(crate) fn reply<B>(&self, method: AMQPClass, context: &mut Context<'_, B>) {
        put_method(context.out.buf(), self.key.number, &method);
    }

    fn reply_unless<B>(&self, nowait: bool, method: AMQPClass, context: &mut Context<'_, B>) {
        if !nowait {
            self.reply(method, context);
        }
    }

    /// Returns a snapshot for the management API.
    pub(crate) fn info(&mut self, consumers: &Consumers) -> ChannelInfo {
        let SubscriberInfo { consumers, unacked, uncommitted_acks, prefetch, global_prefetch } =
            self.subscriber.info(consumers);
        self.stats.flush();
        ChannelInfo {
            key: self.key,
            consumers,
            unacked,
            unconfirmed: self.publisher.unconfirmed(),
            uncommitted: self.transaction.as_ref().map_or(0, |it| it.n_uncommitted()),
            uncommitted_acks,
            prefetch,
            global_prefetch,
            confirm: self.publisher.is_confirming(),
            transactional: self.transaction.is_some(),
            waiting: self.is_waiting(),
            counters: self.stats.totals,
            flows: self.stats.info(),
        }
    }

    /// Discards the cached routes, which depend on the user's permissions.
    pub(crate) fn clear_routes(&mut self) {
        self.publisher.clear_routes();
    }
}
