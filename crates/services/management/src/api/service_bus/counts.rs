//! The message counts of a queue or a subscription, from the leaders of its queues.

use leveret_api::Queue;
use leveret_model::QueueMeta;
use leveret_model::view::PeerRequest;
use leveret_service_bus::atom::Counts;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::api::{App, lookup, queues};
use crate::list::ListQuery;

/// Returns the counts, or `None` if a leader cannot be asked.
pub(super) async fn of(
    app: &App,
    queue: &QueueMeta,
    dead_letters: Option<&QueueMeta>,
) -> Option<Counts> {
    let own = figures(app, queue).await?;
    let dead = match dead_letters {
        Some(queue) => Some(figures(app, queue).await?),
        None => None,
    };
    let n_deferred = own.messages_deferred.unwrap_or(0);
    Some(Counts {
        active: own.messages_ready? + own.messages_unacknowledged? + n_deferred,
        scheduled: own.messages_delayed.unwrap_or(0).saturating_sub(n_deferred),
        in_transfer: own.messages_dlx.unwrap_or(0),
        dead: dead.as_ref().map_or(Some(0), |it| it.messages)?,
        bytes: own.message_bytes? + dead.map_or(Some(0), |it| it.message_bytes)?,
    })
}

/// Returns a queue as its leader shows it in the management API.
pub(super) async fn figures(app: &App, queue: &QueueMeta) -> Option<Queue> {
    let Some(node) = lookup::remote_leader(app, queue) else {
        return Some(queues::to_api(app, queue, &ListQuery::default()));
    };
    let [vhost, name] =
        [&queue.vhost, &queue.name].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
    let method = "GET".to_owned();
    let path = format!("/api/queues/{vhost}/{name}");
    let request = PeerRequest { method, path, headers: Vec::new(), body: Vec::new() };
    let response = app.admin.ask_peer(&node, request).await.ok()?;
    if response.status != 200 {
        return None;
    }
    serde_json::from_slice(&response.body).ok()
}
