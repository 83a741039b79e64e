//! `leveret migrate`: moves definitions and messages from another broker.
//!
//! Definitions are imported first. Each message is then consumed from the old broker (`source`),
//! stored in the target's queue of the same name with its original exchange and routing key
//! (`sink`), and acknowledged once it is on the target's disk. `requeue` returns the messages in
//! flight after a failure. A stream is copied instead (`stream`).

mod access;
mod connection;
mod interrupt;
mod requeue;
mod sections;
mod sink;
mod source;
mod stream;

use crate::output::print_line;
use crate::progress;
use crate::target::{LocalHost, Target};
use anyhow::{Context as _, bail};
use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Args, Command, Error};
use connection::{Endpoint, Message};
use interrupt::Interrupt;
use leveret_api::{Definitions, ExchangeDefinition, Overview, Queue, read, read_list};
use leveret_client::Uri;
use leveret_client::http::Method;
use requeue::Requeuer;
use sections::SectionCheck;
use serde_json::Value;
use sink::{BATCH_BYTES, Sink};
use source::{Next, Source};
use std::ffi::OsStr;
use std::process::ExitCode;

/// Move definitions and messages from a running RabbitMQ, LavinMQ or leveret.
///
/// Before moving messages, stop the old broker's clients or switch them to leveret. The command can
/// be interrupted and run again: moved messages are removed from the old broker, and only those in
/// flight at the interruption may be duplicated. Streams are copied, with new offsets, and stay at
/// the old broker. Exclusive queues are not drained.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct MigrateArgs {
    /// Management URL of the old broker: http://USER:PASSWORD@HOST:15672, or https with port 15671.
    #[arg(long, value_name = "URL")]
    from: String,
    /// AMQP URI of the old broker (amqp or amqps), needed to move messages [default: import
    /// definitions only].
    #[arg(long, value_name = "URI", value_parser = UriParser)]
    amqp: Option<Uri>,
    #[command(flatten)]
    target: Target,
    /// Move only the messages of queues with this name; repeatable [default: all queues].
    #[arg(long, value_name = "NAME")]
    queue: Vec<String>,
    /// Move only the messages of this virtual host [default: all virtual hosts].
    #[arg(short = 'p', long, value_name = "VHOST")]
    vhost: Option<String>,
    /// Also move messages of AMQP 1.0 and MQTT, without the parts that AMQP 0-9-1 lacks, such as
    /// the subject [default: refuse their queues].
    #[arg(long)]
    without_sections: bool,
}

impl MigrateArgs {
    /// Returns the value of `--from`.
    #[doc(hidden)]
    #[must_use]
    pub fn source(&self) -> &str {
        &self.from
    }
}

const HELP: &str = "\
The target is the broker on this machine (--data-dir) or a remote one (--url).

Examples:
  leveret migrate --from http://guest:guest@old:15672
  leveret migrate --from http://guest:guest@old:15672 --amqp amqp://guest:guest@old:5672";

const LINKS_STOPPED: &str = "New and changed shovels and federation upstreams are stopped. Once the \
    old broker no longer runs them, start them with `leveret ctl start_shovel` and \
    `leveret ctl start_federation_upstream`. A federated exchange takes over its upstream queue only \
    if this broker has the old one's cluster name; see `leveret ctl set_cluster_name`.";

const DELIVERY_LIMIT_DIFFERS: &str = "The old broker is RabbitMQ 3.x. As in 4.3, a quorum queue here \
    drops or dead-letters a message after 20 failed deliveries by default, and basic.nack does not \
    count towards a limit. To keep the rules of 3.x, set amqp.product_version = \"3.13.7\" on every \
    node before the consumers connect.";

/// Runs `leveret migrate`.
///
/// # Errors
/// Fails if the definitions cannot be imported or any queue is not drained. A failed queue does not
/// stop the others.
pub fn run(mut args: MigrateArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    args.target.set_local_host(host);
    let args = &args;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let from = args.target.with_url(&args.from);
        let mut definitions = fetch(&from, "/api/definitions", Value::is_object).await?;
        let exchanges = fetch(&from, "/api/exchanges", Value::is_array).await?;
        add_internal_exchanges(&mut definitions, &exchanges);
        // The old broker still runs its shovels and federation links.
        let import =
            args.target.call(Method::POST, "/api/definitions?links=stopped", Some(&definitions));
        let detail = async || progress::object_counts(&args.target).await;
        let import = progress::shown("Definitions", import, detail).await;
        import.context("cannot import the definitions of the old broker")?;
        let definitions: Definitions = read(&definitions);
        print_line(&import_summary(&definitions));
        if let Some(warning) = access::guest_warning(&definitions, &args.target).await {
            print_line(warning);
        }
        if has_links(&definitions) {
            print_line(LINKS_STOPPED);
        }
        if is_3_series(&from).await && !advertises_3_series(&args.target).await {
            print_line(DELIVERY_LIMIT_DIFFERS);
        }
        if let Some(uri) = &args.amqp {
            return move_messages(args, &from, uri).await;
        }
        print_line(
            "No messages were moved; to move them, pass the old broker's AMQP URI with --amqp.",
        );
        Ok(ExitCode::SUCCESS)
    })
}

