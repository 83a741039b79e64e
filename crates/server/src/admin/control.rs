//! The control socket: a Unix socket in the data directory. It serves the management API without a
//! password, plus the local-only routes for backup, configuration, cluster membership and shutdown.
//!
//! There is no authentication, because an account that can open the socket can also read and change
//! the files beside it.

use crate::cluster::app::App;
use crate::config::additions::Additions;
use crate::config::{Config, aliases};
use crate::net::http;
use crate::storage::backup::{BackupError, BackupSources};
use axum::extract::{Json, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use leveret_ctl::SocketPath;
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

/// The pause after a failed accept, such as when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A control socket request that the main loop handles.
#[derive(Debug)]
pub(crate) enum ControlRequest {
    ConfigChange(ConfigChange),
    Stop,
}

/// A change of configuration values that lasts until the next reload or restart.
#[derive(Debug)]
pub(crate) struct ConfigChange {
    /// The new values, in the structure of the configuration file.
    pub(crate) values: toml::Table,
    /// Receives the result, or the reason for a rejection.
    pub(crate) reply: oneshot::Sender<Result<(), String>>,
}

/// The state of the local-only routes.
#[derive(Clone)]
pub(crate) struct ControlState {
    pub(crate) sources: BackupSources,
    pub(crate) config: watch::Receiver<Arc<Config>>,
    pub(crate) additions: Arc<Additions>,
    pub(crate) requests: mpsc::Sender<ControlRequest>,
}

/// Binds the control socket. A failure is logged and not fatal, since only local commands need it.
pub(crate) fn listen(data_dir: &Path) -> Option<UnixListener> {
    let path = data_dir.join(SOCKET);
    // This process holds the directory lock, so an existing socket file is stale.
    let _ = fs::remove_file(&path);
    let opened = SocketPath::new(&path).and_then(|socket| {
        let listener = UnixListener::bind(socket.as_path())?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(listener)
    });
    opened
        .inspect_err(|error| {
            let path = path.display();
            warn!(%path, %error, "cannot open the control socket; `leveret ctl` needs --url and backups are unavailable");
        })
        .ok()
}

/// Returns the router used during startup, which answers most requests with 503. A cluster node
/// stays in this phase until a majority of nodes is reachable.
pub(crate) fn starting(app: &Arc<App>) -> axum::Router {
    let reason = "this broker is starting; a cluster node waits for a majority of the nodes, so start the others and check this node's log";
    app.idle_router("starting", reason)
}

/// Returns the management API extended with the local-only routes.
pub(crate) fn router(api: axum::Router, state: ControlState) -> axum::Router {
    let local = axum::Router::new()
        .route(BACKUP, post(backup))
        .route(CONFIGURATION, get(configuration).post(change))
        .route(STOP, post(stop))
        .with_state(state);
    api.merge(local)
}

/// Accepts connections until the task is dropped. Each connection uses the router that is current
/// when it arrives. Once `closing` is set, connections close after their in-flight request.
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
                debug!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn configuration(State(state): State<ControlState>) -> Response {
    let shown = state.additions.shown_with(&state.config.borrow());
    match shown.and_then(toml::Table::try_from) {
        Ok(mut values) => {
            aliases::add_former_names(&mut values);
            Json(values).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn stop(State(state): State<ControlState>) -> StatusCode {
    // The send fails if the broker is already shutting down.
    drop(state.requests.send(ControlRequest::Stop).await);
    StatusCode::NO_CONTENT
}

async fn change(State(state): State<ControlState>, Json(values): Json<toml::Table>) -> Response {
    let (reply, changed) = oneshot::channel();
    // During shutdown the send fails. Dropping the returned request drops its sender, which ends
    // the wait below.
    drop(state.requests.send(ControlRequest::ConfigChange(ConfigChange { values, reply })).await);
    match changed.await.unwrap_or_else(|_| Err("the broker is shutting down".to_owned())) {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(reason) => {
            let body = serde_json::json!({"error": "not_changed", "reason": reason});
            (StatusCode::BAD_REQUEST, Json(body)).into_response()
        }
    }
}

async fn backup(
    State(ControlState { sources, .. }): State<ControlState>,
    Json(request): Json<BackupRequest>,
) -> Response {
    let to = request.to.clone();
    let result = tokio::task::spawn_blocking(move || sources.backup(&request.to)).await;
    match result {
        Ok(Ok(bytes)) => {
            info!(to = %to.display(), bytes, "backup completed");
            Json(BackupDone { bytes }).into_response()
        }
        Ok(Err(error)) => backup_failed(&error),
        Err(panicked) => (StatusCode::INTERNAL_SERVER_ERROR, panicked.to_string()).into_response(),
    }
}

fn backup_failed(error: &BackupError) -> Response {
    warn!(%error, "backup failed");
    let status = match error {
        BackupError::Exists(_) | BackupError::Relative(_) => StatusCode::BAD_REQUEST,
        BackupError::Store(_) | BackupError::Meta(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let body = serde_json::json!({"error": "no_backup", "reason": error.to_string()});
    (status, Json(body)).into_response()
}
