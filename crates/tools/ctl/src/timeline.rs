//! `leveret timeline` and `leveret history`: the past events and figures of a broker.

use crate::layout;
use crate::output::{print_json, print_line};
use crate::target::{LocalHost, Target};
use crate::verbs::{format_bytes, path_segment};
use clap::Args;
use leveret_api::{History, HistoryPoint, Timeline, TimelineEntry, read};
use serde_json::Value;
use std::iter::once;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// List past alarms, crashes, failovers, policy changes and deletions.
///
/// Each change is shown with its author. Times are in UTC, and the newest entry comes last.
#[derive(Debug, Args)]
pub struct TimelineArgs {
    #[command(flatten)]
    common: Common,
    /// Only events whose name starts with this, such as alarm, node or queue.deleted; repeatable.
    #[arg(long, value_name = "NAME")]
    event: Vec<String>,
    /// Only the changes that this user made.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only entries that contain this text, such as the name of a queue or a node.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only the events that need attention.
    #[arg(long)]
    warnings: bool,
    /// The most entries to show; older ones are left out.
    #[arg(long, value_name = "N", default_value_t = 200)]
    limit: usize,
}

/// Show the peaks of queue lengths, rates, memory and disk over the last week.
///
/// Each row has the highest values within its step, and the lowest free disk space. Times are in
/// UTC.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    #[command(flatten)]
    common: Common,
    /// Count only this queue, of the virtual host / unless --vhost names another.
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Count only this node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The time per row, such as 10m or 1h [default: a 24th of the range].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    step: Option<u64>,
}

#[derive(Debug, Args)]
struct Common {
    #[command(flatten)]
    target: Target,
    /// The start: a duration before now, such as 90m, 12h or 7d, or a time such as
    /// "2026-12-29 03:00" (UTC) or 2026-12-29T03:00:00+01:00.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_time)]
    since: u64,
    /// The end, in the same forms [default: now].
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    /// Leave out the other virtual hosts.
    #[arg(short = 'p', long, value_name = "VHOST")]
    vhost: Option<String>,
    /// Print the response of the HTTP API.
    #[arg(long)]
    json: bool,
}

/// The number of rows of a history without `--step`.
const ROWS_DEFAULT: u64 = 24;

/// Runs `leveret timeline`.
///
/// # Errors
/// Fails if the broker is unreachable or refuses the request.
pub fn run(args: TimelineArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    let query = vec![
        ("event", Some(args.event.join(",")).filter(|it| !it.is_empty())),
        ("user", args.user),
        ("search", args.search),
        ("warnings", Some(args.warnings.to_string())),
        ("limit", Some(args.limit.to_string())),
    ];
    args.common.show(host, "timeline", query, |body| timeline_lines(&read(body)))
}

/// Runs `leveret history`.
///
/// # Errors
/// Fails if the broker is unreachable or refuses the request.
pub fn run_history(args: HistoryArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    let HistoryArgs { mut common, queue, node, step } = args;
    if queue.is_some() {
        common.vhost.get_or_insert_with(|| "/".into());
    }
    let range_ms = common.until.unwrap_or_else(now_ms).saturating_sub(common.since);
    let step = step.unwrap_or(range_ms / ROWS_DEFAULT) / 1000;
    let query = vec![("queue", queue), ("node", node), ("step", Some(step.to_string()))];
    common.show(host, "history", query, |body| history_lines(&read(body)))
}

