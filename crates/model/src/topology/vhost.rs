//! A vhost with its exchanges, queues, bindings, policies and permissions. This module has the
//! lookups and routing; the other topology modules make the changes.

use foldhash::HashMap;

use super::binding_watch::Watches;
use super::bindings::Bindings;
use super::parameters::LinkParameter;
use super::pauses::StoredPause;
use crate::auth::{Permissions, TopicPermissions};
use crate::command::{ClaimNumber, Command};
use crate::exchange::rules::{RuleInput, RuleReader};
use crate::exchange::targets::Target;
use crate::exchange::{Exchange, Index, RouteDecision, delay, history};
use crate::ids::QueueId;
use crate::names::SCHEDULE_QUEUE_PREFIX;
use crate::parameter::ParameterValue;
use crate::parameter::owner::Ownership;
use crate::policy::{Policy, PolicySet};
use crate::queue_meta::QueueMeta;
use crate::queue_meta::history::QueueHistory;
use crate::router::{Routable, Routed};
use crate::settings::{QueueKind, QueueSettings};
use crate::slab::Slab;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// A vhost.
#[derive(Debug)]
pub struct Vhost {
    pub(super) info: VhostInfo,
    pub(super) limits: VhostLimits,
    pub(super) exchanges: Names<ExchangeEntry>,
    pub(super) queues: Names<QueueEntry>,
    /// The queue ids by slot, stored contiguously for fast routing to many queues.
    pub(super) queue_ids: Vec<QueueId>,
    /// The queues whose deletion is decided, by slot, with the command that deletes each.
    pub(super) deleting: BTreeMap<u32, Command>,
    /// The slots of the queues whose status refuses sends.
    pub(super) closed_queues: BTreeSet<u32>,
    /// The non-durable queues that are committed.
    pub(super) mirrored: BTreeSet<QueueId>,
    /// The queues whose deliveries are paused.
    pub(super) pauses: BTreeMap<QueueId, StoredPause>,
    /// The latest claim to each queue that has had one since its creation.
    pub(super) claims: BTreeMap<QueueId, ClaimNumber>,
    /// The queues that were changed in place.
    pub(super) histories: BTreeMap<QueueId, QueueHistory>,
    /// The most recently computed queue settings. Most queues have equal settings and share this
    /// allocation.
    pub(super) last_settings: Arc<QueueSettings>,
    pub(super) bindings: Bindings,
    pub(super) policies: PolicySet,
    pub(super) operator_policies: PolicySet,
    /// Keyed by component and name.
    pub(super) parameters: BTreeMap<(Arc<str>, Arc<str>), LinkParameter>,
    /// The estimated memory of the parameters.
    pub(super) parameter_bytes: u64,
    /// The estimated memory of the queues, exchanges and bindings.
    pub(super) object_bytes: u64,
    /// Keyed by user.
    pub(super) permissions: BTreeMap<Arc<str>, Arc<Permissions>>,
    /// Keyed by user, then by exchange.
    pub(super) topic_permissions: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Arc<TopicPermissions>>>,
    /// A copy of the topology's.
    pub(super) rule_reader: &'static dyn RuleReader,
}

/// The metadata of a vhost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VhostInfo {
    /// The name.
    pub name: Arc<str>,
    /// A free-form description.
    pub description: Arc<str>,
    /// Free-form tags.
    pub tags: Vec<Arc<str>>,
    /// The type of durable queues declared without one.
    pub default_queue_type: Option<QueueKind>,
    /// Whether the vhost is protected from deletion.
    pub protected: bool,
    /// Whether the firehose is on.
    pub tracing: bool,
}

/// The limits of a vhost. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VhostLimits {
    /// `max-connections`.
    pub connections: Option<u64>,
    /// `max-queues`.
    pub queues: Option<u64>,
}

/// A queue and the slots of the bindings to it.
#[derive(Debug)]
pub(super) struct QueueEntry {
    pub(super) meta: Arc<QueueMeta>,
    pub(super) incoming: Vec<u32>,
}

