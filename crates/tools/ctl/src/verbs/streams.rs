//! Verbs that change streams: super streams, stored offsets and truncation.
// rabbitmq: rabbitmq-streams

pub(super) mod listings;

use super::request::{delete, post, put};
use super::workbench::print_note;
use super::{Options, path_segment};
use crate::failure::Failure;
use crate::timeline::parse_time;
use clap::{Args, Subcommand};
use leveret_api::{
    Object, OffsetReset, Stream, StreamPosition, SuperStream, SuperStreamRequest, TruncateRequest,
    Truncation, read, to_json,
};
use leveret_config::ByteSize;
use serde_json::{Value, json};

const PARTITIONS_DEFAULT: u32 = 3;

/// Verbs that change streams.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum StreamVerb {
    AddSuperStream(AddArgs),
    /// Delete a super stream with all its partitions.
    DeleteSuperStream {
        /// Name of the super stream.
        name: String,
    },
    ResetOffset(ResetArgs),
    /// Delete the stored offset of a group that has no members.
    DeleteOffset(GroupArgs),
    /// Delete the sequence of a named publisher, so its ids may start again.
    DeleteSequence {
        /// Name of the stream.
        #[arg(long)]
        stream: String,
        /// The publisher's reference.
        #[arg(long)]
        reference: String,
    },
    TruncateStream(TruncateArgs),
}

/// Create a super stream: an exchange, and a stream for each partition.
#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// Name of the super stream. Its partitions are named NAME-KEY.
    name: String,
    /// Number of partitions, whose keys count from 0 [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// The keys of the partitions, separated by commas.
    #[arg(long, alias = "routing-keys", value_name = "KEYS", conflicts_with = "partitions")]
    binding_keys: Option<String>,
    /// Age after which messages are removed, as an ISO 8601 duration such as P7D or PT10M.
    #[arg(long, value_name = "DURATION", value_parser = parse_iso_seconds)]
    max_age: Option<u64>,
    /// Size of each partition, such as 20gb.
    #[arg(long, value_name = "SIZE")]
    max_length_bytes: Option<ByteSize>,
    /// Size of a segment, which is the unit of retention.
    #[arg(long, value_name = "SIZE")]
    stream_max_segment_size_bytes: Option<ByteSize>,
    /// Where the leaders go: `client-local` or `balanced` [default: balanced].
    #[arg(long, value_name = "LOCATOR")]
    leader_locator: Option<String>,
    /// Number of replicas of each partition.
    #[arg(long, value_name = "N")]
    initial_cluster_size: Option<u32>,
}

/// A group in one stream, or in every partition of a super stream.
#[derive(Debug, Args)]
pub(super) struct GroupArgs {
    /// Name of the stream.
    #[arg(long, required_unless_present = "super_stream")]
    stream: Option<String>,
    /// Name of a super stream, to act on all its partitions.
    #[arg(long, value_name = "NAME", conflicts_with = "stream")]
    super_stream: Option<String>,
    /// Name of the group or consumer.
    #[arg(long)]
    reference: String,
}

/// Set where a group continues in a stream.
///
/// Stop the group's consumers first. Without --to or --to-time the stored offset becomes 0, as in
/// RabbitMQ, so the group continues at offset 1.
#[derive(Debug, Args)]
pub(super) struct ResetArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// The next message to read: `first`, `next` or an offset.
    #[arg(long, value_name = "POSITION", value_parser = parse_position)]
    to: Option<StreamPosition>,
    /// Continue at this time in UTC, such as "2026-12-29 03:00", or this long ago, such as 12h.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "to")]
    to_time: Option<u64>,
}

/// Remove the oldest messages of a stream.
///
/// The offsets of the others stay.
#[derive(Debug, Args)]
pub(super) struct TruncateArgs {
    /// Name of the stream.
    stream: String,
    /// The offset of the first message to keep, or `next` to remove all.
    #[arg(long, value_name = "POSITION", value_parser = parse_position)]
    #[arg(required_unless_present = "before_time")]
    before: Option<StreamPosition>,
    /// Remove the messages before this time in UTC, or those older than a duration such as 7d.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "before")]
    before_time: Option<u64>,
    /// Only count the messages.
    #[arg(long)]
    dry_run: bool,
}

