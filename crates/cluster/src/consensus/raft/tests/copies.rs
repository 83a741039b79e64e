//! Members that start from a copy of their store, or with a wrong clock. The first host founds the
//! cluster and leads it.

pub(super) mod hosts;
mod lost;

use self::hosts::{Hosts, TIME_MS};
use super::*;
use crate::consensus::encoding::{self, StoredVote};

const ALL: [usize; 3] = [0, 1, 2];

fn assert_all_have(hosts: &Hosts, name: &str) {
    hosts.declare_everywhere("afterwards");
    for at in 0..hosts.all.len() {
        assert!(hosts.has_queue(at, name), "host {at} lacks {name}");
        assert_eq!(hosts.running(at).commands(), hosts.running(0).commands());
    }
}

fn stored_term(hosts: &Hosts, at: usize) -> u64 {
    let bytes = hosts.all[at].store.get(MetaKey::Vote).unwrap().unwrap();
    encoding::read_value::<StoredVote>(&bytes).unwrap().term
}

#[test]
fn restored_leader_does_not_resume_its_term() {
    let mut hosts = Hosts::new(3);
    let (copy, term) = (hosts.copy_store(0), stored_term(&hosts, 0));
    hosts.declare_everywhere("later");
    hosts.stop(&ALL);
    hosts.all[0].store = copy;
    hosts.start(&ALL);
    assert!(stored_term(&hosts, 0) > term);
    assert_all_have(&hosts, "later");
}

#[test]
fn restored_follower_elects_no_node_that_lacks_its_lost_entries() {
    let mut hosts = Hosts::new(3);
    hosts.stop(&[2]);
    let copy = hosts.copy_store(1);
    hosts.declare_everywhere("later");
    hosts.stop(&[0, 1]);
    hosts.all[1].store = copy;
    // The third node has campaigned meanwhile, so it is the first to ask for votes, and wins ties.
    let vote = StoredVote { term: stored_term(&hosts, 0) + 50, node: 3, committed: false };
    hosts.all[2].store.put(MetaKey::Vote, &encoding::value(&vote).unwrap()).unwrap();
    hosts.start(&ALL);
    assert_all_have(&hosts, "later");
}

#[test]
fn node_whose_copy_predates_a_restart_registers_again() {
    let mut hosts = Hosts::new(3);
    let copy = hosts.copy_store(1);
    hosts.stop(&[1]);
    hosts.start(&[1]);
    hosts.declare_everywhere("later");
    hosts.stop(&ALL);
    hosts.all[1].store = copy;
    hosts.start(&ALL);
    assert_all_have(&hosts, "later");
}

#[test]
fn restored_sole_voter_refuses_to_overwrite_its_learner() {
    let mut hosts = Hosts::new(2);
    let copy = hosts.copy_store(0);
    hosts.declare_everywhere("later");
    hosts.stop(&[0]);
    let current = std::mem::replace(&mut hosts.all[0].store, copy);
    for _ in 0..2 {
        hosts.begin(0);
        let refused = hosts.started(0).unwrap_err().to_string();
        assert!(refused.contains("its data directory is an older copy"), "{refused}");
        hosts.stop(&[0]);
    }
    hosts.all[0].store = current;
    hosts.start(&[0]);
    assert_all_have(&hosts, "later");
}

#[test]
fn bare_majority_starts_without_the_third_node() {
    let mut hosts = Hosts::new(3);
    hosts.stop(&ALL);
    hosts.start(&[0, 2]);
    hosts.declare_everywhere("afterwards");
}

/// Starts a clone of a running host, and checks that it names the original and disturbs no node.
fn assert_clone_is_refused(hosts: &mut Hosts, original: usize) {
    let (clone, term) = (hosts.clone_host(original), stored_term(hosts, original));
    hosts.begin(clone);
    let refused = hosts.started(clone).unwrap_err().to_string();
    let place = format!("node {} is at {}", hosts.all[clone].node, hosts.all[original].address);
    assert!(refused.contains(&place), "{refused}");
    assert_eq!(stored_term(hosts, clone), term);
    hosts.stop(&[clone]);
    hosts.declare_everywhere(&format!("after-{clone}"));
}

#[test]
fn clone_of_the_leader_or_of_a_follower_stops() {
    let mut hosts = Hosts::new(3);
    assert_clone_is_refused(&mut hosts, 0);
    assert_clone_is_refused(&mut hosts, 2);
}

#[test]
fn node_that_has_moved_is_accepted_and_its_clone_is_found_through_its_peers() {
    let mut hosts = Hosts::new(3);
    hosts.stop(&[2]);
    let moved = hosts.clone_host(2);
    hosts.start(&[moved]);
    hosts.declare_everywhere("moved");
    assert_clone_is_refused(&mut hosts, moved);
}

#[test]
fn process_stops_when_its_node_registers_elsewhere() {
    let hosts = Hosts::new(3);
    let register = ClusterCommand::Register { node: NodeId(3), store: DataDirId(3), durable: 0 };
    hosts.running(0).decide(register).unwrap();
    let reason = hosts.running(2).failed.recv_timeout(TIMEOUT).unwrap();
    assert!(crate::admission::is_duplicate(&reason), "{reason}");
}

#[test]
fn node_that_starts_with_a_wrong_clock_takes_the_cluster_time() {
    let mut hosts = Hosts::new(3);
    for wrong_ms in [TIME_MS - 120_000, TIME_MS + 45_000, TIME_MS + 120_000] {
        hosts.stop(&[2]);
        hosts.all[2].clock.store(wrong_ms, Ordering::SeqCst);
        hosts.start(&[2]);
        assert!(hosts.all.iter().all(|host| host.clock.load(Ordering::SeqCst) == TIME_MS));
    }
    hosts.stop(&ALL);
    hosts.all[0].clock.store(TIME_MS + 45_000, Ordering::SeqCst);
    hosts.start(&ALL);
    assert!(hosts.all.iter().all(|host| host.clock.load(Ordering::SeqCst) == TIME_MS));
}

#[test]
fn store_names_its_cluster_until_a_standalone_broker_has_opened_it() {
    let hosts = Hosts::new(2);
    let copy = hosts.copy_store(1);
    let addresses: Vec<_> = hosts.all.iter().map(|host| host.address.clone()).collect();
    assert_eq!(stored_member_addresses(&*copy), Ok(addresses));
    drop(open(&copy));
    assert_eq!(stored_member_addresses(&*copy), Ok(Vec::new()));
}
