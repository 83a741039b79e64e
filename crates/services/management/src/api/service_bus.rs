//! The HTTP API of Azure Service Bus, the import of an emulator's `Config.json`, and the deletion
//! of idle entities.
//!
//! The API has no route of the management API: the server offers it on the AMQP ports. A caller
//! shows a shared access signature, and has the permissions of that key's user.

mod caller;
mod changes;
mod counts;
mod documents;
mod failure;
mod idle;
mod idle_topics;
mod import;
mod resource;
mod rest_message;
mod send;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, Request};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, IF_MATCH};
use axum::http::{Method, StatusCode};
use axum::middleware::{from_fn, map_response};
use axum::response::{IntoResponse, Response};
use leveret_service_bus::atom::{self, Content};
use leveret_service_bus::{Planner, Right, Times};
use tokio::task::JoinSet;

use self::caller::KeyHolder;
use self::documents::{Detail, Documents, Page};
use self::failure::Failure;
use self::resource::Resource;
use super::App;
use crate::audit;
use crate::state::Management;

pub use caller::Keys;
pub use idle::delete_idle_entities;
pub use import::{ImportError, import_entities};

/// The largest description of an entity or a rule.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// Returns the router of the administration API. `scheme` is that of the URLs in its responses.
pub fn service_bus_router(state: Management, keys: Keys, scheme: &'static str) -> Router {
    let app = Arc::new(state);
    let handle = move |request: Request| async move {
        // The task leaves the connection threads, and ends if a late request is dropped.
        let mut task = JoinSet::new();
        task.spawn(async move { answer(&app, &keys, scheme, request).await });
        match task.join_next().await {
            Some(Ok(result)) => result.into_response(),
            _ => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    };
    let router = Router::new().fallback(handle);
    router.layer(from_fn(audit::log)).layer(map_response(super::add_security_headers))
}

async fn answer(
    app: &App,
    keys: &Keys,
    scheme: &str,
    request: Request,
) -> Result<Response, Failure> {
    let (parts, body) = request.into_parts();
    let path = resource::decode(parts.uri.path())?;
    // With a token, the path names an entity.
    if parts.method == Method::GET
        && path == "/health"
        && !parts.headers.contains_key(AUTHORIZATION)
    {
        return Ok(health(app));
    }
    let holder = KeyHolder::authenticate(app, keys, &parts, &path).await?;
    if parts.method == Method::POST {
        send::send(app, &holder, &path, &parts.headers, body).await?;
        return Ok(StatusCode::CREATED.into_response());
    }
    holder.check_right(&path, Right::Manage)?;
    let resource = Resource::parse(&path)?;
    let host = parts.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
    let documents = Documents { app, holder: &holder, scheme, host };
    match parts.method {
        Method::GET => {
            let Query(page) = Query::<Page>::try_from_uri(&parts.uri)
                .map_err(|error| Failure::bad_request(error.body_text()))?;
            Ok(xml(StatusCode::OK, documents.get(&resource, page, Detail::WithCounts).await?))
        }
        Method::PUT => {
            let too_large = |_| {
                let detail = format!("A request can have at most {BODY_BYTES_MAX} bytes.");
                Failure::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
            };
            let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(too_large)?;
            let mut content = atom::read(&leveret_text::decode_text(&body))?;
            if let Content::Entity { description, .. } = &mut content {
                description.times = Times::at(app.admin.now());
            }
            holder.check_forwarding(&content)?;
            let is_update = parts.headers.contains_key(IF_MATCH);
            let put = |planner: &Planner<'_>| {
                holder.seal_rules(planner.vhost, &resource, &mut content);
                changes::put(planner, &resource, &content, is_update)
            };
            holder.carry_out(put).await?;
            let status = if is_update { StatusCode::OK } else { StatusCode::CREATED };
            Ok(xml(status, documents.get(&resource, Page::default(), Detail::CountsIfKnown).await?))
        }
        Method::DELETE => {
            holder.carry_out(|planner| changes::delete(planner, &resource)).await?;
            Ok(StatusCode::OK.into_response())
        }
        _ => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "Use GET, PUT, POST or DELETE.")),
    }
}

/// Answers as Microsoft's emulator does, for the Testcontainers modules that wait for it.
fn health(app: &App) -> Response {
    let (status, body) = match app.admin.isolation() {
        None => (StatusCode::OK, r#"{"status":"healthy"}"#),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, r#"{"status":"unhealthy"}"#),
    };
    (status, [(CONTENT_TYPE, "application/json")], body).into_response()
}

fn xml(status: StatusCode, body: String) -> Response {
    (status, [(CONTENT_TYPE, "application/atom+xml;charset=utf-8")], body).into_response()
}