impl StreamVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::AddSuperStream(args) => args.run(options).await?,
            Self::DeleteSuperStream { name } => {
                options.print_info("Deleting a super stream...");
                delete(super_stream_path(options, name)).send(options).await?;
                options.print_result(&format!("Super stream {name} has been deleted"), Value::Null);
            }
            Self::ResetOffset(args) => args.run(options).await?,
            Self::DeleteOffset(group) => {
                options.print_info("Deleting stored offset ...");
                for stream in group.idle_streams(options, Presence::Required).await? {
                    delete(group.path(options, &stream)).send(options).await?;
                }
            }
            Self::DeleteSequence { stream, reference } => {
                options.print_info("Deleting publisher sequence ...");
                if !read_stream(options, stream).await?.writers.contains_key(reference) {
                    let text = format!("the stream has no publisher '{reference}'");
                    return Err(Failure::bad_data(text).into());
                }
                let stream = stream_path(options, stream);
                let reference = path_segment(reference);
                delete(format!("{stream}/writers/{reference}")).send(options).await?;
            }
            Self::TruncateStream(args) => args.run(options).await?,
        }
        Ok(())
    }
}

impl AddArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let bytes = |size: Option<ByteSize>| json!(size.map(|size| size.0));
        let arguments = [
            ("max-age", json!(self.max_age.map(|seconds| format!("{seconds}s")))),
            ("max-length-bytes", bytes(self.max_length_bytes)),
            ("stream-max-segment-size-bytes", bytes(self.stream_max_segment_size_bytes)),
            ("queue-leader-locator", json!(self.leader_locator)),
            ("initial-cluster-size", json!(self.initial_cluster_size)),
        ];
        let given = arguments.into_iter().filter(|(_, value)| !value.is_null());
        let request = SuperStreamRequest {
            partitions: self
                .partitions
                .or_else(|| self.binding_keys.is_none().then_some(PARTITIONS_DEFAULT)),
            binding_keys: self.binding_keys.clone(),
            arguments: Some(Object::from_iter(given.map(|(key, value)| (key.to_owned(), value)))),
        };
        options.print_info("Adding a super stream...");
        let vhost = path_segment(&options.vhost);
        let name = path_segment(&self.name);
        put(format!("/api/stream/super-streams/{vhost}/{name}"), &request).send(options).await?;
        options.print_result(&format!("Super stream {} has been created", self.name), Value::Null);
        Ok(())
    }
}

/// Whether a verb needs a group that exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Required,
    Optional,
}

impl GroupArgs {
    /// Returns the streams to change. It fails before any has changed if the group has members.
    async fn idle_streams(
        &self,
        options: &Options,
        presence: Presence,
    ) -> anyhow::Result<Vec<String>> {
        let all = match &self.super_stream {
            Some(name) => partitions(options, name).await?,
            None => Vec::from_iter(self.stream.clone()),
        };
        let reference = &self.reference;
        let mut streams = Vec::new();
        for stream in all {
            let groups = read_stream(options, &stream).await?.groups;
            let group = groups.iter().find(|group| group.name == *reference);
            if group.is_some_and(|group| group.consumers > 0) {
                let text = format!("'{reference}' has members in '{stream}'; stop them first");
                return Err(Failure::refused(text).into());
            }
            if group.is_some() || presence == Presence::Optional {
                streams.push(stream);
            }
        }
        if streams.is_empty() {
            return Err(Failure::bad_data(format!("'{reference}' has no stored offset")).into());
        }
        Ok(streams)
    }

    fn path(&self, options: &Options, stream: &str) -> String {
        format!("{}/offsets/{}", stream_path(options, stream), path_segment(&self.reference))
    }
}

impl ResetArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let Self { group, to, to_time } = self;
        let (to, presence) = match to.clone().or_else(|| to_time.map(at_time)) {
            Some(position) => (position, Presence::Optional),
            None => (at_offset(1), Presence::Required),
        };
        options.print_info("Resetting stored offset ...");
        let mut next_offsets = Object::new();
        let mut last_warning = None;
        let mut is_new = true;
        for stream in group.idle_streams(options, presence).await? {
            let response = put(group.path(options, &stream), &to).send(options).await?;
            let OffsetReset { next_offset, created, warning } = read(&response);
            is_new &= created;
            last_warning = warning.or(last_warning);
            options.print_info(&format!("{stream}: continues at offset {next_offset}"));
            next_offsets.insert(stream, next_offset.into());
        }
        options.print_result("Done", json!({"next_offsets": next_offsets}));
        if is_new {
            print_note(&format!(
                "the group '{}' had no stored offset and was created; if the name is mistyped, \
                 remove it with delete_offset",
                group.reference
            ));
        }
        if let Some(warning) = &last_warning {
            print_note(warning);
        }
        Ok(())
    }
}

