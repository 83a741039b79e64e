//! Every cluster command of the Raft log, and every variant in the nodes and queue assignments of a
//! Raft snapshot.

use leveret_model::QueueId;

use super::V0_1;
use crate::ids::{ConfigVersion, DataDirId, Epoch, Incarnation, NodeId, ReplicaId};
use crate::metadata::{
    ClusterCommand, HaMode, Handover, IsrChange, LeaderLocator, LeaderRef, NodeInfo, NodeRole,
    NodeState, Placement, PromotionPolicy, QueueAssignment, ReplicaAssignment, ReplicaRole,
    SyncMode,
};

pub(super) fn isr_change() -> IsrChange {
    IsrChange {
        queue: QueueId(300),
        leader: NodeId(2),
        incarnation: Incarnation(3),
        epoch: Epoch(4),
        cfg: ConfigVersion(5),
        node: NodeId(6),
        in_sync: true,
        node_incarnation: Incarnation(7),
        rid: ReplicaId(8),
    }
}

#[test]
fn cluster_commands_keep_their_released_bytes() {
    use ClusterCommand as C;
    let (node, incarnation, queue) = (NodeId(2), Incarnation(3), QueueId(300));
    let add = |role| C::AddNode { name: "n".into(), addresses: vec!["h:1".into()], role };
    let all = [
        add(NodeRole::Data),
        add(NodeRole::Witness),
        C::Register { node, store: DataDirId(1 << 100), durable: 9 },
        C::NoteDurable { node, incarnation, durable: 10 },
        C::Fence { node, incarnation, lease_over: true },
        C::Unfence { node, incarnation },
        C::Drain { node },
        C::Replace { node },
        C::Forget { node },
        C::Alter(isr_change()),
        C::Transfer { queue, to: node, epoch: Epoch(4), stopped: true },
        C::SetSync { queue, mode: SyncMode::Copy },
        C::SetSync { queue, mode: SyncMode::Natural },
        C::AddReplica { queue, node },
        C::DropReplica { queue, node },
        C::PromoteStale { queue, node },
        C::NoteLog { node, last: 1 << 33 },
        C::Damaged { queue, node, rid: ReplicaId(8) },
    ];
    V0_1.check_embedded("cluster-commands", &all);
}

#[test]
fn node_records_keep_their_released_bytes() {
    let assignment = |state| NodeInfo {
        name: "n".into(),
        addresses: vec!["h:1".into()],
        role: NodeRole::Witness,
        store: Some(DataDirId(1 << 100)),
        incarnation: Incarnation(4),
        state,
        durable: 5,
        replaced: true,
        n_replicas: 6,
        n_leaders: 7,
    };
    let states = [NodeState::Fenced, NodeState::Up, NodeState::Draining, NodeState::Stopped];
    V0_1.check_embedded("node-records", &states.map(assignment));
}

#[test]
fn queue_records_keep_their_released_bytes() {
    let replica =
        |role| ReplicaAssignment { node: NodeId(2), rid: ReplicaId(3), role, member: true };
    let learners = [SyncMode::Copy, SyncMode::Natural].map(ReplicaRole::Learner);
    let assignment = |(mode, handover, locator)| QueueAssignment {
        epoch: Epoch(4),
        leader: Some(LeaderRef { node: NodeId(2), incarnation: Incarnation(5) }),
        cfg: ConfigVersion(6),
        replicas: [ReplicaRole::InSync, learners[0], learners[1]].map(replica).into(),
        min_in_sync: 7,
        lineage: 8,
        handover,
        placement: Placement {
            mode,
            sync: SyncMode::Natural,
            on_failure: PromotionPolicy::WhenSynced,
            on_shutdown: PromotionPolicy::Always,
            locator,
            quorum: true,
        },
    };
    let variants = [
        (HaMode::One, Handover::Settled, LeaderLocator::ClientLocal),
        (HaMode::All, Handover::LeaseMayRun, LeaderLocator::Balanced),
        (HaMode::Exactly(2), Handover::EarlierMayRun, LeaderLocator::ClientLocal),
        (HaMode::Nodes(vec!["n".into()]), Handover::Settled, LeaderLocator::Balanced),
        (HaMode::AtFirst(3), Handover::Settled, LeaderLocator::ClientLocal),
    ];
    V0_1.check_embedded("queue-records", &variants.map(assignment));
}
