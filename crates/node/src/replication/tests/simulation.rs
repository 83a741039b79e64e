//! The simulation: whole nodes on one thread, in virtual time, determined by one seed.
//!
//! The seed draws which clients, queues, operations and faults take part. After the faults, a
//! majority must make progress; then all nodes are healed and must converge. A violation is a panic
//! that names an invariant of `docs/internals/testing.md`.
//!
//! | Modules | Job |
//! |---|---|
//! | `case`, `plan` | what a seed selects |
//! | `search`, `known`, `coverage` | running and shrinking cases, known faults, states to reach |
//! | `run`, `scene`, `recovery` | the phases of a run |
//! | `actions`, `user`, `requests`, `numbers`, `wire` | the clients |
//! | `devices` | the MQTT clients, with their checks |
//! | `changes`, `workbench`, `runbook`, `disks` | the operator |
//! | `faults`, `damage`, `forwarding` | the faults, and the queues that only pass messages on |
//! | `ledger`, `routes`, `streams` | checks of what clients observe |
//! | `progress`, `preview` | checks that need clients or an operation of their own |
//! | `watch`, `rest` | checks inside the nodes: after each event, and at rest |
//! | `planted` | the bugs that the simulation must find |
//!
//! `cargo xtask search` runs [`every_invariant_holds_whatever_fails`] with other seeds or a case.

mod actions;
mod case;
mod changes;
mod coverage;
mod damage;
mod devices;
mod disks;
mod faults;
mod forwarding;
mod known;
mod ledger;
mod numbers;
mod plan;
mod planted;
mod preview;
mod progress;
mod recovery;
mod requests;
mod rest;
mod routes;
mod run;
mod runbook;
mod scene;
mod search;
mod streams;
mod user;
mod watch;
mod wire;
mod workbench;

use std::collections::BTreeSet;

use self::case::Case;
use self::coverage::PINNED;
use self::known::KNOWN_FAULTS;
use self::plan::Plan;
use self::run::Run;
use self::scene::Scene;
use self::search::{find_faults, find_state, simulate};

/// The number of seeds that every test run has, from 0 on.
const FIXED_SEEDS: u64 = 800;

/// Adds a line to the trace of a scene, if it has one.
macro_rules! trace {
    ($scene:expr, $($text:tt)*) => {
        if $scene.world.traces {
            let line = format!($($text)*);
            $scene.world.note(line);
        }
    };
}
use trace;

/// Runs the fixed seeds, or what `cargo xtask search` asks for: the case `LEVERET_CASE`, or the
/// seeds of `LEVERET_SEED` and `LEVERET_SEEDS`, with the options `LEVERET_OPTIONS` and until one
/// reaches the state `LEVERET_STATE`.
#[test]
fn every_invariant_holds_whatever_fails() {
    let variable = |name| std::env::var(name).ok();
    if let Some(case) = variable("LEVERET_CASE") {
        let report = simulate(&parse_case(&case), true);
        eprintln!("{}", report.trace);
        return assert_eq!(report.violation, None);
    }
    let seeds = crate::testing::seeds(FIXED_SEEDS);
    let options = variable("LEVERET_OPTIONS").and_then(|it| parse_case(&format!("0:{it}")).options);
    let cases = seeds.clone().map(|seed| Case { options: options.clone(), ..Case::of(seed) });
    if let Some(state) = variable("LEVERET_STATE") {
        return find_state(&state, cases);
    }
    let tally = find_faults(cases);
    eprintln!("{tally:#?}");
    assert!(tally.new_faults.is_empty(), "new faults: {:#?}", tally.new_faults);
    if seeds == (0..FIXED_SEEDS) && options.is_none() {
        assert!(tally.n_confirmed > 40 * FIXED_SEEDS, "the runs exercise too little");
        let mut missed = coverage::all_states();
        missed.retain(|state| !tally.n_seeds.contains_key(state));
        missed.retain(|state| PINNED.iter().all(|(pinned, _)| pinned != state));
        assert!(missed.is_empty(), "no seed reaches {missed:?}; see `coverage.rs`");
    }
}

