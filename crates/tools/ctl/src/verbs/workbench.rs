//! Verbs that search a queue without changing it, and that edit and replay one message.

use super::message_filter::MessageFilter;
use super::request::parse_json;
use super::table::{Format, Table};
use super::{Options, path_segment};
use crate::output::print_json;
use crate::progress;
use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use leveret_api::{
    Amqp10Body, BrowsePage, ReplayRequest, Replayed, ScanProgress, Summary, SummaryGroup, read,
    to_json,
};
use leveret_client::escape;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;

/// The most messages that the broker returns at once.
const PAGE_MESSAGES_MAX: usize = 1000;

const COLUMNS: [&str; 11] = [
    "id",
    "routing_key",
    "died_in=death.queue",
    "reason=death.reason",
    "dead_letter_reason",
    "dead_letter_description",
    "payload",
    "payload_encoding",
    "payload_bytes",
    "redelivered",
    "delayed_until",
];

/// The columns that appear if a message has a value at their JSON pointer.
const OPTIONAL_COLUMNS: [(&str, &str); 4] = [
    ("/decompressed", "decompressed=decompressed.text"),
    ("/amqp10/properties/subject", "subject=amqp10.properties.subject.value"),
    ("/amqp10/properties/to", "to=amqp10.properties.to.value"),
    ("/amqp10/properties/group_id", "group_id=amqp10.properties.group_id.value"),
];

/// Verbs for searching and repairing messages.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum WorkbenchVerb {
    Browse(BrowseArgs),
    SummarizeMessages(SummarizeMessagesArgs),
    ExportMessages(ExportMessagesArgs),
    ReplayMessage(ReplayMessageArgs),
}

/// Search the ready messages and delayed retries of a queue without changing it.
///
/// `--formatter json` shows the properties and headers too, and all sections of AMQP 1.0.
#[derive(Debug, clap::Args)]
pub(super) struct BrowseArgs {
    /// Name of the queue.
    queue: String,
    /// Maximum number of messages to show.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Start at this message id, or at the cursor that an earlier call printed.
    #[arg(long, value_name = "ID")]
    from: Option<String>,
    /// Pass over this many messages first, whether they match or not.
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip: u64,
    /// Show at most this many bytes of each body [default: all].
    #[arg(long, value_name = "BYTES")]
    truncate: Option<u64>,
    #[command(flatten)]
    filter: MessageFilter,
}

/// Count the dead letters of a queue by source queue and reason.
#[derive(Debug, clap::Args)]
pub(super) struct SummarizeMessagesArgs {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    filter: MessageFilter,
}

/// Write messages to standard output as JSON Lines, without removing them.
///
/// `publish_file` publishes such a file, with the exact bodies and header types, and with the parts
/// that only AMQP 1.0 and MQTT have.
#[derive(Debug, clap::Args)]
pub(super) struct ExportMessagesArgs {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    filter: MessageFilter,
}

/// Edit one message and send it back to its original queue.
///
/// The message is removed only after that queue has accepted the copy.
#[derive(Debug, clap::Args)]
pub(super) struct ReplayMessageArgs {
    /// Name of the queue that holds the message.
    queue: String,
    /// Id of the message, as shown by `browse`.
    id: String,
    /// Send the message to this queue instead.
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
    /// Replace the body with this text.
    #[arg(long, value_name = "TEXT")]
    payload: Option<String>,
    /// Replace the body with the contents of this file.
    #[arg(long = "payload-file", value_name = "FILE", conflicts_with = "payload")]
    payload_file: Option<PathBuf>,
    /// The properties and headers to change, such as `{"headers": {"x": 1, "y": null}}`; `null`
    /// removes one.
    #[arg(long, value_name = "JSON")]
    properties: Option<String>,
    /// Leave the original message in its queue.
    #[arg(long)]
    keep: bool,
}

