//! The topology requests that all protocols share: declare, delete, purge, bind and unbind. Each
//! runs its checks in RabbitMQ's order, and then needs at most one call to the node.

use std::sync::Arc;

use leveret_codec::{ReplyCode, Table};
use leveret_model::link::Description;
use leveret_model::view::DeleteConditions;
use leveret_model::{
    BindingSpec, BrokerError, Command, Destination, Examined, ExchangeDeclare, Permission,
    QueueDeclare, QueueKind, ResourceName, Topology, names,
};

use crate::access::Access;
use crate::broker::{Answer, Broker, Call, Counts, Report};
use crate::client::ClientState;
use crate::error::ErrorReply;
use crate::publisher::message::REPLY_PREFIX;

/// A request about a queue, an exchange or a binding. Except in a declare, an empty queue name
/// means the channel's last declared queue.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the fields are those of the AMQP 0-9-1 methods")]
pub enum TopologyRequest {
    /// Declares a queue. The broker names one whose name is empty. The first invalid argument is
    /// reported.
    DeclareQueue {
        name: String,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
        arguments: Table,
    },
    /// Reads the counts of a queue. Needs no permission, as in RabbitMQ up to 4.2.
    CheckQueue { name: String },
    /// Deletes a queue if it exists.
    DeleteQueue { name: String, conditions: DeleteConditions },
    /// Removes the ready messages of a queue.
    PurgeQueue { name: String },
    /// Declares an exchange.
    DeclareExchange {
        name: String,
        kind: String,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: Table,
    },
    /// Fails unless an exchange exists.
    CheckExchange { name: String },
    /// Deletes an exchange if it exists.
    DeleteExchange { name: String, if_unused: bool },
    /// Adds a binding.
    Bind(Binding),
    /// Removes a binding if it exists. If none has its arguments, `older_arguments` replace them.
    Unbind { binding: Binding, older_arguments: Option<Table> },
}

/// A binding as a client names it.
#[derive(Clone, Debug)]
pub struct Binding {
    /// The exchange that routes.
    pub source: String,
    /// The queue or exchange that receives.
    pub destination: Destination,
    /// The binding key. If it and the name of a queue are empty, it is the queue's actual name.
    pub key: String,
    /// The binding's arguments.
    pub arguments: Table,
}

impl Binding {
    /// Checks that the user may see it, which needs the permissions that creating it needs.
    ///
    /// # Errors
    /// Access is refused.
    pub fn check_visible(&self, access: Access<'_>) -> Result<(), BrokerError> {
        match &self.destination {
            Destination::Queue(name) => access.check_queue(Permission::Write, name)?,
            Destination::Exchange(name) => access.check_exchange(Permission::Write, name)?,
        }
        access.check_exchange(Permission::Read, &self.source)
    }
}

/// The result of a [`TopologyRequest`].
#[derive(Clone, Debug, Default)]
pub struct TopologyReply {
    /// The name of the queue that was declared or checked.
    pub queue: Option<Arc<str>>,
    /// The ready messages of that queue, or the messages that were deleted or purged.
    pub n_messages: u64,
    /// The consumers of that queue.
    pub n_consumers: u32,
    /// Further facts about a queue or exchange that was checked.
    pub description: Option<Description>,
}

/// The state of a request after its checks.
#[derive(Debug)]
pub enum Step {
    /// It is complete.
    Done(TopologyReply),
    /// It needs this call, whose answer goes to [`Declarer::finish`].
    Call(Call),
}

/// The side of one channel that reads and changes the topology.
#[derive(Debug, Default)]
pub struct Declarer {
    last_queue: Option<Arc<str>>,
    /// The name for a server-named queue, kept while an external backend decides on it.
    generated_name: Option<String>,
    /// The queue whose counts are pending.
    checked: Option<Box<(Arc<str>, Description)>>,
}

