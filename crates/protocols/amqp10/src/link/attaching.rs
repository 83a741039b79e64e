//! A link whose attach is not answered yet, because its plan may wait for the node.

use std::sync::Arc;

use leveret_amqp10::condition::NOT_IMPLEMENTED;
use leveret_amqp10::{
    AnyTarget, Attach, Coordinator, DeliveryState, MapBuf, Role, SenderSettleMode, Source, Symbols,
    Target,
};
use leveret_frontend::contract::Broker;
use leveret_frontend::{Access, REPLY_PREFIX};
use leveret_model::{ChannelKey, QueueId};

use super::feed::QueueFeed;
use super::incoming::Destination;
use super::outgoing::Feed;
use super::publishing::Publishing;
use super::requests::Requests;
use super::sender::Sender;
use super::sending::Sending;
use super::{Credit, Identity, Incoming, Outgoing, State, coordinator, is_coordinator};
use crate::channel::Channel;
use crate::dialect::service_bus::locks::Locking;
use crate::dialect::{LinkPlan, Node, Purpose};
use crate::fault::{Fault, Handled, missing_queue};
use crate::job::{Job, Wake};
use crate::limits::{BATCH_BYTES_ADVERTISED, REQUEST_BYTES_MAX, RESPONDER_REQUEST_BYTES_MAX};
use crate::shared::Context;

