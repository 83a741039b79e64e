//! `/federation-links`: lists and restarts the links of federated exchanges and queues.
// rabbitmq: rabbitmq_federation_management, seen with 4.3

use super::{Listing, Scope};
use crate::api::{ApiResult, App, Request};
use crate::error::ApiError;
use crate::links::Phase;
use leveret_api::{FederationLink, LinkStatus};
use leveret_model::parameter::uris::without_secrets;
use leveret_model::view::{LinkId, LinkKind, LinkState, LinkView};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

static LINKS: Listing = Listing {
    path: "/api/federation-links",
    kinds: [LinkKind::FederatedExchange, LinkKind::FederatedQueue],
    defined,
    to_json,
};

pub(in crate::api) async fn list(request: Request) -> ApiResult {
    let scope = Scope { vhost: request.param("vhost").map(str::to_owned), only_down: false };
    LINKS.reply(request, scope).await
}

/// Lists the links that are neither running nor starting.
pub(in crate::api) async fn list_down(request: Request) -> ApiResult {
    let scope = Scope { vhost: request.param("vhost").map(str::to_owned), only_down: true };
    LINKS.reply(request, scope).await
}

/// Restarts a link. `node` may be any member, because the link may have moved since it was listed.
pub(in crate::api) async fn restart(request: Request) -> ApiResult {
    let [vhost, wanted, node] = request.path();
    let Request { app, caller, head, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    if !app.has_node(&node) {
        return Err(ApiError::not_found());
    }
    let is_wanted = |id: &LinkId| {
        LINKS.kinds.contains(&id.kind) && *id.vhost == *vhost && short_id(id) == wanted
    };
    super::restart(app, head, caller, &LINKS, is_wanted).await
}

fn defined(app: &App) -> Vec<LinkId> {
    app.admin.defined_links()
}

fn to_json(app: &App, link: &LinkView, status: LinkStatus) -> Value {
    let id = &link.id;
    let mut row = FederationLink {
        kind: type_name(id).to_owned(),
        vhost: id.vhost.to_string(),
        upstream: id.upstream.to_string(),
        id: short_id(id),
        status: Phase::of(&link.state).federation_status().to_owned(),
        link: status,
        ..FederationLink::default()
    };
    if let LinkState::Failed(error) | LinkState::Stopped(error) = &link.state {
        row.error = Some(error.to_string());
    }
    // Clients need `uri` and `consumer_tag` in every state. The link's own fields replace them.
    if !link.fields.iter().any(|(name, _)| *name == "uri") {
        row.uri = first_uri(app, id).unwrap_or_default();
    }
    let names = (Some(id.name.to_string()), Some(id.upstream_resource.to_string()));
    if id.kind == LinkKind::FederatedQueue {
        (row.queue, row.upstream_queue) = names;
        row.consumer_tag = Some(format!("federation-link-{}", id.upstream));
    } else {
        (row.exchange, row.upstream_exchange) = names;
    }
    leveret_api::to_json(&row)
}

fn type_name(id: &LinkId) -> &'static str {
    if id.kind == LinkKind::FederatedQueue { "queue" } else { "exchange" }
}

/// Returns the `id` of a link, which is the same on every node and differs between vhosts.
fn short_id(id: &LinkId) -> String {
    let mut digest = Sha256::new();
    for part in [type_name(id), &*id.vhost, &*id.name, &*id.upstream, &*id.upstream_resource] {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    let number = digest.finalize().iter().take(8).fold(0, |n, byte| (n << 8) | u64::from(*byte));
    format!("{number:016x}")
}

/// Returns the first URI of a link's upstream, without credentials.
fn first_uri(app: &App, id: &LinkId) -> Option<String> {
    app.read(|topology| {
        let upstream = topology.vhost(&id.vhost)?.parameter("federation-upstream", &id.upstream)?;
        let upstream = without_secrets(upstream);
        let uris = upstream.get("uri")?;
        let first = uris.as_list().map_or(Some(uris), <[_]>::first)?;
        first.as_str().map(str::to_owned)
    })
}
