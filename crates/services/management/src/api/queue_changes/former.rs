//! `/queues/V/Q/former-arguments`: the earlier arguments that a changed queue accepts in a declare.
//! Each node reports the clients that have declared them through it.

use crate::api::{ApiResult, App, Request, lookup, no_content, reply};
use crate::caller::Caller;
use crate::client::Client;
use crate::{json, sort};
use leveret_api::{FormerArguments, FormerArgumentsList, FormerClient, read};
use leveret_model::view::changes::FormerClient as ClientView;
use leveret_model::{Permission, QueueDeclare, QueueMeta};

pub(in crate::api) async fn list(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    let mut former = on_this_node(app, caller, &queue);
    if former.is_empty() {
        return reply(FormerArgumentsList::default());
    }
    let mut peers = app.gather(caller, head).await;
    let parts = peers.take_values().map(|part| read::<FormerArgumentsList>(&part));
    for other in parts.flat_map(|part| part.former) {
        if let Some(own) = former.iter_mut().find(|own| own.replaced_at == other.replaced_at) {
            own.clients.extend(other.clients);
        }
    }
    for entry in &mut former {
        sort::by(&mut entry.clients, |a, b| b.last_declared_at.cmp(&a.last_declared_at));
    }
    Ok(peers.mark_missing(reply(FormerArgumentsList { former })?))
}

pub(in crate::api) async fn end(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, .. } = &request;
    caller
        .authorize(|| lookup::check_permission(app, caller, &vhost, &name, Permission::Configure))
        .await?;
    // The change may have been made through another node a moment ago.
    app.admin.catch_up().await;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    if let Some(change) = app.read(|topology| topology.end_of_former_arguments(&queue)) {
        app.propose(caller, change).await?;
    }
    no_content()
}

/// Lists the client of a `PUT` if it declares the former arguments of a changed queue.
pub(in crate::api) fn note_declare(app: &App, client: Option<&Client>, declare: &QueueDeclare) {
    let found = app.read(|topology| {
        topology.former_match(declare).map(|(queue, former)| (queue.id, former.replaced_at))
    });
    let Some((queue, replaced_at)) = found else { return };
    let host = match client {
        Some(Client::Network(address)) => address.ip().to_canonical().to_string(),
        // The node that has forwarded the request lists its client.
        Some(Client::Node(_)) => return,
        Some(Client::Trusted) | None => "localhost".to_owned(),
    };
    let client = ClientView {
        replaced_at,
        user: declare.user.clone(),
        host: host.into(),
        connection_name: None,
        protocol: "HTTP",
        n_declares: 1,
        last_at: app.admin.now(),
    };
    app.admin.note_former_client(queue, client);
}

/// Returns the number of a queue's sets of former arguments, if it has any.
pub(in crate::api) fn count(app: &App, queue: &QueueMeta) -> Option<u64> {
    let n_sets = app.read(|topology| Some(topology.history_of(queue)?.former.len() as u64));
    n_sets.filter(|n_sets| *n_sets > 0)
}

fn on_this_node(app: &App, caller: &Caller, queue: &QueueMeta) -> Vec<FormerArguments> {
    let history = app.read(|topology| topology.history_of(queue).cloned()).unwrap_or_default();
    let clients = app.admin.former_clients(queue.id);
    let mut all = Vec::new();
    for former in history.former {
        let own = clients.iter().filter(|client| client.replaced_at == former.replaced_at);
        all.push(FormerArguments {
            arguments: json::table(&former.arguments),
            replaced_at: former.replaced_at.0,
            replaced_by: former.replaced_by.to_string(),
            clients: own.map(|client| to_api(app, caller, client)).collect(),
        });
    }
    all
}

fn to_api(app: &App, caller: &Caller, client: &ClientView) -> FormerClient {
    let is_visible = caller.is_monitor() || caller.owns(&client.user);
    let name = if is_visible { client.connection_name.as_deref() } else { None };
    FormerClient {
        user: client.user.to_string(),
        peer_host: is_visible.then(|| client.host.to_string()),
        user_provided_name: name.map(str::to_owned),
        protocol: client.protocol.to_owned(),
        node: app.admin.node_name().to_owned(),
        declares: client.n_declares,
        last_declared_at: client.last_at.0,
    }
}
