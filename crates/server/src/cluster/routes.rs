//! The control socket routes behind `leveret cluster`.

use super::advice;
use super::builds;
use super::joining::check_level;
use super::membership::{self, MemberRecord};
use super::responses::{Rejection, joined};
use super::settings::ClusterSettings;
use super::stop::GracefulStop;
use super::view::{count_unlisted_queues, describe_refusal, name_of};
use crate::clock::Clock;
use crate::version::Build;
use axum::Router;
use axum::extract::{Json, State};
use axum::routing::{get, post};
use leveret_api::control::{self, ClusterStatus, Member};
use leveret_cluster::admission::joining::sole_replicas;
use leveret_cluster::admission::removal::missing_voters;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{
    ClusterCommand, ClusterReply, FeatureLevel, MetadataError, NodeRole,
};
use leveret_cluster::transport::{HandshakeError, Transport};
use leveret_cluster::wire::HandshakeRefusal;
use leveret_cluster::{
    ClusterCommandError, JoinError, LevelBlocker, MetaConsensus as _, RaftConsensus,
};
use leveret_ctl::control_api::{FORGET, INIT, JOIN, LEAVE, Named, STATUS, Seed, TRANSFER};
use leveret_node::{Membership, Node};
use leveret_protocol_mqtt::Hub;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// How long to wait for a voter removal or a Raft leadership transfer to take effect.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a leaving node waits for replicas that are being restored, before it is refused.
const RESTORATION_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a removal waits for the connections to the voters that it needs.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before a restart, which lets the HTTP response go out first.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The reason why a broker without a peer listener cannot join a cluster.
pub(super) const NOT_CONFIGURED: &str = "clustering is not configured; restart this broker with an \
    Erlang cookie (RABBITMQ_ERLANG_COOKIE), or with `cluster.listen` and `cluster.secret`";

/// The state of the cluster routes.
#[derive(Clone)]
pub(crate) struct ClusterControl {
    pub(crate) settings: Option<ClusterSettings>,
    pub(crate) record: Option<MemberRecord>,
    pub(crate) transport: Option<Arc<Transport>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) node: Arc<Node>,
    pub(crate) consensus: Arc<RaftConsensus>,
    pub(crate) clock: Arc<Clock>,
    /// Notified to request a restart.
    pub(crate) restart: Arc<Notify>,
    /// Whether the broker has created or joined a cluster, and is about to restart.
    pub(crate) is_restarting: Arc<AtomicBool>,
    /// Whether the requested restart is to give up a cluster of one for an existing cluster.
    pub(crate) is_yielding: Arc<AtomicBool>,
    pub(crate) displacement: Arc<super::Displacement>,
    pub(crate) maintenance: Arc<super::Maintenance>,
    /// Empty until the node has an MQTT listener.
    pub(crate) mqtt: Arc<OnceLock<Arc<Hub>>>,
}

/// Returns the cluster routes.
pub(crate) fn router(control: ClusterControl) -> Router {
    Router::new()
        .route(STATUS, get(status))
        .route(INIT, post(init))
        .route(JOIN, post(join))
        .route(LEAVE, post(leave))
        .route(FORGET, post(forget))
        .route(TRANSFER, post(transfer))
        .merge(super::admission::routes())
        .merge(builds::routes())
        .with_state(control)
}

fn reject<T>(reason: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::new(reason))
}

async fn status(State(control): State<ClusterControl>) -> Json<ClusterStatus> {
    let Build { version, commit } = Build::own();
    Json(ClusterStatus { version: Some(version), commit: Some(commit), ..control.status().await })
}

async fn init(State(control): State<ClusterControl>) -> Result<Json<Value>, Rejection> {
    let created = control.require_standalone()?.create_cluster();
    control.become_node(&created)
}

async fn join(
    State(control): State<ClusterControl>,
    Json(Seed { seed }): Json<Seed>,
) -> Result<Json<Value>, Rejection> {
    let settings = control.require_standalone()?;
    let mut n_queues = 0;
    control.node.with_topology(&mut |topology| {
        let queues = topology.vhosts().flat_map(|vhost| vhost.queues());
        n_queues = queues.filter(|queue| queue.durable).count();
    });
    if n_queues > 0 {
        return reject(format!(
            "this broker has {n_queues} durable queues, which it would lose: move their messages with \
             `leveret migrate` and delete them, or create the cluster here with \
             `leveret cluster init` and join the other nodes to this one"
        ));
    }
    check_level(settings, &seed, control.level_max()).await?;
    let joined = settings.join(&seed).await.map_err(|error| explain_failed_join(&error))?;
    control.become_node(&joined)
}