/// Gets a resource from the old broker, and rejects the response of a login page or another
/// service.
async fn fetch(from: &Target, path: &str, is_valid: fn(&Value) -> bool) -> anyhow::Result<Value> {
    let response = from.get(path).await.context("the old broker (--from)")?;
    if !is_valid(&response) {
        bail!("the old broker (--from): the response to {path} is not from a management API");
    }
    Ok(response)
}

/// Whether a broker is a RabbitMQ 3.x. Older releases of leveret advertise 3.x without its rules.
async fn is_3_series(broker: &Target) -> bool {
    let overview: Overview = broker.read("/api/overview").await.unwrap_or_default();
    overview.rabbitmq_version.starts_with("3.")
        && !overview.erlang_full_version.starts_with("leveret")
}

async fn advertises_3_series(broker: &Target) -> bool {
    let overview: Overview = broker.read("/api/overview").await.unwrap_or_default();
    overview.rabbitmq_version.starts_with("3.")
}

/// Adds the internal exchanges, which RabbitMQ 4 omits from its definitions.
// rabbitmq: seen with 4.3
fn add_internal_exchanges(definitions: &mut Value, exchanges: &Value) {
    let Some(known) = definitions["exchanges"].as_array_mut() else { return };
    for exchange in exchanges.as_array().into_iter().flatten() {
        let ExchangeDefinition { vhost, name, internal, .. } = read(exchange);
        let is_same = |other: ExchangeDefinition| other.vhost == vhost && other.name == name;
        if internal && !name.starts_with("amq.") && !known.iter().map(read).any(is_same) {
            known.push(exchange.clone());
        }
    }
}

fn has_links(definitions: &Definitions) -> bool {
    let mut parameters = definitions.parameters.iter().flatten();
    parameters.any(|it| matches!(&*it.component, "shovel" | "federation-upstream"))
}

fn import_summary(all: &Definitions) -> String {
    let sections = [
        ("vhosts", all.vhosts.iter().flatten().count()),
        ("users", all.users.iter().flatten().count()),
        ("permissions", all.permissions.iter().flatten().count()),
        ("policies", all.policies.iter().flatten().count()),
        ("exchanges", all.exchanges.iter().flatten().count()),
        ("queues", all.queues.iter().flatten().count()),
        ("bindings", all.bindings.iter().flatten().count()),
    ];
    format!("Imported: {}.", sections.map(|(section, n)| format!("{n} {section}")).join(", "))
}

async fn move_messages(args: &MigrateArgs, from: &Target, uri: &Uri) -> anyhow::Result<ExitCode> {
    let mut queues: Vec<Queue> = read_list(&fetch(from, "/api/queues", Value::is_array).await?);
    queues.retain(|queue| {
        args.vhost.as_ref().is_none_or(|only| *only == queue.vhost)
            && (args.queue.is_empty() || args.queue.contains(&queue.name))
    });
    let is_missing = |name: &&String| !queues.iter().any(|queue| queue.name == **name);
    let missing = args.queue.iter().filter(is_missing);
    let mut incomplete: Vec<String> =
        missing.map(|name| format!("{name}: the old broker has no such queue")).collect();
    if queues.is_empty()
        && let Some(vhost) = args.vhost.as_ref()
    {
        let path = format!("/api/vhosts/{}", crate::verbs::path_segment(vhost));
        if from.call_optional(Method::GET, &path).await?.is_none() {
            incomplete.push(format!("{vhost}: the old broker has no such vhost"));
        }
    }
    let check =
        if args.without_sections { SectionCheck::NONE } else { SectionCheck::of(from).await? };
    let interrupt = Interrupt::listen().context("cannot handle signals")?;
    let mut n_moved = 0;
    let mut has_copies = false;
    for queue in &queues {
        let vhost = &*queue.vhost;
        let name = &*queue.name;
        let mut outcome = Outcome::default();
        let endpoint = Endpoint { uri: uri.with_vhost(vhost), trust: &args.target };
        if let Err(error) = check.run(queue, &interrupt).await {
            outcome.problems.push(format!("{error:#}"));
        } else if let Err(error) = move_queue(&endpoint, queue, &interrupt, &mut outcome).await {
            outcome.problems.insert(0, access::explain(&error, &endpoint.uri, &args.target).await);
        } else if queue.kind == "stream" {
            // Its consumers take no messages away.
        } else if let Some(n @ 1..) = queue.messages_unacknowledged {
            outcome
                .problems
                .push(format!("consumers of the old broker hold {n} unacknowledged messages"));
        } else if outcome.n_consumers > 0 {
            // The count of unacknowledged messages is a statistic that lags by seconds; the count
            // of consumers is current.
            let n = outcome.n_consumers;
            print_line(&format!(
                "Warning: {name} in {vhost} has {n} consumers at the old broker; unacknowledged messages may remain there. Stop the consumers and run this again."
            ));
        }
        if outcome.n_moved > 0 {
            print_line(&format!("{name} in {vhost}: {} messages", outcome.n_moved));
        }
        n_moved += outcome.n_moved;
        has_copies |= outcome.n_moved > 0 && queue.kind == "stream";
        if !outcome.problems.is_empty() {
            incomplete.push(format!("{name} in {vhost}: {}", outcome.problems.join("; ")));
        }
    }
    if has_copies {
        print_line(stream::OFFSETS_ARE_NEW);
    }
    if incomplete.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    print_line("Not moved:");
    incomplete.iter().for_each(|line| print_line(&format!("  {line}")));
    bail!(
        "migration incomplete: {n_moved} messages moved, {} queues incomplete; the first is {}; fix the cause and run the command again",
        incomplete.len(),
        incomplete[0]
    )
}

