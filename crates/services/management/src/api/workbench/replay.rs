//! `/leveret/queues/V/Q/messages/ID/replay`: edits one message and sends it to a queue.

use super::{check_not_stream, parse_id, read_one};
use crate::admin::Feature;
use crate::api::messages::{self, properties};
use crate::api::{ApiResult, App, Request, lookup, redrives, reply};
use crate::body::Fields;
use crate::error::ApiError;
use leveret_api::Replayed;
use leveret_model::auth::User;
use leveret_model::view::{Properties, Replay};
use std::sync::Arc;

const FIELDS: [&str; 5] = ["to", "payload", "payload_encoding", "properties", "keep"];

pub(in crate::api) async fn post(request: Request) -> ApiResult {
    let [vhost, name, id] = request.path();
    let Request { app, caller, head, body, .. } = request;
    let check = |to| redrives::check_access(&app, &caller, (&vhost, &name), to, true);
    caller.authorize(|| check(None)).await?;
    let source = lookup::queue(&app, &caller, &vhost, &name)?;
    check_not_stream(&source)?;
    let id = parse_id(&id)?;
    let fields = body.fields().await?;
    redrives::check_known(&fields, &FIELDS)?;
    let to = fields.text("to")?;
    // A 404 would say that the message is gone.
    if let Some(to) = to.filter(|to| app.read(|topology| topology.queue(&vhost, to).is_none())) {
        return Err(ApiError::bad_request(format!("no queue '{to}' in vhost '{vhost}'")));
    }
    caller.authorize(|| check(to)).await?;
    if let Some(node) = lookup::remote_leader(&app, &source) {
        return app.forward(&node, &caller, &head, fields.to_bytes()).await;
    }
    let original = read_one(&app, &source, id, |it| it.record.properties().to_vec()).await?;
    let properties = fields.get("properties").map(|changes| properties::edit(&original, changes));
    let properties = properties.transpose()?;
    let body = edited_body(&app, &fields)?;
    if properties.is_some() || body.is_some() {
        check_user_id(caller.user(), properties.as_deref().unwrap_or(&original))?;
    }
    let user = Arc::clone(caller.user());
    let to = to.map(Arc::from);
    let keeps_original = fields.flag("keep")?;
    let replay = Replay { user, source, id, to, properties, body, keeps_original };
    let replayed = app.admin_for(Feature::Workbench)?.replay(replay).await?;
    reply(Replayed { queue: replayed.queue.to_string(), removed: replayed.is_removed })
}

fn edited_body(app: &App, fields: &Fields) -> Result<Option<Vec<u8>>, ApiError> {
    let Some(payload) = fields.text("payload")? else { return Ok(None) };
    let encoding = fields.text("payload_encoding")?.unwrap_or("string");
    let body = messages::decode_payload(payload, encoding)?;
    let bytes_max = app.admin.message_bytes_max();
    if bytes_max != 0 && body.len() > bytes_max {
        let reason = format!("the payload exceeds amqp.max_message_size ({bytes_max} bytes)");
        return Err(ApiError::bad_request(reason));
    }
    Ok(Some(body))
}

/// Fails if an edited message would claim to be from another user, as a publish would.
fn check_user_id(user: &User, properties: &[u8]) -> Result<(), ApiError> {
    let claimed = Properties::new(properties).user_id();
    if user.may_impersonate() || claimed.is_none_or(|it| it == user.name.as_bytes()) {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "an edited message cannot have another user's user_id; set the property to null",
    ))
}
