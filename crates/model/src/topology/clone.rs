//! Clones a topology, for a dry run of commands that must all succeed or change nothing.

use super::Topology;

impl Topology {
    /// Captures the current state and returns a closure that builds the clone. The closure does not
    /// need the original, so the caller can release its lock first.
    pub fn deferred_clone(&self) -> impl FnOnce() -> Self + Send + use<> {
        let config = self.config.clone();
        let capacity = self.capacity;
        let rule_reader = self.rule_reader;
        let relaxes_redeclares = self.relaxes_redeclares;
        let mut commands = self.snapshot();
        commands.extend(self.transient_commands(|_| true).into_iter().map(Into::into));
        move || {
            let mut clone = Self { capacity, relaxes_redeclares, rule_reader, ..Self::new(config) };
            for command in &commands {
                // The commands are in dependency order, so they succeed.
                let _result = clone.execute_command(command);
            }
            clone
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{BindingSpec, Command, Destination, QueueDeclare};
    use crate::time::Timestamp;
    use crate::topology::{TopologyConfig, default_commands};
    use leveret_codec::Table;

    #[test]
    fn clone_is_complete_and_independent() {
        let mut topology = Topology::new(TopologyConfig::default());
        let password = crate::auth::PasswordHash::new(Default::default(), b"pw", [1; 4]);
        let mut commands = default_commands(&"/".into(), &"guest".into(), password, Vec::new());
        for (name, durable) in [("kept", true), ("passing", false)] {
            commands.push(Command::DeclareQueue(QueueDeclare {
                vhost: "/".into(),
                name: name.into(),
                server_named: false,
                durable,
                exclusive_owner: None,
                auto_delete: false,
                arguments: Table::new(),
                user: "guest".into(),
                id: None,
            }));
            commands.push(Command::Bind(BindingSpec {
                vhost: "/".into(),
                source: "amq.direct".into(),
                destination: Destination::Queue(name.into()),
                key: name.as_bytes().into(),
                arguments: Table::new(),
            }));
        }
        for command in &commands {
            topology.apply(command, Timestamp(0)).unwrap();
        }
        let mut clone = topology.deferred_clone()();
        assert_eq!(clone.snapshot_commands(), topology.snapshot_commands());
        assert_eq!(clone.transient_commands(|_| true), topology.transient_commands(|_| true));
        clone.apply(&Command::DeleteVhost { name: "/".into() }, Timestamp(0)).unwrap();
        assert_eq!(topology.n_queues(), 2);
    }
}
