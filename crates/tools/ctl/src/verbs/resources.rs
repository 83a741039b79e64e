//! Verbs that manage vhosts, queues, connections and definitions.

use super::list::connection_name;
use super::listeners::node_name;
use super::request::{delete, post, put, send_all};
use super::{Options, path_segment};
use crate::output::print_json;
use crate::progress;
use anyhow::Context as _;
use clap::Subcommand;
use leveret_api::{Connection, Queue, Vhost, VhostRequest, Words};
use leveret_client::escape;
use leveret_client::http::Method;
use serde_json::{Value, json};
use std::fs::{File, Permissions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};

/// Verbs for vhosts, queues, connections and definitions.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum ResourceVerb {
    /// Create a virtual host.
    AddVhost {
        /// Name of the virtual host.
        name: String,
        /// Free-form description [default: none].
        #[arg(long)]
        description: Option<String>,
        /// Comma-separated tags [default: none].
        #[arg(long)]
        tags: Option<String>,
        /// Type of queues declared without x-queue-type: classic, quorum or stream [default: the
        /// broker's default].
        #[arg(long = "default-queue-type")]
        default_queue_type: Option<String>,
    },
    /// Delete a virtual host and everything in it.
    DeleteVhost {
        /// Name of the virtual host.
        name: String,
    },
    /// Replace the tags of a virtual host.
    SetVhostTags {
        /// Name of the virtual host.
        name: String,
        /// The new tags; give none to remove all tags.
        tags: Vec<String>,
    },
    /// Change a vhost's description, tags or default queue type.
    UpdateVhostMetadata {
        /// Name of the virtual host.
        name: String,
        /// New description [default: keep the current one].
        #[arg(long)]
        description: Option<String>,
        /// New comma-separated tags [default: keep the current ones].
        #[arg(long)]
        tags: Option<String>,
        /// Type of queues declared without x-queue-type: classic, quorum or stream [default: keep
        /// the current one].
        #[arg(long = "default-queue-type")]
        default_queue_type: Option<String>,
    },
    /// Protect a virtual host from deletion.
    EnableVhostDeletionProtection {
        /// Name of the virtual host.
        name: String,
    },
    /// Allow a protected virtual host to be deleted.
    DisableVhostDeletionProtection {
        /// Name of the virtual host.
        name: String,
    },
    /// Check that a virtual host exists; restarts nothing.
    ///
    /// A virtual host runs for as long as it exists. Select it with --vhost.
    RestartVhost,
    /// Delete a queue and its messages.
    DeleteQueue {
        /// Name of the queue.
        name: String,
        /// Fail if the queue contains messages.
        #[arg(short = 'e', long = "if-empty")]
        if_empty: bool,
        /// Fail if the queue has consumers.
        #[arg(short = 'u', long = "if-unused")]
        if_unused: bool,
    },
    /// Delete all ready messages of a queue.
    ///
    /// Delayed retries are removed too. Unacknowledged messages are not affected.
    PurgeQueue {
        /// Name of the queue.
        name: String,
    },
    /// Close one client connection.
    CloseConnection {
        /// The connection's `name` or `pid`, as shown by `list_connections name pid`.
        name: String,
        /// Explanation sent to the client.
        reason: String,
    },
    /// Close all client connections of a virtual host.
    CloseAllConnections {
        /// Close the connections of all virtual hosts.
        #[arg(long = "global")]
        all: bool,
        /// Explanation sent to the clients.
        reason: String,
    },
    /// Close all client connections of a user.
    CloseAllUserConnections {
        /// Name of the user.
        user: String,
        /// Explanation sent to the clients.
        reason: String,
    },
    /// Start copying a vhost's messages to amq.rabbitmq.trace.
    TraceOn,
    /// Stop copying a vhost's messages to amq.rabbitmq.trace.
    TraceOff,
    /// Import a RabbitMQ or leveret definitions file.
    ///
    /// Ctrl-C stops the import; definitions imported so far remain.
    ImportDefinitions {
        /// Path of the JSON file, or `-` for standard input.
        #[arg(default_value = "-")]
        file: String,
    },
    /// Export users, vhosts, policies and topology as JSON.
    ///
    /// The export contains all definitions, but no messages.
    ExportDefinitions {
        /// Path of the file to write, or `-` for standard output.
        file: String,
    },
}

