//! Handles Raft requests, heartbeats and join requests from peers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leveret_model::Timestamp;
use openraft::Raft;
use openraft::raft::AppendEntriesResponse;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::commit_delay;
use super::departure::raft_members;
use super::election;
use super::health;
use super::messages::{
    self, JoinRequest, JoinResponse, RaftRequest, RaftResponse, append_request, snapshot_request,
    vote_request,
};
use super::network::Network;
use super::probation::MAJORITY_FOLLOWS;
use super::proposals::Proposals;
use super::quorum::{confirm_leadership, reaches_majority};
use super::shared::Shared;
use super::types::{Config, RaftDataError, log_id, stored_vote, vote};
use crate::consensus::LogCommand;
use crate::consensus::encoding::{Batch, BatchId, StampedEntry};
use crate::ids::{Incarnation, NodeId};
use crate::legacy::raft::StoredChange;
use crate::liveness::{Controller, LEASE_MS};
use crate::metadata::{ClusterCommand, ClusterReply, FeatureLevel};
use crate::transport::{BoxFuture, CallHandler, Clock};
use crate::wire::{Frame, HandshakeRefusal, Hello, OpaqueBytes, VERSION_MAX};

/// This node's [`CallHandler`].
#[derive(Clone)]
pub(super) struct RequestHandler {
    pub(super) raft: Raft<Config>,
    pub(super) network: Network,
    pub(super) shared: Arc<Shared>,
    pub(super) proposals: Arc<Proposals>,
    pub(super) controller: Arc<Mutex<Controller>>,
    pub(super) me: u64,
    pub(super) clock: Clock,
    /// Notified when a node has joined or registered, so that it becomes a learner or voter
    /// promptly.
    pub(super) arrived: Arc<Notify>,
}

impl CallHandler for RequestHandler {
    fn refuses(&self, theirs: &Hello) -> Option<HandshakeRefusal> {
        let name = theirs.name.clone();
        let node = theirs.node;
        let has = theirs.log;
        let forgotten = self.shared.with_metadata(|metadata| metadata.is_forgotten(node));
        if forgotten == Some(true) && !raft_members(&self.raft).contains(&node) {
            return Some(HandshakeRefusal::Unknown { name, node });
        }
        if let Some(level) = self.level_beyond(theirs.newest) {
            let Hello { oldest, newest, .. } = *theirs;
            return Some(HandshakeRefusal::Version {
                name,
                oldest,
                newest,
                ours: level.protocol_version(),
            });
        }
        let mut had = self.shared.watermarks.get(node.0);
        if theirs.incarnation == Incarnation::default() {
            had = had.max(self.shared.watermarks.acknowledged(node.0));
        }
        (has < had).then_some(HandshakeRefusal::SetBack { name, node, has, had })
    }

    fn call(&self, from: NodeId, frame: Frame) -> BoxFuture<Option<Frame>> {
        self.call_in_version(from, VERSION_MAX, frame)
    }

    fn call_in_version(
        &self,
        from: NodeId,
        version: u16,
        frame: Frame,
    ) -> BoxFuture<Option<Frame>> {
        let this = self.clone();
        Box::pin(async move { this.handle_frame(from, version, frame).await })
    }
}

impl RequestHandler {
    /// Returns whether this node believes that it is the Raft leader and is not transferring
    /// leadership.
    pub(super) fn is_leader(&self) -> bool {
        !self.proposals.is_transferring()
            && self.raft.metrics().borrow().current_leader == Some(self.me)
    }

    /// Returns the log index that a node must apply before it renews its lease, if a majority still
    /// follows this node.
    pub(super) async fn confirm_leadership(&self) -> Option<u64> {
        self.shared.succession.note_support();
        confirm_leadership(&self.raft, |to, request| self.network.clone().append(to, request)).await
    }

    /// Returns the cluster feature level if it needs a newer protocol than `version`.
    fn level_beyond(&self, version: u16) -> Option<FeatureLevel> {
        self.shared.feature_level().filter(|level| level.protocol_version() > version)
    }

    async fn handle_frame(&self, from: NodeId, version: u16, frame: Frame) -> Option<Frame> {
        if matches!(frame, Frame::LevelQuery) {
            return Some(Frame::LevelReport(self.shared.level.report()));
        }
        if let Frame::Heartbeat { number, incarnation, durable } = frame {
            return messages::frame(&self.heartbeat(from, number, incarnation, durable).await).ok();
        }
        let request = messages::read(&frame).ok().flatten()?;
        // It may hold a whole snapshot.
        drop(frame);
        let is_non_member = from == NodeId::default();
        let reply = match request {
            RaftRequest::Join(join) => self.join(join, version).await,
            _ if is_non_member => {
                RaftResponse::Refused("the caller is not a cluster member".into())
            }
            request => self
                .handle_request(from, request, version)
                .await
                .unwrap_or_else(|error| RaftResponse::Refused(error.to_string())),
        };
        messages::frame(&reply).ok()
    }

