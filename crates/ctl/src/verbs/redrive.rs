//! Verbs that take messages out of a queue: dead letters back to their original queue, a selection
//! to another queue, or a selection for good.
//!
//! The broker runs each as a job; these verbs count, confirm, start, monitor and cancel it.

use super::Options;
use super::message_filter::{MessageFilter, without_nulls};
use super::table::{Format, Table};
use crate::failure::Failure;
use crate::output::{print_json, print_line, print_text, printable};
use crate::progress;
use anyhow::bail;
use clap::Subcommand;
use leveret_client::escape;
use leveret_client::http::Method;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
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
    /// moved. On a terminal, it shows a count and asks first.
    Redrive {
        /// Name of the queue that holds the dead letters.
        queue: String,
        /// Move messages to this queue instead, including those that are not dead letters; they
        /// keep their exchange and routing key.
        #[arg(long, value_name = "QUEUE")]
        to: Option<String>,
        #[command(flatten)]
        job: JobArgs,
    },
    /// Delete selected messages from a queue, without dead-lettering them.
    ///
    /// It shows a count and asks first; a script must pass --yes. Messages that arrive after the
    /// count are never deleted.
    DeleteMessages {
        /// Name of the queue.
        queue: String,
        #[command(flatten)]
        job: JobArgs,
    },
    /// List the running and recently finished redrives and deletions.
    ListRedrives,
    /// Cancel a redrive or a deletion; messages already moved stay moved.
    CancelRedrive {
        /// Id of the redrive, as shown by `list_redrives`.
        id: u64,
    },
}

