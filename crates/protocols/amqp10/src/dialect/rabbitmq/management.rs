//! The node `/management`, through which RabbitMQ's clients declare their topology.
// rabbitmq: HTTP over AMQP

use std::sync::Arc;

use leveret_amqp10::condition::UNAUTHORIZED_ACCESS;
use leveret_amqp10::{
    DecodeError, Head, Map, MapBuf, Properties, Style, Value, Writer, descriptor_code, put_value,
    to_table, write_table,
};
use leveret_codec::{ReplyCode, SHORT_STRING_MAX, Table};
use leveret_frontend::declarer::{Binding, TopologyReply, TopologyRequest};
use leveret_frontend::{ErrorReply, REPLY_PREFIX};
use leveret_model::view::DeleteConditions;
use leveret_model::{Destination, QueueMeta, names};

use super::address::{decode, encode};
use crate::dialect::{Completed, Op, Operation, PlanContext};
use crate::fault::{Fault, Handled, Scope, explanation};

/// The descriptors of the sections that may be a request's body.
const DATA: u64 = 0x75;
const VALUE: u64 = 0x77;

/// The format code of a boolean with an octet. The official JavaScript client reads no other form.
const BOOLEAN_OCTET: u8 = 0x56;

/// A request that is understood: its operation, and the kind of its response.
type Planned = (Option<Op>, Kind);

/// The text of status 400.
type Invalid = String;

enum Kind {
    /// The description of a queue, with this status.
    Queue(u16),
    /// The description of the direct reply-to address with this name, in this vhost.
    ReplyQueue(String, Arc<str>),
    MessageCount,
    ExchangeDeclared,
    BindingChanged,
    Empty,
    TokenRenewed,
    Known(Response),
}

struct Response {
    status: u16,
    /// One encoded value.
    body: Vec<u8>,
}

pub(super) fn serve(payload: &[u8], env: &PlanContext<'_>) -> Handled<Operation> {
    let (Properties { message_id, subject, to, .. }, body) = parse(payload)?;
    let (op, kind) = plan(subject.unwrap_or_default(), to.unwrap_or_default(), body, env)
        .unwrap_or_else(|text| (None, Kind::Known(Response::text(400, &text))));
    let mut id = Vec::new();
    Writer::new(&mut id).value(message_id);
    let respond = move |result: Result<Completed, ErrorReply>| -> Handled<Vec<u8>> {
        let response = match result {
            Ok(completed) => kind.succeed(&completed),
            Err(error) => kind.fail(&error)?,
        };
        Ok(response.encode(Value::decode(&id)?))
    };
    Ok(Operation { ops: Vec::from_iter(op), respond: Box::new(respond) })
}

/// Returns the properties and the body of a request. Its sections may have any order, because the
/// official Python client puts a null body first.
fn parse(mut payload: &[u8]) -> Result<(Properties<'_>, Value<'_>), DecodeError> {
    let (mut properties, mut body) = Default::default();
    while !payload.is_empty() {
        let (section, rest) = Value::split(payload)?;
        match descriptor_code(payload)? {
            Properties::CODE => properties = Properties::decode(payload)?.0,
            DATA | VALUE => body = section.undescribed(),
            _ => {}
        }
        payload = rest;
    }
    Ok((properties, body))
}

fn plan(
    method: &str,
    path: &str,
    body: Value<'_>,
    env: &PlanContext<'_>,
) -> Result<Planned, Invalid> {
    let topology = |request, kind| (Some(Op::Topology(request)), kind);
    let (resource, query) = path.split_once('?').unwrap_or((path, ""));
    Ok(match (method, &*resource.split('/').collect::<Vec<_>>()) {
        ("PUT", ["", "queues", name]) => declare_queue(name_of(name)?, body, env)?,
        ("GET", ["", "queues", name]) => describe_queue(name_of(name)?, env),
        ("DELETE", ["", "queues", name]) => {
            let name = name_of(name)?;
            topology(
                TopologyRequest::DeleteQueue { name, conditions: DeleteConditions::default() },
                Kind::MessageCount,
            )
        }
        ("DELETE", ["", "queues", name, "messages"]) => {
            topology(TopologyRequest::PurgeQueue { name: name_of(name)? }, Kind::MessageCount)
        }
        ("PUT", ["", "exchanges", name]) => {
            topology(declare_exchange(exchange_of(name)?, body)?, Kind::ExchangeDeclared)
        }
        ("DELETE", ["", "exchanges", name]) => {
            let name = exchange_of(name)?;
            topology(TopologyRequest::DeleteExchange { name, if_unused: false }, Kind::Empty)
        }
        ("POST", ["", "bindings"]) => {
            topology(TopologyRequest::Bind(binding_of_body(body)?), Kind::BindingChanged)
        }
        ("GET", ["", "bindings"]) => {
            let (binding, _) = binding_of_pairs(&query.replace('+', " "), '&')?;
            let list = list_bindings(&binding, env);
            (Some(Op::CheckBinding(binding)), Kind::Known(list))
        }
        ("DELETE", ["", "bindings", pairs]) => (Some(unbind(pairs, env)?), Kind::BindingChanged),
        ("PUT", ["", "auth", "tokens"]) => {
            let token = body.as_bytes().ok_or("the body must be the token")?;
            (Some(Op::RenewToken(token.to_vec())), Kind::TokenRenewed)
        }
        _ => {
            let [method, path] = [method, path].map(|it| &it[..it.floor_char_boundary(100)]);
            return Err(format!("unknown request '{method} {path}'"));
        }
    })
}

