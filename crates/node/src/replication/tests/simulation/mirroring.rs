//! The simulator with every `ha-*` setting: each seed's classic queues are mirrored, and draw
//! their mode, sync mode, batch size and promotion rules.

use leveret_engine::parameter::ParameterValue;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::faults::Fault;
use super::plan::{Feature, Kind, Plan, QueuePlan};
use super::{env_number, simulate_with};
use crate::replication::tests::text;

/// Adds the settings that only this module selects to a mirroring policy. `n_replicas` is as for
/// [`Plan::policy`]. A queue on named nodes moves to other nodes where others get more replicas.
pub(super) fn add_settings(
    policy: &mut Vec<(&'static str, ParameterValue)>,
    queue: &QueuePlan,
    n_replicas: Option<usize>,
) {
    let names = match (n_replicas, queue.kind) {
        (Some(2), _) | (None, Kind::Two) => Some(["rabbit@1", "rabbit@0"]),
        (Some(3), _) => Some(["rabbit@2", "rabbit@3"]),
        _ => None,
    };
    if let Some(names) = names.filter(|_| queue.has(Feature::NamesNodes)) {
        policy.retain(|(key, _)| !matches!(*key, "ha-mode" | "ha-params"));
        policy.push(("ha-mode", text("nodes")));
        policy.push(("ha-params", ParameterValue::List(names.into_iter().map(text).collect())));
    }
    if queue.has(Feature::PromotesOnShutdown) {
        policy.push(("ha-promote-on-shutdown", text("always")));
    }
    if queue.has(Feature::SyncsInBatches) {
        policy.push(("ha-sync-batch-size", ParameterValue::Integer(2)));
    }
}

/// Mirrors the unreplicated shared queues, and draws the settings of all mirrored ones.
pub(super) fn draw_settings(plan: &mut Plan, seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed.rotate_left(17));
    let shared = plan.shared_queues();
    for queue in plan.queues[shared].iter_mut().filter(|queue| queue.is_classic()) {
        if queue.kind == Kind::Single {
            queue.kind = *[Kind::All, Kind::Two, Kind::Changing].choose(random).unwrap();
        }
        let odds = [
            (Feature::ManualSync, 2),
            (Feature::NamesNodes, 2),
            (Feature::SyncsInBatches, 2),
            (Feature::PromotesOnShutdown, 5),
        ];
        for (feature, one_in) in odds {
            if random.random_ratio(1, one_in) {
                queue.features.push(feature);
            }
        }
    }
    if plan.has_feature(Feature::PromotesOnShutdown) {
        plan.faults.extend([Fault::Shutdown; 2]);
    }
}

/// Runs the seeds that the environment selects, by default `n_seeds`, each with its plan adjusted.
pub(super) fn check_seeds(n_seeds: u64, adjust: impl Fn(&mut Plan, u64)) {
    let first = env_number("LEVERET_SEED", 0);
    let n_seeds = env_number("LEVERET_SEEDS", n_seeds);
    let mut failures = Vec::new();
    for seed in first..first + n_seeds {
        let report = simulate_with(seed, n_seeds == 1, |plan| adjust(plan, seed));
        if let Some(violation) = report.violation {
            failures.push(format!("{}seed {seed}: {violation}", report.trace));
        }
    }
    assert!(failures.is_empty(), "run a single seed to see its trace\n{}", failures.join("\n"));
}

#[test]
fn invariants_hold_with_every_mirroring_setting() {
    check_seeds(60, draw_settings);
}
