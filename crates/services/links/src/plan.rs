//! Derives the links that a node should run from the topology and the configuration. It does no IO.

mod allowance;
mod definition;
#[cfg(test)]
mod tests;
mod upstream_queues;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use leveret_model::parameter::owner::Owner;
use leveret_model::parameter::{ParameterValue, uris};
use leveret_model::policy::Policy;
use leveret_model::policy::federation::{UPSTREAM, UPSTREAM_SET};
use leveret_model::topology::Vhost;
use leveret_model::view::{LinkId, LinkKind};
use leveret_model::{Exchange, QueueId, QueueMeta, Timestamp, Topology};

use self::allowance::Allowance;
pub use self::definition::{Definition, StaticShovel};
pub use self::upstream_queues::UpstreamQueues;
use crate::federation::{FederatedQueue, Selected, Upstreams, federates, federates_exchange};
use crate::placement::Placement;

/// The parameter component of shovels.
pub const SHOVEL: &str = "shovel";

/// The links of a cluster, as one node sees them.
#[derive(Default)]
pub struct Plan {
    /// The links that are placed on this node.
    pub here: BTreeMap<LinkId, Wanted>,
    /// The links that are placed on another node, or on none.
    pub elsewhere: BTreeSet<LinkId>,
    /// The time that other nodes get to stop the links that this plan starts.
    pub start_delay: Duration,
    /// The upstreams of the exchange links on all nodes.
    pub upstream_queues: UpstreamQueues,
}

/// A [`Plan`] with the times at which its dynamic shovels were defined.
#[doc(hidden)]
#[derive(Default)]
pub struct Schedule {
    /// The plan.
    pub plan: Plan,
    /// The time of each shovel that is placed on this node and has an owner. The shovel is replaced
    /// when it changes.
    pub defined_at: BTreeMap<LinkId, Timestamp>,
    /// The vhosts that ask for more federation links than the plan has.
    pub incomplete: BTreeSet<Arc<str>>,
}

/// A link that is placed on this node.
#[derive(Clone)]
pub struct Wanted {
    /// The definition. The link is replaced when it changes.
    pub definition: Definition,
    /// The account behind a local URI without credentials. The link is replaced when it changes.
    pub owner: Option<Owner>,
    /// A digest of the owner's permissions for the local URIs. The link reconnects when it changes,
    /// because a consumer's permission is checked only when it subscribes.
    pub access: u64,
    /// The reason why the link must not run.
    pub halt: Option<Arc<str>>,
}

/// A copy of everything that defines links, so that the plan is made without the topology lock.
pub struct Definitions {
    vhosts: Vec<VhostLinks>,
    statics: Arc<BTreeMap<String, StaticShovel>>,
    stopwatch: fn() -> Duration,
}

struct VhostLinks {
    name: Arc<str>,
    shovels: Parameters,
    upstreams: Parameters,
    sets: Parameters,
    exchanges: Vec<Arc<Exchange>>,
    queues: Vec<Arc<QueueMeta>>,
}

type Parameters = BTreeMap<Arc<str>, Parameter>;

struct Parameter {
    value: ParameterValue,
    owner: Option<Owner>,
    since: Option<Timestamp>,
    /// See [`Wanted::access`]. 0 without a local URI.
    access: u64,
}

impl Definitions {
    /// Copies the definitions. It visits the queues and exchanges only of vhosts that have both an
    /// upstream and a federation policy.
    #[must_use]
    pub fn read(topology: &Topology, statics: &Arc<BTreeMap<String, StaticShovel>>) -> Self {
        let vhosts = topology.vhosts().filter_map(|vhost| VhostLinks::read(topology, vhost));
        let stopwatch = topology.capacity().stopwatch;
        Self { vhosts: vhosts.collect(), statics: Arc::clone(statics), stopwatch }
    }

    /// Returns whether no link is defined.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.vhosts.is_empty() && self.statics.is_empty()
    }

    /// Places the links. `leads` says whether this node is the leader of a queue.
    #[doc(hidden)]
    #[must_use]
    pub fn schedule(&self, placement: &Placement, leads: &dyn Fn(QueueId) -> bool) -> Schedule {
        let (plan, defined_at, incomplete) = Default::default();
        let mut planner = Planner { plan, defined_at, incomplete, placement, leads };
        for (name, shovel) in self.statics.iter() {
            planner.add(shovel_id(LinkKind::StaticShovel, "", name), true, || Wanted {
                definition: Definition::StaticShovel(shovel.clone()),
                owner: Some(Owner::Operator),
                access: 0,
                halt: None,
            });
        }
        for vhost in &self.vhosts {
            planner.add_shovels(vhost);
            planner.add_federation(vhost, self.stopwatch);
        }
        let Planner { plan, defined_at, incomplete, .. } = planner;
        Schedule { plan, defined_at, incomplete }
    }
}

