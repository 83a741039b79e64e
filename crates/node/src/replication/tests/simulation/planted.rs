//! Checks the simulator itself: it must find each planted bug within [`SEEDS`] seeds.
//!
//! To save time, a search skips the seeds whose plan cannot show its bug.

use leveret_cluster::bugs::{Bug, Regression};

use super::actions::Action;
use super::faults::Fault;
use super::ledger::{Ledger, Outcome, Target};
use super::plan::{ExchangeKind, Feature, Kind, Plan, QueuePlan};
use super::simulate;

const SEEDS: u64 = 2_000;

/// Finds a seed that fails with a bug and passes without it. `plant` switches the bug on or off,
/// and the violation must contain one of `symptoms`.
fn search(
    name: &str,
    symptoms: &[&str],
    plant: impl Fn(bool),
    can_show: impl Fn(&Plan) -> bool,
) -> bool {
    for (n_tried, seed) in (0..SEEDS).filter(|seed| can_show(&Plan::of(*seed))).enumerate() {
        plant(true);
        let violation = simulate(seed, false).violation;
        let violation = violation.filter(|text| symptoms.iter().any(|it| text.contains(it)));
        plant(false);
        if let Some(violation) = violation.filter(|_| simulate(seed, false).violation.is_none()) {
            eprintln!("{name}: seed {seed}, after {n_tried} others: {violation}");
            return true;
        }
    }
    false
}

/// Three bugs are too rare for this simulator, and the model checker of `leveret-cluster` finds
/// them: `AddsWithoutCheck`, `JoinsWithoutEpochStart` and `ActsUnregistered`.
#[test]
fn planted_bugs_in_the_replication_rules_are_found() {
    let mut missed = vec![
        Bug::ShrinksBeforeAgreed,
        Bug::IgnoresAdditions,
        Bug::AcksBeforeSynced,
        Bug::JoinsUnconditionally,
        Bug::AcceptsLowerEpochs,
        Bug::LeadsAfterRestart,
        Bug::TrustsNewDisk,
        Bug::ElectsAnybody,
        Bug::SkipsLogMatching,
        Bug::AppendsResentPublishes,
        Bug::JoinsIncomplete,
        Bug::ConfirmsAlone,
        Bug::DeliversWithoutLease,
        Bug::CheckpointsEarly,
    ];
    missed.retain(|&bug| {
        !search(
            &format!("{bug:?}"),
            &[""],
            |is_on| Bug::plant(is_on.then_some(bug)),
            |plan| can_show_bug(bug, plan),
        )
    });
    assert_eq!(missed, []);
}

#[test]
fn planted_bugs_of_release_0_1_0_are_found() {
    let mut missed: Vec<(Regression, &[&str])> = vec![
        (Regression::SnapshotDropsBindings, &["D6", "T3"]),
        (Regression::MoveCancelsConsumers, &["T1"]),
        (Regression::FullTargetDropsLetters, &["D8", "is lost"]),
        (Regression::FullLinkResets, &["L1"]),
        (Regression::StalledQueuePinsWindow, &["journal bytes"]),
        (Regression::ForgetsPositions, &["D4"]),
        (Regression::TimersMultiply, &["timers"]),
        (Regression::MajorityCannotElect, &["with a majority"]),
        (Regression::EarlyBindingIsLost, &["D6", "T3"]),
        (Regression::SubscriberMissesGap, &["is lost from s"]),
        (Regression::ResetFailsDeliveries, &["O5", "D9"]),
        (Regression::MoveSwitchesActiveConsumer, &["O3"]),
        (Regression::RemembersRefusedKey, &["is lost"]),
        (Regression::JoinsWithoutWindow, &["D4"]),
        (Regression::PurgeRepeats, &["purges"]),
    ];
    retain_missed(&mut missed);
    assert_eq!(missed, []);
}

#[test]
fn planted_bugs_that_no_fault_excuses_are_found() {
    let mut missed: Vec<(Regression, &[&str])> = vec![
        (Regression::ReplicasStayLost, &["regain its replicas"]),
        (Regression::DelayedMessageRepeats, &["D4", "after its ack"]),
        (Regression::ResetDropsAcks, &["after its ack"]),
        (Regression::ShortOutageRefuses, &["is refused"]),
        (Regression::TrustsRestoredLog, &["D1"]),
        (Regression::ForgetsHeldMessages, &["O5"]),
    ];
    retain_missed(&mut missed);
    assert_eq!(missed, []);
}

#[test]
#[should_panic(expected = "is refused")]
fn age_of_a_run_does_not_excuse_a_nack() {
    let mut plans = (0..SEEDS).map(Plan::of);
    let mut ledger = Ledger::new(&plans.find(|it| !it.has_feature(Feature::Refuses)).unwrap());
    ledger.now += 120_000;
    let publisher = ledger.new_actor();
    let number = ledger.publish(publisher, Target::Queue(1), true, |queue| queue == 1);
    ledger.answered(number, Outcome::Refused);
}

