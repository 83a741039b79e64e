//! Executes the frames of an open connection on its one channel.
//!
//! A frame that needs the node or an external backend becomes a list of operations. They run in
//! order, and the next frame waits for them. An operation checks permissions before it has any
//! effect, so it can be repeated once a backend has decided.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_codec::Table;
use leveret_frontend::connection::Operations;
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::declarer::{Binding, Step, TopologyRequest};
use leveret_frontend::objects::ObjectCharge;
use leveret_frontend::subscriber::{self, Consumers, Input, SubscribeContext, Tags};
use leveret_frontend::{
    Access, Answer, ChannelInfo, ChannelStats, ClientState, Commit, Confirmation, Declarer,
    Message, Output, Publisher, Put, StagedMessages, StagingFailure, Subscriber, check_body_size,
};
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::view::DeleteConditions;
use leveret_model::{
    BODY_BY_REFERENCE, Body, BrokerError, ChannelKey, Command, Confirm, ConsumerId, Delivery,
};

use crate::context::Context;
use crate::declare;
use crate::destination::{self, Destination, TEMP_QUEUE};
use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, StoredFrame};
use crate::handshake::Terms;
use crate::message::PropertiesEncoder;
use crate::responses::{Response, Responses};
use crate::subscriptions::{self, AckMode, Settle, Subscription, Subscriptions};
use crate::transactions::Transactions;
use crate::usage::Charge;

/// The number of the connection's channel.
pub(crate) const CHANNEL: u16 = 1;

#[derive(Debug)]
enum Op {
    /// A SEND whose queues may be missing.
    Send(StoredFrame),
    /// A SEND whose queues have been declared.
    Publish(StoredFrame),
    /// Checks and publishes the messages that the SENDs of a COMMIT have staged.
    Commit,
    /// Waits until all publishes are confirmed.
    AwaitConfirms,
    Settle(Settle),
    /// Ends a COMMIT, whose frames count against the vhost until then.
    Uncharge {
        _charge: Charge,
    },
    Topology(Box<TopologyRequest>),
    Subscribe(Box<NewSubscription>),
    Unsubscribe(Arc<str>),
    /// Deletes the exclusive queues. The answer shows that the node has processed the settlements.
    Leave,
    Receipt(Vec<u8>),
}

#[derive(Clone, Debug)]
struct NewSubscription {
    tag: Arc<str>,
    /// An empty queue name means the last declared queue.
    subscription: Subscription,
    prefetch: u16,
    arguments: Table,
}

/// The reason why no operation can run.
#[derive(Debug)]
enum Wait {
    Open,
    Topology,
    /// A COMMIT waits for room in its queues, or for its next turn.
    Room(Box<Commit>),
    Subscribe(Subscription),
    Unsubscribe(Arc<str>),
    Leave,
}

#[derive(Debug)]
pub(crate) struct StompSession {
    key: ChannelKey,
    /// Whether the node counts the channel against its limits, or will once it answers.
    is_counted: bool,
    ops: VecDeque<Op>,
    /// The operations that replace those of the current SUBSCRIBE if its queue is found missing. An
    /// auto-delete queue stays visible for a moment after its last consumer has left.
    second_attempt: Vec<Op>,
    wait: Option<Wait>,
    /// The wait of the first operation for a backend.
    operations: Operations,
    publisher: Publisher,
    subscriber: Subscriber,
    declarer: Declarer,
    stats: ChannelStats,
    subscriptions: Subscriptions,
    transactions: Transactions,
    /// The messages of the COMMIT that is being executed, until they are checked.
    staged: Option<Box<StagedMessages>>,
    /// Whether the broker has refused a COMMIT, or has not published all of it.
    is_commit_refused: bool,
    pub(crate) responses: Responses,
    encoder: PropertiesEncoder,
    address: Vec<u8>,
    /// The last `/queue/` that was found to exist, and the routing version at that time.
    known_queue: (String, u64),
}