/// Parses a case that a person has typed.
fn parse_case(text: &str) -> Case {
    let case: Case = text.parse().unwrap();
    let all = BTreeSet::from_iter((0..FIXED_SEEDS).flat_map(|it| Plan::of(&Case::of(it)).options));
    for option in case.options.iter().flatten() {
        assert!(all.contains(option), "`{option}` is none of the options {all:?}");
    }
    case
}

#[test]
fn invariants_hold_in_rare_states() {
    for (state, case) in PINNED {
        let report = simulate(&case.parse().unwrap(), false);
        assert_eq!(report.violation, None, "{case}");
        assert!(
            report.reached.contains(*state),
            "{case} no longer reaches its state; run `cargo xtask search --state {state}`"
        );
    }
}

#[test]
fn sweep_of_producers_makes_no_publish_count_twice_at_a_deletion() {
    let case = "1798789343381:Bodies,Delete,Devices,ExclusiveQueue,FanoutExchange,NarrowLinks,Paging,\
                SlowDisk,SlowLink,SmallLimits,SmallWindow:2,4,5,6,8,9,11,21,23,24,26,40,43,45";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn group_gets_marked_repeats_after_the_only_node_was_fenced() {
    let case = "1798820001490:DirectExchange,MirroredAllQueue,OneNode,Pause,Requeue,StreamGroups,\
                StreamQueue:4,9,10,11,12,13,21,22,23,24,27";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn group_gets_marked_repeats_after_a_reset_has_lost_a_requeue() {
    for seed in [1636, 2082, 2424, 3481] {
        let case = format!("{seed}:Requeue,ResetConnection,StreamGroups,StreamQueue");
        assert_eq!(simulate(&case.parse().unwrap(), false).violation, None, "{case}");
    }
}

#[test]
fn group_gets_marked_repeats_after_its_first_offset_was_lost() {
    let case = "1798997845247:Amqp10,MoveLeader,Requeue,StreamGroups,StreamQueue:0,1,3,5,6,7,8,9";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn new_group_of_an_isolated_leader_gets_marked_repeats() {
    assert_eq!(simulate(&Case::of(1_799_079_168_898), false).violation, None);
}

#[test]
fn stalled_huge_messages_do_not_hold_up_one_for_a_healthy_queue() {
    assert_eq!(simulate(&Case::of(1_799_079_146_325), false).violation, None);
}

#[test]
fn restarted_node_waits_for_a_peer_that_returns_as_the_last_other_is_fenced() {
    assert_eq!(simulate(&Case::of(1_799_079_171_559), false).violation, None);
}

#[test]
fn mqtt_subscriber_of_a_fenced_node_gets_no_second_copy_of_a_completed_message() {
    assert_eq!(simulate(&Case::of(1_799_120_762_121), false).violation, None);
}

#[test]
fn mqtt_successor_waits_for_the_messages_that_a_paused_node_claims_late() {
    assert_eq!(simulate(&Case::of(1_799_122_636_126), false).violation, None);
}

#[test]
fn transient_letter_arrives_once_although_its_queue_becomes_a_quorum_queue() {
    assert_eq!(simulate(&Case::of(1_799_123_645_417), false).violation, None);
}

#[test]
fn cancelled_member_keeps_its_turn_when_its_node_stops_leading() {
    for case in [
        "1798997845443:Amqp10,Cancel,MoveLeader,StreamGroups,StreamQueue:9,18,24,26,46,56,92",
        "1798997845490:Cancel,MoveLeader,StreamGroups,StreamQueue:3,7,11,19,34,43,49,50",
    ] {
        assert_eq!(simulate(&case.parse().unwrap(), false).violation, None, "{case}");
    }
}

#[test]
fn removal_sent_with_the_login_is_refused_once_it_is_late() {
    let mut case = Case::of(1_798_831_000_938);
    let mut options = Plan::of(&case).options;
    options.remove("ShortTurns");
    case.options = Some(options);
    assert_eq!(simulate(&case, false).violation, None);
}

#[test]
fn deletion_counts_unsent_and_resent_publishes_once() {
    let unsent = "1798830006709:Bodies,Chained,ChangePolicy,Delete,DirectExchange,Expiry,\
                  FanoutExchange,MirroredChangingQueue,MirroredTwoQueue,Retry,SlowDisk,\
                  SmallBudget,SmallLimits:14,15,16,20,21,22,23,24,25,26,27,28,30,129";
    let tally = find_faults([unsent.parse().unwrap(), Case::of(1_798_831_000_406)].into_iter());
    assert!(tally.new_faults.is_empty(), "{:?}", tally.new_faults);
}

#[test]
fn resend_that_reaches_an_expired_queue_is_not_counted_again() {
    let case = "1798976002487:DeduplicationExchange,ExclusiveQueue,ExpiresUnused,GiveUp,\
                MirroredChangingQueue,PartialPartition,StallConnection:7,8,11,12,16,30";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn leader_that_misses_its_move_and_the_deletion_may_count_the_messages_too() {
    let case = "1798972020322:DeduplicationExchange,Delete,ExclusiveQueue,MirroredTwoQueue,Purge,\
                QuorumQueue,RaftSnapshots,Shutdown:1,5,6";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn reads_of_an_unavailable_stream_leave_room_for_other_queues() {
    assert_eq!(simulate(&Case::of(1_798_832_000_830), false).violation, None);
}

#[test]
fn log_of_a_queue_without_a_leader_leaves_room_for_other_queues() {
    let case = "1798911001228:Bodies,ChangeMembers,DeduplicationExchange,Isolate,Linger,\
                MessageTtls,MirroredAllQueue,MoreNodes,QuorumQueue,ReplaceNode,SmallBudget,\
                SmallLimits,SmallWindow,Transactions,WipeDisk,Witness:\
                10,14,18,19,21,24,26,31,32,35,40,58,69,102,105,126,128";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn publishes_to_an_unavailable_queue_leave_room_for_other_queues() {
    let case = "1798965001740:Bodies,BoundedByPolicy,ChangePolicy,Crash,Delete,Get,GiveUp,\
                LoseRaft,MirroredChangingQueue,MoreNodes,NoAck,PageOut,Paging,Priorities,\
                RaftSnapshots,RejectAll,Requeue,SlowDisk,SmallBudget,SmallLimits,SmallWindow,\
                StallConnection,UnreplicatedQueue:0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,\
                19,20,21,22,23,24,25,26,27,28,29,31,32,33,34,35,36,37,38,40,41,42,43,44,46,47,48,\
                49,50,51,52,53,54,56,57,58,59,60,61,62,63,64,65,66,69,70,71,72,73,74,75,76,77,79,\
                83,88,102,145";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn follower_that_takes_over_large_messages_stays_within_its_peak() {
    let case = "1798972004125:Burst,ChangePolicy,Deduplicates,DeduplicationExchange,Delete,\
                ExclusiveQueue,FanoutExchange,Get,LargeMessages,MirroredAllQueue,MoveLeader,\
                PageOut,Paging,RejectAll,ResetConnection,Retry,SlowDisk,SmallBudget,SmallLimits,\
                Transactions,Witness:0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,24,25,26,27,29,30,32,33,\
                34,35,36,37,38,39,40,41,42,44,45,46,47,48,49,50,51,52,53,54,55,56,57,58,59,60,61,\
                62,63,64,65,66,67,68,69,70,71,72,73,74,75,76,77,78,79,80,81,82,83,84,85,86,87,88,\
                89,91,92,93,94,95,96,97,102,109,121";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn stomp_frames_behind_a_large_one_survive_an_alarm() {
    let case = "1798921000691:Alarm,Burst,DirectExchange,LargeMessages,SmallBudget,Stomp,\
                StreamQueue,TransientMessages:0,5,6";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn repair_of_many_large_chunks_stays_within_the_budget() {
    let case = "1799163651936:Bodies,Burst,CorruptFollower,DirectExchange,DropsHead,\
                ExclusiveQueue,FanoutExchange,LargeMessages,MirroredDeadLetters,MoreNodes,Paging,\
                QuorumQueue,ServiceBus,SmallBudget,SmallWindow,StreamQueue,Unbind:4,9,12";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn unread_output_leaves_an_exhausted_budget_to_a_bystander() {
    let case = "1799165802377:Bodies,SmallBudget,StalledReaders,TimesOut,Witness,Workers:7,9,22,\
                24,31,34,74,93";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn worker_is_served_by_a_node_that_is_fenced_after_the_healing() {
    let case = "1798941000749:Alarm,Amqp10,Bodies,Burst,ChangePolicy,CorruptFollower,\
                DeduplicationExchange,Delete,ExclusiveQueue,Leave,MessageTtls,OneWayPartition,\
                PauseNodes,Redeclare,Reject,ReplaceNode,ResetConnection,Shutdown,SkewClock,\
                SlowNetwork,SmallLimits,Stomp,TimesOut,UnreplicatedDeadLetters:0,1,2,3,4,5,6,7,8,\
                9,10,11,12,13,14,15,16,18,19,20,21,22,23,24,25,26,27,28,30,31,32,33,34,35,36,38,\
                39,40,42,43,44,45,46,47,48,49,50,53,54,55,56,57,58,59,60,61,63,64,65,66,67,68,69,\
                70,71,72,74,75,77,80";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn commits_to_a_fan_out_stay_within_the_memory() {
    for case in [
        "1798830004458:Bodies,Burst,DamageChunks,FanoutExchange,LargeMessages,Purge,SlowDisk,\
         SmallBudget,SmallWindow,Transactions:34,62,66",
        "1798831000745:Burst,Delete,FanoutExchange,Get,LargeMessages,Paging,RedeclareExchange,\
         SmallBudget,Transactions:5,64,76,80,85,87,90",
    ] {
        assert_eq!(simulate(&case.parse().unwrap(), false).violation, None, "{case}");
    }
}

#[test]
fn repair_finds_a_copy_that_moves_beside_a_slow_link() {
    assert_eq!(simulate(&"1799032409193".parse().unwrap(), false).violation, None);
}

#[test]
fn stream_that_is_declared_again_at_the_end_is_read() {
    assert_eq!(simulate(&"1799028782105".parse().unwrap(), false).violation, None);
}

#[test]
fn last_letters_of_a_deleted_queue_are_read_at_the_end() {
    assert_eq!(simulate(&"1799041651184".parse().unwrap(), false).violation, None);
}

#[test]
fn consumer_that_ends_at_a_late_fence_leaves_the_returned_queue() {
    let case = "1799038318877:Amqp10,DelayedExchange,DirectExchange,Isolate,LoseRaft,\
                MirroredChangingQueue,MirroredDeadLetters,MoreNodes,MoveLeader,NonDurable,\
                SkewClock,Stomp,UnreplicatedQueue:16,19,21,27,28,31,34,35,36,37,48";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn damage_to_an_incoming_snapshot_is_repaired_by_the_next_scrub() {
    let case = "1799040307084:Alarm,Bodies,ChangeMembers,CorruptFollower,DeduplicationExchange,\
                ExclusiveQueue,MoreNodes,Paging,QuorumQueue,RollBackDisk,SkewClock,SlowDisk,\
                SmallBudget,SmallLimits,Stomp,StreamQueue,UnreplicatedQueue:2,3,5,7,8,17,19,27,\
                31,32,34,35,46,49,53,59,65,69,75,84,85,105,119";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn restarted_majority_awaits_the_queues_behind_a_black_hole() {
    let case = "1799054406830:BlackHole,NonDurable,RollingRestart,Stomp,UnreplicatedQueue:12,41,\
                56,63,95";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn black_hole_extends_to_the_second_replacement_node() {
    let case = "1798832001774:BlackHole,DeduplicationExchange,OneWayPartition,PowerCut,\
                ReplaceNode:18,53,54,62,92,98,108,138";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn leader_move_dead_letters_a_refused_publish_once() {
    let case = "302620:Bodies,ChangePolicy,DeadLettersRefused,DirectExchange,ExclusiveQueue,\
                MirroredChangingQueue,MoreNodes,NamesNodes,Refuses,SmallLimits:6,12,17,19,25";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn huge_letter_waits_for_another_huge_message() {
    let case = "1798941003224:Bodies,DeduplicationExchange,ExclusiveQueue,FanoutExchange,\
                ForwardedExchange,GiveUp,LargeMessages,MirroredTwoQueue,Paging,QuorumQueue,\
                SlowLink,SmallBudget,SmallWindow:6,11,12,19,20,21,22,24,26,30,32";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn huge_messages_that_wait_as_the_level_rises_take_turns() {
    let case = "1798942003787:Amqp10,Bodies,FromLevel3,LargeMessages,LevelRise,\
                MirroredChangingQueue,MoreNodes,PageOut,Paging,SlowNetwork,SmallBudget,\
                SmallWindow:0,1,2,3,6,7,9,10,11,12,13,14,15,16,20,24,25";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn delivery_whose_ack_is_lost_with_its_connection_counts_as_failed() {
    let case = "1798951004158:DeliveryLimit,DirectExchange,DropsLetters,ExclusiveQueue,\
                ForwardedExchange,Leave,ResetConnection,SlowDisk,SmallLimits:\
                35,36,37,39,40,41,51,73,104,112,135";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn next_huge_message_waits_while_another_node_forwards_one() {
    let case = "1798951009586:Bodies,FanoutExchange,ForwardedExchange,LargeMessages,\
                MirroredChangingQueue,Paging,Requeue,SmallBudget,SmallWindow:1,3,4,6,9,13,14,27";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn huge_letter_and_the_rest_of_its_fan_out_get_credit_in_turn() {
    let case = "1798968001730:Burst,DeadLettersRefused,DirectExchange,ExclusiveQueue,\
                FanoutExchange,LargeMessages,MirroredAllQueue,MirroredChangingQueue,Paging,Refuses,\
                ServiceBus,SmallBudget,SmallWindow,Stream,StreamQueue,UnreplicatedQueue:29,65";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn declares_after_a_failover_send_no_publishes_without_credit() {
    let case = "1798964000355:Alarm,Bodies,GiveUp,LargeMessages,MirroredAllQueue,OneWayPartition,\
                Paging,Pause,RejectAll,SkewClock,SlowFsyncs,SmallBudget,SmallWindow:\
                1,2,3,23,24,25,26,28,29,30,32,34,113,116,121,122";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn late_ack_of_a_restarted_snapshot_loses_no_chunk() {
    assert_eq!(simulate(&Case::of(1_798_942_002_763), false).violation, None);
}

#[test]
fn repeat_of_a_moved_message_is_drained_although_an_exchange_is_gone() {
    let case = "1798961001155:Amqp10,Bodies,ChangeMembers,Deduplicates,DeduplicationExchange,\
                MirroredTwoQueue,MoveLeader,PageOut,QuorumQueue,Refuses,SlowDisk,SmallLimits,\
                SmallWindow,Unbind,UnreplicatedDeadLetters,Workbench:1,10,11,13,21,23,34,35,36,\
                37,38,42,52,57,62,65,67,71,94,101,103,104,105,109,112,125,126,127,130,131,133";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn qos_2_message_arrives_once_although_a_follower_and_then_its_leader_crash() {
    let case = "1798965005036:AutoDelete,Cancel,Chained,Crash,Devices,ExclusiveQueue,Expiry,\
                FanoutExchange,Linger,MessageTtls,MirroredAllQueue,MirroredDeadLetters,\
                MirroredTwoQueue,MoreNodes,MoveLeader,Requeue,ResetConnection,Restart,ShortTurns,\
                SmallLimits,SmallWindow,TransientMessages:0,1,2,3,4,5,6,7,9,12,13,14,15,16,17,18,\
                19,20,21,22,23,24,25,26,28,29,30,31,34,35,58,60";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn qos_2_messages_arrive_although_an_abandoned_connection_opens_late() {
    let case = "1798972009085:ChangeMembers,CorruptFollower,Deduplicates,Delete,Devices,\
                DirectExchange,ExclusiveQueue,Get,GiveUp,Linger,MirroredChangingQueue,\
                MirroredTwoQueue,MoreNodes,NonDurable,OneWayPartition,PowerCut,RaftSnapshots,\
                RedeclareExchange,RejectAll,Repeat,ReplaceNode,Requeue,Roam,ServiceBus,\
                SlowNetwork,SmallLimits,StallConnection,StreamQueue,SyncsInBatches,Transactions,\
                UnreplicatedDeadLetters,WipeDisk,Workers:0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,\
                17,18,19,20,21,22,23,24,25,26,27,28,29,30,31,32,33,34,35,36,37,38,39,40,41,42,43,\
                44,45,46,47,49,50,51,52,53,54,55,56,57,58,59,60,61,62,63,64,65,66,67,68,69,70,71,\
                72,73,74,75,76,77,78,79,80,81,82,83,84,85,86,87,88,89,90,91,92,93,94,95,96,97,98,\
                99,100,101,102,111,112,113";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn repeat_of_a_confirmed_message_may_be_nacked_after_a_long_outage() {
    let case = "1798965006500:Deduplicates,Linger,LongFaults,MirroredChangingQueue,\
                PartialPartition,Repeat:4,8,9,36,37";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn stream_readers_with_the_same_offsets_from_different_leaders_leave_no_memory() {
    let case = "1798966002373:Amqp10,Bodies,ExclusiveQueue,FanoutExchange,MoveLeader,Paging,\
                ServiceBus,SmallLimits,Stomp,Stream,StreamQueue:15,34,49,68,69,70,103,131,133";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn slow_change_of_a_queue_does_not_undo_its_renewal() {
    let case = "1798965007676:Chained,ChangeQueue,CorruptFollower,DirectExchange,ExclusiveQueue,\
                ExpiresUnused,ForwardedExchange,MirroredAllQueue,MoveLeader,RollingRestart,\
                SkewClock,SlowLink:2,10,17,19,21,24,26,32,37,40,41,42,47,52,59,67,70";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn publisher_of_duplicates_resumes_after_two_page_outs() {
    let case = "1798965002162:Bodies,Burst,ChangeQueue,ChangeTypes,Deduplicates,ExclusiveQueue,\
                FanoutExchange,ForwardedExchange,MirroredAllQueue,MirroredChangingQueue,OneNode,\
                PageOut,Priorities:41,43,49,51,52,53,72,112";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn declare_waits_for_a_node_whose_lease_is_on_its_way() {
    let case = "1798968001079:ChangeMembers,ChangePolicy,DeduplicationExchange,Delete,DistantNode,\
                ExclusiveQueue,Isolate,LoseRaft,MessageTtls,MoreNodes,MoveLeader,OneWayPartition,\
                Pause,Purge,RaftSnapshots,Repeat,ReplaceNode,Requeue,ResetConnection,Restart,\
                Shutdown,SkewClock,SmallWindow,StrandQueue,WipeDisk,Witness:0,1,2,3,4,5,6,7,8,9,\
                10,11,12,13,14,15,16,17,18,19,20,21,23,26,27,28,29,30,31,33,34,35,36,37,38,39,40,\
                42,43,44,45,46,47,48,49,52,53,54,55,56,57,58,59,60,61,62,63,64,65,67,68,69,70,71,\
                73,74,75,76,77,79,80,81,82,83,84,85,86,87,88,89,90,91,92,93,96,98,99";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn consumer_resumes_behind_a_conditional_delete() {
    let case = "1798968003299:Delete,DirectExchange,FanoutExchange,MirroredTwoQueue,MoveLeader,\
                PageOut,Purge,RejectAll:9,10,11,98,100,107,116,120,127,128,129,133,138,139,142,144";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn retry_without_x_death_passes_a_chain_below_level_4() {
    let case = "1798968006083:Chained,Devices,ExclusiveQueue,Expiry,FanoutExchange,\
                ForwardedExchange,FromLevel3,LevelRise,MirroredChangingQueue,Numbered,QuorumQueue,\
                Retry,ShortTurns,SmallLimits,Stream,StreamQueue,Unbind,UnreplicatedQueue:\
                0,1,2,3,5,7,11,15,16,18,37";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn message_that_is_unacked_at_a_change_of_type_stays_first_in_its_group() {
    let case = "1798969000926:ChangeQueue,ChangeTypes,DeduplicationExchange,DirectExchange,\
                ExclusiveQueue,MessageGroups,MirroredAllQueue,MirroredChangingQueue,\
                UnreplicatedQueue,Workers:9,10,20,43,47,48";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn repeat_that_its_consumer_defers_is_drained() {
    let case = "1798972018113:Burst,Deduplicates,DeduplicationExchange,DirectExchange,\
                FanoutExchange,MirroredAllQueue,Numbered,QuorumQueue,Refuses,Stomp:\
                12,16,24,29,45,48,55";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn stream_with_only_unconfirmed_messages_is_read_to_its_end() {
    let case = "1798975023381:Amqp10,Crash,Deduplicates,Delete,MirroredAllQueue,\
                MirroredChangingQueue,References,SmallLimits,Stream,StreamQueue,Witness:\
                6,7,9,10,25,26,27,62";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn node_is_started_again_if_a_late_fence_leaves_it_the_last_replica() {
    assert_eq!(simulate(&Case::of(1_798_975_008_271), false).violation, None);
}

#[test]
fn message_that_a_crash_took_with_its_queue_is_not_missed_in_the_next() {
    let case = "1798965114963:AutoDelete,FanoutExchange,NonDurable,OneNode,PowerCut,Preview,\
                UnreplicatedQueue:6,9,89,90,95,104,120";
    assert_eq!(simulate(&case.parse().unwrap(), false).violation, None);
}

#[test]
fn late_dead_letters_are_not_taken_for_copies_to_a_small_disk() {
    assert_eq!(simulate(&Case::of(1_798_973_033_518), false).violation, None);
}

#[test]
fn each_known_fault_still_shows_in_its_case() {
    for known in KNOWN_FAULTS {
        let case = known.case.parse().unwrap();
        let report = simulate(&case, false);
        assert!(
            known.explains(&report, &Plan::of(&case).options),
            "{case} no longer shows its fault: {} Remove its entry, and give it a new case if \
             `cargo xtask search` then finds it. The violation is now {:?}.",
            known.fault,
            report.violation
        );
    }
}

#[test]
fn same_case_reproduces_the_run_byte_for_byte() {
    for seed in 0..20 {
        let drawn = Case::of(seed);
        let spelt_out = Case { options: Some(Plan::of(&drawn).options), ..Case::of(seed) };
        let [first, second] = [drawn, spelt_out].map(|case| simulate(&case, true));
        for (line, repeated) in first.trace.lines().zip(second.trace.lines()) {
            assert_eq!(line, repeated, "seed {seed}");
        }
        assert!(first == second, "seed {seed} has other frames or records");
    }
    assert!(simulate(&Case::of(0), true) != simulate(&Case::of(1), true));
}

#[test]
fn huge_messages_and_stalled_consumers_stay_within_the_memory() {
    for case in [
        "1798920002918",
        "1798971897770:BlackHole,Bodies,Burst,ChangeQueue,ChangeTypes,Delete,DirectExchange,\
         DropsHead,QuorumQueue,Reject,Restart,SmallBudget,TransientMessages,UnreplicatedQueue,\
         Witness:40,45,46,47,50,98,108,111,112",
        "1798921000642:Bodies,DelayedExchange,ExclusiveQueue,Expiry,FanoutExchange,LargeMessages,\
         MirroredChangingQueue,MirroredTwoQueue,NonDurable,Paging,QuorumQueue,Redeclare,\
         SmallBudget,SmallLimits,Stomp:0,1,2,5,7,8,10,17,20,31,38,40,41",
        "1798921002009:Bodies,Burst,GiveUp,MirroredDeadLetters,MirroredTwoQueue,MoreNodes,NoAck,\
         NonDurable,Paging,Retry,ServiceBus,SkewClock,SmallBudget,StallConnection,\
         Stomp:0,1,2,4,5,8,12,13,15,16,17",
    ] {
        assert_eq!(simulate(&case.parse().unwrap(), false).violation, None, "{case}");
    }
}
