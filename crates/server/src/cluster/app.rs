//! The state of the broker within its process, which RabbitMQ calls the *app*: `stop_app` stops the
//! broker and keeps the process, so that a container lives on while a script joins a cluster.

use crate::clock::Clock;
use axum::Router;
use axum::extract::{Json, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use leveret_ctl::control_api::{APP, AppState, AppStatus, STOP, STOP_APP};
use leveret_engine::Timestamp;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a node reports that it is starting, in milliseconds, before it reports that it waits
/// for other nodes. Every start of a member waits briefly.
const BRIEF_WAIT_MS: u64 = 5000;

/// The delay before an order is carried out, which lets the HTTP response go out first.
const RESPONSE_DELAY: Duration = Duration::from_millis(100);

/// A request that ends the current run of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Exit,
    StopApp,
    StartApp,
}

#[derive(Clone, Copy)]
struct Status {
    state: AppState,
    since: Timestamp,
    order: Option<Order>,
}

/// The app's state and the pending order, shared by the main loop and the control routes.
pub(crate) struct App {
    node_name: String,
    clock: Clock,
    status: watch::Sender<Status>,
}

impl App {
    pub(crate) fn new(node_name: &str, state: AppState) -> Arc<Self> {
        let clock = Clock::start();
        let status = watch::Sender::new(Status { state, since: clock.now(), order: None });
        Arc::new(Self { node_name: node_name.to_owned(), clock, status })
    }

    pub(crate) fn set_state(&self, state: AppState) {
        let since = self.clock.now();
        self.status.send_modify(|status| *status = Status { state, since, ..*status });
    }

    pub(super) fn give(&self, order: Order) {
        self.status.send_modify(|status| {
            if status.order != Some(Order::Exit) {
                status.order = Some(order);
            }
        });
    }

    /// Waits for an order. `stop_app` lets a recovery finish, which may find messages to protect,
    /// but interrupts a wait for other nodes.
    pub(crate) async fn next_order(&self) -> Order {
        let is_due = |status: &Status| match status.order {
            Some(Order::StopApp) => !matches!(status.state, AppState::Starting | AppState::Stopped),
            order => order.is_some(),
        };
        let order = self.status.subscribe().wait_for(is_due).await.ok().and_then(|it| it.order);
        tokio::time::sleep(RESPONSE_DELAY).await;
        order.unwrap_or(Order::Exit)
    }

    /// Returns the routes that the control socket has in every state.
    pub(crate) fn router(self: &Arc<Self>) -> Router {
        let router = Router::new().route(APP, get(status)).route(STOP_APP, post(stop_app));
        router.with_state(Arc::clone(self))
    }

    /// Returns the router used during startup, which answers most requests with 503. A cluster
    /// node stays in this phase until a majority of nodes is reachable.
    pub(crate) fn starting_router(self: &Arc<Self>) -> Router {
        let reason = "this broker is starting; a cluster node waits for a majority of the nodes, so start the others and check this node's log";
        self.idle_router("starting", reason)
    }

    /// Returns the routes of a broker that does not run. Any other request gets status 503 with
    /// `error` and `reason`.
    pub(crate) fn idle_router(self: &Arc<Self>, error: &str, reason: &str) -> Router {
        let body = serde_json::json!({"error": error, "reason": reason});
        let router = Router::new().route(STOP, post(exit)).with_state(Arc::clone(self));
        let refuse = async move || (StatusCode::SERVICE_UNAVAILABLE, Json(body));
        router.merge(self.router()).fallback(refuse)
    }
}

async fn status(State(app): State<Arc<App>>) -> Json<AppStatus> {
    let Status { state, since, .. } = *app.status.borrow();
    let is_brief = state == AppState::Waiting && app.clock.now().since(since) < BRIEF_WAIT_MS;
    let state = if is_brief { AppState::Starting } else { state };
    Json(AppStatus { node: app.node_name.clone(), state })
}

async fn stop_app(State(app): State<Arc<App>>) -> StatusCode {
    let is_stopped = app.status.borrow().state == AppState::Stopped;
    if !is_stopped {
        app.give(Order::StopApp);
    }
    StatusCode::NO_CONTENT
}

async fn exit(State(app): State<Arc<App>>) -> StatusCode {
    app.give(Order::Exit);
    StatusCode::NO_CONTENT
}