/// The flags of a verb that starts a job.
#[derive(Debug, clap::Args)]
pub(super) struct JobArgs {
    #[command(flatten)]
    filter: MessageFilter,
    /// Maximum rate in messages per second [default: unlimited].
    #[arg(long, value_name = "N")]
    rate: Option<u64>,
    /// Maximum number of messages to examine [default: 10 million].
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Report the result without changing any message.
    #[arg(long = "dry-run")]
    dry_run: bool,
    /// Print the job's id once it has started and exit; `list_redrives` shows its progress.
    #[arg(long)]
    detach: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

impl RedriveVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::Redrive { queue, to, job } => {
                // A redrive has these three as fields of its own, which older brokers know too.
                let fields = ["died_in", "reason", "older_than"];
                job.run(options, job.body(options, queue, ("to", json!(to)), &fields)?).await
            }
            Self::DeleteMessages { queue, job } => {
                job.run(options, job.body(options, queue, ("action", json!("delete")), &[])?).await
            }
            Self::ListRedrives => {
                options.print_info("Listing redrives ...");
                let columns = [
                    "id", "vhost", "queue", "to", "state", "looked", "total", "moved", "passed",
                    "failed", "deleted",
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
}

impl JobArgs {
    /// Builds the request. The conditions named in `fields` go beside the filter instead of in it.
    fn body(
        &self,
        options: &Options,
        queue: &str,
        action: (&str, Value),
        fields: &[&str],
    ) -> anyhow::Result<Value> {
        let (mut filter, ids) = (self.filter.to_json()?, &self.filter.ids);
        let mut body = without_nulls(fields.iter().map(|key| (*key, json!(filter.remove(*key)))));
        body.extend(without_nulls([
            action,
            ("vhost", json!(options.vhost)),
            ("queue", json!(queue)),
            ("dry_run", json!(self.dry_run)),
            ("rate", json!(self.rate)),
            ("limit", json!(self.limit)),
            ("ids", json!((!ids.is_empty()).then_some(ids))),
            ("filter", json!((!filter.is_empty()).then_some(filter))),
        ]));
        Ok(body.into())
    }

    async fn run(&self, options: &Options, mut body: Value) -> anyhow::Result<()> {
        let deletes = body["action"] == "delete";
        let asks = !self.yes && io::stdin().is_terminal() && progress::is_interactive();
        if !self.dry_run && (asks || deletes) {
            let mut dry_run = body.clone();
            dry_run["dry_run"] = true.into();
            let count = watch(options, start(options, &dry_run).await?).await?;
            if count["state"] != "done" || count[if deletes { "deleted" } else { "moved" }] == 0 {
                return finish(options, count);
            }
            if !self.yes {
                confirm(&count, asks).await?;
            }
            // An older broker, which reports no action, cannot restrict a job to a count.
            if !count["action"].is_null() {
                body["counted"] = count["id"].clone();
            }
        }
        let id = start(options, &body).await?;
        if self.detach {
            print_line(&id.to_string());
            return Ok(());
        }
        finish(options, watch(options, id).await?)
    }
}

async fn start(options: &Options, body: &Value) -> anyhow::Result<u64> {
    let started = options.target.call(Method::POST, PATH, Some(body)).await?;
    started["id"].as_u64().ok_or_else(|| anyhow::anyhow!("the broker returned no redrive id"))
}

/// Shows the result of a dry run, and fails unless the user agrees to it on the terminal.
async fn confirm(count: &Value, has_terminal: bool) -> anyhow::Result<()> {
    let count = printable(count);
    let text = |key: &str| count[key].as_str().unwrap_or_default();
    let (verb, key) =
        if text("action") == "delete" { ("delete", "deleted") } else { ("move", "moved") };
    let subject = format!(
        "{verb} {} messages from queue '{}' in vhost '{}'",
        count[key],
        text("queue"),
        text("vhost")
    );
    if !has_terminal {
        return Err(Failure::usage(format!("this would {subject}; pass --yes to do so")).into());
    }
    write!(io::stderr(), "{}Really {subject}? [y/N] ", escape::lines(&summary(&count)))?;
    // The count has taken over Ctrl-C, and a blocking task would keep the runtime from ending.
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let answer = tokio::select! {
        answer = answer => answer?.transpose()?.unwrap_or_default(),
        _ = tokio::signal::ctrl_c() => String::new(),
    };
    if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        bail!("not confirmed; no message was changed");
    }
    Ok(())
}

/// Waits for a job to finish, showing progress on a terminal. Ctrl-C cancels the job.
async fn watch(options: &Options, id: u64) -> anyhow::Result<Value> {
    let shows_progress = progress::is_interactive() && !options.quiet && !options.silent;
    let show = |text: &str| shows_progress.then(|| progress::overwrite_line(text));
    let path = format!("{PATH}/{id}");
    let poll = async {
        loop {
            let view = options.target.get(&path).await?;
            if view["state"] != "running" {
                return Ok(view);
            }
            show(&format!("{} of {} examined", view["looked"], view["total"]));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let mut poll = std::pin::pin!(poll);
    let result = tokio::select! {
        result = &mut poll => result,
        Ok(()) = tokio::signal::ctrl_c() => {
            match options.target.call_optional(Method::DELETE, &path).await {
                Ok(_) => poll.await,
                Err(error) => Err(error),
            }
        }
    };
    show("");
    result
}

fn finish(options: &Options, view: Value) -> anyhow::Result<()> {
    if options.formatter == Format::Json {
        print_json(&view.to_string());
    } else {
        print_text(&summary(&printable(&view)));
    }
    match view["state"].as_str() {
        Some("failed") => bail!("{}", view["error"].as_str().unwrap_or("the redrive failed")),
        Some("cancelled") => bail!("the job was cancelled before it finished"),
        _ if view["failed"] != 0 => bail!("{} messages could not be moved", view["failed"]),
        _ if view["looked"] == 0 && view["missing"].as_u64() > Some(0) => {
            bail!("the selected messages are no longer ready")
        }
        _ => Ok(()),
    }
}

fn summary(view: &Value) -> String {
    let key = if view["action"] == "delete" { "deleted" } else { "moved" };
    let verb = if view["dry_run"] == true { format!("would be {key}") } else { key.to_owned() };
    let mut text = format!(
        "{}: {} of {} examined, {} {verb}, {} skipped, {} failed\n",
        view["state"].as_str().unwrap_or_default(),
        view["looked"],
        view["total"],
        view[key],
        view["passed"],
        view["failed"]
    );
    if let Some(n @ 1..) = view["missing"].as_u64() {
        let _ = writeln!(text, "  no longer ready: {n}");
    }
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