fn declare_queue(name: String, body: Value<'_>, env: &PlanContext<'_>) -> Result<Planned, Invalid> {
    let fields = Fields::of(body, &["durable", "exclusive", "auto_delete", "arguments"])?;
    let status = if env.access.find_queue(&name).is_some() { 200 } else { 201 };
    if name.starts_with(names::REPLY_TO) {
        let text = format!("queue name '{name}' contains reserved prefix 'amq.*'");
        return Ok((None, Kind::Known(Response::text(403, &text))));
    }
    let request = TopologyRequest::DeclareQueue {
        name,
        durable: fields.flag("durable")?.unwrap_or(true),
        exclusive: fields.flag("exclusive")?.unwrap_or(false),
        auto_delete: fields.flag("auto_delete")?.unwrap_or(false),
        arguments: fields.arguments()?,
    };
    Ok((Some(Op::Topology(request)), Kind::Queue(status)))
}

fn describe_queue(name: String, env: &PlanContext<'_>) -> Planned {
    match name.strip_prefix(REPLY_PREFIX).map(Arc::from) {
        Some(token) => {
            (Some(Op::CheckReply(token)), Kind::ReplyQueue(name, env.access.vhost_name().clone()))
        }
        None => (Some(Op::Count(name)), Kind::Queue(200)),
    }
}

fn declare_exchange(name: String, body: Value<'_>) -> Result<TopologyRequest, Invalid> {
    let fields = Fields::of(body, &["type", "durable", "auto_delete", "internal", "arguments"])?;
    Ok(TopologyRequest::DeclareExchange {
        name,
        kind: fields.text("type")?.unwrap_or("direct").to_owned(),
        durable: fields.flag("durable")?.unwrap_or(true),
        auto_delete: fields.flag("auto_delete")?.unwrap_or(false),
        internal: fields.flag("internal")?.unwrap_or(false),
        arguments: fields.arguments()?,
    })
}

fn binding_of_body(body: Value<'_>) -> Result<Binding, Invalid> {
    let keys = ["source", "destination_queue", "destination_exchange", "binding_key", "arguments"];
    let fields = Fields::of(body, &keys)?;
    let [source, queue, exchange, key] = [0, 1, 2, 3].map(|at| fields.text(keys[at]));
    Ok(Binding {
        arguments: fields.arguments()?,
        ..new_binding([source?, queue?, exchange?, key?])?
    })
}

/// Parses `src=X;dstq=Q;key=K;args=HASH` into a binding without arguments, and their hash.
fn binding_of_pairs(text: &str, separator: char) -> Result<(Binding, String), Invalid> {
    let value = |name: &str| {
        let mut pairs = text.split(separator).filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| text_of(value)).transpose()
    };
    let parts = [value("src")?, value("dstq")?, value("dste")?, value("key")?];
    Ok((new_binding(parts.each_ref().map(Option::as_deref))?, value("args")?.unwrap_or_default()))
}

fn new_binding([source, queue, exchange, key]: [Option<&str>; 4]) -> Result<Binding, Invalid> {
    let destination = match (queue, exchange) {
        (Some(queue), None) => Destination::Queue(queue.into()),
        (None, Some(exchange)) => Destination::Exchange(exchange.into()),
        _ => return Err("a binding needs either a destination queue or exchange".to_owned()),
    };
    let source = source.ok_or("a binding needs a source")?.to_owned();
    Ok(Binding {
        source,
        destination,
        key: key.unwrap_or_default().into(),
        arguments: Table::new(),
    })
}

