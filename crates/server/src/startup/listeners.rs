//! The TCP listeners. They are bound early, so that an unusable address fails the start before
//! recovery, and they listen only once the broker is ready.

use super::service_bus::{self, Port};
use super::services::{Listener, ListenerKind, Role};
use super::{Server, StartError, amqp10};
use crate::config::tls::TlsService;
use crate::net::connection_task::Context;
use crate::net::http;
use crate::net::late_changes;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::listener::{self, Bound, ListenError, accept, address};
use crate::net::port_sharing::SecondaryProtocol;
use crate::net::proxy::Proxies;
use crate::net::tls::{Acceptors, Certificates, ClientTls, TlsError};
use crate::net::workers::Workers;
use axum::Router;
use axum::http::header::{LOCATION, STRICT_TRANSPORT_SECURITY};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use axum::routing::get;
use leveret_api::sign_on::SignOn;
use leveret_auth::oauth2::sign_on;
use leveret_config::Config;
use leveret_engine::view::BoxFuture;
use leveret_management::Management;
use leveret_management::service_bus::service_bus_router;
use leveret_protocol::connection::Connection;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// The interval at which a closing listener's task is checked.
const CLOSE_POLL: Duration = Duration::from_millis(1);

/// A listener that is bound but not yet listening.
pub(super) struct BoundListener {
    kind: ListenerKind,
    socket: Bound,
}

impl BoundListener {
    pub(super) fn endpoint(&self) -> Listener {
        Listener { kind: self.kind, address: self.socket.address() }
    }
}

/// A listener and its accept loop.
pub(super) struct OpenListener {
    pub(super) endpoint: Listener,
    task: AbortHandle,
    /// Ends the connections of an HTTP listener.
    closing: watch::Sender<bool>,
}

impl OpenListener {
    /// Makes the HTTP connections close after their in-flight request.
    pub(super) fn end_requests(&self) {
        self.closing.send_replace(true);
    }

    /// Returns once the port is free.
    pub(super) async fn close(self) {
        self.task.abort();
        self.end_requests();
        while !self.task.is_finished() {
            tokio::time::sleep(CLOSE_POLL).await;
        }
    }
}

/// The resources that all listeners share, kept for those that open later.
#[derive(Clone)]
pub(super) struct Serving {
    context: Arc<Context>,
    workers: Workers,
    state: Management,
    api: Router,
    metrics: Router,
}

/// Loads the certificates and keys of all TLS listeners.
pub(crate) fn load_tls(config: &Config) -> Result<Acceptors, TlsError> {
    let listeners = ListenerKind::configured(config);
    let needed: Vec<_> = listeners.filter_map(|(kind, _)| kind.tls()).collect();
    Acceptors::load_sections(config, &needed)
}

/// Binds the addresses of all listeners.
pub(super) fn bind(config: &Config) -> Result<Vec<BoundListener>, StartError> {
    let mut all = Vec::new();
    for (kind, texts) in ListenerKind::configured(config) {
        all.extend(bind_kind(kind, texts)?);
    }
    Ok(all)
}

/// Binds the addresses of one kind of listener.
pub(super) fn bind_kind(
    kind: ListenerKind,
    texts: &[String],
) -> Result<Vec<BoundListener>, StartError> {
    let failed = |source| StartError::Listen { key: kind.key(), source };
    let mut all = Vec::new();
    for listen in address::resolve(texts).map_err(failed)? {
        let socket = listener::bind(listen.address, listen.ipv6_only).map_err(failed)?;
        all.push(BoundListener { kind, socket });
    }
    Ok(all)
}

impl Server {
    /// Returns the open listeners.
    pub(crate) fn listeners(&self) -> Vec<Listener> {
        self.listeners.iter().map(|listener| listener.endpoint).collect()
    }

