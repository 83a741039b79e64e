//! Translates the methods with which a link sets up its work into requests to its own broker.
//!
//! Both kinds of end start from the same validated method, so a name or a table means the same at
//! either.

use leveret_codec::Table;
use leveret_codec::amqp::{AMQPClass, basic, channel, confirm, connection, exchange, queue};
use leveret_codec::amqp_types::{FieldTable, ShortString};
use leveret_frontend::declarer::{Binding, TopologyRequest};
use leveret_frontend::internal::Request;
use leveret_model::Destination;
use leveret_model::view::DeleteConditions;

/// Returns the request with the effect of a method that a link sends.
pub(super) fn request(method: &AMQPClass) -> Request {
    match method {
        AMQPClass::Connection(connection::AMQPMethod::Close(_)) => Request::Close,
        AMQPClass::Channel(channel::AMQPMethod::Open(_)) => Request::OpenChannel { confirm: false },
        AMQPClass::Channel(channel::AMQPMethod::Close(_)) => Request::CloseChannel,
        AMQPClass::Confirm(confirm::AMQPMethod::Select(_)) => Request::EnableConfirms,
        AMQPClass::Basic(basic::AMQPMethod::Qos(qos)) => Request::SetPrefetch(qos.prefetch_count),
        AMQPClass::Basic(basic::AMQPMethod::Consume(consume)) => Request::Subscribe {
            queue: consume.queue.as_str().into(),
            tag: consume.consumer_tag.as_str().into(),
            no_ack: consume.no_ack,
            arguments: Table::from(&consume.arguments),
        },
        AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)) => {
            Request::Unsubscribe { tag: cancel.consumer_tag.as_str().into() }
        }
        AMQPClass::Queue(method) => Request::Topology(Box::new(of_queue(method))),
        AMQPClass::Exchange(method) => Request::Topology(Box::new(of_exchange(method))),
        other => unreachable!("a link does not send {other:?}"),
    }
}

fn of_queue(method: &queue::AMQPMethod) -> TopologyRequest {
    use queue::AMQPMethod::{Bind, Declare, Delete, Purge, Unbind};
    let to = |queue: &ShortString| Destination::Queue(queue.as_str().into());
    match method {
        Declare(m) if m.passive => TopologyRequest::CheckQueue { name: m.queue.to_string() },
        Declare(m) => TopologyRequest::DeclareQueue {
            name: m.queue.to_string(),
            durable: m.durable,
            exclusive: m.exclusive,
            auto_delete: m.auto_delete,
            arguments: Table::from(&m.arguments),
        },
        Delete(m) => TopologyRequest::DeleteQueue {
            name: m.queue.to_string(),
            conditions: DeleteConditions { if_unused: m.if_unused, if_empty: m.if_empty },
        },
        Purge(m) => TopologyRequest::PurgeQueue { name: m.queue.to_string() },
        Bind(m) => {
            TopologyRequest::Bind(binding(&m.exchange, to(&m.queue), &m.routing_key, &m.arguments))
        }
        Unbind(m) => unbind(binding(&m.exchange, to(&m.queue), &m.routing_key, &m.arguments)),
        other => unreachable!("a link does not send {other:?}"),
    }
}

fn of_exchange(method: &exchange::AMQPMethod) -> TopologyRequest {
    use exchange::AMQPMethod::{Bind, Declare, Delete, Unbind};
    let to = |exchange: &ShortString| Destination::Exchange(exchange.as_str().into());
    match method {
        Declare(m) if m.passive => TopologyRequest::CheckExchange { name: m.exchange.to_string() },
        Declare(m) => TopologyRequest::DeclareExchange {
            name: m.exchange.to_string(),
            kind: m.kind.to_string(),
            durable: m.durable,
            auto_delete: m.auto_delete,
            internal: m.internal,
            arguments: Table::from(&m.arguments),
        },
        Delete(m) => {
            TopologyRequest::DeleteExchange { name: m.exchange.to_string(), if_unused: m.if_unused }
        }
        Bind(m) => TopologyRequest::Bind(binding(
            &m.source,
            to(&m.destination),
            &m.routing_key,
            &m.arguments,
        )),
        Unbind(m) => unbind(binding(&m.source, to(&m.destination), &m.routing_key, &m.arguments)),
        other => unreachable!("a link does not send {other:?}"),
    }
}

fn binding(
    source: &ShortString,
    destination: Destination,
    key: &ShortString,
    arguments: &FieldTable,
) -> Binding {
    let source = source.to_string();
    let key = key.to_string();
    Binding { source, destination, key, arguments: Table::from(arguments) }
}

fn unbind(binding: Binding) -> TopologyRequest {
    TopologyRequest::Unbind { binding, older_arguments: None }
}
