//! Forced recovery: a standalone broker that opens the data of a member.

use std::sync::Arc;

use leveret_cluster::metadata::Metadata;

use super::World;
use crate::node::{Node, NodeConfig};
use crate::testing::consensus::SimConsensus;

impl World {
    /// Stops a machine cleanly, and returns a standalone node with its data. The world does not
    /// run that node.
    pub(crate) fn recover_standalone(&mut self, of: usize) -> Arc<Node> {
        let delivered = self.node(of).unwrap().delivered_before();
        assert!(delivered.is_some(), "the node still has consumers");
        self.crash(of, usize::MAX);
        let config = NodeConfig {
            name: format!("rabbit@{of}").into(),
            connection: leveret_frontend::ConnectionConfig::default(),
            seed: [of as u8; 32],
            connection_max: None,
            login_failures_max: None,
            topology: self.log.copy_state().0,
            metadata: Metadata::default(),
            membership: None,
            meta: SimConsensus::new(self.id(of)) as _,
            keeps_messages: true,
        };
        let node = Node::new(config, self.time());
        node.recover(self.store(of), delivered, self.time()).unwrap();
        node
    }
}
