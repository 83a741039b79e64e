//! `/leveret/mqtt/V/clients`: lists connected clients and offline sessions, and deletes a session.
//!
//! Every node has the sessions and their queues. The connections and the lengths of the queues come
//! from all nodes.

use super::{
    Detail, Search, check_subscribe, message_to_api, open_store, page_size, refused, synchronise,
};
use crate::admin::MqttStore;
use crate::aggregate::PeerResults;
use crate::api::{ApiResult, App, Request, connection_names, no_content, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::list::LISTING;
use crate::mqtt::{self, QUEUE_SUFFIXES};
use crate::sort;
use leveret_api::{
    MqttClient, MqttClientPage, MqttClientParameters, MqttConnection, MqttSubscription, MqttWill,
};
use leveret_model::auth::Resource;
use leveret_model::view::session_store::{StoredSession, Subscription};
use leveret_model::{BrokerError, Permission, QueueMeta};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The subscriptions of a client in a list.
const SUBSCRIPTIONS_LISTED_MAX: usize = 10;

const CONNECTED: &str = "connected";
const OFFLINE: &str = "offline";

pub(in crate::api) async fn list(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let query: MqttClientParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = request;
    let scope = Scope { vhost, client_id: None };
    if head.local_only {
        app.check_vhost_access(&caller, &scope.vhost)?;
        return LISTING.run(move || reply(scope.local_part(&app, &caller))).await;
    }
    let selection = Selection::new(&query)?;
    let store = open_store(&app, &caller, &scope.vhost).await?;
    let mut peers = app.gather(&caller, &head).await;
    let build = move || {
        let clients = scope.collect(&app, &caller, &*store, &mut peers);
        let page = selection.page(clients, |client| client.to_api(&app, &scope.vhost, &*store))?;
        Ok(peers.mark_missing(reply(page)?))
    };
    LISTING.run(build).await
}

pub(in crate::api) async fn one(request: Request) -> ApiResult {
    let [vhost, client_id] = request.path();
    let Request { app, caller, head, .. } = &request;
    let scope = Scope { vhost: vhost.clone(), client_id: Some(client_id) };
    if head.local_only {
        app.check_vhost_access(caller, &vhost)?;
        return reply(scope.local_part(app, caller));
    }
    let store = open_store(app, caller, &vhost).await?;
    let mut peers = app.gather(caller, head).await;
    let client = scope.collect(app, caller, &*store, &mut peers).pop();
    let client = client.ok_or_else(no_such_client)?;
    let mut shown = client.to_api(app, &vhost, &*store)?;
    if let Some(will) = store.will(&client.id)
        && let Some(listed) = &mut shown.will
        && check_subscribe(app, caller, &vhost, &will.message.topic).await.is_ok()
    {
        listed.message = Some(message_to_api(will.message, Detail::Whole));
    }
    Ok(peers.mark_missing(reply(shown)?))
}

/// Ends a session as a client does with a clean start, which needs to configure its queues.
pub(in crate::api) async fn delete(request: Request) -> ApiResult {
    let [vhost, client_id] = request.path();
    let Request { app, caller, head, .. } = &request;
    let store = open_store(app, caller, &vhost).await?;
    synchronise(&*store).await?;
    let mut peers = app.gather(caller, &head.for_path(head.path())).await;
    let scope = Scope { vhost: vhost.clone(), client_id: Some(client_id) };
    let client = scope.collect(app, caller, &*store, &mut peers).pop();
    let client = client.ok_or_else(no_such_client)?;

    let mut names = vec![mqtt::session_queue(&client.id, QUEUE_SUFFIXES[0])];
    names.extend(client.queues.iter().map(|queue| queue.name.to_string()));
    let shares = client.session.iter().flat_map(|session| &session.shares);
    names.extend(shares.map(|share| share.queue.to_string()));
    for name in &names {
        let user = caller.user();
        let queue = Resource::Queue(name);
        let check =
            || app.read(|topology| topology.check(user, &vhost, Permission::Configure, queue));
        caller.authorize(check).await.map_err(|error| refused(&error))?;
    }

    // If this request fails in between, the queue is still listed as a session.
    store.end_session(&client.id);
    synchronise(&*store).await?;
    for queue in client.queues.iter().filter(|queue| queue.exclusive_owner.is_none()) {
        match app.propose(caller, queue.delete_command()).await {
            Ok(_) | Err(BrokerError::NotFound(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    no_content()
}

fn no_such_client() -> ApiError {
    ApiError::missing("no MQTT client or session has this client id")
}

/// The clients that a request is about: those of a vhost, or one of them.
struct Scope {
    vhost: String,
    client_id: Option<String>,
}

/// The facts that only one node knows. It is the response to a peer.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct NodePart {
    /// The connections that the caller may see, by client id.
    connections: HashMap<String, MqttConnection>,
    /// The queues that the node leads, by name.
    queues: HashMap<Arc<str>, Backlog>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
struct Backlog {
    ready: u64,
    unacked: u64,
}

/// A client id with everything that is known about it.
#[derive(Default)]
struct Client {
    id: Arc<str>,
    connection: Option<MqttConnection>,
    session: Option<StoredSession>,
    queues: Vec<Arc<QueueMeta>>,
    /// `None` if the leader of a queue has not answered.
    backlog: Option<Backlog>,
    /// The backlogs of its shared subscriptions by queue, as far as their leaders report them.
    shared: Vec<(Arc<str>, Backlog)>,
}

impl Scope {
    fn queues(&self, app: &App) -> Vec<Arc<QueueMeta>> {
        app.read(|topology| {
            let Some(vhost) = topology.vhost(&self.vhost) else { return Vec::new() };
            let Some(client_id) = &self.client_id else {
                let is_of_session = |name: &str| mqtt::client_of_queue(name).is_some();
                return vhost
                    .queues()
                    .filter(|queue| is_of_session(&queue.name))
                    .cloned()
                    .collect();
            };
            let names = QUEUE_SUFFIXES.map(|suffix| mqtt::session_queue(client_id, suffix));
            names.iter().filter_map(|name| vhost.queue(name)).cloned().collect()
        })
    }

    /// Returns those of the whole vhost, because a node without a store knows no members.
    fn shared_queues(&self, app: &App) -> Vec<Arc<QueueMeta>> {
        app.read(|topology| {
            let Some(vhost) = topology.vhost(&self.vhost) else { return Vec::new() };
            vhost.queues().filter(|queue| mqtt::is_shared_queue(&queue.name)).cloned().collect()
        })
    }

    fn local_part(&self, app: &App, caller: &Caller) -> NodePart {
        let mut part = NodePart::default();
        for (view, protocol) in mqtt::connections(app) {
            let Some(client_id) = view.user_provided_name.as_deref() else { continue };
            let is_in_scope = *view.vhost == *self.vhost
                && self.client_id.as_ref().is_none_or(|wanted| wanted == client_id);
            if is_in_scope && (caller.is_monitor() || caller.owns(&view.user)) {
                let connection = MqttConnection {
                    name: connection_names::name(&view),
                    node: app.admin.node_name().to_owned(),
                    user: view.user.to_string(),
                    protocol: protocol.to_owned(),
                    connected_at: view.connected_at.0,
                    keep_alive: view.heartbeat,
                };
                part.add_connection(client_id.to_owned(), connection);
            }
        }
        for queue in self.queues(app).into_iter().chain(self.shared_queues(app)) {
            let Some(figures) = app.admin.queue_metrics(queue.id) else { continue };
            let backlog = Backlog { ready: figures.counts.ready, unacked: figures.counts.unacked };
            part.queues.insert(Arc::clone(&queue.name), backlog);
        }
        part
    }

    /// Returns the clients of the whole cluster, sorted by id.
    fn collect(
        &self,
        app: &App,
        caller: &Caller,
        store: &dyn MqttStore,
        peers: &mut PeerResults,
    ) -> Vec<Client> {
        let mut all = self.local_part(app, caller);
        for text in std::mem::take(&mut peers.parts) {
            all.merge(serde_json::from_slice(&text).unwrap_or_default());
        }
        let sessions = match &self.client_id {
            Some(client_id) => Vec::from_iter(store.session(client_id)),
            None => store.sessions(),
        };
        let mut clients = BTreeMap::<Arc<str>, Client>::new();
        for session in sessions {
            let client = clients.entry(Arc::clone(&session.client_id)).or_default();
            client.shared = all.shared_backlogs(&session);
            client.session = Some(session);
        }
        for queue in self.queues(app) {
            let client_id = mqtt::client_of_queue(&queue.name).unwrap_or_default().into();
            clients.entry(client_id).or_default().queues.push(queue);
        }
        for (client_id, connection) in std::mem::take(&mut all.connections) {
            clients.entry(client_id.into()).or_default().connection = Some(connection);
        }
        let complete = |(id, client): (Arc<str>, Client)| Client {
            id,
            backlog: all.backlog_of(&client.queues),
            ..client
        };
        clients.into_iter().map(complete).collect()
    }
}

impl NodePart {
    /// During a takeover, a client id has two connections. The later one stays.
    fn add_connection(&mut self, client_id: String, connection: MqttConnection) {
        let known = self.connections.entry(client_id).or_default();
        if known.connected_at <= connection.connected_at {
            *known = connection;
        }
    }

    fn merge(&mut self, other: Self) {
        self.queues.extend(other.queues);
        for (client_id, connection) in other.connections {
            self.add_connection(client_id, connection);
        }
    }

    fn shared_backlogs(&self, session: &StoredSession) -> Vec<(Arc<str>, Backlog)> {
        let shares = session.shares.iter();
        let known = shares.filter_map(|share| self.queues.get_key_value(&share.queue));
        known.map(|(name, backlog)| (Arc::clone(name), *backlog)).collect()
    }

    fn backlog_of(&self, queues: &[Arc<QueueMeta>]) -> Option<Backlog> {
        let mut sum = Backlog::default();
        for queue in queues {
            let backlog = self.queues.get(&queue.name)?;
            sum.ready += backlog.ready;
            sum.unacked += backlog.unacked;
        }
        Some(sum)
    }
}

impl Client {
    fn state(&self) -> &'static str {
        let is_connected = self.connection.is_some()
            || self.session.as_ref().is_some_and(|session| session.disconnected_at.is_none())
            || self.queues.iter().any(|queue| queue.exclusive_owner.is_some());
        if is_connected { CONNECTED } else { OFFLINE }
    }

    /// Returns the backlog of its own queues and its shared subscriptions.
    fn whole_backlog(&self) -> Option<Backlog> {
        let mut sum = self.backlog?;
        for (_, backlog) in &self.shared {
            sum.ready += backlog.ready;
            sum.unacked += backlog.unacked;
        }
        Some(sum)
    }

    fn n_ready(&self) -> u64 {
        self.whole_backlog().map_or(0, |backlog| backlog.ready)
    }

    /// Returns how long the session lasts without a connection, in seconds, or `None` for ever.
    fn expiry_s(&self) -> Option<u64> {
        let imported = self.queues.iter().find(|queue| queue.exclusive_owner.is_none());
        match (&self.session, imported) {
            (Some(session), _) => session.expiry_s.map(u64::from),
            (None, Some(queue)) => queue.settings.expires.map(|ms| ms / 1000),
            (None, None) => Some(0),
        }
    }

    /// Converts the client, with all subscriptions and without the message of its will.
    fn to_api(
        &self,
        app: &App,
        vhost: &str,
        store: &dyn MqttStore,
    ) -> Result<MqttClient, ApiError> {
        let session = self.session.as_ref();
        let mut subscriptions: Vec<_> = app.read(|topology| {
            let Some(vhost) = topology.vhost(vhost) else { return Vec::new() };
            self.queues
                .iter()
                .flat_map(|queue| app.admin.mqtt_subscriptions(vhost, &queue.name))
                .collect()
        });
        if let Some(session) = session {
            subscriptions.extend(session.shares.iter().cloned());
        }
        let offline = if self.state() == OFFLINE { session } else { None };
        Ok(MqttClient {
            client_id: self.id.to_string(),
            state: self.state().to_owned(),
            persistent: self.expiry_s() != Some(0),
            connection: self.connection.clone(),
            subscription_count: subscriptions.len() as u64,
            subscriptions: subscriptions.into_iter().map(subscription_to_api).collect(),
            queues: self.queues.iter().map(|queue| queue.name.to_string()).collect(),
            messages_ready: self.whole_backlog().map(|backlog| backlog.ready),
            messages_unacknowledged: self.whole_backlog().map(|backlog| backlog.unacked),
            disconnected_at: offline.and_then(|session| session.disconnected_at).map(|at| at.0),
            expiry_interval: self.expiry_s(),
            expires_at: offline.and_then(|session| session.ends_at).map(|at| at.0),
            will: store.will(&self.id).map(|will| MqttWill {
                topic: will.message.topic.to_string(),
                qos: will.message.qos,
                retain: will.message.retain,
                delay: will.delay_s,
                due_at: will.due_at.map(|at| at.0),
                message: None,
            }),
        })
    }
}

fn subscription_to_api(found: Subscription) -> MqttSubscription {
    MqttSubscription { filter: found.filter, qos: found.qos, queue: found.queue.to_string() }
}

/// Returns the waiting messages of all clients. A shared subscription counts once.
fn total_ready(clients: &[Client]) -> u64 {
    let shared: HashMap<Arc<str>, Backlog> =
        clients.iter().flat_map(|client| &client.shared).cloned().collect();
    let own = clients.iter().filter_map(|client| client.backlog);
    own.chain(shared.into_values()).map(|backlog| backlog.ready).sum()
}

/// The validated query of a list.
struct Selection {
    search: Search,
    state: Option<&'static str>,
    is_by_backlog: bool,
    page: usize,
    page_size: usize,
}

impl Selection {
    fn new(query: &MqttClientParameters) -> Result<Self, ApiError> {
        let state = match query.state.as_deref() {
            None | Some("") => None,
            Some(CONNECTED) => Some(CONNECTED),
            Some(OFFLINE) => Some(OFFLINE),
            Some(_) => return Err(ApiError::bad_request("state must be connected or offline")),
        };
        let is_by_backlog = match query.sort.as_deref() {
            None | Some("" | "client_id") => false,
            Some("messages_ready") => true,
            Some(_) => {
                return Err(ApiError::bad_request("sort must be client_id or messages_ready"));
            }
        };
        let page = query.page.unwrap_or(1);
        if page == 0 {
            return Err(ApiError::bad_request("the first page is 1"));
        }
        let search = Search::new(query.search.as_deref());
        Ok(Self { search, state, is_by_backlog, page, page_size: page_size(query.page_size)? })
    }

    fn page(
        &self,
        mut clients: Vec<Client>,
        to_api: impl Fn(&Client) -> Result<MqttClient, ApiError>,
    ) -> Result<MqttClientPage, ApiError> {
        let n_connected = clients.iter().filter(|client| client.state() == CONNECTED).count();
        let mut page = MqttClientPage {
            page: self.page as u64,
            connected: n_connected as u64,
            offline: (clients.len() - n_connected) as u64,
            messages_ready: total_ready(&clients),
            ..MqttClientPage::default()
        };
        clients.retain(|client| {
            self.state.is_none_or(|state| state == client.state())
                && self.search.matches(&client.id)
        });
        if self.is_by_backlog {
            sort::by_key(&mut clients, |client| Reverse(client.n_ready()));
        }
        let n_before = (self.page - 1).saturating_mul(self.page_size);
        if self.page > 1 && n_before >= clients.len() {
            return Err(ApiError::bad("page_out_of_range", "the list has fewer pages"));
        }
        for client in clients.iter().skip(n_before).take(self.page_size) {
            let mut shown = to_api(client)?;
            shown.subscriptions.truncate(SUBSCRIPTIONS_LISTED_MAX);
            page.items.push(shown);
        }
        page.item_count = page.items.len() as u64;
        page.filtered_count = clients.len() as u64;
        page.page_count = clients.len().div_ceil(self.page_size) as u64;
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_backlog_counts_for_each_member_and_once_in_the_total() {
        let members = [1, 2].map(|ready| Client {
            backlog: Some(Backlog { ready, unacked: 0 }),
            shared: vec![("jobs".into(), Backlog { ready: 300, unacked: 0 })],
            ..Client::default()
        });
        assert_eq!(members.each_ref().map(Client::n_ready), [301, 302]);
        assert_eq!(total_ready(&members), 303);
    }
}
