//! Proposals whose outcome is in doubt, because their leader has lost its followers.

use leveret_model::{BrokerError, Timestamp, TopologyCommand};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::*;
use crate::consensus::raft::messages::{self, RaftRequest, RaftResponse};
use crate::consensus::raft::proposals::Proposals;
use crate::consensus::{Offer, ProposalResult, StateMachine, StateSnapshot, TopologyOutcome};
use crate::metadata::Metadata;
use crate::transport::CallHandler as _;

/// Only takes offers, and reserves their names. The group applies the entries.
struct Reserving(Topology);

impl StateMachine for Reserving {
    fn offer_command(&self, command: &TopologyCommand, _now: Timestamp) -> Offer {
        Offer::Propose(self.0.reserve_names(command))
    }
    fn offer(&self, _: &Command, _: Timestamp) -> Option<TopologyOutcome> {
        unreachable!()
    }
    fn apply(&self, _: &MetadataEntry, _: NodeId, _: Timestamp) -> ApplyResult {
        unreachable!()
    }
    fn snapshot(&self) -> StateSnapshot {
        unreachable!()
    }
    fn restore(&self, _: &StateSnapshot, _: Timestamp) {
        unreachable!()
    }
    fn with_metadata(&self, _: &mut dyn FnMut(&Metadata)) {
        unreachable!()
    }
}

/// A leader that has lost its followers, and that no election replaces by itself.
struct Isolated {
    me: u64,
    group: Group,
    machine: Arc<Reserving>,
    proposals: Arc<Proposals>,
}

impl Isolated {
    async fn new() -> Self {
        let group = Group::new(0).await;
        while !group.propose(&first()).await {
            sleep(Duration::from_millis(50)).await;
        }
        // Any follower can be elected once it has the whole log.
        sleep(Duration::from_secs(1)).await;
        let me = group.raft(1).current_leader().await.unwrap();
        (1..=NODES).for_each(|node| group.raft(node).runtime_config().elect(false));
        group.router.cut.lock().extend((1..=NODES).map(|node| (me, node)));
        let proposals = Arc::new(Proposals::default());
        let leader = LeaderClient { raft: group.raft(me), network: Network(None), me };
        let (running, shared) = (Arc::clone(&proposals), Arc::clone(&group.shared[&me]));
        tokio::task::spawn_local(async move { running.run(&leader, &shared).await.unwrap() });
        let machine = Arc::new(Reserving(Topology::new(TopologyConfig::default())));
        Self { me, group, machine, proposals }
    }

    async fn declare(&self, name: &str) -> ProposalResult {
        let (sender, result) = oneshot::channel();
        let done = Box::new(move |outcome| drop(sender.send(outcome)));
        let machine: Arc<dyn StateMachine> = Arc::clone(&self.machine) as _;
        assert!(self.proposals.propose(&machine, declare(name).into(), None, NOW, done).is_none());
        timeout(Duration::from_secs(16), result).await.expect("the proposal ends").unwrap()
    }

    fn is_reserved(&self, name: &str) -> bool {
        self.machine.0.is_queue_reserved(&"/".into(), &name.into())
    }

    fn heal(&self) {
        self.group.router.cut.lock().clear();
    }

    async fn elect(&self, node: u64) {
        let raft = self.group.raft(node);
        // A campaign fails until the lease of the last leader has expired.
        for _ in 0..20 {
            raft.trigger().elect().await.unwrap();
            sleep(Duration::from_millis(300)).await;
            if raft.metrics().borrow().state.is_leader() {
                return;
            }
        }
        panic!("node {node} is not elected: {}", *raft.metrics().borrow());
    }

    /// Elects another leader, which overwrites the uncommitted entries of this one.
    async fn depose(&self) {
        self.elect(self.me % NODES + 1).await;
        self.heal();
        sleep(Duration::from_secs(5)).await;
    }
}

#[test]
fn name_stays_reserved_from_the_timeout_until_the_late_commit() {
    in_virtual_time(async {
        let mut node = Isolated::new().await;
        for name in ["first", "second"] {
            assert!(matches!(node.declare(name).await, Err(BrokerError::Unsettled(_))));
            sleep(Duration::from_secs(60)).await;
            assert!(node.is_reserved("first") && node.is_reserved(name));
        }
        node.heal();
        sleep(Duration::from_secs(5)).await;
        assert!(!node.is_reserved("first") && !node.is_reserved("second"));
        node.proposals.close();
        let topologies = node.group.settle().await;
        assert!(topologies.iter().all(|it| it.queue("/", "first").is_some()));
    });
}

#[test]
fn later_proposal_ends_the_reservations_before_it_is_answered() {
    in_virtual_time(async {
        let node = Isolated::new().await;
        node.declare("first").await.unwrap_err();
        node.heal();
        node.declare("second").await.unwrap();
        assert!(!node.is_reserved("first"));
    });
}

#[test]
fn name_of_an_overwritten_entry_becomes_free_with_the_next_commit() {
    in_virtual_time(async {
        let mut node = Isolated::new().await;
        node.declare("first").await.unwrap_err();
        node.depose().await;
        // This harness forwards no proposal, so the node commits nothing until it leads again.
        assert!(node.is_reserved("first"));
        node.group.raft(node.me % NODES + 1).runtime_config().heartbeat(false);
        node.elect(node.me).await;
        sleep(Duration::from_secs(5)).await;
        assert!(!node.is_reserved("first"));
        node.proposals.close();
        let topologies = node.group.settle().await;
        assert!(topologies.iter().all(|it| it.queue("/", "first").is_none()));
    });
}

#[test]
fn deposed_leader_denies_only_the_proposals_that_it_has_not_appended() {
    in_virtual_time(async {
        let node = Isolated::new().await;
        let other = node.me % NODES + 1;
        let propose = || {
            let batch_id = node.group.shared[&other].next_batch().0;
            let batch = Batch::collect(batch_id, &mut std::iter::empty(), 0, 0).unwrap();
            let frame = messages::frame(&RaftRequest::Propose(batch.bytes().into())).unwrap();
            let response = node.group.handler(node.me).call(NodeId(other), frame);
            tokio::spawn(async move { messages::read(&response.await.unwrap()).unwrap().unwrap() })
        };
        let appended = propose();
        node.depose().await;
        assert!(matches!(appended.await.unwrap(), RaftResponse::Refused(_)));
        assert!(matches!(propose().await.unwrap(), RaftResponse::NotLeader));
    });
}