impl WorkbenchVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::Browse(BrowseArgs { queue, count, from, skip, truncate, filter }) => {
                options.print_info(&format!("Browsing messages in queue {queue} ..."));
                let mut pages = Pages::new(options, queue, "browse", filter)?;
                (pages.from, pages.skip) = (from.clone(), *skip);
                browse(pages, *count as usize, *truncate).await
            }
            Self::SummarizeMessages(SummarizeMessagesArgs { queue, filter }) => {
                options.print_info(&format!("Summarizing messages in queue {queue} ..."));
                summarize(Pages::new(options, queue, "summary", filter)?).await
            }
            Self::ExportMessages(ExportMessagesArgs { queue, filter }) => {
                export(Pages::new(options, queue, "browse", filter)?).await
            }
            Self::ReplayMessage(ReplayMessageArgs {
                queue,
                id,
                to,
                payload,
                payload_file,
                properties,
                keep,
            }) => {
                let payload = match payload_file {
                    Some(file) => Some(
                        std::fs::read(file)
                            .with_context(|| format!("cannot read {}", file.display()))?,
                    ),
                    None => payload.clone().map(String::into_bytes),
                };
                let properties = properties.as_deref().map(|it| parse_json("properties", it));
                let body = ReplayRequest {
                    to: to.clone(),
                    payload: payload.map(|bytes| STANDARD.encode(bytes)),
                    payload_encoding: Some("base64".to_owned()),
                    properties: properties.transpose()?,
                    keep: Some(*keep),
                };
                replay(options, queue, id, &body).await
            }
        }
    }
}

async fn browse(mut pages: Pages<'_>, count: usize, truncate: Option<u64>) -> anyhow::Result<()> {
    let truncate = truncate.map(|bytes| format!("&truncate={bytes}")).unwrap_or_default();
    let mut messages = Vec::new();
    while messages.len() < count && !pages.is_done {
        let n = (count - messages.len()).min(PAGE_MESSAGES_MAX);
        messages.extend(pages.next_messages(&format!("count={n}{truncate}")).await?);
    }
    let options = pages.options;
    let next = pages.from.take();
    drop(pages);
    if options.formatter == Format::Json {
        print_json(&Value::Array(messages).to_string());
    } else {
        messages.iter_mut().for_each(show_decoded_body);
        let is_used = |(at, _): &(&str, _)| messages.iter().any(|it| it.pointer(at).is_some());
        let optional = OPTIONAL_COLUMNS.into_iter().filter(is_used).map(|(_, column)| column);
        let columns = Vec::from_iter(COLUMNS.into_iter().chain(optional));
        options.print_table(&Table::from_json(&messages.into(), &columns));
    }
    if let Some(next) = next {
        print_note(&format!("the queue has further messages; continue with --from {next}"));
    }
    Ok(())
}

/// Replaces an encoded AMQP 1.0 body with its text.
fn show_decoded_body(message: &mut Value) {
    if let Some(body) = message.pointer("/amqp10/body").filter(|it| it.is_object()) {
        let Amqp10Body { kind, text, .. } = read(body);
        message["payload"] = text.into();
        message["payload_encoding"] = format!("amqp10 {kind}").into();
    }
}

async fn summarize(mut pages: Pages<'_>) -> anyhow::Result<()> {
    let mut groups = BTreeMap::<_, SummaryGroup>::new();
    let mut n_other = 0;
    while !pages.is_done {
        let page: Summary = read(&pages.next("").await?);
        n_other += page.other;
        for mut group in page.groups {
            // As JSON, a name sorts before its absence.
            let key = [&group.queue, &group.reason, &group.dead_letter_reason]
                .map(|name| to_json(name).to_string());
            if let Some(earlier) = groups.get(&key) {
                group.count += earlier.count;
                group.bytes += earlier.bytes;
            }
            groups.insert(key, group);
        }
    }
    let options = pages.options;
    drop(pages);
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| Reverse(group.count));
    let columns = ["died_in=queue", "reason", "dead_letter_reason", "count", "bytes"];
    options.print_table(&Table::from_json(&to_json(&groups), &columns));
    if n_other > 0 {
        print_note(&format!("{n_other} messages are in further groups; narrow the selection"));
    }
    Ok(())
}

