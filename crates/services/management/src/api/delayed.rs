//! `/leveret/exchanges/VHOST/NAME/delayed`: lists and cancels the pending messages of a delayed
//! message exchange. RabbitMQ's plugin can do neither.

use super::{ApiResult, App, Request, lookup, messages, no_content};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::timestamp::rfc3339;
use leveret_api::DelayedMessage;
use leveret_model::auth::Resource;
use leveret_model::error::Permission;
use leveret_model::exchange::delay;
use leveret_model::view::DelayedMessageView;
use leveret_model::{BrokerError, QueueMeta};
use serde_json::Value;
use std::sync::Arc;

/// Maximum number of messages listed, earliest due first. An exchange may hold millions.
const LISTED_MAX: usize = 1000;

pub(super) async fn list(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, query, .. } = request;
    let queue =
        caller.authorize(|| delay_queue(&app, &caller, &vhost, &name, Permission::Read)).await?;
    if let Some(node) = lookup::remote_leader(&app, &queue) {
        return app.forward(&node, &caller, &head, Vec::new()).await;
    }
    query
        .reply(move |_| {
            app.admin.delayed_messages(queue.id, LISTED_MAX).iter().map(to_api).collect()
        })
        .await
}

pub(super) async fn cancel(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let id = request.id()?;
    let Request { app, caller, head, .. } = &request;
    let queue =
        caller.authorize(|| delay_queue(app, caller, &vhost, &name, Permission::Write)).await?;
    if let Some(node) = lookup::remote_leader(app, &queue) {
        return app.forward(&node, caller, head, Vec::new()).await;
    }
    if app.admin.cancel_delayed(queue.id, id) {
        return no_content();
    }
    Err(ApiError::missing(format!(
        "no delayed message {id} in exchange '{name}': it was already routed or cancelled"
    )))
}

/// Checks `permission` on the exchange and returns the internal queue that holds its delayed
/// messages. Cancelling needs the same permission as publishing.
fn delay_queue(
    app: &App,
    caller: &Caller,
    vhost: &str,
    exchange: &str,
    permission: Permission,
) -> Result<Arc<QueueMeta>, ApiError> {
    let delays = app.read_vhost(caller, vhost, |topology| {
        topology.check(caller.user(), vhost, permission, Resource::Exchange(exchange))?;
        let found = topology.vhost(vhost).and_then(|vhost| vhost.exchange(exchange));
        Ok::<_, BrokerError>(found.map(|exchange| exchange.kind.delays()))
    })??;
    let missing = |what: &str| {
        Err(ApiError::missing(format!("exchange '{exchange}' in vhost '{vhost}' {what}")))
    };
    match delays {
        None => missing("does not exist"),
        Some(false) => missing("is not of type x-delayed-message"),
        Some(true) => lookup::queue(app, caller, vhost, &delay::queue_name(exchange)),
    }
}

fn to_api(waiting: &DelayedMessageView) -> DelayedMessage {
    let message = waiting.message.as_ref();
    DelayedMessage {
        id: waiting.id,
        due: waiting.due.0,
        due_at: rfc3339(waiting.due),
        routing_key: message.map(|message| message.routing_key.to_string()),
        properties: message.map_or(Value::Null, |it| messages::properties::to_json(&it.properties)),
        payload_bytes: message.map(|message| message.body_bytes),
    }
}
