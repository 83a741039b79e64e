//! Adds, removes and lists bindings. The cost of adding or removing one does not depend on how many
//! exist.

use super::binding_watch::{BindingPattern, BindingWatch};
use super::vhost::{ExchangeEntry, Vhost};
use super::{Changes, Topology};
use crate::command::{BindingSpec, Change, Destination, Outcome};
use crate::error::{BrokerError, ResourceName};
use crate::exchange::Index;
use crate::exchange::check::{self, BindingCheck};
use crate::exchange::targets::Target;
use crate::footprint;
use crate::slab::Slab;
use foldhash::HashMap;
use leveret_codec::{Table, TableView};
use std::cmp::Ordering;
use std::sync::Arc;

/// The queues that [`Vhost::fan_out`] assumes behind further exchanges.
const ONWARD_QUEUES: usize = 128;

/// The tags and lengths of a binding in a snapshot.
const FRAMING_BYTES: usize = 12;

/// The bindings of a vhost, indexed by slot and by identity.
#[derive(Debug, Default)]
pub(super) struct Bindings {
    slots: Slab<BindingEntry>,
    by_identity: HashMap<Identity, u32>,
    /// Their share of [`Vhost::object_bytes`].
    memory_bytes: u64,
    /// Their size in a snapshot, if all were durable.
    snapshot_bytes: u64,
}

/// The fields that identify a binding.
// rabbitmq: binding identity, arguments sorted by key
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Identity {
    source: u32,
    target: Target,
    key: Arc<[u8]>,
    /// The encoded arguments, sorted by key. `None` is an empty table.
    arguments: Option<Arc<[u8]>>,
}

impl Identity {
    fn bytes(&self) -> u64 {
        footprint::binding(&self.key, self.arguments.as_deref())
    }

    fn pattern(&self) -> BindingPattern {
        BindingPattern { key: self.key.clone(), arguments: self.arguments.clone() }
    }
}

#[derive(Debug)]
struct BindingEntry {
    identity: Identity,
    /// The number with which the source's routing index removes the binding.
    number: u32,
    /// The position in the source's `outgoing` list.
    at_source: u32,
    /// The position in the destination's `incoming` list.
    at_target: u32,
}

/// A binding as the management API lists it.
#[derive(Clone, Debug, PartialEq)]
pub struct Binding {
    /// The source exchange.
    pub source: Arc<str>,
    /// The destination queue or exchange.
    pub destination: Destination,
    /// The binding key.
    pub key: Arc<[u8]>,
    /// The arguments, sorted by key.
    pub arguments: Table,
    /// Whether the binding is durable, which requires both ends to be durable.
    pub durable: bool,
}

/// A [`Binding`] that shares its encoded arguments with the topology, for lists of any length.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct SharedBinding {
    /// The source exchange.
    pub source: Arc<str>,
    /// The destination queue or exchange.
    pub destination: Destination,
    key: Arc<[u8]>,
    arguments: Option<Arc<[u8]>>,
    durable: bool,
}

impl SharedBinding {
    /// Returns the implicit binding from the default exchange to a queue.
    #[must_use]
    pub fn implicit(queue: &Arc<str>) -> Self {
        Self {
            source: Arc::default(),
            destination: Destination::Queue(Arc::clone(queue)),
            key: Arc::clone(queue).into(),
            arguments: None,
            durable: true,
        }
    }

    /// Returns the binding with a copy of its arguments.
    #[must_use]
    pub fn decode(self) -> Binding {
        let Self { source, destination, key, arguments, durable } = self;
        let view = TableView::new(arguments.as_deref().unwrap_or_default());
        let arguments = Table::try_from(view).unwrap_or_default();
        Binding { source, destination, key, arguments, durable }
    }
}

type BindingParts<'a> = (Target, &'a Arc<[u8]>, Option<&'a Arc<[u8]>>);

impl Bindings {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the destination, the key and the encoded arguments of a binding.
    pub(super) fn parts(&self, slot: u32) -> Option<BindingParts<'_>> {
        let Identity { target, key, arguments, .. } = &self.slots.get(slot)?.identity;
        Some((*target, key, arguments.as_ref()))
    }
}

fn sorted_bytes(arguments: &Table) -> Option<Arc<[u8]>> {
    if arguments.is_empty() {
        return None;
    }
    let mut sorted = arguments.clone();
    sorted.0.sort_by(|(a, _), (b, _)| a.cmp(b));
    Some(sorted.to_bytes().into())
}

