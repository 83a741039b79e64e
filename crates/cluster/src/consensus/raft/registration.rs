//! Joining a cluster, which a node does once, and registering, which it does at every start.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::legacy::repaired_store::{self, Preparation};
use crate::liveness::{Controller, Lease};
use crate::transport::{HandshakeError, Identity, call_as_non_member};
use crate::wire::{ClusterId, HandshakeRefusal};
use openraft::ChangeMembers;

use super::catch_up::catch_up;
use super::leader::WriteError;
use super::level::LevelRaiser;
use super::lookout::{Lookout, Scope};
use super::messages::{RaftRequest, RaftResponse};

/// The pause between attempts to discard the replicas of a repaired store.
const DISCARD_RETRY_DELAY: Duration = Duration::from_secs(2);

/// How often a starting node checks whether it has been forgotten.
const FORGOTTEN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why [`join`] failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The connection or the handshake failed.
    #[error(transparent)]
    Greet(#[from] HandshakeError),
    /// The cluster rejected the request.
    #[error("the cluster refused the join request: {0}")]
    Refused(String),
}

/// Asks the member at `address` to add this node to its cluster. Returns the response and the
/// cluster id.
///
/// # Errors
/// [`JoinError`].
pub async fn join(
    identity: &Identity,
    address: &str,
    join: JoinRequest,
) -> Result<(JoinResponse, ClusterId), JoinError> {
    let unexpected = || JoinError::Refused("unexpected response".into());
    let request = messages::frame(&RaftRequest::Join(join)).map_err(|_| unexpected())?;
    let (frame, cluster) = call_as_non_member(identity, address, request).await?;
    match messages::read(&frame).ok().flatten() {
        Some(RaftResponse::Joined(joined)) => Ok((joined, cluster)),
        Some(RaftResponse::Refused(reason)) => Err(JoinError::Refused(reason)),
        _ => Err(unexpected()),
    }
}

impl RaftThread {
    /// Starts to dial and accept peers, with this node on probation, unless it has a twin.
    pub(super) async fn connect(
        &self,
        leader: &LeaderClient,
        member: &MemberConfig,
        sole_voter: bool,
    ) -> Result<RequestHandler, OpenError> {
        let transport = &member.transport;
        let handler = RequestHandler {
            raft: leader.raft.clone(),
            network: leader.network.clone(),
            shared: Arc::clone(&self.shared),
            proposals: Arc::clone(&self.proposals),
            controller: Arc::new(Mutex::new(Controller::new())),
            me: self.me,
            clock: Arc::clone(&transport.identity().clock),
            arrived: Arc::default(),
        };
        for (node, address) in &member.others {
            transport.add_peer(*node, address);
        }
        let lookout = Lookout::new(leader, transport);
        lookout.look(Incarnation::default(), Scope::All).await.map_err(OpenError::Cluster)?;
        self.shared.probation.begin(transport);
        transport.set_call_handler(Arc::new(handler.clone()));
        tokio::spawn(election::run(handler.clone()));
        if sole_voter {
            probation::check_sole_voter(leader).await.map_err(OpenError::Cluster)?;
        }
        Ok(handler)
    }

    /// Registers this process, without a timeout, and starts its heartbeats. Rule R1 (register
    /// before acting): on return, every earlier committed entry is applied locally.
    ///
    /// A forgotten node fails only once the other members can do without its vote.
    pub(super) async fn register(
        &self,
        leader: &LeaderClient,
        member: &MemberConfig,
        handler: RequestHandler,
        sole_voter: bool,
    ) -> Result<Incarnation, OpenError> {
        let me = NodeId(self.me);
        let is_forgotten = || self.shared.with_metadata(|it| it.is_forgotten(me)) == Some(true);
        let refused = async {
            match self.register_member(leader, member, handler, sole_voter).await {
                Err(_) if is_forgotten() => std::future::pending().await,
                outcome => outcome,
            }
        };
        let released = async {
            while !is_forgotten() {
                tokio::time::sleep(FORGOTTEN_POLL_INTERVAL).await;
            }
            tracing::warn!(
                "this node was forgotten; it votes until the other nodes have removed it"
            );
            departure::released_at_start(leader, &self.shared, &member.transport).await;
        };
        tokio::select! {
            outcome = refused => outcome,
            reason = self.shared.failure() => Err(OpenError::Kept(reason)),
            () = released => {
                let name = Arc::clone(&member.transport.identity().name);
                Err(OpenError::Cluster(HandshakeRefusal::Unknown { name, node: me }.to_string()))
            }
        }
    }

