//! Checks the simulation itself: it must find each planted bug within [`SEEDS`] seeds.
//!
//! To save time, a search skips the seeds whose plan cannot show its bug.

use leveret_cluster::bugs::{Bug, Regression};
use leveret_cluster::metadata::FeatureLevel;

use super::actions::Action;
use super::case::Case;
use super::faults::Fault;
use super::plan::{ExchangeKind, Feature, Kind, Plan, QueuePlan};
use super::search::{simulate, simulate_with};

const SEEDS: u64 = 2_000;

/// Returns whether a seed fails `with_bug`, with one of `symptoms`, and passes without it.
/// `with_bug` also returns `None` for a case that it skips. `options` replace those of the seeds.
fn is_found(
    name: &str,
    symptoms: &[&str],
    options: Option<&str>,
    with_bug: impl Fn(&Case) -> Option<String>,
) -> bool {
    for seed in 0..SEEDS {
        let case = options
            .map_or_else(|| Case::of(seed), |list| format!("{seed}:{list}").parse().unwrap());
        if let Some(violation) = with_bug(&case)
            && symptoms.iter().any(|symptom| violation.contains(symptom))
            && simulate(&case, false).violation.is_none()
        {
            eprintln!("{name}: {case}: {violation}");
            return true;
        }
    }
    false
}

/// Returns the violation of a case while `plant` has switched a bug on.
fn violation_with(case: &Case, plant: impl Fn(bool)) -> Option<String> {
    plant(true);
    let violation = simulate(case, false).violation;
    plant(false);
    violation
}

/// Three bugs are too rare for this simulation, and the model checker of `leveret-cluster` finds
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
        !is_found(&format!("{bug:?}"), &[""], None, |case| {
            let plant = |is_on: bool| Bug::plant(is_on.then_some(bug));
            can_show_bug(bug, &Plan::of(case)).then(|| violation_with(case, plant))?
        })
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
        (Regression::SubscriberMissesGap, &["is lost from exclusive"]),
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
        (Regression::MovesHaveNoIds, &["D4", "twice"]),
        (Regression::ResetDropsAcks, &["after its ack"]),
        (Regression::ShortOutageRefuses, &["is refused"]),
        (Regression::TrustsRestoredLog, &["D1"]),
        (Regression::ForgetsHeldMessages, &["O5"]),
        (Regression::LaterClockWins, &["Expired"]),
    ];
    retain_missed(&mut missed);
    assert_eq!(missed, []);
}

/// The ledger is told of a setting that the broker does not get.
#[test]
fn settings_that_the_broker_does_not_follow_are_found() {
    find_misbelief("early expiry", "Expired", |plan| {
        let mut ttls =
            plan.queues.iter_mut().filter_map(|queue| queue.bounds.ttl_ms.as_mut()).peekable();
        let has_ttl = ttls.peek().is_some();
        ttls.for_each(|ms| *ms += *ms / 10);
        has_ttl
    });
    find_misbelief("a drop in place of a refusal", "Overflowed", |plan| {
        change_queues(plan, Feature::DropsHead, |features| features.push(Feature::Refuses))
    });
    find_misbelief("at most once", "DeadLetterRefused", |plan| {
        plan.has_feature(Feature::Refuses)
            && change_queues(plan, Feature::Chained, |features| features.push(Feature::AtLeastOnce))
    });
    find_misbelief("no dead letters", "D15", |plan| {
        change_queues(plan, Feature::DropsLetters, |features| {
            features.retain(|it| *it != Feature::DropsLetters)
        })
    });
    find_misbelief("links use up a limit", "DeliveryLimit", |plan| {
        plan.clients.are_links = true;
        plan.has_feature(Feature::RequeueLimit)
    });
}

/// `mislead` changes a plan, and returns whether that can show.
fn find_misbelief(name: &str, symptom: &str, mislead: impl Fn(&mut Plan) -> bool) {
    let with_bug = |case: &Case| {
        let mut believed = Plan::of(case);
        mislead(&mut believed)
            .then(|| simulate_with(case, Plan::of(case), &believed, false).violation)?
    };
    assert!(is_found(name, &[symptom], None, with_bug), "{name} goes unnoticed");
}

fn change_queues(plan: &mut Plan, having: Feature, change: impl Fn(&mut Vec<Feature>)) -> bool {
    let has_any = plan.has_feature(having);
    plan.queues
        .iter_mut()
        .filter(|queue| queue.has(having))
        .for_each(|queue| change(&mut queue.features));
    has_any
}

