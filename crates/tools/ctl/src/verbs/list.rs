//! The `list_*` verbs: rabbitmqctl's listings, built from the management API's.

use super::listeners::node_name;
use super::policies::VHOST_LIMITS;
use super::table::{Format, Table};
use super::{Options, columns, path_segment};
use crate::failure::Failure;
use crate::output::print_json;
use clap::Subcommand;
use serde_json::{Value, json};

/// Verbs that list objects. Columns may have their rabbitmqctl or management API names.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum ListVerb {
    /// List the queues of a virtual host.
    ListQueues {
        /// Columns to print, such as `type`, `state`, `consumers`, `messages_ready`,
        /// `messages_unacknowledged`, `leader` or `policy` [default: name messages].
        columns: Vec<String>,
        #[command(flatten)]
        filter: QueueFilter,
    },
    /// List the exchanges of a virtual host.
    ListExchanges {
        /// Columns to print, such as `durable`, `auto_delete`, `internal`, `arguments` or `policy`
        /// [default: name type].
        columns: Vec<String>,
    },
    /// List the bindings of a virtual host.
    ListBindings {
        /// Columns to print [default: `source_name source_kind destination_name destination_kind
        /// routing_key arguments`].
        columns: Vec<String>,
    },
    /// List the consumers of a virtual host.
    ListConsumers {
        /// Columns to print [default: `queue_name channel_pid consumer_tag ack_required
        /// prefetch_count active arguments`].
        columns: Vec<String>,
    },
    /// List the client connections of all virtual hosts.
    ListConnections {
        /// Columns to print, such as `name`, `pid`, `vhost`, `channels`, `container_id` or `ssl`
        /// [default: `user peer_host peer_port state`].
        columns: Vec<String>,
    },
    /// List the AMQP 1.0 connections, including those over WebSocket.
    ListAmqp10Connections {
        /// Columns to print: `container_id`, or others of `list_connections` [default: pid].
        columns: Vec<String>,
    },
    /// List the STOMP connections, including those over WebSocket.
    ListStompConnections {
        /// Columns to print: `version`, or those of `list_connections` [default: `session_id
        /// conn_name`].
        columns: Vec<String>,
    },
    /// List the MQTT connections that do not use WebSocket.
    ListMqttConnections {
        /// Columns to print: `version`, or those of `list_connections` [default: `client_id
        /// conn_name`].
        columns: Vec<String>,
    },
    /// List the MQTT connections over WebSocket.
    ListWebMqttConnections {
        /// Columns to print, as for `list_mqtt_connections`.
        columns: Vec<String>,
    },
    /// List the channels of all client connections.
    ListChannels {
        /// Columns to print, such as `vhost`, `confirm` or `prefetch_count` [default: `pid user
        /// consumer_count messages_unacknowledged`].
        columns: Vec<String>,
    },
    /// List the virtual hosts.
    ListVhosts {
        /// Columns to print, such as `description`, `tags`, `default_queue_type` or `tracing`
        /// [default: name].
        columns: Vec<String>,
    },
    /// List the users and their tags.
    ListUsers,
    /// List the permissions of all users in a virtual host.
    ListPermissions,
    /// List a user's permissions in all virtual hosts.
    ListUserPermissions {
        /// Name of the user.
        user: String,
    },
    /// List the topic permissions of all users in a virtual host.
    ListTopicPermissions,
    /// List a user's topic permissions in all virtual hosts.
    ListUserTopicPermissions {
        /// Name of the user.
        user: String,
    },
    /// List the policies of a virtual host.
    ListPolicies,
    /// List the operator policies of a virtual host.
    ListOperatorPolicies,
    /// List the runtime parameters of a virtual host.
    ListParameters,
    /// List the global runtime parameters.
    ListGlobalParameters,
    /// List the queues of a virtual host that have no leader.
    ListUnresponsiveQueues {
        /// Columns to print, such as `type`, `durable` or `members` [default: name].
        columns: Vec<String>,
    },
    /// List RabbitMQ's deprecated features and their state.
    ListDeprecatedFeatures {
        /// Columns to print [default: `name deprecation_phase state`].
        columns: Vec<String>,
    },
    /// List RabbitMQ's feature flags, which are always enabled.
    ListFeatureFlags {
        /// Columns to print [default: name state].
        columns: Vec<String>,
    },
    /// List the connection and queue limits of a virtual host.
    ListVhostLimits {
        /// List the limits of all virtual hosts.
        #[arg(long = "global")]
        all: bool,
    },
    /// List the connection and channel limits of a user.
    ListUserLimits {
        /// Name of the user.
        #[arg(long, default_value = "guest")]
        user: String,
        /// List the limits of all users.
        #[arg(long = "global")]
        all: bool,
    },
}

