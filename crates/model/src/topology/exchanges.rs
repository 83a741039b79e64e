//! Declaring and deleting exchanges.

use super::access::Examined;
use super::binding_watch::Watches;
use super::vhost::{ExchangeEntry, Vhost};
use super::{Changes, Topology};
use crate::arguments::{compare_flag, compare_name, compare_table_value};
use crate::command::{Change, ExchangeDeclare, Outcome, QueueDeclare};
use crate::error::{ArgumentError, BrokerError, ResourceKind, ResourceName, term};
use crate::exchange::{
    Exchange, ExchangeKind, ExchangeType, Index, check, federation, history, rules,
};
use crate::footprint;
use crate::names;
use crate::policy::{Policy, Subject};
use crate::settings::QueueKind;
use leveret_codec::{Table, Value};
use std::sync::Arc;

pub(super) const ALTERNATE: &str = "alternate-exchange";

/// The predeclared exchanges of every vhost: name, type, internal.
// rabbitmq: predeclared exchanges
pub(super) const PREDECLARED: [(&str, ExchangeKind, bool); 7] = [
    ("", ExchangeKind::Direct, false),
    ("amq.direct", ExchangeKind::Direct, false),
    ("amq.topic", ExchangeKind::Topic, false),
    ("amq.match", ExchangeKind::Headers, false),
    ("amq.headers", ExchangeKind::Headers, false),
    ("amq.fanout", ExchangeKind::Fanout, false),
    ("amq.rabbitmq.trace", ExchangeKind::Topic, true),
];

/// Parses an exchange type. RabbitMQ does this before it checks permissions.
///
/// # Errors
/// [`BrokerError::InvalidExchangeType`] for an empty name, [`BrokerError::UnknownExchangeType`] for
/// one that does not exist.
pub fn exchange_kind(name: &str) -> Result<ExchangeKind, BrokerError> {
    parse_type(name).map(ExchangeType::kind)
}

pub(super) fn parse_type(name: &str) -> Result<ExchangeType, BrokerError> {
    match ExchangeType::parse(name) {
        Some(exchange_type) => Ok(exchange_type),
        None if name.is_empty() => Err(BrokerError::InvalidExchangeType(name.into())),
        None => Err(BrokerError::UnknownExchangeType(name.into())),
    }
}

/// The event exchange, which exists only in the default vhost.
// rabbitmq: event exchange plugin
pub(super) const EVENTS: (&str, ExchangeKind, bool) =
    ("amq.rabbitmq.event", ExchangeKind::Topic, true);

/// The vhost of the event exchange.
const EVENTS_VHOST: &str = "/";

/// Returns the predeclared exchanges of a vhost.
pub(super) fn predeclared(
    vhost: &str,
) -> impl Iterator<Item = (&'static str, ExchangeKind, bool)> + use<> {
    let events = (vhost == EVENTS_VHOST).then_some(EVENTS);
    PREDECLARED.into_iter().chain(events)
}

impl Vhost {
    pub(super) fn add_predeclared(&mut self) {
        for (name, kind, internal) in predeclared(&self.info.name) {
            let meta = Exchange {
                vhost: self.info.name.clone(),
                name: name.into(),
                kind,
                durable: true,
                auto_delete: false,
                internal,
                arguments: Table::new(),
                alternate: None,
                policy: None,
                created_by: super::vhosts::INTERNAL_USER.into(),
            };
            self.add_exchange(meta);
        }
    }

    /// Removes an exchange, its backing queue and the auto-delete exchanges that become unused.
    /// Returns the number of removed exchanges.
    pub(super) fn remove_exchange_cascading(&mut self, name: &str, changes: &mut Changes) -> u64 {
        let Some(slot) = self.exchanges.slot(name) else { return 0 };
        let mut n = 1 + self.remove_backing_queue(slot, changes);
        for upstream in self.remove_exchange(slot, changes) {
            n += self.collect_unused(upstream, changes);
        }
        n
    }

    /// Removes the backing queue of an exchange, and returns the same as [`Self::remove_queue`].
    pub(super) fn remove_backing_queue(&mut self, exchange: u32, changes: &mut Changes) -> u64 {
        let meta = self.exchanges.at(exchange).map(|entry| &entry.meta);
        let name = meta.and_then(|meta| meta.backing_queue().or_else(|| meta.schedule_queue()));
        let queue = name.and_then(|name| self.queue(&name)).cloned();
        queue.map_or(0, |queue| self.remove_queue(&queue, changes))
    }

    /// Returns whether an exchange is the source of a binding. For a committed exchange only
    /// durable bindings count, because a committed command must not depend on transient state.
    fn is_used(&self, exchange: &str) -> bool {
        let committed = self.exchange(exchange).is_some_and(|it| self.is_committed_exchange(it));
        self.bindings_from(exchange).any(|binding| binding.durable || !committed)
    }