impl TruncateArgs {
    async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let Self { stream, before, before_time, dry_run } = self;
        let before = before.clone().or_else(|| before_time.map(at_time)).unwrap_or_default();
        let request = TruncateRequest { before, dry_run: Some(*dry_run) };
        let path = format!("{}/truncate", stream_path(options, stream));
        let result: Truncation = read(&post(path, &request).send(options).await?);
        let Truncation { first_offset, removed, unread_by } = &result;
        let verb = if *dry_run { "to remove" } else { "removed" };
        let text = format!("Messages {verb} before offset {first_offset} of {stream}: {removed}");
        options.print_result(&text, to_json(&result));
        if !unread_by.is_empty() {
            print_note(&format!("some of them were not read by: {}", unread_by.join(", ")));
        }
        Ok(())
    }
}

fn stream_path(options: &Options, stream: &str) -> String {
    format!("/api/leveret/streams/{}/{}", path_segment(&options.vhost), path_segment(stream))
}

fn super_stream_path(options: &Options, name: &str) -> String {
    format!("/api/leveret/super-streams/{}/{}", path_segment(&options.vhost), path_segment(name))
}

async fn read_stream(options: &Options, stream: &str) -> anyhow::Result<Stream> {
    options.target.read(&stream_path(options, stream)).await
}

async fn partitions(options: &Options, name: &str) -> anyhow::Result<Vec<String>> {
    let found: SuperStream = options.target.read(&super_stream_path(options, name)).await?;
    Ok(found.partitions)
}

fn at_offset(offset: u64) -> StreamPosition {
    StreamPosition { offset: Some(offset), ..StreamPosition::default() }
}

fn at_time(ms: u64) -> StreamPosition {
    StreamPosition { timestamp: Some(ms), ..StreamPosition::default() }
}

fn parse_position(text: &str) -> Result<StreamPosition, &'static str> {
    if matches!(text, "first" | "next") {
        return Ok(StreamPosition { position: Some(text.to_owned()), ..StreamPosition::default() });
    }
    text.parse().map(at_offset).map_err(|_| "expected first, next or an offset")
}

/// Parses an ISO 8601 duration to seconds. A month has 30 days, and a year 365.
fn parse_iso_seconds(text: &str) -> Result<u64, &'static str> {
    const DAY: u64 = 86_400;
    let sum = |mut part: &str, units: &[(char, u64)]| {
        let mut seconds = 0_u64;
        for (unit, size) in units {
            if let Some((number, rest)) = part.split_once(*unit) {
                seconds = seconds.checked_add(number.parse::<u64>().ok()?.checked_mul(*size)?)?;
                part = rest;
            }
        }
        part.is_empty().then_some(seconds)
    };
    let seconds = text.strip_prefix('P').and_then(|rest| {
        let (date, time) = rest.split_once('T').unwrap_or((rest, ""));
        let date = sum(date, &[('Y', 365 * DAY), ('M', 30 * DAY), ('W', 7 * DAY), ('D', DAY)])?;
        date.checked_add(sum(time, &[('H', 3600), ('M', 60), ('S', 1)])?)
    });
    seconds.filter(|seconds| *seconds > 0).ok_or("expected a duration such as P7D or PT10M30S")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iso_durations_tell_months_from_minutes() {
        for (text, seconds) in [("PT10M30S", 630), ("P5DT8H", 460_800), ("P1MT1M", 2_592_060)] {
            assert_eq!(parse_iso_seconds(text), Ok(seconds));
        }
        for text in ["", "P", "1h", "PT1D", "PT1S1M", "P-1D", "P99999999999999999Y"] {
            assert!(parse_iso_seconds(text).is_err(), "{text}");
        }
    }
}
