//! Verbs that take messages out of a queue: dead letters back to their original queue, a selection
//! to another queue, or a selection for good.
//!
//! The broker runs each as a job; these verbs count, confirm, start, monitor and cancel it.

use super::Options;
use super::message_filter::MessageFilter;
use super::table::{Format, Table};
use crate::failure::Failure;
use crate::output::{print_json, print_line, print_text, printable};
use crate::progress;
use anyhow::bail;
use clap::Subcommand;
use leveret_api::{Redrive, RedriveRequest, read};
use leveret_client::escape;
use leveret_client::http::Method;
use serde_json::Value;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of failures printed. `list_redrives --formatter json` shows all that the broker
/// retains.
const FAILURES_SHOWN: usize = 20;

const PATH: &str = "/api/leveret/redrives";

/// The `action` of a deletion.
const DELETE: &str = "delete";

/// Verbs for redrives.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum RedriveVerb {
    Redrive(RedriveArgs),
    DeleteMessages(DeleteMessagesArgs),
    ListRedrives(ListRedrivesArgs),
    CancelRedrive(CancelRedriveArgs),
}

/// Move dead letters back to their original queues.
///
/// Each message returns to the queue that first dead-lettered it, with its original exchange
/// and routing key. It is removed only after that queue has accepted it; a message that cannot
/// be moved stays and is reported. Ctrl-C cancels the redrive; messages already moved stay
/// moved. On a terminal, it shows a count and asks first.
#[derive(Debug, clap::Args)]
pub(super) struct RedriveArgs {
    /// Name of the queue that holds the dead letters.
    queue: String,
    /// Move messages to this queue instead, including those that are not dead letters; they
    /// keep their exchange and routing key.
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
    #[command(flatten)]
    job: JobArgs,
}

/// Delete selected messages from a queue, without dead-lettering them.
///
/// It shows a count and asks first; a script must pass --yes. Messages that arrive after the
/// count are never deleted.
#[derive(Debug, clap::Args)]
pub(super) struct DeleteMessagesArgs {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    job: JobArgs,
}

/// List the running and recently finished redrives and deletions.
#[derive(Debug, clap::Args)]
pub(super) struct ListRedrivesArgs;

/// Cancel a redrive or a deletion; messages already moved stay moved.
#[derive(Debug, clap::Args)]
pub(super) struct CancelRedriveArgs {
    /// Id of the redrive, as shown by `list_redrives`.
    id: u64,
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
            Self::Redrive(RedriveArgs { queue, to, job }) => {
                let mut request = RedriveRequest { to: to.clone(), ..job.request(options, queue)? };
                // A redrive has these three as fields of its own, which older brokers know too.
                let mut take = |key| request.filter.as_mut()?.remove(key);
                let text = |value: Value| value.as_str().map(str::to_owned);
                request.died_in = take("died_in").and_then(text);
                request.reason = take("reason").and_then(text);
                request.older_than = take("older_than").and_then(|seconds| seconds.as_u64());
                job.run(options, request).await
            }
            Self::DeleteMessages(DeleteMessagesArgs { queue, job }) => {
                let action = Some(DELETE.to_owned());
                job.run(options, RedriveRequest { action, ..job.request(options, queue)? }).await
            }
            Self::ListRedrives(ListRedrivesArgs) => {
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
            Self::CancelRedrive(CancelRedriveArgs { id }) => {
                options.print_info(&format!("Cancelling redrive {id} ..."));
                options.target.call(Method::DELETE, &format!("{PATH}/{id}"), None).await.map(drop)
            }
        }
    }
}

impl JobArgs {
    /// Returns the part of a request that redrives and deletions share.
    fn request(&self, options: &Options, queue: &str) -> anyhow::Result<RedriveRequest> {
        Ok(RedriveRequest {
            vhost: options.vhost.clone(),
            queue: queue.to_owned(),
            filter: Some(self.filter.to_json()?),
            ids: Some(self.filter.ids.clone()).filter(|ids| !ids.is_empty()),
            rate: self.rate,
            limit: self.limit,
            dry_run: Some(self.dry_run),
            ..RedriveRequest::default()
        })
    }