impl ResourceVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let vhost = &options.vhost;
        let v = path_segment(&options.vhost);
        let (message, requests) = match self {
            Self::AddVhost { name, description, tags, default_queue_type } => {
                let body = metadata([description, tags, default_queue_type]);
                let request = put(format!("/api/vhosts/{}", path_segment(name)), &body);
                (format!("Adding vhost \"{name}\" ..."), vec![request])
            }
            Self::SetVhostTags { name, tags } => {
                let message = format!(
                    "Setting tags for virtual host \"{name}\" to [{}] ...",
                    tags.join(", ")
                );
                let changed = metadata([&None, &Some(tags.join(",")), &None]);
                return update_vhost(options, &message, name, changed).await;
            }
            Self::UpdateVhostMetadata { name, description, tags, default_queue_type } => {
                let message = format!("Updating metadata of vhost \"{name}\" ...");
                let changed = metadata([description, tags, default_queue_type]);
                return update_vhost(options, &message, name, changed).await;
            }
            Self::EnableVhostDeletionProtection { name } => (
                format!(
                    "Protecting virtual host \"{name}\" from removal by updating its metadata..."
                ),
                vec![post(protection_path(name), &json!({}))],
            ),
            Self::DisableVhostDeletionProtection { name } => (
                format!(
                    "Removing deletion protection from virtual host \"{name}\" by updating its metadata..."
                ),
                vec![delete(protection_path(name))],
            ),
            Self::RestartVhost => return restart_vhost(options).await,
            Self::DeleteVhost { name } => (
                format!("Deleting vhost \"{name}\" ..."),
                vec![delete(format!("/api/vhosts/{}", path_segment(name)))],
            ),
            Self::DeleteQueue { name, if_empty, if_unused } => {
                let query = format!("if-empty={if_empty}&if-unused={if_unused}");
                return delete_queue(options, name, &query).await;
            }
            Self::PurgeQueue { name } => (
                format!("Purging queue '{name}' in vhost '{vhost}' ..."),
                vec![delete(format!("/api/queues/{v}/{}/contents", path_segment(name)))],
            ),
            Self::TraceOn | Self::TraceOff => return self.set_tracing(options).await,
            Self::CloseConnection { name, reason } => {
                options.print_info(&format!("Closing connection {name}, reason: {reason}..."));
                return close(options, &connection_name(name), reason).await;
            }
            Self::CloseAllConnections { all, reason } => {
                let scope =
                    if *all { "across all vhosts".into() } else { format!("in vhost {vhost}") };
                options
                    .print_info(&format!("Closing all connections {scope}, reason: {reason}..."));
                let n = close_matching(options, reason, |c| *all || c.vhost == *vhost).await?;
                return options.print_value(&format!("Closed {n} connections")).await;
            }
            Self::CloseAllUserConnections { user, reason } => {
                options.print_info(&format!(
                    "Closing connections of user {user}, reason: {reason}..."
                ));
                return close_matching(options, reason, |c| c.user == *user).await.map(drop);
            }
            Self::ImportDefinitions { file } => return import(options, file).await,
            Self::ExportDefinitions { file } => return export(options, file).await,
        };
        let result = send_all(options, &message, requests).await;
        if let Self::DeleteVhost { name } = self
            && result.is_err()
        {
            options.require(&format!("/api/vhosts/{}", path_segment(name))).await?;
        }
        result
    }

    /// A plain PUT would create a missing vhost, and reset the metadata of an existing one.
    async fn set_tracing(&self, options: &Options) -> anyhow::Result<()> {
        let vhost = &options.vhost;
        let is_on = matches!(self, Self::TraceOn);
        let (action, state) =
            if is_on { ("Starting", "enabled") } else { ("Stopping", "disabled") };
        let message = format!("{action} tracing for vhost \"{vhost}\" ...");
        update_vhost(
            options,
            &message,
            vhost,
            VhostRequest { tracing: Some(is_on), ..VhostRequest::default() },
        )
        .await?;
        options.print_value(&format!("Trace {state} for vhost {vhost}")).await
    }
}

async fn delete_queue(options: &Options, name: &str, query: &str) -> anyhow::Result<()> {
    let vhost = &options.vhost;
    options.print_info(&format!("Deleting queue '{name}' on vhost '{vhost}' ..."));
    let path = format!("/api/queues/{}/{}", path_segment(vhost), path_segment(name));
    // A queue that is down has no count, and can still be deleted.
    let queue: Queue =
        options.target.read(&format!("{path}?columns=messages_ready")).await.unwrap_or_default();
    delete(format!("{path}?{query}")).send(options).await?;
    let count = queue.messages_ready.map(|n| format!(" with {n} ready messages"));
    options.print_result(
        &format!("Queue was successfully deleted{}", count.unwrap_or_default()),
        json!({}),
    );
    Ok(())
}