impl StompSession {
    pub(crate) fn new(client: &ClientState) -> Self {
        let key = ChannelKey { number: CHANNEL, incarnation: 1, ..client.key() };
        let mut publisher = Publisher::new(key);
        // A later receipt covers the messages that ask for none.
        publisher.enable_confirms();
        Self {
            key,
            is_counted: false,
            ops: VecDeque::new(),
            second_attempt: Vec::new(),
            wait: None,
            operations: Operations::default(),
            publisher,
            subscriber: Subscriber::new(key, 0),
            declarer: Declarer::default(),
            stats: ChannelStats::default(),
            subscriptions: Subscriptions::default(),
            transactions: Transactions::default(),
            staged: None,
            is_commit_refused: false,
            responses: Responses::default(),
            encoder: PropertiesEncoder::default(),
            address: Vec::new(),
            known_queue: (String::new(), 0),
        }
    }

    /// Opens the channel, which counts towards the limits of the user and the node.
    pub(crate) fn open<B: Broker>(&mut self, cx: &mut Context<'_, B>, out: &mut Output) -> Outcome {
        self.is_counted = true;
        self.call(Call::OpenChannel { user: cx.client.user_name.clone() }, Wait::Open, cx, out)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_counted && !matches!(self.wait, Some(Wait::Open))
    }

    /// Returns whether the next operation, or else the next frame, can be executed.
    pub(crate) fn is_ready(&self) -> bool {
        let awaits_confirms = matches!(self.ops.front(), Some(Op::AwaitConfirms));
        let is_held = awaits_confirms && self.publisher.unconfirmed() > 0;
        let is_waiting = self.wait.is_some() || self.operations.is_waiting();
        !(is_waiting || is_held || self.responses.is_full())
    }

    /// Returns whether the last frame is not completely executed.
    pub(crate) fn is_busy(&self) -> bool {
        self.wait.is_some() || !self.ops.is_empty()
    }

    /// Returns the size of a SEND that waits for its queues or for a backend. Those of a COMMIT
    /// count with their transaction.
    #[inline]
    pub(crate) fn held_send_bytes(&self) -> usize {
        match self.ops.iter().find(|op| !matches!(op, Op::Topology(_) | Op::Subscribe(_))) {
            Some(Op::Publish(frame)) if self.staged.is_none() => frame.n_bytes(),
            _ => 0,
        }
    }

    /// Executes a frame, or starts to. The session must not be busy.
    pub(crate) fn handle<B: Broker>(
        &mut self,
        frame: Frame<'_>,
        cx: &mut Context<'_, B>,
    ) -> Outcome {
        let mut receipt = frame.get("receipt");
        let transaction = frame.get("transaction");
        let result = match (frame.command, transaction.as_deref()) {
            (b"SEND", None) => self.send(frame, cx),
            (b"SEND", Some(id)) => {
                // The transaction must not commit without this message.
                let checked = self.check_send(frame, cx).map_err(Fault::into_fatal);
                let added = checked.and_then(|()| {
                    self.transactions.add_send(id, frame.to_stored(), &cx.terms.settings)
                });
                // Its receipt is due when the message is confirmed.
                added.map(|()| receipt = None)
            }
            (b"ACK" | b"NACK", id) => {
                self.subscriptions.parse_settle(frame, cx.terms).and_then(|settle| match id {
                    Some(id) => self.transactions.add_settle(id, settle, &cx.terms.settings),
                    None => self.settle(&settle, cx),
                })
            }
            (b"SUBSCRIBE", _) => self.plan_subscribe(frame, cx),
            (b"UNSUBSCRIBE", _) => self.plan_unsubscribe(frame),
            (b"BEGIN", _) => {
                let object = ObjectCharge::for_transaction(cx.client, cx.broker);
                self.transactions.begin(frame, &cx.client.vhost, object, cx.terms)
            }
            (b"COMMIT", _) => self.plan_commit(frame),
            (b"ABORT", _) => self.transactions.take(frame).map(drop),
            (b"DISCONNECT", _) => {
                self.stop(cx);
                self.ops.push_back(Op::Leave);
                Ok(())
            }
            (b"CONNECT" | b"STOMP", _) => Err(Fault::fatal("Bad command", "Already connected")),
            (command, _) => {
                let command = String::from_utf8_lossy(command);
                Err(Fault::refuse(
                    "Bad command",
                    format!("Could not interpret command {command:?}"),
                ))
            }
        };
        result.map_err(|fault| fault.of_receipt(receipt.as_deref()))?;
        match receipt.map(Vec::from) {
            Some(id) if self.is_busy() => self.ops.push_back(Op::Receipt(id)),
            Some(id) => self.responses.push(Response::Receipt(id)),
            None => {}
        }
        Ok(())
    }

