//! The `list_*` verbs: rabbitmqctl's listings, built from the management API's.

use super::node::node_name;
use super::table::{Format, Table};
use super::{Options, columns, print, segment};
use crate::failure::Failure;
use clap::Subcommand;
use serde_json::{Value, json};

/// Verbs that list objects. Columns may have their rabbitmqctl or management API names.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
#[expect(clippy::enum_variant_names, reason = "they are rabbitmqctl's names")]
pub(super) enum Look {
    /// List the queues of a virtual host.
    ListQueues {
        /// Columns to print, such as `type`, `state`, `consumers`, `messages_ready`,
        /// `messages_unacknowledged`, `leader` or `policy` [default: name messages].
        columns: Vec<String>,
        #[command(flatten)]
        which: Which,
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
        /// Columns to print, such as `name`, `pid`, `vhost`, `channels` or `ssl` [default: `user
        /// peer_host peer_port state`].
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
pub(super) struct Which {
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

impl Which {
    fn has(&self, queue: &Value, own: &str) -> bool {
        let online = queue["state"] != "down";
        (!self.online || online)
            && (!self.offline || !online)
            && (!self.local || queue["node"] == *own)
    }
}

/// The title, API path and columns of a listing.
struct Source<'a> {
    title: String,
    path: String,
    columns: Vec<&'a str>,
}

impl Source<'_> {
    fn titled(self, title: String) -> Self {
        Self { title, ..self }
    }
}

/// Returns a connection name without spaces, `HOST:PORT->HOST:PORT`, which stands in for RabbitMQ's
/// process id in scripts.
fn one_word(name: &str) -> String {
    name.replace(' ', "")
}

/// Restores a connection name from the result of [`one_word`].
pub(super) fn connection_name(given: &str) -> String {
    one_word(given).replace("->", " -> ")
}

/// Default columns. In these lists, `a=b` maps the rabbitmqctl name `a` to the API key `b`.
const QUEUES: &[&str] = &["name", "messages"];

/// Non-default queue columns whose API key differs from their rabbitmqctl name.
const QUEUES_ALSO: &[&str] = &[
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
const CHANNELS: &[&str] = &["pid=name", "user", "consumer_count", "messages_unacknowledged"];
const PERMISSIONS: &[&str] = &["user", "configure", "write", "read"];
const POLICIES: &[&str] = &["vhost", "name", "pattern", "apply-to", "definition", "priority"];

/// Resolves the requested columns by rabbitmqctl or API name. Returns the defaults if none were
/// requested.
fn wanted<'a>(given: &'a [String], usual: &[&'a str]) -> Vec<&'a str> {
    if given.is_empty() {
        return usual.to_vec();
    }
    let all = usual.iter().chain(QUEUES_ALSO);
    let known = |name: &str| {
        let shown = |column: &&str| column.split_once('=').is_some_and(|(shown, _)| shown == name);
        all.clone().copied().find(shown)
    };
    given.iter().map(|name| known(name).unwrap_or(name)).collect()
}

impl Look {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let source = self.source(&options.vhost);
        let mut list = options.target.get(&source.path).await?;
        self.adapt(&mut list, options).await?;
        let unknown = columns::unknown(&source.path, &source.columns, &list);
        if !unknown.is_empty() {
            let unknown = unknown.join(",");
            return Err(Failure::usage(format!("Info key(s) {unknown} are not supported")).into());
        }
        options.say(&format!("{} ...", source.title));
        if self.is_of_one() && options.formatter == Format::Table {
            // rabbitmq: the limits of one vhost or user, as JSON
            let limits = list[0].get("value").map_or_else(|| "{}".to_owned(), Value::to_string);
            print(&format!("{limits}\n"));
            return Ok(());
        }
        options.show(&Table::of(&list, &source.columns));
        Ok(())
    }

    fn source<'a>(&'a self, vhost: &str) -> Source<'a> {
        let v = segment(vhost);
        let of_vhost = |what: &str, resource: &str, columns: Vec<&'a str>| Source {
            title: format!("Listing {what} for vhost {vhost}"),
            path: format!("/api/{resource}/{v}"),
            columns,
        };
        let of_all = |what: &str, resource: String, columns: Vec<&'a str>| Source {
            title: format!("Listing {what}"),
            path: format!("/api/{resource}"),
            columns,
        };
        match self {
            Self::ListQueues { columns, .. } => {
                of_vhost("queues", "queues", wanted(columns, QUEUES))
            }
            Self::ListUnresponsiveQueues { columns } => {
                of_vhost("unresponsive queues", "queues", wanted(columns, &["name"]))
            }
            Self::ListDeprecatedFeatures { columns } => {
                let columns = wanted(columns, &["name", "deprecation_phase", "state"]);
                of_all("deprecated features", "deprecated-features".into(), columns)
            }
            Self::ListExchanges { columns } => {
                of_vhost("exchanges", "exchanges", wanted(columns, EXCHANGES))
            }
            Self::ListBindings { columns } => {
                of_vhost("bindings", "bindings", wanted(columns, BINDINGS))
            }
            Self::ListConsumers { columns } => {
                of_vhost("", "consumers", wanted(columns, CONSUMERS))
                    .titled(format!("Listing consumers in vhost {vhost}"))
            }
            Self::ListConnections { columns } => {
                of_all("connections", "connections".into(), wanted(columns, CONNECTIONS))
            }
            Self::ListChannels { columns } => {
                of_all("channels", "channels".into(), wanted(columns, CHANNELS))
            }
            Self::ListVhosts { columns } => {
                of_all("vhosts", "vhosts".into(), wanted(columns, &["name"]))
            }
            Self::ListUsers => of_all("users", "users".into(), vec!["user=name", "tags"]),
            Self::ListPermissions => Source {
                title: format!("Listing permissions for vhost \"{vhost}\""),
                path: format!("/api/vhosts/{v}/permissions"),
                columns: PERMISSIONS.to_vec(),
            },
            Self::ListUserPermissions { user } => of_all(
                &format!("permissions for user \"{user}\""),
                format!("users/{}/permissions", segment(user)),
                vec!["vhost", "configure", "write", "read"],
            ),
            Self::ListTopicPermissions => Source {
                title: format!("Listing topic permissions for vhost \"{vhost}\""),
                path: format!("/api/vhosts/{v}/topic-permissions"),
                columns: vec!["user", "exchange", "write", "read"],
            },
            Self::ListUserTopicPermissions { user } => of_all(
                &format!("topic permissions for user \"{user}\""),
                format!("users/{}/topic-permissions", segment(user)),
                vec!["vhost", "exchange", "write", "read"],
            ),
            Self::ListPolicies => of_vhost("", "policies", POLICIES.to_vec())
                .titled(format!("Listing policies for vhost \"{vhost}\"")),
            Self::ListOperatorPolicies => of_vhost("", "operator-policies", POLICIES.to_vec())
                .titled(format!("Listing operator policy overrides for vhost \"{vhost}\"")),
            Self::ListParameters => of_all(
                &format!("runtime parameters for vhost \"{vhost}\""),
                "parameters".into(),
                vec!["component", "name", "value"],
            ),
            Self::ListGlobalParameters => {
                let columns = vec!["name", "value"];
                of_all("global runtime parameters", "global-parameters".into(), columns)
            }
            Self::ListFeatureFlags { columns } => {
                let columns = wanted(columns, &["name", "state"]);
                of_all("feature flags", "feature-flags".into(), columns)
            }
            Self::ListVhostLimits { all: true } => {
                let columns = vec!["vhost", "limits=value"];
                of_all("limits for all vhosts", "vhost-limits".into(), columns)
            }
            Self::ListVhostLimits { .. } => Source {
                title: format!("Listing limits for vhost \"{vhost}\""),
                path: format!("/api/vhost-limits/{v}"),
                columns: vec!["vhost", "limits=value"],
            },
            Self::ListUserLimits { all: true, .. } => {
                of_all("limits for all users", "user-limits".into(), vec!["user", "limits=value"])
            }
            Self::ListUserLimits { user, .. } => of_all(
                &format!("limits for user \"{user}\""),
                format!("user-limits/{}", segment(user)),
                vec!["user", "limits=value"],
            ),
        }
    }

    /// Returns whether the verb lists the limits of a single vhost or user.
    fn is_of_one(&self) -> bool {
        matches!(
            self,
            Self::ListVhostLimits { all: false } | Self::ListUserLimits { all: false, .. }
        )
    }

    /// Filters the API's rows and adds the fields that only rabbitmqctl has.
    async fn adapt(&self, list: &mut Value, options: &Options) -> anyhow::Result<()> {
        let Some(list) = list.as_array_mut() else { return Ok(()) };
        match self {
            Self::ListQueues { which, .. } => {
                let own = if which.local { node_name(options).await? } else { String::new() };
                list.retain(|queue| which.has(queue, &own));
            }
            Self::ListParameters => {
                list.retain(|parameter| parameter["vhost"] == *options.vhost);
            }
            Self::ListBindings { .. } => {
                list.iter_mut().for_each(|binding| binding["source_kind"] = json!("exchange"));
            }
            Self::ListConnections { .. } => list.iter_mut().for_each(|connection| {
                let name = connection["name"].as_str().unwrap_or_default();
                connection["pid"] = json!(one_word(name));
            }),
            Self::ListUnresponsiveQueues { .. } => list.retain(|queue| queue["state"] == "down"),
            _ => {}
        }
        Ok(())
    }
}
