//! The cluster as seen by the management API, and the forwarding of HTTP requests to peers. Each
//! forwarded request uses its own stream of the peer transport.

use super::{Maintenance, MajorityWatch, advice};
use crate::clock::Clock;
use crate::net::http;
use axum::Router;
use axum::body::{Body, to_bytes};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use leveret_api::control::{UnderReplicated, UnderReplicatedQueue};
use leveret_cluster::ids::NodeId;
use leveret_cluster::liveness::{HEARTBEAT_MS, LEASE_MS};
use leveret_cluster::metadata::{
    ClusterCommand, MetadataError, NodeInfo, NodeRole, NodeState, SyncMode,
};
use leveret_cluster::transport::{Stream, StreamHandler, Transport};
use leveret_cluster::{ClusterCommandError, MetaConsensus as _, RaftConsensus};
use leveret_engine::view::payload::{Download, NextPiece, StreamedResponse};
use leveret_engine::view::{
    BoxFuture, LeaderView, LinkTiming, MemberState, MemberView, PeerRequest, PeerRequestError,
    PeerResponse, ReplicaChange, ReplicaChangeError,
};
use leveret_engine::{BrokerError, QueueId};
use leveret_management::Client;
use leveret_node::{Leads, Node};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How long a peer may take to respond. The caller then reports the peer's part as missing.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The same for the change of a queue, which may first write its transient messages.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(45);

/// How many times [`RESPONSE_TIMEOUT`] a connected peer may take for each step of a download. That
/// covers its waits for memory and for a thread.
const DOWNLOAD_TIMEOUTS_MAX: u32 = 25;

/// The size limit of a peer's response in bytes, enough for several hundred thousand queues.
const RESPONSE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The maximum number of leaders that one rebalance moves. Each move briefly stalls the queue's
/// clients.
const MOVES_MAX: usize = 10_000;

/// The most under-replicated queues that `cluster status` names.
const LISTED_MAX: usize = 20;

/// How long a health check waits for the next lease, and how often it looks for one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(LEASE_MS);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

/// The members and the health of the cluster, and the operator's requests to it.
pub(crate) struct ClusterView {
    pub(crate) node: Arc<Node>,
    pub(crate) consensus: Arc<RaftConsensus>,
    pub(crate) transport: Option<Arc<Transport>>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) target_size: usize,
    pub(crate) majority: Arc<MajorityWatch>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) displacement: Arc<super::Displacement>,
    /// Whether this node has been seen without a new replica to receive since it started.
    pub(crate) has_first_replicas: AtomicBool,
}

pub(super) fn name_of(node: &Node, id: NodeId) -> Option<Arc<str>> {
    node.with_metadata(|metadata| metadata.node(id).map(|node| Arc::clone(&node.name)))
}

/// Counts each node's non-durable queues without mirrors, which the cluster metadata lacks.
pub(super) fn count_unlisted_queues(node: &Node) -> BTreeMap<NodeId, u64> {
    let mut ids = Vec::new();
    node.with_topology(&mut |topology| {
        let all = topology.vhosts().flat_map(|vhost| vhost.queues()).map(|queue| queue.id);
        ids.extend(all.filter(|id| id.is_transient()));
    });
    node.with_metadata(|metadata| ids.retain(|id| metadata.queue(*id).is_none()));
    let homes = ids.into_iter().filter_map(|id| match node.leader_of(id) {
        Leads::Here => node.membership().map(|me| me.node),
        Leads::There(home) => Some(home),
        Leads::Nobody => None,
    });
    let mut counts = BTreeMap::new();
    homes.for_each(|home| *counts.entry(home).or_default() += 1);
    counts
}

