//! The verbs that look: rabbitmqctl's lists, from the lists of the management API.

use super::node::node_name;
use super::table::{Format, Table};
use super::{Options, columns, print, segment};
use crate::failure::Failure;
use clap::Subcommand;
use serde_json::{Value, json};

/// Lists. Columns are those of the management API and of rabbitmqctl.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
#[expect(clippy::enum_variant_names, reason = "they are rabbitmqctl's names")]
pub(super) enum Look {
    /// Queues of a vhost.
    ListQueues {
        columns: Vec<String>,
        #[command(flatten)]
        which: Which,
    },
    /// Exchanges of a vhost.
    ListExchanges { columns: Vec<String> },
    /// Bindings of a vhost.
    ListBindings { columns: Vec<String> },
    /// Consumers of a vhost.
    ListConsumers { columns: Vec<String> },
    /// Connections of clients.
    ListConnections { columns: Vec<String> },
    /// Channels of clients.
    ListChannels { columns: Vec<String> },
    /// Virtual hosts.
    ListVhosts { columns: Vec<String> },
    /// Users and their tags.
    ListUsers,
    /// Who may do what in a vhost.
    ListPermissions,
    /// What a user may do.
    ListUserPermissions { user: String },
    /// Who may use which routing keys in a vhost.
    ListTopicPermissions,
    /// Which routing keys a user may use.
    ListUserTopicPermissions { user: String },
    /// Policies of a vhost.
    ListPolicies,
    /// Operator policies of a vhost.
    ListOperatorPolicies,
    /// Runtime parameters of a vhost.
    ListParameters,
    /// Runtime parameters of the whole broker.
    ListGlobalParameters,
    /// Queues of a vhost that nobody leads.
    ListUnresponsiveQueues { columns: Vec<String> },
    /// RabbitMQ's deprecated features, and whether they may be used.
    ListDeprecatedFeatures { columns: Vec<String> },
    /// RabbitMQ's feature flags, which are always on.
    ListFeatureFlags { columns: Vec<String> },
    /// Limits of a vhost.
    ListVhostLimits {
        /// Of all vhosts.
        #[arg(long = "global")]
        all: bool,
    },
    /// Limits of a user.
    ListUserLimits {
        #[arg(long, default_value = "guest")]
        user: String,
        /// Of all users.
        #[arg(long = "global")]
        all: bool,
    },
}

/// Which queues.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Which {
    /// Only those that somebody leads.
    #[arg(long)]
    online: bool,
    /// Only those that nobody leads.
    #[arg(long)]
    offline: bool,
    /// Only those that the broker leads which is asked.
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

/// Where a list comes from and what of it is shown.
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

/// The name of a connection as a script can pass it on, in place of RabbitMQ's process: `HOST:PORT->HOST:PORT`.
fn one_word(name: &str) -> String {
    name.replace(' ', "")
}

/// The name that [`one_word`] was made of.
pub(super) fn connection_name(given: &str) -> String {
    one_word(given).replace("->", " -> ")
}

/// The default columns, and what rabbitmqctl calls otherwise than the API.
const QUEUES: &[&str] = &["name", "messages"];

/// Columns of queues that the API calls otherwise, and that are not shown unless asked for.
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

/// Columns that were asked for, by rabbitmqctl's or the API's name; the usual ones when none was.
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

    /// Whether it is about the limits of one vhost or user.
    fn is_of_one(&self) -> bool {
        matches!(
            self,
            Self::ListVhostLimits { all: false } | Self::ListUserLimits { all: false, .. }
        )
    }

    /// What rabbitmqctl's lists have and the API's lack, and the other way round.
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