/// Removes the faults that the simulator finds, each by one of its symptoms.
fn retain_missed(missed: &mut Vec<(Regression, &[&str])>) {
    missed.retain(|&(fault, symptoms)| {
        let plant = |is_on: bool| Regression::plant(is_on.then_some(fault));
        !search(&format!("{fault:?}"), symptoms, plant, |plan| can_show_regression(fault, plan))
    });
}

fn has_fault(plan: &Plan, any_of: &[Fault]) -> bool {
    any_of.iter().any(|fault| plan.faults.contains(fault))
}

fn has_queue(plan: &Plan, holds: impl Fn(&QueuePlan) -> bool) -> bool {
    plan.queues[1..].iter().any(holds)
}

/// The faults that get a running node fenced.
const FENCING: &[Fault] = &[Fault::LoseRaft, Fault::Isolate];

const CRASHING: &[Fault] = &[Fault::Crash, Fault::Restart, Fault::PowerCut];

fn can_show_bug(bug: Bug, plan: &Plan) -> bool {
    match bug {
        Bug::TrustsNewDisk => has_fault(plan, &[Fault::WipeDisk]),
        Bug::JoinsIncomplete => plan.has_feature(Feature::ManualSync),
        Bug::DeliversWithoutLease | Bug::AcceptsLowerEpochs => has_fault(plan, FENCING),
        _ => has_fault(plan, CRASHING),
    }
}

fn can_show_regression(fault: Regression, plan: &Plan) -> bool {
    let does = |action| plan.actions.contains(&action);
    let is_calm = plan.faults.iter().all(|fault| fault.is_gentle());
    let moves = is_calm && has_fault(plan, &[Fault::MoveLeader]);
    let resets = is_calm && has_fault(plan, &[Fault::ResetConnection]);
    let replicated = |feature| {
        has_queue(plan, |it| it.has(feature) && it.is_durable() && it.kind != Kind::Single)
    };
    let redeclares = does(Action::Redeclare) && has_fault(plan, FENCING);
    match fault {
        Regression::SnapshotDropsBindings => {
            redeclares
                && plan.detail.snapshot_lag < 10
                && plan.exchanges.iter().any(|it| it.is_durable)
        }
        Regression::EarlyBindingIsLost => {
            redeclares && plan.exchanges.iter().any(|it| !it.is_durable)
        }
        Regression::MoveCancelsConsumers => moves && replicated(Feature::AutoDelete),
        Regression::MoveSwitchesActiveConsumer => moves && replicated(Feature::SingleActive),
        Regression::FullTargetDropsLetters => plan.limits.own_backlog_bytes < 1 << 20,
        Regression::FullLinkResets => plan.limits.link_bytes < 1 << 20 && plan.body_bytes > 0,
        Regression::StalledQueuePinsWindow => {
            plan.limits.commit_window_bytes < 1 << 20
                && has_fault(plan, &[Fault::StrandQueue])
                && has_queue(plan, |it| matches!(it.kind, Kind::All | Kind::Single))
                && has_queue(plan, |it| !it.is_classic())
        }
        Regression::ForgetsPositions => {
            has_fault(plan, CRASHING)
                && has_queue(plan, |it| it.kind == Kind::Single && it.is_durable())
        }
        Regression::SubscriberMissesGap => {
            has_fault(plan, FENCING) && has_queue(plan, |it| it.kind == Kind::Exclusive)
        }
        Regression::MajorityCannotElect => {
            plan.roles.len() == 5
                && has_fault(plan, &[Fault::Crash, Fault::Isolate])
                && has_queue(plan, |it| !it.is_classic())
        }
        Regression::ReplicasStayLost => {
            has_fault(plan, &[Fault::ReplaceNode]) && has_queue(plan, |it| !it.is_classic())
        }
        Regression::TrustsRestoredLog => has_fault(plan, &[Fault::RestoreSnapshot]),
        Regression::ForgetsHeldMessages => moves && does(Action::Get),
        Regression::ShortOutageRefuses => has_fault(plan, CRASHING),
        Regression::DelayedMessageRepeats => {
            is_calm && plan.exchanges.iter().any(|it| it.kind == ExchangeKind::Delayed)
        }
        Regression::ResetFailsDeliveries | Regression::ResetDropsAcks => resets,
        Regression::PurgeRepeats => resets && does(Action::Purge),
        Regression::RemembersRefusedKey => {
            plan.exchanges.iter().any(|it| it.kind == ExchangeKind::Deduplication)
                && plan.has_feature(Feature::Refuses)
                && does(Action::Repeat)
        }
        Regression::JoinsWithoutWindow => {
            has_queue(plan, |it| it.has(Feature::Deduplicates) && it.has(Feature::ManualSync))
        }
        _ => true,
    }
}
