//! Decides whether a command goes through Raft or is applied locally, and admits it.
//!
//! The durable topology is replicated with Raft: the log alone rebuilds it identically on every
//! node. The transient topology (exclusive, non-durable and server-named queues, non-durable
//! exchanges, and bindings with such an end) is applied immediately, without disk IO or a log
//! entry. A [mirrored](Command::Mirrored) non-durable queue counts as durable topology.
//!
//! *Invariant:* the effect of a committed command on the durable topology depends only on the
//! durable topology, never on transient state, the configuration or a limit.
//! [`Topology::submit_command`] therefore makes all such checks before the command is proposed.

use super::parameters::{PATTERN, POLICY, is_policy};
use super::reservations::ReservationKind;
use super::vhost::Vhost;
use super::{Changes, Topology};
use crate::arguments::compare_flag;
use crate::auth::{Dialect, Dialects, Pattern, PatternText, fill_topic_pattern};
use crate::command::{
    Applied, BindingSpec, Change, Command, Destination, ExchangeDeclare, Outcome, QueueDeclare,
    TopologyCommand,
};
use crate::error::{BrokerError, RecordKind, ResourceName};
use crate::parameter::{ParameterValue, links};
use crate::policy::federation;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Topology {
    /// Submits a command that originates on this node.
    ///
    /// Returns `Some` if the command was transient or changed nothing, and has been applied.
    /// Returns `None` if it changes the durable topology: the caller reserves its names
    /// ([`Topology::reserve_names`]), proposes it to Raft, and calls [`Topology::execute_command`]
    /// once it is committed.
    ///
    /// # Errors
    /// Any error that RabbitMQ would return, except for permissions, which the caller checks
    /// ([`Topology::check`]). The topology is then unchanged.
    #[doc(hidden)]
    pub fn submit_command(
        &mut self,
        command: &TopologyCommand,
    ) -> Result<Option<Applied>, BrokerError> {
        self.check_bounds(command)?;
        match command {
            TopologyCommand::Basic(command) => self.submit_basic(command, Dialect::ALL_ASCII),
            TopologyCommand::By { command, .. } => self.submit_command(command),
            TopologyCommand::WithDialects { command, dialects } => {
                self.submit_basic(command, *dialects)
            }
            TopologyCommand::PutLink(spec) => self.admit_record(&spec.unowned()).map(|()| None),
            TopologyCommand::SetLinkProgress(_) => Ok(None),
            TopologyCommand::SetPause(spec) => self.submit_pause(spec),
            TopologyCommand::SetArguments(spec) => self.admit_arguments(spec).map(|()| None),
            TopologyCommand::ChangeQueue(change) => self.admit_queue_change(change).map(|()| None),
            TopologyCommand::Create(creation) => self.admit_creation(creation),
            TopologyCommand::ClaimQueue(_) => Ok(None),
            TopologyCommand::IfUnclaimed { condition, command } => {
                self.check_unclaimed(*condition, command)?;
                self.submit_basic(command, Dialect::ALL_ASCII)
            }
        }
    }

    /// Returns what [`Topology::submit_command`] would, if the command repeats a durable declare or
    /// bind and so changes nothing. Some clients do that before each publish.
    #[doc(hidden)]
    #[must_use]
    pub fn repeated_outcome(&self, command: &TopologyCommand) -> Option<Outcome> {
        let basic = command.basic().filter(|basic| basic.mirrored().is_none())?.inner();
        let is_declaration = matches!(
            basic,
            Command::DeclareQueue(_) | Command::DeclareExchange(_) | Command::Bind(_)
        );
        if !is_declaration || !self.changes_durable_topology(basic) {
            return None;
        }
        self.check_bounds(command).ok()?;
        self.admit(basic, Dialect::ALL_ASCII).ok()?
    }

    fn submit_basic(
        &mut self,
        command: &Command,
        dialects: Dialects,
    ) -> Result<Option<Applied>, BrokerError> {
        let mirrored = command.mirrored();
        let command = command.inner();
        if mirrored.is_some_and(|queue| queue.is_some() || self.lacks_backing_queue(command)) {
            // The queue or exchange was admitted when it was declared.
            return Ok(None);
        }
        let no_op_outcome = if mirrored.is_some() || self.changes_durable_topology(command) {
            self.admit(command, dialects)?
        } else {
            self.admit_transient(command)?;
            return self.execute_basic(command, dialects).map(Some);
        };
        Ok(no_op_outcome.map(|outcome| Applied { outcome, changes: Vec::new() }))
    }

    /// Executes a command atomically and without admission checks, such as one from the Raft log,
    /// a peer or a snapshot. No command depends on the time.
    ///
    /// # Errors
    /// If the command conflicts with the local state, for example because the name is taken. The
    /// topology is then unchanged.
    #[doc(hidden)]
    pub fn execute_command(&mut self, command: &TopologyCommand) -> Result<Applied, BrokerError> {
        let mut changes = Changes::default();
        let outcome = match command {
            TopologyCommand::Basic(command) => {
                return self.execute_basic(command, Dialect::ALL_ASCII);
            }
            TopologyCommand::By { command, .. } => return self.execute_command(command),
            TopologyCommand::WithDialects { command, dialects } => {
                return self.execute_basic(command, *dialects);
            }
            TopologyCommand::PutLink(spec) => self.put_link(spec, &mut changes)?,
            TopologyCommand::SetLinkProgress(spec) => self.set_link_progress(spec),
            TopologyCommand::SetPause(spec) => self.set_pause(spec, &mut changes)?,
            TopologyCommand::SetArguments(spec) => self.set_arguments(spec, &mut changes)?,
            TopologyCommand::ChangeQueue(change) => self.change_queue(change, &mut changes)?,
            TopologyCommand::Create(creation) => return self.create(creation),
            TopologyCommand::ClaimQueue(claim) => self.claim_queue(claim),
            TopologyCommand::IfUnclaimed { condition, command } => {
                self.check_unclaimed(*condition, command)?;
                return self.execute_basic(command, Dialect::ALL_ASCII);
            }
        };
        self.note_changes(None, &changes);
        Ok(Applied { outcome, changes: changes.0 })
    }

    pub(super) fn execute_basic(
        &mut self,
        command: &Command,
        dialects: Dialects,
    ) -> Result<Applied, BrokerError> {
        let mut changes = Changes::default();
        let outcome = match command.mirrored() {
            Some(queue) => self.declare_mirrored(command.inner(), queue, &mut changes)?,
            None => self.dispatch(command.inner(), dialects, &mut changes)?,
        };
        self.note_changes(super::changed_binding(command, &outcome), &changes);
        Ok(Applied { outcome, changes: changes.0 })
    }

    /// Submits a command and commits it immediately, for a topology without a Raft log.
    ///
    /// # Errors
    /// As [`Topology::submit_command`].
    #[doc(hidden)]
    pub fn apply_command(&mut self, command: &TopologyCommand) -> Result<Applied, BrokerError> {
        let mut applied = match self.submit_command(command)? {
            Some(applied) => applied,
            None => self.execute_command(command)?,
        };
        let mut at = 0;
        while let Some(change) = applied.changes.get(at) {
            at += 1;
            let Some(next) = change.follow_up_command() else { continue };
            applied.changes.extend(self.execute_command(&next.into())?.changes);
        }
        applied.changes.retain(|change| change.follow_up_command().is_none());
        Ok(applied)
    }

    /// Returns whether a command would change the durable topology, and so needs consensus.
    #[must_use]
    pub fn is_durable_change(&self, command: &Command) -> bool {
        command.mirrored().is_some() || self.changes_durable_topology(command.inner())
    }

    /// Returns whether both ends of a binding exist and are durable.
    #[must_use]
    pub fn has_durable_ends(&self, spec: &BindingSpec) -> bool {
        self.vhost(&spec.vhost).is_some_and(|vhost| vhost.has_durable_ends(spec))
    }

    /// Returns whether a command changes the durable topology in its current state.
    fn changes_durable_topology(&self, command: &Command) -> bool {
        match command {
            Command::DeclareQueue(declare) => declare.effective_durable(),
            Command::DeclareExchange(declare) => declare.durable,
            Command::DeleteOwned { .. } => false,
            Command::DeleteQueue { vhost, name, id } => self
                .queue(vhost, name)
                .is_some_and(|it| self.is_committed(it.id) && id.is_none_or(|id| id == it.id)),
            Command::DeleteExchange { vhost, name, .. } => {
                self.exchange(vhost, name).is_some_and(|it| self.is_committed_exchange(it))
            }
            Command::Bind(spec) | Command::Unbind(spec) => self.has_durable_ends(spec),
            _ => true,
        }
    }

    /// Runs the admission checks of a transient command.
    fn admit_transient(&self, command: &Command) -> Result<(), BrokerError> {
        match command {
            Command::DeclareQueue(declare) => {
                if self.is_queue_reserved(&declare.vhost, &declare.name) {
                    return reserved_by_durable_declare(&declare.resource());
                }
                self.admit_queue(declare).map(|_| ())
            }
            Command::DeclareExchange(declare) => {
                let resource = ResourceName::exchange(&declare.vhost, declare.name.clone());
                let known = || self.exchange(&declare.vhost, &declare.name);
                if self.reservations.has(ReservationKind::Exchange, &declare.vhost, &declare.name)
                    && !known().is_some_and(|it| self.is_committed_exchange(it))
                {
                    return reserved_by_durable_declare(&resource);
                }
                self.admit_exchange(declare).map(|_| ())
            }
            Command::Bind(spec) => self.admit_bind(spec).map(|_| ()),
            Command::DeleteExchange { vhost, name, if_unused } => {
                self.admit_delete_exchange(vhost, name, *if_unused)
            }
            _ => Ok(()),
        }
    }

    /// Runs the admission checks of a durable command before it is proposed. Returns the outcome if
    /// the command would change nothing.
    pub(super) fn admit(
        &self,
        command: &Command,
        dialects: Dialects,
    ) -> Result<Option<Outcome>, BrokerError> {
        match command {
            Command::DeclareQueue(declare) => self.admit_queue(declare),
            Command::DeclareExchange(declare) => self.admit_exchange(declare),
            Command::Bind(spec) => self.admit_bind(spec),
            Command::Unbind(spec) => {
                super::bindings::check_default(spec)?;
                let existing = self.vhost(&spec.vhost).is_some_and(|vhost| vhost.has_binding(spec));
                Ok((!existing).then_some(Outcome::Unbound { existed: false }))
            }
            Command::DeleteExchange { vhost, name, if_unused } => {
                self.admit_delete_exchange(vhost, name, *if_unused).map(|()| None)
            }
            Command::CollectExchange { vhost, name } => {
                let unused = self.vhost(vhost).is_some_and(|vhost| vhost.is_unused(name));
                Ok((!unused).then_some(Outcome::Deleted { existed: false }))
            }
            Command::PutVhost(spec) => self.check_vhost_limit(&spec.name).map(|()| None),
            other => {
                self.admit_record(other)?;
                check_federation(other)?;
                check_pattern_budget(other, dialects).map(|()| None)
            }
        }
    }

    fn admit_queue(&self, declare: &QueueDeclare) -> Result<Option<Outcome>, BrokerError> {
        if let super::Examined::Existing(queue) = self.examine_queue_declare(declare)? {
            return Ok(Some(Outcome::QueueDeclared { created: false, queue }));
        }
        self.check_queue_limits(declare)?;
        self.check_new_queue(declare)?;
        Ok(None)
    }

    fn admit_exchange(&self, declare: &ExchangeDeclare) -> Result<Option<Outcome>, BrokerError> {
        if let super::Examined::Existing(_) = self.examine_exchange_declare(declare)? {
            return Ok(Some(Outcome::ExchangeDeclared { created: false }));
        }
        match self.config.limits.exchanges {
            Some(limit) if self.n_exchanges + self.n_proposed_exchanges() >= limit => {
                Err(BrokerError::ExchangeLimit { name: declare.name.clone(), limit })
            }
            _ => Ok(None),
        }
    }

    fn admit_bind(&self, spec: &BindingSpec) -> Result<Option<Outcome>, BrokerError> {
        if self.examine_bind(spec)? {
            return Ok(Some(Outcome::Bound { created: false }));
        }
        // Only the broker may put messages into these queues.
        if let Destination::Queue(name) = &spec.destination
            && let Some(queue) = self
                .queue(&spec.vhost, name)
                .filter(|it| it.is_backing_queue() || it.is_state_stream())
        {
            return Err(BrokerError::ReservedName(queue.resource()));
        }
        if self.reservations.has(ReservationKind::UnusedExchange, &spec.vhost, &spec.source) {
            let source = ResourceName::exchange(&spec.vhost, spec.source.clone());
            return Err(BrokerError::NotFound(source));
        }
        self.check_binding_limits(spec, 0).map(|()| None)
    }

    /// Checks that the limits allow a new binding after `n_before` others of the same command.
    pub(super) fn check_binding_limits(
        &self,
        spec: &BindingSpec,
        n_before: usize,
    ) -> Result<(), BrokerError> {
        let vhost = self.require_vhost(&spec.vhost)?;
        vhost.check_rule_limits(spec)?;
        let limit = self.config.limits.bindings_per_vhost;
        if (vhost.n_bindings() + n_before) as u64 >= limit {
            return Err(BrokerError::BindingLimit { vhost: spec.vhost.clone(), limit });
        }
        Ok(())
    }

    fn admit_delete_exchange(
        &self,
        vhost: &Arc<str>,
        name: &Arc<str>,
        if_unused: bool,
    ) -> Result<(), BrokerError> {
        super::exchanges::check_deletable(vhost, name)?;
        let in_use = |vhost: &Vhost| vhost.bindings_from(name).next().is_some();
        if if_unused && in_use(self.require_vhost(vhost)?) {
            return Err(BrokerError::InUse(ResourceName::exchange(vhost, name.clone())));
        }
        Ok(())
    }

    /// Rejects a new record if the limit for its kind is reached.
    fn admit_record(&self, command: &Command) -> Result<(), BrokerError> {
        match command {
            Command::PutUser(spec) => self.check_records(RecordKind::User, &self.users, &spec.name),
            Command::SetPermission(spec) => {
                let existing = &self.require_vhost(&spec.vhost)?.permissions;
                self.check_records(RecordKind::Permission, existing, &spec.user)
            }
            Command::SetTopicPermission(spec) => {
                let existing = self.require_vhost(&spec.vhost)?.topic_permissions.get(&spec.user);
                existing.map_or(Ok(()), |existing| {
                    self.check_records(RecordKind::TopicPermission, existing, &spec.exchange)
                })
            }
            Command::PutPolicy(spec) => {
                let existing = self.require_vhost(&spec.vhost)?.policies.by_name();
                self.check_records(RecordKind::Policy, existing, &spec.name)
            }
            Command::PutOperatorPolicy(spec) => {
                let existing = self.require_vhost(&spec.vhost)?.operator_policies.by_name();
                self.check_records(RecordKind::OperatorPolicy, existing, &spec.name)
            }
            Command::PutParameter { vhost, component, name, value } => {
                links::check(component, name, value)?;
                let existing = &self.require_vhost(vhost)?.parameters;
                let key = (component.clone(), name.clone());
                self.check_records(RecordKind::Parameter, existing, &key)
            }
            Command::PutGlobalParameter { name, .. } => {
                let existing = &self.global_parameters;
                self.check_records(RecordKind::GlobalParameter, existing, name)
            }
            _ => Ok(()),
        }
    }

    /// Rejects a new key in a full map. Replacing a record is allowed.
    fn check_records<K: Ord, V>(
        &self,
        kind: RecordKind,
        records: &BTreeMap<K, V>,
        key: &K,
    ) -> Result<(), BrokerError> {
        let limit = self.config.limits.records;
        if (records.len() as u64) < limit || records.contains_key(key) {
            return Ok(());
        }
        Err(BrokerError::RecordLimit { kind, limit })
    }
}

