//! [`Server::start_as`] and its phases. Every configuration error is reported before the first
//! client can connect.

use super::listeners::{self, BoundListener};
use super::recovery::{self, RecoveredNode};
use super::service_bus::{self, Entities};
use super::services::Listener;
use super::settings::limit;
use super::{Live, Protocol, Server, ServerInfo, StartError, definitions, timers};
use crate::admin::backend::ServerAdmin;
use crate::admin::control::{self, ControlState};
use crate::admin::process_view::{ProcessInfo, ProcessView};
use crate::clock::Clock;
use crate::cluster::app::App;
use crate::cluster::routes::ClusterControl;
use crate::cluster::start::{ClusterEndpoint, ControlPlane};
use crate::cluster::{
    self, ClusterView, GracefulStop, Maintenance, MajorityWatch, PeerHttpService,
};
use crate::config::formation::Formation;
use crate::history::HistoryService;
use crate::links::LinkService;
use crate::monitor::alarm_events::AlarmEvents;
use crate::monitor::alarms::Thresholds;
use crate::monitor::resources;
use crate::monitor::traces::{self, Exporter};
use crate::monitor::webhook::{self, WebhookClient};
use crate::net::late_changes;
use crate::net::listener::accept::ConnectionSlots;
use crate::net::tls::Acceptors;
use crate::random::random;
use crate::storage::backup::BackupSources;
use crate::storage::data_dir::DataDir;
use crate::storage::{object_watch, paging, with_replays};
use axum::Router;
use leveret_auth::Chain;
use leveret_auth::oauth2::Keys;
use leveret_config::Config;
use leveret_ctl::control_api::AppState;
use leveret_engine::Timestamp;
use leveret_management::{Management, PasswordHasher};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// The clients for external services. Each is optional.
struct Integrations {
    webhook: Option<WebhookClient>,
    traces: Option<Exporter>,
    tokens: Option<Arc<Keys>>,
}

impl Integrations {
    fn new(config: &Config, clock: &Arc<Clock>) -> Result<Self, StartError> {
        Ok(Self {
            webhook: WebhookClient::new(&config.notices.webhook)?,
            traces: Exporter::new(&config.traces)?,
            tokens: Keys::new(&config.auth.oauth2, Arc::<Clock>::clone(clock))?.map(Arc::new),
        })
    }
}

/// Checks the URLs, CA files and signing keys of the external services, without contacting them.
pub(crate) fn check_integrations(config: &Config) -> Result<(), StartError> {
    definitions::Download::new(config)?;
    let clock = Arc::new(Clock::start());
    let integrations = Integrations::new(config, &clock)?;
    let backends = Chain::new(&config.auth, integrations.tokens, clock);
    backends.map(drop).map_err(StartError::AuthBackends)
}

/// The parts of a [`Server`] that exist before recovery.
struct Process {
    unread_data: Vec<PathBuf>,
    info: ServerInfo,
    tls: Acceptors,
    clock: Arc<Clock>,
    background: JoinSet<()>,
    closing: watch::Sender<bool>,
    data_dir: DataDir,
}