/// Describes the queues that have fewer in-sync replicas than their target, for `cluster status`.
pub(super) fn under_replicated(node: &Node) -> UnderReplicated {
    let mut found: Vec<_> = node.with_metadata(|metadata| {
        let all = metadata.queues().filter_map(|(id, _)| Some((id, metadata.redundancy(id)?)));
        all.filter(|(_, redundancy)| redundancy.is_below_target()).collect()
    });
    found.sort_by_key(|(_, it)| it.n_in_sync);
    let mut queues = Vec::new();
    for (id, redundancy) in found.iter().take(LISTED_MAX) {
        let reason = node.with_metadata(|metadata| advice::obstacle(metadata, *id));
        node.with_topology(&mut |topology| {
            queues.extend(topology.queue_by_id(*id).map(|queue| UnderReplicatedQueue {
                vhost: queue.vhost.to_string(),
                name: queue.name.to_string(),
                in_sync: redundancy.n_in_sync as u64,
                target: redundancy.target as u64,
                restoring: redundancy.is_restoring,
                reason: reason.clone(),
            }));
        });
    }
    UnderReplicated { count: found.len() as u64, queues }
}

/// Describes a rejected cluster command for operators, with node names instead of ids.
pub(super) fn describe_refusal(node: &Node, refusal: &MetadataError) -> String {
    let name = |id: &NodeId| name_of(node, *id).unwrap_or_else(|| id.to_string().into());
    match refusal {
        MetadataError::NoSuchQueue(_) => {
            "the queue is not durable, and no ha-mode policy mirrors it".to_owned()
        }
        MetadataError::Outdated(_) => {
            "the queue changed concurrently; check its state and retry".to_owned()
        }
        MetadataError::NoCopy { node, .. } => {
            format!("node '{}' has no replica of the queue", name(node))
        }
        MetadataError::HasCopy { node, .. } => {
            format!("node '{}' already has a replica of the queue", name(node))
        }
        MetadataError::LeadsQueue { node, .. } => format!(
            "node '{}' leads the queue; move the leader first with `leveret ctl transfer_queue_leader`",
            name(node)
        ),
        MetadataError::CannotLead { node, .. } => {
            format!("node '{}' has no in-sync, online replica of the queue", name(node))
        }
        MetadataError::HasLeader(_) => {
            "the queue has an in-sync replica that leads it or is about to".to_owned()
        }
        MetadataError::IsWitness(node) => {
            format!("node '{}' is a witness and holds no messages", name(node))
        }
        MetadataError::NodeIsUp(node) => {
            format!(
                "node '{}' is up; stop it first, or run `leveret cluster leave` on it",
                name(node)
            )
        }
        MetadataError::OnlyCopies { node: holder, n_queues } => format!(
            "node '{}' has the only in-sync replica of {n_queues} queues. Run it until other nodes \
             have in-sync replicas, or else: {}",
            name(holder),
            advice::for_sole_replicas(node, *holder)
        ),
        other => other.to_string(),
    }
}

/// Proposes a command at once, and returns a future of its outcome.
pub(super) fn propose<'a>(
    node: &'a Node,
    consensus: &RaftConsensus,
    command: ClusterCommand,
    clock: &Clock,
) -> impl Future<Output = Result<(), ReplicaChangeError>> + use<'a> {
    let (sender, response) = oneshot::channel();
    let done = Box::new(move |decided| {
        // The request may have been dropped.
        let _ = sender.send(decided);
    });
    consensus.decide(command, clock.now(), done);
    async move {
        match response.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(ClusterCommandError::Refused(refusal))) => {
                Err(ReplicaChangeError::Refused(describe_refusal(node, &refusal)))
            }
            Ok(Err(ClusterCommandError::NotAgreed(error))) => Err(error.into()),
            Err(_) => Err(BrokerError::ShuttingDown.into()),
        }
    }
}