    /// Runs the next operation. The session must be ready and busy.
    pub(crate) fn advance<B: Broker>(
        &mut self,
        cx: &mut Context<'_, B>,
        out: &mut Output,
    ) -> Outcome {
        let Some(op) = self.ops.pop_front() else { unreachable!("the session has no operation") };
        let result = self.run(&op, cx, out);
        // A SEND asks the backend itself, for the publish that it then queues.
        if !matches!(op, Op::Send(_)) && self.must_repeat(&result, cx) {
            self.ops.push_front(op);
            return Ok(());
        }
        result.or_else(|fault| self.retry_or_fail(fault))
    }

    /// Handles the failure of an operation.
    fn retry_or_fail(&mut self, fault: Box<Fault>) -> Outcome {
        if self.second_attempt.is_empty() || !fault.is_not_found() {
            return Err(self.of_pending_frame(fault));
        }
        let receipt = self.ops.pop_back_if(|op| matches!(op, Op::Receipt(_)));
        self.ops = std::mem::take(&mut self.second_attempt).into_iter().chain(receipt).collect();
        Ok(())
    }

    /// Makes a fault end the frame that has been partly executed, and with it the connection.
    fn of_pending_frame(&self, fault: Box<Fault>) -> Box<Fault> {
        let mut receipts = self.ops.iter().filter_map(|op| match op {
            Op::Receipt(id) => Some(&id[..]),
            _ => None,
        });
        fault.into_fatal().of_receipt(receipts.next())
    }

    fn must_repeat<B: Broker>(&mut self, result: &Outcome, cx: &mut Context<'_, B>) -> bool {
        self.operations.must_repeat(result, self.key, cx.client, cx.broker, cx.now)
    }

    fn run<B: Broker>(&mut self, op: &Op, cx: &mut Context<'_, B>, out: &mut Output) -> Outcome {
        let (call, wait) = match op {
            Op::Send(frame) => {
                cx.client.budget.spend_on_input(frame.header_bytes());
                return self.send(frame.view(), cx);
            }
            Op::Publish(frame) => {
                let header = destination::header(frame.view())?;
                let reply_queue = self.reply_queue(frame.view())?.and_then(Result::ok);
                return self.publish(frame.view(), &Destination::parse(&header)?, reply_queue, cx);
            }
            Op::Commit => return self.begin_commit(cx),
            Op::AwaitConfirms => return self.collect_confirms(cx.client),
            Op::Settle(settle) => return self.settle(settle, cx),
            Op::Uncharge { .. } => return Ok(()),
            Op::Receipt(id) => {
                self.responses.push(Response::Receipt(id.clone()));
                return Ok(());
            }
            Op::Topology(request) => {
                match self.declarer.start((**request).clone(), cx.client, cx.broker)? {
                    Step::Done(_) => return Ok(()),
                    Step::Call(call) => (call, Wait::Topology),
                }
            }
            Op::Subscribe(new) => self.subscribe(new, cx)?,
            Op::Unsubscribe(tag) => {
                let Some(call) = self.subscriber.unsubscribe(tag, cx.consumers) else {
                    unreachable!("each subscription has a consumer");
                };
                (call, Wait::Unsubscribe(Arc::clone(tag)))
            }
            Op::Leave => {
                (Call::Command(Command::DeleteOwned { connection: cx.client.id }), Wait::Leave)
            }
        };
        self.call(call, wait, cx, out)
    }

