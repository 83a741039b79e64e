//! Sends the changes of the history to the peers, and receives theirs.
//!
//! A node sends all records that it has, including those of other nodes, so a node that joins also
//! gets the history of one that is lost. The route exists only on connections between nodes.

use super::HistoryService;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::post;
use leveret_engine::view::PeerRequest;
use leveret_management::history::Record;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::debug;

/// The path, with the version of the records' format. A node that lacks it responds with 404.
const PATH: &str = "/leveret/history/1";

/// The most records in one request, and the size limit of a request in bytes.
const BATCH_RECORDS: usize = 200;
const BODY_BYTES_MAX: usize = 64 << 20;

/// The shortest time between two rounds of requests.
const PAUSE: Duration = Duration::from_secs(1);

/// The part of the archive that a peer has.
#[derive(Clone, Copy)]
struct Progress {
    /// The peer's process. Another one may have lost records.
    run_id: u64,
    version: u64,
}

pub(super) fn router(service: Arc<HistoryService>) -> Router {
    let route = post(receive).layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
    Router::new().route(PATH, route).with_state(service)
}

/// Merges a list of records, and responds with the id of this process.
async fn receive(
    State(service): State<Arc<HistoryService>>,
    body: Bytes,
) -> Result<String, StatusCode> {
    let merge = move || {
        let records: Vec<Record> = serde_json::from_slice(&body).ok()?;
        service.state.samples.archive().merge(records, service.clock.now());
        Some(service.run_id.to_string())
    };
    spawn_blocking(merge).await.ok().flatten().ok_or(StatusCode::BAD_REQUEST)
}

/// Brings the live peers up to date after each change. Runs until it is dropped.
pub(super) async fn send_changes(service: Arc<HistoryService>) {
    let mut known = HashMap::<Arc<str>, Progress>::new();
    loop {
        service.changed.notified().await;
        let me = service.node.membership().map(|me| me.node);
        let peers: Vec<_> = service.node.with_metadata(|metadata| {
            let live = metadata.nodes().filter(|(id, node)| Some(*id) != me && node.is_live());
            live.map(|(_, node)| Arc::clone(&node.name)).collect()
        });
        let mut updates = JoinSet::new();
        for peer in peers {
            let service = Arc::clone(&service);
            let progress = known.get(&peer).copied();
            updates.spawn(async move {
                let progress = update(&service, &peer, progress).await?;
                Some((peer, progress))
            });
        }
        known = updates.join_all().await.into_iter().flatten().collect();
        tokio::time::sleep(PAUSE).await;
    }
}

/// Sends a peer the records that it lacks, until a request fails. Returns its progress, or `None`
/// if that is unknown.
async fn update(service: &HistoryService, peer: &str, known: Option<Progress>) -> Option<Progress> {
    let mut progress = match known {
        Some(progress) => progress,
        None => Progress { run_id: send(service, peer, &[]).await?, version: 0 },
    };
    let changes = service.state.samples.archive().changes_since(progress.version);
    for batch in changes.chunks(BATCH_RECORDS) {
        match send(service, peer, batch).await {
            Some(run_id) if run_id == progress.run_id => progress.version = batch.last()?.0,
            Some(run_id) => return Some(Progress { run_id, version: 0 }),
            None => break,
        }
    }
    Some(progress)
}

/// Returns the id of the peer's process if it has accepted the records.
async fn send(service: &HistoryService, peer: &str, changes: &[(u64, Record)]) -> Option<u64> {
    let records: Vec<_> = changes.iter().map(|(_, record)| record).collect();
    let body = serde_json::to_vec(&records).ok()?;
    let request = PeerRequest { method: "POST".into(), path: PATH.into(), headers: vec![], body };
    let response = service.state.admin.ask_peer(peer, request).await;
    let response = response.inspect_err(|error| debug!(%error, "cannot send the history")).ok()?;
    if response.status != 200 {
        return None;
    }
    String::from_utf8(response.body).ok()?.parse().ok()
}
