//! `leveret migrate`: moves definitions and messages from another broker.
//!
//! Definitions are imported first. Each message is then consumed from the old broker (`source`),
//! stored in the target's queue of the same name with its original exchange and routing key
//! (`sink`), and acknowledged once it is on the target's disk. `requeue` returns the messages in
//! flight after a failure.

mod connection;
mod give_back;
mod interrupt;
mod sink;
mod source;

use crate::progress;
use crate::target::{LocalHost, Target};
use anyhow::{Context as _, bail};
use clap::Args;
use connection::{Endpoint, Message};
use give_back::GiveBack;
use hyper::Method;
use interrupt::Interrupt;
use leveret_client::Uri;
use serde_json::Value;
use sink::{BATCH_BYTES, Sink};
use source::{Next, Source};
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;

/// Move definitions and messages from a running RabbitMQ, LavinMQ or leveret.
///
/// Before moving messages, stop the old broker's clients or switch them to leveret. The command can
/// be interrupted and run again: moved messages are removed from the old broker, and only those in
/// flight at the interruption may be duplicated. Streams and exclusive queues are not drained.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct MigrateArgs {
    /// Management URL of the old broker: http://USER:PASSWORD@HOST:15672, or https with port 15671.
    #[arg(long, value_name = "URL")]
    from: String,
    /// AMQP URI of the old broker (amqp or amqps), needed to move messages [default: import
    /// definitions only].
    #[arg(long, value_name = "URI")]
    amqp: Option<Uri>,
    #[command(flatten)]
    target: Target,
    /// Move only the messages of queues with this name; repeatable [default: all queues].
    #[arg(long, value_name = "NAME")]
    queue: Vec<String>,
    /// Move only the messages of this virtual host [default: all virtual hosts].
    #[arg(short = 'p', long, value_name = "VHOST")]
    vhost: Option<String>,
}

const HELP: &str = "\
The target is the broker on this machine (--data-dir) or a remote one (--url).

Examples:
  leveret migrate --from http://guest:guest@old:15672
  leveret migrate --from http://guest:guest@old:15672 --amqp amqp://guest:guest@old:5672";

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
        let from = args.target.elsewhere(&args.from);
        let mut definitions = fetch(&from, "/api/definitions", Value::is_object).await?;
        let exchanges = fetch(&from, "/api/exchanges", Value::is_array).await?;
        add_internal(&mut definitions, &exchanges);
        let import = args.target.call(Method::POST, "/api/definitions", Some(&definitions));
        let look = async || progress::objects(&args.target).await;
        let import = progress::shown("Definitions", import, look).await;
        import.context("cannot import the definitions of the old broker")?;
        say(&taken(&definitions));
        if let Some(uri) = &args.amqp {
            return messages(args, &from, uri).await;
        }
        say("No messages were moved; to move them, pass the old broker's AMQP URI with --amqp.\n");
        Ok(ExitCode::SUCCESS)
    })
}

/// Gets a resource from the old broker, and rejects the response of a login page or another
/// service.
async fn fetch(from: &Target, path: &str, is_valid: fn(&Value) -> bool) -> anyhow::Result<Value> {
    let answer = from.get(path).await.context("the old broker (--from)")?;
    if !is_valid(&answer) {
        bail!("the old broker (--from): the response to {path} is not from a management API");
    }
    Ok(answer)
}

/// Adds the internal exchanges, which RabbitMQ 4 omits from its definitions.
// rabbitmq: seen with 4.3
fn add_internal(definitions: &mut Value, exchanges: &Value) {
    let Some(known) = definitions["exchanges"].as_array_mut() else { return };
    for exchange in exchanges.as_array().into_iter().flatten() {
        let is_it = |other: &Value| {
            other["vhost"] == exchange["vhost"] && other["name"] == exchange["name"]
        };
        let own = !text(&exchange["name"]).starts_with("amq.");
        if own && exchange["internal"] == true && !known.iter().any(is_it) {
            known.push(exchange.clone());
        }
    }
}

fn taken(definitions: &Value) -> String {
    let count = |section: &str| {
        let n = definitions[section].as_array().map_or(0, Vec::len);
        format!("{n} {section}")
    };
    let sections =
        ["vhosts", "users", "permissions", "policies", "exchanges", "queues", "bindings"];
    format!("Imported: {}.\n", sections.map(count).join(", "))
}