    fn call<B: Broker>(
        &mut self,
        call: Call,
        wait: Wait,
        cx: &mut Context<'_, B>,
        out: &mut Output,
    ) -> Outcome {
        self.wait = Some(wait);
        cx.client.call(self.key, call, cx.broker).map_or(Ok(()), |it| self.complete(it, cx, out))
    }

    /// Handles an asynchronous answer to the channel.
    pub(crate) fn on_answer<B: Broker>(
        &mut self,
        answer: Answer,
        cx: &mut Context<'_, B>,
        out: &mut Output,
    ) -> Outcome {
        if matches!(answer, Answer::Noted) {
            self.operations.poll();
        } else if !self.subscriber.absorb(&answer) && self.wait.is_some() {
            self.complete(answer, cx, out).or_else(|fault| self.retry_or_fail(fault))?;
        }
        Ok(())
    }

    fn complete<B: Broker>(
        &mut self,
        answer: Answer,
        context: &mut Context<'_, B>,
        out: &mut Output,
    ) -> Outcome {
        let terms = context.terms;
        let cx = &mut context.for_subscriber(&mut self.stats);
        match (self.wait.take(), answer) {
            (Some(Wait::Open), Answer::Opened(result)) => {
                self.is_counted = result.is_ok();
                result?;
                cx.client.counters.channels_opened += 1;
            }
            (Some(Wait::Topology), answer) => _ = self.declarer.finish(answer, cx.client)?,
            (Some(Wait::Subscribe(subscription)), Answer::Consuming(result)) => {
                self.subscriptions.insert(self.subscriber.on_subscribed(result, cx)?, subscription);
                self.second_attempt = Vec::new();
            }
            (Some(Wait::Unsubscribe(tag)), Answer::Cancelled(last)) => {
                self.subscriber.on_unsubscribed(
                    &last,
                    cx,
                    &mut self.subscriptions.sink(terms, out),
                );
                self.subscriptions.remove(&tag);
            }
            // If this fails, the node deletes the queues when the socket closes.
            (Some(Wait::Leave), Answer::Applied(_)) => {}
            (wait, answer) => {
                let text = format!("unexpected answer {answer:?} to {wait:?}");
                return Err(BrokerError::Internal(text.into()).into());
            }
        }
        Ok(())
    }

    /// Publishes a SEND at once if its queues exist and its permissions are known.
    fn send<B: Broker>(&mut self, frame: Frame<'_>, cx: &mut Context<'_, B>) -> Outcome {
        let header = destination::header(frame)?;
        let destination = Destination::parse(&header)?;
        let mut needed = Vec::new();
        if let Destination::Queue(name) = &destination
            && !self.has_queue(name, cx)
        {
            needed.push(Op::Topology(declare::shared_queue(name, frame)?.into()));
        }
        let reply_queue = self.reply_queue(frame)?.transpose().unwrap_or_else(|tag| {
            let subscription =
                Subscription { queue: "".into(), ack: AckMode::Auto, owns_queue: true };
            let new = NewSubscription { tag, subscription, prefetch: 0, arguments: Table::new() };
            needed.extend([
                Op::Topology(declare::temporary_queue().into()),
                Op::Subscribe(new.into()),
            ]);
            None
        });
        if needed.is_empty() {
            let result = self.publish(frame, &destination, reply_queue, cx);
            if !self.must_repeat(&result, cx) {
                return result;
            }
        } else {
            self.check_send(frame, cx)?;
        }
        self.ops.push_front(Op::Publish(frame.to_stored()));
        needed.into_iter().rev().for_each(|op| self.ops.push_front(op));
        Ok(())
    }

    /// Runs the checks of a SEND that do not depend on the broker's state.
    fn check_send<B>(&mut self, frame: Frame<'_>, cx: &Context<'_, B>) -> Outcome {
        Destination::parse(&destination::header(frame)?)?;
        self.encoder.encode(frame, None)?;
        Ok(check_body_size(frame.body.len() as u64, cx.config.max_message_size)?)
    }