impl ClusterView {
    /// Converts a requested replica change to a cluster command.
    fn command(&self, change: ReplicaChange) -> Result<ClusterCommand, ReplicaChangeError> {
        let find = |name: Arc<str>| {
            let found =
                self.node.with_metadata(|metadata| metadata.node_named(&name).map(|(id, _)| id));
            let unknown = || ReplicaChangeError::Refused(format!("there is no node '{name}'"));
            found.ok_or_else(unknown)
        };
        Ok(match change {
            ReplicaChange::Sync(queue) => ClusterCommand::SetSync { queue, mode: SyncMode::Copy },
            ReplicaChange::CancelSync(queue) => {
                ClusterCommand::SetSync { queue, mode: SyncMode::Natural }
            }
            ReplicaChange::Add { queue, node } => {
                ClusterCommand::AddReplica { queue, node: find(node)? }
            }
            ReplicaChange::Drop { queue, node } => {
                ClusterCommand::DropReplica { queue, node: find(node)? }
            }
            ReplicaChange::Lead { queue, node } => {
                let epoch =
                    self.node.with_metadata(|metadata| metadata.queue(queue).map(|one| one.epoch));
                let epoch = epoch.unwrap_or_default();
                let to = find(Arc::clone(&node))?;
                let state = self.node.with_metadata(|all| all.node(to).map(|it| it.state));
                if state == Some(NodeState::Draining) {
                    let reason = format!("node '{node}' is in maintenance mode or shutting down");
                    return Err(ReplicaChangeError::Refused(reason));
                }
                ClusterCommand::Transfer { queue, to, epoch, stopped: false }
            }
            ReplicaChange::Promote { queue, node } => {
                ClusterCommand::PromoteStale { queue, node: find(node)? }
            }
        })
    }

    async fn decide(&self, command: ClusterCommand) -> Result<(), ReplicaChangeError> {
        propose(&self.node, &self.consensus, command, &self.clock).await
    }

    fn peer(&self, node: &str) -> Result<Peer, String> {
        let found = self.node.with_metadata(|metadata| metadata.node_named(node).map(|(id, _)| id));
        Ok(Peer {
            id: found.ok_or("not a member of the cluster")?,
            transport: self.transport.clone().ok_or("this node is standalone")?,
        })
    }

