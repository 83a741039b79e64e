//! Looks at the cluster's processes from outside Raft, before the node connects to its peers and
//! for as long as it runs. It stops a duplicate process, and keeps the clock at the cluster time.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leveret_model::Timestamp;
use openraft::Raft;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::leader::LeaderClient;
use super::shared::Shared;
use super::types::Config;
use crate::admission::time::{
    ClusterSize, DISPUTE_WAIT_MS, Reading, StartStep, step_at_start, step_while_running_ms,
};
use crate::admission::twins::{Namesake, duplicate_reason, prevailing_twin};
use crate::ids::{Incarnation, NodeId};
use crate::liveness::HEARTBEAT_MS;
use crate::metadata::FeatureLevel;
use crate::transport::{Sighting, Transport};

/// How long an address may take to respond. A host that drops packets delays a start by this much.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The time between two looks without a lease and with one, in milliseconds.
const UNLEASED_INTERVAL_MS: u64 = 2_000;
const LEASED_INTERVAL_MS: u64 = 30_000;

/// The time between two looks of a node that lacks only the cluster time to register.
const TIME_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Larger steps of the clock are logged, in milliseconds.
const LOGGED_STEP_MS: u64 = 1_000;

/// The addresses that one look covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Every peer, and the address with which this node joined.
    All,
    /// The connected peers, none of which makes the look wait for a timeout.
    Connected,
}

/// Whether a look has set the clock to the cluster time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Time {
    Settled,
    Unsettled,
}

/// The lookout of one member.
pub(super) struct Lookout {
    raft: Raft<Config>,
    /// The time since which the clocks of the starting nodes have disagreed.
    disputed_since: Mutex<Option<Timestamp>>,
    transport: Arc<Transport>,
    /// This node's address in the Raft membership.
    recorded: Option<Arc<str>>,
}

impl Lookout {
    pub(super) fn new(leader: &LeaderClient, transport: &Arc<Transport>) -> Self {
        let members = leader.raft.metrics().borrow().membership_config.membership().clone();
        let recorded = members.get_node(&leader.me).map(|own| own.addr.as_str());
        // The founder has no address in its first entries.
        let recorded = recorded.filter(|address| !address.is_empty()).map(Arc::from);
        Self {
            raft: leader.raft.clone(),
            disputed_since: Mutex::default(),
            transport: Arc::clone(transport),
            recorded,
        }
    }

    /// Looks once, as the process with the incarnation `own`.
    ///
    /// # Errors
    /// Returns the reason if this process must stop.
    pub(super) async fn look(&self, own: Incarnation, scope: Scope) -> Result<Time, String> {
        let me = self.transport.identity().node;
        let connected = self.transport.connected();
        let mut peers = self.transport.peer_addresses();
        if peers.is_empty() {
            // The copy of a cluster of one disturbs no other node.
            return Ok(Time::Settled);
        }
        let n_members = peers.len() + 1;
        peers.retain(|(node, _)| scope == Scope::All || connected.contains(node));
        let recorded = if scope == Scope::All { self.recorded.clone() } else { None };
        let addresses = peers.into_iter().map(|(_, address)| address).chain(recorded.clone());
        let sighted = self.sight(addresses.collect()).await;
        let (mut found, peers): (Vec<_>, Vec<_>) =
            sighted.into_iter().partition(|(_, it)| it.hello.node == me);
        let time = self.follow_cluster_time(own, &peers, n_members);
        let mut reported = self.ask_for_own_address(&peers).await;
        reported.retain(|address| recorded.as_ref() != Some(address));
        found.extend(self.sight(reported).await.into_iter().filter(|(_, it)| it.hello.node == me));
        let namesake =
            |(address, Sighting { hello, is_self, .. }): (Arc<str>, Sighting)| Namesake {
                is_recorded: self.recorded.as_ref() == Some(&address),
                incarnation: (!is_self).then_some(hello.incarnation),
                address,
            };
        let found: Vec<_> = found.into_iter().map(namesake).collect();
        prevailing_twin(own, &found).map_or(Ok(time), |at| Err(duplicate_reason(me, Some(at))))
    }

    /// Looks until the clock shows the cluster time, as the last step before the registration.
    pub(super) async fn settle_time(&self, shared: &Shared) -> Result<(), String> {
        // A node of release 0.1.0 does not tell its time.
        let level = shared.with_metadata(|metadata| metadata.feature_level());
        let can_ask_all = level.is_some_and(|level| level >= FeatureLevel::V1);
        let mut scope = Scope::Connected;
        while self.look(Incarnation::default(), scope).await? == Time::Unsettled
            && (can_ask_all || self.disputed_since.lock().is_some())
        {
            sleep(TIME_RETRY_DELAY).await;
            scope = Scope::All;
        }
        Ok(())
    }

    /// Looks repeatedly while the process waits to register.
    pub(super) async fn watch_start(&self) -> Result<Infallible, String> {
        loop {
            sleep(Duration::from_millis(UNLEASED_INTERVAL_MS)).await;
            self.look(Incarnation::default(), Scope::All).await?;
        }
    }

