//! The heartbeat loop of a cluster member. It renews the node's lease twice a second, or four times
//! under load or at a distance. On the Raft leader it also runs the controller, records log
//! watermarks and reconciles the Raft voters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leveret_model::Timestamp;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::commit_delay;
use super::departure::raft_members;
use super::handler::RequestHandler;
use super::health;
use super::messages::{self, LONG_LEASE_VERSION, RaftRequest, RaftResponse};
use super::network::Network;
use super::succession::URGENT_INTERVAL_MS;
use crate::consensus::encoding::{Batch, StampedEntry};
use crate::ids::{Incarnation, NodeId};
use crate::legacy::raft::StoredChange;
use crate::liveness::{HEARTBEAT_MS, LEASE_MS, Lease};
use crate::metadata::{ClusterCommand, NodeInfo};
use crate::wire::Frame;

/// How often the leader records log watermarks, in milliseconds. After a leader change, a data
/// directory that is rolled back by less than this is not refused, and its node catches up.
const WATERMARK_INTERVAL_MS: u64 = 10_000;

/// The heartbeat loop's state.
pub(super) struct HeartbeatTask {
    pub(super) handler: RequestHandler,
    pub(super) network: Network,
    pub(super) incarnation: Incarnation,
    /// Returns the number of the last fsynced group commit.
    pub(super) durable: Arc<dyn Fn() -> u64 + Send + Sync>,
    pub(super) lease: Arc<Mutex<Lease>>,
    /// The lease expiry in milliseconds, for lock-free readers.
    pub(super) until: Arc<AtomicU64>,
    /// Whether a membership change task is running.
    pub(super) changing: Arc<AtomicBool>,
}

impl HeartbeatTask {
    /// Runs until the future is dropped.
    pub(super) async fn run(self) {
        let this = Arc::new(self);
        let mut watcher = JoinSet::new();
        watcher.spawn(commit_delay::watch(this.handler.clone()));
        let mut interval = tokio::time::interval(Duration::from_millis(HEARTBEAT_MS));
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut was_leader = false;
        let mut recorded_at = (this.handler.clock)();
        let mut ran_at = recorded_at;
        let mut last_durable = (this.durable)();
        loop {
            tokio::select! {
                biased;
                _ = interval.tick() => {}
                () = this.handler.arrived.notified() => {
                    if this.handler.is_leader() {
                        this.reconcile_voters();
                    }
                    continue;
                }
            }
            ran_at = this.allow_for_pause(ran_at);
            this.sync_peers();
            tokio::spawn(Arc::clone(&this).send_heartbeat());
            let task = Arc::clone(&this);
            tokio::spawn(async move { health::send_report(&task.handler, task.incarnation).await });
            let is_leader = this.handler.is_leader();
            if is_leader {
                this.run_controller(!was_leader);
                this.handler.shared.watermarks.note_acknowledged(this.committed_logs());
            }
            let now = (this.handler.clock)();
            if is_leader && now.since(recorded_at) >= WATERMARK_INTERVAL_MS {
                recorded_at = now;
                this.record_watermarks(now);
            }
            was_leader = is_leader;
            let durable = (this.durable)();
            let is_busy = std::mem::replace(&mut last_durable, durable) != durable;
            if this.has_lost_peer(now) {
                interval.reset_after(Duration::from_millis(URGENT_INTERVAL_MS));
            } else if is_busy || this.handler.shared.long_lease.lock().is_wanted(now) {
                tokio::spawn(Arc::clone(&this).send_extra_heartbeat());
            }
        }
    }

    /// Keeps a pause of this node since the last round from counting against the others, whose
    /// heartbeats wait to be read. Returns the time of this round.
    fn allow_for_pause(&self, ran_at: Timestamp) -> Timestamp {
        let now = (self.handler.clock)();
        let late_ms = now.since(ran_at).saturating_sub(HEARTBEAT_MS);
        if late_ms >= HEARTBEAT_MS {
            self.handler.controller.lock().note_pause(late_ms, now);
        }
        now
    }

    /// Returns whether a failover is about to begin: the host of a live node refuses connections,
    /// and this node has been with a majority until now.
    fn has_lost_peer(&self, now: Timestamp) -> bool {
        let Some(transport) = &self.network.0 else { return false };
        let is_lost = |(id, node): (NodeId, &NodeInfo)| node.is_live() && transport.is_gone(id);
        self.lease.lock().is_valid(now)
            && self.handler.shared.with_metadata(|it| it.nodes().any(is_lost)) == Some(true)
    }