    async fn send(&self, peer: &Peer, question: PeerRequest) -> Result<Response<Incoming>, String> {
        let asked_at = self.clock.now();
        let stream =
            peer.transport.open_stream(peer.id).await.map_err(|error| error.to_string())?;
        // A cut has just ended, and only the next lease tells whether this node was fenced.
        let now = self.clock.now();
        let was_cut = now.since(asked_at) >= HEARTBEAT_MS && now >= self.consensus.lease_until();
        if was_cut && question.method == "DELETE" && !self.catch_up().await {
            return Err("this node has no lease".to_owned());
        }
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
        // The connection task ends with the response, in which its errors surface.
        tokio::spawn(connection);
        let PeerRequest { method, path, headers, body } = question;
        let mut request =
            Request::builder().method(&*method).uri(path).header(header::HOST, "node");
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            request = request.header(name, value.into_bytes());
        }
        let request = request.body(Body::from(body)).map_err(|error| error.to_string())?;
        sender.send_request(request).await.map_err(|error| error.to_string())
    }

    async fn download(
        &self,
        node: &str,
        question: PeerRequest,
    ) -> Result<StreamedResponse, String> {
        let peer = self.peer(node)?;
        let response = peer.wait_for(self.send(&peer, question)).await??;
        let status = response.status().as_u16();
        let body = Box::new(PeerBody { peer, body: response.into_body() });
        Ok(StreamedResponse { status, body })
    }

    async fn forward(&self, node: &str, question: PeerRequest) -> Result<PeerResponse, String> {
        let response = self.send(&self.peer(node)?, question).await?;
        let status = response.status().as_u16();
        let body = to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await;
        Ok(PeerResponse { status, body: body.map_err(|error| error.to_string())?.into() })
    }

    pub(crate) fn members(&self) -> Vec<MemberView> {
        let Some(me) = self.node.membership() else { return Vec::new() };
        let status = self.consensus.status();
        let connected =
            self.transport.as_ref().map(|transport| transport.connected()).unwrap_or_default();
        // In a minority nothing is fenced and no Raft leader is elected, so the metadata is stale.
        let is_stale = self.majority.is_in_minority();
        let is_gone = |id| self.transport.as_ref().is_some_and(|transport| transport.is_gone(id));
        let view = |(id, node): (NodeId, &NodeInfo)| MemberView {
            number: id.0,
            name: Arc::clone(&node.name),
            address: node.addresses.first().cloned().unwrap_or_else(|| "".into()),
            witness: node.role == NodeRole::Witness,
            state: match is_stale && node.is_live() && is_gone(id) {
                true => MemberState::Down,
                false => state(node.state),
            },
            here: id == me.node,
            connected: id == me.node || connected.contains(&id),
            votes: status.voters.contains(&id),
            leads_agreement: !is_stale && status.leader == Some(id),
            leads: node.n_leaders,
            copies: node.n_replicas,
        };
        self.node.with_metadata(|metadata| metadata.nodes().map(view).collect())
    }

    pub(crate) fn isolation(&self) -> Option<String> {
        self.node.health().pause_reason(self.clock.now()).or_else(|| self.majority.isolation())
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        if let Some(reason) = self.maintenance.reason() {
            return Some(reason.to_owned());
        }
        if let Some(reason) = self.displacement.reason() {
            return Some(reason);
        }
        let me = self.node.membership()?;
        // A node in a partition that no pause resolves still has its majority and serves clients.
        let timeout_ms = self.consensus.node_timeout_ms();
        let partition = || self.node.health().trouble(timeout_ms, self.clock.now());
        if let Some(reason) = self.isolation().or_else(partition) {
            return Some(reason);
        }
        let state = self.node.with_metadata(|metadata| metadata.node(me.node).map(|own| own.state));
        match state {
            Some(NodeState::Up) if !self.node.is_synced_with_peers() => {
                Some("this node is still connecting to its peers".to_owned())
            }
            Some(NodeState::Up) => None,
            Some(NodeState::Draining) => Some("this node is shutting down".to_owned()),
            Some(NodeState::Fenced | NodeState::Stopped) => {
                Some("this node was fenced and is rejoining the cluster".to_owned())
            }
            None => Some("this node is no longer in the cluster".to_owned()),
        }
    }

    pub(crate) fn link_timing(&self, peer: u64) -> Option<LinkTiming> {
        self.transport.as_ref()?.link_timing(NodeId(peer))
    }

    pub(crate) fn cluster_event_counts(&self) -> Vec<(&'static str, u64)> {
        let counts = self.node.cluster_event_counts().into_iter();
        counts.map(|(event, count)| (event.name(), count)).chain(self.majority.counts()).collect()
    }

    pub(crate) fn catch_up(&self) -> BoxFuture<'_, bool> {
        // A lease counts from its heartbeat, and begins once the commit index of then is applied.
        let renewed_after = self.clock.now().plus(LEASE_MS);
        let renewal = async move {
            while self.consensus.lease_until() <= renewed_after {
                tokio::time::sleep(CATCH_UP_INTERVAL).await;
            }
        };
        Box::pin(async { tokio::time::timeout(CATCH_UP_TIMEOUT, renewal).await.is_ok() })
    }

    pub(crate) async fn ask_peer(
        &self,
        node: &str,
        question: PeerRequest,
    ) -> Result<PeerResponse, PeerRequestError> {
        let limit = if question.method == "PATCH" { CHANGE_TIMEOUT } else { RESPONSE_TIMEOUT };
        let limit = self.transport.as_ref().map_or(limit, |it| it.allowing_for_distance(limit));
        let response = tokio::time::timeout(limit, self.forward(node, question)).await;
        let response = response.unwrap_or_else(|_| Err("timed out".to_owned()));
        response.map_err(|reason| no_response(node, &reason))
    }

    pub(crate) async fn download_from_peer(
        &self,
        node: &str,
        question: PeerRequest,
    ) -> Result<StreamedResponse, PeerRequestError> {
        self.download(node, question).await.map_err(|reason| no_response(node, &reason))
    }

    pub(crate) fn leader(&self, queue: QueueId) -> LeaderView {
        match self.node.leader_of(queue) {
            Leads::Here => LeaderView::Here,
            Leads::There(id) => {
                name_of(&self.node, id).map_or(LeaderView::Nobody, LeaderView::There)
            }
            Leads::Nobody => LeaderView::Nobody,
        }
    }

    pub(crate) fn awaits_first_replicas(&self) -> bool {
        let Some(me) = self.node.membership() else { return false };
        let is_filling = !self.has_first_replicas.load(Ordering::Relaxed)
            && self.node.with_metadata(|metadata| metadata.is_filling(me.node));
        self.has_first_replicas.fetch_or(!is_filling, Ordering::Relaxed);
        // Such a copy can move only at a higher level, which the rollout must be able to reach.
        is_filling && !self.node.has_unreported_shortage()
    }

    pub(crate) async fn change_replicas(
        &self,
        change: ReplicaChange,
    ) -> Result<(), ReplicaChangeError> {
        let command = self.command(change)?;
        self.decide(command).await
    }

    pub(crate) async fn rebalance(&self) -> Result<u64, ReplicaChangeError> {
        let moves = self.node.with_metadata(|metadata| metadata.rebalance(MOVES_MAX));
        let mut moved = 0;
        for command in moves {
            // Skip a queue that has changed in the meantime.
            match self.decide(command).await {
                Ok(()) => moved += 1,
                Err(ReplicaChangeError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(moved)
    }
}

fn no_response(node: &str, reason: &str) -> PeerRequestError {
    PeerRequestError(format!("node '{node}' did not respond: {reason}"))
}

/// The target of a forwarded request.
struct Peer {
    id: NodeId,
    transport: Arc<Transport>,
}

impl Peer {
    /// Waits for one step of a download, beyond the usual time only while the peer is connected.
    async fn wait_for<T>(&self, step: impl Future<Output = T>) -> Result<T, String> {
        let mut step = pin!(step);
        let limit = self.transport.allowing_for_distance(RESPONSE_TIMEOUT);
        for _ in 0..DOWNLOAD_TIMEOUTS_MAX {
            if let Ok(done) = tokio::time::timeout(limit, &mut step).await {
                return Ok(done);
            }
            if !self.transport.connected().contains(&self.id) {
                break;
            }
        }
        Err("timed out".to_owned())
    }
}

/// The unread rest of a peer's response.
struct PeerBody {
    peer: Peer,
    body: Incoming,
}

impl Download for PeerBody {
    fn next_piece(&mut self) -> BoxFuture<'_, NextPiece> {
        Box::pin(async {
            let frame = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context));
            let frame = self.peer.wait_for(frame).await?.transpose();
            Ok(frame.map_err(|error| error.to_string())?.and_then(|it| it.into_data().ok()))
        })
    }
}

/// Converts a node state to its form in the management API.
pub(super) fn state(state: NodeState) -> MemberState {
    match state {
        NodeState::Fenced => MemberState::Down,
        NodeState::Up => MemberState::Up,
        NodeState::Draining => MemberState::Draining,
        NodeState::Stopped => MemberState::Stopped,
    }
}

/// Serves the HTTP requests that peers forward.
pub(crate) struct PeerHttpService {
    pub(crate) router: Router,
    pub(crate) closing: watch::Receiver<bool>,
}

impl StreamHandler for PeerHttpService {
    fn serve(&self, from: NodeId, stream: Stream) {
        let router = self.router.clone();
        let closing = self.closing.clone();
        tokio::spawn(http::serve(stream, Client::Node(from.0), router, closing));
    }
}