    fn has_queue<B: Broker>(&mut self, name: &str, cx: &Context<'_, B>) -> bool {
        let known = &mut self.known_queue;
        let version = cx.broker.routing_version();
        if known.0 != name || known.1 != version {
            if Access::new(cx.client, &cx.broker.topology()).find_queue(name).is_none() {
                return false;
            }
            name.clone_into(&mut known.0);
            known.1 = version;
        }
        true
    }

    /// If a SEND wants its reply in a `/temp-queue/`, returns the queue's name, or else the tag of
    /// the subscription that is missing.
    fn reply_queue(&self, frame: Frame<'_>) -> Outcome<Option<Result<Arc<str>, Arc<str>>>> {
        let Some(id) = frame.text("reply-to")?.filter(|id| id.starts_with(TEMP_QUEUE)) else {
            return Ok(None);
        };
        let tag = subscriptions::tag_of_id("reply-to", &id)?;
        Ok(Some(self.subscriptions.get(&tag).map(|found| Arc::clone(&found.queue)).ok_or(tag)))
    }

    fn publish<B: Broker>(
        &mut self,
        frame: Frame<'_>,
        destination: &Destination<'_>,
        reply_queue: Option<Arc<str>>,
        cx: &mut Context<'_, B>,
    ) -> Outcome {
        check_body_size(frame.body.len() as u64, cx.config.max_message_size)?;
        let properties = self.encoder.encode(frame, reply_queue.as_deref())?;
        self.address.clear();
        for name in destination.address(&cx.terms.settings.default_topic_exchange) {
            self.address.push(name.len() as u8);
            self.address.extend_from_slice(name.as_bytes());
        }
        let shared = (frame.body.len() >= BODY_BY_REFERENCE).then(|| frame.share_body());
        let body = shared.as_ref().map_or(Body::Inline(frame.body), Body::Shared);
        let message = Message { address: &self.address, mandatory: false, properties, body };
        let context = &mut cx.for_publisher(&mut self.stats, self.staged.as_deref_mut());
        self.publisher.publish(&message, context)?;
        self.responses.note_publishes(self.staged.is_none().into());
        Ok(())
    }

    pub(crate) fn put<B: Broker>(&mut self, put: &Put<'_>, cx: &mut Context<'_, B>) -> Outcome {
        self.publisher.put(put, &mut cx.for_publisher(&mut self.stats, None))?;
        self.responses.note_publishes(1);
        Ok(())
    }

    /// Plans a COMMIT in the steps of a [`Commit`]. Its frames are charged already.
    fn plan_commit(&mut self, frame: Frame<'_>) -> Outcome {
        let transaction = self.transactions.take(frame)?;
        let checked = self.subscriptions.check_settles(&transaction.settles, &self.subscriber);
        checked.map_err(Fault::into_fatal)?;
        let receipt_of = |send: &StoredFrame| send.view().get("receipt").map(Vec::from);
        let receipts = Vec::from_iter(transaction.sends.iter().filter_map(receipt_of));
        self.staged = Some(Box::default());
        // The check begins with the SENDs, which need their rights to be staged.
        self.is_commit_refused = true;
        self.ops.extend(transaction.sends.into_iter().map(Op::Send));
        self.ops.push_back(Op::Commit);
        self.ops.extend(receipts.into_iter().map(Op::Receipt));
        self.ops.extend((!transaction.settles.is_empty()).then_some(Op::AwaitConfirms));
        self.ops.extend(transaction.settles.into_iter().map(Op::Settle));
        self.ops.push_back(Op::Uncharge { _charge: transaction.charge });
        Ok(())
    }

    fn begin_commit<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Outcome {
        let Some(staged) = self.staged.as_deref() else { unreachable!("a COMMIT stages") };
        self.is_commit_refused = !staged.is_too_large();
        match staged.failure() {
            None => staged.check_rights(cx.client, &*cx.broker)?,
            Some(StagingFailure::Refused) => return Err(Fault::rejected()),
            Some(_) => {
                return Err(Fault::fatal("Transaction too large", "Its messages do not fit"));
            }
        }
        let staged = *self.staged.take().unwrap_or_default();
        let commit = Commit::begin(self.key, staged, cx.client, cx.broker, cx.now);
        self.advance_commit(Box::new(commit), cx)
    }