/// The filters of `list_queues`.
#[derive(Debug, Default, clap::Args)]
pub(super) struct QueueFilter {
    /// List only queues that have a leader.
    #[arg(long)]
    online: bool,
    /// List only queues that have no leader.
    #[arg(long)]
    offline: bool,
    /// List only queues whose leader is on this node.
    #[arg(long)]
    local: bool,
}

impl QueueFilter {
    fn matches(&self, queue: &Value, own: &str) -> bool {
        let online = queue["state"] != "down";
        (!self.online || online)
            && (!self.offline || !online)
            && (!self.local || queue["node"] == *own)
    }
}

/// The title, API path and columns of a listing.
struct Listing<'a> {
    title: String,
    path: String,
    columns: Vec<&'a str>,
}

impl Listing<'_> {
    fn titled(self, title: String) -> Self {
        Self { title, ..self }
    }
}

/// Returns a connection name without spaces, `HOST:PORT->HOST:PORT`, which stands in for RabbitMQ's
/// process id in scripts.
pub(super) fn connection_pid(name: &str) -> String {
    name.replace(' ', "")
}

/// Keeps the connections whose protocol starts with one of `protocols`, and adds the columns that
/// only rabbitmqctl has.
fn adapt_connections(list: &mut Vec<Value>, protocols: &[&str]) {
    let text =
        |connection: &Value, key: &str| connection[key].as_str().unwrap_or_default().to_owned();
    list.retain(|it| protocols.iter().any(|start| text(it, "protocol").starts_with(start)));
    for connection in list {
        let name = text(connection, "name");
        connection["pid"] = json!(connection_pid(&name));
        connection["conn_name"] = json!(name);
        connection["version"] = json!(text(connection, "protocol").rsplit(' ').next());
        for key in ["client_id", "session_id"] {
            connection[key] = connection["client_properties"][key].clone();
        }
    }
}

/// Restores a connection name from the result of [`connection_pid`].
pub(super) fn connection_name(given: &str) -> String {
    connection_pid(given).replace("->", " -> ")
}

/// Default columns. In these lists, `a=b` maps the rabbitmqctl name `a` to the API key `b`.
const QUEUES: &[&str] = &["name", "messages"];

/// Non-default queue columns whose API key differs from their rabbitmqctl name.
const QUEUE_ALIASES: &[&str] = &[
    "leader=node",
    "mirrors=slave_nodes",
    "slave_pids=slave_nodes",
    "synchronised_mirrors=synchronised_slave_nodes",
    "synchronised_slave_pids=synchronised_slave_nodes",
];
const EXCHANGES: &[&str] = &["name", "type"];
const BINDINGS: &[&str] = &[
    "source_name=source",
    "source_kind",
    "destination_name=destination",
    "destination_kind=destination_type",
    "routing_key",
    "arguments",
];
const CONSUMERS: &[&str] = &[
    "queue_name=queue.name",
    "channel_pid=channel_details.name",
    "consumer_tag",
    "ack_required",
    "prefetch_count",
    "active",
    "arguments",
];
const CONNECTIONS: &[&str] = &["user", "peer_host", "peer_port", "state"];
const STOMP_CONNECTIONS: &[&str] = &["session_id", "conn_name"];
const MQTT_CONNECTIONS: &[&str] = &["client_id", "conn_name"];
const CHANNELS: &[&str] = &["pid=name", "user", "consumer_count", "messages_unacknowledged"];
const FLAGS: &[&str] = &["name", "state"];
const NAMED: &[&str] = &["name", "value"];
const LIMITS: &[&str] = &["vhost", "limits=value"];
const PERMISSIONS: &[&str] = &["user", "configure", "write", "read"];
const POLICIES: &[&str] = &["vhost", "name", "pattern", "apply-to", "definition", "priority"];

