//! The process between `stop_app` and `start_app`. It holds the data directory, with both stores
//! closed, and serves only the control routes.
//!
//! A reset takes effect when this state ends, so that `join_cluster` can cancel it for a node that
//! already belongs to the named cluster.

use super::app::{App, Order};
use super::joining::{self, FAREWELL_TIMEOUT, Joiner, Reset};
use super::membership::{self, MemberRecord};
use super::responses::Rejection;
use super::routes::NOT_CONFIGURED;
use super::settings::{ClusterError, ClusterSettings};
use super::standing::{Rank, Role, STANDING, Standing};
use super::start::{self, ControlPlane};
use crate::clock::Clock;
use crate::storage::data_dir::DataDir;
use axum::Router;
use axum::extract::{Json, State};
use axum::routing::post;
use leveret_api::control::{ResetOutcome, Started};
use leveret_cluster::metadata::FeatureLevel;
use leveret_config::Config;
use leveret_ctl::control_api::{
    APP_STOPPED, AppState, JOIN_CLUSTER, Named, RESET, ResetRequest, START_APP,
};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tracing::{info, warn};

/// How long a reset waits for the node's peers.
const RESET_TIMEOUT: Duration = Duration::from_secs(20);

const REASON: &str = "the broker is stopped; start it with `leveret ctl start_app`";

struct Stopped {
    app: Arc<App>,
    settings: Option<ClusterSettings>,
    data_dir: DataDir,
    level_max: FeatureLevel,
    /// Whether the node has neither a cluster nor messages. It is read without the lock.
    is_empty: AtomicBool,
    /// Held for a whole request, so that requests take effect one at a time.
    node: Mutex<StoppedNode>,
}

struct StoppedNode {
    record: Option<MemberRecord>,
    n_messages: u64,
    reset: Option<Reset>,
}

/// Serves the control routes until `start_app`, `stop` or `interrupted`, and returns the order that
/// ended it. `n_messages` is the number of messages that the broker had when it stopped.
pub(crate) async fn run(
    config: &Config,
    n_messages: u64,
    interrupted: impl Future,
) -> anyhow::Result<Order> {
    let data_dir = DataDir::lock(&config.data_dir)?;
    let app = App::new(&config.node_name, AppState::Stopped);
    let record = membership::apply_pending(data_dir.path()).map_err(ClusterError::from)?;
    let bound = start::bind(config, &Arc::new(Clock::start()), record.as_ref())?;
    let settings = bound.as_ref().map(|(settings, _)| settings.clone());
    let is_empty = AtomicBool::new(record.is_none() && n_messages == 0);
    let node = Mutex::new(StoppedNode { record, n_messages, reset: None });
    let level_max = FeatureLevel(config.cluster.feature_level_max);
    let stopped =
        Arc::new(Stopped { app: Arc::clone(&app), settings, data_dir, level_max, is_empty, node });
    let router = Router::new()
        .route(STANDING, post(standing))
        .route(RESET, post(reset))
        .route(JOIN_CLUSTER, post(join_cluster))
        .route(START_APP, post(start_app))
        .with_state(Arc::clone(&stopped))
        .merge(app.idle_router(APP_STOPPED, REASON));
    let control = ControlPlane::open(Arc::clone(&app), stopped.data_dir.path(), router);
    let _transport =
        bound.map(|(settings, socket)| control.listen(&settings, socket)).transpose()?;
    info!("{REASON}");
    let order = tokio::select! {
        order = app.next_order() => order,
        _ = interrupted => Order::Exit,
    };
    if let Err(Rejection { reason, .. }) = stopped.finish_reset(FAREWELL_TIMEOUT).await {
        warn!("{reason}");
    }
    Ok(order)
}