    /// Publishes the messages of a commit once all their queues have room.
    fn advance_commit<B: Broker>(
        &mut self,
        mut commit: Box<Commit>,
        cx: &mut Context<'_, B>,
    ) -> Outcome {
        if commit.check(cx.broker).map_err(|_| Fault::rejected())? {
            if commit.needs_recheck() {
                commit.recheck_rights(cx.client, &*cx.broker)?;
            }
            let n = commit.publish_with(&mut self.publisher, cx.client, cx.broker, cx.now);
            self.responses.note_publishes(n);
        }
        if commit.is_published() {
            self.is_commit_refused = false;
        } else {
            self.wait = Some(Wait::Room(commit));
        }
        Ok(())
    }

    /// Handles a queue's answer to the check of a commit, or the commit's next turn.
    pub(crate) fn on_found<B: Broker>(
        &mut self,
        ticket: u64,
        result: &Result<Found, LookupError>,
        cx: &mut Context<'_, B>,
    ) -> Outcome {
        // Otherwise the session has stopped.
        let waiting = self.wait.take_if(|wait| matches!(wait, Wait::Room(_)));
        let Some(Wait::Room(mut commit)) = waiting else { return Ok(()) };
        commit.on_found(ticket, result, &*cx.broker);
        self.advance_commit(commit, cx).map_err(|fault| self.of_pending_frame(fault))
    }

    fn settle<B: Broker>(&mut self, settle: &Settle, cx: &mut Context<'_, B>) -> Outcome {
        let subscriber = &mut self.subscriber;
        let cx = &mut cx.for_subscriber(&mut self.stats);
        self.subscriptions.take_earlier(settle, |tag| {
            // It fails only for a delivery that the broker has taken back.
            _ = subscriber.settle(Tags::One(tag), settle.how, cx);
        });
        subscriber.settle(Tags::One(settle.tag), settle.how, cx).map_err(|error| (*error).into())
    }

    fn plan_subscribe<B: Broker>(&mut self, frame: Frame<'_>, cx: &mut Context<'_, B>) -> Outcome {
        let header = destination::header(frame)?;
        let destination = Destination::parse(&header)?;
        let tag = subscriptions::tag_of(frame)?;
        if self.subscriptions.get(&tag).is_some() {
            let detail = format!("A subscription identified by '{tag}' already exists.");
            return Err(Fault::fatal("Duplicated subscription identifier", detail));
        }
        let ack = AckMode::of(frame)?;
        let arguments = declare::consumer_arguments(frame)?;
        let prefetch = frame.number::<u64>("prefetch-count")?;
        let prefetch = prefetch.map(|count| u16::try_from(count).unwrap_or(u16::MAX));
        let [exchange, key] = destination.address(&cx.terms.settings.default_topic_exchange);
        let (queue, declare) = match &destination {
            Destination::Queue(name) => {
                (name.to_string(), Some(declare::shared_queue(name, frame)?))
            }
            Destination::ExistingQueue(name) => (name.to_string(), None),
            Destination::Topic(_) | Destination::Exchange(..) => {
                let random = cx.broker.random();
                let (name, declare) =
                    declare::subscription_queue(&destination, key, frame, random)?;
                (name, Some(declare))
            }
        };
        let is_missing = declare.is_some() && !self.has_queue(&queue, cx);
        let queue = Arc::<str>::from(queue);
        let owns_queue = !exchange.is_empty();
        // A missing exchange must leave no durable queue behind.
        let check =
            owns_queue.then(|| TopologyRequest::CheckExchange { name: exchange.to_owned() });
        let bind = owns_queue.then(|| {
            TopologyRequest::Bind(Binding {
                source: exchange.to_owned(),
                destination: leveret_model::Destination::Queue(Arc::clone(&queue)),
                key: key.to_owned(),
                arguments: Table::new(),
            })
        });
        let subscription = Subscription { queue, ack, owns_queue };
        let prefetch = prefetch.unwrap_or(cx.config.default_consumer_prefetch);
        let new = NewSubscription { tag, subscription, prefetch, arguments };
        let ops_with = |declare: Option<TopologyRequest>| {
            let requests = [check.clone(), declare, bind.clone()].into_iter().flatten();
            let requests = requests.map(|request| Op::Topology(request.into()));
            requests.chain([Op::Subscribe(new.clone().into())])
        };
        self.ops.extend(ops_with(if is_missing { declare.clone() } else { None }));
        if declare.is_some() {
            self.second_attempt = ops_with(declare).collect();
        }
        Ok(())
    }

