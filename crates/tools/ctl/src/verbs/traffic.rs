//! Verbs that show who publishes to a queue or exchange, and the messages as they arrive.

use super::table::Table;
use super::workbench::print_note;
use super::{Options, path_segment};
use crate::output::{is_closed, print_json};
use clap::{Args, Subcommand};
use leveret_api::{TailPage, TopPublishers, to_json};
use std::time::Duration;

/// The pause between two polls of a tail. The broker keeps a message for at least a second.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

const PUBLISHER_COLUMNS: [&str; 9] = [
    "kind",
    "name",
    "user",
    "rate",
    "messages",
    "channels",
    "open_connections",
    "exchanges",
    "connections",
];

const TAIL_COLUMNS: [&str; 10] = [
    "time=published_at",
    "kind=publisher.kind",
    "publisher=publisher.name",
    "user=publisher.user",
    "exchange",
    "routing_key",
    "payload",
    "payload_bytes",
    "payload_encoding",
    "properties",
];

/// Verbs for the traffic into a queue or exchange.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum TrafficVerb {
    ListQueuePublishers(PublishersArgs),
    ListExchangePublishers(PublishersArgs),
    TailQueue(TailArgs),
    TailExchange(TailArgs),
}

/// List the top publishers by their rate in the last minute.
///
/// Connections with the same name and user count as one publisher, including those that have
/// closed. Without a name, the client's IP address stands in.
#[derive(Debug, Args)]
pub(super) struct PublishersArgs {
    /// Name of the queue or exchange.
    name: String,
    /// Maximum number of publishers to list.
    #[arg(long, value_name = "N", default_value_t = 20)]
    count: u32,
    /// Count all connections of a user as one publisher.
    #[arg(long)]
    by_user: bool,
}

/// Print messages as they are published, without consuming them.
///
/// Runs until it is interrupted. Bodies are cut at 4 KiB, and beyond 256 messages a second per node
/// the rest are only counted. With --formatter json, each message is one line.
#[derive(Debug, Args)]
pub(super) struct TailArgs {
    /// Name of the queue or exchange.
    name: String,
    #[command(flatten)]
    limits: TailLimits,
}

// The end of a tail. A doc comment would replace the help of the verbs that flatten it.
#[derive(Debug, Args)]
pub(super) struct TailLimits {
    /// Stop after this many messages.
    #[arg(long, value_name = "N")]
    count: Option<usize>,
    /// Stop after this many seconds.
    #[arg(long, value_name = "SECONDS")]
    duration: Option<u64>,
}

impl TrafficVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::ListQueuePublishers(args) => args.run(options, "queue").await,
            Self::ListExchangePublishers(args) => args.run(options, "exchange").await,
            Self::TailQueue(args) => args.run(options, "queue").await,
            Self::TailExchange(args) => args.run(options, "exchange").await,
        }
    }

    pub(super) fn is_tail(&self) -> bool {
        matches!(self, Self::TailQueue(_) | Self::TailExchange(_))
    }
}

impl PublishersArgs {
    async fn run(&self, options: &Options, kind: &str) -> anyhow::Result<()> {
        let Self { name, count, by_user } = self;
        options.print_info(&format!("Listing the top publishers of {kind} {name} ..."));
        let by = if *by_user { "user" } else { "name" };
        let path = format!("{}/publishers?count={count}&by={by}", resource(options, kind, name));
        let mut top: TopPublishers = options.target.read(&path).await?;
        if options.is_json() {
            print_json(&to_json(&top.publishers).to_string());
        } else {
            top.publishers.iter_mut().for_each(|it| it.rate = (it.rate * 100.0).round() / 100.0);
            options.print_table(&Table::from_json(&to_json(&top.publishers), &PUBLISHER_COLUMNS));
        }
        if top.omitted > 0 {
            print_note(&format!(
                "publishers not listed: {}; use --count or --by-user",
                top.omitted
            ));
        }
        note_missing(&top.missing_nodes);
        Ok(())
    }
}

impl TailArgs {
    async fn run(&self, options: &Options, kind: &str) -> anyhow::Result<()> {
        let path = format!("{}/tail", resource(options, kind, &self.name));
        watch(options, &format!("{kind} {}", self.name), &path, &TAIL_COLUMNS, &self.limits).await
    }
}

/// Starts the tail at `path`, and prints these columns of its messages.
pub(super) async fn watch(
    options: &Options,
    subject: &str,
    path: &str,
    columns: &[&str],
    limits: &TailLimits,
) -> anyhow::Result<()> {
    let first: TailPage = options.target.read(path).await?;
    options.print_info(&format!("Watching {subject} ..."));
    note_missing(&first.missing_nodes);
    let follow = follow(options.clone(), path, columns, first, limits.count.unwrap_or(usize::MAX));
    match limits.duration.map(Duration::from_secs) {
        Some(limit) => tokio::time::timeout(limit, follow).await.unwrap_or(Ok(())),
        None => follow.await,
    }
}

/// Prints the messages after the page `last`, until `n_left` are printed or the output is closed.
async fn follow(
    mut options: Options,
    path: &str,
    columns: &[&str],
    mut last: TailPage,
    mut n_left: usize,
) -> anyhow::Result<()> {
    let separator = if path.contains('?') { '&' } else { '?' };
    while n_left > 0 && !is_closed() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let poll = format!("{path}{separator}cursor={}", path_segment(&last.cursor));
        let mut page: TailPage = options.target.read(&poll).await?;
        page.messages.truncate(n_left);
        n_left -= page.messages.len();
        if options.is_json() {
            page.messages.iter().for_each(|message| print_json(&to_json(message).to_string()));
        } else if !page.messages.is_empty() {
            options.print_table(&Table::from_json(&to_json(&page.messages), columns));
            options.no_table_headers = true;
        }
        if page.skipped > 0 {
            print_note(&format!("messages that came too fast to show: {}", page.skipped));
        }
        if page.interrupted {
            print_note("the tail was interrupted, and may have missed messages");
        }
        if page.missing_nodes != last.missing_nodes {
            note_missing(&page.missing_nodes);
        }
        last = page;
    }
    Ok(())
}

/// Returns the path of a `queue` or an `exchange` in leveret's part of the API.
fn resource(options: &Options, kind: &str, name: &str) -> String {
    let name = if name.is_empty() && kind == "exchange" { "amq.default" } else { name };
    format!("/api/leveret/{kind}s/{}/{}", path_segment(&options.vhost), path_segment(name))
}

fn note_missing(nodes: &[String]) {
    if !nodes.is_empty() {
        print_note(&format!("messages published through {} are missing", nodes.join(", ")));
    }
}
