//! The broker's metadata: vhosts, users, permissions, policies, limits, parameters, exchanges,
//! queues and bindings.
//!
//! The topology is a deterministic state machine. It changes only through commands
//! (`Topology::submit_command`, `Topology::execute_command`), and the same commands produce the
//! same state.
//!
//! The transient topology (exclusive and non-durable queues, non-durable exchanges and their
//! bindings) is also held here, but is excluded from the Raft log and from snapshots. Mirrored
//! non-durable queues are the exception.

mod access;
mod binding_watch;
mod bindings;
mod bounds;
mod claims;
mod clone;
mod consensus;
mod creations;
mod deleting;
mod exchanges;
pub(crate) mod link_owners;
mod link_progress;
mod mirrored;
pub(crate) mod parameters;
mod pauses;
mod policies;
#[doc(hidden)]
pub mod queue_changes;
mod queues;
mod redeclares;
mod rehearsal;
mod reservations;
#[doc(hidden)]
pub mod route_test;
mod rules;
mod schedules;
mod snapshot;
mod statuses;
#[doc(hidden)]
pub mod super_streams;
mod transient;
mod updates;
mod users;
mod versions;
mod vhost;
mod vhosts;

use crate::auth::{Dialects, User};
use crate::command::{BindingSpec, Change, Command, Outcome};
use crate::error::{BrokerError, RecordKind};
use crate::exchange::Exchange;
use crate::exchange::rules::{PropertyReader, RuleReader};
use crate::ids::{ConnectionId, QueueId};
use crate::limits::TopologyLimits;
use crate::parameter::ParameterValue;
use crate::policy::PolicyOwner;
use crate::queue_meta::QueueMeta;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub use access::Examined;
pub use binding_watch::{BindingChanges, BindingPattern, BindingWatch};
pub use bindings::Binding;
#[doc(hidden)]
pub use bindings::SharedBinding;
#[doc(hidden)]
pub use bounds::{Capacity, ClientBound, VHOST_BOUNDS};
pub use exchanges::exchange_kind;
#[doc(hidden)]
pub use rehearsal::Rehearsal;
#[doc(hidden)]
pub use reservations::ReservedNames;
pub use versions::{RouteDependencies, RouteVersions};
pub use vhost::{Vhost, VhostInfo, VhostLimits};
pub(crate) use vhosts::INTERNAL_USER;
pub use vhosts::default_commands;

/// The configuration of a topology.
#[derive(Clone, Debug)]
pub struct TopologyConfig {
    /// The limits on the number of objects.
    pub limits: TopologyLimits,
    /// The users that may only connect from localhost. The default is `guest`.
    pub loopback_users: Vec<Arc<str>>,
    /// The node's start counter, which keeps transient queue ids from being reused. Only the lower
    /// 20 bits are used.
    pub boot: u32,
}

impl Default for TopologyConfig {
    fn default() -> Self {
        let loopback_users = vec!["guest".into()];
        Self { limits: TopologyLimits::default(), loopback_users, boot: 0 }
    }
}

/// The metadata state machine.
#[derive(Debug)]
pub struct Topology {
    config: TopologyConfig,
    capacity: Capacity,
    /// Whether the node has no memory for further objects.
    is_memory_full: bool,
    /// Whether a declare of a classic queue may name a quorum queue.
    relaxes_redeclares: bool,
    rule_reader: &'static dyn RuleReader,
    vhosts: BTreeMap<Arc<str>, Vhost>,
    users: BTreeMap<Arc<str>, Arc<User>>,
    global_parameters: BTreeMap<Arc<str>, ParameterValue>,
    /// The estimated memory of the global parameters.
    global_parameter_bytes: u64,
    /// The progress of static shovels, by their name and their node's.
    static_progress: BTreeMap<(Arc<str>, Arc<str>), crate::link::LinkProgress>,
    /// Exclusive queues by the connection that owns them.
    owned: HashMap<ConnectionId, BTreeMap<QueueId, OwnedQueue>>,
    queues: foldhash::HashMap<QueueId, Arc<QueueMeta>>,
    ids: QueueIds,
    n_exchanges: u64,
    reservations: reservations::Reservations,
    routing_version: Arc<AtomicU64>,
    route_versions: Arc<RouteVersions>,
}

#[derive(Clone, Debug)]
struct OwnedQueue {
    vhost: Arc<str>,
    name: Arc<str>,
}

/// The next durable and transient queue ids.
#[derive(Clone, Copy, Debug)]
struct QueueIds {
    durable: u64,
    transient: u64,
}

