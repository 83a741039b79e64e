//! The layout of `leveret ctl --help`: verbs grouped by topic.
//!
//! clap cannot group subcommands, so the help template lists them itself, with the summary from
//! each verb's doc comment. The verbs remain ordinary subcommands, which keeps shell completion and
//! `ctl help VERB` working.

use super::Verb;
use clap::builder::Styles;
use clap::{Command, Subcommand as _};
use std::fmt::Write as _;

/// The topics of `leveret ctl --help` in display order, each with the names of its verbs.
///
/// Every visible verb is in exactly one topic; a test enforces this.
pub const VERB_GROUPS: &[(&str, &[&str])] = &[
    (
        "Node",
        &[
            "status",
            "alarms",
            "listeners",
            "memory_breakdown",
            "version",
            "report",
            "environment",
            "set_log_level",
            "set_vm_memory_high_watermark",
            "set_disk_free_limit",
            "list_node_auth_attempt_stats",
            "reset_stats_db",
            "stop",
            "stop_app",
            "start_app",
            "reset",
            "force_reset",
        ],
    ),
    (
        "Health checks",
        &[
            "ping",
            "check_running",
            "is_booting",
            "check_alarms",
            "check_virtual_hosts",
            "check_port_connectivity",
            "check_port_listener",
            "check_protocol_listener",
            "check_certificate_expiration",
            "check_if_node_is_quorum_critical",
            "check_if_node_is_mirror_sync_critical",
            "await_startup",
            "wait",
            "await_online_nodes",
        ],
    ),
    (
        "Maintenance",
        &[
            "await_online_quorum_plus_one",
            "await_online_synchronized_mirror",
            "drain",
            "revive",
            "post_upgrade",
        ],
    ),
    ("Cluster", &["cluster_status", "join_cluster", "forget_cluster_node", "set_cluster_name"]),
    (
        "Queues",
        &[
            "list_queues",
            "list_unresponsive_queues",
            "explain_queue",
            "list_queue_publishers",
            "tail_queue",
            "change_queue",
            "former_arguments",
            "purge_queue",
            "delete_queue",
        ],
    ),
    (
        "Deliveries",
        &[
            "list_stuck_queues",
            "list_queue_consumers",
            "list_unacked",
            "release_messages",
            "pause_queue",
            "resume_queue",
        ],
    ),
    (
        "Queue replicas",
        &[
            "quorum_status",
            "stream_status",
            "add_member",
            "delete_member",
            "grow",
            "shrink",
            "rebalance",
            "transfer_queue_leader",
            "promote_queue",
            "sync_queue",
            "cancel_sync_queue",
        ],
    ),
    (
        "Streams",
        &[
            "list_stream_lag",
            "list_stream_tracking",
            "list_stream_consumer_groups",
            "list_stream_group_consumers",
            "list_stream_connections",
            "list_stream_publishers",
            "list_stream_consumers",
            "reset_offset",
            "delete_offset",
            "delete_sequence",
            "truncate_stream",
            "add_super_stream",
            "delete_super_stream",
        ],
    ),
    (
        "Messages",
        &[
            "publish",
            "publish_file",
            "peek",
            "get",
            "browse",
            "find_message",
            "list_drops",
            "test_route",
            "summarize_messages",
            "export_messages",
            "replay_message",
            "delete_messages",
            "redrive",
            "list_redrives",
            "cancel_redrive",
            "list_delayed",
            "cancel_delayed",
            "trace_on",
            "trace_off",
        ],
    ),
    (
        "Exchanges and bindings",
        &["list_exchanges", "list_bindings", "list_exchange_publishers", "tail_exchange"],
    ),
    (
        "MQTT",
        &[
            "list_mqtt_clients",
            "show_mqtt_client",
            "delete_mqtt_session",
            "list_mqtt_retained",
            "delete_mqtt_retained",
            "tail_mqtt",
        ],
    ),
    (
        "Connections",
        &[
            "list_connections",
            "list_amqp10_connections",
            "list_amqp10_sessions",
            "list_amqp10_links",
            "list_mqtt_connections",
            "list_web_mqtt_connections",
            "list_stomp_connections",
            "list_channels",
            "list_consumers",
            "close_connection",
            "close_all_connections",
            "close_all_user_connections",
        ],
    ),
    (
        "Users",
        &[
            "list_users",
            "add_user",
            "delete_user",
            "set_user_tags",
            "change_password",
            "clear_password",
            "hash_password",
            "authenticate_user",
            "list_user_limits",
            "set_user_limits",
            "clear_user_limits",
        ],
    ),
    (
        "Permissions",
        &[
            "list_permissions",
            "list_user_permissions",
            "set_permissions",
            "set_permissions_globally",
            "clear_permissions",
            "list_topic_permissions",
            "list_user_topic_permissions",
            "set_topic_permissions",
            "clear_topic_permissions",
        ],
    ),
    (
        "Virtual hosts",
        &[
            "list_vhosts",
            "add_vhost",
            "delete_vhost",
            "update_vhost_metadata",
            "set_vhost_tags",
            "enable_vhost_deletion_protection",
            "disable_vhost_deletion_protection",
            "restart_vhost",
            "list_vhost_limits",
            "set_vhost_limits",
            "clear_vhost_limits",
        ],
    ),
    (
        "Policies and parameters",
        &[
            "list_policies",
            "set_policy",
            "clear_policy",
            "list_operator_policies",
            "set_operator_policy",
            "clear_operator_policy",
            "list_parameters",
            "set_parameter",
            "clear_parameter",
            "list_global_parameters",
            "set_global_parameter",
            "clear_global_parameter",
        ],
    ),
    (
        "Shovels and federation",
        &[
            "shovel_status",
            "restart_shovel",
            "start_shovel",
            "delete_shovel",
            "federation_status",
            "restart_federation_link",
            "start_federation_upstream",
        ],
    ),
    ("Definitions", &["export_definitions", "import_definitions"]),
    ("Feature flags", &["list_feature_flags", "enable_feature_flag", "list_deprecated_features"]),
];