    /// Returns, for each node, the last committed index that it has acknowledged to this leader.
    fn committed_logs(&self) -> BTreeMap<u64, u64> {
        let (applied, mut logs) = {
            let metrics = self.handler.raft.metrics();
            let metrics = metrics.borrow();
            let index = |log: Option<openraft::LogId<u64>>| log.map_or(0, |log| log.index);
            let others = metrics.replication.iter().flatten();
            let logs: BTreeMap<u64, u64> = others.map(|(id, log)| (*id, index(*log))).collect();
            (index(metrics.last_applied), logs)
        };
        logs.insert(self.handler.me, applied);
        // Uncommitted entries may still be truncated, so they do not count.
        logs.into_iter().map(|(node, matched)| (node, matched.min(applied))).collect()
    }

    /// Records each node's log watermark in the Raft log, unless nothing has changed since the last
    /// time.
    fn record_watermarks(self: &Arc<Self>, now: Timestamp) {
        let shared = &self.handler.shared;
        let commands = self.committed_logs().into_iter().filter_map(|(node, last)| {
            let recorded = shared.watermarks.get(node);
            let has_advanced = recorded < last && recorded < shared.changed_upto();
            has_advanced.then_some(ClusterCommand::NoteLog { node: NodeId(node), last })
        });
        self.write_as_leader(commands.collect(), now);
    }

    /// Connects to every member, since replicas can be on any node. Disconnects from forgotten
    /// nodes, whose addresses may have been reused, once Raft has removed them too.
    fn sync_peers(&self) {
        let Some(transport) = &self.network.0 else { return };
        let in_raft = raft_members(&self.handler.raft);
        let nodes = self.handler.shared.with_metadata(|metadata| {
            transport.remove_peers(|node| metadata.is_forgotten(node) && !in_raft.contains(&node));
            let address =
                |(id, node): (NodeId, &NodeInfo)| Some((id, Arc::clone(node.addresses.first()?)));
            metadata.nodes().filter_map(address).collect::<Vec<_>>()
        });
        for (node, address) in nodes.unwrap_or_default() {
            transport.add_peer(node, &address);
        }
    }

    /// Sends a heartbeat between two rounds. Load delays renewals, and deliveries pause if one is
    /// late.
    async fn send_extra_heartbeat(self: Arc<Self>) {
        tokio::time::sleep(Duration::from_millis(HEARTBEAT_MS / 2)).await;
        self.send_heartbeat().await;
    }

    /// Sends a heartbeat. The lease is renewed once the leader has acknowledged it and this node
    /// has applied the log up to the leader's commit index.
    async fn send_heartbeat(self: Arc<Self>) {
        let RequestHandler { raft, shared, controller, clock, me, .. } = &self.handler;
        let sent_at = clock();
        let number = self.lease.lock().heartbeat_sent(sent_at);
        let leader = raft.metrics().borrow().current_leader;
        let Some(leader) = leader.map(NodeId) else { return };
        let is_own = leader.0 == *me;
        // A leader that has excluded itself keeps its controller running, but must not deliver.
        let is_withheld = is_own && !controller.lock().grants_lease(leader);
        let is_long = self.asks_for_long_lease(leader, sent_at);
        if is_long {
            shared.succession.note_long_request(NodeId(*me), sent_at);
        }
        let commit_index = if is_own {
            self.ask_own_controller(is_long, sent_at).await
        } else {
            self.ask_leader(leader, number, is_long).await
        };
        if commit_index.is_none() || !self.handler.has_applied(commit_index).await {
            return;
        }
        shared.long_lease.lock().note_renewal(sent_at, clock());
        let mut lease = self.lease.lock();
        lease.heartbeat_acked(number);
        if !is_withheld {
            if is_long {
                shared.long_lease.lock().note_grant(sent_at);
            }
            self.until.store(lease.until().0, Ordering::Release);
            if let Some(watcher) = &*shared.lease_watcher.lock() {
                watcher.unpark();
            }
        }
    }