/// An exchange, its routing index, and the slots of the bindings from it and to it.
#[derive(Debug)]
pub(super) struct ExchangeEntry {
    pub(super) meta: Arc<Exchange>,
    pub(super) index: Index,
    /// Whether routing consults the exchange's state first.
    pub(super) keeps_state: bool,
    /// Whether this is a durable auto-delete exchange that has lost its last binding.
    pub(super) unused: bool,
    pub(super) outgoing: Vec<u32>,
    /// How many of those lead to exchanges.
    pub(super) n_to_exchanges: u32,
    pub(super) incoming: Vec<u32>,
    pub(super) watches: Watches,
}

impl Vhost {
    pub(super) fn new(info: VhostInfo, rule_reader: &'static dyn RuleReader) -> Self {
        Self {
            info,
            limits: VhostLimits::default(),
            exchanges: Names::default(),
            queues: Names::default(),
            queue_ids: Vec::new(),
            deleting: BTreeMap::new(),
            closed_queues: BTreeSet::new(),
            mirrored: BTreeSet::new(),
            pauses: BTreeMap::new(),
            claims: BTreeMap::new(),
            histories: BTreeMap::new(),
            last_settings: Arc::default(),
            bindings: Bindings::default(),
            policies: PolicySet::default(),
            operator_policies: PolicySet::default(),
            parameters: BTreeMap::new(),
            parameter_bytes: 0,
            object_bytes: 0,
            permissions: BTreeMap::new(),
            topic_permissions: BTreeMap::new(),
            rule_reader,
        }
    }

    /// Returns the estimated memory of the policies and parameters.
    pub(super) fn definition_bytes(&self) -> u64 {
        self.policies.bytes() + self.operator_policies.bytes() + self.parameter_bytes
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.info.name
    }

    /// Returns the metadata.
    #[must_use]
    pub fn info(&self) -> &VhostInfo {
        &self.info
    }

    /// Returns the limits.
    #[must_use]
    pub fn limits(&self) -> VhostLimits {
        self.limits
    }

    /// Looks up an exchange. The default exchange has an empty name.
    #[must_use]
    pub fn exchange(&self, name: &str) -> Option<&Arc<Exchange>> {
        Some(&self.exchanges.get(name)?.meta)
    }

    /// Returns the number of bindings whose destination is this exchange.
    #[doc(hidden)]
    #[must_use]
    pub fn n_bindings_to_exchange(&self, name: &str) -> Option<usize> {
        Some(self.exchanges.get(name)?.incoming.len())
    }

    /// Returns the downstream name that an upstream has kept when it lost its owner.
    pub(crate) fn kept_downstream_name(&self, component: &str, name: &str) -> Option<&str> {
        let link = self.parameters.get(&(component.into(), name.into()))?;
        link.progress.as_ref()?.downstream_name.as_deref()
    }

    /// Looks up a queue.
    #[must_use]
    pub fn queue(&self, name: &str) -> Option<&Arc<QueueMeta>> {
        Some(&self.queues.get(name)?.meta)
    }

    /// Returns the exchanges, including predeclared ones, in no particular order.
    pub fn exchanges(&self) -> impl Iterator<Item = &Arc<Exchange>> {
        self.exchanges.iter().map(|(_, entry)| &entry.meta)
    }

