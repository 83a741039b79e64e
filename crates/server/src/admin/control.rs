//! The socket in the data directory: the management API for the account that the broker runs in, which needs no
//! password there, and what concerns this machine only.
//!
//! Whoever can open the socket can also read and change the files beside it, so there is nothing to protect from it.

use crate::config::Config;
use crate::net::http;
use crate::storage::backup::{BackupError, Sources};
use axum::extract::{Json, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use leveret_ctl::control_api::{BACKUP, BackupDone, BackupRequest, CONFIGURATION, SOCKET, STOP};
use leveret_management::Client;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{debug, info, warn};

/// How long the loop rests when the system has no descriptor left.
const EXHAUSTED_REST: Duration = Duration::from_millis(200);

/// What somebody on this machine wants of the broker as a whole.
#[derive(Debug)]
pub(crate) enum Order {
    Change(Change),
    Stop,
}

/// Values that are to be in force until the configuration is read again.
#[derive(Debug)]
pub(crate) struct Change {
    /// As the configuration file has them.
    pub(crate) values: toml::Table,
    /// Whoever wants to know whether they are, and why not.
    pub(crate) answer: oneshot::Sender<Result<(), String>>,
}

/// What only this machine can ask for.
#[derive(Clone)]
pub(crate) struct Machine {
    pub(crate) sources: Sources,
    pub(crate) config: watch::Receiver<Arc<Config>>,
    pub(crate) orders: mpsc::Sender<Order>,
}

/// Opens the socket. A broker without one goes on: only local commands miss it.
pub(crate) fn listen(data_dir: &Path) -> Option<UnixListener> {
    let path = data_dir.join(SOCKET);
    // The directory is held by this process, so nobody listens on what an earlier one left.
    let _gone = fs::remove_file(&path);
    let opened = UnixListener::bind(&path).and_then(|listener| {
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(listener)
    });
    opened
        .inspect_err(|error| {
            let path = path.display();
            warn!(%path, %error, "no local socket: `leveret ctl` needs --url, and there are no backups");
        })
        .ok()
}

/// What is served there while the broker starts, which for a node of a cluster takes until others are there.
pub(crate) fn starting() -> axum::Router {
    let reason = "this broker is starting; a node of a cluster waits until a majority of the nodes is there: start them, and see \
                  the log of this one";
    let body = serde_json::json!({"error": "starting", "reason": reason});
    axum::Router::new().fallback(async move || (StatusCode::SERVICE_UNAVAILABLE, Json(body)))
}

/// What is served there: the API, and what only this machine can ask for.
pub(crate) fn router(api: axum::Router, machine: Machine) -> axum::Router {
    let own = axum::Router::new()
        .route(BACKUP, post(backup))
        .route(CONFIGURATION, get(configuration).post(change))
        .route(STOP, post(stop))
        .with_state(machine);
    api.merge(own)
}

/// Accepts until the task is dropped, and serves each client with the router of that moment; what is in flight ends after
/// `closing` says so.
pub(crate) async fn run(
    listener: UnixListener,
    router: watch::Receiver<axum::Router>,
    closing: watch::Receiver<bool>,
) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let (router, closing) = (router.borrow().clone(), closing.clone());
                tokio::spawn(http::serve(stream, Client::Trusted, router, closing));
            }
            Err(error) => {
                debug!(%error, "accept");
                tokio::time::sleep(EXHAUSTED_REST).await;
            }
        }
    }
}

async fn configuration(State(machine): State<Machine>) -> Response {
    let config = machine.config.borrow().without_secrets();
    match toml::Table::try_from(config) {
        Ok(values) => Json(values).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn stop(State(machine): State<Machine>) -> StatusCode {
    // Nobody takes it if the broker is ending already.
    drop(machine.orders.send(Order::Stop).await);
    StatusCode::NO_CONTENT
}

async fn change(State(machine): State<Machine>, Json(values): Json<toml::Table>) -> Response {
    let (answer, changed) = oneshot::channel();
    // A broker that is ending does not take it. What comes back then goes, and whoever would have answered with it.
    drop(machine.orders.send(Order::Change(Change { values, answer })).await);
    match changed.await.unwrap_or_else(|_| Err("the broker is ending".to_owned())) {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(reason) => {
            let body = serde_json::json!({"error": "not_changed", "reason": reason});
            (StatusCode::BAD_REQUEST, Json(body)).into_response()
        }
    }
}

async fn backup(
    State(Machine { sources, .. }): State<Machine>,
    Json(wanted): Json<BackupRequest>,
) -> Response {
    let to = wanted.to.clone();
    let made = tokio::task::spawn_blocking(move || sources.backup(&wanted.to)).await;
    match made {
        Ok(Ok(bytes)) => {
            info!(to = %to.display(), bytes, "backup made");
            Json(BackupDone { bytes }).into_response()
        }
        Ok(Err(error)) => refused(&error),
        Err(panicked) => (StatusCode::INTERNAL_SERVER_ERROR, panicked.to_string()).into_response(),
    }
}

fn refused(error: &BackupError) -> Response {
    warn!(%error, "no backup made");
    let status = match error {
        BackupError::Exists(_) | BackupError::Relative(_) => StatusCode::BAD_REQUEST,
        BackupError::Store(_) | BackupError::Meta(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let body = serde_json::json!({"error": "no_backup", "reason": error.to_string()});
    (status, Json(body)).into_response()
}