    fn add_exchange(&mut self, meta: Exchange) -> Arc<Exchange> {
        let meta = Arc::new(meta);
        let index = if meta.is_default() {
            Index::ByName
        } else {
            Index::new(meta.exchange_type(), &meta.arguments)
        };
        let entry = ExchangeEntry {
            meta: meta.clone(),
            index,
            keeps_state: meta.kind.keeps_state(),
            unused: false,
            outgoing: Vec::new(),
            n_to_exchanges: 0,
            incoming: Vec::new(),
            watches: Watches::default(),
        };
        self.object_bytes += footprint::object(&meta.arguments);
        self.exchanges.insert(meta.name.clone(), entry);
        meta
    }
}

/// Returns the alternate exchange. The argument overrides the policy, and the default exchange
/// cannot be an alternate exchange.
// rabbitmq: alternate exchanges; an empty name routes nothing
pub(super) fn alternate(arguments: &Table, policy: Option<&Policy>) -> Option<Arc<str>> {
    let argument = arguments.get(ALTERNATE).and_then(Value::as_str);
    let name = argument.or_else(|| policy?.get(ALTERNATE)?.as_str());
    name.filter(|name| !name.is_empty()).map(Into::into)
}

/// Returns the declare of an exchange's backing queue.
pub(super) fn backing_declare(name: String, exchange: &ExchangeDeclare) -> QueueDeclare {
    let arguments = match history::is_queue(&name) {
        true => history::queue_arguments(&exchange.arguments),
        false => Table::new(),
    };
    QueueDeclare {
        vhost: exchange.vhost.clone(),
        name: name.into(),
        server_named: true,
        durable: exchange.durable,
        exclusive_owner: None,
        auto_delete: false,
        arguments,
        user: exchange.user.clone(),
        id: None,
    }
}

fn check_equivalent(exchange: &Exchange, declare: &ExchangeDeclare) -> Result<(), BrokerError> {
    let resource = exchange.resource();
    // Raft apply compares only the basic types; see `check_declared_type`.
    let basic = ExchangeType::parse(&declare.kind).map(|it| it.kind_with(&declare.arguments));
    let received = basic.map_or(&*declare.kind, |kind| kind.name());
    // rabbitmq: a type is an atom, so it gets its own quotes if it contains a dash
    let current = term::atom(exchange.kind.name());
    let received = term::atom(received);
    compare_name("type", &resource, &current, &received)?;
    compare_flag("durable", &resource, exchange.durable, declare.durable)?;
    compare_flag("auto_delete", &resource, exchange.auto_delete, declare.auto_delete)?;
    compare_flag("internal", &resource, exchange.internal, declare.internal)?;
    compare_table_value(ALTERNATE, &resource, &exchange.arguments, &declare.arguments)
}

/// Compares the parts of a declare that Raft apply cannot, because release 0.1.0 does not.
fn check_declared_type(exchange: &Exchange, declare: &ExchangeDeclare) -> Result<(), BrokerError> {
    let current = exchange.type_name();
    let received = &*declare.kind;
    if current == rules::TYPE || received == rules::TYPE {
        let resource = exchange.resource();
        let arguments = &exchange.arguments;
        compare_name("type", &resource, &term::atom(current), &term::atom(received))?;
        return compare_table_value(rules::DEDUPLICATION, &resource, arguments, &declare.arguments);
    }
    if current != federation::TYPE && received != federation::TYPE {
        return Ok(());
    }
    let resource = exchange.resource();
    compare_name("type", &resource, &term::atom(current), &term::atom(received))?;
    compare_table_value(federation::MAX_HOPS, &resource, &exchange.arguments, &declare.arguments)
}

/// Checks that clients may delete an exchange with this name.
pub(super) fn check_deletable(vhost: &Arc<str>, name: &Arc<str>) -> Result<(), BrokerError> {
    if name.is_empty() {
        return Err(BrokerError::DefaultExchange);
    }
    if names::is_reserved(name) {
        return Err(BrokerError::SystemExchange(ResourceName::exchange(vhost, name.clone())));
    }
    Ok(())
}

