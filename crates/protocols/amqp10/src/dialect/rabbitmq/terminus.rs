//! Plans a link from the terminus that its client asks for.

use std::sync::Arc;

use leveret_amqp10::condition::{INVALID_FIELD, NOT_IMPLEMENTED};
use leveret_amqp10::{
    AnyTarget, Attach, Role, SenderSettleMode, Source, Symbols, Target, to_field_value,
};
use leveret_codec::Table;
use leveret_frontend::declarer::{Binding, TopologyRequest};
use leveret_frontend::{REPLY_PREFIX, encode_address};
use leveret_model::queue::membership::{FailureRules, GROUP_ARGUMENT};
use leveret_model::{Destination, QueueKind, names};

use super::address::{self, OldAddress};
use super::filter::Filters;
use super::management;
use crate::dialect::{Consumption, LinkPlan, NewConsumer, Node, Op, PlanContext, Purpose, Route};
use crate::fault::{Fault, Handled, missing_queue};
use crate::terminus::{Filter, refuse_browsing, refuse_filters};

const MANAGEMENT: &str = "/management";
const TEMPORARY_QUEUE: &str = "temporary-queue";
const VOLATILE_QUEUE: &str = "rabbitmq:volatile-queue";
const FILTER_CAPABILITIES: &[&str] = &["AMQP_FILTEX_PROP_V1_0", "AMQP_FILTEX_SQL_V1_0"];

/// The properties of an attach that are consumer arguments.
const ARGUMENTS: [(&str, &str); 2] =
    [("rabbitmq:priority", "x-priority"), ("rabbitmq:consumer-timeout", "x-consumer-timeout")];

/// The bytes of the container id and of the link's name in the name of a dynamic queue.
const NAME_PART_BYTES_MAX: usize = 100;

pub(super) fn plan(attach: &Attach<'_>, env: &PlanContext<'_>) -> Handled<LinkPlan> {
    match (attach.role, &attach.source, &attach.target) {
        (Role::Sender, _, Some(AnyTarget::Node(target))) => plan_target(attach, target, env),
        (Role::Sender, _, _) => Err(Fault::link(INVALID_FIELD, "a sender needs a target")),
        (Role::Receiver, Some(source), _) => plan_source(attach, source, env),
        (Role::Receiver, None, _) => Err(Fault::link(INVALID_FIELD, "a receiver needs a source")),
    }
}

fn plan_target(
    attach: &Attach<'_>,
    target: &Target<'_>,
    env: &PlanContext<'_>,
) -> Handled<LinkPlan> {
    let without_ops = |purpose| LinkPlan { ops: Vec::new(), purpose };
    if target.dynamic {
        let name = dynamic_name(attach, target.address, target.capabilities, env)?;
        return Ok(publish_to("", &name, Some(Op::DeclareTemporary(Arc::clone(&name)))));
    }
    Ok(match target.address.unwrap_or_default() {
        "" => without_ops(Purpose::Publish { route: Route::Anonymous, queue: None }),
        MANAGEMENT => without_ops(Purpose::Requests(Node::Planner(management::serve))),
        text if address::is_version_2(text) => {
            let mut encoded = Vec::new();
            address::write_target(text, &mut encoded)?;
            let (exchange, key) = encoded[1..].split_at(encoded[0].into());
            publish_to(
                &String::from_utf8_lossy(exchange),
                &String::from_utf8_lossy(&key[1..]),
                None,
            )
        }
        text => match old_address(text, env)? {
            OldAddress::Exchange { name, key: Some(key) } => publish_to(&name, &key, None),
            OldAddress::Exchange { name, key: None } => LinkPlan {
                ops: vec![Op::CheckWrite(name.clone())],
                purpose: Purpose::Publish { route: Route::BySubject(name), queue: None },
            },
            OldAddress::Queue(name) => publish_to("", &name, declare(&name, target.durable, env)),
            OldAddress::ExistingQueue(name) => publish_to("", &name, None),
        },
    })
}

fn publish_to(exchange: &str, key: &str, declare: Option<Op>) -> LinkPlan {
    let token = if exchange.is_empty() { key.strip_prefix(REPLY_PREFIX) } else { None };
    let check_reply = token.map(|token| Op::CheckReply(token.into()));
    let ops = [Some(Op::CheckWrite(exchange.to_owned())), declare, check_reply];
    let route = Route::Fixed(encode_address(exchange.as_bytes(), key.as_bytes()));
    let queue = (exchange.is_empty() && token.is_none()).then(|| key.into());
    LinkPlan {
        ops: ops.into_iter().flatten().collect(),
        purpose: Purpose::Publish { route, queue },
    }
}