impl QueueIds {
    fn new(boot: u32) -> Self {
        let boot = u64::from(boot) & 0xf_ffff;
        // 0 is never a queue id.
        Self { durable: 1, transient: QueueId::TRANSIENT | boot << QueueId::TRANSIENT_COUNT_BITS }
    }

    fn take(&mut self, durable: bool) -> QueueId {
        let next = if durable { &mut self.durable } else { &mut self.transient };
        let id = QueueId(*next);
        *next += 1;
        id
    }

    fn restored(&mut self, id: QueueId) {
        if !id.is_transient() {
            self.durable = self.durable.max(id.0 + 1);
        }
    }
}

/// The changes that a command has made so far.
#[derive(Debug, Default)]
struct Changes(Vec<Change>);

impl Changes {
    fn push(&mut self, change: Change) {
        self.0.push(change);
    }
}

impl Topology {
    /// Creates a topology without vhosts or users. [`default_commands`] creates the usual initial
    /// ones.
    #[must_use]
    pub fn new(config: TopologyConfig) -> Self {
        let routing_version = Arc::new(AtomicU64::new(1));
        Self {
            ids: QueueIds::new(config.boot),
            config,
            capacity: Capacity::default(),
            is_memory_full: false,
            relaxes_redeclares: false,
            rule_reader: &PropertyReader,
            vhosts: BTreeMap::new(),
            users: BTreeMap::new(),
            global_parameters: BTreeMap::new(),
            global_parameter_bytes: 0,
            static_progress: BTreeMap::new(),
            owned: HashMap::new(),
            queues: foldhash::HashMap::default(),
            n_exchanges: 0,
            reservations: reservations::Reservations::default(),
            route_versions: Arc::new(RouteVersions::new(Arc::clone(&routing_version))),
            routing_version,
        }
    }

    /// Returns a counter that increases with every change that can affect a route or a permission.
    /// It can be read without locking the topology.
    #[must_use]
    pub fn routing_version(&self) -> Arc<AtomicU64> {
        self.routing_version.clone()
    }

    /// Returns the table that tells which routes a change of the routing version has affected.
    #[must_use]
    pub fn route_versions(&self) -> &Arc<RouteVersions> {
        &self.route_versions
    }

    /// Invalidates the cached routes that pass an exchange, although it has not changed.
    #[doc(hidden)]
    pub fn invalidate_routes(&mut self, vhost: &str, exchange: &str) {
        self.route_versions.note_exchange(vhost, exchange);
        self.route_versions.publish();
    }

    /// Returns the configured limits.
    #[must_use]
    pub fn limits(&self) -> &TopologyLimits {
        &self.config.limits
    }

    /// Returns the number of queues in all vhosts.
    #[must_use]
    pub fn n_queues(&self) -> u64 {
        self.queues.len() as u64
    }

    /// Looks up a queue by id.
    #[must_use]
    pub fn queue_by_id(&self, id: QueueId) -> Option<&Arc<QueueMeta>> {
        self.queues.get(&id)
    }

    /// Returns whether the id belongs to a durable queue whose declare this node has not applied
    /// yet.
    #[must_use]
    pub fn is_future_queue_id(&self, queue: QueueId) -> bool {
        !queue.is_transient() && queue.0 >= self.ids.durable
    }

    /// Looks up a queue by vhost and name.
    #[must_use]
    pub fn queue(&self, vhost: &str, name: &str) -> Option<&Arc<QueueMeta>> {
        self.vhost(vhost)?.queue(name)
    }

    /// Looks up an exchange by vhost and name.
    #[must_use]
    pub fn exchange(&self, vhost: &str, name: &str) -> Option<&Arc<Exchange>> {
        self.vhost(vhost)?.exchange(name)
    }

    /// Returns the connection limit of a vhost.
    #[must_use]
    pub fn vhost_connection_limit(&self, vhost: &str) -> Option<u64> {
        self.vhost(vhost)?.limits().connections
    }

    /// Returns the connection limit of a user.
    #[must_use]
    pub fn user_connection_limit(&self, user: &str) -> Option<u64> {
        self.user(user)?.max_connections
    }

    /// Returns the channel limit of a user.
    #[must_use]
    pub fn user_channel_limit(&self, user: &str) -> Option<u64> {
        self.user(user)?.max_channels
    }

    /// Returns the number of exchanges in all vhosts, including predeclared ones.
    #[must_use]
    pub fn n_exchanges(&self) -> u64 {
        self.n_exchanges
    }