/// Returns the clap help template of `leveret ctl`.
pub(super) fn template() -> String {
    let verbs = Verb::augment_subcommands(Command::new("ctl"));
    let styles = Styles::default();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let mut out = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (topic, names) in VERB_GROUPS {
        let _ = writeln!(out, "{header}{topic}:{header:#}");
        let group: Vec<_> = names.iter().filter_map(|name| verbs.find_subcommand(name)).collect();
        let labels = crate::layout::columns(group.iter().map(|verb| [verb.get_name()]), 1);
        for (label, verb) in labels.iter().zip(group) {
            let _ = writeln!(out, "  {literal}{label}{literal:#}  {}", summary(verb));
        }
        out.push('\n');
    }
    let _ = write!(out, "{header}Options:{header:#}\n{{options}}{{after-help}}");
    out
}

/// Returns a verb's one-line description, followed by its visible aliases.
fn summary(verb: &Command) -> String {
    let mut text = verb.get_about().map(ToString::to_string).unwrap_or_default();
    for alias in verb.get_visible_aliases() {
        let _ = write!(text, " [alias: {alias}]");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ClusterArgs;
    use crate::migrate::MigrateArgs;
    use crate::plugins::PluginsArgs;
    use crate::top::TopArgs;
    use crate::verbs::{CtlArgs, QueueArgs};
    use clap::Args;
    use clap::error::ErrorKind;

    fn command<A: Args>() -> Command {
        A::augment_args(Command::new("tool").term_width(100))
    }

    fn ctl_help(arguments: &[&str]) -> String {
        let line = ["ctl"].iter().chain(arguments);
        let error = command::<CtlArgs>().try_get_matches_from(line).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{error}");
        error.to_string()
    }

    fn grouped_verbs() -> Vec<&'static str> {
        VERB_GROUPS.iter().flat_map(|(_, names)| *names).copied().collect()
    }

    #[test]
    fn every_visible_verb_is_in_exactly_one_group() {
        let ctl = command::<CtlArgs>();
        let visible = ctl.get_subcommands().filter(|verb| !verb.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped = grouped_verbs();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn help_shows_each_verb_on_one_line_of_at_most_100_columns() {
        let ctl = command::<CtlArgs>();
        for request in ["--help", "-h", "help"] {
            let help = ctl_help(&[request]);
            for name in grouped_verbs() {
                let line = help.lines().find(|line| line.starts_with(&format!("  {name} ")));
                let line = line.unwrap_or_else(|| panic!("{name} is not in\n{help}"));
                // A brace in a summary would be read as a template tag and could drop text.
                assert!(line.ends_with(&summary(ctl.find_subcommand(name).unwrap())), "{line}");
                assert!(line.chars().count() <= 100, "{line}");
            }
            assert!(help.contains("--formatter") && help.contains("Examples:"), "{help}");
        }
    }

    #[test]
    fn help_for_a_verb_shows_its_arguments_and_not_the_groups() {
        let help = ctl_help(&["help", "set_policy"]);
        assert!(help.starts_with("Create or replace a policy"), "{help}");
        assert!(help.contains("--apply-to") && !help.contains("Health checks:"), "{help}");
    }

    #[test]
    fn help_does_not_print_the_url_from_the_environment() {
        let ctl = command::<CtlArgs>();
        let url = ctl.get_arguments().find(|arg| arg.get_long() == Some("url")).unwrap();
        assert!(url.is_hide_env_values_set(), "LEVERET_URL contains a password");
    }

    #[test]
    fn every_visible_command_argument_and_value_has_a_help_text() {
        let mut pending = vec![
            command::<CtlArgs>(),
            command::<ClusterArgs>(),
            command::<MigrateArgs>(),
            command::<PluginsArgs>(),
            command::<QueueArgs>(),
            command::<TopArgs>(),
        ];
        while let Some(command) = pending.pop() {
            let name = command.get_name();
            assert!(command.get_about().is_some(), "{name}");
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                assert!(arg.get_help().is_some(), "{name} {}", arg.get_id());
                if arg.get_action().takes_values() {
                    for value in arg.get_possible_values() {
                        assert!(value.get_help().is_some(), "{name} {}", value.get_name());
                    }
                }
            }
            pending.extend(command.get_subcommands().filter(|verb| !verb.is_hide_set()).cloned());
        }
    }
}
