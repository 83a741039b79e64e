//! Verbs that list the clients, groups and stored offsets of streams.
// rabbitmq: rabbitmq-streams

use super::{partitions, read_stream};
use crate::failure::Failure;
use crate::verbs::list::connection_pid;
use crate::verbs::table::Table;
use crate::verbs::workbench::print_note;
use crate::verbs::{Options, path_segment};
use clap::{Args, Subcommand};
use leveret_api::{StreamGroup, StreamGroupMember, to_json};
use leveret_client::http::Method;
use serde_json::{Value, json};

/// The columns of a listing: `a=b` shows the field `b` under rabbitmqctl's name `a`.
struct Columns {
    defaults: &'static str,
    others: &'static str,
}

const CONNECTIONS: Columns = Columns {
    defaults: "node conn_name=name",
    others: "auth_mechanism client_properties connected_at connection_state=state frame_max \
             heartbeat=timeout host peer_cert_issuer peer_cert_subject peer_cert_validity \
             peer_host peer_port pid port ssl ssl_cipher ssl_hash ssl_key_exchange ssl_protocol \
             subscriptions user vhost",
};

const CONSUMERS: Columns = Columns {
    defaults: "subscription_id stream=queue.name messages_consumed=consumed offset offset_lag \
               credits active activity_status properties",
    others: "connection_pid=pid node=connection_details.node",
};

const PUBLISHERS: Columns = Columns {
    defaults: "publisher_id stream=queue.name reference messages_published=published \
               messages_confirmed=confirmed messages_errored=errored",
    others: CONSUMERS.others,
};

const GROUPS: Columns =
    Columns { defaults: "stream reference=name partition_index consumers", others: "" };

const MEMBERS: Columns =
    Columns { defaults: "subscription_id connection_name state", others: "consumer_tag" };

const LAG: [&str; 6] = ["reference=name", "stream", "offset", "lag", "lag_seconds", "consumers"];

/// Verbs that list the clients, groups and stored offsets of streams.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(in crate::verbs) enum StreamListVerb {
    /// Show how far each group is behind, also while its consumers are down.
    ListStreamLag {
        /// Name of a stream [default: all in the virtual host].
        #[arg(long)]
        stream: Option<String>,
        /// Name of a super stream, to show its partitions.
        #[arg(long = "super-stream", value_name = "NAME", conflicts_with = "stream")]
        super_stream: Option<String>,
        /// Show only the group with this name.
        #[arg(long)]
        reference: Option<String>,
    },
    /// List a stream's stored offsets and the sequences of its publishers.
    ListStreamTracking {
        /// Name of the stream.
        stream: String,
        /// List both, which is the default.
        #[arg(long, conflicts_with_all = ["offset", "writer"])]
        all: bool,
        /// List only the offsets.
        #[arg(long, conflicts_with = "writer")]
        offset: bool,
        /// List only the sequences.
        #[arg(long)]
        writer: bool,
    },
    /// List the groups of a virtual host that have members.
    ListStreamConsumerGroups {
        /// Columns to print [default: `stream reference partition_index consumers`].
        columns: Vec<String>,
    },
    /// List the members of a group.
    ListStreamGroupConsumers {
        #[command(flatten)]
        group: Group,
        /// Columns to print, such as `consumer_tag` [default: `subscription_id connection_name
        /// state`].
        columns: Vec<String>,
    },
    /// List the connections of the stream protocol.
    ListStreamConnections {
        /// Columns to print, such as `user` or `subscriptions` [default: `node conn_name`].
        columns: Vec<String>,
    },
    /// List the stream protocol's consumers in a virtual host.
    ListStreamConsumers {
        /// Columns to print, such as `stream`, `offset_lag` or `connection_pid`.
        columns: Vec<String>,
    },
    /// List the stream protocol's publishers in a virtual host.
    ListStreamPublishers {
        /// Columns to print, such as `stream`, `reference` or `connection_pid`.
        columns: Vec<String>,
    },
    /// Checks only that the group exists, because it always regains an active member.
    #[command(hide = true)]
    ActivateStreamConsumer(Group),
}

