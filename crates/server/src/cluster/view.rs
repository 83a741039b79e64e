//! The cluster as management shows it, and the questions that nodes ask each other for people: requests of the HTTP API,
//! over a stream that is opened for one request.

use crate::clock::Clock;
use crate::net::http;
use axum::Router;
use axum::body::{Body, to_bytes};
use hyper::client::conn::http1;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use leveret_cluster::replication::{
    ClusterCommand, NodeId, NodeRecord, NodeRole, NodeState, Refusal, SyncMode,
};
use leveret_cluster::transport::{Stream, Streams, Transport};
use leveret_cluster::{MetaConsensus as _, NotDecided, RaftConsensus};
use leveret_engine::view::{
    BoxFuture, Cluster, CopiesChange, CopiesView, CopyView, LeaderView, MemberState, MemberView,
    NotChanged, Question, Told, Unanswered,
};
use leveret_engine::{BrokerError, QueueId};
use leveret_management::Client;
use leveret_node::{Leads, Node};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How long a node may take for its part of an answer. A person waits for it; what is missing is said.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Bytes of the largest part: a list of some hundred thousand queues.
const ANSWER_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Leaders that are moved at one request, at most: each move makes its clients wait for a moment.
const MOVES_MAX: usize = 10_000;

/// A node, its agreement, and its connections to others.
pub(crate) struct View {
    pub(crate) node: Arc<Node>,
    pub(crate) consensus: Arc<RaftConsensus>,
    pub(crate) transport: Option<Arc<Transport>>,
    pub(crate) clock: Arc<Clock>,
}

pub(super) fn name_of(node: &Node, id: NodeId) -> Option<Arc<str>> {
    node.with_metadata(|all| all.node(id).map(|node| Arc::clone(&node.name)))
}

/// A refusal for people, who know nodes by their names.
pub(super) fn in_names(node: &Node, refusal: &Refusal) -> String {
    let name = |id: &NodeId| name_of(node, *id).unwrap_or_else(|| id.to_string().into());
    match refusal {
        Refusal::NoSuchQueue(_) => "the queue is not durable: it has one copy".to_owned(),
        Refusal::Outdated(_) => "the queue has changed meanwhile: look, and ask again".to_owned(),
        Refusal::NoCopy { node, .. } => format!("node '{}' has no copy of it", name(node)),
        Refusal::HasCopy { node, .. } => format!("node '{}' has a copy of it", name(node)),
        Refusal::LeadsQueue { node, .. } => format!(
            "node '{}' leads it: `leveret ctl transfer_queue_leader` moves the leader first",
            name(node)
        ),
        Refusal::CannotLead { node, .. } => {
            format!("node '{}' has no copy of it that is in sync and up", name(node))
        }
        Refusal::HasLeader(_) => "the queue has a copy in sync that leads, or will".to_owned(),
        Refusal::IsWitness(node) => {
            format!("node '{}' is a witness: it holds no messages", name(node))
        }
        Refusal::NodeIsUp(node) => {
            format!("node '{}' is up; stop it, or let it leave, before it is forgotten", name(node))
        }
        Refusal::OnlyCopies { node, n_queues } => format!(
            "node '{}' has the only copy of {n_queues} queues, which would be lost: let it run until other nodes have copies \
             in sync, or delete the queues first",
            name(node)
        ),
        other => other.to_string(),
    }
}

impl View {
    /// The command for a change that a person asks for.
    fn command(&self, change: CopiesChange) -> Result<ClusterCommand, NotChanged> {
        let find = |name: Arc<str>| {
            let found = self.node.with_metadata(|all| all.node_named(&name).map(|(id, _)| id));
            let unknown = || NotChanged::Refused(format!("there is no node '{name}'"));
            found.ok_or_else(unknown)
        };
        Ok(match change {
            CopiesChange::Sync(queue) => ClusterCommand::SetSync { queue, mode: SyncMode::Copy },
            CopiesChange::CancelSync(queue) => {
                ClusterCommand::SetSync { queue, mode: SyncMode::Natural }
            }
            CopiesChange::Add { queue, node } => {
                ClusterCommand::AddReplica { queue, node: find(node)? }
            }
            CopiesChange::Drop { queue, node } => {
                ClusterCommand::DropReplica { queue, node: find(node)? }
            }
            CopiesChange::Lead { queue, node } => {
                let epoch = self.node.with_metadata(|all| all.queue(queue).map(|one| one.epoch));
                let epoch = epoch.unwrap_or_default();
                ClusterCommand::Transfer { queue, to: find(node)?, epoch, stopped: false }
            }
            CopiesChange::Promote { queue, node } => {
                ClusterCommand::PromoteStale { queue, node: find(node)? }
            }
        })
    }

    async fn decide(&self, command: ClusterCommand) -> Result<(), NotChanged> {
        let (tell, told) = oneshot::channel();
        let done = Box::new(move |decided| {
            // Whoever asked may have gone.
            let _ = tell.send(decided);
        });
        self.consensus.decide(command, self.clock.now(), done);
        match told.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(NotDecided::Refused(refusal))) => {
                Err(NotChanged::Refused(in_names(&self.node, &refusal)))
            }
            Ok(Err(NotDecided::NotAgreed(error))) => Err(error.into()),
            Err(_) => Err(BrokerError::ShuttingDown.into()),
        }
    }

    async fn exchange(&self, node: &str, question: Question) -> Result<Told, String> {
        let known = self.node.with_metadata(|all| all.node_named(node).map(|(id, _)| id));
        let id = known.ok_or("it is no node of the cluster")?;
        let transport = self.transport.as_ref().ok_or("this node is alone")?;
        let stream = transport.open(id).await.map_err(|error| error.to_string())?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
        // It ends with the sender; what went wrong the request says.
        tokio::spawn(connection);
        let Question { method, path, headers, body } = question;
        let mut request =
            Request::builder().method(&*method).uri(path).header(header::HOST, "node");
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request.body(Body::from(body)).map_err(|error| error.to_string())?;
        let answer = sender.send_request(request).await.map_err(|error| error.to_string())?;
        let status = answer.status().as_u16();
        let body = to_bytes(Body::new(answer.into_body()), ANSWER_BYTES_MAX).await;
        Ok(Told { status, body: body.map_err(|error| error.to_string())?.into() })
    }
}