impl Server {
    /// Starts a broker, and reports its progress to `app`. The management API shows
    /// `unread_data`, the directories with RabbitMQ's data.
    pub(crate) async fn start_as(
        config: Config,
        unread_data: Vec<PathBuf>,
        app: Arc<App>,
    ) -> Result<Self, StartError> {
        let config = Arc::new(config);

        // Lock the data directory and load the files that the configuration names.
        let data_dir = DataDir::lock(&config.data_dir)?;
        let tls = listeners::load_tls(&config)?;
        let clock = Arc::new(Clock::start());
        let integrations = Integrations::new(&config, &clock)?;
        let backends =
            Chain::new(&config.auth, integrations.tokens.clone(), Arc::<Clock>::clone(&clock))
                .map_err(StartError::AuthBackends)?;

        let entities = Entities::read(&config)?;

        // Open the control socket before any port, so that a reachable broker always has one.
        let starting = app.starting_router();
        let mut plane = ControlPlane::open(app, data_dir.path(), starting);
        let bound = listeners::bind(&config)?;
        let listeners: Vec<_> = bound.iter().map(BoundListener::endpoint).collect();
        let info = server_info(&config, &data_dir, &listeners);

        // Rebuild the node from disk.
        let mut recovered = recovery::recover(&config, &data_dir, &clock, &mut plane).await?;
        let ControlPlane { app, router, closing, tasks: background } = plane;
        let cluster = recovered.cluster.take();
        let sources = BackupSources {
            messages: Arc::clone(&recovered.store),
            meta: Arc::clone(&recovered.raft.store),
        };
        let process = Process { unread_data, info, tls, clock, background, closing, data_dir };
        let mut server = Self::assemble(&config, process, recovered, cluster.as_ref());
        server.live.view.set_listeners(listeners.iter().map(Listener::view).collect());

        // Start the background tasks and import the definitions.
        server.set_backends(backends, &config, integrations.tokens.clone());
        let mut alarms = AlarmEvents::new(&config.node_name, server.node.views().timeline());
        server.start_integrations(integrations, &alarms);
        server.start_lease_watch();
        let state = server.management_state(&config);
        let import = definitions::load(&state, &config);
        with_replays(&server.node, &config, &server.clock, import).await?;
        server.start_feature_level(config.cluster.feature_level_max).await?;
        if let Some(entities) = entities {
            entities.import((&server.node, &state), &mut server.background).await?;
        }
        service_bus::watch_idle_entities(&config, &state, &mut server.background);
        server.links.stop_if_restored().await.map_err(|error| {
            let reason = format!("cannot stop the links of the restored backup: {error}");
            StartError::Agreement(leveret_cluster::OpenError::Kept(reason))
        })?;
        let history =
            HistoryService::open(server.data_dir.path(), &state, &server.node, &server.clock);
        alarms.resume(|resource| {
            let last = history.last_alarm_event(resource)?;
            (last.event == "alarm.set").then_some(Timestamp(last.timestamp))
        });
        server.start_timers(&state, alarms);

        // Serve peers, clients and local commands.
        server.start_mqtt_hub(&config);
        server.serve_peers(&state, &history);
        server.serve_listeners(&config, bound, &state)?;
        server.links.start(&server.raft.consensus, server.maintenance.listeners());
        history.start(&mut server.background);
        server.history = Some(history);
        let routes = server.control_router(state, cluster, sources);
        drop(router.send_replace(routes.merge(app.router())));
        app.set_state(AppState::Running);
        Ok(server)
    }

    /// Builds the server around a recovered node and takes the first resource readings.
    fn assemble(
        config: &Arc<Config>,
        Process { unread_data, info, tls, clock, background, closing, data_dir }: Process,
        RecoveredNode { storage, node, raft, store, .. }: RecoveredNode,
        cluster: Option<&ClusterEndpoint>,
    ) -> Self {
        if config.mqtt.set_client_id_annotation {
            node.environment()
                .reserved_header
                .get_or_init(|| leveret_protocol_mqtt::CLIENT_ID_HEADER);
        }
        if let Some(interceptors) = super::settings::interceptors(config) {
            node.environment().interceptors.get_or_init(|| interceptors);
        }
        let sockets = resources::sockets_max(resources::descriptor_limit());
        let peer_tls = cluster.and_then(|cluster| cluster.settings.tls.clone());
        let live_config = watch::Sender::new(Arc::clone(config));
        let thresholds = Thresholds::of(config, resources::memory_total());
        let view = Arc::new(ProcessView::new(
            Arc::clone(&node),
            store,
            Arc::clone(&raft.consensus),
            Arc::clone(&clock),
            process_info(config, unread_data, &info, sockets, cluster),
            (thresholds, tls.clone(), peer_tls.clone()),
            live_config.subscribe(),
        ));
        // Check before clients can connect, so that an alarm blocks even the first publish.
        timers::check_alarms(&node, &view, thresholds);
        let stopping = node.membership().map(|me| GracefulStop {
            me,
            node: Arc::clone(&node),
            consensus: Arc::clone(&raft.consensus),
            clock: Arc::clone(&clock),
        });
        let transport = cluster.map(|cluster| Arc::clone(&cluster.transport));
        let majority = MajorityWatch::new(&node, &raft.consensus, transport.clone(), &clock);
        let maintenance =
            Maintenance::new(&node, &raft.consensus, &majority, &clock, data_dir.path());
        let slots = ConnectionSlots::new(sockets);
        let config = live_config.subscribe();
        let links = LinkService::new(&node, &clock, &view, &info, config, slots.clone());
        Self {
            node,
            clock,
            info,
            listeners: Vec::new(),
            serving: None,
            protocols: BTreeMap::new(),
            slots,
            live: Live { config: live_config, acceptors: tls, peer_tls, tokens: None, view },
            accepting: JoinSet::new(),
            background,
            closing,
            restart: Arc::default(),
            is_yielding: Arc::default(),
            requests: None,
            transport,
            stopping,
            majority,
            maintenance,
            displacement: Arc::default(),
            links,
            mqtt: Arc::default(),
            history: None,
            storage,
            raft,
            data_dir,
        }
    }