impl Declarer {
    /// Checks a request.
    ///
    /// # Errors
    /// The request is refused. Nothing has changed, so it can be repeated.
    pub fn start<B: Broker>(
        &mut self,
        mut request: TopologyRequest,
        client: &ClientState,
        broker: &mut B,
    ) -> Result<Step, ErrorReply> {
        use TopologyRequest::{CheckQueue, DeclareQueue};
        if let DeclareQueue { name, .. } | CheckQueue { name } = &mut request {
            *name = names::strip(name).into_owned();
            if let Some(is_alive) = probe_reply_address(name, broker) {
                let counts = is_alive.then_some(Counts { ready: 0, consumers: 1 });
                return Ok(Step::Done(self.on_counts(name.as_str().into(), counts, client)?));
            }
        }
        if matches!(&request, DeclareQueue { name, .. } if name.is_empty()) {
            self.generated_name.get_or_insert_with(|| names::server_named(broker.random()));
        }
        let topology = broker.topology();
        let access = Access::new(client, &topology);
        let mut refused = None;
        let step =
            self.check(request, &Checks { client, topology: &topology, access }, &mut refused);
        drop(topology);
        if let Some((declare, error)) = &refused {
            broker.report(Report::DeclareRefused(declare, error));
        }
        step
    }

    /// Leaves the declare of a queue in `refused` if it fails.
    fn check(
        &mut self,
        request: TopologyRequest,
        checks: &Checks<'_>,
        refused: &mut Option<(QueueDeclare, BrokerError)>,
    ) -> Result<Step, ErrorReply> {
        let vhost = checks.client.vhost.clone();
        let user = checks.client.user_name.clone();
        Ok(match request {
            TopologyRequest::DeclareQueue { name, durable, exclusive, auto_delete, arguments } => {
                let generated = if name.is_empty() { self.generated_name.as_deref() } else { None };
                let declare = QueueDeclare {
                    vhost,
                    name: generated.unwrap_or(&name).into(),
                    server_named: name.is_empty(),
                    durable,
                    exclusive_owner: exclusive.then_some(checks.client.id),
                    auto_delete,
                    arguments,
                    user,
                    id: None,
                };
                let checked =
                    checks.topology.authorise_queue_declare(checks.access.user()?, &declare);
                if let Err(error) = checked {
                    *refused = Some((declare, error.clone()));
                    return Err(error.into());
                }
                self.generated_name = None;
                Step::Call(Call::DeclareQueue(declare))
            }
            TopologyRequest::CheckQueue { name } => {
                let queue = checks.access.usable_queue(&name)?;
                self.checked = Some(Box::new((queue.name.clone(), Description::of_queue(&queue))));
                Step::Call(Call::Counts { queue: queue.id })
            }
            TopologyRequest::DeleteQueue { name, conditions } => {
                checks.delete_queue(&self.queue_name(&names::strip(&name))?, conditions)?
            }
            TopologyRequest::PurgeQueue { name } => checks.purge_queue(&self.queue_name(&name)?)?,
            TopologyRequest::DeclareExchange {
                name,
                kind,
                durable,
                auto_delete,
                internal,
                arguments,
            } => checks.declare_exchange(ExchangeDeclare {
                vhost,
                name: stripped(&name),
                kind: kind.into(),
                durable,
                auto_delete,
                internal,
                arguments,
                user,
            })?,
            TopologyRequest::CheckExchange { name } => {
                checks.describe_exchange(&stripped(&name))?
            }
            TopologyRequest::DeleteExchange { name, if_unused } => {
                checks.delete_exchange(stripped(&name), if_unused)?
            }
            TopologyRequest::Bind(binding) => checks.bind(self.resolve(binding, vhost)?)?,
            TopologyRequest::Unbind { binding, older_arguments } => {
                checks.unbind(self.resolve(binding, vhost)?, older_arguments)?
            }
        })
    }