    /// Starts listening and spawns an accept loop for each listener.
    pub(super) fn serve_listeners(
        &mut self,
        config: &Config,
        listeners: Vec<BoundListener>,
        state: &Management,
    ) -> Result<(), StartError> {
        let sign_on = sign_on::Plan::new(config).start(Arc::clone(&self.clock) as _);
        let context = Context { node: Arc::clone(&self.node), clock: Arc::clone(&self.clock) };
        let serving = Serving {
            context: Arc::new(context),
            workers: Workers::for_runtime().map_err(StartError::Threads)?,
            state: state.clone(),
            api: late_changes::guard(api_router(config, state, sign_on), &self.node, &self.clock),
            metrics: metrics_router(config, state),
        };
        for listener in listeners {
            self.serve_listener(config, listener, &serving)?;
        }
        self.serving = Some(serving);
        Ok(())
    }

    /// Starts listening and spawns the accept loop.
    pub(super) fn serve_listener(
        &mut self,
        config: &Config,
        listener: BoundListener,
        serving: &Serving,
    ) -> Result<(), StartError> {
        let endpoint = listener.endpoint();
        let BoundListener { kind, socket } = listener;
        let failed = |source| StartError::Listen { key: kind.key(), source };
        let backlog = config.amqp.backlog;
        let tls = kind.tls().map(|service| self.live.acceptors.subscribe(service));
        let closing = watch::Sender::new(false);
        let task = match kind.role() {
            Role::Amqp => {
                let secondaries = self.secondaries(config, &serving.state, tls.is_some());
                let mut acceptor = self.acceptor(tls, serving);
                acceptor.secondaries = Some(secondaries.into());
                let serve = move |socket| -> BoxFuture<'static, ()> {
                    Box::pin(acceptor.clone().run::<Connection>(socket))
                };
                self.serve_clients(socket, backlog, serve)
            }
            Role::WebAmqp(settings) => {
                let live = self.live.config.subscribe();
                let protocol = self.protocol(kind, || settings(live));
                self.serve_protocol(socket, backlog, protocol, self.acceptor(tls, serving))
            }
            Role::Protocol(settings) => {
                let protocol = self.protocol(kind, || settings(config));
                self.serve_protocol(socket, backlog, protocol, self.acceptor(tls, serving))
            }
            Role::Stream(settings) => {
                let live = self.live.config.subscribe();
                let protocol = self.protocol(kind, || settings(config, live));
                self.serve_protocol(socket, backlog, protocol, self.acceptor(tls, serving))
            }
            Role::Mqtt(settings) => {
                let hub = self.mqtt_hub(config);
                let protocol = self.protocol(kind, || settings(config, hub));
                self.serve_protocol(socket, backlog, protocol, self.acceptor(tls, serving))
            }
            Role::Management => socket.listen(backlog).map(|socket| {
                let proxies = Proxies::Management(self.live.config.subscribe());
                let api = serving.api.clone();
                let run = http::run_behind(proxies, socket, tls, api, closing.subscribe());
                self.background.spawn(run)
            }),
            Role::Metrics => socket.listen(backlog).map(|socket| {
                let run = http::run(socket, tls, serving.metrics.clone(), closing.subscribe());
                self.background.spawn(run)
            }),
        };
        self.listeners.push(OpenListener { endpoint, task: task.map_err(failed)?, closing });
        Ok(())
    }

    /// Returns the settings that a service's listeners share. The first listener creates them.
    fn protocol(
        &mut self,
        kind: ListenerKind,
        create: impl FnOnce() -> ProtocolListener,
    ) -> ProtocolListener {
        self.protocols.entry(kind.service()).or_insert_with(create).clone()
    }

    fn serve_protocol(
        &mut self,
        socket: Bound,
        backlog: u32,
        protocol: ProtocolListener,
        acceptor: accept::Acceptor,
    ) -> Result<AbortHandle, ListenError> {
        self.serve_clients(socket, backlog, move |socket| protocol.run(acceptor.clone(), socket))
    }

    /// Returns the further protocols of an AMQP listener.
    fn secondaries(
        &self,
        config: &Config,
        state: &Management,
        has_tls: bool,
    ) -> Vec<SecondaryProtocol> {
        let mut secondaries = vec![amqp10::secondary(self.live.config.subscribe())];
        if let Some(keys) = service_bus::keys(config) {
            let certificates = (!config.amqp.tls_listen.is_empty())
                .then(|| self.live.acceptors.subscribe(TlsService::Amqp));
            let port = if has_tls { Port::Tls } else { Port::Plain(certificates) };
            let keys = service_bus::screened(keys, &self.node, &self.clock);
            secondaries.push(amqp10::service_bus_websocket(self.live.config.subscribe()));
            let router = |scheme| {
                let router = service_bus_router(state.clone(), keys.clone(), scheme);
                late_changes::guard(router, &self.node, &self.clock)
            };
            secondaries.extend(service_bus::secondaries(router, port, &self.closing.subscribe()));
        }
        secondaries
    }

    fn acceptor(&self, tls: Option<Certificates>, serving: &Serving) -> accept::Acceptor {
        let config = Some(self.live.config.subscribe());
        accept::Acceptor {
            proxies: Proxies::Amqp(self.live.config.subscribe()),
            tls: tls.map(|certificates| ClientTls { certificates, config }),
            slots: self.slots.clone(),
            context: Arc::clone(&serving.context),
            workers: serving.workers.clone(),
            secondaries: None,
            tcp_keepalive: self.live.config.borrow().amqp.tcp_keepalive,
        }
    }

    /// Runs a client listener, which the maintenance mode closes and opens.
    fn serve_clients(
        &mut self,
        socket: Bound,
        backlog: u32,
        serve: impl Fn(TcpListener) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Result<AbortHandle, ListenError> {
        let run = self.maintenance.listeners().attach(socket, backlog, serve)?;
        let links_started = self.links.started();
        // Clients wait in the backlog meanwhile.
        Ok(self.accepting.spawn(async move {
            links_started.await;
            run.await;
        }))
    }
}

