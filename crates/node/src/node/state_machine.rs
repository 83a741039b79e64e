//! [`Node`] as Raft's state machine.

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::Metadata;
use leveret_cluster::{
    ApplyResult, DurableState, LogCommand, MetadataEntry, StateMachine, StateSnapshot,
    TopologyOutcome,
};
use leveret_engine::{Command, Timestamp, TopologyCommand};

use super::Node;

impl StateMachine for Node {
    delegate! { applier:
        fn offer_command(command: &TopologyCommand, now: Timestamp) -> Option<TopologyOutcome>;
        fn apply_command(command: &LogCommand, from: NodeId, now: Timestamp) -> ApplyResult;
        fn durable_state() -> DurableState;
        fn install_state(state: &DurableState, now: Timestamp) -> Result<(), String>;
        fn entry_applied(index: u64, now: Timestamp);
        fn with_metadata(read: &mut dyn FnMut(&Metadata));
        fn offer(command: &Command, now: Timestamp) -> Option<TopologyOutcome>;
        fn apply(entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult;
        fn snapshot() -> StateSnapshot;
        fn restore(state: &StateSnapshot, now: Timestamp);
        fn try_restore(state: &StateSnapshot, now: Timestamp) -> Result<(), String>;
    }
}