impl Cluster for View {
    fn members(&self) -> Vec<MemberView> {
        let Some(me) = self.node.membership() else { return Vec::new() };
        let standing = self.consensus.standing();
        let connected = self.transport.as_ref().map(|all| all.connected()).unwrap_or_default();
        let view = |(id, node): (NodeId, &NodeRecord)| MemberView {
            number: id.0,
            name: Arc::clone(&node.name),
            address: node.addresses.first().cloned().unwrap_or_else(|| "".into()),
            witness: node.role == NodeRole::Witness,
            state: state(node.state),
            here: id == me.node,
            connected: id == me.node || connected.contains(&id),
            votes: standing.voters.contains(&id),
            leads_agreement: standing.leader == Some(id),
            leads: node.n_leaders,
            copies: node.n_replicas,
        };
        self.node.with_metadata(|all| all.nodes().map(view).collect())
    }

    fn leader(&self, queue: QueueId) -> LeaderView {
        match self.node.leader_of(queue) {
            Leads::Here => LeaderView::Here,
            Leads::There(id) => {
                name_of(&self.node, id).map_or(LeaderView::Nobody, LeaderView::There)
            }
            Leads::Nobody => LeaderView::Nobody,
        }
    }

    fn copies(&self, queue: QueueId) -> Option<CopiesView> {
        self.node.with_metadata(|all| {
            let record = all.queue(queue)?;
            let name = |id: NodeId| all.node(id).map(|node| Arc::clone(&node.name));
            let copies = record.replicas.iter().filter_map(|copy| {
                let (in_sync, online) = (copy.is_in_sync(), all.is_live(copy.node));
                Some(CopyView { node: name(copy.node)?, in_sync, online })
            });
            Some(CopiesView {
                leader: record.leader.and_then(|leader| name(leader.node)),
                copies: copies.collect(),
                min_in_sync: record.min_in_sync,
                lost: record.is_lost(),
            })
        })
    }

    fn feature_level(&self) -> u8 {
        self.node.feature_level().0
    }

    fn trouble(&self) -> Option<String> {
        let me = self.node.membership()?;
        if self.consensus.standing().leader.is_none() {
            return Some("no majority of the cluster's nodes is connected".to_owned());
        }
        let state = self.node.with_metadata(|all| all.node(me.node).map(|own| own.state));
        match state {
            Some(NodeState::Up) if self.consensus.lease_until() <= self.clock.now() => {
                Some("whoever leads the cluster does not hear of this node".to_owned())
            }
            Some(NodeState::Up) if !self.node.has_met_others() => {
                Some("this node is about to connect with the others".to_owned())
            }
            Some(NodeState::Up) => None,
            Some(NodeState::Draining) => Some("this node is about to stop".to_owned()),
            Some(NodeState::Fenced | NodeState::Stopped) => {
                Some("the cluster has given this node up, which is about to come back".to_owned())
            }
            None => Some("this node is no longer in the cluster".to_owned()),
        }
    }

    fn change(&self, change: CopiesChange) -> BoxFuture<'_, Result<(), NotChanged>> {
        Box::pin(async move {
            let command = self.command(change)?;
            self.decide(command).await
        })
    }

    fn rebalance(&self) -> BoxFuture<'_, Result<u64, NotChanged>> {
        Box::pin(async {
            let moves = self.node.with_metadata(|all| all.rebalance(MOVES_MAX));
            let mut moved = 0;
            for command in moves {
                // One that has changed meanwhile is left as it is.
                match self.decide(command).await {
                    Ok(()) => moved += 1,
                    Err(NotChanged::Refused(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(moved)
        })
    }

    fn notices(&self) -> Vec<(&'static str, u64)> {
        let counts = self.node.notice_counts().into_iter();
        counts.map(|(event, count)| (event.name(), count)).collect()
    }

    fn ask<'a>(
        &'a self,
        node: &'a str,
        question: Question,
    ) -> BoxFuture<'a, Result<Told, Unanswered>> {
        Box::pin(async move {
            let told = tokio::time::timeout(ANSWER_WITHIN, self.exchange(node, question)).await;
            let told = told.unwrap_or_else(|_| Err("it takes too long".to_owned()));
            told.map_err(|reason| Unanswered(format!("node '{node}' has not answered: {reason}")))
        })
    }
}

/// How a node is, as management shows it.
pub(super) fn state(state: NodeState) -> MemberState {
    match state {
        NodeState::Fenced => MemberState::Down,
        NodeState::Up => MemberState::Up,
        NodeState::Draining => MemberState::Draining,
        NodeState::Stopped => MemberState::Stopped,
    }
}

/// Answers what other nodes ask.
pub(crate) struct Answers {
    pub(crate) router: Router,
    pub(crate) closing: watch::Receiver<bool>,
}

impl Streams for Answers {
    fn serve(&self, from: NodeId, stream: Stream) {
        let (router, closing) = (self.router.clone(), self.closing.clone());
        tokio::spawn(http::serve(stream, Client::Node(from.0), router, closing));
    }
}