const OUTCOMES: &[&str] =
    &["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];

#[derive(Debug)]
pub(crate) struct Attaching {
    /// The client's attach, encoded.
    frame: Vec<u8>,
    job: Job,
    /// `None` once the job is complete.
    purpose: Option<Purpose>,
    /// The last flow that the client has sent ahead.
    credit: Option<Credit>,
}

impl Attaching {
    pub(super) fn plan<B: Broker>(
        attach: &Attach<'_>,
        frame: &[u8],
        key: ChannelKey,
        cx: &mut Context<'_, B>,
    ) -> Handled<Box<Self>> {
        if !attach.unsettled.is_empty() || attach.incomplete_unsettled {
            return Err(Fault::link(NOT_IMPLEMENTED, "link recovery is not supported"));
        }
        let dialect = cx.shared.terms.dialect;
        let LinkPlan { ops, purpose } = if is_coordinator(attach) {
            LinkPlan { ops: Vec::new(), purpose: Purpose::Coordinate }
        } else {
            cx.plan(|env| dialect.plan_link(attach, env))?
        };
        let job = Job::new(key, attach.handle, ops);
        Ok(Box::new(Self { frame: frame.to_vec(), job, purpose: Some(purpose), credit: None }))
    }

    pub(super) fn attach(&self) -> Attach<'_> {
        let Ok((attach, _)) = Attach::decode(&self.frame) else {
            unreachable!("the frame was decoded before");
        };
        attach
    }

    pub(super) fn is_consumer(&self) -> bool {
        matches!(self.purpose, Some(Purpose::Consume(_)))
    }

    pub(super) fn on_flow(&mut self, credit: Credit) {
        let echo = credit.echo || self.credit.is_some_and(|earlier| earlier.echo);
        self.credit = Some(Credit { echo, ..credit });
    }

    /// Returns the locks of a Service Bus receiver that has subscribed, and its queue.
    pub(super) fn locking(&mut self) -> Option<(&mut Locking, QueueId)> {
        let Some(Purpose::Consume(consumption)) = &mut self.purpose else { return None };
        Some((consumption.locking.as_mut()?, self.job.results.subscriber.as_ref()?.queue()))
    }

    /// Runs the plan. Once it is complete, answers the attach and returns the link's next state.
    pub(super) fn advance<B: Broker>(
        &mut self,
        wake: Option<Wake>,
        identity: &mut Identity,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) -> Handled<Option<State>> {
        if !self.job.advance(wake, &mut channel.stats, cx)?
            || self.locking().is_some_and(|(locking, _)| locking.waits_for_session())
        {
            return Ok(None);
        }
        let results = std::mem::take(&mut self.job.results);
        identity.temporary_queue = results.temporary_queue;
        let key = identity.key;
        let purpose = self.purpose.take();
        let mut answer = Answer { attach: self.attach(), identity, channel: channel.number };
        let mut state = match (purpose, results.subscriber) {
            (Some(Purpose::Publish { route, queue }), None) => {
                let queue = queue.map(|name| find_queue(&name, cx)).transpose()?;
                let publishing = Publishing::new(key, route, queue, cx.broker);
                let bytes_max = cx.shared.config.max_message_size;
                answer.accept_sender(Destination::Queues(publishing.into()), bytes_max, cx)
            }
            (Some(Purpose::Send(place)), None) => {
                let sending = Sending::new(key, place, cx.broker)?;
                let bytes_max = cx.shared.config.max_message_size;
                answer.accept_sender(Destination::Entity(sending.into()), bytes_max, cx)
            }
            (Some(Purpose::Requests(node)), None) => {
                let bytes_max = match node {
                    Node::Planner(_) => REQUEST_BYTES_MAX,
                    Node::Responder(_) => RESPONDER_REQUEST_BYTES_MAX,
                };
                let requests = Requests::new(key, answer.attach.handle, node);
                answer.accept_sender(Destination::Node(requests), bytes_max as u64, cx)
            }
            (Some(Purpose::Coordinate), None) => answer.accept_coordinator(cx),
            (Some(Purpose::Consume(consumption)), Some(subscriber)) => {
                let feed = QueueFeed::new(consumption, subscriber, cx.now);
                answer.accept_receiver(Feed::Queue(feed.into()), None, cx)
            }
            (Some(Purpose::Replies), None) => {
                let name = format!("{REPLY_PREFIX}{}", cx.broker.open_reply(key));
                answer.accept_receiver(Feed::Replies, Some(&name), cx)
            }
            (Some(Purpose::Responses), None) => answer.accept_receiver(Feed::Responses, None, cx),
            (purpose, _) => unreachable!("the operations do not fit {purpose:?}"),
        };
        if let (State::Outgoing(outgoing), Some(credit)) = (&mut state, self.credit) {
            outgoing.on_flow(credit);
        }
        Ok(Some(state))
    }

    /// Undoes the operations so far. Their temporary queue goes to `identity`.
    pub(super) fn release<B: Broker>(
        self,
        identity: &mut Identity,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) {
        let results = self.job.results;
        if let Some(mut subscriber) = results.subscriber {
            subscriber.detach(&mut cx.for_subscriber(&mut channel.stats));
        }
        identity.temporary_queue = identity.temporary_queue.take().or(results.temporary_queue);
    }
}

fn find_queue<B: Broker>(name: &str, cx: &Context<'_, B>) -> Handled<QueueId> {
    let client = &cx.shared.client;
    let topology = cx.broker.topology();
    let queue = Access::new(client, &topology).find_queue(name);
    Ok(queue.ok_or_else(|| missing_queue(&client.vhost, name))?.id)
}

/// The broker's attach for a link that it accepts.
struct Answer<'a> {
    attach: Attach<'a>,
    identity: &'a mut Identity,
    channel: u16,
}

