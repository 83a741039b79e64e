//! `leveret top`: a live terminal view of a broker, drawn from periodic management API requests.

mod list;
mod screen;

use crate::output::{print_text, printable};
use crate::target::{LocalHost, Target};
use clap::Args;
use leveret_client::escape;
use list::{List, Sort, count, rate};
use screen::Screen;
use serde_json::Value;
use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

/// Show a live view of a broker's queues, connections and message rates.
///
/// Keys: v switches between queues and connections, and q quits. m, r, n and c sort queues by
/// messages, publish rate, name and consumers; they sort connections by bytes out, bytes in, name
/// and channels.
#[derive(Debug, Args)]
pub struct TopArgs {
    #[command(flatten)]
    target: Target,
    /// The list to show at startup.
    #[arg(long, value_enum, default_value = "queues")]
    list: List,
    /// List only the queues and connections of this virtual host [default: all virtual hosts].
    #[arg(short = 'p', long, value_name = "VHOST")]
    vhost: Option<String>,
    /// Refresh interval in seconds, from 0.2 to 3600.
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0, value_parser = parse_interval)]
    interval: f64,
    /// The sort order at startup.
    #[arg(long, value_enum, default_value = "messages")]
    sort: Sort,
    /// Print one snapshot and exit. Implied when standard output is not a terminal.
    #[arg(long)]
    once: bool,
}

/// Maximum number of rows requested; more would not fit on a screen.
const ROWS_MAX: usize = 200;

/// Runs `leveret top`.
///
/// # Errors
/// Fails if the broker is unreachable at startup or refuses the request.
pub fn run(mut args: TopArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    args.target.set_local_host(host);
    let args = &args;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        if args.once || !std::io::stdout().is_terminal() {
            let snapshot = Snapshot::fetch(args, (args.list, args.sort), ROWS_MAX).await?;
            print_text(&format!("{}\n", snapshot.text(100, ROWS_MAX + 10)));
            return Ok(ExitCode::SUCCESS);
        }
        // Fetch once before switching to the alternate screen, so that an error stays visible.
        Snapshot::fetch(args, (args.list, args.sort), 1).await?;
        watch(args).await
    })
}

/// Rejects NaN, which `clamp` would pass on to a panicking `Duration` constructor.
fn parse_interval(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds: &f64| !seconds.is_nan()).ok_or("not a number of seconds")
}

async fn watch(args: &TopArgs) -> anyhow::Result<ExitCode> {
    let screen = Screen::enter()?;
    let mut keys: Receiver<u8> = screen.keys();
    let (mut list, mut sort) = (args.list, args.sort);
    let interval = Duration::from_secs_f64(args.interval.clamp(0.2, 3600.0));
    loop {
        let (width, height) = screen.size();
        let rows = height.saturating_sub(8).min(ROWS_MAX);
        let text = match Snapshot::fetch(args, (list, sort), rows).await {
            Ok(snapshot) => snapshot.text(width, height),
            Err(error) => {
                let error = format!("{error:#}");
                format!("leveret top\n\n{}\n\nretrying; q quits", escape::line(&error))
            }
        };
        screen.show(&text);
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            _ = tokio::signal::ctrl_c() => return Ok(ExitCode::SUCCESS),
            key = keys.recv() => match key {
                Some(b'q') | None => return Ok(ExitCode::SUCCESS),
                Some(b'v') => list = list.next(),
                Some(key) => sort = Sort::from_key(key).unwrap_or(sort),
            },
        }
    }
}

/// The data of one refresh.
struct Snapshot {
    overview: Value,
    node: Value,
    shown: (List, Sort),
    rows: Value,
}

impl Snapshot {
    async fn fetch(
        args: &TopArgs,
        shown @ (list, sort): (List, Sort),
        rows: usize,
    ) -> anyhow::Result<Self> {
        let overview = args.target.get("/api/overview").await?;
        let name = overview["node"].as_str().unwrap_or_default();
        // A user without the `monitoring` tag cannot read the node, but can still list queues.
        let node =
            args.target.get(&format!("/api/nodes/{}", crate::verbs::path_segment(name))).await;
        let rows = args.target.get(&list.path(args.vhost.as_deref(), sort, rows.max(1))).await?;
        Ok(Self { overview, node: node.unwrap_or(Value::Null), shown, rows })
    }

