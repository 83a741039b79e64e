//! exchange.declare, exchange.delete, exchange.bind and exchange.unbind, and the part of binding
//! that queues share. Each method runs its checks in RabbitMQ's order, then proposes one command.

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, exchange};
use leveret_codec::{Table, Value, binding_arguments};
use leveret_engine::link::Description;
use leveret_engine::{
    BindingSpec, BrokerError, Command, Destination, Examined, ExchangeDeclare, Permission,
    ResourceName, Topology, names,
};
use leveret_frontend::{Broker, Call};

use crate::channel::{Channel, PendingCall};
use crate::connection::shared::Context;
use crate::error::Fault;

/// Whether a method adds or removes a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BindAction {
    Add,
    Remove,
}

/// Restores the order of nested tables in a binding's arguments, which decoding has sorted. Release
/// 0.1.0 stored them sorted, so an unbind that finds no exact match keeps the sorted form.
fn with_wire_order(
    sorted: BindingSpec,
    payload: &[u8],
    action: BindAction,
    topology: &Topology,
) -> BindingSpec {
    let is_nested = |(_, value): (&str, &Value)| matches!(value, Value::Array(_) | Value::Table(_));
    if !sorted.arguments.iter().any(is_nested) {
        return sorted;
    }
    let exact = BindingSpec { arguments: binding_arguments(payload), ..sorted.clone() };
    if action == BindAction::Add || topology.is_bound(&exact) { exact } else { sorted }
}

fn exchange_reply(method: exchange::AMQPMethod) -> AMQPClass {
    AMQPClass::Exchange(method)
}

impl Channel {
    // rabbitmq: exchange.declare
    pub(crate) fn exchange_declare<B: Broker>(
        &mut self,
        method: &exchange::Declare,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let name = names::strip(method.exchange.as_str()).into_owned();
        let reply = exchange_reply(exchange::AMQPMethod::DeclareOk(exchange::DeclareOk {}));
        if method.passive {
            let description = self.describe_exchange(&name, context)?;
            context.describe(self.key.number, description);
            self.reply_unless(method.nowait, reply, context);
            return Ok(());
        }
        let arguments = Table::from(method.arguments.clone());
        let declare = ExchangeDeclare {
            vhost: context.shared.client.vhost.clone(),
            name: Arc::from(&*name),
            kind: Arc::from(method.kind.as_str()),
            durable: method.durable,
            auto_delete: method.auto_delete,
            internal: method.internal,
            arguments,
            user: context.shared.client.user_name.clone(),
        };
        let examined = {
            let topology = context.broker.topology();
            let user = context.access(&topology).user()?;
            topology.authorise_exchange_declare(user, &declare)?
        };
        if let Examined::Existing(_) = examined {
            self.reply_unless(method.nowait, reply, context);
            return Ok(());
        }
        self.command(Command::DeclareExchange(declare), method.nowait, reply, context)
    }

    fn describe_exchange<B: Broker>(
        &self,
        name: &str,
        context: &Context<'_, B>,
    ) -> Result<Description, BrokerError> {
        check_not_default(name)?;
        let topology = context.broker.topology();
        let access = context.access(&topology);
        let missing = || BrokerError::NotFound(ResourceName::exchange(access.vhost_name(), name));
        access.find_exchange(name).ok_or_else(missing)?;
        let vhost = topology.vhost(&context.shared.client.vhost);
        let n_bindings_to = vhost.and_then(|it| it.n_bindings_to_exchange(name));
        Ok(Description { n_bindings_to: n_bindings_to.map(|n| n as u64), ..Description::default() })
    }