impl Answer<'_> {
    fn accept_sender<B: Broker>(
        &mut self,
        destination: Destination,
        bytes_max: u64,
        cx: &mut Context<'_, B>,
    ) -> State {
        let Attach { name, handle, snd_settle_mode, source, target, .. } = self.attach;
        let Some(AnyTarget::Node(target)) = target else { unreachable!("the plan needs a target") };
        self.set_address(target.address, target.dynamic, None, cx);
        let properties = MapBuf::new(|map| {
            if matches!(destination, Destination::Entity(_)) {
                let batch_bytes = bytes_max.min(BATCH_BYTES_ADVERTISED);
                map.entry("com.microsoft:max-message-batch-size", batch_bytes);
            }
        });
        let answer = Attach {
            role: Role::Receiver,
            properties: properties.view(),
            target: Some(Target { address: self.identity.address.as_deref(), ..target }.into()),
            max_message_size: Some(bytes_max),
            ..Attach { name, handle, snd_settle_mode, source, ..Attach::default() }
        };
        answer.put(cx.out.buf(), self.channel);
        State::Incoming(Incoming::new(&self.attach, bytes_max, destination).into())
    }

    fn accept_coordinator<B>(&mut self, cx: &mut Context<'_, B>) -> State {
        let Attach { name, handle, snd_settle_mode, source, .. } = self.attach;
        let capabilities = Symbols::new(coordinator::CAPABILITIES);
        let bytes_max = REQUEST_BYTES_MAX as u64;
        let answer = Attach {
            role: Role::Receiver,
            target: Some(Coordinator { capabilities }.into()),
            max_message_size: Some(bytes_max),
            ..Attach { name, handle, snd_settle_mode, source, ..Attach::default() }
        };
        answer.put(cx.out.buf(), self.channel);
        let destination = Destination::Coordinator(self.identity.key);
        State::Incoming(Incoming::new(&self.attach, bytes_max, destination).into())
    }

    fn accept_receiver<B: Broker>(
        &mut self,
        feed: Feed,
        reply_queue: Option<&str>,
        cx: &mut Context<'_, B>,
    ) -> State {
        let Attach { name, handle, rcv_settle_mode, source, target, .. } = self.attach;
        let Some(source) = source else { unreachable!("the plan needs a source") };
        self.set_address(source.address, source.dynamic, reply_queue, cx);
        let plan = if let Feed::Queue(queue) = &feed { Some(&queue.plan) } else { None };
        // rabbitmq: `mixed` becomes `unsettled`, and responses are always settled
        let is_settled = self.attach.snd_settle_mode == SenderSettleMode::Settled || plan.is_none();
        let grant = plan.and_then(|it| it.locking.as_ref()?.grant(source.filter));
        let filter = grant.as_ref().map(|(filter, _)| filter).or_else(|| Some(&plan?.filter));
        let source = Source {
            address: self.identity.address.as_deref(),
            distribution_mode: plan.map(|it| if it.is_stream { "copy" } else { "move" }),
            filter: filter.map(MapBuf::view).unwrap_or_default(),
            default_outcome: Some(DeliveryState::Released),
            outcomes: Symbols::new(OUTCOMES),
            ..source
        };
        let mode = if is_settled { SenderSettleMode::Settled } else { SenderSettleMode::Unsettled };
        let answer = Attach {
            snd_settle_mode: mode,
            source: Some(source),
            initial_delivery_count: Some(0),
            properties: grant.as_ref().map(|(_, it)| it.view()).unwrap_or_default(),
            offered_capabilities: Symbols::new(plan.map(|it| it.capabilities).unwrap_or_default()),
            ..Attach { name, handle, rcv_settle_mode, target, ..Attach::default() }
        };
        answer.put(cx.out.buf(), self.channel);
        let mut sender = Sender::new(self.identity, is_settled, self.attach.max_message_size);
        if let Some(locking) = plan.and_then(|plan| plan.locking.as_ref()) {
            sender.base_token = locking.base_token(self.identity.key.connection);
        }
        State::Outgoing(Outgoing::new(sender, feed).into())
    }

    /// Records the address that the client has given, or that of the queue created for it.
    fn set_address<B>(
        &mut self,
        given: Option<&str>,
        is_dynamic: bool,
        reply_queue: Option<&str>,
        cx: &Context<'_, B>,
    ) {
        let temporary = self.identity.temporary_queue.as_ref().map(|it| Arc::clone(&it.name));
        self.identity.address = match reply_queue.or(temporary.as_deref()) {
            Some(queue) if is_dynamic => Some(cx.shared.terms.dialect.queue_address(queue)),
            _ => given.map(str::to_owned),
        };
    }
}