    fn text(&self, width: usize, height: usize) -> String {
        let (list, sort) = self.shown;
        let name_width = width.saturating_sub(62).clamp(16, 60);
        let line = |[name, a, b, c, d, e]: [&str; 6]| {
            format!("{name:<name_width$} {a:>10} {b:>10} {c:>11} {d:>11} {e:>9}\n")
        };
        let mut text = format!("{}\n{}", self.summary(), line(list.headers()));
        let items = self.rows["items"].as_array().map(Vec::as_slice).unwrap_or_default();
        for item in items.iter().take(height.saturating_sub(8)) {
            text += &line(list.cells(item, name_width).each_ref().map(String::as_str));
        }
        let total = self.rows["filtered_count"].as_u64().unwrap_or(0);
        let (what, other) = match list {
            List::Queues => ("queues", "connections"),
            List::Connections => ("connections", "queues"),
        };
        let _ = write!(
            text,
            "{} of {total} {what}, by {}; m r n c sort, v {other}, q quits",
            items.len(),
            list.sort_label(sort)
        );
        text
    }

    fn summary(&self) -> String {
        let (overview, node) = (printable(&self.overview), &self.node);
        let (objects, queued) = (&overview["object_totals"], &overview["queue_totals"]);
        let stats = &overview["message_stats"];
        let alarms = match (node["mem_alarm"] == true, node["disk_free_alarm"] == true) {
            (false, false) => "",
            (true, false) => "   ALARM: memory",
            (false, true) => "   ALARM: disk",
            (true, true) => "   ALARM: memory and disk",
        };
        format!(
            "leveret top   {} up {} s{alarms}\n\
             {} connections, {} channels, {} consumers, {} queues\n\
             {} ready, {} unacknowledged   in {}/s, out {}/s, acknowledged {}/s\n\
             memory {} of {}, disk free {}\n",
            overview["cluster_name"].as_str().unwrap_or_default(),
            node["uptime"].as_u64().unwrap_or(0) / 1000,
            count(&objects["connections"]),
            count(&objects["channels"]),
            count(&objects["consumers"]),
            count(&objects["queues"]),
            count(&queued["messages_ready"]),
            count(&queued["messages_unacknowledged"]),
            rate(&stats["publish_details"]["rate"]),
            rate(&stats["deliver_get_details"]["rate"]),
            rate(&stats["ack_details"]["rate"]),
            crate::verbs::format_bytes(&node["mem_used"]),
            crate::verbs::format_bytes(&node["mem_limit"]),
            crate::verbs::format_bytes(&node["disk_free"]),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_view_has_totals_alarms_and_queues() {
        let snapshot = Snapshot {
            overview: json!({"cluster_name": "c", "object_totals": {"queues": 2}, "queue_totals": {"messages_ready": 7}}),
            node: json!({"uptime": 61_000, "mem_alarm": true, "mem_used": 1_500_000}),
            shown: (List::Queues, Sort::Messages),
            rows: json!({"filtered_count": 2, "items": [
                {"name": "jobs", "vhost": "/", "messages_ready": 5, "message_stats": {"publish_details": {"rate": 2.5}}},
                {"name": "a\u{1b}[2J", "vhost": "shop", "messages_ready": 2, "consumers": 3},
            ]}),
        };
        let text = snapshot.text(80, 24);
        for part in [
            "c up 61 s   ALARM: memory",
            "2 queues",
            "7 ready",
            "memory 1.5 MB",
            "jobs                        5          0         2.5         0.0         0\n",
            "shop: a?[2J",
            "2 of 2 queues, by messages",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    }

    #[test]
    fn interval_must_be_a_number() {
        assert_eq!(parse_interval("0.5"), Ok(0.5));
        assert!(parse_interval("nan").is_err());
    }
}
