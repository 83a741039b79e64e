//! Verbs that change the type and the arguments of queues in place.

mod former;
mod many;
mod report;

pub(super) use former::FormerArgumentsArgs;

use super::{Options, path_segment};
use crate::failure::Failure;
use crate::output::print_line;
use crate::progress;
use clap::{Subcommand, ValueEnum};
use leveret_api::{Object, QueueChangeReport, QueueChangeRequest, read, to_json};
use leveret_client::http::Method;
use serde_json::Value;

const QUEUE_TYPE: &str = "x-queue-type";

/// The endings of the arguments that hold a name, which may look like a number.
const NAME_ENDINGS: [&str; 4] = ["-exchange", "-routing-key", "-header", "-property"];

/// Verbs for changes in place.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum ChangeVerb {
    ChangeQueue(ChangeArgs),
    FormerArguments(FormerArgumentsArgs),
}

/// Change a queue's type or arguments while it is in use.
///
/// Its messages, bindings and consumers stay, and applications can go on declaring it with the
/// former arguments.
#[derive(Debug, clap::Args)]
pub(super) struct ChangeArgs {
    /// Name of the queue.
    #[arg(required_unless_present = "pattern", conflicts_with = "pattern")]
    queue: Option<String>,
    /// Change every queue of the virtual host whose name matches this regular expression, except
    /// exclusive and internal ones.
    #[arg(long, value_name = "REGEX")]
    pattern: Option<String>,
    /// Set an argument, such as x-message-ttl=5000; can be repeated. Names of exchanges, routing
    /// keys and headers are text; any other value is read as JSON if it is JSON.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Remove an argument; can be repeated.
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// The new type.
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    kind: Option<Kind>,
    /// Show the consequences without changing anything.
    #[arg(long = "dry-run")]
    dry_run: bool,
    /// Make the change even if messages expire or exceed a limit at once.
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    /// A classic queue, which is mirrored if a policy says so.
    Classic,
    /// The same, but refused unless a policy with an ha-mode applies.
    Mirrored,
    /// A quorum queue.
    Quorum,
    /// A stream, which no other type can become. The broker's refusal gives the reason.
    #[value(hide = true)]
    Stream,
}

impl ChangeVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let args = match self {
            Self::ChangeQueue(args) => args,
            Self::FormerArguments(args) => return args.run(options).await,
        };
        let request = args.request()?;
        match (&args.queue, &args.pattern) {
            (Some(queue), _) => change_one(options, queue, &request).await,
            (None, Some(pattern)) => many::change_all(options, pattern, &request).await,
            (None, None) => unreachable!("clap requires one of them"),
        }
    }

    /// Returns whether the run time grows with the number of queues.
    pub(super) fn has_pattern(&self) -> bool {
        matches!(self, Self::ChangeQueue(ChangeArgs { pattern: Some(_), .. }))
    }
}

impl ChangeArgs {
    fn request(&self) -> Result<QueueChangeRequest, Failure> {
        let mut entries = Vec::new();
        for setting in &self.set {
            let Some((key, text)) = setting.split_once('=').filter(|(key, _)| !key.is_empty())
            else {
                return Err(Failure::usage(format!("--set takes KEY=VALUE, not '{setting}'")));
            };
            entries.push((key, typed(key, text)));
        }
        entries.extend(self.unset.iter().map(|key| (key.as_str(), Value::Null)));
        let kind = self.kind.and_then(|kind| kind.to_possible_value());
        entries.extend(kind.map(|kind| (QUEUE_TYPE, kind.get_name().into())));
        let mut arguments = Object::new();
        for (key, value) in entries {
            if arguments.insert(key.to_owned(), value).is_some() {
                return Err(Failure::usage(format!("{key} is given more than once")));
            }
        }
        if arguments.is_empty() {
            return Err(Failure::usage("nothing to change; pass --set, --unset or --type"));
        }
        Ok(QueueChangeRequest { arguments, dry_run: Some(self.dry_run), force: Some(self.force) })
    }
}

/// Returns the value that the text of `--set` stands for. Only `--unset` removes an argument.
fn typed(key: &str, text: &str) -> Value {
    let is_name = NAME_ENDINGS.iter().any(|ending| key.ends_with(ending));
    let parsed = serde_json::from_str::<Value>(text).ok();
    parsed.filter(|value| !is_name && !value.is_null()).unwrap_or_else(|| text.into())
}

async fn change_one(
    options: &Options,
    queue: &str,
    request: &QueueChangeRequest,
) -> anyhow::Result<()> {
    let label = format!("Changing queue {queue}");
    let report = progress::shown(&label, send(options, queue, request), async || String::new());
    let report = report.await?;
    let mut fields = to_json(&report);
    let refusal = report::final_refusal(&report);
    if refusal.is_some() {
        fields["result"] = "error".into();
    }
    options.print_result(&report::headline(&report), fields);
    if !options.is_json() {
        report::details(&report).iter().for_each(|line| print_line(&format!("  {line}")));
    }
    refusal.map_or(Ok(()), |reason| Err(Failure::refused(reason).into()))
}

async fn send(
    options: &Options,
    queue: &str,
    request: &QueueChangeRequest,
) -> anyhow::Result<QueueChangeReport> {
    let path = queue_path(options, queue);
    let body = to_json(request);
    let report: QueueChangeReport =
        read(&options.target.call(Method::PATCH, &path, Some(&body)).await?);
    anyhow::ensure!(!report.kind.is_empty(), "the broker did not report the change");
    Ok(report)
}

fn queue_path(options: &Options, queue: &str) -> String {
    format!("/api/queues/{}/{}", path_segment(&options.vhost), path_segment(queue))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_are_typed_and_names_stay_text() {
        for (key, text, value) in [
            ("x-message-ttl", "5000", json!(5000)),
            ("x-delivery-limit", "-1", json!(-1)),
            ("x-single-active-consumer", "true", json!(true)),
            ("x-overflow", "reject-publish", json!("reject-publish")),
            ("x-dead-letter-routing-key", "404", json!("404")),
            ("x-dead-letter-exchange", "", json!("")),
            ("x-owner", "\"7\"", json!("7")),
            ("x-owner", "null", json!("null")),
        ] {
            assert_eq!(typed(key, text), value, "{key}={text}");
        }
    }
}
