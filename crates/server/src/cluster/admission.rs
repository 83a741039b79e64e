//! The routes of a running broker through which other nodes enter and leave its cluster, and
//! `join_cluster` without `stop_app`.

use super::advice;
use super::joining::Joiner;
use super::responses::Rejection;
use super::routes::ClusterControl;
use super::standing::{
    EXPECTED, FOUND, Member, REMOVE, REPLACE, Removal, Role, STANDING, Standing,
};
use axum::Router;
use axum::extract::{Json, State};
use axum::routing::post;
use leveret_cluster::admission::joining::{Replacement, replacement, sole_replicas};
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::ClusterCommand;
use leveret_ctl::control_api::{JOIN_CLUSTER, Named};
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use tracing::{info, warn};

pub(super) fn routes() -> Router<ClusterControl> {
    Router::new()
        .route(STANDING, post(standing))
        .route(EXPECTED, post(expected))
        .route(FOUND, post(found))
        .route(REMOVE, post(remove))
        .route(REPLACE, post(replace))
        .route(JOIN_CLUSTER, post(join_cluster))
}

async fn standing(State(control): State<ClusterControl>) -> Result<Json<Standing>, Rejection> {
    let role = match &control.record {
        _ if control.is_restarting.load(Ordering::Acquire) => Role::Busy,
        None => Role::Standalone,
        Some(record) => Role::Member(Member {
            cluster: record.cluster().to_string(),
            nodes: control.node.with_metadata(|it| it.nodes().map(|(id, _)| id.0).collect()),
            has_leader: control.consensus.lease_until() > control.clock.now(),
        }),
    };
    Ok(Json(Standing { rank: control.require_settings()?.rank(), role }))
}

/// Has a standalone broker ask the caller's cluster whether it runs in the place of a member.
async fn expected(State(control): State<ClusterControl>, Json(caller): Json<String>) -> Json<()> {
    control.displacement.note_caller(caller);
    Json(())
}

async fn found(
    State(control): State<ClusterControl>,
    Json(joiner): Json<String>,
) -> Result<Json<Value>, Rejection> {
    let created = control.become_node(&control.require_standalone()?.create_cluster())?;
    info!(%joiner, "another node asks to join; restarting as the first node of a cluster");
    Ok(created)
}

async fn remove(
    State(control): State<ClusterControl>,
    Json(node): Json<u64>,
) -> Result<Json<Removal>, Rejection> {
    control.require_member()?;
    let node = NodeId(node);
    let (is_gone, n_queues) = control
        .node
        .with_metadata(|metadata| (metadata.is_forgotten(node), sole_replicas(metadata, node)));
    if n_queues > 0 {
        return Ok(Json(Removal::Refused(format!(
            "it has the only in-sync replica of {n_queues} queues: {}",
            advice::for_sole_replicas(&control.node, node)
        ))));
    }
    if let Err(reason) = control.await_restoration_from(node).await {
        return Ok(Json(Removal::Refused(reason)));
    }
    if !is_gone {
        control.forget(node).await?;
    }
    Ok(Json(Removal::Removed))
}

/// Frees a member's name for a node that has come back without its data.
async fn replace(
    State(control): State<ClusterControl>,
    Json(name): Json<String>,
) -> Result<Json<Value>, Rejection> {
    control.require_member()?;
    match control.node.with_metadata(|metadata| replacement(metadata, &name)) {
        None => {}
        Some(Replacement::Rename { node, address, n_queues }) => {
            // A starting node does not wait for a replaced one. `Replace` ignores a live node.
            control.consensus.await_lease_end(node).await;
            let lost = format!("{name}-lost-{node}");
            let rename = ClusterCommand::SetIdentity { node, name: lost.as_str().into(), address };
            control.decide(rename).await?;
            control.decide(ClusterCommand::Replace { node }).await?;
            warn!(
                "{name} has come back without its data, which had the only in-sync replica of \
                 {n_queues} queues. They are down: {}. Then run `leveret ctl forget_cluster_node {lost}`",
                advice::for_sole_replicas(&control.node, node)
            );
        }
        Some(Replacement::Forget(node)) => {
            control.forget(node).await?;
            warn!("{name} has come back without its data, and joins as a new node");
        }
    }
    Ok(Json(json!({})))
}

async fn join_cluster(
    State(control): State<ClusterControl>,
    Json(Named { node: target }): Json<Named>,
) -> Result<Json<Value>, Rejection> {
    // The stored record has the current peers.
    let record = super::membership::read_member(&control.data_dir)?;
    let joiner = Joiner {
        settings: control.require_settings()?,
        record: record.as_ref(),
        count_messages: &|| super::count_messages(&control.node),
        reset: None,
        level_max: control.level_max(),
    };
    match joiner.join(&target).await? {
        Some(joined) => control.become_node(&joined),
        None => Ok(super::responses::already_member()),
    }
}
