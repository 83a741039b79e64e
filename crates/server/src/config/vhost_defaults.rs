//! What a new vhost begins with by the configuration: its limits, operator policies and users.

use crate::config::{Config, NewPolicy, NewUser, NewVhosts};
use crate::startup::random;
use leveret_engine::Command;
use leveret_engine::auth::{HashAlgorithm, PasswordHash, Pattern, SALT_BYTES};
use leveret_engine::command::{ApplyTo, PermissionSpec, PolicySpec, UserSpec, VhostLimit};
use std::sync::Arc;

/// What the configuration says of it.
pub(crate) struct Beginnings {
    new: NewVhosts,
    hashing: HashAlgorithm,
}

impl Beginnings {
    pub(crate) fn new(config: &Config) -> Self {
        Self { new: config.new_vhosts.clone(), hashing: config.auth.password_hashing.algorithm() }
    }

    /// The commands that make a vhost begin so. Users who are there already are not to be made once more.
    // rabbitmq: rabbit_db_vhost_defaults, seen with 4.3
    pub(crate) fn commands(&self, vhost: &Arc<str>) -> Vec<Command> {
        let is_for =
            |pattern: &str| Pattern::new(pattern).is_ok_and(|pattern| pattern.matches(vhost));
        let mut commands = Vec::new();
        if let Some(limits) = self.new.limits.values().find(|limits| is_for(&limits.vhost_pattern))
        {
            let all = [
                (VhostLimit::Connections, limits.max_connections),
                (VhostLimit::Queues, limits.max_queues),
            ];
            let given = all.into_iter().filter(|(_, value)| value.is_some());
            commands.extend(given.map(|(limit, value)| Command::SetVhostLimit {
                vhost: Arc::clone(vhost),
                limit,
                value,
            }));
        }
        let policies =
            self.new.operator_policies.iter().filter(|(_, one)| is_for(&one.vhost_pattern));
        commands.extend(policies.map(|(name, one)| policy(vhost, name, one)));
        for (name, one) in self.new.users.iter().filter(|(_, one)| is_for(&one.vhost_pattern)) {
            commands.extend(user(self.hashing, vhost, (name, one)));
        }
        commands
    }
}

fn policy(vhost: &Arc<str>, name: &str, one: &NewPolicy) -> Command {
    let settings = one.definition.iter();
    Command::PutOperatorPolicy(PolicySpec {
        vhost: Arc::clone(vhost),
        name: name.into(),
        pattern: one.queue_pattern.as_str().into(),
        apply_to: ApplyTo::parse(&one.apply_to).unwrap_or_default(),
        priority: 0,
        definition: settings.map(|(key, value)| (key.as_str().into(), value.clone())).collect(),
    })
}

fn user(hashing: HashAlgorithm, vhost: &Arc<str>, (name, one): (&str, &NewUser)) -> [Command; 2] {
    let password = Some(one.password.0.as_bytes()).filter(|password| !password.is_empty());
    let user = UserSpec {
        name: name.into(),
        password: password
            .map(|password| PasswordHash::new::<SALT_BYTES>(hashing, password, random())),
        tags: one.tags.iter().map(|tag| tag.as_str().into()).collect(),
    };
    let permission = PermissionSpec {
        user: Arc::clone(&user.name),
        vhost: Arc::clone(vhost),
        configure: one.permissions.configure.as_str().into(),
        write: one.permissions.write.as_str().into(),
        read: one.permissions.read.as_str().into(),
    };
    [Command::PutUser(user), Command::SetPermission(permission)]
}