    /// Returns the queues, in no particular order.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<QueueMeta>> {
        self.queues.iter().map(|(_, entry)| &entry.meta)
    }

    /// Returns the number of queues.
    #[must_use]
    pub fn n_queues(&self) -> usize {
        self.queues.len()
    }

    /// Returns the number of exchanges, including predeclared ones.
    #[must_use]
    pub fn n_exchanges(&self) -> usize {
        self.exchanges.len()
    }

    /// Returns the number of bindings, excluding those of the default exchange.
    #[must_use]
    pub fn n_bindings(&self) -> usize {
        self.bindings.len()
    }

    /// Returns the policies, sorted by name.
    pub fn policies(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.policies.iter()
    }

    /// Looks up a policy.
    #[must_use]
    pub fn policy(&self, name: &str) -> Option<&Arc<Policy>> {
        self.policies.get(name)
    }

    /// Returns the operator policies, sorted by name.
    pub fn operator_policies(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.operator_policies.iter()
    }

    /// Looks up an operator policy.
    #[must_use]
    pub fn operator_policy(&self, name: &str) -> Option<&Arc<Policy>> {
        self.operator_policies.get(name)
    }

    /// Returns the runtime parameters as (component, name, value), excluding policies and limits.
    pub fn parameters(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>, &ParameterValue)> {
        self.parameters.iter().map(|((component, name), link)| (component, name, &link.value))
    }

    /// Looks up a runtime parameter.
    #[must_use]
    pub fn parameter(&self, component: &str, name: &str) -> Option<&ParameterValue> {
        Some(&self.parameters.get(&(component.into(), name.into()))?.value)
    }

    /// Looks up the owner of a link's parameter. A link that is stored stopped has none.
    #[doc(hidden)]
    #[must_use]
    pub fn ownership(&self, component: &str, name: &str) -> Option<&Ownership> {
        self.parameters.get(&(component.into(), name.into()))?.ownership.as_ref()
    }

    /// Returns the permissions, sorted by user.
    pub fn permissions(&self) -> impl Iterator<Item = &Arc<Permissions>> {
        self.permissions.values()
    }

    /// Looks up a user's permissions. Their existence grants access to the vhost.
    #[must_use]
    pub fn permissions_of(&self, user: &str) -> Option<&Arc<Permissions>> {
        self.permissions.get(user)
    }

    /// Returns the topic permissions, sorted by user and exchange.
    pub fn topic_permissions(&self) -> impl Iterator<Item = &Arc<TopicPermissions>> {
        self.topic_permissions.values().flat_map(BTreeMap::values)
    }

    /// Looks up a user's topic permissions for an exchange.
    #[must_use]
    pub fn topic_permissions_of(
        &self,
        user: &str,
        exchange: &str,
    ) -> Option<&Arc<TopicPermissions>> {
        self.topic_permissions.get(user)?.get(exchange)
    }

    /// Routes a message and stores the result in `out`. Returns false if the exchange does not
    /// exist. `decide` is called for the decision of each stateful exchange.
    pub fn route(
        &self,
        exchange: &str,
        message: &Routable<'_>,
        decide: impl FnMut(&Exchange) -> RouteDecision,
        out: &mut Routed,
    ) -> bool {
        let input = || RuleInput::of_properties(message.properties);
        self.route_with(exchange, message, input, decide, out)
    }

    /// Like [`Self::route`], for a caller that has the whole message, which `input` returns if a
    /// rule needs it. The caller must also store the [`Routed::copies`].
    #[doc(hidden)]
    pub fn route_with<'m>(
        &self,
        exchange: &str,
        message: &Routable<'_>,
        input: impl Fn() -> RuleInput<'m>,
        mut decide: impl FnMut(&Exchange) -> RouteDecision,
        out: &mut Routed,
    ) -> bool {
        let Some(first) = self.exchanges.slot(exchange) else {
            out.set_empty();
            return false;
        };
        out.start(first);
        let mut position = 0;
        while let Some(exchange) = out.visited(position) {
            self.route_through(exchange, message, &input, &mut decide, out);
            position += 1;
        }
        out.finish(&self.queue_ids);
        if out.has_passed_topic {
            self.divert_sessionless(&input(), out);
        }
        true
    }

    /// Routes a message through one exchange, and leaves its destinations in `out.targets`.
    pub(super) fn route_through<'m>(
        &self,
        exchange: u32,
        message: &Routable<'_>,
        input: &impl Fn() -> RuleInput<'m>,
        decide: &mut impl FnMut(&Exchange) -> RouteDecision,
        out: &mut Routed,
    ) {
        let Some(entry) = self.exchanges.at(exchange) else { return };
        if !entry.index.depends_only_on_keys() {
            out.depends_on_more_than_keys();
        }
        out.targets.clear();
        // The status of the first exchange is for the caller of `route` to check.
        if out.visited(0) != Some(exchange) && entry.meta.status().refuses_sends() {
            return;
        }
        let mut is_duplicate = false;
        let mut repeated = if entry.keeps_state {
            out.depends_on_more_than_keys();
            let backing_queue = || self.queues.slot(&*entry.meta.backing_queue()?);
            match decide(&entry.meta) {
                RouteDecision::Route => entry.index.route(message, out),
                RouteDecision::Kept => {
                    if let Some(slot) = backing_queue() {
                        out.add_backing_queue(slot);
                    }
                    entry.index.route(message, out)
                }
                RouteDecision::Duplicate => {
                    is_duplicate = true;
                    false
                }
                RouteDecision::Held => {
                    return match backing_queue() {
                        Some(slot) => out.add_backing_queue(slot),
                        None => out.refuse(),
                    };
                }
            }
        } else if let Index::ByName = entry.index {
            let queue = |key: &&[u8]| self.queues.slot(key).map(Target::queue);
            let keys = message.routing_keys.iter().filter(|key| !is_backing_queue_name(key));
            out.targets.extend(keys.filter_map(queue));
            message.routing_keys.len() > 1
        } else {
            entry.index.route(message, out)
        };
        let mut has_copies = false;
        if let Index::Rules(rules) = &entry.index {
            if !is_duplicate && let Some(slot) = self.holding_slot(&entry.meta, &input()) {
                out.depends_on_more_than_keys();
                out.targets.clear();
                out.targets.push(Target::queue(slot));
                return out.accept(false);
            }
            out.has_passed_topic = true;
            if !rules.is_constant() && !is_duplicate {
                (has_copies, repeated) = (self.apply_rules(rules, &input(), out), true);
            }
        }
        if !self.deleting.is_empty() {
            out.targets.retain(|to| to.is_exchange() || !self.deleting.contains_key(&to.slot()));
        }
        if !self.closed_queues.is_empty() {
            out.targets.retain(|to| !self.is_closed_queue(*to));
        }
        if !out.targets.is_empty() || has_copies {
            out.accept(repeated);
        } else if let Some(alternate) = &entry.meta.alternate
            && let Some(slot) = self.exchanges.slot(&**alternate)
        {
            out.visit(slot);
        }
    }

    /// Returns the queues that [`Vhost::route`] found, in the order of [`Routed::queues`]. The
    /// result is valid only if the topology has not changed since.
    pub fn routed<'a>(&'a self, routed: &'a Routed) -> impl Iterator<Item = &'a Arc<QueueMeta>> {
        routed.slots().iter().filter_map(|&slot| Some(&self.queues.at(slot)?.meta))
    }

    /// Returns the exchanges that a successful [`Vhost::route`] has just passed.
    #[doc(hidden)]
    pub fn passed<'a>(&'a self, routed: &'a Routed) -> impl Iterator<Item = &'a Arc<Exchange>> {
        let slots = (0..).map_while(|position| routed.visited(position));
        slots.filter_map(|slot| Some(&self.exchanges.at(slot)?.meta))
    }
}

