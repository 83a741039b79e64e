//! Verbs that show who holds a queue's unacknowledged messages, release them, and pause a queue.

use super::table::Table;
use super::workbench::{print_note, queue_path};
use super::{Options, path_segment};
use crate::failure::Failure;
use crate::output::print_json;
use clap::Subcommand;
use leveret_api::{Holder, HolderList, Pause, Released, StuckList, UnackedList, read, to_json};
use leveret_client::http::Method;
use serde::Serialize;
use serde_json::{Value, json};

const CONSUMER_COLUMNS: [&str; 11] = [
    "id",
    "consumer_tag",
    "connection=user_provided_name",
    "user",
    "state",
    "unacked",
    "prefetch=prefetch_count",
    "ack_rate",
    "requeue_rate",
    "last_ack_s=last_ack_age_ms",
    "oldest_delivery_s=oldest_delivery_age_ms",
];

const UNACKED_COLUMNS: [&str; 7] = [
    "held_s=age_ms",
    "holder",
    "consumer_tag",
    "connection=user_provided_name",
    "routing_key",
    "message_id",
    "payload=payload_start",
];

/// Verbs for stuck consumers and paused queues.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum DeliveryVerb {
    ListStuckQueues(StuckArgs),
    ListQueueConsumers(ConsumersArgs),
    ListUnacked(UnackedArgs),
    ReleaseMessages(ReleaseArgs),
    PauseQueue(PauseArgs),
    ResumeQueue(ResumeArgs),
}

/// List the queues that are paused or whose consumers make no progress.
#[derive(Debug, clap::Args)]
pub(super) struct StuckArgs {
    /// List those of all virtual hosts.
    #[arg(long = "all-vhosts")]
    all_vhosts: bool,
}

/// Show each consumer's unacked messages, ack rate and oldest delivery.
///
/// Channels that hold messages from basic.get are listed too.
#[derive(Debug, clap::Args)]
pub(super) struct ConsumersArgs {
    /// Name of the queue.
    queue: String,
}

/// List the oldest unacknowledged messages of a queue, with their holders.
#[derive(Debug, clap::Args)]
pub(super) struct UnackedArgs {
    /// Name of the queue.
    queue: String,
    /// Maximum number of messages to show.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    count: u32,
    /// Show only the messages of the consumer with this tag or id.
    #[arg(long, value_name = "CONSUMER")]
    consumer: Option<String>,
}

/// Requeue the messages that one consumer holds, without closing its connection.
///
/// The consumer gets no further messages until it settles one of them, which has no other effect.
#[derive(Debug, clap::Args)]
pub(super) struct ReleaseArgs {
    /// Name of the queue.
    queue: String,
    /// Tag or id of the consumer, as shown by `leveret queue consumers`.
    consumer: String,
    /// Release them even if the queue's TTL or length limit may drop them.
    #[arg(long)]
    force: bool,
}

/// Stop a queue's deliveries until it is resumed.
///
/// The pause lasts through restarts. Publishing goes on.
#[derive(Debug, clap::Args)]
pub(super) struct PauseArgs {
    /// Name of the queue.
    queue: String,
}

/// Resume the deliveries of a paused queue.
#[derive(Debug, clap::Args)]
pub(super) struct ResumeArgs {
    /// Name of the queue.
    queue: String,
}

