//! The TCP listeners. They are bound early, so that an unusable address fails the start before
//! recovery, and they listen only once the broker is ready.

use super::{Protocol, Server, StartError};
use crate::config::Config;
use crate::config::tls::TlsService;
use crate::net::connection_task::Context;
use crate::net::http;
use crate::net::listener::{self, Bound, accept, address};
use crate::net::proxy::Proxies;
use crate::net::tls::ClientTls;
use crate::net::workers::Workers;
use axum::Router;
use axum::response::Redirect;
use axum::routing::get;
use leveret_auth::oauth2::sign_on;
use leveret_management::State;
use leveret_management::sign_on::SignOn;
use leveret_protocol::Connection;
use std::net::SocketAddr;
use std::sync::Arc;

/// A listener that is bound but not yet listening.
pub(super) struct BoundListener {
    /// The configuration key, for errors.
    key: &'static str,
    protocol: Protocol,
    socket: Bound,
}

impl BoundListener {
    pub(super) fn endpoint(&self) -> (Protocol, SocketAddr) {
        (self.protocol, self.socket.address())
    }
}

/// Binds the addresses of all listeners.
pub(super) fn bind(config: &Config) -> Result<Vec<BoundListener>, StartError> {
    let mut all = Vec::new();
    for (key, protocol, texts) in [
        ("amqp.listen", Protocol::Amqp, &config.amqp.listen),
        ("amqp.tls_listen", Protocol::Amqps, &config.amqp.tls_listen),
        ("management.listen", Protocol::Http, &config.management.listen),
        ("management.tls_listen", Protocol::Https, &config.management.tls_listen),
        ("prometheus.listen", Protocol::Prometheus, &config.prometheus.listen),
        ("prometheus.tls_listen", Protocol::PrometheusTls, &config.prometheus.tls_listen),
    ] {
        let failed = |source| StartError::Listen { key, source };
        for listen in address::resolve(texts).map_err(failed)? {
            let socket = listener::bind(listen.address, listen.ipv6_only).map_err(failed)?;
            all.push(BoundListener { key, protocol, socket });
        }
    }
    Ok(all)
}

impl Server {
    /// Starts listening and spawns an accept loop for each listener.
    pub(super) fn serve_listeners(
        &mut self,
        config: &Config,
        listeners: Vec<BoundListener>,
        state: &State,
    ) -> Result<(), StartError> {
        let context =
            Arc::new(Context { node: Arc::clone(&self.node), clock: Arc::clone(&self.clock) });
        let workers = Workers::for_runtime().map_err(StartError::Threads)?;
        let sign_on = sign_on::Plan::new(config, &self.live.additions.management.oauth)
            .start(Arc::clone(&self.clock) as _);
        let (api, metrics) = (api_router(config, state, sign_on), metrics_router(config, state));
        for BoundListener { key, protocol, socket } in listeners {
            let failed = |source| StartError::Listen { key, source };
            let backlog = config.amqp.backlog;
            let tls = tls_service(protocol).map(|service| self.live.acceptors.subscribe(service));
            let closing = self.closing.subscribe();
            match protocol {
                Protocol::Amqp | Protocol::Amqps => {
                    let config = Some(self.live.config.subscribe());
                    let acceptor = accept::Acceptor {
                        proxies: Proxies::Amqp(self.live.config.subscribe()),
                        tls: tls.map(|certificates| ClientTls { certificates, config }),
                        slots: self.slots.clone(),
                        context: Arc::clone(&context),
                        workers: workers.clone(),
                    };
                    let serve = move |socket| acceptor.clone().run::<Connection>(socket);
                    let run = self.maintenance.listeners().attach(socket, backlog, serve);
                    let (run, links_started) = (run.map_err(failed)?, self.links.started());
                    // Clients wait in the backlog meanwhile.
                    self.accepting.spawn(async move {
                        links_started.await;
                        run.await;
                    })
                }
                Protocol::Http | Protocol::Https => {
                    let socket = socket.listen(backlog).map_err(failed)?;
                    let proxies = Proxies::Management(self.live.config.subscribe());
                    let run = http::run_behind(proxies, socket, tls, api.clone(), closing);
                    self.background.spawn(run)
                }
                Protocol::Prometheus | Protocol::PrometheusTls => {
                    let socket = socket.listen(backlog).map_err(failed)?;
                    self.background.spawn(http::run(socket, tls, metrics.clone(), closing))
                }
            };
        }
        Ok(())
    }
}

/// Returns the service whose TLS settings a listener uses, or `None` for a plain listener.
fn tls_service(protocol: Protocol) -> Option<TlsService> {
    match protocol {
        Protocol::Amqps => Some(TlsService::Amqp),
        Protocol::Https => Some(TlsService::Management),
        Protocol::PrometheusTls => Some(TlsService::Prometheus),
        Protocol::Amqp | Protocol::Http | Protocol::Prometheus => None,
    }
}

fn api_router(config: &Config, state: &State, sign_on: SignOn) -> Router {
    let mut router = sign_on.add_to(leveret_management::router(state.clone()));
    if config.management.disable_basic_auth {
        router = leveret_management::without_basic_auth(router);
    }
    with_prefix(&config.management.path_prefix, router)
}

fn metrics_router(config: &Config, state: &State) -> Router {
    let mut router = leveret_management::metrics_router(state.clone(), &config.prometheus.path);
    if config.prometheus.return_per_object_metrics {
        router = leveret_management::with_per_object_metrics(router);
    }
    if config.prometheus.authentication.enabled {
        return leveret_management::for_monitors_only(router, state.clone());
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
            let redirect = Redirect::temporary(&format!("./{last}/"));
            let below = Router::new().nest(&format!("{prefix}/"), router);
            below.route(prefix, get(redirect))
        }
    }
}
