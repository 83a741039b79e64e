//! Members whose Raft store a repair has emptied.

use super::*;
use crate::admission::probation::GRACE_MS;

fn lose_log(hosts: &mut Hosts, at: usize) {
    hosts.all[at].store = Arc::default();
    hosts.all[at].has_lost_log = true;
}

#[test]
fn follower_and_former_leader_get_their_log_from_the_running_cluster() {
    let mut hosts = Hosts::new(3);
    for at in [2, 0] {
        hosts.stop(&[at]);
        lose_log(&mut hosts, at);
        hosts.start(&[at]);
        assert!(hosts.has_queue(at, "formed"));
    }
    assert_all_have(&hosts, "formed");
}

#[test]
fn node_without_its_log_elects_no_node_that_lacks_committed_entries() {
    let mut hosts = Hosts::new(3);
    hosts.stop(&[2]);
    hosts.declare_everywhere("later");
    hosts.stop(&[0, 1]);
    lose_log(&mut hosts, 1);
    let term = stored_term(&hosts, 2);
    hosts.begin(1);
    hosts.begin(2);
    // The stale node asks for votes as soon as this grace is over.
    hosts.run_for(Duration::from_millis(2 * GRACE_MS));
    assert_eq!(stored_term(&hosts, 2), term);
    assert_eq!(hosts.all[1].store.get(MetaKey::Vote).unwrap(), None);
    hosts.begin(0);
    ALL.iter().for_each(|at| hosts.started(*at).unwrap());
    assert_all_have(&hosts, "later");
}

#[test]
fn learner_gets_its_log_from_the_sole_voter() {
    let mut hosts = Hosts::new(2);
    hosts.stop(&[1]);
    lose_log(&mut hosts, 1);
    hosts.start(&[1]);
    assert_all_have(&hosts, "formed");
}

#[test]
fn sole_voter_asks_for_its_learners_store_and_starts_with_it() {
    let mut hosts = Hosts::new(2);
    hosts.stop(&[0]);
    lose_log(&mut hosts, 0);
    hosts.begin(0);
    let refused = hosts.started(0).unwrap_err().to_string();
    assert!(refused.contains("a copy of its `meta`"), "{refused}");
    hosts.stop(&[0, 1]);
    hosts.all[0].store = hosts.copy_store(1);
    hosts.start(&[0, 1]);
    assert_all_have(&hosts, "formed");
}