/// Returns whether a routing key names an internal queue, which the default exchange skips.
pub(super) fn is_backing_queue_name(key: &[u8]) -> bool {
    [delay::PREFIX, history::PREFIX, SCHEDULE_QUEUE_PREFIX, crate::behaviour::STATE_STREAM]
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()))
}

/// Values that are looked up by name, given as a string or as the bytes of a routing key.
#[derive(Debug)]
pub(super) struct Names<T> {
    by_name: HashMap<Name, u32>,
    slots: Slab<T>,
}

/// A name that is hashed as its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Name(Arc<str>);

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.as_bytes().hash(state);
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl<T> Default for Names<T> {
    fn default() -> Self {
        Self { by_name: HashMap::default(), slots: Slab::default() }
    }
}

impl<T> Names<T> {
    #[inline]
    pub(super) fn slot(&self, name: impl AsRef<[u8]>) -> Option<u32> {
        self.by_name.get(name.as_ref()).copied()
    }

    pub(super) fn get(&self, name: &str) -> Option<&T> {
        self.slots.get(self.slot(name)?)
    }

    #[inline]
    pub(super) fn at(&self, slot: u32) -> Option<&T> {
        self.slots.get(slot)
    }

    pub(super) fn at_mut(&mut self, slot: u32) -> Option<&mut T> {
        self.slots.get_mut(slot)
    }

    pub(super) fn insert(&mut self, name: Arc<str>, value: T) -> u32 {
        let slot = self.slots.insert(value);
        self.by_name.insert(Name(name), slot);
        slot
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<T> {
        let slot = self.by_name.remove(name.as_bytes())?;
        self.slots.remove(slot)
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.slots.iter()
    }

    /// Returns the slots sorted by name, independent of the order of commands.
    pub(super) fn sorted_slots(&self) -> Vec<u32> {
        let mut named: Vec<_> = self.by_name.iter().collect();
        named.sort_unstable_by(|(a, _), (b, _)| a.0.cmp(&b.0));
        named.into_iter().map(|(_, &slot)| slot).collect()
    }
}