/// A group that has members.
#[derive(Debug, Args)]
pub(in crate::verbs) struct Group {
    /// Name of the stream.
    #[arg(long)]
    stream: String,
    /// Name of the group.
    #[arg(long)]
    reference: String,
}

impl StreamListVerb {
    pub(in crate::verbs) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let vhost = path_segment(&options.vhost);
        let mut notes = Vec::new();
        let (what, columns, rows) = match self {
            Self::ListStreamLag { stream, super_stream, reference } => {
                let mut groups = groups_of(options, stream.as_ref(), super_stream.as_ref()).await?;
                groups.retain(|group| reference.as_ref().is_none_or(|name| *name == group.name));
                notes.extend(groups.iter().filter_map(out_of_range_note));
                ("the lag of groups".to_owned(), LAG.to_vec(), groups.iter().map(lag_row).collect())
            }
            Self::ListStreamTracking { stream, offset, writer, .. } => {
                let mut rows = tracking_rows(options, stream).await?;
                rows.retain(|row| if row["type"] == "offset" { !writer } else { !offset });
                let what = format!("tracking information for stream {stream}");
                (what, vec!["type", "name", "tracking_value"], rows)
            }
            Self::ListStreamConsumerGroups { columns } => {
                let groups = groups_of(options, None, None).await?;
                let rows = groups.iter().filter(|group| group.consumers > 0).map(group_row);
                ("stream consumer groups".to_owned(), GROUPS.select(columns)?, rows.collect())
            }
            Self::ListStreamGroupConsumers { group, columns } => {
                let rows = group.members(options).await?.iter().map(member_row).collect();
                ("group consumers".to_owned(), MEMBERS.select(columns)?, rows)
            }
            Self::ListStreamConnections { columns } => {
                let columns = CONNECTIONS.select(columns)?;
                let mut rows = clients(options, "/api/stream/connections").await?;
                if columns.contains(&"subscriptions") {
                    count_subscriptions(
                        &mut rows,
                        &clients(options, "/api/stream/consumers").await?,
                    );
                }
                ("stream connections".to_owned(), columns, rows)
            }
            Self::ListStreamConsumers { columns } => {
                options.require_vhost().await?;
                let rows = clients(options, &format!("/api/stream/consumers/{vhost}")).await?;
                ("stream consumers".to_owned(), CONSUMERS.select(columns)?, rows)
            }
            Self::ListStreamPublishers { columns } => {
                options.require_vhost().await?;
                let rows = clients(options, &format!("/api/stream/publishers/{vhost}")).await?;
                ("stream publishers".to_owned(), PUBLISHERS.select(columns)?, rows)
            }
            Self::ActivateStreamConsumer(group) => {
                options.print_info("Activating a consumer in the group ...");
                group.members(options).await?;
                options.print_result("OK", Value::Null);
                return Ok(());
            }
        };
        options.print_info(&format!("Listing {what} ..."));
        options.print_table(&Table::from_json(&Value::Array(rows), &columns));
        notes.iter().for_each(|note| print_note(note));
        Ok(())
    }
}

impl Columns {
    /// Returns the columns with the given names, or the defaults if there are none.
    fn select(&self, given: &[String]) -> Result<Vec<&'static str>, Failure> {
        if given.is_empty() {
            return Ok(self.defaults.split_whitespace().collect());
        }
        let find = |name: &str| {
            let mut all = self.defaults.split_whitespace().chain(self.others.split_whitespace());
            let found = all.find(|column| column.split('=').next() == Some(name));
            found.ok_or_else(|| Failure::usage(format!("Info key(s) {name} are not supported")))
        };
        let names = given.iter().flat_map(|names| names.split(',')).map(str::trim);
        names.filter(|name| !name.is_empty()).map(find).collect()
    }
}

impl Group {
    async fn members(&self, options: &Options) -> anyhow::Result<Vec<StreamGroupMember>> {
        let mut groups = read_stream(options, &self.stream).await?.groups.into_iter();
        let group = groups.find(|group| group.name == self.reference && group.consumers > 0);
        let missing = || Failure::unavailable("The group does not exist");
        Ok(group.and_then(|group| group.members).ok_or_else(missing)?)
    }
}