/// Returns the arguments of the bindings that differ from `wanted` in nothing else.
fn arguments_of_bindings(wanted: &Binding, env: &PlanContext<'_>) -> Vec<Table> {
    let Some(vhost) = env.topology.vhost(env.access.vhost_name()) else { return Vec::new() };
    let mut found = Vec::new();
    let all: &mut dyn Iterator<Item = _> = match &wanted.destination {
        Destination::Queue(name) => &mut vhost.bindings_to_queue(name),
        Destination::Exchange(name) => &mut vhost.bindings_to_exchange(name),
    };
    for binding in all {
        if *binding.source == wanted.source && *binding.key == *wanted.key.as_bytes() {
            found.push(binding.arguments);
        }
    }
    found
}

fn list_bindings(wanted: &Binding, env: &PlanContext<'_>) -> Response {
    let Binding { source, destination, key, .. } = wanted;
    let (field, short) = match destination {
        Destination::Queue(_) => ("destination_queue", "dstq"),
        Destination::Exchange(_) => ("destination_exchange", "dste"),
    };
    let [src, dst, k] = [source.as_str(), destination.name(), key].map(|it| encode(it.as_bytes()));
    let describe = |map: &mut Writer<'_>, arguments: &Table| {
        let location =
            format!("/bindings/src={src};{short}={dst};key={k};args={}", hash(arguments));
        map.string_entry("source", &**source);
        map.string_entry(field, &**destination.name());
        map.string_entry("binding_key", &**key);
        map.string_entry("location", &*location);
        write_arguments(map, arguments);
    };
    let all = arguments_of_bindings(wanted, env);
    Response::new(200, |out| {
        out.list(|list| all.iter().for_each(|it| list.map(|map| describe(map, it))));
    })
}

fn unbind(pairs: &str, env: &PlanContext<'_>) -> Result<Op, Invalid> {
    let (mut binding, wanted) = binding_of_pairs(pairs, ';')?;
    if !wanted.is_empty() {
        let mut all = arguments_of_bindings(&binding, env).into_iter();
        let Some(arguments) = all.find(|it| hash(it) == wanted) else {
            return Ok(Op::CheckBinding(binding));
        };
        binding.arguments = arguments;
    }
    Ok(Op::Topology(TopologyRequest::Unbind { binding, older_arguments: None }))
}

/// Returns the FNV-1a hash of a binding's arguments, or nothing if it has none.
fn hash(arguments: &Table) -> String {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let hash = arguments.to_bytes().iter().fold(0xcbf2_9ce4_8422_2325, step);
    if arguments.is_empty() { String::new() } else { format!("{hash:016x}") }
}

fn text_of(segment: &str) -> Result<String, Invalid> {
    decode(segment).ok_or_else(|| "a name is percent-encoded UTF-8 of at most 255 bytes".to_owned())
}

fn name_of(segment: &str) -> Result<String, Invalid> {
    let name = text_of(segment)?;
    if name.is_empty() || name.contains(['\r', '\n']) {
        return Err("a name must not be empty or contain a line break".to_owned());
    }
    Ok(name)
}

/// Like [`name_of`]. The default exchange gets its empty name, which the broker refuses.
fn exchange_of(segment: &str) -> Result<String, Invalid> {
    if matches!(segment, "" | "amq.default") { Ok(String::new()) } else { name_of(segment) }
}

/// The map in a request's body. A null value counts as absent.
struct Fields<'a>(Map<'a>);

impl<'a> Fields<'a> {
    fn of(body: Value<'a>, known: &[&str]) -> Result<Self, Invalid> {
        let map = body.as_map().or_else(|| body.is_null().then(Map::default));
        let map = map.ok_or("the body must be a map")?;
        if map.iter().any(|(key, _)| key.as_text().is_none_or(|key| !known.contains(&key))) {
            return Err(format!("the body may have only the keys {}", known.join(", ")));
        }
        Ok(Self(map))
    }

    fn flag(&self, key: &str) -> Result<Option<bool>, Invalid> {
        self.get(key, "a boolean", Value::as_bool)
    }

    fn text(&self, key: &str) -> Result<Option<&'a str>, Invalid> {
        let short = |value: Value<'a>| value.as_text().filter(|it| it.len() <= SHORT_STRING_MAX);
        self.get(key, "a string of at most 255 bytes", short)
    }

    fn arguments(&self) -> Result<Table, Invalid> {
        Ok(to_table(self.get("arguments", "a map", Value::as_map)?.unwrap_or_default()))
    }

    fn get<T>(
        &self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(Value<'a>) -> Option<T>,
    ) -> Result<Option<T>, Invalid> {
        let value = self.0.get(key).filter(|value| !value.is_null());
        value.map(|it| convert(it).ok_or_else(|| format!("'{key}' must be {expected}"))).transpose()
    }
}

