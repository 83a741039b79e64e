//! Admits and applies a [`Creation`].
//!
//! Every check precedes the first change, so a creation has all its effects or none.

use super::{Topology, Vhost};
use crate::auth::Dialect;
use crate::command::{Applied, BindingSpec, Command, Creation, Destination, Outcome};
use crate::error::{BrokerError, ResourceName};
use crate::exchange::Exchange;
use crate::exchange::check::{self, BindingCheck};
use crate::settings::QueueKind;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Topology {
    /// Checks a creation before it is proposed. Returns the result if a name is taken already.
    pub(super) fn admit_creation(
        &self,
        creation: &Creation,
    ) -> Result<Option<Applied>, BrokerError> {
        self.check_parts(creation)?;
        if self.require_vhost(&creation.vhost)?.has_name_of(creation) {
            let outcome = Outcome::Put { created: false };
            return Ok(Some(Applied { outcome, changes: Vec::new() }));
        }
        let mut n_bindings = 0;
        // The limits of the later parts count the earlier ones.
        let mut reserved = Vec::new();
        for command in &creation.commands {
            if let Command::Bind(spec) = command {
                self.check_binding_limits(spec, n_bindings)?;
                n_bindings += 1;
            } else {
                self.admit(command, Dialect::ALL_ASCII)?;
                reserved.push(self.reserve_names(&command.clone().into()));
            }
        }
        Ok(None)
    }

    /// Applies a committed creation.
    pub(super) fn create(&mut self, creation: &Creation) -> Result<Applied, BrokerError> {
        self.check_parts(creation)?;
        if self.require_vhost(&creation.vhost)?.has_name_of(creation) {
            return Ok(Applied { outcome: Outcome::Put { created: false }, changes: Vec::new() });
        }
        let mut changes = Vec::new();
        for command in &creation.commands {
            let applied = self.execute_basic(command, Dialect::ALL_ASCII);
            let applied = applied.unwrap_or_else(|error| unreachable!("it was checked: {error}"));
            changes.extend(applied.changes);
        }
        Ok(Applied { outcome: Outcome::Put { created: true }, changes })
    }

    /// Checks that no part can fail if the names are free. It reads only the durable topology.
    fn check_parts(&self, creation: &Creation) -> Result<(), BrokerError> {
        let vhost = self.require_vhost(&creation.vhost)?;
        let mut queues = BTreeMap::new();
        let mut exchanges = BTreeMap::new();
        for command in &creation.commands {
            let is_valid = match command {
                Command::DeclareQueue(declare) => {
                    let kind = vhost.queue_kind(declare)?;
                    declare.vhost == creation.vhost
                        && declare.effective_durable()
                        && queues.insert(&declare.name, kind).is_none()
                }
                Command::DeclareExchange(declare) => {
                    let exchange_type = super::exchanges::parse_type(&declare.kind)?;
                    let exchange = Exchange::new(exchange_type, declare);
                    declare.vhost == creation.vhost
                        && declare.durable
                        && exchanges.insert(&declare.name, exchange).is_none()
                }
                Command::Bind(spec) if spec.vhost == creation.vhost => {
                    match exchanges.get(&spec.source) {
                        Some(source) => check_bind_ends(source, spec, &queues)?,
                        None => check_bind_ends(vhost.durable_source(spec)?, spec, &queues)?,
                    }
                }
                _ => false,
            };
            if !is_valid {
                let text = "a creation has only new durable objects of one vhost";
                return Err(BrokerError::Validation(text.into()));
            }
        }
        Ok(())
    }
}

/// Checks a binding, and returns whether its destination is among the `new` queues.
fn check_bind_ends(
    source: &Exchange,
    spec: &BindingSpec,
    new: &BTreeMap<&Arc<str>, QueueKind>,
) -> Result<bool, BrokerError> {
    super::bindings::check_default(spec)?;
    let Destination::Queue(name) = &spec.destination else { return Ok(false) };
    let queue = new.get(name).copied();
    check::binding(source, BindingCheck { key: &spec.key, arguments: &spec.arguments, queue })?;
    Ok(queue.is_some())
}

impl Vhost {
    /// Returns the existing, durable source of a binding.
    fn durable_source(&self, spec: &BindingSpec) -> Result<&Arc<Exchange>, BrokerError> {
        let missing = || BrokerError::NotFound(ResourceName::exchange(&spec.vhost, &*spec.source));
        self.exchange(&spec.source).filter(|source| source.durable).ok_or_else(missing)
    }

    /// Returns whether a committed object has the name of a creation, or that of one of its parts.
    fn has_name_of(&self, creation: &Creation) -> bool {
        let queues = self.queues().filter(|queue| self.is_committed(queue));
        let exchanges = self.exchanges().filter(|exchange| self.is_committed_exchange(exchange));
        let mut names =
            queues.map(|queue| &queue.name).chain(exchanges.map(|exchange| &exchange.name));
        let exists = |command: &Command| match command {
            Command::DeclareQueue(declare) => {
                self.queue(&declare.name).is_some_and(|queue| self.is_committed(queue))
            }
            Command::DeclareExchange(declare) => {
                self.exchange(&declare.name).is_some_and(|found| self.is_committed_exchange(found))
            }
            _ => false,
        };
        let is_taken = |wanted: &str| names.any(|name| name.eq_ignore_ascii_case(wanted));
        creation.commands.iter().any(exists) || creation.name.as_deref().is_some_and(is_taken)
    }
}