async fn export(mut pages: Pages<'_>) -> anyhow::Result<()> {
    pages.shows_progress &= !io::stdout().is_terminal();
    while !pages.is_done {
        let messages =
            pages.next_messages(&format!("count={PAGE_MESSAGES_MAX}&lossless=true")).await?;
        let line = |message: &Value| format!("{}\n", escape::json(&message.to_string()));
        let lines: String = messages.iter().map(line).collect();
        // Unlike a listing, an export must not be cut short without an error.
        let mut out = io::stdout();
        let written = out.write_all(lines.as_bytes()).and_then(|()| out.flush());
        written.context("cannot write the messages")?;
    }
    Ok(())
}

async fn replay(
    options: &Options,
    queue: &str,
    id: &str,
    body: &ReplayRequest,
) -> anyhow::Result<()> {
    let path = format!("{}/messages/{}/replay", queue_path(options, queue), path_segment(id));
    let Replayed { queue: target, removed } = read(&options.target.post(&path, body).await?);
    options.print_info(&format!("Message replayed to queue {target}"));
    if !removed && body.keep != Some(true) {
        bail!("the copy is in queue {target}, but the original may remain in queue {queue}");
    }
    Ok(())
}

/// The successive requests of one scan. It ends where the queue ended at the first request.
struct Pages<'a> {
    options: &'a Options,
    /// The path with the parameters that all requests share.
    path: String,
    from: Option<String>,
    skip: u64,
    until: Option<String>,
    n_scanned: u64,
    n_unsearched: u64,
    is_done: bool,
    shows_progress: bool,
}

impl<'a> Pages<'a> {
    fn new(
        options: &'a Options,
        queue: &str,
        route: &str,
        filter: &MessageFilter,
    ) -> anyhow::Result<Self> {
        let conditions = path_segment(&Value::Object(filter.to_json()?).to_string());
        let mut path = format!("{}/{route}?filter={conditions}", queue_path(options, queue));
        if !filter.ids.is_empty() {
            path += &format!("&ids={}", path_segment(&filter.ids.join(",")));
        }
        Ok(Self {
            options,
            path,
            from: None,
            skip: 0,
            until: None,
            n_scanned: 0,
            n_unsearched: 0,
            is_done: false,
            shows_progress: progress::is_interactive() && !options.quiet && !options.silent,
        })
    }

    async fn next(&mut self, parameters: &str) -> anyhow::Result<Value> {
        let mut path =
            format!("{}&skip={}&{parameters}", self.path, std::mem::take(&mut self.skip));
        for (key, value) in [("from", &self.from), ("until", &self.until)] {
            path.extend(value.as_deref().map(|value| format!("&{key}={}", path_segment(value))));
        }
        let page = self.options.target.get(&path).await?;
        let progress: ScanProgress = read(&page);
        self.from = progress.next;
        self.until.get_or_insert(progress.until);
        self.is_done = self.from.is_none();
        self.n_scanned += progress.scanned;
        self.n_unsearched += progress.unsearched;
        if self.shows_progress {
            let total = progress.ready + progress.delayed;
            progress::overwrite_line(&format!("{} of {total} examined", self.n_scanned));
        }
        Ok(page)
    }

    /// Returns the messages of the next page as they are, with the fields of a newer broker.
    async fn next_messages(&mut self, parameters: &str) -> anyhow::Result<Vec<Value>> {
        Ok(read::<BrowsePage<Value>>(&self.next(parameters).await?).messages)
    }
}

impl Drop for Pages<'_> {
    fn drop(&mut self) {
        if self.shows_progress {
            progress::overwrite_line("");
        }
        if self.n_unsearched > 0 {
            print_note(&format!(
                "{} compressed bodies were not searched to their end: they are damaged, too large, \
                 or neither gzip nor deflate",
                self.n_unsearched
            ));
        }
    }
}

pub(super) fn queue_path(options: &Options, queue: &str) -> String {
    format!("/api/leveret/queues/{}/{}", path_segment(&options.vhost), path_segment(queue))
}

/// Prints a remark on standard error, where it does not disturb machine-readable output.
pub(super) fn print_note(text: &str) {
    // A closed terminal is not an error.
    let _ = writeln!(io::stderr(), "note: {}", escape::line(text));
}
