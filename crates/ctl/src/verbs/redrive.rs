//! Verbs that move messages between queues: dead letters back to their original queue, or a whole
//! queue to another.
//!
//! The broker runs the redrive; these verbs start, monitor and cancel it.

use super::Options;
use super::table::{Format, Table};
use crate::output::{print_json, print_line, print_text, printable};
use anyhow::bail;
use clap::Subcommand;
use leveret_client::http::Method;
use serde_json::{Map, Value, json};
use std::fmt::Write as _;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of failures printed. `list_redrives --formatter json` shows all that the broker
/// retains.
const FAILURES_SHOWN: usize = 20;

const PATH: &str = "/api/leveret/redrives";

/// Verbs for redrives.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum RedriveVerb {
    /// Move dead letters back to their original queues.
    ///
    /// Each message returns to the queue that first dead-lettered it, with its original exchange
    /// and routing key. It is removed only after that queue has accepted it; a message that cannot
    /// be moved stays and is reported. Ctrl-C cancels the redrive; messages already moved stay
    /// moved.
    Redrive {
        /// Name of the queue that holds the dead letters.
        queue: String,
        /// Move messages to this queue instead, including those that are not dead letters; they
        /// keep their exchange and routing key.
        #[arg(long, value_name = "QUEUE")]
        to: Option<String>,
        /// Move only messages that were dead-lettered from this queue [default: any queue].
        #[arg(long = "died-in", value_name = "QUEUE")]
        died_in: Option<String>,
        /// Move only messages dead-lettered for this reason: `rejected`, `expired`, `maxlen` or
        /// `delivery_limit` [default: any reason].
        #[arg(long)]
        reason: Option<String>,
        /// Move only messages dead-lettered at least this many seconds ago [default: any age].
        #[arg(long = "older-than", value_name = "SECONDS")]
        older_than: Option<u64>,
        /// Maximum rate in messages per second [default: unlimited].
        #[arg(long, value_name = "N")]
        rate: Option<u64>,
        /// Maximum number of messages to examine [default: unlimited].
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// Report the result without moving any message.
        #[arg(long = "dry-run")]
        dry_run: bool,
        /// Print the redrive's id and exit at once; `list_redrives` shows its progress.
        #[arg(long)]
        detach: bool,
    },
    /// List the running and recently finished redrives.
    ListRedrives,
    /// Cancel a redrive; messages already moved stay moved.
    CancelRedrive {
        /// Id of the redrive, as shown by `list_redrives`.
        id: u64,
    },
}

impl RedriveVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::Redrive { detach, .. } => {
                let started =
                    options.target.call(Method::POST, PATH, Some(&self.body(options))).await?;
                let Some(id) = started["id"].as_u64() else {
                    bail!("the broker returned no redrive id")
                };
                if *detach {
                    print_line(&id.to_string());
                    return Ok(());
                }
                finish(options, watch(options, id).await?)
            }
            Self::ListRedrives => {
                options.print_info("Listing redrives ...");
                let columns = [
                    "id", "vhost", "queue", "to", "state", "looked", "total", "moved", "passed",
                    "failed",
                ];
                let list = options.target.get(PATH).await?;
                if options.formatter == Format::Json {
                    print_json(&list.to_string());
                    return Ok(());
                }
                options.print_table(&Table::from_json(&list, &columns));
                Ok(())
            }
            Self::CancelRedrive { id } => {
                options.print_info(&format!("Cancelling redrive {id} ..."));
                options.target.call(Method::DELETE, &format!("{PATH}/{id}"), None).await.map(drop)
            }
        }
    }

    fn body(&self, options: &Options) -> Value {
        let mut body = Map::new();
        if let Self::Redrive {
            queue, to, died_in, reason, older_than, rate, limit, dry_run, ..
        } = self
        {
            body.insert("vhost".into(), json!(options.vhost));
            body.insert("queue".into(), json!(queue));
            body.insert("dry_run".into(), json!(dry_run));
            for (key, value) in [
                ("to", json!(to)),
                ("died_in", json!(died_in)),
                ("reason", json!(reason)),
                ("older_than", json!(older_than)),
                ("rate", json!(rate)),
                ("limit", json!(limit)),
            ] {
                if !value.is_null() {
                    body.insert(key.into(), value);
                }
            }
        }
        Value::Object(body)
    }
}

/// Waits for a redrive to finish, showing progress on a terminal. Ctrl-C cancels the redrive.
async fn watch(options: &Options, id: u64) -> anyhow::Result<Value> {
    let path = format!("{PATH}/{id}");
    let is_interactive = std::io::stderr().is_terminal() && !options.quiet && !options.silent;
    let mut is_cancelled = false;
    loop {
        let view = options.target.get(&path).await?;
        if is_interactive {
            let line = format!("\r{} of {} examined ", view["looked"], view["total"]);
            // A closed terminal is not an error.
            let _ = std::io::stderr().write_all(line.as_bytes());
        }
        if view["state"] != "running" {
            if is_interactive {
                let _ = std::io::stderr().write_all(b"\n");
            }
            return Ok(view);
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            _ = tokio::signal::ctrl_c(), if !is_cancelled => {
                is_cancelled = true;
                options.target.call(Method::DELETE, &path, None).await?;
            }
        }
    }
}

fn finish(options: &Options, view: Value) -> anyhow::Result<()> {
    if options.formatter == Format::Json {
        print_json(&view.to_string());
    } else {
        print_text(&summary(&printable(&view)));
    }
    match view["state"].as_str() {
        Some("failed") => bail!("{}", view["error"].as_str().unwrap_or("the redrive failed")),
        _ if view["failed"] != 0 => bail!("{} messages could not be moved", view["failed"]),
        _ => Ok(()),
    }
}

fn summary(view: &Value) -> String {
    let verb = if view["dry_run"] == true { "would be moved" } else { "moved" };
    let mut text = format!(
        "{}: {} of {} examined, {} {verb}, {} skipped, {} failed\n",
        view["state"].as_str().unwrap_or_default(),
        view["looked"],
        view["total"],
        view["moved"],
        view["passed"],
        view["failed"]
    );
    for (queue, n) in view["moved_to"].as_object().into_iter().flatten() {
        let _ = writeln!(text, "  to {queue}: {n}");
    }
    let failures = view["failures"].as_array().map(Vec::as_slice).unwrap_or_default();
    for failure in failures.iter().take(FAILURES_SHOWN) {
        let id = failure["message_id"].as_str().map(|id| format!(" ({id})")).unwrap_or_default();
        let reason = failure["reason"].as_str().unwrap_or_default();
        let _ = writeln!(text, "  message {}{id}: {reason}", failure["position"]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_lists_destinations_and_failures() {
        let view = json!({
            "state": "done", "dry_run": false, "looked": 3, "total": 3, "moved": 1, "passed": 1,
            "failed": 1, "moved_to": {"jobs": 1},
            "failures": [{"position": 2, "message_id": "m", "reason": "no queue"}],
        });
        assert_eq!(
            summary(&view),
            "done: 3 of 3 examined, 1 moved, 1 skipped, 1 failed\n  to jobs: 1\n  message 2 (m): no queue\n"
        );
    }
}
