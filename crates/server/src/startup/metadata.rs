//! Opens the metadata store and Raft, which hold vhosts, users, exchanges and queues. They open
//! before the first client connects and close after the last has left.

use super::StartError;
use crate::clock::Clock;
use crate::config::data_files::META;
use crate::config::topology::{initial_commands, topology_config};
use crate::random::random;
use leveret_cluster::ids::Incarnation;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::{MemberConfig, OpenError, OpenedRaft, RaftConsensus, RaftOptions, RaftState};
use leveret_config::Config;
use leveret_engine::Topology;
use leveret_engine::time::Timestamp;
use leveret_store::{MemoryMeta, MetaContent, MetaStore, RocksMeta};
use std::path::Path;
use std::sync::Arc;
use tracing::{error, warn};

/// The exit code after a disk failure: `EX_IOERR` from sysexits.h.
const DISK_FAILED: i32 = 74;

/// The node's Raft instance and its store. Dropping it shuts Raft down.
pub(super) struct RaftHandle {
    pub(super) consensus: Arc<RaftConsensus>,
    pub(super) store: Arc<RocksMeta>,
}

impl Drop for RaftHandle {
    fn drop(&mut self) {
        self.consensus.shutdown();
    }
}

/// The recovered metadata and the running Raft instance.
pub(super) struct OpenedMetadata {
    pub(super) state: RaftState,
    /// The incarnation of this process, if it is a cluster node.
    pub(super) incarnation: Option<Incarnation>,
    pub(super) raft: RaftHandle,
}

/// Opens the metadata store.
pub(super) fn open_store(data_dir: &Path) -> Result<Arc<RocksMeta>, StartError> {
    Ok(Arc::new(RocksMeta::open(&data_dir.join(META))?))
}

/// Starts Raft on `store`. On a cluster node, this blocks until a majority is reachable. A new
/// broker gets the default user and vhost.
pub(super) fn open(
    config: &Config,
    store: Arc<RocksMeta>,
    member: Option<MemberConfig>,
    now: Timestamp,
) -> Result<OpenedMetadata, StartError> {
    let has_lost_log = store.is_marked_lost();
    if has_lost_log && let Some(member) = &member {
        warn!(
            "a repair has emptied this node's metadata; it starts once the other nodes have a \
             leader without it, or all of them run"
        );
        member.transport.declare_log_lost();
    }
    let opening = RaftOptions {
        config: topology_config(config, store.starts()),
        store: Arc::clone(&store) as _,
        first: Vec::new(),
        now,
        member,
        failed: Box::new(exit_on_failure),
    };
    let level_max = FeatureLevel(config.cluster.feature_level_max);
    let opening = opening.with_bootstrap(initial_commands(config, random));
    let opened = opening.and_then(|it| RaftConsensus::open_with_level_max(it, level_max));
    let opened = opened.map_err(|error| match error {
        OpenError::First(reason) => StartError::Defaults(reason),
        other => StartError::Agreement(other),
    })?;
    if has_lost_log {
        store.unmark_lost()?;
    }
    opened.consensus.set_node_timeout(config.cluster.node_timeout);
    let OpenedRaft { state, consensus, incarnation } = opened;
    Ok(OpenedMetadata { state, incarnation, raft: RaftHandle { consensus, store } })
}

/// Replays salvaged metadata in memory, and returns its topology.
pub(crate) fn read_topology(content: &MetaContent) -> Result<Topology, StartError> {
    let store = Arc::new(MemoryMeta::default());
    content.write_to(&*store)?;
    let opening = RaftOptions {
        config: topology_config(&Config::default(), 0),
        store,
        first: Vec::new(),
        now: Clock::start().now(),
        member: None,
        failed: Box::new(drop),
    };
    Ok(RaftConsensus::open(opening).map_err(StartError::Agreement)?.state.topology)
}

/// Exits the process. A failed write is not retried, because the kernel may have dropped the dirty
/// pages.
#[expect(clippy::exit, reason = "no thread may act on state that is not durable")]
fn exit_on_failure(reason: String) {
    if leveret_cluster::admission::is_duplicate(&reason) {
        error!("{reason}; exiting");
        std::process::exit(1);
    }
    error!(
        %reason,
        "cannot write to the metadata store; exiting. No acknowledged change is lost. Check the \
         disk, then restart the broker"
    );
    std::process::exit(DISK_FAILED)
}