/// Shows that the runs reach the moments in which only a send id prevents a repeat.
#[test]
fn repeat_of_an_mqtt_message_below_feature_level_3_is_found() {
    assert!(is_found("level 2", &["Q1: QoS 2"], None, |case| {
        let mut plan = Plan::of(case);
        plan.operator.raises_level_at = Some(usize::MAX);
        plan.operator.low_level = FeatureLevel::V2;
        plan.clients
            .has_devices
            .then(|| simulate_with(case, plan.clone(), &plan, false).violation)?
    }));
}

#[test]
fn release_that_removes_its_messages_is_found() {
    assert!(is_found("lost release", &["is lost"], Some("Workbench"), |case| {
        let mut plan = Plan::of(case);
        plan.operator.loses_releases = true;
        simulate_with(case, plan.clone(), &plan, false).violation
    }));
}

/// Removes the faults that the simulation finds, each by one of its symptoms.
fn retain_missed(missed: &mut Vec<(Regression, &[&str])>) {
    missed.retain(|&(fault, symptoms)| {
        let plant = |is_on: bool| Regression::plant(is_on.then_some(fault));
        !is_found(&format!("{fault:?}"), symptoms, options_for(fault), |case| {
            can_show_regression(fault, &Plan::of(case)).then(|| violation_with(case, plant))?
        })
    });
}

/// Returns the options of every seed, for the bugs that too few drawn plans show.
fn options_for(fault: Regression) -> Option<&'static str> {
    match fault {
        Regression::ForgetsPositions => Some("Burst,Restart,UnreplicatedQueue"),
        Regression::LaterClockWins => Some("DropsLetters,Expiry,PowerCut,SkewClock"),
        Regression::SnapshotDropsBindings => {
            Some("DirectExchange,FanoutExchange,LoseRaft,QuorumQueue,RaftSnapshots,Redeclare")
        }
        Regression::MajorityCannotElect => Some("Crash,Isolate,LongFaults,MoreNodes,QuorumQueue"),
        Regression::RemembersRefusedKey => {
            Some("DeduplicationExchange,Refuses,Repeat,UnreplicatedQueue")
        }
        _ => None,
    }
}

fn has_fault(plan: &Plan, any_of: &[Fault]) -> bool {
    any_of.iter().any(|fault| plan.faults.mix.has(*fault))
}

fn has_queue(plan: &Plan, holds: impl Fn(&QueuePlan) -> bool) -> bool {
    plan.queues[1..plan.bystander_queue()].iter().any(holds)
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
    let does = |action| plan.clients.actions.has(action);
    let is_calm = plan.faults.mix.0.iter().all(|(fault, _)| fault.is_gentle());
    let moves = is_calm && has_fault(plan, &[Fault::MoveLeader]);
    let resets = is_calm && has_fault(plan, &[Fault::ResetConnection]);
    let replicated = |feature| {
        has_queue(plan, |it| it.has(feature) && it.is_durable() && it.kind != Kind::Unreplicated)
    };
    let redeclares = does(Action::Redeclare) && has_fault(plan, FENCING);
    match fault {
        Regression::SnapshotDropsBindings => {
            redeclares
                && plan.resources.detail.snapshot_lag < 10
                && plan.exchanges.iter().any(|it| it.is_durable)
        }
        Regression::EarlyBindingIsLost => {
            redeclares && plan.exchanges.iter().any(|it| !it.is_durable)
        }
        Regression::MoveCancelsConsumers => moves && replicated(Feature::AutoDelete),
        Regression::MoveSwitchesActiveConsumer => moves && replicated(Feature::SingleActive),
        Regression::FullTargetDropsLetters => plan.resources.limits.own_backlog_bytes < 1 << 20,
        Regression::FullLinkResets => {
            plan.resources.limits.link_bytes < 1 << 20 && plan.clients.body_bytes > 0
        }
        Regression::StalledQueuePinsWindow => {
            plan.resources.limits.commit_window_bytes < 1 << 20
                && has_fault(plan, &[Fault::StrandQueue])
                && has_queue(plan, |it| matches!(it.kind, Kind::MirroredAll | Kind::Unreplicated))
                && has_queue(plan, |it| !it.is_classic())
        }
        Regression::ForgetsPositions => {
            has_fault(plan, CRASHING)
                && has_queue(plan, |it| it.kind == Kind::Unreplicated && it.is_durable())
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
        Regression::LaterClockWins => {
            has_fault(plan, &[Fault::SkewClock]) && plan.has_feature(Feature::Expiry)
        }
        Regression::ForgetsHeldMessages => moves && does(Action::Get),
        Regression::ShortOutageRefuses => has_fault(plan, CRASHING),
        Regression::DelayedMessageRepeats => {
            is_calm && plan.exchanges.iter().any(|it| it.kind == ExchangeKind::Delayed)
        }
        Regression::MovesHaveNoIds => {
            has_fault(plan, CRASHING) && has_queue(plan, |it| it.has(Feature::DropsHead))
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