    async fn run(&self, options: &Options, mut body: RedriveRequest) -> anyhow::Result<()> {
        body.filter.take_if(|filter| filter.is_empty());
        let deletes = body.action.as_deref() == Some(DELETE);
        let asks = !self.yes && io::stdin().is_terminal() && progress::is_interactive();
        if !self.dry_run && (asks || deletes) {
            let dry_run = RedriveRequest { dry_run: Some(true), ..body.clone() };
            let response = watch(options, start(options, &dry_run).await?).await?;
            let count: Redrive = read(&printable(&response));
            if count.state != "done" || n_changed(&count) == 0 {
                return finish(options, &response);
            }
            if !self.yes {
                confirm(&count, asks).await?;
            }
            // An older broker, which reports no action, cannot restrict a job to a count.
            if !count.action.is_empty() {
                body.counted = Some(count.id);
            }
        }
        let id = start(options, &body).await?;
        if self.detach {
            print_line(&id.to_string());
            return Ok(());
        }
        finish(options, &watch(options, id).await?)
    }
}

async fn start(options: &Options, body: &RedriveRequest) -> anyhow::Result<u64> {
    let started: Redrive = read(&options.target.post(PATH, body).await?);
    anyhow::ensure!(!started.state.is_empty(), "the broker returned no redrive id");
    Ok(started.id)
}

/// Returns the number of messages that a job has deleted or moved.
fn n_changed(job: &Redrive) -> u64 {
    if job.action == DELETE { job.deleted } else { job.moved }
}

/// Shows the result of a dry run, and fails unless the user agrees to it on the terminal.
async fn confirm(count: &Redrive, has_terminal: bool) -> anyhow::Result<()> {
    let verb = if count.action == DELETE { "delete" } else { "move" };
    let n = n_changed(count);
    let subject =
        format!("{verb} {n} messages from queue '{}' in vhost '{}'", count.queue, count.vhost);
    if !has_terminal {
        return Err(Failure::usage(format!("this would {subject}; pass --yes to do so")).into());
    }
    write!(io::stderr(), "{}Really {subject}? [y/N] ", escape::lines(&summary(count)))?;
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
            let response = options.target.get(&path).await?;
            let Redrive { state, looked, total, .. } = read(&response);
            if state != "running" {
                return Ok(response);
            }
            show(&format!("{looked} of {total} examined"));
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

fn finish(options: &Options, response: &Value) -> anyhow::Result<()> {
    if options.formatter == Format::Json {
        print_json(&response.to_string());
    } else {
        print_text(&summary(&read(&printable(response))));
    }
    let view: Redrive = read(response);
    match &*view.state {
        "" => bail!("the broker did not report the state of the job"),
        "failed" => bail!("{}", view.error.as_deref().unwrap_or("the redrive failed")),
        "cancelled" => bail!("the job was cancelled before it finished"),
        _ if view.failed != 0 => bail!("{} messages could not be moved", view.failed),
        _ if view.looked == 0 && view.missing > 0 => {
            bail!("the selected messages are no longer ready")
        }
        _ => Ok(()),
    }
}

fn summary(view: &Redrive) -> String {
    let key = if view.action == DELETE { "deleted" } else { "moved" };
    let verb = if view.dry_run { format!("would be {key}") } else { key.to_owned() };
    let mut text = format!(
        "{}: {} of {} examined, {} {verb}, {} skipped, {} failed\n",
        view.state,
        view.looked,
        view.total,
        n_changed(view),
        view.passed,
        view.failed
    );
    if let n @ 1.. = view.missing {
        let _ = writeln!(text, "  no longer ready: {n}");
    }
    for (queue, n) in &view.moved_to {
        let _ = writeln!(text, "  to {queue}: {n}");
    }
    for failure in view.failures.iter().take(FAILURES_SHOWN) {
        let id = failure.message_id.as_ref().map(|id| format!(" ({id})")).unwrap_or_default();
        let reason = &failure.reason;
        let _ = writeln!(text, "  message {}{id}: {reason}", failure.position);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn summary_lists_destinations_and_failures() {
        let view = json!({
            "state": "done", "dry_run": false, "looked": 3, "total": 3, "moved": 1, "passed": 1,
            "failed": 1, "moved_to": {"jobs": 1},
            "failures": [{"position": 2, "message_id": "m", "reason": "no queue"}],
        });
        assert_eq!(
            summary(&read(&view)),
            "done: 3 of 3 examined, 1 moved, 1 skipped, 1 failed\n  to jobs: 1\n  message 2 (m): no queue\n"
        );
    }
}