    async fn register_member(
        &self,
        leader: &LeaderClient,
        member: &MemberConfig,
        handler: RequestHandler,
        sole_voter: bool,
    ) -> Result<Incarnation, OpenError> {
        let transport = &member.transport;
        let lookout = Lookout::new(leader, transport);
        if sole_voter {
            lookout.settle_time(&self.shared).await.map_err(OpenError::Cluster)?;
        } else {
            tokio::select! {
                done = self.catch_up_with_cluster(leader, &lookout) => done?,
                reason = self.shared.probation.run(leader) => return Err(OpenError::Cluster(reason)),
            }
        }
        let is_rolled_back = self.shared.probation.end(transport);
        let now = (handler.clock)();
        self.shared.skip_used_starts();
        if sole_voter {
            self.add_founder(leader, member, now).await?;
        }
        let node = NodeId(self.me);
        let store = member.store;
        let durable = (member.durable)();
        self.discard_repaired_replicas(leader, (store, durable), now).await?;
        if is_rolled_back {
            self.record_loss(leader, durable, now).await?;
        }
        let register = ClusterCommand::Register { node, store, durable };
        let ClusterReply::Registered(incarnation) =
            self.commit_command(leader, register, now).await?
        else {
            return Err(storage_error("unexpected reply to the registration"));
        };
        self.record_identity(leader, member, now).await?;
        let mut raiser = LevelRaiser::new(handler.clone(), Arc::clone(transport), incarnation);
        if sole_voter {
            // A new cluster has its feature level before its first client and before its second
            // node.
            raiser.check().await;
        }
        tokio::spawn(raiser.run());
        tokio::spawn(lookout.run(incarnation, Arc::clone(&self.shared), Arc::clone(&self.lease)));
        let alive = HeartbeatTask {
            handler,
            network: leader.network.clone(),
            incarnation,
            durable: Arc::clone(&member.durable),
            lease: Arc::new(Mutex::new(Lease::default())),
            until: Arc::clone(&self.lease),
            changing: Arc::default(),
        };
        tokio::spawn(alive.run());
        Ok(incarnation)
    }

    /// Waits until this node has the leader's log and the cluster time.
    async fn catch_up_with_cluster(
        &self,
        leader: &LeaderClient,
        lookout: &Lookout,
    ) -> Result<(), OpenError> {
        tokio::select! {
            done = catch_up(&leader.raft, &self.shared) => done.map_err(OpenError::Kept)?,
            Err(reason) = lookout.watch_start() => return Err(OpenError::Cluster(reason)),
        }
        lookout.settle_time(&self.shared).await.map_err(OpenError::Cluster)
    }

