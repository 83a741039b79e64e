//! The requests with which links declare and remove topology.

use leveret_codec::amqp::{AMQPClass, exchange, queue};
use leveret_codec::amqp_types::{FieldTable, ShortString};
use leveret_codec::{SHORT_STRING_MAX, TABLE_DEPTH_MAX, Table, Value};
use leveret_model::parameter::ParameterValue;

use crate::LinkError;
use crate::error::printable;

/// A synchronous method of class queue or exchange.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the fields are those of the AMQP methods")]
pub enum Request {
    /// `queue.declare`. The broker names a queue whose name is empty.
    DeclareQueue {
        name: String,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
        arguments: Table,
    },
    /// A passive `queue.declare`.
    CheckQueue { name: String },
    /// `queue.delete`.
    DeleteQueue { name: String },
    /// `queue.purge`.
    PurgeQueue { name: String },
    /// `exchange.declare`.
    DeclareExchange {
        name: String,
        kind: String,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: Table,
    },
    /// A passive `exchange.declare`.
    CheckExchange { name: String },
    /// `exchange.delete`.
    DeleteExchange { name: String },
    /// `queue.bind`.
    BindQueue(Binding),
    /// `queue.unbind`.
    UnbindQueue(Binding),
    /// `exchange.bind`.
    BindExchange(Binding),
    /// `exchange.unbind`.
    UnbindExchange(Binding),
}

/// A binding of a queue or an exchange.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Binding {
    /// The exchange that routes.
    pub source: String,
    /// The queue or exchange that receives.
    pub destination: String,
    /// The binding key.
    pub routing_key: String,
    /// The binding's arguments.
    pub arguments: Table,
}

/// The reply to a `queue.declare`. Other requests return the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The queue's name.
    pub queue: String,
    /// The number of ready messages.
    pub n_messages: u32,
    /// The number of consumers.
    pub n_consumers: u32,
}

impl Request {
    /// Returns the declaration of a durable queue.
    #[must_use]
    pub fn durable_queue(name: &str, arguments: &Table) -> Self {
        Self::DeclareQueue {
            name: name.to_owned(),
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments: arguments.clone(),
        }
    }

    pub(crate) fn to_method(&self) -> Result<AMQPClass, LinkError> {
        use {exchange::AMQPMethod as X, queue::AMQPMethod as Q};
        let nowait = false;
        Ok(match *self {
            Self::DeclareQueue { ref name, durable, exclusive, auto_delete, ref arguments } => {
                let queue = short(name)?;
                let arguments = fields(arguments)?;
                let named = queue::Declare { queue, arguments, ..Default::default() };
                let declare = queue::Declare { durable, exclusive, auto_delete, ..named };
                AMQPClass::Queue(Q::Declare(declare))
            }
            Self::CheckQueue { ref name } => AMQPClass::Queue(Q::Declare(queue::Declare {
                queue: short(name)?,
                passive: true,
                ..Default::default()
            })),
            Self::DeleteQueue { ref name } => {
                let delete = queue::Delete { queue: short(name)?, ..Default::default() };
                AMQPClass::Queue(Q::Delete(delete))
            }
            Self::PurgeQueue { ref name } => {
                AMQPClass::Queue(Q::Purge(queue::Purge { queue: short(name)?, nowait }))
            }
            Self::DeclareExchange {
                ref name,
                ref kind,
                durable,
                auto_delete,
                internal,
                ref arguments,
            } => AMQPClass::Exchange(X::Declare(exchange::Declare {
                exchange: short(name)?,
                kind: short(kind)?,
                durable,
                auto_delete,
                internal,
                arguments: fields(arguments)?,
                ..Default::default()
            })),
            Self::CheckExchange { ref name } => {
                AMQPClass::Exchange(X::Declare(exchange::Declare {
                    exchange: short(name)?,
                    kind: "direct".into(),
                    passive: true,
                    ..Default::default()
                }))
            }
            Self::DeleteExchange { ref name } => {
                let delete = exchange::Delete { exchange: short(name)?, ..Default::default() };
                AMQPClass::Exchange(X::Delete(delete))
            }
            Self::BindQueue(ref binding) => {
                let (exchange, queue, routing_key, arguments) = binding.to_fields()?;
                let bind = queue::Bind { queue, exchange, routing_key, nowait, arguments };
                AMQPClass::Queue(Q::Bind(bind))
            }
            Self::UnbindQueue(ref binding) => {
                let (exchange, queue, routing_key, arguments) = binding.to_fields()?;
                let unbind = queue::Unbind { queue, exchange, routing_key, arguments };
                AMQPClass::Queue(Q::Unbind(unbind))
            }
            Self::BindExchange(ref binding) => {
                let (source, destination, routing_key, arguments) = binding.to_fields()?;
                let bind = exchange::Bind { destination, source, routing_key, nowait, arguments };
                AMQPClass::Exchange(X::Bind(bind))
            }
            Self::UnbindExchange(ref binding) => {
                let (source, destination, routing_key, arguments) = binding.to_fields()?;
                let unbind =
                    exchange::Unbind { destination, source, routing_key, nowait, arguments };
                AMQPClass::Exchange(X::Unbind(unbind))
            }
        })
    }
}

impl Binding {
    fn to_fields(&self) -> Result<(ShortString, ShortString, ShortString, FieldTable), LinkError> {
        let Self { source, destination, routing_key, arguments } = self;
        Ok((short(source)?, short(destination)?, short(routing_key)?, fields(arguments)?))
    }
}

/// Converts a name to a short string.
pub(crate) fn short(text: &str) -> Result<ShortString, LinkError> {
    ShortString::try_new(text).map_err(|_| {
        let start = printable(&text[..text.floor_char_boundary(40)]);
        LinkError::new(format!("'{start}...' is longer than {SHORT_STRING_MAX} bytes"))
    })
}

fn fields(table: &Table) -> Result<FieldTable, LinkError> {
    table.check().map_err(|error| LinkError::new(format!("invalid arguments: {error}")))?;
    Ok(table.into())
}

/// Converts a JSON object to a field table, with RabbitMQ's choice of types. An empty list stands
/// for an empty object.
///
/// # Errors
/// Fails if the value is not an object, or AMQP cannot encode it.
pub fn table_of(value: &ParameterValue) -> Result<Table, LinkError> {
    match value_of(value, TABLE_DEPTH_MAX)? {
        Value::Table(table) => fields(&table).map(|_| table),
        Value::Array(values) if values.is_empty() => Ok(Table::new()),
        _ => Err(LinkError::new("expected an object")),
    }
}

fn value_of(value: &ParameterValue, levels: usize) -> Result<Value, LinkError> {
    let nested = |value| match levels.checked_sub(1) {
        Some(levels) => value_of(value, levels),
        None => Err(LinkError::new("the arguments are nested too deeply")),
    };
    Ok(match value {
        ParameterValue::Null => Value::Void,
        ParameterValue::Bool(value) => Value::Bool(*value),
        ParameterValue::Integer(value) => Value::Long(*value),
        ParameterValue::Float(value) => Value::Double(*value),
        ParameterValue::String(text) => Value::from(&**text),
        ParameterValue::List(values) => {
            Value::Array(values.iter().map(nested).collect::<Result<_, _>>()?)
        }
        ParameterValue::Object(entries) => {
            let entries = entries.iter().map(|(key, value)| Ok((key.to_string(), nested(value)?)));
            Value::Table(Table(entries.collect::<Result<_, LinkError>>()?))
        }
    })
}
