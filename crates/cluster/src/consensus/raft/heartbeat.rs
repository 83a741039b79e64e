//! Who is alive: this node says so twice a second, and whoever leads the agreement acts on what it hears and does not
//! hear. It also makes those vote that should.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leveret_engine::Timestamp;
use openraft::{BasicNode, ChangeMembers};
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use super::handler::RequestHandler;
use super::messages::{self, RaftResponse};
use super::network::Network;
use crate::consensus::encoding::{Batch, StampedEntry};
use crate::consensus::state::MetadataEntry;
use crate::ids::{Incarnation, NodeId};
use crate::liveness::{Controller, HEARTBEAT_MS, LEASE_MS, Lease};
use crate::metadata::{ClusterCommand, NodeInfo};
use crate::wire::Frame;

/// Nodes that vote, at most: each vote costs the ones who wait for it.
const VOTERS_MAX: usize = 5;

/// How often it is noted how far nodes have the log, in milliseconds. One whose data directory is set back by less may not be
/// known when another node leads by then.
const WATERMARK_INTERVAL_MS: u64 = 10_000;

/// Entries that a node may lack and still be made to vote.
const LEARNER_LAG_MAX: u64 = 256;

/// How often it is looked at who is to vote while that changes, and how many times in a row.
const VOTER_POLL_INTERVAL: Duration = Duration::from_millis(20);
const VOTER_POLLS_MAX: u32 = 50;

/// Whether everybody votes who is to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterChange {
    InProgress,
    Complete,
}

/// This node among the living.
pub(super) struct HeartbeatTask {
    pub(super) handler: RequestHandler,
    pub(super) network: Network,
    pub(super) incarnation: Incarnation,
    /// The last group commit on disk.
    pub(super) durable: Arc<dyn Fn() -> u64 + Send + Sync>,
    pub(super) lease: Arc<Mutex<Lease>>,
    /// The end of the lease, in ms, for those who have no time for a lock.
    pub(super) until: Arc<AtomicU64>,
    pub(super) changing: Arc<AtomicBool>,
}