    fn subscribe<B: Broker>(
        &mut self,
        new: &NewSubscription,
        cx: &mut Context<'_, B>,
    ) -> Outcome<(Call, Wait)> {
        let queue = self.declarer.queue_name(&new.subscription.queue)?;
        let wanted = subscriber::Subscription {
            queue: &queue,
            tag: &new.tag,
            no_ack: new.subscription.ack == AckMode::Auto,
            exclusive: false,
            arguments: new.arguments.clone(),
        };
        self.subscriber.set_prefetch(new.prefetch);
        let call = self.subscriber.subscribe(wanted, &mut cx.for_subscriber(&mut self.stats))?;
        Ok((call, Wait::Subscribe(Subscription { queue, ..new.subscription })))
    }

    fn plan_unsubscribe(&mut self, frame: Frame<'_>) -> Outcome {
        let tag = subscriptions::tag_of(frame)?;
        let Some(Subscription { queue, owns_queue, .. }) = self.subscriptions.get(&tag) else {
            let detail = "UNSUBSCRIBE must refer to an existing subscription.";
            return Err(Fault::refuse("No subscription found", detail));
        };
        self.ops.push_back(Op::Unsubscribe(tag));
        if *owns_queue && declare::is_durable(frame) {
            let name = queue.to_string();
            self.ops.push_back(Op::Topology(
                TopologyRequest::DeleteQueue { name, conditions: DeleteConditions::default() }
                    .into(),
            ));
        }
        Ok(())
    }

    /// Sends messages to their subscription. Returns `false` if it is gone.
    pub(crate) fn deliver(
        &mut self,
        delivery: &Delivery,
        cx: &mut Context<'_, ()>,
        out: &mut Output,
    ) -> bool {
        let Some(recipient) = cx.consumers.recipient(delivery, cx.now) else { return false };
        let mut sink = self.subscriptions.sink(cx.terms, out);
        self.subscriber.deliver(recipient, cx.client, &mut self.stats, &mut sink);
        true
    }

    /// Ends the connection if a subscription has lost its queue.
    pub(crate) fn on_cancelled(
        &mut self,
        consumer: ConsumerId,
        consumers: &mut Consumers,
    ) -> Outcome {
        let Some(tag) = self.subscriber.on_cancelled(consumer, consumers) else { return Ok(()) };
        if matches!(&self.wait, Some(Wait::Unsubscribe(leaving)) if *leaving == tag) {
            return Ok(());
        }
        let detail = "The server has canceled a subscription, whose queue is gone.";
        let mut fault = Fault::fatal("Server cancelled subscription", detail);
        fault.subscription = subscriptions::id_of(&tag).map(str::to_owned);
        Err(fault)
    }

    pub(crate) fn on_confirm(&mut self, confirm: &Confirm, client: &mut ClientState) {
        self.publisher.on_confirm(confirm, client, &mut self.stats);
    }

    /// Takes the publisher's confirms, and fails if a message was rejected.
    pub(crate) fn collect_confirms(&mut self, client: &mut ClientState) -> Outcome {
        let mut rejected = None;
        if self.publisher.has_confirms_to_send() {
            self.publisher.flush_confirms(client, &mut self.stats, |confirmation| {
                if let Confirmation::Nack { tag } = confirmation {
                    rejected = Some(rejected.map_or(tag, |other: u64| other.min(tag)));
                }
            });
        }
        let fault = rejected.and_then(|tag| self.responses.reject(tag));
        fault.map_or(Ok(()), |fault| Err(self.of_pending_frame(fault)))
    }

