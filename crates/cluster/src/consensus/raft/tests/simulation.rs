//! The Raft simulator: whole members, from the peer handshake to heartbeats and leases, under
//! seeded faults in virtual time. Only the sockets, the store and the state machine are replaced.
//!
//! A seed fixes the fault plan. tokio draws its `select!` order from a generator that cannot be
//! seeded, so a failure prints the events of its run.
//!
//! | Module | Job |
//! |---|---|
//! | `process` | one member, on a paused runtime of its own |
//! | `history` | the invariants |
//! | `world` | the hosts, the network and the clients |
//! | `episodes` | faults and operator procedures |
//! | `distance` | tests of slow links and disks |
//! | `firewalls` | tests of running nodes whose connections are refused |
//! | `pauses` | tests of nodes that do not run for a while |

mod distance;
mod episodes;
mod firewalls;
mod history;
mod pauses;
mod process;
mod world;

use self::episodes::{EPISODES, SKEWS_MS};
use self::world::World;
use super::*;
use crate::bugs::Regression;
use rand::RngExt as _;

/// The number of episodes in one run.
const N_EPISODES: usize = 5;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn members_agree_and_recover_under_faults_copies_and_twins() {
    let first = setting("LEVERET_SEED", 0);
    for seed in first..first + setting("LEVERET_SEEDS", 4) {
        let mut world = World::form(seed, if seed % 4 == 3 { 5 } else { 3 });
        for _ in 0..N_EPISODES {
            let (name, episode) = EPISODES[world.random.random_range(0..EPISODES.len())];
            world.note(format!("== {name}"));
            episode(&mut world);
            world.recover();
        }
        eprintln!("seed {seed}: {}", world.summary());
    }
}

#[test]
fn one_wrong_clock_does_not_set_the_time_in_any_start_order() {
    let mut world = World::form(0, 3);
    for skew_ms in SKEWS_MS {
        for wrong in 0..3 {
            world.restart_all(&[0, 1, 2], 4_000, wrong, skew_ms);
            world.recover();
            assert!(world.time_lead_ms.abs() < 1_000, "{skew_ms} ms on host {wrong}");
        }
    }
}

#[test]
#[should_panic(expected = "the cluster time gains")]
fn simulator_notices_if_the_later_of_two_clocks_wins() {
    let mut world = World::form(0, 3);
    Regression::plant(Some(Regression::LaterClockWins));
    world.restart_all(&[0, 1, 2], 4_000, 1, 7_200_000);
    world.recover();
}

#[test]
fn majority_with_a_wrong_clock_serves_and_its_lag_outlasts_the_next_outage() {
    for skew_ms in SKEWS_MS {
        let mut world = World::form(0, 3);
        world.kill(2);
        world.kill(1);
        world.hosts[1].skew_ms = skew_ms;
        world.restart_all(&[0, 1], 4_000, 1, skew_ms);
        world.until("two nodes serve", |world| (0..2).all(|at| world.process(at).has_lease()));
        world.recover();
        assert_eq!(world.time_lead_ms < -2_000, skew_ms < 0);
        world.restart_all(&[2, 1, 0], 0, 0, 0);
        world.recover();
    }
}

#[test]
fn sole_voter_with_a_fast_clock_waits_for_the_other_node() {
    let mut world = World::form(0, 2);
    world.restart_all(&[0, 1], 4_000, 0, 7_200_000);
    world.recover();
}

#[test]
fn cluster_shrinks_to_one_voter_whichever_node_leads() {
    for leavers in [[2, 1], [0, 1], [0, 2]] {
        let mut world = World::form(0, 3);
        for at in leavers {
            world.leave(at);
            world.recover();
        }
    }
}

#[test]
fn removal_of_one_of_two_voters_survives_a_restart_of_both() {
    for (stays, leaves) in [(0, 1), (1, 0)] {
        let mut world = World::form(0, 3);
        world.leave(2);
        world.recover();
        world.forget_running(leaves);
        for at in [stays, leaves] {
            world.kill(at);
        }
        world.hosts[leaves].is_doomed = true;
        world.start(stays);
        world.start(leaves);
        world.until("the forgotten node exits", |world| world.hosts[leaves].process.is_none());
        world.retire(leaves);
        world.recover();
    }
}

#[test]
fn refused_copy_elects_no_node_that_lacks_its_lost_entries() {
    let mut world = World::form(0, 3);
    let [leader, restored, lagging] = world.by_role()[..] else { unreachable!() };
    let copy = world.copy_store(restored);
    world.isolate(lagging);
    world.run_for(3_000);
    world.kill(restored);
    world.hosts[restored].store = copy;
    // The leader refuses the copy, and cannot reach the only other node.
    world.network.heal();
    world.partition(leader, lagging);
    world.start(restored);
    world.run_for(20_000);
    world.network.heal();
    world.catch_up_or_replace(restored);
    world.recover();
}

#[test]
fn refused_copy_gives_a_deposed_leader_no_majority() {
    let mut world = World::form(0, 3);
    let deposed = world.by_role()[0];
    let copies: Vec<_> = (0..3).map(|at| world.copy_store(at)).collect();
    world.isolate(deposed);
    world.run_for(10_000);
    let others: Vec<_> = world.by_role().into_iter().filter(|at| *at != deposed).collect();
    let (leader, restored) = (others[0], others[1]);
    world.kill(restored);
    world.hosts[restored].store = Arc::clone(&copies[restored]);
    world.network.heal();
    world.partition(leader, deposed);
    world.start(restored);
    world.run_for(15_000);
    world.network.heal();
    world.catch_up_or_replace(restored);
    world.recover();
}

#[test]
fn old_machine_of_a_moved_node_finds_its_twin_and_stops() {
    World::form(0, 3).move_node();
}

#[test]
fn change_that_a_minority_with_the_leader_has_refused_is_never_applied() {
    let mut world = World::form(0, 5);
    let hosts = world.by_role();
    let (minority, others) = hosts.split_at(2);
    others.iter().for_each(|at| world.kill(*at));
    world.run_for(40_000);
    let names = Vec::from_iter(minority.iter().map(|at| world.propose_while(*at, None)));
    world.run_for(40_000);
    world.recover();
    let node = &world.serving(hosts[0]).unwrap().machine.node;
    assert!(node.with(|it| names.iter().all(|name| it.exchange("/", name).is_none())));
}
