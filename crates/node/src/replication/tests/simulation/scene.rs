//! [`Scene`]: the cluster and the checkers that its clients report to.

use std::collections::BTreeSet;

use leveret_cluster::ids::Epoch;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::metadata::{Metadata, NodeRole};
use leveret_engine::QueueId;

use super::coverage::Milestone;
use super::ledger::Ledger;
use super::plan::{DEAD, DEAD_LETTER_EXCHANGE, NO_SNAPSHOTS, Plan};
use super::requests::{OpenRequest, Request};
use super::routes::Routes;
use super::streams::{Member, Streams, Turn};
use super::wire::Delivery;
use crate::state::is_created_by;
use crate::testing::amqp::bind;
use crate::testing::{Detail, World};

/// The time in which a healed cluster may still give up on consumers, in milliseconds.
const CALM_AFTER_MS: u64 = 12_000;

/// The time in which an abandoned request may still take effect, in milliseconds. It is two leases.
const ABANDONED_FOR_MS: u64 = 5_000;

/// The time without a lease after which the server closes client connections, in milliseconds.
const CLOSE_CLIENTS_AFTER_MS: u64 = 10_000;

pub(super) struct Scene {
    pub(super) plan: Plan,
    pub(super) world: World,
    pub(super) ledger: Ledger,
    pub(super) routes: Routes,
    pub(super) streams: Streams,
    /// The names of the milestones so far.
    pub(super) reached: BTreeSet<String>,
    /// The requests that their clients have given up, each with the end of its effect.
    abandoned: Vec<(u64, OpenRequest)>,
    /// The queues that have or had an assignment in the Raft state.
    pub(super) assigned: BTreeSet<QueueId>,
    /// The machines that were ever paused, and whether there was another harsh fault.
    paused: BTreeSet<usize>,
    has_severe_faults: bool,
}

impl Scene {
    /// Builds the nodes, the policies and the dead-letter queue. The ledger judges them by the
    /// `believed` plan, which differs only where a test plants a bug.
    pub(super) fn new(plan: Plan, believed: &Plan, seed: u64, traces: bool) -> Self {
        Limits::set(|limits| *limits = plan.resources.limits);
        let level = plan
            .operator
            .raises_level_at
            .map_or(FeatureLevel::SUPPORTED, |_| plan.operator.low_level);
        let mut world = World::at_level(&plan.roles, seed, level);
        (world.traces, world.reclaims, world.reports_health) =
            (traces, true, plan.faults.pause_nodes);
        world.start_ms = plan.faults.start_ms;
        for queue in &plan.queues[..plan.shared_queues().end] {
            let policy = queue.policy(None, queue.bounds);
            if !policy.is_empty() {
                world.change_policy(&queue.name, &policy);
            }
        }
        let bystanders = &plan.queues[plan.bystander_queue()];
        if bystanders.is_classic() {
            world.change_policy(&bystanders.name, &bystanders.policy(None, bystanders.bounds));
        }
        let dead = &plan.queues[DEAD];
        let id = world.declare_as(1 % world.len(), &dead.name, dead.arguments());
        world.commit_topology(0, bind(DEAD_LETTER_EXCHANGE, &dead.name));
        super::forwarding::declare_queues(&plan, &mut world);
        world.detail = Some(Detail { snapshot_lag: NO_SNAPSHOTS, ..plan.resources.detail });
        let (mut ledger, mut routes) = (Ledger::new(believed), Routes::new(&plan));
        routes.declared(DEAD, id, routes.queue_version(DEAD), &mut ledger);
        Self {
            plan,
            world,
            ledger,
            routes,
            streams: Streams::default(),
            reached: BTreeSet::new(),
            abandoned: Vec::new(),
            assigned: BTreeSet::new(),
            paused: BTreeSet::new(),
            has_severe_faults: false,
        }
    }

    pub(super) fn reach(&mut self, milestone: Milestone) {
        self.reached.insert(format!("{milestone:?}"));
    }

    pub(super) fn abandon(&mut self, request: OpenRequest) {
        self.abandoned.push((self.world.now + ABANDONED_FOR_MS, request));
    }