impl HeartbeatTask {
    /// Runs until it is dropped.
    pub(super) async fn run(self) {
        let this = Arc::new(self);
        let mut interval = tokio::time::interval(Duration::from_millis(HEARTBEAT_MS));
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut led, mut noted_at) = (false, (this.handler.clock)());
        loop {
            tokio::select! {
                _ = interval.tick() => {}
                () = this.handler.arrived.notified() => {
                    if this.handler.is_leader() {
                        this.reconcile_voters();
                    }
                    continue;
                }
            }
            this.sync_peers();
            tokio::spawn(Arc::clone(&this).send_heartbeat());
            let leads = this.handler.is_leader();
            if leads {
                this.run_controller(!led);
            }
            let now = (this.handler.clock)();
            if leads && now.since(noted_at) >= WATERMARK_INTERVAL_MS {
                noted_at = now;
                this.record_watermarks(now);
            }
            led = leads;
        }
    }

    /// Notes in the log how far each node has it, unless nothing has changed since the last time.
    fn record_watermarks(self: &Arc<Self>, now: Timestamp) {
        let (applied, mut logs) = {
            let metrics = self.handler.raft.metrics();
            let metrics = metrics.borrow();
            let index = |log: Option<openraft::LogId<u64>>| log.map_or(0, |log| log.index);
            let others = metrics.replication.iter().flatten();
            let logs: BTreeMap<u64, u64> = others.map(|(id, log)| (*id, index(*log))).collect();
            (index(metrics.last_applied), logs)
        };
        logs.insert(self.handler.me, applied);
        let shared = &self.handler.shared;
        let notes = logs.into_iter().filter_map(|(node, has)| {
            // What was not agreed on yet may still be taken back.
            let (last, noted) = (has.min(applied), shared.watermarks.get(node));
            let news = noted < last && noted < shared.changed_upto();
            news.then_some(ClusterCommand::NoteLog { node: NodeId(node), last })
        });
        self.write_as_leader(notes.collect(), now);
    }

    /// Every node calls every other one, whoever leads: copies of queues are anywhere. Those that were forgotten are not called
    /// any more; another node may be where they were.
    fn sync_peers(&self) {
        let Some(transport) = &self.network.0 else { return };
        let nodes = self.handler.shared.with_metadata(|metadata| {
            transport.remove_peers(|node| metadata.is_forgotten(node));
            let address =
                |(id, node): (NodeId, &NodeInfo)| Some((id, Arc::clone(node.addresses.first()?)));
            metadata.nodes().filter_map(address).collect::<Vec<_>>()
        });
        for (node, address) in nodes.unwrap_or_default() {
            transport.add_peer(node, &address);
        }
    }

    /// Says that this node is alive, and notes the lease when that was heard and this node knows what was agreed on by then.
    async fn send_heartbeat(self: Arc<Self>) {
        let now = (self.handler.clock)();
        let number = self.lease.lock().heartbeat_sent(now);
        let leader = self.handler.raft.metrics().borrow().current_leader;
        let Some(leader) = leader else { return };
        let heard = if leader == self.handler.me {
            if !self.handler.is_leader() {
                return;
            }
            let durable = (self.durable)();
            let me = NodeId(leader);
            self.handler.controller.lock().heartbeat(me, self.incarnation, durable, now);
            let confirmed = self.handler.raft.ensure_linearizable();
            let within = Duration::from_millis(LEASE_MS);
            matches!(tokio::time::timeout(within, confirmed).await, Ok(Ok(_)))
        } else {
            let (incarnation, durable) = (self.incarnation, (self.durable)());
            let beat = Frame::Heartbeat { number, incarnation, durable };
            let Some(transport) = &self.network.0 else { return };
            let within = Duration::from_millis(LEASE_MS);
            let answer = transport.call(NodeId(leader), beat, within).await;
            match answer.ok().and_then(|frame| messages::read(&frame).ok()).flatten() {
                Some(RaftResponse::HeartbeatAck { number: heard, agreed }) if heard == number => {
                    self.handler.has_applied(agreed).await
                }
                _ => false,
            }
        };
        if heard {
            let mut lease = self.lease.lock();
            lease.heartbeat_acked(number);
            self.until.store(lease.until().0, Ordering::Release);
        }
    }

    /// Acts on who is heard of and who is not. A leader that hears of nobody may not lead any more, and is the last to know.
    fn run_controller(self: &Arc<Self>, anew: bool) {
        let now: Timestamp = (self.handler.clock)();
        let current = self.lease.lock().is_valid(now);
        let handler = &self.handler;
        let commands = {
            let mut controller = handler.controller.lock();
            if anew {
                *controller = Controller::new();
                controller.heartbeat(NodeId(handler.me), self.incarnation, (self.durable)(), now);
            }
            let network = &self.network.0;
            controller.set_node_timeout(handler.shared.node_timeout_ms.load(Ordering::Relaxed));
            let is_gone = |node| network.as_ref().is_some_and(|transport| transport.is_gone(node));
            handler.shared.with_metadata(|metadata| controller.tick(metadata, is_gone, now))
        };
        let commands = commands.filter(|_| current).unwrap_or_default();
        for command in &commands {
            match command {
                ClusterCommand::Fence { node, .. } => {
                    warn!(%node, "a node of the cluster is not heard of; others take over what it leads");
                }
                ClusterCommand::Unfence { node, .. } => {
                    info!(%node, "a node of the cluster is heard of again");
                }
                _ => {}
            }
        }
        self.write_as_leader(commands, now);
        self.reconcile_voters();
    }

    /// Goes on until everybody votes who is to, unless that is being done.
    fn reconcile_voters(self: &Arc<Self>) {
        if self.changing.swap(true, Ordering::AcqRel) {
            return;
        }
        let this = Arc::clone(self);
        tokio::spawn(async move {
            for _ in 0..VOTER_POLLS_MAX {
                match this.step_membership().await {
                    Ok(VoterChange::InProgress) => tokio::time::sleep(VOTER_POLL_INTERVAL).await,
                    Ok(VoterChange::Complete) => break,
                    Err(error) => {
                        debug!(error, "who votes is not changed yet");
                        break;
                    }
                }
            }
            this.changing.store(false, Ordering::Release);
        });
    }

    /// Has something agreed on that is true now, and may not be later: it is written by this node as the leader that it is, and
    /// not sent to the next one. What comes of it is seen at the next beat.
    fn write_as_leader(self: &Arc<Self>, commands: Vec<ClusterCommand>, now: Timestamp) {
        if commands.is_empty() {
            return;
        }
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let changes = commands.into_iter().map(MetadataEntry::Cluster);
            let mut stamped = changes.map(|change| StampedEntry { at: now, change });
            let batch_id = this.handler.shared.unnumbered_batch_id();
            let batch = Batch::collect(batch_id, &mut stamped, usize::MAX, usize::MAX);
            if let Ok(batch) = batch {
                let _ = this.handler.raft.client_write(batch).await;
            }
        });
    }

    /// Makes the members of the agreement those that the cluster has, one step at a time: new nodes learn first, and vote
    /// when they have everything and the number of votes stays odd.
    async fn step_membership(&self) -> Result<VoterChange, String> {
        let raft = &self.handler.raft;
        let (members, replication, last) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow();
            let members = metrics.membership_config.membership().clone();
            (members, metrics.replication.clone().unwrap_or_default(), metrics.last_log_index)
        };
        let nodes: Option<BTreeMap<u64, (String, bool)>> =
            self.handler.shared.with_metadata(|metadata| {
                let of = |(id, node): (NodeId, &NodeInfo)| {
                    let address = node.addresses.first().map(|address| address.to_string());
                    (id.0, (address.unwrap_or_default(), node.is_live()))
                };
                metadata.nodes().map(of).collect()
            });
        let Some(nodes) = nodes.filter(|nodes| !nodes.is_empty()) else {
            return Ok(VoterChange::Complete);
        };
        if members.get_joint_config().len() > 1 {
            // Whoever led before did not end a change. Until that is done nothing goes without those who voted before it.
            let change = ChangeMembers::AddVoterIds(BTreeSet::new());
            raft.change_membership(change, true).await.map_err(|error| error.to_string())?;
            return Ok(VoterChange::InProgress);
        }
        let known: BTreeSet<u64> = members.nodes().map(|(id, _)| *id).collect();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let new: Vec<_> = nodes.iter().filter(|(id, _)| !known.contains(id)).collect();
        if !new.is_empty() {
            for (id, (address, _)) in new {
                let node = BasicNode { addr: address.clone() };
                raft.add_learner(*id, node, false).await.map_err(|error| error.to_string())?;
            }
            return Ok(VoterChange::InProgress);
        }
        let gone = |ids: &BTreeSet<u64>| -> BTreeSet<u64> {
            ids.iter().filter(|id| !nodes.contains_key(id)).copied().collect()
        };
        let has_log = |id: &u64| {
            let matched = replication.get(id).copied().flatten().map(|log| log.index);
            matched.is_some_and(|at| at + LEARNER_LAG_MAX >= last.unwrap_or(0))
        };
        let live = |id: &&u64| nodes.get(id).is_some_and(|(_, live)| *live);
        let others = known.iter().filter(|id| !voters.contains(id)).filter(live);
        let (mut ready, late): (Vec<u64>, Vec<u64>) = others.copied().partition(has_log);
        let gone_voters = gone(&voters);
        if !gone_voters.is_empty() {
            if gone_voters == voters {
                // Somebody has to be left.
                let next: BTreeSet<u64> = ready.into_iter().take(1).collect();
                let change = ChangeMembers::AddVoterIds(next);
                raft.change_membership(change, true).await.map_err(|error| error.to_string())?;
                return Ok(VoterChange::InProgress);
            }
            let change = ChangeMembers::RemoveVoters(gone_voters);
            raft.change_membership(change, false).await.map_err(|error| error.to_string())?;
            return Ok(VoterChange::InProgress);
        }
        let gone = gone(&known);
        if !gone.is_empty() {
            let change = ChangeMembers::RemoveNodes(gone);
            raft.change_membership(change, false).await.map_err(|error| error.to_string())?;
            return Ok(VoterChange::InProgress);
        }
        ready.truncate(VOTERS_MAX.saturating_sub(voters.len()));
        if (voters.len() + ready.len()).is_multiple_of(2) {
            ready.pop();
        }
        if !ready.is_empty() {
            info!(nodes = ?ready, "nodes vote from now on");
            let change = ChangeMembers::AddVoterIds(ready.into_iter().collect());
            raft.change_membership(change, true).await.map_err(|error| error.to_string())?;
        }
        Ok(if late.is_empty() { VoterChange::Complete } else { VoterChange::InProgress })
    }
}
