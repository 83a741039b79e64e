//! Runs in which an operator changes the types and the arguments of the queues in place.
//!
//! The changes stay within the features of a queue's plan, so the ledger needs no further excuse.
//! Clients go on declaring the original arguments.

use leveret_engine::{QueueId, QueueKind};
use rand::Rng;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::actions::{Action, Aim};
use super::faults::Fault;
use super::plan::{DEAD_LETTER_EXCHANGE, DELIVERY_LIMIT, Feature, Kind, Plan, TTL_MS};
use super::{Run, Scene, env_number, simulate_with, trace};
use crate::testing::{ChangeRequest, Edit, set_number, set_type};

/// The time for which an operator waits until a queue's messages are durable, in milliseconds.
const PERSIST_WAIT_MS: u64 = 100;

/// The time within which a change is committed and applied, in milliseconds.
const IN_FLIGHT_MS: u64 = 40;

#[test]
fn invariants_hold_while_queues_change_in_place() {
    let first = env_number("LEVERET_SEED", 0);
    let n_seeds = env_number("LEVERET_SEEDS", 150);
    let mut failures = Vec::new();
    let mut n_changes = 0;
    for seed in first..first + n_seeds {
        let report = simulate_with(seed, n_seeds == 1, |plan| add_changes(plan, seed));
        n_changes += report.n_changes;
        if let Some(violation) = report.violation {
            failures.push(format!("{}seed {seed}: {violation}", report.trace));
        }
    }
    assert!(failures.is_empty(), "run a single seed to see its trace\n{}", failures.join("\n"));
    eprintln!("{n_changes} changes are proposed");
    assert!(n_seeds < 100 || n_changes > n_seeds, "the runs exercise too little");
}

/// Makes half of the faults changes. Every fourth seed keeps the types, so that its clients can use
/// the features of classic queues.
fn add_changes(plan: &mut Plan, seed: u64) {
    plan.changes_types = seed % 4 != 3;
    plan.faults.extend(vec![Fault::ChangeQueue; plan.faults.len().max(1)]);
}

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
        let edits = draw_edits(queue, kind, scene);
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
        self.n_changes += 1;
        let random = &mut self.scene.world.random;
        if random.random() {
            let delay = random.random_range(0..IN_FLIGHT_MS);
            self.pass(delay);
            let machine = aim.map_or(machine, |aim| aim.machine);
            self.fail(Some(Aim { machine, queue, action: Action::Declare }));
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
    let mut edits: Vec<Edit> = vec![
        ("x-dead-letter-exchange", Some(DEAD_LETTER_EXCHANGE.into())),
        ("x-dead-letter-routing-key", Some(plan.name.as_str().into())),
    ];
    let changes_type = scene.plan.changes_types && random.random_ratio(3, 4);
    let is_quorum = (kind == QueueKind::Quorum) != changes_type;
    if changes_type {
        edits.push(set_type(if is_quorum { "quorum" } else { "classic" }));
    }
    if is_quorum {
        let limit = if plan.has(Feature::DeliveryLimit) { DELIVERY_LIMIT as i32 } else { -1 };
        edits.push(("x-delivery-limit", Some(limit.into())));
    }
    if is_quorum && scene.plan.is_long {
        edits.push(("x-dead-letter-strategy", Some("at-least-once".into())));
    }
    let mut draw =
        |name, values: [Option<u64>; 3]| set_number(name, *values.choose(random).unwrap());
    if plan.has(Feature::Expiry) {
        edits.push(draw("x-message-ttl", [None, Some(TTL_MS), Some(2 * TTL_MS)]));
    }
    if plan.has(Feature::DropsHead) || plan.has(Feature::Refuses) {
        edits.push(draw("x-max-length", [None, Some(3), Some(10)]));
    }
    if plan.has(Feature::Priorities) && !is_quorum {
        edits.push(draw("x-max-priority", [None, Some(1), Some(5)]));
    }
    // A queue that has the feature keeps it, because the ledger checks it all the time.
    if !plan.has(Feature::SingleActive) {
        edits.push(("x-single-active-consumer", random.random_ratio(1, 3).then(|| true.into())));
    }
    edits
}