    /// Below feature level 2, has the cluster discard the replicas of a repaired store.
    async fn discard_repaired_replicas(
        &self,
        leader: &LeaderClient,
        store: (DataDirId, u64),
        now: Timestamp,
    ) -> Result<(), OpenError> {
        loop {
            let me = NodeId(self.me);
            let step = self.shared.with_metadata(|it| repaired_store::prepare(it, me, store));
            match step.ok_or_else(|| storage_error("the Raft state is not available"))? {
                Preparation::Discard(commands) if commands.is_empty() => return Ok(()),
                Preparation::Discard(commands) => {
                    let changes = commands.into_iter().map(StoredChange::Cluster).collect();
                    let is_done = |it: &ApplyResult| matches!(it, ApplyResult::Cluster(Ok(_)));
                    match proposals::commit_now(leader, &self.shared, changes, now).await {
                        Ok(results) if results.iter().all(is_done) => return Ok(()),
                        Ok(_) | Err(WriteError::Unknown) => {}
                        Err(error) => return Err(storage_error(error)),
                    }
                }
                Preparation::Await(node) => tracing::warn!(
                    %node,
                    "this node's message store was repaired; waiting for the node that has \
                     complete replicas of its queues"
                ),
            }
            tokio::time::sleep(DISCARD_RETRY_DELAY).await;
        }
    }

    /// Adds the founding node, with its advertised address, to a cluster that has no nodes. The log
    /// must have been replayed.
    async fn add_founder(
        &self,
        leader: &LeaderClient,
        member: &MemberConfig,
        now: Timestamp,
    ) -> Result<(), OpenError> {
        let empty = self.shared.with_metadata(|metadata| metadata.nodes().next().is_none());
        if empty != Some(true) {
            return Ok(());
        }
        let name = Arc::clone(&member.transport.identity().name);
        let addresses = vec![Arc::clone(&member.address)];
        let role = member.role;
        self.commit_command(leader, ClusterCommand::AddNode { name, addresses, role }, now).await?;
        let node = BasicNode { addr: member.address.to_string() };
        let change = ChangeMembers::SetNodes(BTreeMap::from([(self.me, node)]));
        leader.raft.change_membership(change, true).await.map_err(storage_error)?;
        Ok(())
    }

    /// Rule R3 (a node that lost data leaves every ISR): records that the previous process had more
    /// than `durable` group commits, so that the registration counts as a loss.
    async fn record_loss(
        &self,
        leader: &LeaderClient,
        durable: u64,
        now: Timestamp,
    ) -> Result<(), OpenError> {
        let node = NodeId(self.me);
        let previous = self.shared.with_metadata(|it| it.node(node).map(|own| own.incarnation));
        let incarnation = previous.flatten().unwrap_or_default();
        let note = ClusterCommand::NoteDurable { node, incarnation, durable: durable + 1 };
        self.commit_command(leader, note, now).await.map(drop)
    }

    /// Records this node's name and address if they have changed since its last start. At feature
    /// level 0 they stay, and peers know the address only from introductions.
    async fn record_identity(
        &self,
        leader: &LeaderClient,
        member: &MemberConfig,
        now: Timestamp,
    ) -> Result<(), OpenError> {
        let node = NodeId(self.me);
        let address = Arc::clone(&member.address);
        let name = Arc::clone(&member.transport.identity().name);
        let must_record = self.shared.with_metadata(|metadata| {
            let own = metadata.node(node);
            metadata.feature_level() >= FeatureLevel::V1
                && own.is_some_and(|own| own.name != name || !own.addresses.contains(&address))
        });
        if must_record == Some(true) {
            tracing::info!(%name, %address, "recording this node's new name or address");
            let command = ClusterCommand::SetIdentity { node, name, address };
            self.commit_command(leader, command, now).await?;
        }
        Ok(())
    }

    async fn commit_command(
        &self,
        leader: &LeaderClient,
        command: ClusterCommand,
        now: Timestamp,
    ) -> Result<ClusterReply, OpenError> {
        let result = loop {
            let changes = vec![StoredChange::Cluster(command.clone())];
            match proposals::commit_now(leader, &self.shared, changes, now).await {
                // The command reached this node inside a snapshot, which has no results.
                Err(WriteError::Unknown) => {}
                results => break results.map_err(storage_error)?.pop(),
            }
        };
        match result.map(ApplyResult::into_cluster) {
            Some(Ok(reply)) => Ok(reply),
            Some(Err(error)) => Err(OpenError::Cluster(error.to_string())),
            None => Err(storage_error("a committed change returned no result")),
        }
    }
}