/// Adds advice that only suits an operator's join. Members get the same refusal from a node that
/// is about to replace one of them, where `init` would found a second cluster.
fn explain_failed_join(error: &JoinError) -> Rejection {
    let advice = match error {
        JoinError::Greet(HandshakeError::Refused {
            refused: HandshakeRefusal::NoCluster { .. },
            ..
        }) => "; name a member, or run `leveret cluster init` on it if no cluster exists yet",
        _ => "",
    };
    Rejection::new(format!("{error}{advice}"))
}

async fn leave(State(control): State<ClusterControl>) -> Result<Json<Value>, Rejection> {
    let (me, _) = control.require_member()?;
    // An earlier attempt may have timed out after this step.
    let is_forgotten = control.node.with_metadata(|metadata| metadata.is_forgotten(me));
    if !is_forgotten {
        check_leave(&control, me).await?;
        step_down(&control).await?;
    }
    // The removal can outrun the result, which then never reaches this node.
    let forget = async {
        match is_forgotten {
            true => Ok(ClusterReply::Done),
            false => control.decide(ClusterCommand::Forget { node: me }).await,
        }
    };
    let released = tokio::select! {
        Err(rejection) = forget => return Err(rejection),
        released = tokio::time::timeout(CHANGE_TIMEOUT, control.consensus.released()) => released,
    };
    if released.is_err() {
        return reject(
            "the other nodes have not completed the removal, and may still need this node's vote: \
             keep it running, start the nodes that are down, and run `leveret cluster leave` again",
        );
    }
    membership::schedule_leave(&control.data_dir)?;
    control.restart_soon();
    Ok(Json(json!({"left": true})))
}

async fn check_leave(control: &ClusterControl, me: NodeId) -> Result<(), Rejection> {
    let (n_nodes, n_sole_replicas) = control
        .node
        .with_metadata(|metadata| (metadata.nodes().count(), sole_replicas(metadata, me)));
    if n_nodes < 2 {
        return reject("this is the only node; stop it instead");
    }
    if control.consensus.status().voters == [me] {
        return reject(
            "this is the only Raft voter, so the other nodes cannot continue without it: \
             let a third node join and wait for three voters (`leveret cluster status`), or remove \
             the other nodes instead",
        );
    }
    if n_sole_replicas > 0 {
        return reject(format!(
            "{n_sole_replicas} queues have their only in-sync replica on this node and would be lost: {}",
            advice::for_sole_replicas(&control.node, me)
        ));
    }
    control.await_restoration_from(me).await.map_err(Rejection::new)?;
    control.require_voters_for_removal(me).await
}

/// Hands this node's queues and the Raft leadership over, and fences it.
async fn step_down(control: &ClusterControl) -> Result<(), Rejection> {
    let me =
        control.node.membership().ok_or_else(|| Rejection::new("the node is still starting"))?;
    let Membership { node, incarnation } = me;
    let drained = control.maintenance.drain_to_leave(node).await;
    drained.map_err(|error| Rejection::new(error.to_string()))?;
    let ClusterControl { node: broker, consensus, clock, .. } = control.clone();
    GracefulStop { me, node: broker, consensus, clock }.transfer_raft_leadership().await;
    control.decide(ClusterCommand::Fence { node, incarnation, lease_over: false }).await.map(drop)
}

async fn forget(
    State(control): State<ClusterControl>,
    Json(named): Json<Named>,
) -> Result<Json<Value>, Rejection> {
    let (me, _) = control.require_member()?;
    let node = control.find(&named.node)?;
    if node == me {
        return reject("a node cannot forget itself; use `leveret cluster leave`");
    }
    control.forget(node).await?;
    Ok(Json(json!({"forgotten": node.0})))
}