    async fn heartbeat(
        &self,
        from: NodeId,
        number: u64,
        incarnation: Incarnation,
        durable: u64,
    ) -> RaftResponse {
        if !self.is_leader() {
            return RaftResponse::NotLeader;
        }
        self.controller.lock().heartbeat(from, incarnation, durable, (self.clock)());
        if !self.controller.lock().grants_lease(from) {
            return RaftResponse::Refused("the node is being taken out of service".into());
        }
        // Rule R14 (no delivery without a lease): grant the lease only after confirming, with a
        // majority, that this node is still the leader.
        match self.confirm_leadership().await {
            None => RaftResponse::NotLeader,
            commit_index => RaftResponse::HeartbeatAck { number, commit_index },
        }
    }

    async fn handle_request(
        &self,
        from: NodeId,
        request: RaftRequest,
        version: u16,
    ) -> Result<RaftResponse, RaftDataError> {
        let refused = |error: &dyn std::fmt::Display| RaftResponse::Refused(error.to_string());
        if let RaftRequest::Append { stored_vote, .. } | RaftRequest::Snapshot { stored_vote, .. } =
            &request
            && !self.shared.probation.admits_leader(*stored_vote).await
        {
            return Ok(refused(&"the node is still comparing its log with those of its peers"));
        }
        if let RaftRequest::Append { stored_vote, .. } = &request
            && let Some(higher) = self.shared.probation.vote_against(*stored_vote)
        {
            return Ok(AppendEntriesResponse::HigherVote(higher).into());
        }
        Ok(match request {
            RaftRequest::Append { stored_vote, prev, entries, commit } => {
                if let Some(commit) = commit {
                    self.shared.leader_commit.fetch_max(commit.index, Ordering::Relaxed);
                    self.shared.probation.note_committed(commit);
                }
                let request = append_request(stored_vote, prev, &entries, commit);
                let request = request.inspect_err(|error| self.shared.fail(error))?;
                let response = self.raft.append_entries(request).await;
                if response
                    .as_ref()
                    .is_ok_and(|it| !matches!(it, AppendEntriesResponse::HigherVote(_)))
                {
                    self.shared.succession.note_append(from, (self.clock)());
                }
                match response {
                    Ok(response) => response.into(),
                    Err(error) => refused(&error),
                }
            }
            RaftRequest::Vote { .. } if health::refuses_votes(self) => {
                RaftResponse::Refused(MAJORITY_FOLLOWS.into())
            }
            RaftRequest::PreVote { last }
                if election::would_elect(self, last.map(log_id)).await =>
            {
                RaftResponse::Done
            }
            RaftRequest::PreVote { .. } => refused(&"this node would not vote for the caller"),
            RaftRequest::Health { incarnation, report } => {
                health::receive_report(self, from, incarnation, report)
            }
            RaftRequest::LongHeartbeat { number, incarnation, durable } => {
                let now = (self.clock)();
                self.shared.succession.note_long_request(from, now);
                self.controller.lock().note_long_lease(from, now);
                self.heartbeat(from, number, incarnation, durable).await
            }
            RaftRequest::Vote { stored_vote, last } => {
                let request = self.shared.probation.screen(vote_request(stored_vote, last));
                match self.raft.vote(request).await {
                    // Checked after the vote, which has ended this node's support for its leader.
                    Ok(it) if it.vote_granted && self.shared.succession.withholds_vote(from) => {
                        refused(&"the leases of the last leader are too recent")
                    }
                    Ok(response) => response.into(),
                    Err(error) => refused(&error),
                }
            }
            RaftRequest::Snapshot { stored_vote: leader_vote, header, data } => {
                let snapshot = snapshot_request(&header, &data);
                drop(data);
                let snapshot = snapshot.inspect_err(|error| self.shared.fail(error))?;
                match self.raft.install_full_snapshot(vote(leader_vote), snapshot).await {
                    Ok(response) => RaftResponse::Installed(stored_vote(&response.vote)),
                    Err(error) => refused(&error),
                }
            }
            RaftRequest::Propose(batch) => self.propose(&batch, version).await?,
            RaftRequest::TimeoutNow if self.is_leader() => RaftResponse::Done,
            // Bypass the proposal loop, which may be waiting for a leader.
            RaftRequest::TimeoutNow => {
                self.shared.succession.note_transfer((self.clock)());
                match self.raft.trigger().elect().await {
                    Ok(()) => RaftResponse::Done,
                    Err(error) => refused(&error),
                }
            }
            RaftRequest::TransferLeader(to) => {
                self.proposals.transfer_leader(NodeId(to));
                RaftResponse::Done
            }
            RaftRequest::Join(join) => self.join(join, version).await,
            RaftRequest::CommitDelay => {
                RaftResponse::CommitDelay(commit_delay::measure(self).await)
            }
            RaftRequest::AwaitApplied(upto) if self.has_applied(Some(upto)).await => {
                RaftResponse::Done
            }
            RaftRequest::AwaitApplied(_) => {
                RaftResponse::Refused("the entry is not applied on this node yet".into())
            }
        })
    }