fn api_router(config: &Config, state: &Management, sign_on: SignOn) -> Router {
    let router = state.clone().router();
    let mut router = leveret_management::sign_on::add_to(router, sign_on);
    if config.management.disable_basic_auth {
        router = leveret_management::without_basic_auth(router);
    }
    with_hsts(&config.management.hsts_policy, with_prefix(&config.management.path_prefix, router))
}

/// Adds `Strict-Transport-Security` to every response, unless `policy` is empty. Plain listeners
/// send it too, because a proxy in front of them may serve HTTPS.
fn with_hsts(policy: &str, router: Router) -> Router {
    let Some(value) =
        HeaderValue::from_bytes(policy.as_bytes()).ok().filter(|value| !value.is_empty())
    else {
        return router;
    };
    router.layer(axum::middleware::map_response(move |mut response: Response| {
        response.headers_mut().insert(STRICT_TRANSPORT_SECURITY, value.clone());
        std::future::ready(response)
    }))
}

fn metrics_router(config: &Config, state: &Management) -> Router {
    let mut router = state.clone().metrics_router(&config.prometheus.path);
    if config.prometheus.return_per_object_metrics {
        router = leveret_management::with_per_object_metrics(router);
    }
    if config.prometheus.authentication.enabled {
        return state.clone().for_monitors_only(router);
    }
    router
}

/// Nests a router below a path prefix, which may be empty.
fn with_prefix(prefix: &str, router: Router) -> Router {
    match prefix.trim_end_matches('/') {
        "" => router,
        // The web UI's links are relative, so its address must end in a slash.
        prefix => {
            let last = prefix.rsplit('/').next().unwrap_or_default();
            let location = format!("./{last}/").into_bytes();
            let redirect = (StatusCode::TEMPORARY_REDIRECT, [(LOCATION, location)]);
            let below = Router::new().nest(&format!("{prefix}/"), router);
            below.route(prefix, get(redirect))
        }
    }
}