impl Vhost {
    /// Returns whether both ends of a binding are durable, which makes the binding durable.
    // rabbitmq: durable, semi-durable and transient bindings
    fn has_durable_ends(&self, spec: &BindingSpec) -> bool {
        let durable = |name: &str| self.exchange(name).is_some_and(|exchange| exchange.durable);
        durable(&spec.source)
            && match &spec.destination {
                Destination::Exchange(name) => durable(name),
                Destination::Queue(name) => self.queue(name).is_some_and(|queue| queue.durable),
            }
    }

    /// Returns whether an exchange is auto-delete and the source of no binding.
    fn is_unused(&self, exchange: &str) -> bool {
        self.exchange(exchange).is_some_and(|exchange| exchange.auto_delete)
            && self.bindings_from(exchange).next().is_none()
    }
}

impl Change {
    /// Returns the command that this change triggers. It is a separate Raft entry, because its
    /// cause may have been a transient command. The sender of the original command gets its
    /// response after it.
    #[must_use]
    pub fn follow_up_command(&self) -> Option<Command> {
        let Self::ExchangeUnused(exchange) = self else { return None };
        let vhost = exchange.vhost.clone();
        let name = exchange.name.clone();
        Some(Command::CollectExchange { vhost, name })
    }
}

/// Returns the error for a transient declare whose name an uncommitted durable declare has
/// reserved.
fn reserved_by_durable_declare(resource: &ResourceName) -> Result<(), BrokerError> {
    compare_flag("durable", resource, true, false)
}