    /// Sends every login through `chain`.
    fn set_backends(&self, chain: Chain, config: &Config, tokens: Option<Arc<Keys>>) {
        if !config.auth.backends.is_empty() {
            return self.node.authenticator().set_backends(Arc::new(chain));
        }
        // The released `Node::log_in` can admit the users of the default chain without waiting.
        self.node.authenticator().set_default_backends(Arc::new(chain));
        if let Some(keys) = tokens {
            self.node.set_tokens(keys);
        }
    }

    /// Starts the OAuth 2 key refresh, the trace export and the event webhook, if configured.
    fn start_integrations(&mut self, integrations: Integrations, alarms: &AlarmEvents) {
        let Integrations { webhook, traces, tokens } = integrations;
        if let Some(keys) = tokens {
            self.live.tokens = Some(Arc::clone(&keys));
            let node = Arc::clone(&self.node);
            self.background.spawn(async move { keys.run(|| node.wake_connections()).await });
        }
        if let Some(exporter) = traces {
            let name = self.info.node_name.clone();
            self.background.spawn(traces::run(exporter, Arc::clone(&self.node), name));
        }
        if let Some(webhook) = webhook {
            self.node.expect_event_sender();
            let majority = self.majority.subscribe();
            let alarms = alarms.subscribe();
            self.background.spawn(webhook::run(webhook, Arc::clone(&self.node), majority, alarms));
        }
    }

    /// Starts passing lease renewals to the node and watching the majority, in a cluster.
    fn start_lease_watch(&mut self) {
        if self.node.membership().is_some()
            && let Some(transport) = self.transport.clone()
        {
            let node = Arc::clone(&self.node);
            let clock = Arc::clone(&self.clock);
            let consensus = Arc::clone(&self.raft.consensus);
            self.background.spawn(cluster::watch_lease(node, consensus, transport, clock));
            self.background.spawn(Arc::clone(&self.majority).run());
            let time_file = cluster::TimeFile::new(self.data_dir.path());
            self.background.spawn(cluster::watch_skew(Arc::clone(&self.clock), time_file));
        }
    }

    /// Returns the state behind the management API and the metrics.
    fn management_state(&self, config: &Config) -> Management {
        let cluster = ClusterView {
            node: Arc::clone(&self.node),
            consensus: Arc::clone(&self.raft.consensus),
            transport: self.transport.clone(),
            clock: Arc::clone(&self.clock),
            target_size: Formation::of(config).size_hint.unwrap_or(1),
            majority: Arc::clone(&self.majority),
            maintenance: Arc::clone(&self.maintenance),
            displacement: Arc::clone(&self.displacement),
            has_first_replicas: false.into(),
        };
        let process = Arc::clone(&self.live.view);
        let hub = Arc::clone(&self.mqtt);
        let admin = ServerAdmin::new(process, cluster, self.links.supervisor(), hub, config);
        Management {
            admin: Arc::new(admin),
            samples: Arc::default(),
            body_bytes_max: config.management.max_body_size.0 as usize,
            hashing: PasswordHasher::new(config.auth.password_hashing.algorithm(), random),
        }
    }

