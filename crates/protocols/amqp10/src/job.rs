//! The operations of an attach or of a management request, which may wait for the node or for an
//! authentication backend. Only their own link waits with them.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_codec::{ReplyCode, Table};
use leveret_frontend::connection::{Operations, TokenRenewal};
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::declarer::{Step, TopologyReply};
use leveret_frontend::subscriber::{CreditSubscriber, Subscription};
use leveret_frontend::{Access, Answer, ChannelStats, Declarer, ErrorReply, REPLY_PREFIX};
use leveret_model::queue::membership::GROUP_ARGUMENT;
use leveret_model::{
    BrokerError, ChannelKey, Permission, QueueDeclare, QueueKind, QueueMeta, ResourceName,
};

use crate::dialect::Op;
use crate::fault::missing_queue;
use crate::shared::Context;

/// The reason for which a job may continue.
#[derive(Debug)]
pub(crate) enum Wake {
    Answer(Answer),
    ReplyChecked { is_alive: bool },
}

/// The results of a job's operations.
#[derive(Debug, Default)]
pub(crate) struct Results {
    /// The reply to the last topology request.
    pub(crate) reply: TopologyReply,
    pub(crate) temporary_queue: Option<Arc<QueueMeta>>,
    pub(crate) subscriber: Option<CreditSubscriber>,
}

#[derive(Debug)]
pub(crate) struct Job {
    key: ChannelKey,
    /// The link's handle, which is the tag of its consumer.
    handle: u32,
    /// The first is the one in progress.
    ops: VecDeque<Op>,
    wait: Option<Wait>,
    /// The wait of the first operation for a backend's permissions.
    operations: Operations,
    declarer: Declarer,
    pub(crate) results: Results,
}

#[derive(Debug)]
enum Wait {
    Node,
    Token(TokenRenewal),
}

impl Job {
    pub(crate) fn new(key: ChannelKey, handle: u32, ops: Vec<Op>) -> Self {
        Self {
            key,
            handle,
            ops: ops.into(),
            wait: None,
            operations: Operations::default(),
            declarer: Declarer::default(),
            results: Results::default(),
        }
    }

