//! `/leveret/queues/V/Q/pause`: pauses and resumes the deliveries of a queue.

use super::{ApiResult, App, Request, lookup, no_content, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::explain::troubles::pause_warning;
use leveret_model::command::{Pause, PauseSpec};
use leveret_model::{Permission, QueueMeta};
use std::sync::Arc;

pub(super) async fn pause(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = find_pausable(app, caller, &vhost, &name).await?;
    if let Some(node) = sole_keeper(app, &queue)? {
        return app.forward_to_leader(&node, caller, head).await;
    }
    let pause = Pause { by: Arc::clone(caller.name()), at: app.admin.now() };
    app.propose(caller, PauseSpec::command(&queue, Some(pause.clone()))).await?;
    // An earlier pause stays in effect.
    reply(of_queue(app, &queue).unwrap_or_else(|| to_api(&pause, &queue)))
}

pub(super) async fn resume(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = find_pausable(app, caller, &vhost, &name).await?;
    if let Some(node) = sole_keeper(app, &queue)? {
        return app.forward_to_leader(&node, caller, head).await;
    }
    app.propose(caller, PauseSpec::command(&queue, None)).await?;
    no_content()
}

/// Returns the pause of a queue, if it is paused.
pub(super) fn of_queue(app: &App, queue: &QueueMeta) -> Option<leveret_api::Pause> {
    app.read(|topology| topology.pause_of(queue).map(|pause| to_api(pause, queue)))
}

fn to_api(pause: &Pause, queue: &QueueMeta) -> leveret_api::Pause {
    let warning = pause_warning(&queue.settings);
    leveret_api::Pause { by: pause.by.to_string(), since: pause.at.0, warning }
}

async fn find_pausable(
    app: &App,
    caller: &Caller,
    vhost: &str,
    name: &str,
) -> Result<Arc<QueueMeta>, ApiError> {
    let queue = lookup::queue(app, caller, vhost, name)?;
    caller
        .authorize(|| lookup::check_permission(app, caller, vhost, name, Permission::Configure))
        .await?;
    if queue.is_state_stream() {
        return Err(ApiError::bad_request("a pause of this stream would lock out MQTT clients"));
    }
    lookup::check_not_exclusive(&queue)?;
    if queue.is_backing_queue() {
        return Err(ApiError::bad_request(
            "the queue belongs to an exchange, and has no consumers",
        ));
    }
    Ok(queue)
}

/// Returns the node that keeps the pause of a transient queue, unless that is this one.
fn sole_keeper(app: &App, queue: &QueueMeta) -> Result<Option<Arc<str>>, ApiError> {
    if app.read(|topology| topology.is_committed(queue.id)) {
        return Ok(None);
    }
    lookup::check_leader(app, queue)?;
    Ok(lookup::remote_leader(app, queue))
}
