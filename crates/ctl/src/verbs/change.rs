//! The verbs that change vhosts, queues and connections, and whole definitions.

use super::list::connection_name;
use super::node::node_name;
use super::request::{carry_out, delete, json_of, post, put};
use super::{Options, segment};
use crate::progress;
use anyhow::Context as _;
use clap::Subcommand;
use hyper::Method;
use serde_json::{Map, Value, json};

/// Vhosts, queues, connections, definitions.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum Change {
    /// Create a virtual host.
    AddVhost {
        name: String,
        #[arg(long)]
        description: Option<String>,
        #[arg(long)]
        tags: Option<String>,
        #[arg(long = "default-queue-type")]
        default_queue_type: Option<String>,
    },
    /// Delete a virtual host and everything in it.
    DeleteVhost { name: String },
    /// Give a virtual host these tags instead of those that it has.
    SetVhostTags { name: String, tags: Vec<String> },
    /// Change what is said of a virtual host, and what its queues are by default.
    UpdateVhostMetadata {
        name: String,
        #[arg(long)]
        description: Option<String>,
        /// With commas in between.
        #[arg(long)]
        tags: Option<String>,
        #[arg(long = "default-queue-type")]
        default_queue_type: Option<String>,
    },
    /// Let nobody delete a virtual host.
    EnableVhostDeletionProtection { name: String },
    /// Let it be deleted again.
    DisableVhostDeletionProtection { name: String },
    /// Succeed if a virtual host runs, which it does as long as it exists.
    RestartVhost,
    /// Delete a queue.
    DeleteQueue {
        name: String,
        /// Only if nothing is in it.
        #[arg(short = 'e', long = "if-empty")]
        if_empty: bool,
        /// Only if nobody consumes.
        #[arg(short = 'u', long = "if-unused")]
        if_unused: bool,
    },
    /// Remove the ready messages of a queue.
    PurgeQueue { name: String },
    /// Close a connection, named as in `list_connections pid` or `name`.
    CloseConnection { name: String, reason: String },
    /// Close the connections of a vhost.
    CloseAllConnections { reason: String },
    /// Close the connections of a user.
    CloseAllUserConnections { user: String, reason: String },
    /// Copy every message of a vhost to amq.rabbitmq.trace.
    TraceOn,
    /// Stop that.
    TraceOff,
    /// Take in a definitions file of RabbitMQ or leveret; `-` reads standard input. Ctrl-C ends it: what was taken in stays.
    ImportDefinitions { file: String },
    /// Write everything but messages to a file; `-` writes to standard output.
    ExportDefinitions { file: String },
}

impl Change {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let (vhost, v) = (&options.vhost, segment(&options.vhost));
        let (says, requests) = match self {
            Self::AddVhost { name, description, tags, default_queue_type } => {
                let body = metadata([description, tags, default_queue_type]);
                let request = put(format!("/api/vhosts/{}", segment(name)), Value::Object(body));
                (format!("Adding vhost \"{name}\" ..."), vec![request])
            }
            Self::SetVhostTags { name, tags } => {
                let says = format!(
                    "Setting tags for virtual host \"{name}\" to [{}] ...",
                    tags.join(", ")
                );
                let changed = metadata([&None, &Some(tags.join(",")), &None]);
                return change_vhost(options, &says, name, changed).await;
            }
            Self::UpdateVhostMetadata { name, description, tags, default_queue_type } => {
                let says = format!("Updating metadata of vhost \"{name}\" ...");
                let changed = metadata([description, tags, default_queue_type]);
                return change_vhost(options, &says, name, changed).await;
            }
            Self::EnableVhostDeletionProtection { name } => (
                format!(
                    "Protecting virtual host \"{name}\" from removal by updating its metadata..."
                ),
                vec![post(protection(name), json!({}))],
            ),
            Self::DisableVhostDeletionProtection { name } => (
                format!(
                    "Removing deletion protection from virtual host \"{name}\" by updating its metadata..."
                ),
                vec![delete(protection(name))],
            ),
            Self::RestartVhost => return restart_vhost(options).await,
            Self::DeleteVhost { name } => (
                format!("Deleting vhost \"{name}\" ..."),
                vec![delete(format!("/api/vhosts/{}", segment(name)))],
            ),
            Self::DeleteQueue { name, if_empty, if_unused } => (
                format!("Deleting queue '{name}' on vhost '{vhost}' ..."),
                vec![delete(format!(
                    "/api/queues/{v}/{}?if-empty={if_empty}&if-unused={if_unused}",
                    segment(name)
                ))],
            ),
            Self::PurgeQueue { name } => (
                format!("Purging queue '{name}' in vhost '{vhost}' ..."),
                vec![delete(format!("/api/queues/{v}/{}/contents", segment(name)))],
            ),
            Self::TraceOn => (
                format!("Starting tracing for vhost \"{vhost}\" ..."),
                vec![put(format!("/api/vhosts/{v}"), json!({"tracing": true}))],
            ),
            Self::TraceOff => (
                format!("Stopping tracing for vhost \"{vhost}\" ..."),
                vec![put(format!("/api/vhosts/{v}"), json!({"tracing": false}))],
            ),
            Self::CloseConnection { name, reason } => {
                options.say(&format!("Closing connection {name}, reason: {reason}..."));
                return close(options, &connection_name(name), reason).await;
            }
            Self::CloseAllConnections { reason } => {
                options
                    .say(&format!("Closing all connections in vhost {vhost}, reason: {reason}..."));
                return close_those(options, reason, |c| c["vhost"] == **vhost).await;
            }
            Self::CloseAllUserConnections { user, reason } => {
                options
                    .say(&format!("Closing all connections of user {user}, reason: {reason}..."));
                return close_those(options, reason, |c| c["user"] == **user).await;
            }
            Self::ImportDefinitions { file } => return import(options, file).await,
            Self::ExportDefinitions { file } => return export(options, file).await,
        };
        carry_out(options, &says, requests).await
    }
}

