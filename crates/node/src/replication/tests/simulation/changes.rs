//! An operator's changes of policies, and of the types and the arguments of queues in place.
//!
//! The changes stay within the features of a queue's plan, and the ledger learns its new bounds.
//! Clients go on declaring the original arguments.

use std::task::Poll;

use leveret_engine::{QueueId, QueueKind};
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::actions::{Action, Aim};
use super::coverage::Milestone;
use super::plan::{DELIVERY_LIMIT, Feature, Kind};
use super::{Run, Scene, trace};
use crate::testing::{ChangeRequest, Edit, set_number, set_type};

/// The time for which an operator waits until a queue's messages are durable, in milliseconds.
const PERSIST_WAIT_MS: u64 = 100;

/// The time within which a change is committed and applied, in milliseconds.
const IN_FLIGHT_MS: u64 = 40;

impl Run {
    /// Changes a queue on its leader, and often injects another fault while that is in flight.
    pub(super) fn change_queue(&mut self, aim: Option<Aim>) {
        let scene = &mut self.scene;
        let shared = scene.plan.shared_queues();
        let aimed = aim.map(|aim| aim.queue).filter(|queue| shared.contains(queue));
        let Some(queue) = aimed.or_else(|| shared.choose(&mut scene.world.random)) else { return };
        let Some(id) = scene.routes.id(queue) else { return };
        let Some(machine) = scene.leader(id) else { return };
        let Some(kind) = kind_on(machine, id, scene) else { return };
        let mut edits = draw_edits(queue, kind, scene);
        let (plan, asked_at) = (&scene.plan.queues[queue], scene.world.now);
        let sets_bounds = plan.kind != Kind::Stream && !plan.has(Feature::BoundedByPolicy);
        if sets_bounds {
            let bounds = plan.draw_bounds(&mut scene.world.random);
            edits.extend(plan.arguments_for(bounds).map(|(name, value)| set_number(name, value)));
            scene.ledger.bounds_requested(queue, bounds);
        }
        let request = ChangeRequest::new(&scene.world, machine, id, &edits);
        trace!(scene, "{machine} changes q{queue} by {edits:?}: {:?}", request.as_ref().err());
        let Ok(mut request) = request else { return };
        let until = scene.world.now + PERSIST_WAIT_MS;
        while request.poll(&mut self.scene.world).is_pending() && !request.is_proposed() {
            if self.scene.world.now >= until {
                return;
            }
            self.pass(2);
        }
        self.scene.reach(Milestone::QueueChanged);
        let random = &mut self.scene.world.random;
        if random.random() {
            let delay = random.random_range(0..IN_FLIGHT_MS);
            self.pass(delay);
            let machine = aim.map_or(machine, |aim| aim.machine);
            self.fail(Some(Aim { machine, queue, action: Action::Declare }));
        } else {
            self.pass(IN_FLIGHT_MS);
        }
        if sets_bounds && matches!(request.poll(&mut self.scene.world), Poll::Ready(Ok(()))) {
            self.scene.ledger.bounds_committed(queue, asked_at);
        }
    }

    /// Gives a queue's policy other mirrors or bounds.
    pub(super) fn change_policy(&mut self, queue: usize) {
        let Scene { plan, world, ledger, .. } = &mut self.scene;
        let plan = &plan.queues[queue];
        let n_replicas =
            (plan.kind == Kind::MirroredChanging).then(|| world.random.random_range(1..4));
        let bounds = plan.draw_bounds(&mut world.random);
        world.change_policy(&plan.name, &plan.policy(n_replicas, bounds));
        if plan.has(Feature::BoundedByPolicy) {
            ledger.bounds_requested(queue, bounds);
            ledger.bounds_committed(queue, world.now);
        }
    }
}

/// Returns the type of a queue according to a running machine.
fn kind_on(machine: usize, id: QueueId, scene: &Scene) -> Option<QueueKind> {
    Some(scene.world.running(machine)?.state().queue_meta(id)?.kind)
}

/// Draws the changes of a queue that has the type `kind`.
fn draw_edits(queue: usize, kind: QueueKind, scene: &mut Scene) -> Vec<Edit> {
    let plan = &scene.plan.queues[queue];
    let random = &mut scene.world.random;
    if plan.kind == Kind::Stream {
        return vec![set_number("x-max-length-bytes", Some(random.random_range(1 << 40..1 << 41)))];
    }
    // A mirroring policy does not apply to a quorum queue.
    let mut edits: Vec<Edit> = Vec::new();
    if let Some((exchange, key)) = plan.dead_letter_route() {
        edits.push(("x-dead-letter-exchange", Some(exchange.into())));
        edits.push(("x-dead-letter-routing-key", Some(key.into())));
        if plan.has(Feature::AtLeastOnce) {
            edits.push(("x-dead-letter-strategy", Some("at-least-once".into())));
        }
    }
    let changes_type = scene.plan.operator.changes_types && random.random_ratio(3, 4);
    let is_quorum = (kind == QueueKind::Quorum) != changes_type;
    if changes_type {
        edits.push(set_type(if is_quorum { "quorum" } else { "classic" }));
    }
    if is_quorum {
        let limit = if plan.has(Feature::DeliveryLimit) { DELIVERY_LIMIT as i32 } else { -1 };
        edits.push(("x-delivery-limit", Some(limit.into())));
    }
    if plan.has(Feature::Priorities) && !is_quorum {
        edits.push(set_number("x-max-priority", *[None, Some(1), Some(5)].choose(random).unwrap()));
    }
    // A queue that has the feature keeps it, because the ledger checks it all the time.
    if !plan.has(Feature::SingleActive) {
        edits.push(("x-single-active-consumer", random.random_ratio(1, 3).then(|| true.into())));
    }
    edits
}
