//! The methods of the classes queue and exchange, as requests to the channel's
//! [`Declarer`](leveret_frontend::Declarer).

use leveret_codec::amqp::{AMQPClass, exchange, queue};
use leveret_codec::amqp_types::{FieldTable, ShortString};
use leveret_codec::{
    Table, Value, binding_arguments, declare_arguments, put_description, short_string,
};
use leveret_frontend::contract::Broker;
use leveret_frontend::declarer::{Binding, Step, TopologyReply, TopologyRequest};
use leveret_model::Destination;
use leveret_model::view::DeleteConditions;

use crate::channel::{Channel, PendingCall};
use crate::connection::shared::Context;
use crate::error::{ConnectionError, Fault};

/// Builds the method that answers a request.
pub(super) type OkMethod = fn(&TopologyReply) -> AMQPClass;

impl Channel {
    pub(super) fn queue<B: Broker>(
        &mut self,
        method: &queue::AMQPMethod,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        use queue::AMQPMethod as Q;
        let to = |queue: &ShortString| Destination::Queue(queue.as_str().into());
        let (request, nowait, ok): (_, _, OkMethod) = match method {
            Q::Declare(m) => (declare_queue(m, payload), m.nowait, declare_ok),
            Q::Bind(m) => {
                let (binding, _) =
                    binding(&m.exchange, to(&m.queue), &m.routing_key, &m.arguments, payload);
                let ok = |_: &_| AMQPClass::Queue(Q::BindOk(queue::BindOk {}));
                (TopologyRequest::Bind(binding), m.nowait, ok)
            }
            Q::Unbind(m) => {
                let (binding, older_arguments) =
                    binding(&m.exchange, to(&m.queue), &m.routing_key, &m.arguments, payload);
                let ok = |_: &_| AMQPClass::Queue(Q::UnbindOk(queue::UnbindOk {}));
                (TopologyRequest::Unbind { binding, older_arguments }, false, ok)
            }
            Q::Purge(m) => {
                (TopologyRequest::PurgeQueue { name: owned(&m.queue) }, m.nowait, purge_ok)
            }
            Q::Delete(m) => {
                let conditions = DeleteConditions { if_unused: m.if_unused, if_empty: m.if_empty };
                let name = owned(&m.queue);
                (TopologyRequest::DeleteQueue { name, conditions }, m.nowait, delete_ok)
            }
            _ => return Err(ConnectionError::UnimplementedMethod.into()),
        };
        self.request(request, (!nowait).then_some(ok), context)
    }

    pub(super) fn exchange<B: Broker>(
        &mut self,
        method: &exchange::AMQPMethod,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        use exchange::AMQPMethod as X;
        let to = |exchange: &ShortString| Destination::Exchange(exchange.as_str().into());
        let (request, nowait, ok): (_, _, OkMethod) = match method {
            X::Declare(m) => {
                let ok = |_: &_| AMQPClass::Exchange(X::DeclareOk(exchange::DeclareOk {}));
                (declare_exchange(m), m.nowait, ok)
            }
            X::Delete(m) => {
                let name = owned(&m.exchange);
                let if_unused = m.if_unused;
                let ok = |_: &_| AMQPClass::Exchange(X::DeleteOk(exchange::DeleteOk {}));
                (TopologyRequest::DeleteExchange { name, if_unused }, m.nowait, ok)
            }
            X::Bind(m) => {
                let (binding, _) =
                    binding(&m.source, to(&m.destination), &m.routing_key, &m.arguments, payload);
                let ok = |_: &_| AMQPClass::Exchange(X::BindOk(exchange::BindOk {}));
                (TopologyRequest::Bind(binding), m.nowait, ok)
            }
            X::Unbind(m) => {
                let (binding, older_arguments) =
                    binding(&m.source, to(&m.destination), &m.routing_key, &m.arguments, payload);
                let ok = |_: &_| AMQPClass::Exchange(X::UnbindOk(exchange::UnbindOk {}));
                (TopologyRequest::Unbind { binding, older_arguments }, m.nowait, ok)
            }
            _ => return Err(ConnectionError::UnimplementedMethod.into()),
        };
        self.request(request, (!nowait).then_some(ok), context)
    }