    /// Completes a request with the answer to its call.
    ///
    /// # Errors
    /// The node has refused the request.
    pub fn finish(
        &mut self,
        answer: Answer,
        client: &ClientState,
    ) -> Result<TopologyReply, ErrorReply> {
        Ok(match (answer, self.checked.take()) {
            (Answer::Applied(result), None) => result.map(|_| TopologyReply::default())?,
            (Answer::Deleted(result) | Answer::Purged(result), None) => {
                TopologyReply { n_messages: result?, ..TopologyReply::default() }
            }
            (Answer::Declared(result), None) => {
                let declared = result?;
                let counts = Counts { ready: declared.ready, consumers: declared.consumers };
                self.on_counts(declared.queue.name.clone(), Some(counts), client)?
            }
            (Answer::Counts(counts), Some(checked)) => {
                let (name, description) = *checked;
                let reply = self.on_counts(name, counts?, client)?;
                TopologyReply { description: Some(description), ..reply }
            }
            (answer, _) => {
                let text = format!("unexpected answer {answer:?} to a topology request");
                return Err(BrokerError::Internal(text.into()).into());
            }
        })
    }

    /// Makes a queue the last declared one, unless it has no counts because it is gone.
    fn on_counts(
        &mut self,
        name: Arc<str>,
        counts: Option<Counts>,
        client: &ClientState,
    ) -> Result<TopologyReply, BrokerError> {
        let Some(Counts { ready: n_messages, consumers: n_consumers }) = counts else {
            return Err(BrokerError::NotFound(ResourceName::queue(&client.vhost, name)));
        };
        self.last_queue = Some(name.clone());
        Ok(TopologyReply { queue: Some(name), n_messages, n_consumers, description: None })
    }

    /// Resolves a queue name; an empty name means the channel's last declared queue.
    ///
    /// # Errors
    /// The name is empty, and the channel has declared no queue.
    // spec: queue names
    // rabbitmq: line breaks are stripped on declare, bind and delete, but not on consume, get or
    // purge
    pub fn queue_name(&self, name: &str) -> Result<Arc<str>, ErrorReply> {
        if !name.is_empty() {
            return Ok(name.into());
        }
        let missing = || ErrorReply::new(ReplyCode::NOT_FOUND, "no previously declared queue");
        self.last_queue.clone().ok_or_else(missing)
    }

    // spec: queue.bind
    fn resolve(&self, binding: Binding, vhost: Arc<str>) -> Result<BindingSpec, ErrorReply> {
        let Binding { source, destination, mut key, arguments } = binding;
        let destination = match destination {
            Destination::Exchange(name) => Destination::Exchange(stripped(&name)),
            Destination::Queue(name) => {
                let queue = self.queue_name(&names::strip(&name))?;
                if name.is_empty() && key.is_empty() {
                    key = queue.to_string();
                }
                Destination::Queue(queue)
            }
        };
        let source = stripped(&source);
        let key = key.as_bytes().into();
        Ok(BindingSpec { vhost, source, destination, key, arguments })
    }
}

/// The checks of one request, under one lock of the topology.
struct Checks<'a> {
    client: &'a ClientState,
    topology: &'a Topology,
    access: Access<'a>,
}