    /// Tells the checkers about the abandoned requests that justify no further removal.
    pub(super) fn expire_abandoned_requests(&mut self) {
        let now = self.world.now;
        let expired = Vec::from_iter(self.abandoned.extract_if(.., |(until, _)| *until <= now));
        for (_, open) in expired {
            match open.request {
                Request::DeleteQueue { .. } => self.reach(Milestone::DeleteAbandoned),
                Request::Purge(_) => self.reach(Milestone::PurgeAbandoned),
                Request::Unbind { .. } | Request::DeleteExchange(_) => {
                    self.reach(Milestone::UnbindAbandoned)
                }
                _ => {}
            }
            open.ended(self);
        }
    }

    /// Records and checks a delivery to a member of a stream's group.
    pub(super) fn check_group_delivery(
        &mut self,
        member: Member,
        machine: usize,
        number: usize,
        delivery: &Delivery,
    ) {
        let offset = delivery.offset.expect("D2: a stream's message has no offset");
        assert!(
            delivery.is_redelivered
                || !self.streams.is_checked(member.stream)
                || !self.streams.is_requeued(member, offset),
            "D4: a group gets the requeued message {number} without the flag"
        );
        let world = &self.world;
        let is_stalled = world.now <= self.ledger.stalled_until;
        let interruptions = |at| world.node(at).map(|node| node.state().n_interruptions());
        // From level 4 on, a turn ends with the fencing of its member's node.
        let was_fenced = |turn: &Turn| {
            world.metadata().feature_level() >= FeatureLevel::V4
                && (!world.metadata().is_live(world.id(turn.machine))
                    || interruptions(turn.machine) != turn.n_interruptions)
        };
        let may_be_out =
            |turn: &Turn| is_stalled || closes_clients(world, turn.machine) || was_fenced(turn);
        let turn = Turn { n_interruptions: interruptions(machine), machine, offset, at: world.now };
        if self.streams.delivered(member, turn, may_be_out) {
            self.reach(Milestone::Handover);
        }
    }

    /// Records the start of a harsh fault. Only then can a node lag far enough for a Raft snapshot.
    pub(super) fn disturb(&mut self) {
        self.has_severe_faults = true;
        self.excuse_fault();
    }

    /// Pauses a machine.
    pub(super) fn pause(&mut self, machine: usize, ms: u64) {
        self.paused.insert(machine);
        self.excuse_fault();
        self.world.hang(machine, ms);
    }

    fn excuse_fault(&mut self) {
        (0..self.plan.queues.len()).for_each(|queue| self.routes.renewal_ended(queue));
        self.ledger.disturbed_until = u64::MAX;
        self.ledger.moves_interrupted();
        self.world.detail = Some(self.plan.resources.detail);
    }

    /// Records that all nodes are healed and in service.
    pub(super) fn calm_down(&mut self) {
        self.ledger.disturbed_until =
            self.ledger.disturbed_until.min(self.world.now + CALM_AFTER_MS);
        self.world.detail =
            Some(Detail { snapshot_lag: NO_SNAPSHOTS, ..self.plan.resources.detail });
    }

    /// Returns whether no fault has done more to a machine's clients than to pause another node.
    pub(super) fn is_only_kept_waiting(&self, machine: usize) -> bool {
        !self.has_severe_faults && !self.paused.contains(&machine)
    }

    /// Returns the machines that are not forgotten.
    pub(super) fn members(&self) -> Vec<usize> {
        let is_member = |at: &usize| !self.world.metadata().is_forgotten(self.world.id(*at));
        (0..self.world.len()).filter(is_member).collect()
    }

    /// Returns the members that are no witnesses.
    pub(super) fn data_members(&self) -> Vec<usize> {
        let mut members = self.members();
        members.retain(|at| self.plan.roles.get(*at) != Some(&NodeRole::Witness));
        members
    }

    /// Returns the data nodes that accept connections.
    pub(super) fn serving(&self) -> Vec<usize> {
        let has_data = |at: usize| self.plan.roles.get(at) != Some(&NodeRole::Witness);
        (0..self.world.len())
            .filter(|at| has_data(*at) && self.world.running(*at).is_some())
            .collect()
    }