impl Vhost {
    /// Returns all bindings except those of the default exchange, in no particular order.
    pub fn bindings(&self) -> impl Iterator<Item = Binding> {
        self.shared_bindings().map(SharedBinding::decode)
    }

    /// Like [`Self::bindings`], without copying the arguments.
    #[doc(hidden)]
    pub fn shared_bindings(&self) -> impl Iterator<Item = SharedBinding> {
        self.bindings.slots.iter().filter_map(|(_, entry)| self.binding(entry))
    }

    /// Returns all bindings in an order that is the same on every node. Only references are sorted.
    pub(super) fn sorted_bindings(&self) -> impl Iterator<Item = Binding> {
        let mut entries: Vec<_> = self.bindings.slots.iter().map(|(_, entry)| entry).collect();
        entries.sort_unstable_by(|a, b| self.compare_bindings(&a.identity, &b.identity));
        entries.into_iter().filter_map(|entry| self.binding(entry)).map(SharedBinding::decode)
    }

    /// Compares by source, [`Destination`], key and arguments.
    fn compare_bindings(&self, a: &Identity, b: &Identity) -> Ordering {
        let exchange = |slot| self.exchanges.at(slot).map(|it| &it.meta.name);
        let destination = |target: Target| {
            if target.is_exchange() {
                (0, exchange(target.slot()))
            } else {
                (1, self.queues.at(target.slot()).map(|it| &it.meta.name))
            }
        };
        exchange(a.source)
            .cmp(&exchange(b.source))
            .then_with(|| destination(a.target).cmp(&destination(b.target)))
            .then_with(|| a.key.cmp(&b.key))
            .then_with(|| a.arguments.cmp(&b.arguments))
    }

    /// Returns the bindings from an exchange.
    pub fn bindings_from(&self, exchange: &str) -> impl Iterator<Item = Binding> {
        self.shared_bindings_from(exchange).map(SharedBinding::decode)
    }

    /// Like [`Self::bindings_from`], without copying the arguments.
    #[doc(hidden)]
    pub fn shared_bindings_from(&self, exchange: &str) -> impl Iterator<Item = SharedBinding> {
        let numbers = self.exchanges.get(exchange).map_or(&[][..], |entry| &entry.outgoing);
        self.listed(numbers)
    }

    /// Estimates the most queues that one key reaches through an exchange, in constant time.
    #[doc(hidden)]
    #[must_use]
    pub fn fan_out(&self, exchange: &str) -> usize {
        let Some(entry) = self.exchanges.get(exchange) else { return 0 };
        let n_other_keys = match &entry.index {
            Index::Direct(index) => index.n_keys().saturating_sub(1),
            _ => 0,
        };
        let leads_on = entry.n_to_exchanges > 0 || entry.meta.alternate.is_some();
        entry.outgoing.len() - n_other_keys + if leads_on { ONWARD_QUEUES } else { 0 }
    }

    /// Returns the bindings to an exchange.
    pub fn bindings_to_exchange(&self, exchange: &str) -> impl Iterator<Item = Binding> {
        let numbers = self.exchanges.get(exchange).map_or(&[][..], |entry| &entry.incoming);
        self.listed(numbers).map(SharedBinding::decode)
    }

    /// Returns the bindings to a queue, except that of the default exchange.
    pub fn bindings_to_queue(&self, queue: &str) -> impl Iterator<Item = Binding> {
        let numbers = self.queues.get(queue).map_or(&[][..], |entry| &entry.incoming);
        self.listed(numbers).map(SharedBinding::decode)
    }

    /// Returns the explicit bindings to a queue or an exchange, without copying the arguments.
    #[doc(hidden)]
    pub fn shared_bindings_to(&self, to: &Destination) -> impl Iterator<Item = SharedBinding> {
        let numbers = match to {
            Destination::Exchange(name) => self.exchanges.get(name).map(|it| &it.incoming[..]),
            Destination::Queue(name) => self.queues.get(name).map(|it| &it.incoming[..]),
        };
        self.listed(numbers.unwrap_or_default())
    }

    /// Subscribes to the bindings from an exchange, if it exists.
    #[must_use]
    pub fn watch_bindings(&self, exchange: &str) -> Option<BindingWatch> {
        let entry = self.exchanges.get(exchange)?;
        let existing = entry.outgoing.iter().filter_map(|&slot| self.bindings.slots.get(slot));
        Some(entry.watches.add(existing.map(|binding| binding.identity.pattern())))
    }

