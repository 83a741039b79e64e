//! Names the consumers that hold the unacknowledged messages which a search has found.
//!
//! A queue's leader knows the holder only if one consumer has all deliveries. Otherwise the nodes
//! of the clients are asked, as for the list of the queue's unacknowledged messages.

use crate::aggregate::RequestHead;
use crate::api::holders::survey;
use crate::api::{App, lookup};
use crate::caller::Caller;
use leveret_api::{FoundMessage, UnackedList, read};
use leveret_model::QueueMeta;
use leveret_model::browse::Cursor;
use leveret_model::view::holders::Survey;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::{BTreeSet, HashMap};

/// The most queues whose holders one step of a search asks for.
const QUEUES_MAX: usize = 3;

/// The number of a queue's oldest deliveries that each node is asked for.
const DELIVERIES_MAX: usize = 1000;

/// Sets `consumer_tag` of the unacknowledged messages that lack it.
pub(super) async fn name_holders(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    vhost: &str,
    found: &mut [FoundMessage],
) {
    for name in queues_to_ask(found) {
        let Ok(queue) = lookup::queue(app, caller, vhost, &name) else { continue };
        let tags = tags_by_position(app, caller, head, &queue).await;
        for message in found.iter_mut().filter(|it| it.queue == name && lacks_holder(it)) {
            let cursor = Cursor::parse(&message.id);
            message.consumer_tag = cursor.and_then(|it| tags.get(&it.seq.0)).cloned();
        }
    }
}

fn lacks_holder(message: &FoundMessage) -> bool {
    message.state == "unacked" && message.consumer_tag.is_none()
}

fn queues_to_ask(found: &[FoundMessage]) -> Vec<String> {
    let names: BTreeSet<_> =
        found.iter().filter(|it| lacks_holder(it)).map(|it| &it.queue).collect();
    names.into_iter().take(QUEUES_MAX).cloned().collect()
}

/// Returns the consumer tags of a queue's oldest deliveries on all nodes.
async fn tags_by_position(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    queue: &QueueMeta,
) -> HashMap<u64, String> {
    let [vhost, name] =
        [&queue.vhost, &queue.name].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
    let head = head.for_path(&format!("/api/leveret/queues/{vhost}/{name}/unacked"));
    let head = head.with_query(format!("count={DELIVERIES_MAX}"));
    let own = survey(app, caller, Survey { queue: Some(queue.id), n_deliveries: DELIVERIES_MAX });
    let (own, mut peers) = tokio::join!(own, app.gather(caller, &head));
    let mut tags = HashMap::new();
    for (holder, view) in own {
        let Some(tag) = holder.consumer_tag else { continue };
        tags.extend(view.deliveries.iter().map(|it| (it.position.0, tag.clone())));
    }
    for part in peers.take_values().map(|part| read::<UnackedList>(&part)) {
        tags.extend(part.messages.into_iter().filter_map(|it| it.position.zip(it.consumer_tag)));
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_queues_with_unnamed_holders_are_asked() {
        let found = |queue: &str, state: &str, tag: Option<&str>| FoundMessage {
            queue: queue.to_owned(),
            state: state.to_owned(),
            consumer_tag: tag.map(str::to_owned),
            ..FoundMessage::default()
        };
        let mut all = vec![found("a", "ready", None), found("b", "unacked", Some("worker"))];
        all.extend(["c", "c", "d", "e", "f"].map(|queue| found(queue, "unacked", None)));
        assert_eq!(queues_to_ask(&all), ["c", "d", "e"]);
    }
}
