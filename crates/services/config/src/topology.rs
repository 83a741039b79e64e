//! The topology of a new broker: its limits, and its default user and vhosts.

use crate::model::Config;
use crate::permissions::Permissions;
use crate::vhost_defaults::{DrawSalt, VhostDefaults};
use leveret_model::auth::PasswordHash;
use leveret_model::command::{PermissionSpec, VhostSpec};
use leveret_model::limits::TopologyLimits;
use leveret_model::topology::{TopologyConfig, default_commands};
use leveret_model::{Command, Topology, TopologyCommand};
use std::sync::Arc;

/// Returns the topology's settings for a broker that has started `starts` times.
pub fn topology_config(config: &Config, starts: u64) -> TopologyConfig {
    let limit = |value: u64| (value > 0).then_some(value);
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
pub fn initial_commands(config: &Config, draw_salt: DrawSalt) -> Vec<TopologyCommand> {
    if config.definitions.has_sources() && !config.definitions.create_default_user {
        return Vec::new();
    }
    let auth = &config.auth;
    let password = auth.default_pass.0.as_bytes();
    let hashing = auth.password_hashing.algorithm();
    let password = PasswordHash::new(hashing, password, draw_salt());
    let vhost = auth.default_vhost.as_str().into();
    let user = auth.default_user.as_str().into();
    let tags = auth.default_user_tags.iter().map(|tag| tag.as_str().into()).collect();
    let mut commands = default_commands(&vhost, &user, password, tags);
    let defaults = VhostDefaults::new(config, draw_salt);
    // Insert after the vhost and before the default user, whose settings must win.
    commands.splice(1..1, defaults.commands(&vhost));
    let mut vhosts = vec![vhost];
    for name in &auth.additional_vhosts {
        let name: Arc<str> = name.as_str().into();
        if !vhosts.contains(&name) {
            commands
                .push(Command::PutVhost(VhostSpec { name: name.clone(), ..VhostSpec::default() }));
            commands.extend(defaults.commands(&name));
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

/// Returns the topology of a new broker before it imports definitions, for a dry run. Its password
/// hashes have no random salt.
pub fn dry_run_topology(config: &Config) -> Topology {
    let mut topology = Topology::new(topology_config(config, 0));
    if config.definitions.create_default_user {
        for command in initial_commands(config, Default::default) {
            // The start reports an invalid default.
            let _ = topology.apply_command(&command);
        }
    }
    topology
}