    /// Returns the index in the plan of a queue that has or had this id.
    pub(super) fn index_of(&self, id: QueueId) -> Option<usize> {
        let known = (0..self.plan.queues.len()).find(|queue| self.routes.id(*queue) == Some(id));
        known.or_else(|| {
            let name = &self.world.committed_topology().queue_by_id(id)?.name;
            self.plan.index_of(name)
        })
    }

    /// Returns the machine whose process has created a queue that is not in the Raft state.
    pub(super) fn home(&self, id: QueueId) -> Option<usize> {
        if self.assigned.contains(&id) || self.world.metadata().queue(id).is_some() {
            return None;
        }
        self.creator(id)
    }

    fn creator(&self, id: QueueId) -> Option<usize> {
        let membership = |at| self.world.node(at)?.membership();
        (0..self.world.len())
            .find(|at| membership(*at).is_some_and(|it| is_created_by(id, it.incarnation)))
    }

    pub(super) fn exists(&self, id: QueueId) -> bool {
        match self.home(id).and_then(|home| self.world.node(home)) {
            Some(node) => node.state().queues().get(id).is_some(),
            None => self.world.committed_topology().queue_by_id(id).is_some(),
        }
    }

    /// Returns whether the process that has created a non-durable queue has given it up.
    pub(super) fn is_deleted_at_home(&self, id: QueueId) -> bool {
        let creator = self.creator(id).and_then(|at| self.world.node(at));
        creator.is_some_and(|node| node.state().queues().get(id).is_none_or(|it| it.is_deleting()))
    }

    /// Tells the checkers about the queues that have gone.
    pub(super) fn look_for_deletions(&mut self) {
        for queue in 0..self.plan.queues.len() {
            if self.routes.id(queue).is_some_and(|id| !self.exists(id)) {
                self.routes.deleted(queue, &mut self.ledger);
            }
            let committed =
                self.world.committed_topology().queue("/", &self.plan.queues[queue].name);
            if let Some(meta) = committed.filter(|meta| self.routes.id(queue) != Some(meta.id))
                && self.exists(meta.id)
            {
                // Its declare may never be answered.
                self.routes.declared_in_doubt(queue, meta.id);
            }
            for id in self.routes.uncertain_ids(queue) {
                if !self.exists(id) {
                    self.routes.uncertain_deleted(queue, id, &mut self.ledger);
                }
            }
        }
    }

    /// Returns whether a queue exists and is not on a fenced node alone.
    pub(super) fn is_in_service(&self, id: QueueId) -> bool {
        let is_live = |home| self.world.metadata().is_live(self.world.id(home));
        self.exists(id) && self.home(id).is_none_or(is_live)
    }

    /// Returns the machine that leads a queue, if it is up.
    pub(super) fn leader(&self, id: QueueId) -> Option<usize> {
        self.home(id).or_else(|| self.world.leader(id))
    }

    /// Returns a queue's epoch, unless a running node still follows an earlier leader.
    pub(super) fn known_epoch(&self, queue: usize) -> Option<Epoch> {
        let (id, epoch) = (self.routes.id(queue)?, self.epoch(queue)?);
        let mut nodes = (0..self.world.len()).filter_map(|at| self.world.running(at));
        let is_behind = |all: &Metadata| all.queue(id).is_some_and(|it| it.epoch < epoch);
        (!nodes.any(|node| node.with_metadata(is_behind))).then_some(epoch)
    }

    /// Returns a queue's epoch, if the queue is known.
    pub(super) fn epoch(&self, queue: usize) -> Option<Epoch> {
        let record = self.world.metadata().queue(self.routes.id(queue)?);
        Some(record.map(|record| record.epoch).unwrap_or_default())
    }
}

/// Returns whether the server closes a machine's clients, because it has had no lease for long.
pub(super) fn closes_clients(world: &World, machine: usize) -> bool {
    let lease_until = world.node(machine).map_or(0, |node| node.state().lease_until().0);
    lease_until > 0 && lease_until + CLOSE_CLIENTS_AFTER_MS <= world.now
}