/// An empty node counts as new, so that a node which waits for it can create the cluster that it is
/// about to join. It ranks last, because it creates none itself.
async fn standing(State(stopped): State<Arc<Stopped>>) -> Result<Json<Standing>, Rejection> {
    let Rank { address, name, .. } = stopped.settings()?.rank();
    let role = if stopped.is_empty.load(Ordering::Acquire) { Role::New } else { Role::Busy };
    Ok(Json(Standing {
        rank: Rank { is_unlisted: true, address: format!("~{address}"), name },
        role,
    }))
}

async fn reset(
    State(stopped): State<Arc<Stopped>>,
    Json(ResetRequest { force }): Json<ResetRequest>,
) -> Result<Json<ResetOutcome>, Rejection> {
    let mut node = stopped.node.lock().await;
    let Some(record) = node.record.as_ref().filter(|record| !record.peers().is_empty()) else {
        stopped.clear(&mut node)?;
        return Ok(Json(ResetOutcome { pending: false }));
    };
    // rabbitmq: no_running_cluster_nodes
    if !force && !joining::reaches_a_peer(stopped.settings()?, record, RESET_TIMEOUT).await {
        return Err(Rejection::new(
            "a node cannot leave its cluster while no other node is running; start one, or give up \
             this node's data with `force_reset`",
        ));
    }
    node.reset = Some(if force { Reset::Forced } else { Reset::Agreed });
    Ok(Json(ResetOutcome { pending: true }))
}

async fn join_cluster(
    State(stopped): State<Arc<Stopped>>,
    Json(Named { node: target }): Json<Named>,
) -> Result<Json<Value>, Rejection> {
    let mut node = stopped.node.lock().await;
    // A failed join must not leave a reset behind: the script meant this node to stay a member.
    let reset = node.reset.take();
    let settings = stopped.settings()?;
    let record = node.record.as_ref();
    let n_messages = node.n_messages;
    let level_max = stopped.level_max;
    let joiner = Joiner { settings, record, count_messages: &|| n_messages, reset, level_max };
    let Some(joined) = joiner.join(&target).await? else {
        return Ok(super::responses::already_member());
    };
    membership::schedule_join(stopped.data_dir.path(), &joined)?;
    node.record = membership::apply_pending(stopped.data_dir.path())?;
    node.n_messages = 0;
    stopped.is_empty.store(false, Ordering::Release);
    Ok(super::responses::joined(&joined))
}

/// Starts the broker, even if a pending reset fails.
async fn start_app(State(stopped): State<Arc<Stopped>>) -> Json<Started> {
    let reset = stopped.finish_reset(RESET_TIMEOUT).await;
    stopped.app.give(Order::StartApp);
    Json(Started { not_reset: reset.err().map(|rejection| rejection.reason) })
}

impl Stopped {
    fn settings(&self) -> Result<&ClusterSettings, Rejection> {
        self.settings.as_ref().ok_or_else(|| Rejection::new(NOT_CONFIGURED))
    }

    /// Carries out the pending reset, if there is one. The node keeps its data if that fails.
    async fn finish_reset(&self, within: Duration) -> Result<(), Rejection> {
        let mut node = self.node.lock().await;
        let (Some(reset), Some(record)) = (node.reset.take(), &node.record) else { return Ok(()) };
        let within = if reset == Reset::Forced { FAREWELL_TIMEOUT } else { within };
        match joining::leave(self.settings()?, record, within).await {
            Ok(()) => {}
            Err(reason) if reset == Reset::Forced => {
                warn!("the cluster still lists this node: {reason}");
            }
            Err(reason) => {
                return Err(Rejection::new(format!(
                    "the node was not reset and is still a member of its cluster: {reason}; \
                     `force_reset` leaves regardless"
                )));
            }
        }
        self.clear(&mut node)
    }

    /// Makes the data directory a new one.
    fn clear(&self, node: &mut StoppedNode) -> Result<(), Rejection> {
        membership::schedule_reset(self.data_dir.path())?;
        let record = membership::apply_pending(self.data_dir.path())?;
        *node = StoppedNode { record, n_messages: 0, reset: None };
        self.is_empty.store(true, Ordering::Release);
        Ok(())
    }
}