/// Returns the groups of a stream, of a super stream or of the vhost, by name and then by stream.
async fn groups_of(
    options: &Options,
    stream: Option<&String>,
    super_stream: Option<&String>,
) -> anyhow::Result<Vec<StreamGroup>> {
    if let Some(stream) = stream {
        return Ok(read_stream(options, stream).await?.groups);
    }
    options.require_vhost().await?;
    let path = format!("/api/leveret/stream-groups/{}", path_segment(&options.vhost));
    let mut groups = options.target.list::<StreamGroup>(&path).await?;
    if let Some(name) = super_stream {
        let streams = partitions(options, name).await?;
        groups.retain(|group| streams.contains(&group.stream));
    }
    groups.sort_by(|a, b| (&a.name, &a.stream).cmp(&(&b.name, &b.stream)));
    Ok(groups)
}

async fn tracking_rows(options: &Options, stream: &str) -> anyhow::Result<Vec<Value>> {
    let stream = read_stream(options, stream).await?;
    let writers = stream.writers.into_iter().map(|(name, sequence)| ("writer", name, sequence));
    let offsets = stream.groups.into_iter().map(|group| ("offset", group.name, group.offset));
    let known = writers.chain(offsets).filter(|(.., value)| value.is_some());
    let row = |(kind, name, value)| json!({"type": kind, "name": name, "tracking_value": value});
    Ok(known.map(row).collect())
}

/// Returns a list of the stream protocol, with the `pid` of each item's connection.
async fn clients(options: &Options, path: &str) -> anyhow::Result<Vec<Value>> {
    let Some(Value::Array(mut rows)) = options.target.call_optional(Method::GET, path).await?
    else {
        let text = "the node has no stream listener; enable the plugin rabbitmq_stream";
        return Err(Failure::unavailable(text).into());
    };
    for row in rows.iter_mut().filter(|row| row.is_object()) {
        let name = row["connection_details"]["name"].as_str().or_else(|| row["name"].as_str());
        row["pid"] = connection_pid(name.unwrap_or_default()).into();
    }
    Ok(rows)
}

fn count_subscriptions(connections: &mut [Value], consumers: &[Value]) {
    let mut counts = std::collections::HashMap::<_, u64>::new();
    for consumer in consumers {
        *counts.entry(consumer["pid"].to_string()).or_default() += 1;
    }
    for connection in connections.iter_mut().filter(|row| row.is_object()) {
        let count = counts.get(&connection["pid"].to_string()).copied().unwrap_or(0);
        connection["subscriptions"] = count.into();
    }
}

fn lag_row(group: &StreamGroup) -> Value {
    let mut row = to_json(group);
    row["lag_seconds"] = group.lag_ms.map(|ms| ms / 1000).into();
    row
}

/// Describes a stored offset outside its stream, for which the lag looks harmless.
fn out_of_range_note(group: &StreamGroup) -> Option<String> {
    let StreamGroup { name, stream, missed, ahead, .. } = group;
    let fault = match (missed, ahead) {
        (0, 0) => return None,
        (_, 0) => format!("{missed} unread messages were removed"),
        _ => format!("the stored offset is {ahead} beyond the end"),
    };
    Some(format!("group '{name}' of stream '{stream}': {fault}"))
}

fn group_row(group: &StreamGroup) -> Value {
    let mut row = to_json(group);
    row["partition_index"] = group.partition_index.map_or(-1, i64::from).into();
    row
}

fn member_row(member: &StreamGroupMember) -> Value {
    let mut row = to_json(member);
    let id = member.consumer_tag.strip_prefix("stream.subid-");
    row["subscription_id"] = id.and_then(|id| id.parse::<u8>().ok()).into();
    let connectivity = if member.connected { "connected" } else { "disconnected" };
    row["state"] = format!("{} ({connectivity})", member.state).into();
    row
}
