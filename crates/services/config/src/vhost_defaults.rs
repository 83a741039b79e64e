//! Converts the `[new_vhosts]` section to commands for a newly created vhost.

use crate::model::Config;
use crate::new_vhosts::{NewPolicy, NewUser, NewVhosts};
use leveret_model::Command;
use leveret_model::auth::{HashAlgorithm, PasswordHash, Pattern, SALT_BYTES};
use leveret_model::command::{ApplyTo, PermissionSpec, PolicySpec, UserSpec, VhostLimit};
use std::sync::Arc;

/// Returns a new random salt for a password hash.
pub type DrawSalt = fn() -> [u8; SALT_BYTES];

/// The configured limits, operator policies and users for new vhosts.
pub struct VhostDefaults {
    new: NewVhosts,
    hashing: HashAlgorithm,
    draw_salt: DrawSalt,
}

impl VhostDefaults {
    pub fn new(config: &Config, draw_salt: DrawSalt) -> Self {
        let hashing = config.auth.password_hashing.algorithm();
        Self { new: config.new_vhosts.clone(), hashing, draw_salt }
    }

    /// Returns the commands that apply the defaults to `vhost`. The caller must skip `PutUser` for
    /// users that already exist.
    // rabbitmq: rabbit_db_vhost_defaults, seen with 4.3
    pub fn commands(&self, vhost: &Arc<str>) -> Vec<Command> {
        let matches =
            |pattern: &str| Pattern::new(pattern).is_ok_and(|pattern| pattern.matches(vhost));
        let mut commands = Vec::new();
        if let Some(limits) = self.new.limits.values().find(|limits| matches(&limits.vhost_pattern))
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
            self.new.operator_policies.iter().filter(|(_, entry)| matches(&entry.vhost_pattern));
        commands.extend(policies.map(|(name, entry)| policy(vhost, name, entry)));
        for (name, entry) in
            self.new.users.iter().filter(|(_, entry)| matches(&entry.vhost_pattern))
        {
            commands.extend(self.user(vhost, name, entry));
        }
        commands
    }

    fn user(&self, vhost: &Arc<str>, name: &str, entry: &NewUser) -> [Command; 2] {
        let password = Some(entry.password.0.as_bytes()).filter(|password| !password.is_empty());
        let user = UserSpec {
            name: name.into(),
            password: password
                .map(|password| PasswordHash::new(self.hashing, password, (self.draw_salt)())),
            tags: entry.tags.iter().map(|tag| tag.as_str().into()).collect(),
        };
        let permission = PermissionSpec {
            user: Arc::clone(&user.name),
            vhost: Arc::clone(vhost),
            configure: entry.permissions.configure.as_str().into(),
            write: entry.permissions.write.as_str().into(),
            read: entry.permissions.read.as_str().into(),
        };
        [Command::PutUser(user), Command::SetPermission(permission)]
    }
}

fn policy(vhost: &Arc<str>, name: &str, entry: &NewPolicy) -> Command {
    let settings = entry.definition.iter();
    Command::PutOperatorPolicy(PolicySpec {
        vhost: Arc::clone(vhost),
        name: name.into(),
        pattern: entry.queue_pattern.as_str().into(),
        apply_to: ApplyTo::parse(&entry.apply_to).unwrap_or_default(),
        priority: 0,
        definition: settings.map(|(key, value)| (key.as_str().into(), value.clone())).collect(),
    })
}