    /// Starts rate sampling, the node's deadlines, paging, the resource alarms and the upkeep of
    /// maintenance mode.
    fn start_timers(&mut self, state: &Management, alarms: AlarmEvents) {
        let node = &self.node;
        let clock = &self.clock;
        let config = self.live.config.subscribe();
        let view = Arc::clone(&self.live.view);
        self.background.spawn(timers::samples(state.clone(), Arc::clone(node)));
        self.background.spawn(timers::deadlines(Arc::clone(node), Arc::clone(clock)));
        let consensus = Arc::clone(&self.raft.consensus);
        self.background.spawn(object_watch(Arc::clone(node), consensus, config.clone()));
        self.background.spawn(paging(Arc::clone(node), Arc::clone(clock), config.clone()));
        self.background.spawn(timers::alarms(
            Arc::clone(node),
            view,
            config,
            (alarms, Arc::clone(clock)),
        ));
        self.background.spawn(Arc::clone(&self.maintenance).run());
    }

    /// Starts answering the management requests that peers forward, and receiving their history.
    fn serve_peers(&self, state: &Management, history: &Arc<HistoryService>) {
        if let Some(transport) = &self.transport {
            let router = state.clone().router().merge(history.peer_router());
            let router = late_changes::guard(router, &self.node, &self.clock);
            let closing = self.closing.subscribe();
            transport.set_stream_handler(Arc::new(PeerHttpService { router, closing }));
        }
    }

    /// Returns the control socket's router for a running broker, and starts to watch its cluster.
    fn control_router(
        &mut self,
        state: Management,
        cluster: Option<ClusterEndpoint>,
        sources: BackupSources,
    ) -> Router {
        let cluster_control = ClusterControl {
            settings: cluster.as_ref().map(|cluster| cluster.settings.clone()),
            record: cluster.and_then(|cluster| cluster.record),
            transport: self.transport.clone(),
            data_dir: self.info.data_dir.clone(),
            node: Arc::clone(&self.node),
            consensus: Arc::clone(&self.raft.consensus),
            clock: Arc::clone(&self.clock),
            restart: Arc::clone(&self.restart),
            is_restarting: Arc::default(),
            is_yielding: Arc::clone(&self.is_yielding),
            displacement: Arc::clone(&self.displacement),
            maintenance: Arc::clone(&self.maintenance),
            mqtt: Arc::clone(&self.mqtt),
        };
        self.background.spawn(cluster::growth::run(cluster_control.clone()));
        let cluster_routes = cluster::routes::router(cluster_control);
        let (requests, receiver) = mpsc::channel(1);
        self.requests = Some(receiver);
        let config = self.live.config.subscribe();
        let local = ControlState { sources, config, requests };
        let api = late_changes::guard(state.router(), &self.node, &self.clock);
        control::router(api.merge(cluster_routes), local)
    }
}

fn server_info(config: &Config, data_dir: &DataDir, listeners: &[Listener]) -> ServerInfo {
    let auth = &config.auth;
    let default_user = leveret_auth::accepts_internal_users(auth).then_some(&auth.default_user);
    let is_default = config.data_dir == Config::default().data_dir;
    let named = || format!(" --data-dir {}", data_dir.path().display());
    let released = |it: &Listener| Some((Protocol::named(it.kind.name())?, it.address));
    ServerInfo {
        ctl_options: if is_default { String::new() } else { named() },
        management_prefix: config.management.path_prefix.clone(),
        metrics_path: config.prometheus.path.clone(),
        node_name: config.node_name.clone(),
        data_dir: data_dir.path().to_owned(),
        default_user: default_user.cloned().unwrap_or_default(),
        well_known_password: auth.default_user == "guest" && auth.default_pass.0 == "guest",
        loopback_only: auth.loopback_users.contains(&auth.default_user),
        listeners: listeners.iter().filter_map(released).collect(),
    }
}

fn process_info(
    config: &Config,
    unread_data: Vec<PathBuf>,
    info: &ServerInfo,
    sockets_total: u64,
    cluster: Option<&ClusterEndpoint>,
) -> ProcessInfo {
    ProcessInfo {
        name: info.node_name.clone(),
        cluster: cluster.and_then(|it| Some(it.record.as_ref()?.cluster())),
        product_version: config.amqp.product_version.clone(),
        data_dir: info.data_dir.clone(),
        unread_data,
        connection_max: limit(config.amqp.connection_max),
        sockets_total,
        default_queue_type: config.default_queue_type.vhost_default(),
    }
}
