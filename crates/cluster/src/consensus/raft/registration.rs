//! A node becomes a part of its cluster when it starts, and asks to become one.

use std::sync::Arc;

use super::*;
use crate::liveness::{Controller, Lease};
use crate::transport::{HandshakeError, Identity, call_as_non_member};
use crate::wire::ClusterId;
use openraft::ChangeMembers;

use super::level::LevelRaiser;
use super::messages::{RaftRequest, RaftResponse};

/// Why a node did not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// It has not come to that.
    #[error(transparent)]
    Greet(#[from] HandshakeError),
    /// The cluster does not want it.
    #[error("the cluster refuses: {0}")]
    Refused(String),
}

/// Asks a node at an address to let this one join its cluster: what this node is told, and the cluster.
///
/// # Errors
/// [`JoinError`].
pub async fn join(
    identity: &Identity,
    address: &str,
    join: JoinRequest,
) -> Result<(JoinResponse, ClusterId), JoinError> {
    let odd = || JoinError::Refused("it has answered something else".into());
    let request = messages::frame(&RaftRequest::Join(join)).map_err(|_| odd())?;
    let (frame, cluster) = call_as_non_member(identity, address, request).await?;
    match messages::read(&frame).ok().flatten() {
        Some(RaftResponse::Joined(joined)) => Ok((joined, cluster)),
        Some(RaftResponse::Refused(reason)) => Err(JoinError::Refused(reason)),
        _ => Err(odd()),
    }
}

impl RaftThread {
    /// Registers with the cluster, for as long as it takes: afterwards everything that was agreed on before is applied here
    /// (rule R1). From then on this node says that it is alive.
    pub(super) async fn register(
        &self,
        leader: &LeaderClient,
        member: &MemberConfig,
        sole_voter: bool,
        now: Timestamp,
    ) -> Result<Incarnation, OpenError> {
        let transport = &member.transport;
        let handler = RequestHandler {
            raft: leader.raft.clone(),
            shared: Arc::clone(&self.shared),
            proposals: Arc::clone(&self.proposals),
            controller: Arc::new(Mutex::new(Controller::new())),
            me: self.me,
            clock: Arc::clone(&transport.identity().clock),
            arrived: Arc::default(),
        };
        transport.set_call_handler(Arc::new(handler.clone()));
        for (node, address) in &member.others {
            transport.add_peer(*node, address);
        }
        if sole_voter {
            self.add_founder(leader, member, now).await?;
        }
        let (node, store) = (NodeId(self.me), member.store);
        let durable = (member.durable)();
        let register = ClusterCommand::Register { node, store, durable };
        let ClusterReply::Registered(incarnation) =
            self.commit_command(leader, register, now).await?
        else {
            return Err(storage_error("registering was answered with something else"));
        };
        let mut raiser = LevelRaiser::new(handler.clone(), Arc::clone(transport), incarnation);
        if sole_voter {
            // A new cluster has its feature level before its first client and before its second node.
            raiser.check().await;
        }
        tokio::spawn(raiser.run());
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

    /// The node that founds a cluster is its first, and is reached where it says. Its log is read by now.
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
        let (addresses, role) = (vec![Arc::clone(&member.address)], member.role);
        self.commit_command(leader, ClusterCommand::AddNode { name, addresses, role }, now).await?;
        let node = BasicNode { addr: member.address.to_string() };
        let change = ChangeMembers::SetNodes(BTreeMap::from([(self.me, node)]));
        leader.raft.change_membership(change, true).await.map_err(storage_error)?;
        Ok(())
    }

    async fn commit_command(
        &self,
        leader: &LeaderClient,
        command: ClusterCommand,
        now: Timestamp,
    ) -> Result<ClusterReply, OpenError> {
        let changes = vec![MetadataEntry::Cluster(command)];
        let results = proposals::commit_now(leader, &self.shared, changes, now).await;
        let answer = results.map_err(OpenError::Kept)?.pop();
        match answer.map(ApplyResult::into_cluster) {
            Some(Ok(reply)) => Ok(reply),
            Some(Err(error)) => Err(OpenError::Cluster(error.to_string())),
            None => Err(storage_error("a change was not answered")),
        }
    }
}