    // rabbitmq: exchange.delete
    pub(crate) fn exchange_delete<B: Broker>(
        &mut self,
        method: &exchange::Delete,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let name = names::strip(method.exchange.as_str()).into_owned();
        check_not_default(&name)?;
        if names::is_reserved(&name) {
            let exchange = ResourceName::exchange(&context.shared.client.vhost, &*name);
            return Err(BrokerError::SystemExchange(exchange).into());
        }
        context.access(&context.broker.topology()).check_exchange(Permission::Configure, &name)?;
        let command = Command::DeleteExchange {
            vhost: context.shared.client.vhost.clone(),
            name: Arc::from(name),
            if_unused: method.if_unused,
        };
        let reply = exchange_reply(exchange::AMQPMethod::DeleteOk(exchange::DeleteOk {}));
        self.command(command, method.nowait, reply, context)
    }

    pub(crate) fn exchange_bind<B: Broker>(
        &mut self,
        method: &exchange::Bind,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let spec = BindingSpec {
            vhost: context.shared.client.vhost.clone(),
            source: stripped(method.source.as_str()),
            destination: Destination::Exchange(stripped(method.destination.as_str())),
            key: Arc::from(method.routing_key.as_str().as_bytes()),
            arguments: Table::from(method.arguments.clone()),
        };
        let reply = exchange_reply(exchange::AMQPMethod::BindOk(exchange::BindOk {}));
        self.bind(spec, payload, BindAction::Add, method.nowait, reply, context)
    }

    pub(crate) fn exchange_unbind<B: Broker>(
        &mut self,
        method: &exchange::Unbind,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let spec = BindingSpec {
            vhost: context.shared.client.vhost.clone(),
            source: stripped(method.source.as_str()),
            destination: Destination::Exchange(stripped(method.destination.as_str())),
            key: Arc::from(method.routing_key.as_str().as_bytes()),
            arguments: Table::from(method.arguments.clone()),
        };
        let reply = exchange_reply(exchange::AMQPMethod::UnbindOk(exchange::UnbindOk {}));
        self.bind(spec, payload, BindAction::Remove, method.nowait, reply, context)
    }

    /// Runs the checks that all four binding methods share, then proposes the command.
    // rabbitmq: bind and unbind
    pub(super) fn bind<B: Broker>(
        &mut self,
        spec: BindingSpec,
        payload: &[u8],
        action: BindAction,
        nowait: bool,
        reply: AMQPClass,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let spec = with_wire_order(spec, payload, action, &context.broker.topology());
        self.check_binding(&spec, action, context)?;
        let command = match action {
            BindAction::Add => Command::Bind(spec),
            BindAction::Remove => Command::Unbind(spec),
        };
        self.command(command, nowait, reply, context)
    }

    /// Checks a binding change. An existing binding is proposed again, since other nodes may not
    /// have it yet.
    fn check_binding<B: Broker>(
        &self,
        spec: &BindingSpec,
        action: BindAction,
        context: &Context<'_, B>,
    ) -> Result<(), BrokerError> {
        let topology = context.broker.topology();
        let access = context.access(&topology);
        topology.authorise_bind(access.user()?, spec)?;
        if action == BindAction::Add {
            topology.examine_bind(spec)?;
        }
        // Removing a binding that does not exist is allowed even on another connection's exclusive
        // queue.
        if action == BindAction::Remove && !topology.is_bound(spec) {
            return Ok(());
        }
        if let Destination::Queue(name) = &spec.destination
            && let Some(queue) = access.find_queue(name)
        {
            queue.check_owner(context.shared.client.id)?;
        }
        Ok(())
    }

    /// Proposes a command; `reply` is sent when it is applied.
    pub(super) fn command<B: Broker>(
        &mut self,
        command: Command,
        nowait: bool,
        reply: AMQPClass,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let reply = (!nowait).then(|| Box::new(reply));
        self.call(Call::Command(command), PendingCall::Applied(reply), context)
    }
}

fn stripped(name: &str) -> Arc<str> {
    Arc::from(names::strip(name))
}

fn check_not_default(name: &str) -> Result<(), BrokerError> {
    if name.is_empty() { Err(BrokerError::DefaultExchange) } else { Ok(()) }
}
