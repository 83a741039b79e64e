//! Verbs that look for a missing message, and `leveret message`, which has shorter names for them.

use super::request::parse_json;
use super::table::{Format, Table};
use super::workbench::print_note;
use super::{CtlArgs, Options, Verb, path_segment};
use crate::failure::Failure;
use crate::output::{print_json, print_line};
use clap::{Args, Subcommand};
use leveret_api::format_unix_ms as time;
use leveret_api::{
    DropGroup, DroppedMessage, FoundMessage, MessageSearch, RecentDrops, RouteHop, RouteTest,
    TestedBinding, to_json,
};
use serde_json::{Value, json};
use std::time::Duration;

/// The most messages that the broker lists in one response.
const LISTED_MAX: u32 = 2000;

const DROP_COLUMNS: [&str; 9] = [
    "time",
    "kind",
    "name",
    "reason",
    "count",
    "routing_key",
    "message_id",
    "publisher",
    "exchange",
];

const FOUND_COLUMNS: [&str; 7] =
    ["state", "kind", "name", "detail", "routing_key", "message_id", "correlation_id"];

/// Find a missing message: search for its id, list recent drops, or test its route.
///
/// The options and exit codes are those of `leveret ctl`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct MessageArgs {
    #[command(flatten, next_help_heading = "Global options")]
    options: Options,
    #[command(subcommand)]
    verb: ShortVerb,
}

const EXAMPLES: &str = "\
Examples:
  leveret message find order-4711
  leveret message drops --exchange shop
  leveret message route shop order.created";

#[derive(Debug, Subcommand)]
enum ShortVerb {
    #[command(alias = "find_message")]
    Find(FindMessageArgs),
    #[command(alias = "list_drops")]
    Drops(ListDropsArgs),
    #[command(alias = "test_route")]
    Route(TestRouteArgs),
}

impl MessageArgs {
    /// Returns the equivalent command of `leveret ctl`.
    #[must_use]
    pub fn into_ctl(self) -> CtlArgs {
        let verb = match self.verb {
            ShortVerb::Find(args) => MissingVerb::FindMessage(args),
            ShortVerb::Drops(args) => MissingVerb::ListDrops(args),
            ShortVerb::Route(args) => MissingVerb::TestRoute(args),
        };
        CtlArgs { options: self.options, verb: Verb::Missing(verb) }
    }
}

/// Verbs that look for a missing message.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum MissingVerb {
    FindMessage(FindMessageArgs),
    ListDrops(ListDropsArgs),
    TestRoute(TestRouteArgs),
}

/// Search all queues and recent drops of a virtual host for a message.
///
/// It finds ready, unacknowledged and delayed messages and pending dead letters. After --timeout
/// it shows the matches so far.
#[derive(Debug, Args)]
pub(super) struct FindMessageArgs {
    /// The message's `message_id` or `correlation_id`.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: String,
    /// Stop once this many stored messages are found.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
}

/// List recently dropped messages with their reasons and publishers.
///
/// `count` is the number of all drops of that queue or exchange for that reason.
#[derive(Debug, Args)]
pub(super) struct ListDropsArgs {
    /// Name of a queue, which may have been deleted [default: all queues and exchanges].
    queue: Option<String>,
    /// List the drops of this exchange.
    #[arg(long, value_name = "NAME")]
    exchange: Option<String>,
    /// List only the drops with this reason, such as `unroutable` or `expired`.
    #[arg(long)]
    reason: Option<String>,
    /// Maximum number of messages for each queue or exchange and reason.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    count: u32,
}

/// Show where a message would go and which bindings it nearly matches.
///
/// Nothing is published.
#[derive(Debug, Args)]
pub(super) struct TestRouteArgs {
    /// Name of the exchange; `amq.default` is the default exchange.
    exchange: String,
    /// The routing key.
    routing_key: Option<String>,
    /// The headers, such as `{"format": "pdf", "CC": ["audit"]}`.
    #[arg(long, value_name = "JSON")]
    headers: Option<String>,
    /// Further properties, for an exchange that hashes one.
    #[arg(long, value_name = "JSON")]
    properties: Option<String>,
}

impl MissingVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::FindMessage(args) => args.run(options).await,
            Self::ListDrops(args) => args.run(options).await,
            Self::TestRoute(args) => args.run(options).await,
        }
    }
}