    fn listed<'a>(&'a self, numbers: &'a [u32]) -> impl Iterator<Item = SharedBinding> + 'a {
        numbers.iter().filter_map(|&number| self.binding(self.bindings.slots.get(number)?))
    }

    fn binding(&self, entry: &BindingEntry) -> Option<SharedBinding> {
        let Identity { source, target, key, arguments } = &entry.identity;
        let source = &self.exchanges.at(*source)?.meta;
        let (destination, durable) = if target.is_exchange() {
            let exchange = &self.exchanges.at(target.slot())?.meta;
            (Destination::Exchange(exchange.name.clone()), exchange.durable)
        } else {
            let queue = &self.queues.at(target.slot())?.meta;
            (Destination::Queue(queue.name.clone()), queue.durable)
        };
        Some(SharedBinding {
            source: source.name.clone(),
            destination,
            key: key.clone(),
            arguments: arguments.clone(),
            durable: durable && source.durable,
        })
    }

    fn identity(&self, spec: &BindingSpec) -> Option<Identity> {
        let target = match &spec.destination {
            Destination::Exchange(name) => Target::exchange(self.exchanges.slot(&**name)?),
            Destination::Queue(name) => Target::queue(self.queues.slot(&**name)?),
        };
        let source = self.exchanges.slot(&*spec.source)?;
        let arguments = sorted_bytes(&spec.arguments);
        Some(Identity { source, target, key: spec.key.clone(), arguments })
    }

    /// Returns whether the binding exists.
    pub(super) fn has_binding(&self, spec: &BindingSpec) -> bool {
        self.identity(spec)
            .is_some_and(|identity| self.bindings.by_identity.contains_key(&identity))
    }

    /// Adds a binding whose ends exist. Returns false if the binding already exists.
    fn add_binding(&mut self, spec: &BindingSpec) -> bool {
        let Some(identity) = self.identity(spec) else { return false };
        if self.bindings.by_identity.contains_key(&identity) {
            return false;
        }
        let Identity { source, target, .. } = identity;
        let Some(from) = self.exchanges.at_mut(source) else { return false };
        from.unused = false;
        from.watches.note(|| identity.pattern(), 1);
        self.object_bytes -= from.index.parsed_bytes();
        let number = from.index.add(spec, target);
        self.object_bytes += from.index.parsed_bytes();
        let at_source = from.outgoing.len() as u32;
        let at_target = self.incoming_mut(target).map_or(0, |list| list.len() as u32);
        let entry = BindingEntry { identity: identity.clone(), number, at_source, at_target };
        let slot = self.bindings.slots.insert(entry);
        self.object_bytes += identity.bytes();
        self.bindings.memory_bytes += identity.bytes();
        self.bindings.snapshot_bytes += self.encoded_bytes(&identity);
        self.bindings.by_identity.insert(identity, slot);
        if let Some(from) = self.exchanges.at_mut(source) {
            from.outgoing.push(slot);
            from.n_to_exchanges += u32::from(target.is_exchange());
        }
        if let Some(list) = self.incoming_mut(target) {
            list.push(slot);
        }
        true
    }

    /// See [`Topology::snapshot_bytes_max`].
    pub(super) fn snapshot_bytes_max(&self) -> u64 {
        self.object_bytes - self.bindings.memory_bytes + self.bindings.snapshot_bytes
    }

    /// Estimates the size in a snapshot of a binding whose ends exist.
    fn encoded_bytes(&self, identity: &Identity) -> u64 {
        let Identity { source, target, key, arguments } = identity;
        let exchange = |slot| self.exchanges.at(slot).map_or(0, |it| it.meta.name.len());
        let destination = if target.is_exchange() {
            exchange(target.slot())
        } else {
            self.queues.at(target.slot()).map_or(0, |it| it.meta.name.len())
        };
        let names = self.info.name.len() + exchange(*source) + destination;
        (FRAMING_BYTES + names + key.len() + arguments.as_deref().map_or(0, <[u8]>::len)) as u64
    }

    fn incoming_mut(&mut self, target: Target) -> Option<&mut Vec<u32>> {
        if target.is_exchange() {
            Some(&mut self.exchanges.at_mut(target.slot())?.incoming)
        } else {
            Some(&mut self.queues.at_mut(target.slot())?.incoming)
        }
    }

