//! The operations of an attach or of a management request, which may wait for the node or for an
//! authentication backend. Only their own link waits with them.
//!
//! *Invariant:* an operation checks permissions before it has any effect, so it can be repeated
//! once a backend has decided.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_codec::{ReplyCode, Table};
use leveret_frontend::declarer::{Step, TopologyReply, TopologyRequest};
use leveret_frontend::subscriber::{CreditSubscriber, Subscription};
use leveret_frontend::{
    Access, Answer, Broker, Call, ChannelStats, Declarer, Deferred, ErrorReply, REPLY_PREFIX,
    Request,
};
use leveret_model::auth::LoginResult;
use leveret_model::{
    BrokerError, ChannelKey, Permission, QueueDeclare, QueueKind, QueueMeta, ResourceName, User,
};

use crate::shared::Context;

#[derive(Debug)]
pub(crate) enum Op {
    Topology(TopologyRequest),
    /// Declares an exclusive classic queue with a name that the broker has chosen.
    DeclareTemporary(Arc<str>),
    /// Reads the counts of a queue, even if it is exclusive to another connection.
    Count(String),
    /// Fails unless the user may publish to this exchange.
    CheckWrite(String),
    /// Fails unless the direct reply-to address with this token has its consumer.
    CheckReply(Arc<str>),
    Subscribe(Box<NewConsumer>),
    /// Replaces the token with which the user has logged in.
    RenewToken(Vec<u8>),
}

#[derive(Debug)]
pub(crate) struct NewConsumer {
    pub(crate) queue: Arc<str>,
    /// Whether the queue was a stream when the link's filters were chosen.
    pub(crate) is_stream: bool,
    pub(crate) arguments: Table,
}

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
    /// Whether a backend has been asked about the first operation.
    has_inquired: bool,
    declarer: Declarer,
    pub(crate) results: Results,
}

#[derive(Debug)]
enum Wait {
    Node,
    Permission(Deferred<()>),
    Login(Deferred<LoginResult>),
}

impl Job {
    pub(crate) fn new(key: ChannelKey, handle: u32, ops: Vec<Op>) -> Self {
        let (declarer, results) = Default::default();
        Self { key, handle, ops: ops.into(), wait: None, has_inquired: false, declarer, results }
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
                None => {
                    wake = self.start(stats, cx)?;
                    continue;
                }
                Some(Wait::Permission(inquiry)) => {
                    if inquiry.poll().is_none() {
                        return Ok(false);
                    }
                    self.wait = None;
                    continue;
                }
                Some(Wait::Login(login)) => match login.poll() {
                    Some(result) => renew_token(result, cx)?,
                    None => return Ok(false),
                },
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

    /// Starts the first operation. Afterwards it is complete, or `wait` is set. Returns the node's
    /// answer if that has come at once.
    fn start<B: Broker>(
        &mut self,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Result<Option<Wake>, ErrorReply> {
        let checked = self.check(stats, cx);
        let client = &mut cx.shared.client;
        if checked.is_err()
            && let Some(inquiry) = client.inquire(self.key, cx.broker)
        {
            (self.wait, self.has_inquired) = (Some(Wait::Permission(inquiry)), true);
            return Ok(None);
        }
        if std::mem::take(&mut self.has_inquired) {
            client.end_inquiry(cx.now);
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
                let queue = Access::new(client, &topology).find_queue(name);
                let queue = queue.ok_or_else(|| missing_queue(&client.vhost, name))?;
                return Ok(Some(Call::Counts { queue: queue.id }));
            }
            Op::CheckWrite(name) => check_write(name, Access::new(client, &cx.broker.topology()))?,
            Op::CheckReply(token) => {
                self.wait = Some(Wait::Node);
                cx.broker.request(self.key, Request::CheckReply(Arc::clone(token)));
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
                    no_ack: new.is_stream,
                    exclusive: false,
                    arguments: new.arguments.clone(),
                };
                let cx = &mut cx.for_subscriber(stats);
                let (subscriber, call) = CreditSubscriber::subscribe(self.key, subscription, cx)?;
                self.results.subscriber = Some(subscriber);
                return Ok(Some(call));
            }
            // rabbitmq: a password is not replaced
            Op::RenewToken(_) if !client.user.as_deref().is_some_and(has_token) => {}
            Op::RenewToken(token) => {
                let request = client.peer.log_in(&client.user_name, token);
                let result = cx.broker.authenticate(&request, cx.now);
                self.wait = Some(Wait::Login(Deferred::new(result, cx.broker.waker(self.key))));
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

pub(crate) fn missing_queue(vhost: &Arc<str>, name: &str) -> BrokerError {
    BrokerError::NotFound(ResourceName::queue(vhost, name))
}

fn declare_temporary<B: Broker>(name: &Arc<str>, cx: &Context<'_, B>) -> Result<Call, BrokerError> {
    let (client, topology) = (&cx.shared.client, cx.broker.topology());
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

/// Accepts a token of the same user that has access to the vhost.
fn renew_token<B: Broker>(result: LoginResult, cx: &mut Context<'_, B>) -> Result<(), ErrorReply> {
    let client = &mut cx.shared.client;
    let is_valid = |user: &Arc<User>| {
        has_token(user)
            && user.name == client.user_name
            && cx.broker.topology().check_vhost(user, &client.vhost).is_ok()
    };
    let Some(user) = result.ok().filter(is_valid) else {
        let text = format!("the new token was refused for user '{}'", client.user_name);
        return Err(ErrorReply::new(ReplyCode::ACCESS_REFUSED, &text));
    };
    (client.user, cx.shared.has_new_token) = (Some(user), true);
    Ok(())
}

fn has_token(user: &User) -> bool {
    user.grant.is_some() && user.decisions().is_none()
}
