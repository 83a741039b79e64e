//! The recovery phase of startup: finds the cluster, opens both stores and rebuilds the node.

use super::metadata::{self, OpenedMetadata, RaftHandle};
use super::settings::{connection_config, limit, login_failures_max};
use super::{StartError, messages, timers};
use crate::clock::{Clock, thread_time};
use crate::cluster::membership::backup;
use crate::cluster::settings::ClusterError;
use crate::cluster::start::{ClusterEndpoint, ControlPlane};
use crate::cluster::{self, FormerMemberError, PeerHandler};
use crate::monitor::alarms::Thresholds;
use crate::monitor::resources;
use crate::random::random;
use crate::storage::budget::BufferSizes;
use crate::storage::data_dir::DataDir;
use crate::storage::key_files::KeyFiles;
use crate::storage::{Storage, reserve};
use leveret_cluster::{MemberConfig, RaftState};
use leveret_config::Config;
use leveret_ctl::control_api::AppState;
use leveret_engine::Timestamp;
use leveret_engine::topology::Capacity;
use leveret_node::{Membership, Node, NodeConfig};
use leveret_store::{RocksMeta, RocksStore};
use std::sync::Arc;

/// A node whose queues are recovered and whose storage threads are running.
pub(super) struct RecoveredNode {
    pub(super) storage: Storage,
    pub(super) node: Arc<Node>,
    pub(super) raft: RaftHandle,
    pub(super) store: Arc<RocksStore>,
    /// The peer listener, if `cluster.listen` is set.
    pub(super) cluster: Option<ClusterEndpoint>,
}

/// Recovers the node from the data directory. A cluster node waits here until a majority of its
/// cluster is reachable.
pub(super) async fn recover(
    config: &Arc<Config>,
    data_dir: &DataDir,
    clock: &Arc<Clock>,
    control: &mut ControlPlane,
) -> Result<RecoveredNode, StartError> {
    let cluster = cluster::start::open(config, data_dir.path(), clock, control).await?;
    let budget = BufferSizes::new(config, resources::memory_total());
    let record = cluster.as_ref().and_then(|cluster| cluster.record.as_ref());
    if record.is_none() {
        messages::require_messages(data_dir)?;
    }
    let store = messages::open(data_dir, &budget)?;
    messages::require_metadata(data_dir, &store)?;
    let member = cluster.as_ref().and_then(|cluster| cluster.member(&store));
    if member.as_ref().is_some_and(|member| !member.others.is_empty()) {
        // `stop_app` interrupts this state before the messages are counted. A node without peers
        // needs that count, because `join_cluster` accepts it without a reset.
        control.app.set_state(AppState::Waiting);
    }
    let meta = metadata::open_store(data_dir.path())?;
    reserve::retain_part(data_dir.path());
    if member.is_none()
        && let Some(cluster) = &cluster
    {
        let checked = cluster::check_former_member(&cluster.settings, &*meta, data_dir.path());
        checked.await.map_err(|error| match error {
            FormerMemberError::Raft(error) => StartError::Agreement(error),
            FormerMemberError::File(error) => StartError::Cluster(error.into()),
        })?;
    }
    backup::update_copy(data_dir.path(), record).map_err(ClusterError::from)?;
    let OpenedMetadata { state, incarnation, raft } =
        open_metadata(config, meta, member, clock.now()).await?;
    control.app.set_state(AppState::Starting);
    let membership = cluster.as_ref().and_then(|cluster| cluster.membership(incarnation));
    let node = new_node(config, state, membership, &raft, clock.now());
    crate::storage::set_memory_limits(&node, config, resources::memory_total());
    crate::storage::limit_histories(&node, config, clock);
    node.resources().set_spool_directory(data_dir.path().to_owned());
    // Recovery dead-letters the messages that have expired, which a disk alarm must hold back.
    let thresholds = Thresholds::of(config, resources::memory_total());
    timers::set_alarms(&node, data_dir.path(), thresholds);
    node.set_key_store(Box::new(KeyFiles::new(data_dir.path())), clock.now());
    let storage = messages::start(data_dir, &store, &node, clock, &budget)?;
    if let (Some(cluster), Some(incarnation)) = (&cluster, incarnation) {
        let handler = PeerHandler { node: Arc::clone(&node), clock: Arc::clone(clock) };
        cluster.transport.start_peer_frames(incarnation, Arc::new(handler));
    }
    Ok(RecoveredNode { storage, node, raft, store, cluster })
}

/// Starts Raft on a thread that may block.
async fn open_metadata(
    config: &Arc<Config>,
    store: Arc<RocksMeta>,
    member: Option<MemberConfig>,
    now: Timestamp,
) -> Result<OpenedMetadata, StartError> {
    let config = Arc::clone(config);
    let opened = move || metadata::open(&config, store, member, now);
    match tokio::task::spawn_blocking(opened).await {
        Ok(opened) => opened,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
}

fn new_node(
    config: &Config,
    mut state: RaftState,
    membership: Option<Membership>,
    raft: &RaftHandle,
    now: Timestamp,
) -> Arc<Node> {
    let memory_bytes = Thresholds::of(config, resources::memory_total()).memory;
    state.topology.set_capacity(Capacity { memory_bytes, stopwatch: thread_time });
    state.topology.set_relaxed_redeclares(config.quorum_relaxed_checks_on_redeclaration);
    let settings = connection_config(config);
    let config = NodeConfig {
        name: config.node_name.as_str().into(),
        connection: settings.clone().into(),
        seed: random(),
        connection_max: limit(config.amqp.connection_max),
        login_failures_max: login_failures_max(config),
        topology: state.topology,
        metadata: state.metadata,
        membership,
        meta: Arc::clone(&raft.consensus) as _,
        keeps_messages: true,
    };
    let node = Node::new(config, now);
    // `NodeConfig` carries only the released settings.
    node.environment().set_settings(settings);
    node.set_blocking_runner(run_blocking);
    node
}

/// Runs slow work after moving this thread's other tasks to another thread.
fn run_blocking(work: &mut dyn FnMut()) {
    crate::net::workers::run_blocking(work);
}