    /// Stops the registered process `own` once a twin has taken its place. `lease` is the expiry of
    /// its lease.
    pub(super) async fn run(self, own: Incarnation, shared: Arc<Shared>, lease: Arc<AtomicU64>) {
        let reason = tokio::select! {
            Err(reason) = self.watch_peers(own, &lease) => reason,
            reason = watch_metadata(self.transport.identity().node, own, &shared) => reason,
        };
        shared.stop(reason);
    }

    async fn watch_peers(&self, own: Incarnation, lease: &AtomicU64) -> Result<Infallible, String> {
        let mut waited_ms = 0;
        loop {
            sleep(Duration::from_millis(UNLEASED_INTERVAL_MS)).await;
            waited_ms += UNLEASED_INTERVAL_MS;
            let is_leased = (self.transport.identity().clock)().0 < lease.load(Ordering::Acquire);
            if !is_leased || waited_ms >= LEASED_INTERVAL_MS {
                waited_ms = 0;
                self.look(own, Scope::All).await?;
            }
        }
    }

    fn follow_cluster_time(
        &self,
        own: Incarnation,
        peers: &[(Arc<str>, Sighting)],
        n_members: usize,
    ) -> Time {
        let reading = |(_, Sighting { hello, lead_ms, .. }): &(Arc<str>, Sighting)| Reading {
            lead_ms: *lead_ms,
            is_running: hello.incarnation != Incarnation::default(),
            version: hello.newest,
        };
        let readings: Vec<_> = peers.iter().map(reading).collect();
        let step_ms = if own == Incarnation::default() {
            self.starting_step_ms(&readings, n_members)
        } else {
            Some(step_while_running_ms(&readings))
        };
        let Some(step_ms) = step_ms else { return Time::Unsettled };
        if self.transport.step_clock(step_ms) && step_ms.unsigned_abs() > LOGGED_STEP_MS {
            info!(step_ms, "set the process clock to the cluster time");
        }
        Time::Settled
    }

    /// Returns the step of a node that has not registered, unless it must wait for other nodes.
    fn starting_step_ms(&self, readings: &[Reading], n_members: usize) -> Option<i64> {
        let n_voters = self.raft.metrics().borrow().membership_config.voter_ids().count();
        let step_ms = match step_at_start(readings, ClusterSize { n_members, n_voters }) {
            StartStep::Agreed(step_ms) => return Some(step_ms),
            StartStep::Disputed(step_ms) => step_ms,
            StartStep::NoMajority => return None,
        };
        let now = (self.transport.identity().clock)();
        let mut disputed_since = self.disputed_since.lock();
        let since = *disputed_since.get_or_insert(now);
        if now.since(since) < DISPUTE_WAIT_MS {
            return None;
        }
        let leads_ms: Vec<_> = readings.iter().map(|reading| reading.lead_ms).collect();
        warn!(
            peer_leads_ms = ?leads_ms,
            "no majority of the nodes agrees on the time; using the earliest clock of the nodes \
             that run"
        );
        // The wait stays over when the clock moves back.
        *disputed_since = Some(Timestamp(0));
        Some(step_ms)
    }

    async fn sight(&self, addresses: BTreeSet<Arc<str>>) -> Vec<(Arc<str>, Sighting)> {
        let mut sightings = JoinSet::new();
        for address in addresses {
            let transport = Arc::clone(&self.transport);
            sightings.spawn_on(
                async move {
                    let limit = transport.allowing_for_distance(RESPONSE_TIMEOUT);
                    let sighting = timeout(limit, transport.sight(&address)).await;
                    Some((address, sighting.ok()??))
                },
                self.transport.call_runtime(),
            );
        }
        collect(sightings).await
    }

    /// Returns the addresses at which these peers are connected to this node.
    async fn ask_for_own_address(&self, peers: &[(Arc<str>, Sighting)]) -> BTreeSet<Arc<str>> {
        let mut questions = JoinSet::new();
        for (address, _) in peers {
            let transport = Arc::clone(&self.transport);
            let address = Arc::clone(address);
            questions.spawn_on(
                async move {
                    let limit = transport.allowing_for_distance(RESPONSE_TIMEOUT);
                    timeout(limit, transport.own_address_at(&address)).await.ok()?
                },
                self.transport.call_runtime(),
            );
        }
        collect(questions).await.into_iter().collect()
    }
}

/// Returns the results of the tasks. They are cancelled if the transport's runtime shuts down.
async fn collect<T: 'static>(mut tasks: JoinSet<Option<T>>) -> Vec<T> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.extend(result.ok().flatten());
    }
    results
}

/// Waits until the log has a later registration of the node `me`, and returns the reason to stop.
async fn watch_metadata(me: NodeId, own: Incarnation, shared: &Shared) -> String {
    while shared.with_metadata(|it| it.node(me).map(|node| node.incarnation)).flatten() <= Some(own)
    {
        sleep(Duration::from_millis(HEARTBEAT_MS)).await;
    }
    duplicate_reason(me, None)
}