async fn transfer(
    State(control): State<ClusterControl>,
    Json(named): Json<Named>,
) -> Result<Json<Value>, Rejection> {
    control.require_member()?;
    let node = control.find(&named.node)?;
    let name = name_of(&control.node, node).unwrap_or_else(|| named.node.into());
    if !control.consensus.status().voters.contains(&node) {
        return reject(format!("node '{name}' is not a Raft voter and cannot become the leader"));
    }
    let leads = async {
        let mut last_leader = None;
        while let leader = control.consensus.status().leader
            && leader != Some(node)
        {
            // A third node may win the election, so repeat the request for each new leader.
            if std::mem::replace(&mut last_leader, leader) != leader && leader.is_some() {
                control.consensus.transfer_leader(node);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    match tokio::time::timeout(CHANGE_TIMEOUT, leads).await {
        Ok(()) => Ok(Json(json!({"leader": node.0}))),
        Err(_) => reject(format!(
            "node '{name}' is not the Raft leader yet; check `leveret cluster status` and retry"
        )),
    }
}

impl ClusterControl {
    /// Returns the cluster settings if the broker is standalone and configured to join a cluster.
    pub(super) fn require_standalone(&self) -> Result<&ClusterSettings, Rejection> {
        if let Some(record) = &self.record {
            return reject(format!(
                "this broker is node {} of cluster {} already; run `leveret cluster leave` first",
                record.node(),
                record.cluster()
            ));
        }
        self.require_settings()
    }

    pub(super) fn require_settings(&self) -> Result<&ClusterSettings, Rejection> {
        self.settings.as_ref().ok_or_else(|| Rejection::new(NOT_CONFIGURED))
    }

    pub(super) fn require_member(&self) -> Result<(NodeId, &MemberRecord), Rejection> {
        match &self.record {
            Some(record) => Ok((record.node(), record)),
            None => {
                reject("this broker belongs to no cluster; see `leveret cluster init` and `join`")
            }
        }
    }

    pub(super) fn become_node(&self, record: &MemberRecord) -> Result<Json<Value>, Rejection> {
        if self.is_restarting.swap(true, Ordering::AcqRel) {
            return reject("this broker is already restarting as a cluster node");
        }
        membership::schedule_join(&self.data_dir, record)
            .inspect_err(|_| self.is_restarting.store(false, Ordering::Release))?;
        self.restart_soon();
        Ok(joined(record))
    }

    /// Requests a restart after the current response has been sent.
    fn restart_soon(&self) {
        let restart = Arc::clone(&self.restart);
        tokio::spawn(async move {
            tokio::time::sleep(RESTART_DELAY).await;
            restart.notify_one();
        });
    }

    fn find(&self, named: &str) -> Result<NodeId, Rejection> {
        let found = self.node.with_metadata(|metadata| {
            let by_number = || {
                let id = NodeId(named.parse().ok()?);
                metadata.node(id).map(|_| id)
            };
            metadata.node_named(named).map(|(id, _)| id).or_else(by_number)
        });
        found.ok_or_else(|| {
            Rejection::new(format!("there is no node '{named}': see `leveret cluster status`"))
        })
    }

    pub(super) async fn decide(&self, command: ClusterCommand) -> Result<ClusterReply, Rejection> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |decided| {
            // The request may have been dropped.
            let _ = sender.send(decided);
        });
        self.consensus.decide(command, self.clock.now(), done);
        match receiver.await {
            Ok(Err(ClusterCommandError::Refused(refusal))) => {
                reject(describe_refusal(&self.node, &refusal))
            }
            Ok(decided) => decided.map_err(|error| Rejection::new(error.to_string())),
            Err(_) => reject("the broker is shutting down"),
        }
    }

    /// Removes another member, which must be down.
    pub(super) async fn forget(&self, node: NodeId) -> Result<(), Rejection> {
        if self.node.with_metadata(|metadata| metadata.is_live(node))
            && self.transport.as_ref().is_some_and(|it| it.connected().contains(&node))
        {
            return reject(describe_refusal(&self.node, &MetadataError::NodeIsUp(node)));
        }
        self.require_voters_for_removal(node).await?;
        // A starting node does not wait for a forgotten one.
        if !self.consensus.await_lease_end(node).await {
            return reject(describe_refusal(&self.node, &MetadataError::NodeIsUp(node)));
        }
        self.decide(ClusterCommand::Forget { node }).await.map(drop)
    }

    /// Waits for the replicas that are being restored from those of a node that is about to leave.
    pub(super) async fn await_restoration_from(&self, node: NodeId) -> Result<(), String> {
        let deadline = self.clock.now().plus(RESTORATION_TIMEOUT.as_millis() as u64);
        while let Some(reason) = advice::restoration_from(&self.node, node) {
            if self.clock.now() >= deadline {
                return Err(format!("{reason}. Try again when they are in sync"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Refuses a removal that Raft could not complete. A proposal would stay in the leader's log,
    /// and take effect whenever the missing voters return.
    async fn require_voters_for_removal(&self, node: NodeId) -> Result<(), Rejection> {
        let (me, _) = self.require_member()?;
        let missing = || {
            let mut reachable =
                self.transport.as_ref().map(|it| it.connected()).unwrap_or_default();
            reachable.push(me);
            missing_voters(&self.consensus.status().voters, &reachable, node)
        };
        let connected = async {
            while !missing().is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(RECONNECT_TIMEOUT, connected).await.is_ok() {
            return Ok(());
        }
        let name = |id| name_of(&self.node, id).unwrap_or_else(|| format!("node {id}").into());
        let names: Vec<_> = missing().into_iter().map(name).collect();
        reject(format!(
            "a removal needs a majority of the Raft voters, before and after it, and this node \
             cannot reach {}: start the nodes that are down, or see \"Losing the majority\" in the \
             manual if they are gone for good",
            names.join(", ")
        ))
    }

    /// Returns the highest feature level that this broker has or may reach.
    pub(super) fn level_max(&self) -> FeatureLevel {
        self.node.feature_level().max(self.consensus.feature_level_max())
    }

    fn standalone_status(&self) -> ClusterStatus {
        let level = self.node.feature_level();
        let max = self.consensus.feature_level_max();
        let blocker = (self.level_max() < FeatureLevel::SUPPORTED).then(|| {
            let reason = LevelBlocker::Held(max).to_string();
            control::LevelBlocker { node: None, name: Some("this broker".to_owned()), reason }
        });
        ClusterStatus {
            ready: Some(self.settings.is_some()),
            feature_level: Some(level.0),
            feature_level_supported: FeatureLevel::SUPPORTED.0,
            feature_level_blockers: blocker.into_iter().collect(),
            ..ClusterStatus::default()
        }
    }

    async fn status(&self) -> ClusterStatus {
        let mut status = self.status_of_nodes().await;
        let mqtt = self.mqtt.get().map(Arc::as_ref);
        self.node.with_topology(&mut |it| super::level_changes::describe(&mut status, it, mqtt));
        status
    }

    async fn status_of_nodes(&self) -> ClusterStatus {
        let Some(record) = &self.record else {
            return self.standalone_status();
        };
        let me = record.node();
        let (blockers, builds) =
            tokio::join!(self.consensus.feature_level_blockers(), builds::of_members(self, me));
        let blocker = |(id, blocker): &(NodeId, LevelBlocker)| {
            let name = name_of(&self.node, *id);
            control::LevelBlocker {
                node: Some(id.0),
                name: name.as_deref().map(str::to_owned),
                reason: blocker.to_string(),
            }
        };
        let status = self.consensus.status();
        let connected =
            self.transport.as_ref().map(|transport| transport.connected()).unwrap_or_default();
        let unlisted = count_unlisted_queues(&self.node);
        let nodes: Vec<_> = self.node.with_metadata(|metadata| {
            let of = |(id, node): (NodeId, &leveret_cluster::metadata::NodeInfo)| {
                let is_voter = status.voters.contains(&id);
                let is_leader = status.leader == Some(id);
                let n_unlisted = unlisted.get(&id).copied().unwrap_or_default();
                let timing = self.transport.as_ref().and_then(|it| it.link_timing(id));
                Member {
                    node: id.0,
                    name: node.name.to_string(),
                    address: node.addresses.first().map(ToString::to_string),
                    role: if node.role == NodeRole::Witness { "witness" } else { "data" }
                        .to_owned(),
                    state: super::view::state(node.state).name().to_owned(),
                    voter: is_voter,
                    raft_leader: is_leader,
                    connected: Some(id == me || connected.contains(&id)),
                    round_trip_ms: timing.map(|it| it.round_trip.as_millis() as u64),
                    lateness_ms: timing.map(|it| it.lateness.as_millis() as u64),
                    leads: node.n_leaders + n_unlisted,
                    replicas: node.n_replicas + n_unlisted,
                    version: builds.get(&id).map(|build| build.version.clone()),
                    commit: builds.get(&id).map(|build| build.commit.clone()),
                    votes: is_voter,
                    leads_agreement: is_leader,
                    copies: node.n_replicas + n_unlisted,
                }
            };
            metadata.nodes().map(of).collect()
        });
        ClusterStatus {
            cluster: Some(record.cluster().to_string()),
            node: Some(me.0),
            leader: Some(status.leader.map(|leader| leader.0)),
            feature_level: Some(self.node.feature_level().0),
            feature_level_supported: FeatureLevel::SUPPORTED.0,
            feature_level_blockers: blockers.iter().map(blocker).collect(),
            nodes: Some(nodes),
            under_replicated: Some(super::view::under_replicated(&self.node)),
            ..ClusterStatus::default()
        }
    }
}
