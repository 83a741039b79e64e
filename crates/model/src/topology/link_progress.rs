//! The stored progress of links. A change of it affects no route and has no event.

use super::Topology;
use crate::command::{Outcome, TopologyCommand};
use crate::link::{LinkProgress, ProgressKey, ProgressSpec};
use std::sync::Arc;

impl Topology {
    /// Looks up the progress of a link.
    #[doc(hidden)]
    #[must_use]
    pub fn link_progress(&self, key: &ProgressKey) -> Option<&LinkProgress> {
        match key.clone() {
            ProgressKey::Parameter { vhost, component, name } => {
                self.vhost(&vhost)?.parameters.get(&(component, name))?.progress.as_ref()
            }
            ProgressKey::Static { name, node } => self.static_progress.get(&(name, node)),
        }
    }

    /// Returns the nodes that have stored progress for the static shovel `name`.
    #[doc(hidden)]
    pub fn static_shovel_nodes(&self, name: &str) -> impl Iterator<Item = &Arc<str>> {
        self.static_progress.keys().filter(move |key| *key.0 == *name).map(|key| &key.1)
    }

    /// Ignores the progress of a parameter that is gone.
    pub(super) fn set_link_progress(&mut self, spec: &ProgressSpec) -> Outcome {
        match (spec.key.clone(), spec.progress.clone()) {
            (ProgressKey::Parameter { vhost, component, name }, progress) => {
                let vhost = self.vhosts.get_mut(&vhost);
                if let Some(link) = vhost.and_then(|it| it.parameters.get_mut(&(component, name))) {
                    let accepted = [
                        None,
                        link.ownership.as_ref().map(|it| it.since),
                        link.progress.as_ref().and_then(|it| it.defined_at),
                    ];
                    if accepted.contains(&spec.if_defined_at) {
                        link.progress = progress;
                    }
                }
            }
            (ProgressKey::Static { name, node }, Some(progress)) => {
                self.static_progress.insert((name, node), progress);
            }
            (ProgressKey::Static { name, node }, None) => {
                self.static_progress.remove(&(name, node));
            }
        }
        Outcome::Done
    }

    /// Returns the commands that restore the progress of all links, once their parameters exist.
    pub(super) fn snapshot_link_progress(&self) -> impl Iterator<Item = TopologyCommand> {
        let of_parameters = self.vhosts.values().flat_map(|vhost| {
            vhost.parameters.iter().filter_map(|(key, link)| {
                let vhost = Arc::clone(vhost.name());
                let (component, name) = key.clone();
                Some((ProgressKey::Parameter { vhost, component, name }, link.progress.clone()?))
            })
        });
        let of_statics = self.static_progress.iter().map(|(key, progress)| {
            let (name, node) = key.clone();
            (ProgressKey::Static { name, node }, progress.clone())
        });
        of_parameters.chain(of_statics).map(|(key, progress)| {
            let spec = ProgressSpec { key, progress: Some(progress), if_defined_at: None };
            TopologyCommand::SetLinkProgress(Box::new(spec))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, VhostSpec};
    use crate::parameter::ParameterValue;
    use crate::parameter::owner::{Owner, Ownership};
    use crate::time::Timestamp;
    use crate::topology::TopologyConfig;

    fn key() -> ProgressKey {
        ProgressKey::Parameter { vhost: "/".into(), component: "shovel".into(), name: "s".into() }
    }

    fn define(topology: &mut Topology, at: u64) {
        let since = Timestamp(at);
        let ownership = Some(Ownership { owner: Owner::Operator, since, downstream_name: None });
        let (vhost, value) = ("/".into(), ParameterValue::Null);
        let put =
            TopologyCommand::put_parameter(vhost, "shovel".into(), "s".into(), value, ownership);
        topology.execute_command(&put).unwrap();
    }

    /// Stores a revision for the definition of time `at`, and returns the stored one.
    fn store(topology: &mut Topology, key: &ProgressKey, at: u64, revision: u64) -> Option<u64> {
        let defined_at = Some(Timestamp(at));
        let progress = Some(LinkProgress { revision, defined_at, ..LinkProgress::default() });
        let spec = ProgressSpec { key: key.clone(), progress, if_defined_at: defined_at };
        let command = TopologyCommand::SetLinkProgress(Box::new(spec));
        assert!(command.clone().into_legacy().is_err());
        assert!(topology.apply_command(&command).unwrap().changes.is_empty());
        topology.link_progress(key).map(|it| it.revision)
    }

    fn with_shovel() -> Topology {
        let mut topology = Topology::new(TopologyConfig::default());
        let vhost = Command::PutVhost(VhostSpec { name: "/".into(), ..VhostSpec::default() });
        topology.apply_command(&vhost.into()).unwrap();
        define(&mut topology, 1);
        topology
    }

    #[test]
    fn late_progress_reaches_a_redefined_shovel_but_not_a_new_one() {
        let mut topology = with_shovel();
        assert_eq!(store(&mut topology, &key(), 1, 1), Some(1));
        define(&mut topology, 2);
        assert_eq!(store(&mut topology, &key(), 1, 2), Some(2));
        assert_eq!(store(&mut topology, &key(), 2, 3), Some(3));
        assert_eq!(store(&mut topology, &key(), 1, 4), Some(3));

        let (vhost, component, name) = ("/".into(), "shovel".into(), "s".into());
        topology
            .apply_command(&Command::DeleteParameter { vhost, component, name }.into())
            .unwrap();
        assert_eq!(store(&mut topology, &key(), 2, 5), None);
        define(&mut topology, 3);
        assert_eq!(store(&mut topology, &key(), 2, 5), None);
    }

    #[test]
    fn snapshot_has_the_progress_of_earlier_definitions_and_static_shovels() {
        let mut topology = with_shovel();
        let of_node = ProgressKey::Static { name: "s".into(), node: "n".into() };
        store(&mut topology, &key(), 1, 7);
        store(&mut topology, &of_node, 1, 8);
        define(&mut topology, 2);
        let clone = topology.deferred_clone()();
        let revision = |key| clone.link_progress(&key).map(|it| it.revision);
        assert_eq!([revision(key()), revision(of_node)], [Some(7), Some(8)]);
    }
}