    fn request<B: Broker>(
        &mut self,
        request: TopologyRequest,
        ok: Option<OkMethod>,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        match self.declarer.start(request, &context.shared.client, context.broker)? {
            Step::Done(reply) => self.topology_ok(&reply, ok, context),
            Step::Call(call) => self.call(call, PendingCall::Topology(ok), context)?,
        }
        Ok(())
    }

    /// Answers a request. A link first gets the description of its subject.
    pub(super) fn topology_ok<B>(
        &self,
        reply: &TopologyReply,
        ok: Option<OkMethod>,
        context: &mut Context<'_, B>,
    ) {
        if let Some(description) = reply.description
            && context.shared.capabilities.is_link
        {
            put_description(context.out.buf(), self.key.number, &description.to_bytes());
        }
        if let Some(ok) = ok {
            self.reply(ok(reply), context);
        }
    }
}

/// The arguments are read from the payload to preserve their order.
fn declare_queue(method: &queue::Declare, payload: &[u8]) -> TopologyRequest {
    let name = owned(&method.queue);
    let &queue::Declare { durable, exclusive, auto_delete, .. } = method;
    if method.passive {
        return TopologyRequest::CheckQueue { name };
    }
    let arguments = declare_arguments(payload);
    TopologyRequest::DeclareQueue { name, durable, exclusive, auto_delete, arguments }
}

fn declare_exchange(method: &exchange::Declare) -> TopologyRequest {
    let name = owned(&method.exchange);
    let &exchange::Declare { durable, auto_delete, internal, .. } = method;
    if method.passive {
        return TopologyRequest::CheckExchange { name };
    }
    let kind = owned(&method.kind);
    let arguments = Table::from(&method.arguments);
    TopologyRequest::DeclareExchange { name, kind, durable, auto_delete, internal, arguments }
}

/// Returns a binding whose nested tables have their order on the wire, which decoding has sorted.
/// Release 0.1.0 stored them sorted, so that form of the arguments is returned too.
fn binding(
    source: &ShortString,
    destination: Destination,
    key: &ShortString,
    sorted: &FieldTable,
    payload: &[u8],
) -> (Binding, Option<Table>) {
    let sorted = Table::from(sorted);
    let is_nested = |(_, value): (&str, &Value)| matches!(value, Value::Array(_) | Value::Table(_));
    let has_nested = sorted.iter().any(is_nested);
    let (arguments, older) =
        if has_nested { (binding_arguments(payload), Some(sorted)) } else { (sorted, None) };
    (Binding { source: owned(source), destination, key: owned(key), arguments }, older)
}

fn declare_ok(reply: &TopologyReply) -> AMQPClass {
    AMQPClass::Queue(queue::AMQPMethod::DeclareOk(queue::DeclareOk {
        queue: short_string(reply.queue.as_deref().unwrap_or_default()),
        message_count: message_count(reply),
        consumer_count: reply.n_consumers,
    }))
}

fn purge_ok(reply: &TopologyReply) -> AMQPClass {
    let message_count = message_count(reply);
    AMQPClass::Queue(queue::AMQPMethod::PurgeOk(queue::PurgeOk { message_count }))
}

fn delete_ok(reply: &TopologyReply) -> AMQPClass {
    let message_count = message_count(reply);
    AMQPClass::Queue(queue::AMQPMethod::DeleteOk(queue::DeleteOk { message_count }))
}

fn message_count(reply: &TopologyReply) -> u32 {
    u32::try_from(reply.n_messages).unwrap_or(u32::MAX)
}

fn owned(name: &ShortString) -> String {
    name.as_str().to_owned()
}
