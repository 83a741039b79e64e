//! Runs openraft's storage test suite against this crate's log and state machine.

use std::sync::Arc;

use leveret_model::TopologyConfig;
use leveret_store::{MemoryMeta, MetaStore};
use openraft::testing::{StoreBuilder, Suite};

use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::machine::RaftMachine;
use crate::consensus::raft::shared::Shared;
use crate::consensus::raft::types::{Config, StorageError};

struct InMemory;

fn both(store: Arc<dyn MetaStore>) -> (LogStore, RaftMachine) {
    let shared = Arc::new(Shared::new(TopologyConfig::default(), 1, 1));
    (
        LogStore::open(Arc::clone(&store), &shared).unwrap(),
        RaftMachine::open(shared, store).unwrap(),
    )
}

impl StoreBuilder<Config, LogStore, RaftMachine> for InMemory {
    async fn build(&self) -> Result<((), LogStore, RaftMachine), StorageError> {
        let (log, machine) = both(Arc::new(MemoryMeta::default()));
        Ok(((), log, machine))
    }
}

#[test]
fn openrafts_suite_passes_in_memory() {
    Suite::test_all(InMemory).unwrap();
}