    /// Runs the operations as far as possible, and returns whether all are complete. The first call
    /// has no `wake`.
    pub(crate) fn advance<B: Broker>(
        &mut self,
        mut wake: Option<Wake>,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Result<bool, ErrorReply> {
        while !self.ops.is_empty() {
            match &mut self.wait {
                None if !self.operations.poll() => return Ok(false),
                None => {
                    wake = self.start(stats, cx)?;
                    continue;
                }
                Some(Wait::Token(renewal)) => {
                    match renewal.poll(&mut cx.shared.client, cx.broker) {
                        Some(Ok(())) => cx.shared.has_new_token = true,
                        Some(Err(_)) => return Err(token_refused(&cx.shared.client.user_name)),
                        None => return Ok(false),
                    }
                }
                Some(Wait::Node) => match wake.take() {
                    None | Some(Wake::Answer(Answer::Noted)) => return Ok(false),
                    Some(wake) => self.complete(wake, stats, cx)?,
                },
            }
            self.wait = None;
            self.ops.pop_front();
        }
        Ok(true)
    }

    /// Starts the first operation. Afterwards it is complete or waits. Returns the node's answer
    /// if that has come at once.
    fn start<B: Broker>(
        &mut self,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Result<Option<Wake>, ErrorReply> {
        let checked = self.check(stats, cx);
        let client = &mut cx.shared.client;
        if self.operations.must_repeat(&checked, self.key, client, cx.broker, cx.now) {
            return Ok(None);
        }
        if let Some(call) = checked? {
            self.wait = Some(Wait::Node);
            return Ok(client.call(self.key, call, cx.broker).map(Wake::Answer));
        }
        if self.wait.is_none() {
            self.ops.pop_front();
        }
        Ok(None)
    }

    /// Checks the first operation, and returns the call that it needs.
    fn check<B: Broker>(
        &mut self,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Result<Option<Call>, ErrorReply> {
        let client = &cx.shared.client;
        match &self.ops[0] {
            Op::Topology(request) => {
                match self.declarer.start(request.clone(), client, cx.broker)? {
                    Step::Done(reply) => self.results.reply = reply,
                    Step::Call(call) => return Ok(Some(call)),
                }
            }
            Op::DeclareTemporary(name) => return Ok(Some(declare_temporary(name, cx)?)),
            Op::Count(name) => {
                let topology = cx.broker.topology();
                let access = Access::new(client, &topology);
                access.check_queue_visible(name)?;
                let queue =
                    access.find_queue(name).ok_or_else(|| missing_queue(&client.vhost, name))?;
                return Ok(Some(Call::Counts { queue: queue.id }));
            }
            Op::CheckBinding(binding) => {
                binding.check_visible(Access::new(client, &cx.broker.topology()))?;
            }
            Op::CheckWrite(name) => check_write(name, Access::new(client, &cx.broker.topology()))?,
            Op::CheckReply(token) => {
                self.wait = Some(Wait::Node);
                cx.broker.call(self.key, Call::CheckReply(Arc::clone(token)));
            }
            Op::Subscribe(new) => {
                let queue =
                    Access::new(client, &cx.broker.topology()).readable_queue(&new.queue)?;
                if (queue.kind == QueueKind::Stream) != new.is_stream {
                    let text = format!("{} was created during the attach", queue.resource());
                    return Err(ErrorReply::new(ReplyCode::PRECONDITION_FAILED, &text));
                }
                // Any other queue keeps even a pre-settled message until its link has sent it.
                let subscription = Subscription {
                    queue: &new.queue,
                    tag: &self.handle.to_string(),
                    no_ack: new.is_stream && !new.arguments.contains_key(GROUP_ARGUMENT),
                    exclusive: false,
                    arguments: new.arguments.clone(),
                };
                let cx = &mut cx.for_subscriber(stats);
                let (subscriber, call) = CreditSubscriber::subscribe(self.key, subscription, cx)?;
                self.results.subscriber = Some(subscriber);
                return Ok(Some(call));
            }
            Op::RenewToken(token) => {
                let renewal = TokenRenewal::start(token, self.key, client, cx.broker, cx.now);
                self.wait = renewal.map(Wait::Token);
            }
        }
        Ok(None)
    }

    /// Completes the first operation with the node's response.
    fn complete<B: Broker>(
        &mut self,
        wake: Wake,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        match (&self.ops[0], wake, &mut self.results.subscriber) {
            (Op::Topology(_), Wake::Answer(answer), _) => {
                self.results.reply = self.declarer.finish(answer, &cx.shared.client)?;
            }
            (Op::DeclareTemporary(_), Wake::Answer(Answer::Declared(declared)), _) => {
                self.results.temporary_queue = Some(declared?.queue);
            }
            (Op::Count(name), Wake::Answer(Answer::Counts(counts)), _) => {
                let counts = counts?.ok_or_else(|| missing_queue(&cx.shared.client.vhost, name))?;
                let reply = &mut self.results.reply;
                reply.queue = Some(name.as_str().into());
                (reply.n_messages, reply.n_consumers) = (counts.ready, counts.consumers);
            }
            (Op::CheckReply(_), Wake::ReplyChecked { is_alive: true }, _) => {}
            (Op::CheckReply(token), Wake::ReplyChecked { is_alive: false }, _) => {
                let name = format!("{REPLY_PREFIX}{token}");
                return Err(missing_queue(&cx.shared.client.vhost, &name).into());
            }
            (Op::Subscribe(_), Wake::Answer(Answer::Consuming(result)), Some(subscriber)) => {
                subscriber.on_subscribed(result, &mut cx.for_subscriber(stats))?;
            }
            (_, wake, _) => {
                return Err(BrokerError::Internal(format!("unexpected {wake:?}").into()).into());
            }
        }
        Ok(())
    }
}

fn declare_temporary<B: Broker>(name: &Arc<str>, cx: &Context<'_, B>) -> Result<Call, BrokerError> {
    let client = &cx.shared.client;
    let topology = cx.broker.topology();
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", QueueKind::Classic.name());
    let declare = QueueDeclare {
        vhost: Arc::clone(&client.vhost),
        name: Arc::clone(name),
        server_named: true,
        durable: false,
        exclusive_owner: Some(client.id),
        auto_delete: false,
        arguments,
        user: Arc::clone(&client.user_name),
        id: None,
    };
    topology.authorise_queue_declare(Access::new(client, &topology).user()?, &declare)?;
    Ok(Call::DeclareQueue(declare))
}

fn check_write(exchange: &str, access: Access<'_>) -> Result<(), BrokerError> {
    access.check_exchange(Permission::Write, exchange)?;
    let resource = || ResourceName::exchange(access.vhost_name(), exchange);
    match access.find_exchange(exchange) {
        None => Err(BrokerError::NotFound(resource())),
        Some(found) if found.internal => Err(BrokerError::InternalExchange(resource())),
        Some(_) => Ok(()),
    }
}

fn token_refused(user: &str) -> ErrorReply {
    let text = format!("the new token was refused for user '{user}'");
    ErrorReply::new(ReplyCode::ACCESS_REFUSED, &text)
}
