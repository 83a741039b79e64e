//! Super streams: a direct exchange, and one stream per partition that is bound to it with its
//! order. Nothing else is stored, so one that a client declared by hand is as good as any.
// rabbitmq: super streams

use super::{Topology, Vhost};
use crate::arguments::{QUEUE_TYPE, table};
use crate::auth::{Resource, User};
use crate::command::{BindingSpec, Command, Creation, Destination, ExchangeDeclare, QueueDeclare};
use crate::error::{BrokerError, Permission, ResourceKind, ResourceName};
use crate::limits::NAME_BYTES_MAX;
use crate::names;
use crate::queue_meta::QueueMeta;
use crate::settings::QueueKind;
use leveret_codec::{Table, Value};
use std::collections::HashSet;
use std::sync::Arc;

/// The exchange argument that marks a super stream.
pub const SUPER_STREAM: &str = "x-super-stream";

/// The binding argument with a partition's order.
pub const PARTITION_ORDER: &str = "x-stream-partition-order";

/// The options whose values are integers. Each is a queue argument without its `x-`.
const INTEGER_OPTIONS: [&str; 4] = [
    "max-length-bytes",
    "stream-max-segment-size-bytes",
    "stream-filter-size-bytes",
    "initial-cluster-size",
];

/// The options whose values are text.
const TEXT_OPTIONS: [&str; 2] = ["max-age", "queue-leader-locator"];

/// The definition of a new super stream.
#[derive(Clone, Debug, PartialEq)]
pub struct SuperStreamSpec {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name of its exchange.
    pub name: Arc<str>,
    /// The partitions, in order.
    pub partitions: Vec<PartitionSpec>,
    /// The queue arguments of each partition, from [`stream_arguments`].
    pub arguments: Table,
}

/// A partition of a new super stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSpec {
    /// The name of its stream.
    pub stream: Arc<str>,
    /// The key with which the stream is bound.
    pub binding_key: Arc<str>,
}

/// A partition of an existing super stream.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its stream.
    pub stream: Arc<QueueMeta>,
    /// The binding's [`PARTITION_ORDER`].
    pub order: Option<u32>,
}

/// The steps that delete a super stream. The streams go first, so that an interrupted deletion can
/// be repeated.
#[derive(Clone, Debug)]
pub struct SuperStreamDeletion {
    /// The streams, each once.
    pub streams: Vec<Arc<QueueMeta>>,
    /// The command that deletes the exchange.
    pub exchange: Command,
}

/// Converts the options of a new stream, such as `max-age`, to its queue arguments. Unknown options
/// are ignored, and the declare checks the ranges.
///
/// # Errors
/// [`BrokerError::Validation`] if an option that needs an integer has none.
pub fn stream_arguments<'a>(
    options: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Table, BrokerError> {
    let mut arguments = Table::new();
    arguments.insert(QUEUE_TYPE, QueueKind::Stream.name());
    for (option, text) in options {
        if INTEGER_OPTIONS.contains(&option) {
            let number = text.parse().map_err(|_| invalid(format!("{option} must be an integer")));
            arguments.insert(format!("x-{option}"), Value::Long(number?));
        } else if TEXT_OPTIONS.contains(&option) {
            arguments.insert(format!("x-{option}"), text);
        }
    }
    Ok(arguments)
}

impl PartitionSpec {
    /// Returns the partition with the usual name, `SUPER_STREAM-KEY`.
    #[must_use]
    pub fn of_key(super_stream: &str, binding_key: &str) -> Self {
        let stream = format!("{super_stream}-{binding_key}").into();
        Self { stream, binding_key: binding_key.into() }
    }
}

impl SuperStreamSpec {
    fn check(&self, partitions_max: usize) -> Result<(), BrokerError> {
        if self.name.is_empty() {
            return Err(BrokerError::DefaultExchange);
        }
        check_name(ResourceKind::Exchange, &self.vhost, &self.name)?;
        if !(1..=partitions_max).contains(&self.partitions.len()) {
            return Err(invalid(format!("a super stream has 1 to {partitions_max} partitions")));
        }
        let mut seen = HashSet::new();
        for PartitionSpec { stream, binding_key } in &self.partitions {
            check_name(ResourceKind::Queue, &self.vhost, stream)?;
            if !seen.insert(stream) {
                return Err(invalid(format!("the partition '{stream}' is named twice")));
            }
            if binding_key.len() > NAME_BYTES_MAX {
                return Err(invalid(format!("a binding key has at most {NAME_BYTES_MAX} bytes")));
            }
        }
        Ok(())
    }