impl DeliveryVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::ListStuckQueues(StuckArgs { all_vhosts }) => {
                let mut path = "/api/leveret/stuck-queues".to_owned();
                if !all_vhosts {
                    options.require_vhost().await?;
                    path += &format!("?vhost={}", path_segment(&options.vhost));
                }
                options.print_info("Listing stuck and paused queues ...");
                let StuckList { queues, omitted, .. } = options.target.read(&path).await?;
                print_list(options, &queues, &["vhost", "name", "cause", "problem"], omitted);
            }
            Self::ListQueueConsumers(ConsumersArgs { queue }) => {
                options.print_info(&format!("Listing the consumers of queue {queue} ..."));
                let HolderList { consumers, omitted } = holders(options, queue).await?;
                print_list(options, &consumers, &CONSUMER_COLUMNS, omitted);
            }
            Self::ListUnacked(UnackedArgs { queue, count, consumer }) => {
                options
                    .print_info(&format!("Listing unacknowledged messages of queue {queue} ..."));
                let mut path = format!("{}/unacked?count={count}", queue_path(options, queue));
                path.extend(
                    consumer.as_deref().map(|it| format!("&consumer={}", path_segment(it))),
                );
                let UnackedList { messages, omitted } = options.target.read(&path).await?;
                print_list(options, &messages, &UNACKED_COLUMNS, omitted);
            }
            Self::ReleaseMessages(args) => release(options, args).await?,
            Self::PauseQueue(PauseArgs { queue }) => {
                let path = format!("{}/pause", queue_path(options, queue));
                let pause: Pause = read(&options.target.call(Method::PUT, &path, None).await?);
                let text = format!("Queue {queue} is paused by {}", pause.by);
                options.print_result(&text, to_json(&pause));
                if let Some(warning) = &pause.warning {
                    print_note(warning);
                }
            }
            Self::ResumeQueue(ResumeArgs { queue }) => {
                let path = format!("{}/pause", queue_path(options, queue));
                options.target.call(Method::DELETE, &path, None).await?;
                options.print_result(&format!("Queue {queue} delivers again"), Value::Null);
            }
        }
        Ok(())
    }
}

async fn holders(options: &Options, queue: &str) -> anyhow::Result<HolderList> {
    options.target.read(&format!("{}/consumers", queue_path(options, queue))).await
}

async fn release(options: &Options, args: &ReleaseArgs) -> anyhow::Result<()> {
    let ReleaseArgs { queue, consumer, force } = args;
    let all = holders(options, queue).await?.consumers;
    let id = path_segment(&find(&all, consumer)?.id);
    let path = format!("{}/consumers/{id}/release?force={force}", queue_path(options, queue));
    let Released { released } = read(&options.target.call(Method::POST, &path, None).await?);
    let text = format!("Messages released from consumer {consumer}: {released}");
    options.print_result(&text, json!({"released": released}));
    Ok(())
}

/// Finds a holder by its id, or else by a tag that no other has.
fn find<'a>(all: &'a [Holder], named: &str) -> Result<&'a Holder, Failure> {
    let by_id = all.iter().find(|holder| holder.id == named);
    let by_tag = Vec::from_iter(all.iter().filter(|it| it.consumer_tag.as_deref() == Some(named)));
    match (by_id, &by_tag[..]) {
        (Some(holder), _) | (None, &[holder]) => Ok(holder),
        (None, []) => Err(Failure::bad_data(format!("the queue has no consumer '{named}'"))),
        (None, several) => Err(Failure::bad_data(format!(
            "{} consumers have the tag '{named}'; pass an id from `leveret queue consumers`",
            several.len()
        ))),
    }
}

/// Prints all fields as JSON, or else `columns`. Those whose names end in `_s` are converted from
/// milliseconds, and a connection without a name of its own is shown by its addresses.
fn print_list(options: &Options, items: &impl Serialize, columns: &[&str], n_omitted: u64) {
    let mut items = to_json(items);
    if options.is_json() {
        print_json(&items.to_string());
    } else {
        for item in items.as_array_mut().into_iter().flatten() {
            if item["user_provided_name"].is_null() {
                item["user_provided_name"] = item["connection_name"].clone();
            }
            for (_, key) in columns.iter().filter_map(|column| column.split_once("_s=")) {
                item[key] = item[key].as_u64().map(|ms| ms / 1000).into();
            }
        }
        options.print_table(&Table::from_json(&items, columns));
    }
    if n_omitted > 0 {
        print_note(&format!("{n_omitted} more are not shown"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_is_found_by_its_id_or_by_a_unique_tag() {
        let all = [("1-1-1", "a"), ("1-1-2", "b"), ("2-1-3", "b")].map(|(id, tag)| Holder {
            id: id.to_owned(),
            consumer_tag: Some(tag.to_owned()),
            ..Holder::default()
        });
        assert_eq!(find(&all, "a").unwrap().id, "1-1-1");
        assert_eq!(find(&all, "2-1-3").unwrap().id, "2-1-3");
        assert!(find(&all, "b").unwrap_err().to_string().starts_with("2 consumers have the tag"));
        assert!(find(&all, "c").is_err());
    }
}