/// Rejects a command with a pattern that exceeds the budget.
///
/// Raft apply accepts every pattern that release 0.1.0 accepts. Replaying a log therefore neither
/// loses a stored pattern nor revives a refused one, and all nodes agree on the queues that a
/// policy selects. The budget is checked before a command is proposed.
fn check_pattern_budget(command: &Command, dialects: Dialects) -> Result<(), BrokerError> {
    let sources: Vec<&str> = match command {
        Command::SetPermission(spec) => vec![&spec.configure, &spec.write, &spec.read],
        Command::SetTopicPermission(spec) => vec![&spec.write, &spec.read],
        Command::PutPolicy(spec) | Command::PutOperatorPolicy(spec) => vec![&spec.pattern],
        Command::PutParameter { component, value, .. } if is_policy(component) => {
            Vec::from_iter(value.get(PATTERN).and_then(ParameterValue::as_str))
        }
        _ => Vec::new(),
    };
    for (source, dialect) in sources.into_iter().zip(dialects) {
        let text = PatternText::new(source, dialect);
        Pattern::check_budget(&text)?;
        if let Command::SetTopicPermission(spec) = command {
            Pattern::check_budget(&fill_topic_pattern(&text, spec))?;
        }
    }
    Ok(())
}

/// Rejects a policy whose federation keys conflict or have a malformed pattern.
fn check_federation(command: &Command) -> Result<(), BrokerError> {
    match command {
        Command::PutPolicy(spec) => federation::check(&spec.definition),
        Command::PutParameter { component, value, .. } if &**component == POLICY => {
            let definition = value.get("definition").and_then(ParameterValue::as_object);
            definition.map_or(Ok(()), federation::check)
        }
        _ => Ok(()),
    }
}
