//! The cluster name, which all nodes of a cluster derive in the same way.

use std::sync::Arc;

use leveret_frontend::ConnectionSettings;
use parking_lot::Mutex;

use crate::state::NodeState;

/// The global parameter that overrides the configured name.
// rabbitmq: cluster_name
const PARAMETER: &str = "cluster_name";

/// Returns the global parameter, or else the configured name, or else the oldest member's name.
pub(crate) fn cluster_name(state: &NodeState) -> String {
    let parameter = || Some(state.topology().read().global_parameter(PARAMETER)?.as_str()?.into());
    let configured =
        || Some(state.environment().settings().cluster_name.clone()).filter(|it| !it.is_empty());
    let oldest = || {
        state.peers().membership()?;
        state.peers().with_metadata(|all| all.nodes().next().map(|(_, it)| it.name.to_string()))
    };
    parameter().or_else(configured).or_else(oldest).unwrap_or_else(|| state.name().to_string())
}

/// The node's connection configuration, and the copy of it with the cluster name in effect, which
/// all new connections share.
#[derive(Default)]
pub(crate) struct NamedConfig(Mutex<Option<[Arc<ConnectionSettings>; 2]>>);

impl NamedConfig {
    pub(crate) fn get(&self, state: &NodeState) -> Arc<ConnectionSettings> {
        let current = state.environment().settings();
        let cluster_name = cluster_name(state);
        let mut cached = self.0.lock();
        cached.take_if(|[of, named]| {
            !Arc::ptr_eq(of, &current) || named.cluster_name != cluster_name
        });
        let [_, named] = cached.get_or_insert_with(|| {
            let named = ConnectionSettings { cluster_name, ..ConnectionSettings::clone(&current) };
            [current, Arc::new(named)]
        });
        Arc::clone(named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn all_nodes_default_to_the_name_of_the_oldest_member() {
        let (world, shared) = (World::new(3, 1), NamedConfig::default());
        let names = |configured: &str| {
            [0, 1, 2].map(|at| {
                let (node, cluster_name) = (world.node(at).unwrap(), configured.to_owned());
                node.environment()
                    .set_settings(ConnectionSettings { cluster_name, ..Default::default() });
                assert_eq!(shared.get(node.state()).cluster_name, node.cluster_name());
                node.cluster_name()
            })
        };
        assert_eq!(names(""), ["rabbit@0"; 3]);
        assert_eq!(names("shop"), ["shop"; 3]);
    }
}
