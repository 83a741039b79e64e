//! Runs in which machines boot with wrong clocks, or the feature level rises under load.

use leveret_cluster::bugs::Regression;
use leveret_cluster::metadata::FeatureLevel;

use super::faults::Fault;
use super::mirroring::check_seeds;
use super::plan::{Feature, Kind, LevelRise, Plan};
use super::simulate_with;

#[test]
fn invariants_hold_with_wrong_clocks_in_any_start_order() {
    check_seeds(60, |plan, _| add_wrong_clocks(plan));
}

#[test]
fn simulator_finds_the_early_expiry_if_the_later_clock_wins() {
    Regression::plant(Some(Regression::LaterClockWins));
    let mut violations =
        (0..200).map(|seed| simulate_with(seed, false, add_wrong_clocks).violation);
    assert!(violations.any(|violation| violation.is_some_and(|text| text.contains("D9"))));
}

#[test]
fn invariants_hold_while_the_feature_level_rises() {
    check_seeds(60, |plan, seed| {
        // Earlier levels lack fixes on which the invariants rely.
        let from = FeatureLevel::V2;
        plan.level_rise = Some(LevelRise { from, at_step: (seed % 37) as usize });
    });
}

/// Gives the queues a TTL, and makes power cuts after a change of a clock frequent.
fn add_wrong_clocks(plan: &mut Plan) {
    plan.faults = vec![Fault::SkewClock, Fault::PowerCut, Fault::Crash, Fault::MoveLeader];
    let shared = plan.shared_queues();
    for queue in &mut plan.queues[shared] {
        if queue.kind != Kind::Stream {
            queue.features = vec![Feature::Expiry];
        }
    }
}