impl Topology {
    /// Looks up the exchange of a declare and checks that it is equivalent or can be created. The
    /// caller checks permissions, including those for an alternate exchange, before it submits the
    /// command.
    ///
    /// # Errors
    /// [`BrokerError::DefaultExchange`], [`BrokerError::Inequivalent`],
    /// [`BrokerError::ReservedName`], an unknown type, or an invalid argument.
    // rabbitmq: exchange.declare
    pub fn examine_exchange_declare(
        &self,
        declare: &ExchangeDeclare,
    ) -> Result<Examined<Arc<Exchange>>, BrokerError> {
        if declare.name.is_empty() {
            return Err(BrokerError::DefaultExchange);
        }
        let exchange_type = parse_type(&declare.kind)?;
        declare.check_reserved_argument()?;
        let vhost = self.require_vhost(&declare.vhost)?;
        if let Some(exchange) = vhost.exchange(&declare.name)
            && vhost.exchange_deletion(&declare.name).is_none()
        {
            check_declared_type(exchange, declare)?;
            check_equivalent(exchange, declare)?;
            return Ok(Examined::Existing(exchange.clone()));
        }
        names::check(ResourceKind::Exchange, &declare.vhost, &declare.name)?;
        // A transient exchange would reach the other nodes without a check of their feature level.
        if exchange_type == ExchangeType::Rules && !declare.durable {
            return Err(check::invalid(format!("An {} exchange must be durable", rules::TYPE)));
        }
        match declare.arguments.get(ALTERNATE) {
            None | Some(Value::LongString(_)) => {
                check::declare(exchange_type, &declare.arguments)?;
                Ok(Examined::Absent)
            }
            Some(other) => {
                let resource = ResourceName::exchange(&declare.vhost, declare.name.clone());
                let error = ArgumentError::wrong_type(other.kind(), ALTERNATE, resource);
                Err(BrokerError::InvalidArgument(Box::new(error)))
            }
        }
    }

    pub(super) fn declare_exchange(
        &mut self,
        declare: &ExchangeDeclare,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        self.remove_shadowed_exchange(declare, changes)?;
        if let Some(exchange) = self.require_vhost(&declare.vhost)?.exchange(&declare.name) {
            check_equivalent(exchange, declare)?;
            return Ok(Outcome::ExchangeDeclared { created: false });
        }
        let exchange_type = parse_type(&declare.kind)?;
        let vhost = self.vhost_mut(&declare.vhost)?;
        let policy = vhost.policies.choose(&Subject::exchange(&declare.name));
        let meta = vhost.add_exchange(Exchange {
            vhost: vhost.info.name.clone(),
            alternate: alternate(&declare.arguments, policy.as_deref()),
            policy,
            ..Exchange::new(exchange_type, declare)
        });
        self.n_exchanges += 1;
        if let Some(name) = meta.backing_queue() {
            self.add_backing_queue(name, declare, changes)?;
        }
        changes.push(Change::ExchangeAdded(meta));
        Ok(Outcome::ExchangeDeclared { created: true })
    }

    /// Creates an exchange's backing queue, unless a snapshot has already restored it.
    fn add_backing_queue(
        &mut self,
        name: String,
        declare: &ExchangeDeclare,
        changes: &mut Changes,
    ) -> Result<(), BrokerError> {
        if self.queue(&declare.vhost, &name).is_some() {
            return Ok(());
        }
        let queue = self.add_queue(&backing_declare(name, declare), QueueKind::Classic)?;
        changes.push(Change::QueueAdded(queue));
        Ok(())
    }

    /// Removes a transient exchange that has the name of a new durable one. Committed state takes
    /// precedence.
    fn remove_shadowed_exchange(
        &mut self,
        declare: &ExchangeDeclare,
        changes: &mut Changes,
    ) -> Result<(), BrokerError> {
        let vhost = self.vhost_mut(&declare.vhost)?;
        let transient =
            vhost.exchange(&declare.name).is_some_and(|it| !vhost.is_committed_exchange(it));
        if declare.durable && transient {
            let n = vhost.remove_exchange_cascading(&declare.name, changes);
            self.n_exchanges -= n;
        }
        Ok(())
    }

    // rabbitmq: exchange.delete; a missing exchange is no error
    pub(super) fn delete_exchange(
        &mut self,
        vhost: &Arc<str>,
        name: &Arc<str>,
        if_unused: bool,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        check_deletable(vhost, name)?;
        let vhost = self.vhost_mut(vhost)?;
        if if_unused && vhost.is_used(name) {
            let exchange = ResourceName::exchange(&vhost.info.name, name.clone());
            return Err(BrokerError::InUse(exchange));
        }
        let n = vhost.remove_exchange_cascading(name, changes);
        self.n_exchanges -= n;
        Ok(Outcome::Deleted { existed: n > 0 })
    }

    pub(super) fn collect_exchange(
        &mut self,
        vhost: &Arc<str>,
        name: &Arc<str>,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let vhost = self.vhost_mut(vhost)?;
        let collectable = |it: &Arc<Exchange>| it.auto_delete && vhost.is_committed_exchange(it);
        if !vhost.exchange(name).is_some_and(collectable) || vhost.is_used(name) {
            return Ok(Outcome::Deleted { existed: false });
        }
        let n = vhost.remove_exchange_cascading(name, changes);
        self.n_exchanges -= n;
        Ok(Outcome::Deleted { existed: n > 0 })
    }
}
