//! queue.declare, queue.bind, queue.unbind, queue.purge and queue.delete.

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, queue};
use leveret_codec::{Table, declare_arguments};
use leveret_engine::link::Description;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BindingSpec, BrokerError, Destination, Permission, QueueDeclare, QueueKind, ResourceName, names,
};
use leveret_frontend::{Broker, Call, Counts};

use crate::channel::exchange_methods::BindAction;
use crate::channel::{Channel, PendingCall, reply_to};
use crate::connection::shared::Context;
use crate::error::{ChannelError, Fault};

impl Channel {
    /// Handles queue.declare. The arguments are read from the payload to preserve their order,
    /// because the first invalid one is reported.
    // rabbitmq: queue.declare
    pub(crate) fn queue_declare<B: Broker>(
        &mut self,
        method: &queue::Declare,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let name = names::strip(method.queue.as_str()).into_owned();
        if let Some(alive) = reply_to::probe(&name, context.broker) {
            return self.declare_reply_queue(&name, alive, method.nowait, context);
        }
        if method.passive {
            return self.queue_declare_passive(&name, method.nowait, context);
        }
        let server_named = name.is_empty();
        let name = if server_named {
            let generate = || names::server_named(context.broker.random());
            self.generated_name.get_or_insert_with(generate).clone()
        } else {
            name
        };
        let declare = QueueDeclare {
            vhost: context.shared.client.vhost.clone(),
            name: Arc::from(name),
            server_named,
            durable: method.durable,
            exclusive_owner: method.exclusive.then_some(context.shared.client.id),
            auto_delete: method.auto_delete,
            arguments: declare_arguments(payload),
            user: context.shared.client.user_name.clone(),
            id: None,
        };
        {
            let topology = context.broker.topology();
            let user = context.access(&topology).user()?;
            topology.authorise_queue_declare(user, &declare)?;
        }
        self.generated_name = None;
        let waiting = PendingCall::DeclareQueue { nowait: method.nowait };
        self.call(Call::DeclareQueue(declare), waiting, context)
    }

    fn declare_reply_queue<B: Broker>(
        &mut self,
        name: &str,
        alive: bool,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if !alive {
            let queue = ResourceName::queue(&context.shared.client.vhost, name);
            return Err(BrokerError::NotFound(queue).into());
        }
        self.declare_ok(&Arc::from(name), Counts { ready: 0, consumers: 1 }, nowait, context);
        Ok(())
    }

    /// Handles a passive declare. It needs no permission, as in RabbitMQ up to 4.2.
    fn queue_declare_passive<B: Broker>(
        &mut self,
        name: &str,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let queue = context.access(&context.broker.topology()).usable_queue(name)?;
        context.describe(self.key.number, Description::of_queue(&queue));
        let call = Call::Counts { queue: queue.id };
        self.call(call, PendingCall::Passive { name: queue.name.clone(), nowait }, context)
    }