impl Kind {
    fn succeed(self, Completed { reply, queue }: &Completed) -> Response {
        match (self, queue) {
            (Self::Queue(status), Some((queue, nodes))) => {
                Response::map(status, |map| write_queue(map, queue, reply, nodes))
            }
            (Self::Queue(_), None) => Response::text(404, "the queue has been deleted"),
            (Self::ReplyQueue(name, vhost), _) => Response::map(200, |map| {
                map.string_entry("name", &*name);
                map.string_entry("vhost", &*vhost);
                map.string_entry("type", "rabbit_volatile_queue");
                write_flags(map, [false, true, true]);
                write_arguments(map, &Table::new());
                map.string_entry("message_count", 0_u64);
                map.string_entry("consumer_count", 1_u32);
            }),
            (Self::MessageCount, _) => {
                Response::map(200, |map| map.string_entry("message_count", reply.n_messages))
            }
            (Self::Known(response), _) => response,
            _ => Response::new(204, |out| out.null()),
        }
    }

    fn fail(&self, error: &ErrorReply) -> Handled<Response> {
        let text = explanation(error);
        let is_declare = matches!(self, Self::Queue(_) | Self::ExchangeDeclared);
        // A reply code covers several errors, which only RabbitMQ's texts tell apart.
        let status = match error.code {
            ReplyCode::ACCESS_REFUSED if text.contains("access to ") || self.is_token() => {
                let scope = if self.is_token() { Scope::Connection } else { Scope::Session };
                return Err(Fault::link(UNAUTHORIZED_ACCESS, text).ending(scope));
            }
            ReplyCode::ACCESS_REFUSED => 403,
            ReplyCode::NOT_FOUND if !matches!(self, Self::BindingChanged) => 404,
            ReplyCode::PRECONDITION_FAILED if text.ends_with(") is reached") => 403,
            ReplyCode::PRECONDITION_FAILED if is_declare && !text.contains("exchange type") => 409,
            ReplyCode::INTERNAL_ERROR => 500,
            _ => 400,
        };
        Ok(Response::text(status, text))
    }

    fn is_token(&self) -> bool {
        matches!(self, Self::TokenRenewed)
    }
}

fn write_queue(map: &mut Writer<'_>, queue: &QueueMeta, reply: &TopologyReply, nodes: &[Arc<str>]) {
    map.string_entry("name", &*queue.name);
    map.string_entry("vhost", &*queue.vhost);
    map.string_entry("type", queue.kind.name());
    write_flags(map, [queue.durable, queue.auto_delete, queue.exclusive_owner.is_some()]);
    write_arguments(map, &queue.arguments);
    map.string_entry("message_count", reply.n_messages);
    map.string_entry("consumer_count", reply.n_consumers);
    map.string_entry("leader", nodes.first().map(|name| &**name));
    map.string("replicas");
    map.array(|array| nodes.iter().for_each(|name| array.string(name)));
}

fn write_flags(map: &mut Writer<'_>, flags: [bool; 3]) {
    for (key, flag) in ["durable", "auto_delete", "exclusive"].into_iter().zip(flags) {
        map.string(key);
        map.encoded(&[BOOLEAN_OCTET, flag.into()]);
    }
}

fn write_arguments(map: &mut Writer<'_>, arguments: &Table) {
    map.string("arguments");
    write_table(map, arguments, Style::Arguments);
}

impl Response {
    fn new(status: u16, fill: impl FnOnce(&mut Writer<'_>)) -> Self {
        let mut body = Vec::new();
        fill(&mut Writer::new(&mut body));
        Self { status, body }
    }

    fn map(status: u16, fill: impl FnOnce(&mut Writer<'_>)) -> Self {
        Self::new(status, |out| out.map(fill))
    }

    fn text(status: u16, text: &str) -> Self {
        Self::new(status, |out| out.string(text))
    }

    fn encode(&self, correlation_id: Value<'_>) -> Vec<u8> {
        let status = self.status.to_string();
        let mut message = Vec::new();
        let version = MapBuf::new(|map| map.string_entry("http:response", "1.1"));
        let properties =
            Properties { subject: Some(&status), correlation_id, ..Properties::default() };
        Head { properties, application_properties: version.view(), ..Head::default() }
            .encode(&mut message);
        put_value(&mut message, |out| out.encoded(&self.body));
        message
    }
}