/// Resolves the requested columns by rabbitmqctl or API name. Returns the defaults if none were
/// requested. Commas separate columns too, and a repeated column is printed once.
fn resolve_columns<'a>(given: &'a [String], defaults: &[&'a str]) -> Vec<&'a str> {
    if given.is_empty() {
        return defaults.to_vec();
    }
    let all = defaults.iter().chain(QUEUE_ALIASES);
    let known = |name: &str| {
        let shown = |column: &&str| column.split_once('=').is_some_and(|(shown, _)| shown == name);
        all.clone().copied().find(shown)
    };
    let mut columns = Vec::new();
    for name in given.iter().flat_map(|names| names.split(',')).map(str::trim) {
        let column = known(name).unwrap_or(name);
        if !name.is_empty() && !columns.contains(&column) {
            columns.push(column);
        }
    }
    columns
}

impl ListVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        self.run_edited(options, |_| {}).await
    }

    /// Prints the list after `edit` has changed the API's response.
    pub(super) async fn run_edited(
        &self,
        options: &Options,
        edit: fn(&mut Value),
    ) -> anyhow::Result<()> {
        let listing = self.listing(&options.vhost);
        if matches!(self, Self::ListVhostLimits { all: false }) {
            options.require_vhost().await?;
        }
        let mut list = options.target.get(&listing.path).await?;
        edit(&mut list);
        self.adapt(&mut list, options).await?;
        let unknown = columns::unknown(&listing.path, &listing.columns, &list);
        if !unknown.is_empty() {
            let unknown = unknown.join(",");
            return Err(Failure::usage(format!("Info key(s) {unknown} are not supported")).into());
        }
        if matches!(self, Self::ListQueues { .. }) {
            // rabbitmq: scripts skip this line by its number
            options.print_info(&format!("Timeout: {}.0 seconds ...", options.timeout));
        }
        options.print_info(&format!("{} ...", listing.title));
        if self.is_single_limits() && options.formatter == Format::Table {
            // rabbitmq: the limits of one vhost or user, as JSON
            let mut limits = list[0].get("value").cloned().unwrap_or_else(|| json!({}));
            limits.sort_all_objects();
            print_json(&limits.to_string());
            return Ok(());
        }
        let mut table = Table::from_json(&list, &listing.columns);
        // The JSON and Erlang formats keep the value's structure.
        if let Some(column) = self.json_column()
            && !matches!(options.formatter, Format::Json | Format::Erlang)
        {
            table.serialise_column(column);
        }
        options.print_table(&table);
        Ok(())
    }

    fn listing<'a>(&'a self, vhost: &str) -> Listing<'a> {
        let v = path_segment(vhost);
        let in_vhost = |what: &str, resource: &str, columns: Vec<&'a str>| Listing {
            title: format!("Listing {what} for vhost {vhost}"),
            path: format!("/api/{resource}/{v}"),
            columns,
        };
        let global = |what: &str, resource: String, columns: Vec<&'a str>| Listing {
            title: format!("Listing {what}"),
            path: format!("/api/{resource}"),
            columns,
        };
        let clients = |what, columns: &'a [String], defaults: &[&'a str]| {
            global(what, "connections".into(), resolve_columns(columns, defaults))
        };
        match self {
            Self::ListQueues { columns, .. } => {
                in_vhost("queues", "queues", resolve_columns(columns, QUEUES))
            }
            Self::ListUnresponsiveQueues { columns } => {
                in_vhost("unresponsive queues", "queues", resolve_columns(columns, &["name"]))
            }
            Self::ListDeprecatedFeatures { columns } => {
                let columns = resolve_columns(columns, &["name", "deprecation_phase", "state"]);
                global("deprecated features", "deprecated-features".into(), columns)
            }
            Self::ListExchanges { columns } => {
                in_vhost("exchanges", "exchanges", resolve_columns(columns, EXCHANGES))
            }
            Self::ListBindings { columns } => {
                in_vhost("bindings", "bindings", resolve_columns(columns, BINDINGS))
            }
            Self::ListConsumers { columns } => {
                in_vhost("", "consumers", resolve_columns(columns, CONSUMERS))
                    .titled(format!("Listing consumers in vhost {vhost}"))
            }
            Self::ListConnections { columns } => clients("connections", columns, CONNECTIONS),
            Self::ListAmqp10Connections { columns } => {
                clients("AMQP 1.0 connections", columns, &["pid"])
            }
            Self::ListStompConnections { columns } => {
                clients("STOMP connections", columns, STOMP_CONNECTIONS)
            }
            Self::ListMqttConnections { columns } | Self::ListWebMqttConnections { columns } => {
                clients("MQTT connections", columns, MQTT_CONNECTIONS)
            }
            Self::ListChannels { columns } => {
                global("channels", "channels".into(), resolve_columns(columns, CHANNELS))
            }
            Self::ListVhosts { columns } => {
                global("vhosts", "vhosts".into(), resolve_columns(columns, &["name"]))
            }
            Self::ListUsers => global("users", "users".into(), vec!["user=name", "tags"]),
            Self::ListPermissions => {
                let what = format!("permissions for vhost \"{vhost}\"");
                global(&what, format!("vhosts/{v}/permissions"), PERMISSIONS.to_vec())
            }
            Self::ListUserPermissions { user } => global(
                &format!("permissions for user \"{user}\""),
                format!("users/{}/permissions", path_segment(user)),
                vec!["vhost", "configure", "write", "read"],
            ),
            Self::ListTopicPermissions => global(
                &format!("topic permissions for vhost \"{vhost}\""),
                format!("vhosts/{v}/topic-permissions"),
                vec!["user", "exchange", "write", "read"],
            ),
            Self::ListUserTopicPermissions { user } => global(
                &format!("topic permissions for user \"{user}\""),
                format!("users/{}/topic-permissions", path_segment(user)),
                vec!["vhost", "exchange", "write", "read"],
            ),
            Self::ListPolicies => in_vhost("", "policies", POLICIES.to_vec())
                .titled(format!("Listing policies for vhost \"{vhost}\"")),
            Self::ListOperatorPolicies => in_vhost("", "operator-policies", POLICIES.to_vec())
                .titled(format!("Listing operator policy overrides for vhost \"{vhost}\"")),
            Self::ListParameters => global(
                &format!("runtime parameters for vhost \"{vhost}\""),
                "parameters".into(),
                vec!["component", "name", "value"],
            ),
            Self::ListGlobalParameters => {
                global("global runtime parameters", "global-parameters".into(), NAMED.to_vec())
            }
            Self::ListFeatureFlags { columns } => {
                global("feature flags", "feature-flags".into(), resolve_columns(columns, FLAGS))
            }
            Self::ListVhostLimits { all: true } => {
                global("limits for all vhosts", "vhost-limits".into(), LIMITS.to_vec())
            }
            Self::ListVhostLimits { .. } => in_vhost("", "vhost-limits", LIMITS.to_vec())
                .titled(format!("Listing limits for vhost \"{vhost}\"")),
            Self::ListUserLimits { all: true, .. } => {
                global("limits for all users", "user-limits".into(), vec!["user", "limits=value"])
            }
            Self::ListUserLimits { user, .. } => global(
                &format!("limits for user \"{user}\""),
                format!("user-limits/{}", path_segment(user)),
                vec!["user", "limits=value"],
            ),
        }
    }

    /// Returns the column that rabbitmqctl prints as JSON text.
    fn json_column(&self) -> Option<&'static str> {
        match self {
            Self::ListPolicies | Self::ListOperatorPolicies => Some("definition"),
            Self::ListParameters | Self::ListGlobalParameters => Some("value"),
            Self::ListVhostLimits { .. } | Self::ListUserLimits { .. } => Some("limits"),
            _ => None,
        }
    }

    /// Returns whether the verb lists the limits of a single vhost or user.
    fn is_single_limits(&self) -> bool {
        matches!(
            self,
            Self::ListVhostLimits { all: false } | Self::ListUserLimits { all: false, .. }
        )
    }

    /// Filters the API's rows and adds the fields that only rabbitmqctl has.
    async fn adapt(&self, list: &mut Value, options: &Options) -> anyhow::Result<()> {
        let Some(list) = list.as_array_mut() else { return Ok(()) };
        match self {
            Self::ListQueues { filter, .. } => {
                let own =
                    if filter.local { node_name(&options.target).await? } else { String::new() };
                list.retain(|queue| filter.matches(queue, &own));
            }
            // Ansible sets an absent limit as -1, and expects to read that back.
            Self::ListVhostLimits { all: false } => {
                for limits in list.iter_mut().filter_map(|row| row["value"].as_object_mut()) {
                    for name in VHOST_LIMITS {
                        limits.entry(name).or_insert_with(|| json!(-1));
                    }
                }
            }
            Self::ListParameters => {
                options.require_vhost().await?;
                list.retain(|parameter| parameter["vhost"] == *options.vhost);
            }
            Self::ListBindings { .. } => {
                list.iter_mut().for_each(|binding| binding["source_kind"] = json!("exchange"));
            }
            Self::ListConnections { .. } => adapt_connections(list, &[""]),
            Self::ListAmqp10Connections { .. } => adapt_connections(list, &["AMQP 1", "Web AMQP"]),
            Self::ListStompConnections { .. } => adapt_connections(list, &["STOMP", "Web STOMP"]),
            Self::ListMqttConnections { .. } => adapt_connections(list, &["MQTT"]),
            Self::ListWebMqttConnections { .. } => adapt_connections(list, &["Web MQTT"]),
            Self::ListUnresponsiveQueues { .. } => list.retain(|queue| queue["state"] == "down"),
            _ => {}
        }
        Ok(())
    }
}