impl Checks<'_> {
    // rabbitmq: queue.delete
    fn delete_queue(&self, name: &str, conditions: DeleteConditions) -> Result<Step, BrokerError> {
        self.access.check_queue(Permission::Configure, name)?;
        let Some(queue) = self.access.find_queue(name) else {
            return Ok(Step::Done(TopologyReply::default()));
        };
        queue.check_owner(self.client.id)?;
        if queue.is_purged_by_delete(conditions) {
            return Ok(Step::Call(Call::Purge { queue: queue.id }));
        }
        let DeleteConditions { if_unused, if_empty } = queue.check_delete(conditions)?;
        Ok(Step::Call(Call::DeleteQueue { queue: queue.clone(), if_unused, if_empty }))
    }

    // rabbitmq: queue.purge
    fn purge_queue(&self, name: &str) -> Result<Step, BrokerError> {
        let queue = self.access.readable_queue(name)?;
        if queue.kind == QueueKind::Stream {
            let text = format!("queue.purge not supported by stream queues {}", queue.resource());
            return Err(BrokerError::NotImplemented(Arc::from(text)));
        }
        Ok(Step::Call(Call::Purge { queue: queue.id }))
    }

    // rabbitmq: exchange.declare
    fn declare_exchange(&self, declare: ExchangeDeclare) -> Result<Step, BrokerError> {
        let examined = self.topology.authorise_exchange_declare(self.access.user()?, &declare)?;
        if let Examined::Existing(_) = examined {
            return Ok(Step::Done(TopologyReply::default()));
        }
        Ok(propose(Command::DeclareExchange(declare)))
    }

    fn describe_exchange(&self, name: &str) -> Result<Step, BrokerError> {
        check_not_default(name)?;
        let missing = || BrokerError::NotFound(ResourceName::exchange(&self.client.vhost, name));
        self.access.find_exchange(name).ok_or_else(missing)?;
        let n_bindings_to = self.access.vhost().and_then(|it| it.n_bindings_to_exchange(name));
        let n_bindings_to = n_bindings_to.map(|n| n as u64);
        let description = Some(Description { n_bindings_to, ..Description::default() });
        Ok(Step::Done(TopologyReply { description, ..TopologyReply::default() }))
    }

    // rabbitmq: exchange.delete
    fn delete_exchange(&self, name: Arc<str>, if_unused: bool) -> Result<Step, BrokerError> {
        check_not_default(&name)?;
        let vhost = self.client.vhost.clone();
        if names::is_reserved(&name) {
            return Err(BrokerError::SystemExchange(ResourceName::exchange(&vhost, name)));
        }
        self.access.check_exchange(Permission::Configure, &name)?;
        Ok(propose(Command::DeleteExchange { vhost, name, if_unused }))
    }

    /// An existing binding is proposed again, since other nodes may not have it yet.
    // rabbitmq: bind and unbind
    fn bind(&self, spec: BindingSpec) -> Result<Step, BrokerError> {
        self.topology.authorise_bind(self.access.user()?, &spec)?;
        self.topology.examine_bind(&spec)?;
        self.check_owner(&spec.destination)?;
        Ok(propose(Command::Bind(spec)))
    }

    fn unbind(&self, mut spec: BindingSpec, older: Option<Table>) -> Result<Step, BrokerError> {
        if let Some(arguments) = older
            && !self.topology.is_bound(&spec)
        {
            spec.arguments = arguments;
        }
        self.topology.authorise_bind(self.access.user()?, &spec)?;
        // Removing a binding that does not exist is allowed even on another connection's exclusive
        // queue.
        if self.topology.is_bound(&spec) {
            self.check_owner(&spec.destination)?;
        }
        Ok(propose(Command::Unbind(spec)))
    }

    fn check_owner(&self, destination: &Destination) -> Result<(), BrokerError> {
        let Destination::Queue(name) = destination else { return Ok(()) };
        self.access.find_queue(name).map_or(Ok(()), |queue| queue.check_owner(self.client.id))
    }
}

/// Returns `Some(true)` for the direct reply-to pseudo-queue or a live reply address, `Some(false)`
/// for a dead reply address, and `None` for an ordinary name.
// rabbitmq: direct reply-to
fn probe_reply_address<B: Broker>(name: &str, broker: &B) -> Option<bool> {
    if name == names::REPLY_TO {
        return Some(true);
    }
    name.strip_prefix(REPLY_PREFIX).map(|token| broker.reply_alive(token))
}

fn propose(command: Command) -> Step {
    Step::Call(Call::Command(command))
}

fn stripped(name: &str) -> Arc<str> {
    Arc::from(names::strip(name))
}

fn check_not_default(name: &str) -> Result<(), BrokerError> {
    if name.is_empty() { Err(BrokerError::DefaultExchange) } else { Ok(()) }
}