    /// Removes a binding and returns the slot of its source.
    fn remove_binding(&mut self, slot: u32) -> Option<u32> {
        let BindingEntry { identity, number, at_source, at_target } =
            self.bindings.slots.remove(slot)?;
        self.bindings.by_identity.remove(&identity);
        self.object_bytes -= identity.bytes();
        self.bindings.memory_bytes -= identity.bytes();
        self.bindings.snapshot_bytes -= self.encoded_bytes(&identity);
        let Identity { source, target, .. } = identity;
        if let Some(from) = self.exchanges.at_mut(source) {
            from.watches.note(|| identity.pattern(), -1);
            self.object_bytes -= from.index.parsed_bytes();
            from.index.remove(&identity.key, number, target);
            self.object_bytes += from.index.parsed_bytes();
            from.n_to_exchanges -= u32::from(target.is_exchange());
            let moved = swap_remove(&mut from.outgoing, at_source);
            if let Some(moved) = moved.and_then(|moved| self.bindings.slots.get_mut(moved)) {
                moved.at_source = at_source;
            }
        }
        let moved = self.incoming_mut(target).and_then(|list| swap_remove(list, at_target));
        if let Some(moved) = moved.and_then(|moved| self.bindings.slots.get_mut(moved)) {
            moved.at_target = at_target;
        }
        Some(source)
    }

    /// Removes a binding because one of its ends is being deleted, and returns the slot of its
    /// source.
    pub(super) fn drop_binding(&mut self, slot: u32, changes: &mut Changes) -> Option<u32> {
        let binding = self.binding(self.bindings.slots.get(slot)?)?.decode();
        changes.push(Change::BindingRemoved(Arc::new(BindingSpec {
            vhost: self.info.name.clone(),
            source: binding.source,
            destination: binding.destination,
            key: binding.key,
            arguments: binding.arguments,
        })));
        self.remove_binding(slot)
    }

    /// Deletes an auto-delete exchange that has lost its last binding, with the bindings to it, and
    /// continues upstream. A committed exchange is only reported as unused. Returns the number of
    /// deleted exchanges.
    // rabbitmq: exchange auto_delete
    pub(super) fn collect_unused(&mut self, exchange: u32, changes: &mut Changes) -> u64 {
        let mut candidates = vec![exchange];
        let mut n = 0;
        while let Some(exchange) = candidates.pop() {
            let unused =
                |entry: &ExchangeEntry| entry.meta.auto_delete && entry.outgoing.is_empty();
            let Some(entry) = self.exchanges.at(exchange).filter(|entry| unused(entry)) else {
                continue;
            };
            if self.is_committed_exchange(&entry.meta)
                && let Some(entry) = self.exchanges.at_mut(exchange)
            {
                entry.unused = true;
                changes.push(Change::ExchangeUnused(entry.meta.clone()));
            } else {
                n += self.remove_backing_queue(exchange, changes);
                candidates.extend(self.remove_exchange(exchange, changes));
                n += 1;
            }
        }
        n
    }

    /// Removes an exchange with its bindings, and returns the exchanges that were bound to it.
    pub(super) fn remove_exchange(&mut self, exchange: u32, changes: &mut Changes) -> Vec<u32> {
        let Some(entry) = self.exchanges.at(exchange) else { return Vec::new() };
        let meta = entry.meta.clone();
        for binding in entry.outgoing.clone() {
            self.drop_binding(binding, changes);
        }
        let incoming = self.exchanges.at(exchange).map(|e| e.incoming.clone()).unwrap_or_default();
        let upstream =
            incoming.into_iter().filter_map(|slot| self.drop_binding(slot, changes)).collect();
        self.exchanges.remove(&meta.name);
        self.object_bytes -= footprint::object(&meta.arguments);
        changes.push(Change::ExchangeRemoved(meta));
        upstream
    }
}

/// Removes the entry at a position and returns the entry that replaced it.
fn swap_remove(list: &mut Vec<u32>, position: u32) -> Option<u32> {
    list.swap_remove(position as usize);
    list.get(position as usize).copied()
}