fn plan_source(
    attach: &Attach<'_>,
    source: &Source<'_>,
    env: &PlanContext<'_>,
) -> Handled<LinkPlan> {
    let (queue, mut ops): (Arc<str>, _) = match source.address.unwrap_or_default() {
        "" if source.dynamic && source.capabilities.contains(VOLATILE_QUEUE) => {
            return plan_replies(attach, source);
        }
        _ if source.dynamic => {
            let name = dynamic_name(attach, source.address, source.capabilities, env)?;
            (Arc::clone(&name), vec![Op::DeclareTemporary(name)])
        }
        MANAGEMENT => return Ok(LinkPlan { ops: Vec::new(), purpose: Purpose::Responses }),
        text if address::is_version_2(text) => (address::source_queue(text)?.into(), Vec::new()),
        text => match old_address(text, env)? {
            OldAddress::Exchange { name, key } => subscription(name, key.unwrap_or_default(), env),
            OldAddress::Queue(name) => {
                (name.as_str().into(), Vec::from_iter(declare(&name, source.durable, env)))
            }
            OldAddress::ExistingQueue(name) => (name.into(), Vec::new()),
        },
    };
    check_source(source, &queue, &ops, env)?;
    let stream = env.access.find_queue(&queue).filter(|it| it.kind == QueueKind::Stream);
    let Filters { mut arguments, condition, confirmed } =
        stream.map(|it| Filters::of_stream(source.filter, it)).unwrap_or_default();
    let is_stream = stream.is_some();
    for (property, argument) in ARGUMENTS {
        if let Some(value) = attach.properties.get(property)
            && !is_stream
        {
            arguments.insert(argument, to_field_value(value));
        }
    }
    if let Some(group) = attach.properties.get(GROUP_ARGUMENT) {
        arguments.insert(GROUP_ARGUMENT, to_field_value(group));
    }
    if arguments.contains_key(GROUP_ARGUMENT) {
        for argument in FailureRules::ARGUMENTS {
            if let Some(value) = attach.properties.get(argument) {
                arguments.insert(argument, to_field_value(value));
            }
        }
    }
    let is_settling = !is_stream || arguments.contains_key(GROUP_ARGUMENT);
    ops.push(Op::Subscribe(NewConsumer { queue: Arc::clone(&queue), is_stream, arguments }.into()));
    let capabilities = if is_stream { FILTER_CAPABILITIES } else { &[] };
    let consumption = Consumption {
        queue,
        is_stream,
        is_settling,
        condition,
        filter: confirmed,
        capabilities,
        locking: None,
    };
    Ok(LinkPlan { ops, purpose: Purpose::Consume(consumption) })
}

/// Fails if the link would get messages that its source excludes, or remove those that it browses.
/// `ops` declare the queue, if there are any.
fn check_source(source: &Source<'_>, queue: &str, ops: &[Op], env: &PlanContext<'_>) -> Handled {
    let kind = env.access.find_queue(queue).map(|found| found.kind);
    if kind == Some(QueueKind::Stream) {
        // rabbitmq: other filters that a stream does not apply are only left out of the attach
        return refuse_filters(source, |filter| filter.is_of_jms());
    }
    let is_own = matches!(ops.first(), Some(Op::DeclareTemporary(_)));
    let mode = if is_own { Ok(()) } else { refuse_browsing(source) };
    let checked = mode.and_then(|()| refuse_filters(source, selects_messages));
    if checked.is_err() && kind.is_none() && ops.is_empty() {
        return Err(missing_queue(env.access.vhost_name(), queue).into());
    }
    checked
}

fn selects_messages(filter: Filter<'_>) -> bool {
    let options = ["rabbitmq:stream-offset-spec", "rabbitmq:stream-match-unfiltered"];
    !filter.descriptor.as_text().is_some_and(|name| options.contains(&name))
}

fn plan_replies(attach: &Attach<'_>, source: &Source<'_>) -> Handled<LinkPlan> {
    if attach.snd_settle_mode != SenderSettleMode::Settled || source.expiry_policy != "link-detach"
    {
        let text = "a volatile queue needs snd-settle-mode settled and expiry-policy link-detach";
        return Err(Fault::link(NOT_IMPLEMENTED, text));
    }
    Ok(LinkPlan { ops: Vec::new(), purpose: Purpose::Replies })
}

/// Returns a queue for the link, and the operations that bind it.
fn subscription(exchange: String, key: String, env: &PlanContext<'_>) -> (Arc<str>, Vec<Op>) {
    let name: Arc<str> = names::server_named(env.random).into();
    let destination = Destination::Queue(Arc::clone(&name));
    let binding = Binding { source: exchange, destination, key, arguments: Table::new() };
    let declare = Op::DeclareTemporary(Arc::clone(&name));
    (name, vec![declare, Op::Topology(TopologyRequest::Bind(binding))])
}

/// Returns the declare of a queue, unless it exists.
fn declare(name: &str, terminus_durability: u32, env: &PlanContext<'_>) -> Option<Op> {
    env.access.find_queue(name).is_none().then(|| {
        Op::Topology(TopologyRequest::DeclareQueue {
            name: name.to_owned(),
            durable: terminus_durability > 0,
            exclusive: false,
            auto_delete: false,
            arguments: Table::new(),
        })
    })
}

fn dynamic_name(
    attach: &Attach<'_>,
    address: Option<&str>,
    capabilities: Symbols<'_>,
    env: &PlanContext<'_>,
) -> Handled<Arc<str>> {
    if address.is_some_and(|it| !it.is_empty()) {
        return Err(Fault::link(INVALID_FIELD, "a dynamic terminus has no address"));
    }
    if !capabilities.contains(TEMPORARY_QUEUE) {
        let text = format!("a dynamic terminus needs the capability {TEMPORARY_QUEUE}");
        return Err(Fault::link(NOT_IMPLEMENTED, text));
    }
    let [container, link] = [env.container_id, attach.name]
        .map(|text| names::strip(&text[..text.floor_char_boundary(NAME_PART_BYTES_MAX)]));
    Ok(format!("amq.dyn-{container}-{link}-{:032x}", u128::from_be_bytes(env.random)).into())
}

fn old_address(text: &str, env: &PlanContext<'_>) -> Handled<OldAddress> {
    if !env.settings.section.permit_address_v1 {
        let reason = "expected /queues/NAME or /exchanges/NAME/KEY; amqp10.permit_address_v1 \
                      permits the addresses of RabbitMQ 3.x";
        return Err(address::invalid(text, reason));
    }
    OldAddress::parse(text)
}