impl VhostLinks {
    fn read(topology: &Topology, vhost: &Vhost) -> Option<Self> {
        let name = vhost.name();
        let of = |wanted: &'static str| vhost.parameters().filter(move |it| &**it.0 == wanted);
        let mut exchanges = Vec::new();
        let mut queues = Vec::new();
        if of(UPSTREAM).next().is_some() && vhost.policies().any(|policy| federates(policy)) {
            exchanges.extend(vhost.exchanges().filter(|it| federates_exchange(it)).cloned());
            let has_policy =
                |queue: &&Arc<QueueMeta>| queue.policy.as_deref().is_some_and(federates);
            queues.extend(vhost.queues().filter(has_policy).cloned());
        }
        if exchanges.is_empty() && queues.is_empty() && of(SHOVEL).next().is_none() {
            return None;
        }
        // The work under the lock must not be the product of two numbers that a user chooses.
        let existing = |names: Vec<String>| {
            BTreeSet::from_iter(names.into_iter().filter(|it| topology.vhost(it).is_some()))
        };
        let upstream_vhosts = existing(
            of(UPSTREAM).flat_map(|it| uris::local_vhosts(UPSTREAM, name, it.2)).collect(),
        );
        let read = |component| {
            let copy = |(_, key, value): (_, &Arc<str>, &ParameterValue)| {
                let own_vhosts = existing(uris::local_vhosts(component, name, value));
                let vhosts = if component == UPSTREAM_SET { &upstream_vhosts } else { &own_vhosts };
                let ownership = vhost.ownership(component, key);
                let (owner, since) = ownership.map(|it| (it.owner.clone(), it.since)).unzip();
                let access = access_digest(topology, owner.as_ref(), vhosts);
                (Arc::clone(key), Parameter { value: value.clone(), owner, since, access })
            };
            of(component).map(copy).collect()
        };
        let shovels = read(SHOVEL);
        let upstreams = read(UPSTREAM);
        let sets = read(UPSTREAM_SET);
        Some(Self { name: Arc::clone(name), shovels, upstreams, sets, exchanges, queues })
    }

    /// Returns the upstreams and sets.
    fn selection(&self) -> Upstreams {
        let all =
            [(Arc::<str>::from(UPSTREAM), &self.upstreams), (UPSTREAM_SET.into(), &self.sets)];
        Upstreams::new(all.iter().flat_map(|(component, parameters)| {
            parameters.iter().map(move |(name, it)| (component, name, &it.value))
        }))
    }

    /// Completes a federation link. `key` is the upstream's key for the name of its resource.
    fn federated(&self, id: &LinkId, key: &str, policy: &Policy, definition: Definition) -> Wanted {
        let upstream = &self.upstreams[&id.upstream];
        let named = upstream.value.get(key).and_then(ParameterValue::as_str).unwrap_or(&id.name);
        let mut owner = upstream.owner.as_ref();
        let mut access = upstream.access;
        // The set then chooses the resource and the upstream the broker, so neither author may gain
        // the permissions of the other.
        if *named != *id.upstream_resource {
            let set = policy.get(UPSTREAM_SET).and_then(|set| self.sets.get(set.as_str()?));
            owner = owner.and_then(|owner| owner.lesser(set?.owner.as_ref()?));
            access = access.wrapping_add(set.map_or(0, |set| set.access));
        }
        Wanted {
            definition,
            owner: owner.cloned(),
            access,
            halt: upstream.owner.is_none().then(|| id.not_started().into()),
        }
    }
}

struct Planner<'a> {
    plan: Plan,
    defined_at: BTreeMap<LinkId, Timestamp>,
    incomplete: BTreeSet<Arc<str>>,
    placement: &'a Placement,
    leads: &'a dyn Fn(QueueId) -> bool,
}