    /// Waits, for at most one lease period, until the log is applied up to `upto`. Returns whether
    /// it is.
    pub(super) async fn has_applied(&self, upto: Option<u64>) -> bool {
        let wait = self.raft.wait(Some(Duration::from_millis(LEASE_MS)));
        wait.applied_index_at_least(upto, "committed entries are applied").await.is_ok()
    }

    async fn propose(
        &self,
        bytes: &OpaqueBytes,
        version: u16,
    ) -> Result<RaftResponse, RaftDataError> {
        if !self.is_leader() || !reaches_majority(&self.raft, &self.network) {
            return Ok(RaftResponse::NotLeader);
        }
        let batch = Batch::decode(bytes)?;
        let _admitted = self.shared.level.admit(&batch).await;
        // The connection may predate the current feature level.
        if let Some(level) = self.level_beyond(version) {
            return Ok(level_refusal(level));
        }
        if let Some(note) = self.data_loss_batch(&batch) {
            // The outcome shows in the node's metadata.
            let _ = self.raft.client_write(note?).await;
        }
        let adds_node = batch.adds_or_registers_node();
        Ok(match self.raft.client_write(batch).await {
            Ok(_) => {
                if adds_node {
                    self.arrived.notify_one();
                }
                RaftResponse::Committed
            }
            // Not `NotLeader`: a deposed leader may have passed the entry on to a later one.
            Err(error) => RaftResponse::Refused(error.to_string()),
        })
    }

    /// Rule R3 (a node that lost data leaves every ISR): if a node registers with fewer group
    /// commits than its last heartbeat reported, returns a batch that records the reported number.
    /// It is committed before the registration, so that every node detects the loss.
    fn data_loss_batch(&self, batch: &Batch) -> Option<Result<Batch, RaftDataError>> {
        let notes: Vec<_> = batch
            .changes()
            .iter()
            .filter_map(|stamped| {
                let StoredChange::Cluster(ClusterCommand::Register {
                    node, durable: found, ..
                }) = stamped.change
                else {
                    return None;
                };
                let durable = self.controller.lock().last_durable(node)?;
                let incarnation = self
                    .shared
                    .with_metadata(|metadata| metadata.node(node).map(|node| node.incarnation))??;
                let note = ClusterCommand::NoteDurable { node, incarnation, durable };
                let change = StoredChange::Cluster(note);
                (found < durable).then_some(StampedEntry { at: stamped.at, change })
            })
            .collect();
        if notes.is_empty() {
            return None;
        }
        let mut notes = notes.into_iter();
        let batch = Batch::collect(BatchId::default(), &mut notes, usize::MAX, usize::MAX);
        Some(batch.map_err(RaftDataError::from))
    }

    async fn join(&self, join: JoinRequest, version: u16) -> RaftResponse {
        if let Some(level) = self.level_beyond(version) {
            return level_refusal(level);
        }
        let JoinRequest { name, address, role } = join;
        // The request may be a retry whose response was lost.
        let existing = self.shared.with_metadata(|metadata| {
            let (id, node) = metadata.node_named(&name)?;
            let same = node.addresses == [Arc::clone(&address)] && node.role == role;
            (same && node.store.is_none()).then_some(id)
        });
        let node = match existing.flatten() {
            Some(node) => node,
            None => {
                let addresses = vec![address];
                let add = ClusterCommand::AddNode { name, addresses, role };
                match self.decide(add).await {
                    Ok(ClusterReply::Added(node)) => {
                        self.arrived.notify_one();
                        node
                    }
                    Ok(other) => return RaftResponse::Refused(format!("{other:?}")),
                    Err(error) => return RaftResponse::Refused(error),
                }
            }
        };
        // The level cannot rise once the node is a member, but it may have risen just before.
        if let Some(level) = self.level_beyond(version) {
            if let Err(error) = self.decide(ClusterCommand::Forget { node }).await {
                tracing::warn!(%node, %error, "a refused node is still a member; remove it with `leveret cluster forget`");
            }
            return level_refusal(level);
        }
        let others = self.shared.with_metadata(|metadata| {
            let others = metadata.nodes().filter(|(id, _)| *id != node);
            let address = |(id, node): (_, &crate::metadata::NodeInfo)| {
                Some((id, Arc::clone(node.addresses.first()?)))
            };
            others.filter_map(address).collect()
        });
        RaftResponse::Joined(JoinResponse { node, others: others.unwrap_or_default() })
    }

    async fn decide(&self, command: ClusterCommand) -> Result<ClusterReply, String> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            // The requester may be gone.
            let _ = sender.send(result);
        });
        let now: Timestamp = (self.clock)();
        self.proposals.decide(LogCommand::Cluster(command), now, done);
        match receiver.await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("the node is shutting down".into()),
        }
    }
}

/// Returns the refusal for a node whose release does not support the cluster's feature level.
fn level_refusal(level: FeatureLevel) -> RaftResponse {
    RaftResponse::Refused(format!(
        "the cluster is at feature level {level}, which this node's release of leveret does not support; upgrade this node first"
    ))
}
