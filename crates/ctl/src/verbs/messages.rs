//! Publishing a message and looking at messages by hand.

use super::table::Table;
use super::{Options, segment};
use anyhow::{Context, bail};
use clap::{Subcommand, ValueEnum};
use hyper::Method;
use serde_json::{Map, Value, json};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

/// Messages.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum MessageVerb {
    /// Publish a message, and fail if no queue takes it.
    Publish {
        /// The exchange; amq.default is the one that leads to the queue of the key's name.
        exchange: String,
        /// The routing key.
        routing_key: String,
        /// The payload, a text.
        payload: String,
        /// Properties as JSON, such as `{"delivery_mode": 2, "headers": {"x": 1}}`.
        #[arg(long, value_name = "JSON", default_value = "{}")]
        properties: String,
    },
    /// Publish the messages of a file to a queue, such as those in the folder set-aside of a data directory.
    PublishFile {
        /// The queue.
        queue: String,
        /// The file: a line of JSON for each message, with `properties`, `payload` and `payload_encoding`.
        file: PathBuf,
    },
    /// Look at messages of a queue, in the order in which consumers would get them. They stay as they are.
    Peek {
        /// The queue.
        queue: String,
        /// How many.
        #[arg(long, value_name = "N", default_value_t = 10)]
        count: u32,
    },
    /// Get messages out of a queue. As a rule they go back to their places, seen by clients as redelivered.
    Get {
        /// The queue.
        queue: String,
        /// How many.
        #[arg(long, value_name = "N", default_value_t = 1)]
        count: u32,
        /// What happens to them.
        #[arg(long, value_enum, default_value = "ack_requeue_true")]
        ackmode: AckMode,
    },
    /// Messages of a delayed message exchange that wait for their time, soonest first.
    ListDelayed {
        /// The exchange.
        exchange: String,
    },
    /// Take back a message that waits for its time.
    CancelDelayed {
        /// The exchange.
        exchange: String,
        /// The message's id, as `list_delayed` shows it.
        id: u64,
    },
}

/// RabbitMQ's words for what happens to messages that were looked at.
#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum AckMode {
    /// They go back.
    AckRequeueTrue,
    /// They are gone.
    AckRequeueFalse,
    /// They go back, as rejected ones.
    RejectRequeueTrue,
    /// They are rejected: dead-lettered, where the queue says so.
    RejectRequeueFalse,
}

impl AckMode {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

impl MessageVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let vhost = segment(&options.vhost);
        match self {
            Self::Publish { exchange, routing_key, payload, properties } => {
                let properties = super::request::json_of("properties", properties)?;
                let body = json!({
                    "properties": properties, "routing_key": routing_key,
                    "payload": payload, "payload_encoding": "string",
                });
                let path = format!("/api/exchanges/{vhost}/{}/publish", segment(exchange));
                let answer = options.target.call(Method::POST, &path, Some(&body)).await?;
                if answer["routed"] != true {
                    bail!(
                        "no queue took the message: nothing is bound that fits {routing_key}, or it waits in a \
                         delayed message exchange (list_delayed)"
                    );
                }
                options.say("Message published");
                Ok(())
            }
            Self::PublishFile { queue, file } => publish_file(options, queue, file).await,
            Self::Peek { queue, count } => {
                options.say(&format!("Looking at messages of queue {queue} ..."));
                let path = format!("/api/leveret/queues/{vhost}/{}/messages", segment(queue));
                let seen = options.target.get(&format!("{path}?count={count}")).await?;
                options.show(&Table::of(&seen, &COLUMNS));
                Ok(())
            }
            Self::Get { queue, count, ackmode } => {
                let body = json!({"count": count, "ackmode": ackmode.name(), "encoding": "auto"});
                let path = format!("/api/queues/{vhost}/{}/get", segment(queue));
                let got = options.target.call(Method::POST, &path, Some(&body)).await?;
                options.show(&Table::of(&got, &COLUMNS));
                Ok(())
            }
            Self::ListDelayed { exchange } => {
                options.say(&format!("Listing what waits in exchange {exchange} ..."));
                let waiting = options.target.get(&delayed(&vhost, exchange)).await?;
                let columns = ["id", "due=due_at", "routing_key", "payload_bytes", "properties"];
                options.show(&Table::of(&waiting, &columns));
                Ok(())
            }
            Self::CancelDelayed { exchange, id } => {
                options.say(&format!("Taking back message {id} of exchange {exchange} ..."));
                let path = format!("{}/{id}", delayed(&vhost, exchange));
                options.target.call(Method::DELETE, &path, None).await.map(drop)
            }
        }
    }
}

async fn publish_file(options: &Options, queue: &str, file: &Path) -> anyhow::Result<()> {
    let opened = File::open(file).with_context(|| format!("{} cannot be read", file.display()))?;
    let mut n = 0;
    for line in BufReader::new(opened).lines() {
        n += 1;
        let failed =
            || format!("line {n} of {} failed; those before it are published", file.display());
        publish_line(options, queue, &line.with_context(failed)?).await.with_context(failed)?;
    }
    options.say(&format!("{n} messages published"));
    Ok(())
}

async fn publish_line(options: &Options, queue: &str, line: &str) -> anyhow::Result<()> {
    let mut message: Map<String, Value> = serde_json::from_str(line)?;
    message.insert("routing_key".into(), queue.into());
    let path = format!("/api/exchanges/{}/amq.default/publish", segment(&options.vhost));
    if options.target.call(Method::POST, &path, Some(&message.into())).await?["routed"] != true {
        bail!("there is no queue {queue} in vhost {}: see list_queues", options.vhost);
    }
    Ok(())
}

fn delayed(vhost: &str, exchange: &str) -> String {
    format!("/api/leveret/exchanges/{vhost}/{}/delayed", segment(exchange))
}

// rabbitmq: rabbitmqadmin get
const COLUMNS: [&str; 7] = [
    "routing_key",
    "exchange",
    "message_count",
    "payload",
    "payload_bytes",
    "properties",
    "redelivered",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_modes_have_rabbitmqs_names() {
        assert_eq!(AckMode::RejectRequeueFalse.name(), "reject_requeue_false");
    }
}