impl Planner<'_> {
    /// Adds a link. Of two with the same id, which a set can yield, the first counts.
    fn add(&mut self, id: LinkId, is_here: bool, wanted: impl FnOnce() -> Wanted) {
        if !is_here {
            self.plan.elsewhere.insert(id);
            return;
        }
        self.plan.here.entry(id).or_insert_with(|| {
            let wanted = wanted();
            Wanted { halt: wanted.halt.or_else(|| self.placement.halt.clone()), ..wanted }
        });
    }

    fn add_shovels(&mut self, vhost: &VhostLinks) {
        for (name, shovel) in &vhost.shovels {
            let id = shovel_id(LinkKind::DynamicShovel, &vhost.name, name);
            let is_here = self.placement.holds(&id);
            if is_here && let Some(since) = shovel.since {
                self.defined_at.insert(id.clone(), since);
            }
            self.add(id.clone(), is_here, || Wanted {
                definition: Definition::Shovel(shovel.value.clone()),
                owner: shovel.owner.clone(),
                access: shovel.access,
                halt: shovel.owner.is_none().then(|| id.not_started().into()),
            });
        }
    }

    /// Adds the links of a vhost in the order of their names, so that all nodes leave out the same.
    fn add_federation(&mut self, vhost: &VhostLinks, stopwatch: fn() -> Duration) {
        let mut exchanges = Vec::from_iter(&vhost.exchanges);
        let mut queues = Vec::from_iter(&vhost.queues);
        exchanges.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        queues.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let upstreams = vhost.selection();
        let mut allowance = Allowance::new(&upstreams, self.placement.members.len(), stopwatch);
        let link_id = |kind, name: &Arc<str>, selected: &Selected, resource: &str| LinkId {
            kind,
            vhost: Arc::clone(&vhost.name),
            name: Arc::clone(name),
            upstream: Arc::clone(&selected.name),
            upstream_resource: resource.into(),
        };
        for (exchange, policy) in
            exchanges.into_iter().filter_map(|it| Some((it, it.policy.as_ref()?)))
        {
            for (selected, bytes) in allowance.select(policy).iter() {
                if !allowance.take(*bytes, &exchange.arguments) {
                    break;
                }
                let resource = selected.exchange(&exchange.name);
                let id = link_id(LinkKind::FederatedExchange, &exchange.name, selected, resource);
                self.plan.upstream_queues.add(&id, selected);
                let definition = Definition::Exchange(Arc::clone(exchange), Arc::clone(selected));
                let wanted = || vhost.federated(&id, "exchange", policy, definition);
                self.add(id.clone(), self.placement.holds(&id), wanted);
            }
        }
        for (queue, policy) in queues.into_iter().filter_map(|it| Some((it, it.policy.as_ref()?))) {
            if FederatedQueue::new(queue, 1).is_none() {
                continue;
            }
            let all = allowance.select(policy);
            let is_here = (self.leads)(queue.id);
            let Some(federated) = FederatedQueue::new(queue, all.len()) else { continue };
            for (selected, bytes) in all.iter() {
                if !allowance.take(*bytes, &queue.arguments) {
                    break;
                }
                let resource = selected.queue(&queue.name);
                let id = link_id(LinkKind::FederatedQueue, &queue.name, selected, resource);
                let definition = Definition::Queue(
                    federated.clone(),
                    Arc::clone(selected),
                    Arc::clone(&policy.name),
                );
                self.add(id.clone(), is_here, || vhost.federated(&id, "queue", policy, definition));
            }
        }
        self.incomplete.extend(allowance.is_exceeded().then(|| Arc::clone(&vhost.name)));
    }
}

pub(crate) fn shovel_id(kind: LinkKind, vhost: &str, name: &str) -> LinkId {
    LinkId {
        kind,
        vhost: vhost.into(),
        name: name.into(),
        upstream: Arc::default(),
        upstream_resource: Arc::default(),
    }
}

/// See [`Wanted::access`].
fn access_digest(topology: &Topology, owner: Option<&Owner>, vhosts: &BTreeSet<String>) -> u64 {
    let (Some(Owner::User(name)), false) = (owner, vhosts.is_empty()) else { return 0 };
    let mut digest = DefaultHasher::new();
    topology.user(name).map(|user| &user.tags).hash(&mut digest);
    for vhost in vhosts.iter().filter_map(|vhost| topology.vhost(vhost)) {
        let patterns = vhost.permissions_of(name).map(|it| [&it.configure, &it.write, &it.read]);
        patterns.map(|all| all.map(|it| (it.source(), it.dialect()))).hash(&mut digest);
        for topic in vhost.topic_permissions().filter(|topic| topic.spec.user == *name) {
            [&topic.spec.exchange, &topic.spec.write, &topic.spec.read].hash(&mut digest);
            topic.dialects().hash(&mut digest);
        }
    }
    digest.finish()
}
