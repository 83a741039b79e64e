//! The inputs from which a [`Node`] is built.

use std::sync::Arc;

use leveret_cluster::MetaConsensus;
use leveret_cluster::metadata::Metadata;
use leveret_engine::Topology;
use leveret_frontend::ConnectionConfig;

#[cfg(doc)]
use super::Node;
use crate::state::Membership;

/// The configuration and initial state of a [`Node`].
pub struct NodeConfig {
    /// The node's name, such as `rabbit@host`.
    pub name: Arc<str>,
    /// The configuration of client connections.
    pub connection: ConnectionConfig,
    /// The secret seed of all randomness on this node (server-generated names, reply addresses).
    /// A broker takes it from the operating system, a simulation from the test's seed.
    pub seed: [u8; 32],
    /// The maximum number of client connections; `None` is unlimited.
    pub connection_max: Option<u64>,
    /// The maximum number of failed logins per address, user and minute; `None` is unlimited.
    pub login_failures_max: Option<u32>,
    /// The initial topology.
    pub topology: Topology,
    /// The initial nodes and queue assignments; empty on a standalone node.
    pub metadata: Metadata,
    /// This node's identity in its cluster; `None` on a standalone node.
    pub membership: Option<Membership>,
    /// The Raft group that commits changes of the topology and the metadata.
    pub meta: Arc<dyn MetaConsensus>,
    /// Whether the caller stores the batches of [`Node::seal`]. If not, messages stay in memory.
    pub keeps_messages: bool,
}
