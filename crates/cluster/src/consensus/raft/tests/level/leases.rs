//! Leases and voters in clusters of real Raft nodes over loopback.

use super::*;
use crate::consensus::{EntryTimes, LogCommand};
use crate::liveness::LEASE_MS;

/// A state machine whose `apply` blocks while the test holds `gate`.
struct Gated {
    node: Arc<Node>,
    gate: Mutex<()>,
    is_applying: AtomicBool,
}

impl StateMachine for Gated {
    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome> {
        self.node.offer(command, now)
    }
    fn apply(&self, entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult {
        self.is_applying.store(true, Ordering::SeqCst);
        drop(self.gate.lock());
        self.node.apply(entry, from, now)
    }
    fn snapshot(&self) -> StateSnapshot {
        self.node.snapshot()
    }
    fn restore(&self, state: &StateSnapshot, now: Timestamp) {
        self.node.restore(state, now);
    }
    fn with_metadata(&self, read: &mut dyn FnMut(&Metadata)) {
        self.node.with_metadata(read);
    }
}

#[test]
fn leader_grants_leases_while_it_applies_a_long_entry() {
    let cluster = Cluster::new(1, Release::New);
    let running = cluster.running(1);
    let (node, gate, is_applying) = (Arc::clone(&running.node), Mutex::default(), false.into());
    let gated = Arc::new(Gated { node, gate, is_applying });
    running.consensus.shared.attach(Arc::downgrade(&gated) as _);
    let gate = gated.gate.lock();
    let declared = running.propose(declare("q"));
    cluster
        .wait("the apply starts", async || gated.is_applying.load(Ordering::SeqCst).then_some(()));
    let peer = cluster.caller(identity(7, 2, "n2"), VERSION_MAX);
    cluster.wait("a heartbeat is acknowledged", async || {
        let heartbeat = Frame::Heartbeat { number: 1, incarnation: Incarnation(9), durable: 0 };
        let response = peer.call(NodeId(1), heartbeat, Duration::from_millis(LEASE_MS)).await;
        let response = messages::read(&response.ok()?).unwrap();
        matches!(response, Some(RaftResponse::HeartbeatAck { .. })).then_some(())
    });
    drop(gate);
    declared.recv_timeout(TIMEOUT).unwrap().unwrap();
}

#[test]
fn dead_voter_is_replaced_by_a_learner_and_returns_as_a_learner() {
    let mut cluster = Cluster::new(3, Release::New);
    let wait_for_voters = |cluster: &Cluster, on, voters: [u64; 3]| {
        let voters = voters.map(NodeId);
        let status = || cluster.running(on).consensus.status();
        cluster.wait("the voters change", async || (status().voters == voters).then_some(()));
    };
    wait_for_voters(&cluster, 1, [1, 2, 3]);
    cluster.add(Release::New);
    cluster.stop(2);
    // The clock of these nodes stands still, so the test takes the controller's part.
    let (node, first) = (NodeId(2), cluster.running(1));
    let incarnation = first.node.state.lock().metadata.node(node).unwrap().incarnation;
    first.decide(ClusterCommand::Fence { node, incarnation, lease_over: true }).unwrap();
    first.execute(declare("fenced"));
    assert_eq!(first.consensus.status().voters, [1, 2, 3].map(NodeId));
    first.decide(ClusterCommand::Replace { node }).unwrap();
    wait_for_voters(&cluster, 1, [1, 3, 4]);

    cluster.restart(2, Release::New);
    wait_for_voters(&cluster, 2, [1, 3, 4]);
    // Two of the original three voters are gone, and the cluster still commits.
    cluster.stop(2);
    cluster.stop(3);
    cluster.running(1).execute(declare("replaced"));
}

/// A state machine that remembers the times of its latest topology entry.
struct Timed {
    node: Arc<Node>,
    times: Mutex<Option<EntryTimes>>,
}

impl StateMachine for Timed {
    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome> {
        self.node.offer(command, now)
    }
    fn apply(&self, entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult {
        self.node.apply(entry, from, now)
    }
    fn apply_command(&self, command: &LogCommand, from: NodeId, times: EntryTimes) -> ApplyResult {
        let result = self.node.apply_command(command, from, times);
        if matches!(result, ApplyResult::Topology(_)) {
            *self.times.lock() = Some(times);
        }
        result
    }
    fn snapshot(&self) -> StateSnapshot {
        self.node.snapshot()
    }
    fn restore(&self, state: &StateSnapshot, now: Timestamp) {
        self.node.restore(state, now);
    }
    fn with_metadata(&self, read: &mut dyn FnMut(&Metadata)) {
        self.node.with_metadata(read);
    }
}

#[test]
fn member_applies_an_entry_at_its_own_time_and_dates_it_by_the_proposal() {
    let cluster = Cluster::new(1, Release::New);
    let running = cluster.running(1);
    let timed = Arc::new(Timed { node: Arc::clone(&running.node), times: Mutex::default() });
    running.consensus.shared.attach(Arc::downgrade(&timed) as _);
    let earlier = Timestamp(NOW.0 / 2);
    assert!(running.consensus.propose(declare("q"), earlier, Box::new(drop)).is_none());
    let times = cluster.wait("the entry is applied", async || *timed.times.lock());
    assert_eq!((times.proposed_at, times.now), (earlier, NOW));
}