impl Topology {
    /// Checks that both ends of a binding exist and that its arguments are valid. Returns whether
    /// the binding already exists.
    ///
    /// # Errors
    /// [`BrokerError::DefaultExchange`], [`BrokerError::NotFound`], the source first, or
    /// [`BrokerError::InvalidArgument`].
    pub fn examine_bind(&self, spec: &BindingSpec) -> Result<bool, BrokerError> {
        let exists = self.check_bind(spec)?;
        if let Destination::Queue(name) = &spec.destination
            && self.require_vhost(&spec.vhost)?.queue_deletion(name).is_some()
        {
            return Err(BrokerError::NotFound(ResourceName::queue(&spec.vhost, name.clone())));
        }
        Ok(exists)
    }

    /// Like [`Topology::examine_bind`], but ignores pending deletions, which are local to this
    /// node.
    fn check_bind(&self, spec: &BindingSpec) -> Result<bool, BrokerError> {
        check_default(spec)?;
        let vhost = self.require_vhost(&spec.vhost)?;
        let missing = |resource| Err(BrokerError::NotFound(resource));
        let Some(source) = vhost.exchange(&spec.source) else {
            return missing(ResourceName::exchange(&spec.vhost, spec.source.clone()));
        };
        let queue = match &spec.destination {
            Destination::Exchange(name) if vhost.exchange(name).is_none() => {
                return missing(ResourceName::exchange(&spec.vhost, name.clone()));
            }
            Destination::Exchange(_) => None,
            Destination::Queue(name) => match vhost.queue(name) {
                Some(queue) => Some(queue.kind),
                None => return missing(ResourceName::queue(&spec.vhost, name.clone())),
            },
        };
        let binding = BindingCheck { key: &spec.key, arguments: &spec.arguments, queue };
        check::binding(source, binding)?;
        Ok(vhost.has_binding(spec))
    }

    /// Returns whether a binding exists.
    #[must_use]
    pub fn is_bound(&self, spec: &BindingSpec) -> bool {
        self.vhost(&spec.vhost).is_some_and(|vhost| vhost.has_binding(spec))
    }

    pub(super) fn bind(&mut self, spec: &BindingSpec) -> Result<Outcome, BrokerError> {
        if self.check_bind(spec)? {
            return Ok(Outcome::Bound { created: false });
        }
        Ok(Outcome::Bound { created: self.vhost_mut(&spec.vhost)?.add_binding(spec) })
    }

    // rabbitmq: removing a binding that does not exist succeeds
    pub(super) fn unbind(
        &mut self,
        spec: &BindingSpec,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        check_default(spec)?;
        let vhost = self.vhost_mut(&spec.vhost)?;
        let slot = vhost
            .identity(spec)
            .and_then(|identity| vhost.bindings.by_identity.get(&identity).copied());
        let Some(source) = slot.and_then(|slot| vhost.remove_binding(slot)) else {
            return Ok(Outcome::Unbound { existed: false });
        };
        self.n_exchanges -= vhost.collect_unused(source, changes);
        Ok(Outcome::Unbound { existed: true })
    }
}

// rabbitmq: the default exchange is bound to every queue, and to nothing else
pub(super) fn check_default(spec: &BindingSpec) -> Result<(), BrokerError> {
    let to_default = matches!(&spec.destination, Destination::Exchange(name) if name.is_empty());
    if spec.source.is_empty() || to_default {
        return Err(BrokerError::DefaultExchange);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::time::Timestamp;
    use crate::topology::{TopologyConfig, default_commands};

    #[test]
    fn listed_binding_shares_its_arguments_and_outlives_an_unbind() {
        let mut topology = Topology::new(TopologyConfig::default());
        let password = crate::auth::PasswordHash::new(Default::default(), b"pw", [1; 4]);
        let mut commands = default_commands(&"/".into(), &"guest".into(), password, Vec::new());
        let mut spec = BindingSpec {
            vhost: "/".into(),
            source: "amq.direct".into(),
            destination: Destination::Exchange("amq.fanout".into()),
            key: "key".as_bytes().into(),
            arguments: Table::new(),
        };
        spec.arguments.insert("note", "text");
        commands.push(Command::Bind(spec.clone()));
        for command in &commands {
            topology.apply(command, Timestamp(0)).unwrap();
        }
        let vhost = topology.vhost("/").unwrap();
        let first = vhost.shared_bindings().next().unwrap();
        let second = vhost.shared_bindings_to(&spec.destination).next().unwrap();
        assert!(Arc::ptr_eq(first.arguments.as_ref().unwrap(), &second.arguments.unwrap()));
        topology.apply(&Command::Unbind(spec.clone()), Timestamp(0)).unwrap();
        assert_eq!(first.decode().arguments, spec.arguments);
    }
}