    /// Returns whether a long lease is needed, and the leader and any successor would wait for it.
    fn asks_for_long_lease(&self, leader: NodeId, now: Timestamp) -> bool {
        let RequestHandler { shared, me, .. } = &self.handler;
        let is_wanted = shared.long_lease.lock().is_wanted(now);
        let is_older = |node| (1..LONG_LEASE_VERSION).contains(&self.network.version_of(node));
        let asks = shared.with_metadata(|metadata| {
            if leader.0 == *me {
                return shared.succession.have_all_followers_asked(metadata, leader, now);
            }
            is_wanted
                && self.network.version_of(leader) >= LONG_LEASE_VERSION
                && !metadata.nodes().any(|(node, _)| is_older(node))
        });
        asks == Some(true)
    }

    /// Returns the log index to apply, if this node is still the leader.
    async fn ask_own_controller(&self, is_long: bool, now: Timestamp) -> Option<u64> {
        if !self.handler.is_leader() {
            return None;
        }
        let me = NodeId(self.handler.me);
        let durable = (self.durable)();
        self.handler.controller.lock().heartbeat(me, self.incarnation, durable, now);
        if is_long {
            self.handler.controller.lock().note_long_lease(me, now);
        }
        self.handler.confirm_leadership().await
    }

    /// Returns the log index to apply, if the leader acknowledges the heartbeat.
    async fn ask_leader(&self, leader: NodeId, number: u64, is_long: bool) -> Option<u64> {
        let incarnation = self.incarnation;
        let durable = (self.durable)();
        let heartbeat = if is_long {
            messages::frame(&RaftRequest::LongHeartbeat { number, incarnation, durable }).ok()?
        } else {
            Frame::Heartbeat { number, incarnation, durable }
        };
        let timeout = Duration::from_millis(LEASE_MS);
        let response = self.network.0.as_ref()?.call(leader, heartbeat, timeout).await.ok()?;
        match messages::read(&response).ok()?? {
            RaftResponse::HeartbeatAck { number: acked, commit_index } if acked == number => {
                commit_index
            }
            _ => None,
        }
    }

    /// Runs the controller and commits its commands. They are discarded without a valid lease: a
    /// leader that hears no heartbeats may itself be partitioned.
    fn run_controller(self: &Arc<Self>, is_new_leader: bool) {
        let now: Timestamp = (self.handler.clock)();
        let has_lease = self.lease.lock().is_valid(now);
        let handler = &self.handler;
        let commands = {
            let mut controller = handler.controller.lock();
            if is_new_leader {
                let shared = &handler.shared;
                let me = NodeId(handler.me);
                let next = shared.with_metadata(|it| shared.succession.controller(it, me, now));
                *controller = next.unwrap_or_default();
                controller.heartbeat(me, self.incarnation, (self.durable)(), now);
            }
            let network = &self.network.0;
            controller.set_node_timeout(handler.shared.node_timeout_ms.load(Ordering::Relaxed));
            let is_gone = |node| network.as_ref().is_some_and(|transport| transport.is_gone(node));
            handler.shared.with_metadata(|metadata| controller.tick(metadata, is_gone, now))
        };
        let commands = if has_lease {
            commands.unwrap_or_default()
        } else {
            health::resign_if_cut_off(handler, now);
            Vec::new()
        };
        if health::resign_if_unreachable(handler, &commands, now) {
            return;
        }
        for command in &commands {
            match command {
                ClusterCommand::Fence { node, .. } => {
                    warn!(%node, "fencing unresponsive node; its queues fail over");
                }
                ClusterCommand::Unfence { node, .. } => {
                    info!(%node, "fenced node is responding again; unfencing it");
                }
                _ => {}
            }
        }
        self.write_as_leader(commands, now);
        self.reconcile_voters();
    }

    /// Appends commands that are valid only now. They are never forwarded to a later leader. The
    /// next heartbeat observes the outcome.
    fn write_as_leader(self: &Arc<Self>, commands: Vec<ClusterCommand>, now: Timestamp) {
        if commands.is_empty() {
            return;
        }
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let changes = commands.into_iter().map(StoredChange::Cluster);
            let mut stamped = changes.map(|change| StampedEntry { at: now, change });
            let batch_id = this.handler.shared.unnumbered_batch_id();
            let batch = Batch::collect(batch_id, &mut stamped, usize::MAX, usize::MAX);
            if let Ok(batch) = batch {
                let _ = this.handler.raft.client_write(batch).await;
            }
        });
    }
}