    /// Updates the queue id map and the routing versions after a command. `binding` is the binding
    /// that the command itself has added or removed.
    fn note_changes(&mut self, binding: Option<&BindingSpec>, changes: &Changes) {
        if let Some(spec) = binding {
            self.route_versions.note_binding(spec, self.vhost(&spec.vhost));
        }
        for change in &changes.0 {
            self.route_versions.note_change(change, |name| self.vhost(name));
            match change {
                Change::QueueAdded(queue) | Change::QueueChanged(queue) => {
                    let old = self.queues.insert(queue.id, queue.clone());
                    if old.is_some_and(|old| old.status() != queue.status())
                        && let Some(vhost) = self.vhost(&queue.vhost)
                    {
                        self.route_versions.note_queue(vhost, &queue.name);
                    }
                }
                Change::QueueRemoved(queue) => {
                    self.queues.remove(&queue.id);
                }
                _ => {}
            }
        }
        if binding.is_some() || !changes.0.is_empty() {
            self.route_versions.publish();
        }
    }

    fn dispatch(
        &mut self,
        command: &Command,
        dialects: Dialects,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        match command {
            Command::DeclareQueue(declare) => self.declare_queue(declare, changes),
            Command::DeleteQueue { vhost, name, id } => {
                self.delete_queue(vhost, name, *id, changes)
            }
            Command::DeleteOwned { connection } => Ok(self.delete_owned(*connection, changes)),
            Command::Bind(spec) => self.bind(spec),
            Command::Unbind(spec) => self.unbind(spec, changes),
            Command::DeclareExchange(declare) => self.declare_exchange(declare, changes),
            Command::DeleteExchange { vhost, name, if_unused } => {
                self.delete_exchange(vhost, name, *if_unused, changes)
            }
            Command::CollectExchange { vhost, name } => self.collect_exchange(vhost, name, changes),
            Command::SetNextQueue(id) => {
                self.ids.durable = self.ids.durable.max(id.0);
                Ok(Outcome::Done)
            }
            other => self.dispatch_records(other, dialects, changes),
        }
    }

    fn dispatch_records(
        &mut self,
        command: &Command,
        dialects: Dialects,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        match command {
            Command::PutVhost(spec) => self.put_vhost(spec, changes),
            Command::DeleteVhost { name } => self.delete_vhost(name, changes),
            Command::SetVhostLimit { vhost, limit, value } => {
                self.set_vhost_limit(vhost, *limit, *value, changes)
            }
            Command::SetTracing { vhost, on } => self.set_tracing(vhost, *on, changes),
            Command::PutPolicy(spec) => {
                self.put_policy(PolicyOwner::User, spec, dialects[0], changes)
            }
            Command::DeletePolicy { vhost, name } => {
                self.delete_policy(PolicyOwner::User, vhost, name, changes)
            }
            Command::PutOperatorPolicy(spec) => {
                self.put_policy(PolicyOwner::Operator, spec, dialects[0], changes)
            }
            Command::DeleteOperatorPolicy { vhost, name } => {
                self.delete_policy(PolicyOwner::Operator, vhost, name, changes)
            }
            Command::PutParameter { vhost, component, name, value } => {
                self.put_parameter(vhost, component, name, value, dialects[0], changes)
            }
            Command::DeleteParameter { vhost, component, name } => {
                self.delete_parameter(vhost, component, name, changes)
            }
            Command::PutGlobalParameter { name, value } => {
                self.put_global_parameter(name, value, changes)
            }
            Command::DeleteGlobalParameter { name } => self.delete_global_parameter(name, changes),
            other => self.dispatch_users(other, dialects, changes),
        }
    }

    fn vhost_mut(&mut self, name: &str) -> Result<&mut Vhost, BrokerError> {
        self.vhosts.get_mut(name).ok_or_else(|| no_record(RecordKind::Vhost, name))
    }

    fn require_vhost(&self, name: &str) -> Result<&Vhost, BrokerError> {
        self.vhosts.get(name).ok_or_else(|| no_record(RecordKind::Vhost, name))
    }
}

/// Returns the binding that a command has added or removed.
fn changed_binding<'a>(command: &'a Command, outcome: &Outcome) -> Option<&'a BindingSpec> {
    match (command.inner(), outcome) {
        (Command::Bind(spec), Outcome::Bound { created: true })
        | (Command::Unbind(spec), Outcome::Unbound { existed: true }) => Some(spec),
        _ => None,
    }
}

fn no_record(kind: RecordKind, name: &str) -> BrokerError {
    BrokerError::NoSuchRecord { kind, name: name.into() }
}

#[cfg(test)]
mod tests;