    /// Sends queue.declare-ok, and records the queue as the channel's last declared queue.
    pub(super) fn declare_ok<B: Broker>(
        &mut self,
        name: &Arc<str>,
        counts: Counts,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        self.last_queue = Some(name.clone());
        let ok = queue::DeclareOk {
            queue: leveret_codec::short_string(name),
            message_count: u32::try_from(counts.ready).unwrap_or(u32::MAX),
            consumer_count: counts.consumers,
        };
        let reply = AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok));
        self.reply_unless(nowait, reply, context);
    }

    pub(crate) fn queue_bind<B: Broker>(
        &mut self,
        method: &queue::Bind,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let key = method.routing_key.as_str();
        let (queue, key) = self.bound_queue(method.queue.as_str(), key)?;
        let spec = BindingSpec {
            vhost: context.shared.client.vhost.clone(),
            source: Arc::from(names::strip(method.exchange.as_str())),
            destination: Destination::Queue(queue),
            key,
            arguments: Table::from(method.arguments.clone()),
        };
        let reply = AMQPClass::Queue(queue::AMQPMethod::BindOk(queue::BindOk {}));
        self.bind(spec, payload, BindAction::Add, method.nowait, reply, context)
    }

    pub(crate) fn queue_unbind<B: Broker>(
        &mut self,
        method: &queue::Unbind,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let key = method.routing_key.as_str();
        let (queue, key) = self.bound_queue(method.queue.as_str(), key)?;
        let spec = BindingSpec {
            vhost: context.shared.client.vhost.clone(),
            source: Arc::from(names::strip(method.exchange.as_str())),
            destination: Destination::Queue(queue),
            key,
            arguments: Table::from(method.arguments.clone()),
        };
        let reply = AMQPClass::Queue(queue::AMQPMethod::UnbindOk(queue::UnbindOk {}));
        self.bind(spec, payload, BindAction::Remove, false, reply, context)
    }

    /// Resolves the queue and key of a binding. If both are empty, both default to the name of the
    /// last declared queue.
    // spec: queue.bind
    fn bound_queue(&self, queue: &str, key: &str) -> Result<(Arc<str>, Arc<[u8]>), ChannelError> {
        let name = self.queue_name(&names::strip(queue))?;
        let key = if queue.is_empty() && key.is_empty() { &name } else { key };
        let key = Arc::from(key.as_bytes());
        Ok((name, key))
    }

    /// Resolves a queue name; an empty name means the channel's last declared queue.
    // spec: queue names
    // rabbitmq: line breaks are stripped on declare, bind and delete, but not on consume, get or
    // purge
    pub(super) fn queue_name(&self, name: &str) -> Result<Arc<str>, ChannelError> {
        if name.is_empty() {
            return self.last_queue.clone().ok_or(ChannelError::NoPreviousQueue);
        }
        Ok(Arc::from(name))
    }

    // rabbitmq: queue.purge
    pub(crate) fn queue_purge<B: Broker>(
        &mut self,
        method: &queue::Purge,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let name = self.queue_name(method.queue.as_str())?;
        let queue = context.access(&context.broker.topology()).readable_queue(&name)?;
        if queue.kind == QueueKind::Stream {
            let text = format!("queue.purge not supported by stream queues {}", queue.resource());
            return Err(BrokerError::NotImplemented(Arc::from(text)).into());
        }
        let waiting = PendingCall::Purge { nowait: method.nowait };
        self.call(Call::Purge { queue: queue.id }, waiting, context)
    }

    // rabbitmq: queue.delete
    pub(crate) fn queue_delete<B: Broker>(
        &mut self,
        method: &queue::Delete,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let name = self.queue_name(&names::strip(method.queue.as_str()))?;
        let found = {
            let topology = context.broker.topology();
            let access = context.access(&topology);
            access.check_queue(Permission::Configure, &name)?;
            access.find_queue(&name).cloned()
        };
        let Some(queue) = found else {
            self.delete_ok(0, method.nowait, context);
            return Ok(());
        };
        queue.check_owner(context.shared.client.id)?;
        let conditions =
            DeleteConditions { if_unused: method.if_unused, if_empty: method.if_empty };
        let DeleteConditions { if_unused, if_empty } = queue.check_delete(conditions)?;
        let waiting = PendingCall::DeleteQueue { nowait: method.nowait };
        self.call(Call::DeleteQueue { queue, if_unused, if_empty }, waiting, context)
    }

    /// Sends queue.delete-ok.
    pub(super) fn delete_ok<B: Broker>(
        &self,
        messages: u64,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        let message_count = u32::try_from(messages).unwrap_or(u32::MAX);
        let ok = queue::DeleteOk { message_count };
        self.reply_unless(nowait, AMQPClass::Queue(queue::AMQPMethod::DeleteOk(ok)), context);
    }

    /// Sends queue.purge-ok.
    pub(super) fn purge_ok<B: Broker>(
        &self,
        messages: u64,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        let message_count = u32::try_from(messages).unwrap_or(u32::MAX);
        let ok = queue::PurgeOk { message_count };
        self.reply_unless(nowait, AMQPClass::Queue(queue::AMQPMethod::PurgeOk(ok)), context);
    }
}