impl FindMessageArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let Self { id, count } = self;
        options.print_info(&format!("Searching vhost {} for message {id} ...", options.vhost));
        let vhost = path_segment(&options.vhost);
        let id = path_segment(id);
        let path = format!("/api/leveret/messages/{vhost}/{id}");
        let mut search = MessageSearch::default();
        let steps = async {
            search = options.target.read(&path).await?;
            while search.found.len() < *count as usize
                && let Some(next) = search.next.as_ref()
            {
                let step: MessageSearch =
                    options.target.read(&format!("{path}?from={}", path_segment(next))).await?;
                search.found.extend(step.found);
                search.unsearched.extend(step.unsearched);
                search.queues_searched += step.queues_searched;
                search.messages_searched += step.messages_searched;
                search.next = step.next;
            }
            anyhow::Ok(())
        };
        let outcome = tokio::time::timeout(Duration::from_secs(options.timeout), steps).await;
        let is_late = outcome.is_err();
        outcome.unwrap_or(Ok(()))?;
        print_search(options, &search);
        if is_late {
            let text =
                format!("the search is incomplete after {} s; raise --timeout", options.timeout);
            return Err(Failure::timed_out(text).into());
        }
        if search.next.is_some() {
            print_note("further messages may match; raise --count");
        }
        Ok(())
    }
}

fn print_search(options: &Options, search: &MessageSearch) {
    if options.is_json() {
        return print_json(&to_json(search).to_string());
    }
    let dropped = search.dropped.iter().flat_map(|group| {
        group.messages.iter().map(move |message| {
            let mut row = drop_row(group, message);
            let publisher = row["publisher"].as_str().map(|it| format!(", published by {it}"));
            let reason = &group.reason;
            let time = time(message.time);
            row["detail"] = format!("{reason} at {time}{}", publisher.unwrap_or_default()).into();
            row["state"] = "dropped".into();
            row
        })
    });
    let rows = Vec::from_iter(search.found.iter().map(found_row).chain(dropped));
    let n_rows = rows.len();
    let n_messages = search.messages_searched;
    options.print_table(&Table::from_json(&rows.into(), &FOUND_COLUMNS));
    search.unsearched.iter().for_each(|part| print_note(&part.explanation));
    if n_rows == 0 {
        print_note(&format!(
            "no match among {n_messages} stored messages and the recent drops; an acknowledged \
             message leaves no record, nor does a drop that was only counted"
        ));
    }
}

fn found_row(message: &FoundMessage) -> Value {
    let details = [
        message.consumer_tag.as_ref().map(|tag| format!("held by consumer {tag}")),
        message.delayed_until.map(|until| format!("until {}", time(until))),
        message.death.as_ref().map(|death| format!("{} in {}", death.reason, death.queue)),
    ];
    let mut row = to_json(message);
    (row["kind"], row["name"]) = ("queue".into(), message.queue.as_str().into());
    row["detail"] = Vec::from_iter(details.into_iter().flatten()).join(", ").into();
    row
}

impl ListDropsArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let Self { queue, exchange, reason, count } = self;
        options.print_info(&format!("Listing dropped messages in vhost {} ...", options.vhost));
        let filter = query([("queue", queue), ("exchange", exchange), ("reason", reason)]);
        let vhost = path_segment(&options.vhost);
        let n_groups = LISTED_MAX / count;
        let path =
            format!("/api/leveret/drops/{vhost}?groups={n_groups}&messages={count}&{filter}");
        let drops: RecentDrops = options.target.read(&path).await?;
        if options.is_json() {
            print_json(&to_json(&drops).to_string());
            return Ok(());
        }
        let mut rows = Vec::new();
        for group in &drops.groups {
            rows.extend(group.messages.iter().map(|message| drop_row(group, message)));
            if group.messages.is_empty() {
                rows.push(drop_row(
                    group,
                    &DroppedMessage { time: group.last, ..Default::default() },
                ));
            }
        }
        options.print_table(&Table::from_json(&rows.into(), &DROP_COLUMNS));
        if drops.groups.iter().any(|group| !group.readable) {
            print_note("some messages are not shown, because you lack the read permission");
        }
        if drops.more {
            print_note("older drops are not shown; name a queue, an exchange or a reason");
        }
        Ok(())
    }
}