    /// Writes the responses that are due. [`Self::collect_confirms`] must directly precede it.
    pub(crate) fn write_responses(&mut self, terms: &Terms, out: &mut Output) {
        assert!(!self.publisher.has_confirms_to_send(), "a rejection may be unseen");
        self.responses.write(self.publisher.first_unconfirmed(), terms.version, out);
    }

    /// Frees the buffers that the turn's frames have grown.
    pub(crate) fn release_buffers(&mut self) {
        self.encoder.release();
    }

    pub(crate) fn clear_routes(&mut self) {
        self.publisher.clear_routes();
    }

    /// Requeues the deliveries that are held too long.
    pub(crate) fn check_timeouts<B: Broker>(
        &mut self,
        input: Input,
        cx: &mut Context<'_, B>,
    ) -> Outcome {
        let input = if self.is_busy() { Input::HeldBack } else { input };
        if let Some(input) = cx.consumers.deadline().take_if_due(input, cx.now) {
            // The subscriber learns of a transaction's settlements only at the end of its commit.
            for tag in self.subscriptions.covered_by(self.transactions.settles()) {
                self.subscriber.postpone_visibility_timeout(tag, cx.now);
            }
            // Without cancel notices, a late consumer is an error instead of being cancelled.
            self.subscriber.check_timeouts(
                input,
                &mut cx.for_subscriber(&mut self.stats),
                |_| {},
            )?;
            self.subscriptions.forget_taken_back(|tag| self.subscriber.is_unacked(tag));
        }
        Ok(())
    }

    /// Ends the subscriptions, transactions and operations, and requeues the unacknowledged
    /// messages. Confirms still arrive.
    pub(crate) fn stop<B: Broker>(&mut self, cx: &mut Context<'_, B>) {
        (self.ops, self.wait) = (VecDeque::new(), None);
        self.staged = None;
        self.second_attempt = Vec::new();
        self.operations = Operations::default();
        (self.transactions, self.subscriptions) = Default::default();
        if std::mem::take(&mut self.is_counted) {
            let context = &mut cx.for_subscriber(&mut self.stats);
            let consumers = if self.is_commit_refused {
                self.subscriber.close_after_failed_commit(context)
            } else {
                self.subscriber.close(context)
            };
            let call = Call::CloseChannel { user: cx.client.user_name.clone(), consumers };
            cx.client.call(self.key, call, cx.broker);
            cx.client.counters.channels_closed += 1;
        }
    }

    /// Releases everything, because the socket is closed.
    pub(crate) fn close<B: Broker>(&mut self, cx: &mut Context<'_, B>) {
        self.stop(cx);
        self.publisher.close(cx.client);
        std::mem::take(&mut self.stats).close(self.key, cx.client, cx.broker);
    }

    pub(crate) fn visit_subscriber<B: Broker>(
        &mut self,
        cx: &mut Context<'_, B>,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        visit(&mut self.subscriber, &mut cx.for_subscriber(&mut self.stats));
    }

    pub(crate) fn info(&mut self, consumers: &Consumers) -> ChannelInfo {
        let subscriber = self.subscriber.info(consumers);
        let uncommitted = self.transactions.counts();
        self.stats.flush();
        ChannelInfo {
            key: self.key,
            consumers: subscriber.consumers,
            unacked: subscriber.unacked,
            unconfirmed: self.publisher.unconfirmed(),
            uncommitted: uncommitted.unwrap_or_default().0,
            uncommitted_acks: uncommitted.unwrap_or_default().1,
            prefetch: subscriber.prefetch,
            global_prefetch: 0,
            confirm: true,
            transactional: uncommitted.is_some(),
            waiting: self.wait.is_some() || self.operations.is_waiting(),
            counters: self.stats.totals,
            flows: self.stats.info(),
        }
    }
}