impl Common {
    fn show(
        mut self,
        host: LocalHost,
        resource: &str,
        mut query: Vec<(&str, Option<String>)>,
        lines: impl Fn(&Value) -> Vec<String>,
    ) -> anyhow::Result<ExitCode> {
        self.target.set_local_host(host);
        let [since, until] = [Some(self.since), self.until].map(|ms| Some(ms?.to_string()));
        query.extend([("since", since), ("until", until), ("vhost", self.vhost)]);
        let pairs = query.iter().filter_map(|(key, it)| Some((key, path_segment(it.as_ref()?))));
        let pairs: Vec<_> = pairs.map(|(key, value)| format!("{key}={value}")).collect();
        let path = format!("/api/leveret/{resource}?{}", pairs.join("&"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let body = runtime.block_on(self.target.get(&path))?;
        if self.json {
            print_json(&body.to_string());
        } else {
            lines(&body).iter().for_each(|line| print_line(line.trim_end()));
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn timeline_lines(Timeline { entries, total }: &Timeline) -> Vec<String> {
    if *total == 0 {
        return vec!["No events in this range.".into()];
    }
    let header = ["time (UTC)", "", "event", "vhost", "user", "what"].map(str::to_owned);
    let mut lines = layout::columns(once(header).chain(entries.iter().rev().map(entry_row)), 6);
    if let n @ 1.. = total.saturating_sub(entries.len() as u64) {
        lines.push(format!("{n} older entries are not shown; raise --limit, or set --until."));
    }
    lines
}

fn entry_row(entry: &TimelineEntry) -> [String; 6] {
    let times = if entry.count > 1 { format!("{} times", entry.count) } else { String::new() };
    let parts = [times, entry.names.join(", "), entry.detail.clone()];
    let what: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    [
        format_time(entry.timestamp),
        if entry.warning { "!" } else { "" }.to_owned(),
        entry.event.clone(),
        entry.vhost.clone().unwrap_or_default(),
        entry.user.clone().unwrap_or_default(),
        what.join(": "),
    ]
}

fn history_lines(History { step, points, busiest, .. }: &History) -> Vec<String> {
    if points.is_empty() {
        return vec!["No measurements in this range.".into()];
    }
    let has_nodes = points.iter().any(|point| point.mem_used.is_some());
    let mut header = vec!["time (UTC)", "ready", "unacked", "in /s", "out /s"];
    if has_nodes {
        header.extend(["connections", "memory", "disk free"]);
    }
    let mut rows: Vec<Vec<String>> = vec![header.into_iter().map(str::to_owned).collect()];
    let mut expected = points[0].timestamp;
    for point in points {
        if point.timestamp > expected {
            rows.push(vec![format_time(expected), "no data".into()]);
        }
        rows.push(point_row(point));
        expected = point.timestamp + step * 1000;
    }
    let mut lines = layout::columns(rows, 1);
    if points.iter().any(|point| point.partial) {
        lines.push("* The figures are incomplete for a part of this step.".into());
    }
    if !busiest.is_empty() {
        let header = ["busiest queue", "vhost", "ready", "unacked", "in /s", "out /s"];
        let rows = busiest.iter().map(|it| {
            let [ready, unacked] = [it.messages_ready, it.messages_unacknowledged];
            let publish = format!("{:.1}", it.publish);
            let deliver = format!("{:.1}", it.deliver_get);
            [
                it.name.clone(),
                it.vhost.clone(),
                ready.to_string(),
                unacked.to_string(),
                publish,
                deliver,
            ]
        });
        lines.push(String::new());
        lines.extend(layout::columns(once(header.map(str::to_owned)).chain(rows), 2));
    }
    lines
}

fn point_row(point: &HistoryPoint) -> Vec<String> {
    let mut row = vec![format_time(point.timestamp) + if point.partial { " *" } else { "" }];
    row.extend([point.messages_ready, point.messages_unacknowledged].map(|n| n.to_string()));
    row.extend([point.publish, point.deliver_get].map(|rate| format!("{rate:.1}")));
    row.extend(point.connections.map(|n| n.to_string()));
    row.extend([point.mem_used, point.disk_free].into_iter().flatten().map(format_bytes));
    row
}

fn format_time(ms: u64) -> String {
    let Ok(at) = OffsetDateTime::from_unix_timestamp((ms / 1000).cast_signed()) else {
        return ms.to_string();
    };
    format!("{} {:02}:{:02}:{:02}", at.date(), at.hour(), at.minute(), at.second())
}

/// Parses a duration such as `12h` to milliseconds.
fn parse_duration(text: &str) -> Result<u64, &'static str> {
    let units = [('s', 1000), ('m', 60_000), ('h', 3_600_000), ('d', 86_400_000)];
    let parse =
        |(unit, ms): (char, u64)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(ms);
    units.into_iter().find_map(parse).ok_or("expected a duration such as 90s, 10m, 12h or 7d")
}

/// Parses a duration before now, or a date with an optional time and offset, to Unix milliseconds.
pub(crate) fn parse_time(text: &str) -> Result<u64, &'static str> {
    if let Ok(ms) = parse_duration(text) {
        return Ok(now_ms().saturating_sub(ms));
    }
    let text = text.replacen(' ', "T", 1);
    let parse = |rest| OffsetDateTime::parse(&format!("{text}{rest}"), &Rfc3339).ok();
    let at = ["", "Z", ":00Z", "T00:00:00Z"].into_iter().find_map(parse);
    at.and_then(|at| u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok())
        .ok_or("expected a duration such as 12h, or a time such as \"2026-12-29 03:00\"")
}

#[expect(clippy::disallowed_methods, reason = "the user's durations count from the user's clock")]
fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn times_are_utc_unless_they_have_an_offset() {
        for text in ["1970-01-02 03:00", "1970-01-02T03:00:00", "1970-01-02T04:00:00+01:00"] {
            assert_eq!(parse_time(text), Ok(27 * 3_600_000), "{text}");
        }
        assert_eq!(parse_time("1970-01-02"), Ok(86_400_000));
        for text in ["", "3am", "12", "1969-01-01", "-1h", "99999999999999999999d"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn timeline_ends_with_the_newest_entry_and_escapes_names() {
        let entries = json!([
            {"timestamp": 61_000, "event": "queue.promoted", "warning": true, "count": 9, "names": ["a\n"]},
            {"timestamp": 0, "event": "queue.purged", "user": "anna", "names": ["q"], "detail": "x"},
        ]);
        let lines = timeline_lines(&read(&json!({"entries": entries, "total": 5})));
        assert!(
            lines[1].contains("anna  q: x") && lines[2].contains("9 times: a\\n"),
            "{lines:#?}"
        );
        assert!(lines[2].starts_with("1970-01-01 00:01:01  !") && lines[3].starts_with("3 older"));
    }

    #[test]
    fn history_marks_gaps_and_incomplete_steps() {
        let points = json!([{"timestamp": 0}, {"timestamp": 180_000, "partial": true}]);
        let lines = history_lines(&read(&json!({"step": 60, "points": points})));
        assert!(lines[2].contains("00:01:00") && lines[2].contains("no data"), "{lines:#?}");
        assert!(lines[3].contains("00:03:00 *") && lines[4].starts_with('*'), "{lines:#?}");
    }
}