fn drop_row(group: &DropGroup, message: &DroppedMessage) -> Value {
    let mut row = json!({"kind": group.kind, "reason": group.reason, "count": group.count});
    row["name"] = exchange_label(&group.name).into();
    row["time"] = time(message.time).into();
    row["publisher"] = publisher(message).into();
    let fields = to_json(message);
    for key in ["routing_key", "message_id", "correlation_id", "exchange"] {
        row[key] = fields[key].clone();
    }
    row
}

/// Describes the connection that published a message, or else the properties that name its origin.
fn publisher(message: &DroppedMessage) -> Option<String> {
    let parts = match &message.publisher {
        Some(it) => vec![
            ("", it.client_name.as_ref()),
            ("user ", Some(&it.user)),
            ("", it.connection.as_ref()),
        ],
        None => vec![("app_id ", message.app_id.as_ref()), ("user_id ", message.user_id.as_ref())],
    };
    let known = parts.into_iter().filter_map(|(label, text)| Some(format!("{label}{}", text?)));
    Some(Vec::from_iter(known).join(", ")).filter(|text| !text.is_empty())
}

impl TestRouteArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let Self { exchange, routing_key, headers, properties } = self;
        for (what, text) in [("headers", headers), ("properties", properties)] {
            text.as_deref().map(|text| parse_json(what, text)).transpose()?;
        }
        let message =
            query([("routing_key", routing_key), ("headers", headers), ("properties", properties)]);
        let vhost = path_segment(&options.vhost);
        let exchange = path_segment(exchange_label(exchange));
        let path = format!("/api/leveret/exchanges/{vhost}/{exchange}/route?{message}");
        let test: RouteTest = options.target.read(&path).await?;
        if options.formatter == Format::Json {
            print_json(&to_json(&test).to_string());
        } else {
            route_lines(&test).iter().for_each(|line| print_line(line));
        }
        Ok(())
    }
}

fn route_lines(test: &RouteTest) -> Vec<String> {
    let more = |n_all: u64, n_listed: usize| match n_all.saturating_sub(n_listed as u64) {
        0 => String::new(),
        n => format!(" and {n} more"),
    };
    let queues = format!("{}{}", test.queues.join(", "), more(test.queue_count, test.queues.len()));
    let outcome = if queues.is_empty() { "no queue" } else { &queues };
    let mut lines = vec![format!("The message would reach: {outcome}")];
    lines.extend(test.exchanges.iter().flat_map(hop_lines));
    let rest = more(test.exchange_count, test.exchanges.len());
    lines.extend((!rest.is_empty()).then(|| format!("...{rest} exchanges")));
    lines
}

fn hop_lines(hop: &RouteHop) -> Vec<String> {
    let RouteHop { kind, match_count, binding_count, compared_count, .. } = hop;
    let name = exchange_label(&hop.name);
    let mut lines =
        vec![format!("exchange {name} ({kind}): {match_count} of {binding_count} bindings match")];
    lines.extend(hop.notes.iter().map(|note| format!("  note: {note}")));
    if compared_count < binding_count {
        lines.push(format!("  note: Only {compared_count} bindings were compared."));
    }
    lines.extend(hop.matches.iter().map(|it| format!("  match: {}", binding_text(it))));
    lines.extend(hop.near_misses.iter().map(|it| format!("  near miss: {}", binding_text(it))));
    lines.extend(hop.alternate.iter().map(|name| format!("  alternate exchange: {name}")));
    lines
}

fn binding_text(binding: &TestedBinding) -> String {
    let TestedBinding { destination, destination_type, routing_key, arguments, .. } = binding;
    let arguments =
        if arguments.is_empty() { String::new() } else { format!(" {}", to_json(arguments)) };
    let why = binding.explanation.as_ref().map(|text| format!(". {text}")).unwrap_or_default();
    format!("'{routing_key}'{arguments} to {destination_type} {destination}{why}")
}

fn query<const N: usize>(parameters: [(&str, &Option<String>); N]) -> String {
    let given = parameters.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?)));
    Vec::from_iter(given.map(|(key, value)| format!("{key}={}", path_segment(value)))).join("&")
}

/// Only the default exchange has an empty name.
fn exchange_label(name: &str) -> &str {
    if name.is_empty() { "amq.default" } else { name }
}