async fn messages(args: &MigrateArgs, from: &Target, uri: &Uri) -> anyhow::Result<ExitCode> {
    let queues = fetch(from, "/api/queues", Value::is_array).await?;
    let is_wanted = |queue: &&Value| {
        args.vhost.as_ref().is_none_or(|only| only == text(&queue["vhost"]))
            && (args.queue.is_empty() || args.queue.iter().any(|only| only == text(&queue["name"])))
    };
    let queues: Vec<&Value> = queues.as_array().into_iter().flatten().filter(is_wanted).collect();
    let is_missing = |name: &&String| !queues.iter().any(|queue| text(&queue["name"]) == *name);
    let missing = args.queue.iter().filter(is_missing);
    let mut left_behind: Vec<String> =
        missing.map(|name| format!("{name}: the old broker has no such queue")).collect();
    let interrupt = Interrupt::listen().context("cannot handle signals")?;
    let mut n_moved = 0;
    for queue in queues {
        let (vhost, name) = (text(&queue["vhost"]), text(&queue["name"]));
        let mut outcome = Outcome::default();
        if let Some(why) = stays(queue) {
            outcome.problems.push(why.to_owned());
        } else if let Err(error) = drain(args, uri, queue, &interrupt, &mut outcome).await {
            outcome.problems.insert(0, format!("{error:#}"));
        } else if let Some(n @ 1..) = queue["messages_unacknowledged"].as_u64() {
            outcome
                .problems
                .push(format!("consumers of the old broker hold {n} unacknowledged messages"));
        } else if outcome.n_consumers > 0 {
            // The count of unacknowledged messages is a statistic that lags by seconds; the count of consumers is current.
            let (start, n) = (line_start(), outcome.n_consumers);
            say(&format!(
                "{start}Warning: {name} in {vhost} has {n} consumers at the old broker; unacknowledged messages may remain there. Stop the consumers and run this again.\n"
            ));
        }
        if outcome.n_moved > 0 {
            let start = line_start();
            say(&format!("{start}{name} in {vhost}: {} messages\n", outcome.n_moved));
        }
        n_moved += outcome.n_moved;
        if !outcome.problems.is_empty() {
            left_behind.push(format!("{name} in {vhost}: {}", outcome.problems.join("; ")));
        }
    }
    if left_behind.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    say("Not moved:\n");
    left_behind.iter().for_each(|what| say(&format!("  {what}\n")));
    bail!(
        "migration incomplete: {n_moved} messages moved, {} queues incomplete; the first is {}; fix the cause and run the command again",
        left_behind.len(),
        left_behind[0]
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

/// Returns the reason why a queue cannot be drained, if there is one.
fn stays(queue: &Value) -> Option<&'static str> {
    match (text(&queue["type"]), queue["exclusive"] == true) {
        (_, true) => Some("an exclusive queue is accessible only to its own connection"),
        ("stream", _) => Some("a stream cannot be drained"),
        _ => None,
    }
}

/// Moves the ready messages of a queue. `queue` is its entry in the old broker's HTTP API.
async fn drain(
    args: &MigrateArgs,
    uri: &Uri,
    queue: &Value,
    interrupt: &Interrupt,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    interrupt.check().context("not started")?;
    let (vhost, name) = (text(&queue["vhost"]), text(&queue["name"]));
    let endpoint = Endpoint { uri: uri.in_vhost(vhost), trust: &args.target };
    let mut source = Source::open(&endpoint, name, interrupt.clone())?;
    outcome.n_consumers = source.n_consumers();
    if source.is_empty() {
        return source.close();
    }
    let mut held = Vec::new();
    let transfer = async {
        let sink = Sink::open(&args.target, vhost, name).await?;
        interrupt.check()?;
        source.start(queue)?;
        loop {
            let is_last = fill(&mut source, &mut held)?;
            while !held.is_empty() {
                let n = sink.store(&held).await?;
                outcome.n_moved += n as u64;
                source.acknowledge(&held.drain(..n).collect::<Vec<_>>())?;
                progress(name, outcome.n_moved);
            }
            if is_last {
                return anyhow::Ok(());
            }
        }
    };
    if let Err(error) = interrupt.bound(transfer).await {
        outcome.problems = GiveBack::new(&endpoint, queue).run(source, held);
        return Err(error);
    }
    source.close()?;
    interrupt.check()
}

/// Collects messages into `batch` until it must be sent. Returns whether it is the last batch.
fn fill(source: &mut Source, batch: &mut Vec<Message>) -> anyhow::Result<bool> {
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
fn limit(queue: &Value, key: &str) -> Option<u64> {
    let values =
        [&queue["arguments"][format!("x-{key}")], &queue["effective_policy_definition"][key]];
    values.into_iter().filter_map(Value::as_u64).min()
}

fn live() -> bool {
    std::io::stdout().is_terminal()
}

/// Returns the prefix that overwrites the progress line, if there is one.
fn line_start() -> &'static str {
    if live() { "\r" } else { "" }
}

fn progress(name: &str, moved: u64) {
    if live() {
        say(&format!("\r{name}: {moved} messages "));
    }
}

/// Writes to standard output. A closed pipe does not stop the migration.
fn say(text: &str) {
    let mut out = std::io::stdout();
    let _unheard = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn internal_exchanges_are_taken_once() {
        let exchange =
            |name: &str, internal: bool| json!({"vhost": "/", "name": name, "internal": internal});
        let mut definitions =
            json!({"exchanges": [exchange("outer", false), exchange("known", true)]});
        let all = ["outer", "known", "inner", "amq.rabbitmq.trace"];
        let all: Vec<Value> = all.iter().map(|name| exchange(name, *name != "outer")).collect();
        add_internal(&mut definitions, &json!(all));
        let names = definitions["exchanges"].as_array().unwrap().iter().map(|x| text(&x["name"]));
        assert_eq!(names.collect::<Vec<_>>(), ["outer", "known", "inner"]);
    }

    #[test]
    fn streams_and_exclusive_queues_stay() {
        assert!(stays(&json!({"type": "stream", "exclusive": false})).is_some());
        assert!(stays(&json!({"type": "classic", "exclusive": true})).is_some());
        assert!(stays(&json!({"type": "quorum", "exclusive": false})).is_none());
        assert!(stays(&json!({})).is_none());
    }
}