fn protection(vhost: &str) -> String {
    format!("/api/vhosts/{}/deletion/protection", segment(vhost))
}

/// Description, tags and default queue type of a vhost, as far as they were given.
fn metadata(given: [&Option<String>; 3]) -> Map<String, Value> {
    let keys = ["description", "tags", "default_queue_type"].into_iter().zip(given);
    keys.filter_map(|(key, value)| Some((key.to_owned(), json!(value.as_ref()?)))).collect()
}

/// Changes some of what is said of a vhost, and leaves the rest.
async fn change_vhost(
    options: &Options,
    says: &str,
    name: &str,
    changed: Map<String, Value>,
) -> anyhow::Result<()> {
    options.say(says);
    let path = format!("/api/vhosts/{}", segment(name));
    let shown = options.target.get(&path).await?;
    let mut body = Map::new();
    for key in ["description", "default_queue_type"] {
        body.insert(key.to_owned(), shown[key].clone());
    }
    let tags = shown["tags"].as_array().into_iter().flatten().filter_map(Value::as_str);
    body.insert("tags".to_owned(), json!(tags.collect::<Vec<_>>().join(",")));
    body.extend(changed);
    options.target.call(Method::PUT, &path, Some(&Value::Object(body))).await.map(drop)
}

async fn restart_vhost(options: &Options) -> anyhow::Result<()> {
    let (vhost, node) = (&options.vhost, node_name(options).await?);
    options.say(&format!("Trying to restart vhost '{vhost}' on node '{node}' ..."));
    let path = format!("/api/vhosts/{}/start/{}", segment(vhost), segment(&node));
    options.target.call(Method::POST, &path, Some(&json!({}))).await?;
    options.say(&format!("Vhost '{vhost}' is already running on node '{node}'"));
    Ok(())
}

async fn close(options: &Options, name: &str, reason: &str) -> anyhow::Result<()> {
    let path = format!("/api/connections/{}", segment(name));
    options.target.close(&path, reason).await
}

async fn close_those(
    options: &Options,
    reason: &str,
    those: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    let connections = options.target.get("/api/connections").await?;
    let names = connections.as_array().into_iter().flatten().filter(|c| those(c));
    for name in names.filter_map(|connection| connection["name"].as_str()) {
        close(options, name, reason).await?;
    }
    Ok(())
}

async fn import(options: &Options, file: &str) -> anyhow::Result<()> {
    options.say(&format!("Importing definitions in JSON from a file at \"{file}\" ..."));
    let text = if file == "-" {
        std::io::read_to_string(std::io::stdin()).context("standard input cannot be read")?
    } else {
        std::fs::read_to_string(file).with_context(|| format!("{file} cannot be read"))?
    };
    let definitions = json_of("file", &text)?;
    let target = &options.target;
    let work = target.call(Method::POST, "/api/definitions", Some(&definitions));
    progress::shown("Importing", work, async || progress::objects(target).await).await.map(drop)
}

async fn export(options: &Options, file: &str) -> anyhow::Result<()> {
    let definitions = options.target.get("/api/definitions").await?;
    let text = format!("{definitions:#}\n");
    if file == "-" {
        super::print(&text);
        return Ok(());
    }
    options.say(&format!("Exporting definitions in JSON to a file at \"{file}\" ..."));
    std::fs::write(file, text).with_context(|| format!("{file} cannot be written"))
}