fn protection_path(vhost: &str) -> String {
    format!("/api/vhosts/{}/deletion/protection", path_segment(vhost))
}

/// Builds a vhost's metadata from the description, tags and default queue type that were given.
fn metadata(given: [&Option<String>; 3]) -> VhostRequest {
    let [description, tags, default_queue_type] = given.map(Option::clone);
    VhostRequest {
        description,
        tags: tags.map(Words::Text),
        default_queue_type,
        ..VhostRequest::default()
    }
}

/// Updates the given metadata fields of a vhost and preserves the others.
async fn update_vhost(
    options: &Options,
    message: &str,
    name: &str,
    changed: VhostRequest,
) -> anyhow::Result<()> {
    options.print_info(message);
    let path = format!("/api/vhosts/{}", path_segment(name));
    let current: Vhost = options.target.read(&path).await?;
    let current_type = Some(current.default_queue_type).filter(|kind| !kind.is_empty());
    let body = VhostRequest {
        description: changed.description.or(Some(current.description)),
        tags: changed.tags.or_else(|| Some(Words::List(current.tags).joined())),
        default_queue_type: changed.default_queue_type.or(current_type),
        tracing: changed.tracing.or(Some(current.tracing)),
        protected_from_deletion: None,
    };
    options.target.put(&path, &body).await
}

async fn restart_vhost(options: &Options) -> anyhow::Result<()> {
    let vhost = &options.vhost;
    let node = node_name(&options.target).await?;
    options.print_info(&format!("Trying to restart vhost '{vhost}' on node '{node}' ..."));
    let path = format!("/api/vhosts/{}/start/{}", path_segment(vhost), path_segment(&node));
    options.target.call(Method::POST, &path, Some(&json!({}))).await?;
    options
        .print_result(&format!("Vhost '{vhost}' is already running on node '{node}'"), json!({}));
    Ok(())
}

async fn close(options: &Options, name: &str, reason: &str) -> anyhow::Result<()> {
    let path = format!("/api/connections/{}", path_segment(name));
    options.target.close_connection(&path, reason).await
}

/// Closes the matching connections, and returns their number.
async fn close_matching(
    options: &Options,
    reason: &str,
    is_match: impl Fn(&Connection) -> bool,
) -> anyhow::Result<usize> {
    let mut connections = options.target.list("/api/connections").await?;
    connections.retain(is_match);
    for connection in &connections {
        close(options, &connection.name, reason).await?;
    }
    Ok(connections.len())
}

async fn import(options: &Options, file: &str) -> anyhow::Result<()> {
    options.print_info(&format!("Importing definitions in JSON from a file at \"{file}\" ..."));
    let mut bytes = Vec::new();
    if file == "-" {
        std::io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
    } else {
        bytes = std::fs::read(file).with_context(|| format!("cannot read {file}"))?;
    }
    // The error must not quote the file, which holds passwords or their hashes.
    let definitions: Value = serde_json::from_str(&leveret_text::decode_text(&bytes))
        .with_context(|| format!("invalid JSON in the file {file}"))?;
    let target = &options.target;
    let work = target.call(Method::POST, "/api/definitions", Some(&definitions));
    progress::shown("Importing", work, async || progress::object_counts(target).await)
        .await
        .map(drop)
}

async fn export(options: &Options, file: &str) -> anyhow::Result<()> {
    let definitions = options.target.get("/api/definitions").await?;
    let text = format!("{definitions:#}");
    if file == "-" {
        print_json(&text);
        return Ok(());
    }
    options.print_info(&format!("Exporting definitions in JSON to a file at \"{file}\" ..."));
    write_private(file, &text).with_context(|| format!("cannot write {file}"))
}

/// Writes JSON to a file that only its owner can read, because definitions hold password hashes.
fn write_private(path: &str, serialised: &str) -> std::io::Result<()> {
    const PRIVATE: u32 = 0o600;
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(PRIVATE).open(path)?;
    // An existing file has kept its mode. A device such as /dev/stdout must keep it.
    if file.metadata()?.is_file()
        && let Err(error) = file.set_permissions(Permissions::from_mode(PRIVATE))
    {
        let _ = writeln!(std::io::stderr(), "warning: cannot make the file private: {error}");
    }
    writeln!(file, "{}", escape::json(serialised))
}