    fn commands(&self, user: &Arc<str>) -> Vec<Command> {
        let mut commands = vec![Command::DeclareExchange(ExchangeDeclare {
            vhost: Arc::clone(&self.vhost),
            name: Arc::clone(&self.name),
            kind: "direct".into(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: Table(vec![(SUPER_STREAM.to_owned(), Value::Bool(true))]),
            user: Arc::clone(user),
        })];
        let mut arguments = self.arguments.clone();
        arguments.insert(QUEUE_TYPE, QueueKind::Stream.name());
        if !arguments.contains_key(table::QUEUE_LEADER_LOCATOR.name()) {
            arguments.insert(table::QUEUE_LEADER_LOCATOR.name(), "balanced");
        }
        for (order, partition) in (0..).zip(&self.partitions) {
            commands.push(Command::DeclareQueue(QueueDeclare {
                vhost: Arc::clone(&self.vhost),
                name: Arc::clone(&partition.stream),
                server_named: false,
                durable: true,
                exclusive_owner: None,
                auto_delete: false,
                arguments: arguments.clone(),
                user: Arc::clone(user),
                id: None,
            }));
            commands.push(Command::Bind(BindingSpec {
                vhost: Arc::clone(&self.vhost),
                source: Arc::clone(&self.name),
                destination: Destination::Queue(Arc::clone(&partition.stream)),
                key: partition.binding_key.as_bytes().into(),
                arguments: Table(vec![(PARTITION_ORDER.to_owned(), Value::Long(order))]),
            }));
        }
        commands
    }
}

impl Topology {
    /// Checks a new super stream and the user's permissions, and returns the command that creates
    /// all of it or nothing. Its outcome is `Put`, whose `created` is false if a name is taken.
    ///
    /// # Errors
    /// [`BrokerError::AccessRefused`], or the first defect of the definition.
    #[doc(hidden)]
    pub fn super_stream_creation(
        &self,
        user: &User,
        spec: &SuperStreamSpec,
        partitions_max: usize,
    ) -> Result<Creation, BrokerError> {
        spec.check(partitions_max)?;
        let streams = spec.partitions.iter().map(|partition| &*partition.stream);
        self.authorise_super_stream(user, &spec.vhost, &spec.name, streams)?;
        let commands = spec.commands(&user.name);
        Ok(Creation { vhost: Arc::clone(&spec.vhost), name: None, commands })
    }

    /// Checks the user's permissions, and returns the steps that delete a super stream.
    ///
    /// # Errors
    /// [`BrokerError::AccessRefused`], [`BrokerError::NotFound`], or that the exchange is one of
    /// the broker's own.
    #[doc(hidden)]
    pub fn super_stream_deletion(
        &self,
        user: &User,
        vhost: &Arc<str>,
        name: &Arc<str>,
    ) -> Result<SuperStreamDeletion, BrokerError> {
        super::exchanges::check_deletable(vhost, name)?;
        let partitions = self.require_vhost(vhost)?.partitions(name);
        let streams = partitions.iter().flatten().map(|partition| &*partition.stream.name);
        self.authorise_super_stream(user, vhost, name, streams)?;
        let missing = || BrokerError::NotFound(ResourceName::exchange(vhost, Arc::clone(name)));
        let mut seen = HashSet::new();
        let streams = partitions.ok_or_else(missing)?.into_iter().map(|partition| partition.stream);
        let streams = streams.filter(|stream| seen.insert(stream.id)).collect();
        let exchange = Command::DeleteExchange {
            vhost: Arc::clone(vhost),
            name: Arc::clone(name),
            if_unused: false,
        };
        Ok(SuperStreamDeletion { streams, exchange })
    }

    /// Checks the permissions that declaring and binding the parts would need.
    fn authorise_super_stream<'a>(
        &self,
        user: &User,
        vhost: &str,
        name: &str,
        streams: impl Iterator<Item = &'a str>,
    ) -> Result<(), BrokerError> {
        self.check(user, vhost, Permission::Configure, Resource::Exchange(name))?;
        self.check(user, vhost, Permission::Read, Resource::Exchange(name))?;
        for stream in streams {
            self.check(user, vhost, Permission::Configure, Resource::Queue(stream))?;
            self.check(user, vhost, Permission::Write, Resource::Queue(stream))?;
        }
        Ok(())
    }
}

impl Vhost {
    /// Returns the streams that are bound to an exchange, or `None` if it does not exist.
    ///
    /// Clients hash keys to positions in this list, so it is the same on every node: by order,
    /// those without one last, and then by name.
    #[doc(hidden)]
    #[must_use]
    pub fn partitions(&self, exchange: &str) -> Option<Vec<Partition>> {
        self.exchange(exchange)?;
        let partitions = self.bindings_from(exchange).filter_map(|binding| {
            let Destination::Queue(name) = &binding.destination else { return None };
            let stream = self.queue(name).filter(|queue| queue.kind == QueueKind::Stream)?;
            Some(Partition { stream: Arc::clone(stream), order: order_of(&binding.arguments) })
        });
        let mut partitions: Vec<_> = partitions.collect();
        partitions.sort_by_key(|it| (it.order.is_none(), it.order, Arc::clone(&it.stream.name)));
        Some(partitions)
    }

    /// Returns a stream's order in the named super stream, or else its lowest order in any. `None`
    /// means that it is not such a partition.
    #[doc(hidden)]
    #[must_use]
    pub fn partition_order(&self, stream: &str, super_stream: Option<&str>) -> Option<u32> {
        self.bindings_to_queue(stream)
            .filter(|binding| super_stream.is_none_or(|name| *binding.source == *name))
            .filter_map(|binding| order_of(&binding.arguments))
            .min()
    }

    /// Returns the super stream in which a stream has this order.
    #[doc(hidden)]
    #[must_use]
    pub fn super_stream_of(&self, stream: &str, order: u32) -> Option<Arc<str>> {
        self.bindings_to_queue(stream)
            .filter(|binding| order_of(&binding.arguments) == Some(order))
            .map(|binding| Arc::clone(&binding.source))
            .min()
    }
}

/// Reads [`PARTITION_ORDER`], which is a number or its text.
fn order_of(arguments: &Table) -> Option<u32> {
    let value = arguments.get(PARTITION_ORDER)?;
    match value.as_str() {
        Some(text) => text.parse().ok(),
        None => value.as_i64()?.try_into().ok(),
    }
}

fn check_name(kind: ResourceKind, vhost: &Arc<str>, name: &str) -> Result<(), BrokerError> {
    if name.is_empty() || names::strip(name) != name {
        return Err(invalid("a name must not be empty or have a line break".to_owned()));
    }
    names::check(kind, vhost, name)
}

fn invalid(text: String) -> BrokerError {
    BrokerError::Validation(text.into())
}
