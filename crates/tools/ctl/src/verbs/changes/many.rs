//! `--pattern`: makes one change to many queues, and goes on after a refusal.

use super::{report, send};
use crate::failure::Failure;
use crate::output::print_line;
use crate::progress::{self, overwrite_line};
use crate::verbs::{Options, path_segment};
use leveret_api::{Queue, QueueChangeReport, QueueChangeRequest};
use serde_json::json;
use std::cell::{Cell, RefCell};

pub(super) async fn change_all(
    options: &Options,
    pattern: &str,
    request: &QueueChangeRequest,
) -> anyhow::Result<()> {
    let queues = matching_queues(options, pattern).await?;
    let batch =
        Batch { options, request, queues, n_started: Cell::new(0), reports: RefCell::default() };
    // Concurrent changes share their disk writes.
    let workers = async { tokio::join!(batch.work(), batch.work(), batch.work(), batch.work()) };
    Box::pin(workers).await;
    overwrite_line("");
    batch.finish()
}

async fn matching_queues(options: &Options, pattern: &str) -> anyhow::Result<Vec<String>> {
    let regex = fancy_regex::Regex::new(pattern)
        .map_err(|error| Failure::usage(format!("invalid --pattern: {error}")))?;
    let vhost = path_segment(&options.vhost);
    let path = format!("/api/queues/{vhost}?columns=name,exclusive&disable_stats=true");
    let mut found = Vec::new();
    for Queue { name, exclusive, .. } in options.target.list(&path).await? {
        if !exclusive && !is_internal(&name) && regex.is_match(&name)? {
            found.push(name);
        }
    }
    if found.is_empty() {
        let text = format!("no queue in virtual host '{}' matches {pattern}", options.vhost);
        return Err(Failure::bad_data(text).into());
    }
    found.sort_unstable();
    Ok(found)
}

/// Only the broker can give a name this prefix: to its own queues, and to server-named ones.
fn is_internal(name: &str) -> bool {
    name.starts_with("amq.") && !name.starts_with("amq.gen-")
}

/// The state that the concurrent requests of one command share.
struct Batch<'a> {
    options: &'a Options,
    request: &'a QueueChangeRequest,
    queues: Vec<String>,
    n_started: Cell<usize>,
    reports: RefCell<Vec<QueueChangeReport>>,
}

impl Batch<'_> {
    /// Changes one queue after another, until none is left.
    async fn work(&self) {
        while let Some(queue) = self.queues.get(self.n_started.get()) {
            self.n_started.set(self.n_started.get() + 1);
            let sent = send(self.options, queue, self.request).await;
            self.record(sent.unwrap_or_else(|error| QueueChangeReport {
                name: queue.clone(),
                vhost: self.options.vhost.clone(),
                dry_run: self.is_dry_run(),
                refusal: Some(format!("{error:#}")),
                ..QueueChangeReport::default()
            }));
        }
    }

    fn record(&self, report: QueueChangeReport) {
        let mut reports = self.reports.borrow_mut();
        let count = format!("{}/{}", reports.len() + 1, self.queues.len());
        let is_quiet = self.options.quiet || self.options.silent;
        let refusal = report::final_refusal(&report);
        if !self.options.is_json() && (!is_quiet || report.refusal.is_some()) {
            overwrite_line("");
            print_line(&format!("[{count}] {}", report::headline(&report)));
            for line in report::details(&report).iter().map(String::as_str).chain(refusal) {
                print_line(&format!("  {line}"));
            }
        }
        if progress::is_interactive() && !is_quiet {
            overwrite_line(&format!("{count} queues"));
        }
        reports.push(report);
    }

    fn finish(&self) -> anyhow::Result<()> {
        let mut reports = self.reports.take();
        reports.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let is_refused = |report: &&QueueChangeReport| report::final_refusal(report).is_some();
        let n_refused = reports.iter().filter(is_refused).count();
        let n_changed = reports.iter().filter(|own| own.changed && !is_refused(own)).count();
        let n_unchanged = reports.len() - n_changed - n_refused;
        let verb = if self.is_dry_run() { "would be changed" } else { "changed" };
        self.options.print_result(
            &format!("Queues: {n_changed} {verb}, {n_unchanged} unchanged, {n_refused} refused"),
            json!({
                "result": if n_refused == 0 { "ok" } else { "error" },
                "changed": n_changed,
                "unchanged": n_unchanged,
                "refused": n_refused,
                "queues": reports,
            }),
        );
        if n_refused == 0 {
            return Ok(());
        }
        let text = format!("the change was refused for {n_refused} of {} queues", reports.len());
        Err(Failure::refused(text).into())
    }

    fn is_dry_run(&self) -> bool {
        self.request.dry_run == Some(true)
    }
}
