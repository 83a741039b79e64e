//! The version and commit of each member, for `leveret cluster status`. A node asks its peers over
//! their control routes.

use super::remote;
use super::routes::ClusterControl;
use crate::version::Build;
use axum::routing::get;
use axum::{Json, Router};
use leveret_cluster::ids::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

/// Returns the node's [`Build`]. Releases up to 0.2.0 do not have it.
const BUILD: &str = "/control/cluster/build";

/// How long a peer may take to answer. Its build is unknown after that.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn routes() -> Router<ClusterControl> {
    Router::new().route(BUILD, get(async || Json(Build::own())))
}

/// Returns the builds of this node and of the connected peers that answer in time.
pub(super) async fn of_members(control: &ClusterControl, me: NodeId) -> BTreeMap<NodeId, Build> {
    let mut queries = JoinSet::new();
    if let (Some(settings), Some(transport)) = (&control.settings, &control.transport) {
        let connected = transport.connected();
        for (node, address) in
            transport.peer_addresses().into_iter().filter(|it| connected.contains(&it.0))
        {
            let settings = settings.clone();
            queries.spawn(async move {
                let build = remote::get(&settings, &address, BUILD);
                Some((node, tokio::time::timeout(ANSWER_TIMEOUT, build).await.ok()?.ok()?))
            });
        }
    }
    queries.join_all().await.into_iter().flatten().chain([(me, Build::own())]).collect()
}
