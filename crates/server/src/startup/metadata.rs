//! Opens the metadata store and Raft, which hold vhosts, users, exchanges and queues. They open
//! before the first client connects and close after the last has left.

use super::StartError;
use super::settings::limit;
use crate::clock::Clock;
use crate::config::vhost_defaults::VhostDefaults;
use crate::config::{Config, Permissions};
use leveret_cluster::ids::Incarnation;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::{MemberConfig, OpenError, OpenedRaft, RaftConsensus, RaftOptions, RaftState};
use leveret_engine::auth::{PasswordHash, SALT_BYTES};
use leveret_engine::command::{PermissionSpec, VhostSpec};
use leveret_engine::limits::TopologyLimits;
use leveret_engine::time::Timestamp;
use leveret_engine::topology::{TopologyConfig, default_commands};
use leveret_engine::{Command, Topology, TopologyCommand};
use leveret_store::{MetaStore, RocksMeta};
use std::path::Path;
use std::sync::Arc;
use tracing::error;

/// The metadata store's directory within the data directory.
pub(crate) const FOLDER: &str = "meta";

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
    Ok(Arc::new(RocksMeta::open(&data_dir.join(FOLDER))?))
}

/// Starts Raft on `store`. On a cluster node, this blocks until a majority is reachable. A new
/// broker gets the default user and vhost.
pub(super) fn open(
    config: &Config,
    store: Arc<RocksMeta>,
    member: Option<MemberConfig>,
    now: Timestamp,
) -> Result<OpenedMetadata, StartError> {
    let opening = RaftOptions {
        config: topology_config(config, store.starts()),
        store: Arc::clone(&store) as _,
        first: Vec::new(),
        now,
        member,
        failed: Box::new(exit_on_failure),
    };
    let level_max = FeatureLevel(config.cluster.feature_level_max);
    let opening = opening.with_bootstrap(initial_commands(config));
    let opened = opening.and_then(|it| RaftConsensus::open_with_level_max(it, level_max));
    let opened = opened.map_err(|error| match error {
        OpenError::First(reason) => StartError::Defaults(reason),
        other => StartError::Agreement(other),
    })?;
    opened.consensus.set_node_timeout(config.cluster.node_timeout);
    let OpenedRaft { state, consensus, incarnation } = opened;
    Ok(OpenedMetadata { state, incarnation, raft: RaftHandle { consensus, store } })
}

/// Reads the topology from a data directory that no broker is using. The feature level stays,
/// even if the log is empty.
pub(crate) fn read_topology(data_dir: &Path) -> Result<Topology, StartError> {
    let mut config = Config::default();
    config.cluster.feature_level_max = FeatureLevel::V0.0;
    let OpenedMetadata { state, .. } =
        open(&config, open_store(data_dir)?, None, Clock::start().now())?;
    Ok(state.topology)
}

pub(super) fn topology_config(config: &Config, starts: u64) -> TopologyConfig {
    let limits = TopologyLimits {
        queues: limit(config.limits.cluster_queue_limit),
        exchanges: limit(config.limits.cluster_exchange_limit),
        vhosts: limit(config.limits.vhost_max),
        ..TopologyLimits::default()
    };
    let loopback_users = config.auth.loopback_users.iter();
    TopologyConfig {
        limits,
        loopback_users: loopback_users.map(|name| name.as_str().into()).collect(),
        // Only the low bits are used.
        boot: starts as u32,
    }
}

/// Returns the commands that initialise a new broker. There are none if definitions files are
/// configured, unless `definitions.create_default_user` is set.
// rabbitmq: with load_definitions there is no default user
pub(super) fn initial_commands(config: &Config) -> Vec<TopologyCommand> {
    if !config.definitions.load.is_empty() && !config.definitions.create_default_user {
        return Vec::new();
    }
    let auth = &config.auth;
    let password = auth.default_pass.0.as_bytes();
    let hashing = auth.password_hashing.algorithm();
    let password = PasswordHash::new::<SALT_BYTES>(hashing, password, super::random());
    let (vhost, user) = (auth.default_vhost.as_str().into(), auth.default_user.as_str().into());
    let tags = auth.default_user_tags.iter().map(|tag| tag.as_str().into()).collect();
    let mut commands = default_commands(&vhost, &user, password, tags);
    // Insert after the vhost and before the default user, whose settings must win.
    commands.splice(1..1, VhostDefaults::new(config).commands(&vhost));
    let mut vhosts = vec![vhost];
    for name in &auth.additional_vhosts {
        let name: Arc<str> = name.as_str().into();
        if !vhosts.contains(&name) {
            commands
                .push(Command::PutVhost(VhostSpec { name: name.clone(), ..VhostSpec::default() }));
            commands.extend(VhostDefaults::new(config).commands(&name));
            vhosts.push(name);
        }
    }
    for command in &mut commands {
        if let Command::PutVhost(vhost) = command {
            vhost.default_queue_type = config.default_queue_type.vhost_default();
        }
    }
    let Permissions { configure, write, read } = &auth.default_permissions;
    commands.extend(vhosts.into_iter().map(|vhost| {
        Command::SetPermission(PermissionSpec {
            user: Arc::clone(&user),
            vhost,
            configure: configure.as_str().into(),
            write: write.as_str().into(),
            read: read.as_str().into(),
        })
    }));
    commands.into_iter().map(Into::into).collect()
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