/// The result for one queue.
#[derive(Default)]
struct Outcome {
    n_moved: u64,
    /// Number of other consumers on the old broker.
    n_consumers: u32,
    problems: Vec<String>,
}

/// Moves or copies the messages of a queue, according to its type.
async fn move_queue(
    endpoint: &Endpoint<'_>,
    queue: &Queue,
    interrupt: &Interrupt,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    if queue.exclusive {
        bail!("an exclusive queue is accessible only to its own connection");
    }
    interrupt.check().context("not started")?;
    if queue.kind == "stream" {
        return stream::copy(endpoint, queue, interrupt, outcome).await;
    }
    drain(endpoint, queue, interrupt, outcome).await
}

/// Moves the ready messages of a queue. `queue` is its entry in the old broker's HTTP API.
async fn drain(
    endpoint: &Endpoint<'_>,
    queue: &Queue,
    interrupt: &Interrupt,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let vhost = &*queue.vhost;
    let name = &*queue.name;
    let mut source = Source::open(endpoint, name, interrupt.clone())?;
    outcome.n_consumers = source.n_consumers();
    if source.is_empty() {
        return source.close();
    }
    let mut unacked = Vec::new();
    let transfer = async {
        let sink = Sink::open(endpoint.trust, vhost, name).await?;
        interrupt.check()?;
        source.start(queue)?;
        loop {
            let is_last = fill_batch(&mut source, &mut unacked)?;
            while !unacked.is_empty() {
                let n = sink.store(&unacked).await?;
                outcome.n_moved += n as u64;
                source.acknowledge(&unacked.drain(..n).collect::<Vec<_>>())?;
                progress::overwrite_line(&format!("{name}: {} messages", outcome.n_moved));
            }
            if is_last {
                return anyhow::Ok(());
            }
        }
    };
    let transferred = interrupt.run_with_grace_period(transfer).await;
    progress::overwrite_line("");
    if let Err(error) = transferred {
        let requeuer = Requeuer::new(endpoint, name, source.counted_limit(queue));
        outcome.problems = requeuer.run(source, unacked);
        return Err(error);
    }
    source.close()?;
    interrupt.check()
}

/// Collects messages into `batch` until it must be sent. Returns whether it is the last batch.
fn fill_batch(source: &mut Source, batch: &mut Vec<Message>) -> anyhow::Result<bool> {
    let mut bytes = 0;
    while bytes < BATCH_BYTES {
        match source.next()? {
            Next::Message(message) => {
                bytes += message.json_bytes();
                batch.push(message);
            }
            Next::Flush => break,
            Next::End => return Ok(true),
        }
    }
    Ok(false)
}

/// Returns a queue's numeric limit: the lower of the argument `x-KEY` and the policy key `KEY`.
fn limit(queue: &Queue, key: &str) -> Option<u64> {
    let values =
        [queue.arguments.get(&format!("x-{key}")), queue.effective_policy_definition.get(key)];
    values.into_iter().flatten().filter_map(Value::as_u64).min()
}

/// Parses the `--amqp` argument. clap's own error would repeat the value with its password.
#[derive(Clone)]
struct UriParser;

impl TypedValueParser for UriParser {
    type Value = Uri;

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, value: &OsStr) -> Result<Uri, Error> {
        value.to_string_lossy().parse().map_err(|error| {
            Error::raw(ErrorKind::ValueValidation, format!("--amqp: {error}\n")).with_cmd(command)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn internal_exchanges_are_added_once() {
        let exchange =
            |name: &str, internal: bool| json!({"vhost": "/", "name": name, "internal": internal});
        let mut definitions =
            json!({"exchanges": [exchange("outer", false), exchange("known", true)]});
        let all = ["outer", "known", "inner", "amq.rabbitmq.trace"];
        let all: Vec<Value> = all.iter().map(|name| exchange(name, *name != "outer")).collect();
        add_internal_exchanges(&mut definitions, &json!(all));
        let names = definitions["exchanges"]
            .as_array()
            .unwrap()
            .iter()
            .map(|x| x["name"].as_str().unwrap());
        assert_eq!(names.collect::<Vec<_>>(), ["outer", "known", "inner"]);
    }

    #[test]
    fn error_does_not_show_the_password() {
        let uri = OsStr::new("amqp://anna:hunter2@old:port");
        let error = UriParser.parse_ref(&Command::new("migrate"), None, uri).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("invalid AMQP URI") && !text.contains("hunter2"), "{text}");
    }
}
