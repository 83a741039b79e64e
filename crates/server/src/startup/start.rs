//! Starting a broker. Everything that can be wrong with the configuration is found before the first
//! client can come in, and said in words for the person who starts it.

use super::definitions::DefinitionsError;
use super::kept::{self, Agreement, Kept};
use super::messages;
use super::{Live, Protocol, Server, ServerFacts};
use crate::admin::backend::AdminBackend;
use crate::admin::control::{self, Machine};
use crate::admin::process_view::{ProcessFacts, ProcessView};
use crate::clock::Clock;
use crate::cluster::routes::Control;
use crate::cluster::start::{ClusterError, Started};
use crate::cluster::{self, Peering, Stopping};
use crate::config::Config;
use crate::monitor::alarms::Thresholds;
use crate::monitor::resources;
use crate::monitor::timers;
use crate::monitor::traces::{self, Exporter, TracesError};
use crate::monitor::webhook::{self, Hook, WebhookError};
use crate::net::connection_task::Context;
use crate::net::http;
use crate::net::listener::accept::{self, Places};
use crate::net::listener::{self, Bound, ListenError, address};
use crate::net::tls::{self, Certificates, TlsError};
use crate::oauth2::{Keys, KeysError};
use crate::storage;
use crate::storage::backup::Sources;
use crate::storage::data_dir::{DataDir, DataDirError};
use leveret_cluster::{AgreedState, Member, OpenError, RaftConsensus};
use leveret_engine::view::Registry;
use leveret_engine::{BrokerError, Timestamp};
use leveret_management::Hashing;
use leveret_node::{Membership, Node, NodeConfig, RecoveryError};
use leveret_protocol::{ConnectionConfig, Mechanism};
use leveret_store::{MessageStore, MetaError, StoreError};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Why a broker does not start. The text is for the person who starts it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// It cannot begin as a node of its cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A listener cannot be opened.
    #[error("{key}: {source}")]
    Listen {
        /// The configuration key.
        key: &'static str,
        /// Why.
        source: ListenError,
    },
    /// TLS cannot be offered.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Nobody can be told of what happens.
    #[error(transparent)]
    Webhook(#[from] WebhookError),
    /// Spans cannot be sent where traces are looked at.
    #[error(transparent)]
    Traces(#[from] TracesError),
    /// Tokens cannot be read.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// What is kept of users, vhosts, queues and the like cannot be opened.
    #[error(transparent)]
    Kept(#[from] MetaError),
    /// What is kept of them makes no sense.
    #[error("users, vhosts and queues cannot be read: {0}")]
    Agreement(OpenError),
    /// The message store cannot be used.
    #[error(transparent)]
    Messages(#[from] StoreError),
    /// It has messages, and nothing says in which queues they are.
    #[error(
        "{} has messages, and its directory `meta` is missing, which says in which queues they are: starting without it would \
         remove them. Put it back from a copy, or move `messages` away to begin anew",
        .0.display()
    )]
    NoQueues(PathBuf),
    /// The messages in it cannot be read.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// The system has no thread left.
    #[error("cannot start the threads of the message store: {0}")]
    Threads(std::io::Error),
    /// A definitions file cannot be taken in.
    #[error(transparent)]
    Definitions(#[from] DefinitionsError),
    /// The default user or vhost cannot be created.
    #[error("the default user and vhost cannot be created: {0}")]
    Defaults(BrokerError),
}

/// A listener that has its address.
struct Open {
    /// The configuration key.
    key: &'static str,
    protocol: Protocol,
    socket: Bound,
}

impl Server {
    /// Starts a broker. Must be called within a tokio runtime of several threads.
    ///
    /// # Errors
    /// The first thing that a person must correct; nothing is left running then.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let config = Arc::new(config);
        let data_dir = DataDir::take(&config.data_dir)?;
        let tls = config.wants_tls().then(|| tls::acceptor(&config.tls)).transpose()?;
        let hook = Hook::of(&config.notices.webhook)?;
        let exporter = Exporter::of(&config.traces)?;
        let keys = Keys::of(&config.auth.oauth2)?.map(Arc::new);
        let clock = Arc::new(Clock::start());
        // Before what others can reach: whoever finds a broker finds its socket as well.
        let (closing, _) = watch::channel(false);
        let (control, router) = watch::channel(control::starting());
        let mut others = JoinSet::new();
        if let Some(listener) = control::listen(data_dir.path()) {
            others.spawn(control::run(listener, router, closing.subscribe()));
        }
        let listeners = open(&config)?;
        let facts = facts(&config, &data_dir, &listeners);
        let cluster = cluster::start::begin(&config, data_dir.path(), &clock).await?;
        let store = messages::open(&data_dir)?;
        let member = cluster.as_ref().and_then(|cluster| cluster.member(&store));
        if member.is_none() {
            messages::have_queues(&data_dir, &store)?;
        }
        let kept = kept(&config, &data_dir, member, clock.now()).await?;
        let Kept { state, incarnation, agreement: meta } = kept;
        let membership = cluster.as_ref().and_then(|cluster| cluster.membership(incarnation));
        let node = node(&config, state, membership, &meta, clock.now());
        let storage = messages::start(&data_dir, &store, &node, &clock)?;
        if let (Some(cluster), Some(incarnation)) = (&cluster, incarnation) {
            let peering = Peering { node: Arc::clone(&node), clock: Arc::clone(&clock) };
            cluster.transport.exchange(incarnation, Arc::new(peering));
        }
        let sources = Sources { messages: Arc::clone(&store), meta: Arc::clone(&meta.store) };
        let sockets = resources::sockets_max(resources::descriptor_limit());
        let renewed = tls.map(watch::Sender::new);
        let tls = renewed.as_ref().map(watch::Sender::subscribe);
        let parts = (&node, store as _, &meta.consensus, &clock);
        let current = watch::Sender::new(Arc::clone(&config));
        let view = Arc::new(view(current.subscribe(), &facts, parts, (sockets, tls.clone())));
        // Before the first client, so that an alarm holds from the first message on.
        timers::look(&node, &view, view.thresholds());
        let live = Live {
            config: current,
            certificates: renewed,
            tokens: keys.clone(),
            view: Arc::clone(&view),
        };
        let (orders, wanted) = mpsc::channel(1);
        let mut server = Self {
            node: Arc::clone(&node),
            facts,
            places: Places::new(sockets),
            live,
            accepting: JoinSet::new(),
            others,
            closing,
            restart: Arc::default(),
            orders: Some(wanted),
            transport: cluster.as_ref().map(|cluster| Arc::clone(&cluster.transport)),
            stopping: membership.map(|me| Stopping {
                me,
                node: Arc::clone(&node),
                consensus: Arc::clone(&meta.consensus),
                clock: Arc::clone(&clock),
            }),
            storage,
            meta,
            data_dir,
        };
        let nodes = server.control(cluster, &clock);
        server.ask_others(hook, exporter, keys);
        server.renew_lease(&clock);
        let others = cluster::View {
            node: Arc::clone(&node),
            consensus: Arc::clone(&server.meta.consensus),
            transport: server.transport.clone(),
            clock: Arc::clone(&clock),
        };
        let state = worked_on(&config, (&node, &view, &clock), others);
        super::definitions::load(&state, &config.definitions).await?;
        server.keep_time(&state, &clock, view);
        let context = Arc::new(Context { node, clock });
        if let Some(transport) = &server.transport {
            let router = leveret_management::router(state.clone());
            let closing = server.closing.subscribe();
            transport.serve_with(Arc::new(cluster::Answers { router, closing }));
        }
        let api = under(&config.management.path_prefix, leveret_management::router(state.clone()));
        let metrics = leveret_management::metrics_router(state.clone(), &config.prometheus.path);
        for Open { key, protocol, socket } in listeners {
            let socket = socket
                .listen(config.amqp.backlog)
                .map_err(|source| StartError::Listen { key, source })?;
            server.serve((protocol, socket), tls.clone(), (&api, &metrics), &context);
        }
        let api = leveret_management::router(state).merge(cluster::routes::router(nodes));
        // What was served until now is no longer needed.
        let machine = Machine { sources, config: server.live.config.subscribe(), orders };
        drop(control.send_replace(control::router(api, machine)));
        Ok(server)
    }

    /// Does now and then what no client asks for: counts are kept, times end, memory and disk are looked at.
    fn keep_time(
        &mut self,
        state: &leveret_management::State,
        clock: &Arc<Clock>,
        view: Arc<ProcessView>,
    ) {
        let (node, settings) = (Arc::clone(&self.node), self.live.config.subscribe());
        self.others.spawn(timers::samples(state.clone(), Arc::clone(clock)));
        self.others.spawn(timers::deadlines(Arc::clone(&node), Arc::clone(clock)));
        self.others.spawn(storage::paging(Arc::clone(&node), settings.clone()));
        self.others.spawn(timers::alarms(node, view, settings));
    }

    /// Keeps asking whether this node may go by what it knows of the cluster, if it is in one.
    fn renew_lease(&mut self, clock: &Arc<Clock>) {
        if self.node.membership().is_some() {
            let consensus = Arc::clone(&self.meta.consensus);
            let lease = cluster::lease(Arc::clone(&self.node), consensus, Arc::clone(clock));
            self.others.spawn(lease);
        }
    }

    fn serve(
        &mut self,
        (protocol, socket): (Protocol, TcpListener),
        tls: Option<Certificates>,
        (api, metrics): (&axum::Router, &axum::Router),
        context: &Arc<Context>,
    ) {
        let tls = tls.filter(|_| protocol.is_tls());
        match protocol {
            Protocol::Amqp | Protocol::Amqps => {
                let (places, context) = (self.places.clone(), Arc::clone(context));
                self.accepting.spawn(accept::run(socket, tls, places, context));
            }
            Protocol::Http | Protocol::Https => self.serve_http(socket, tls, api.clone()),
            Protocol::Prometheus | Protocol::PrometheusTls => {
                self.serve_http(socket, tls, metrics.clone());
            }
        }
    }

    fn serve_http(&mut self, socket: TcpListener, tls: Option<Certificates>, router: axum::Router) {
        self.others.spawn(http::run(socket, tls, router, self.closing.subscribe()));
    }

    /// What `leveret cluster` works on.
    fn control(&self, cluster: Option<Started>, clock: &Arc<Clock>) -> Control {
        Control {
            settings: cluster.as_ref().map(|cluster| cluster.settings.clone()),
            remembered: cluster.and_then(|cluster| cluster.remembered),
            transport: self.transport.clone(),
            data_dir: self.facts.data_dir.clone(),
            node: Arc::clone(&self.node),
            consensus: Arc::clone(&self.meta.consensus),
            clock: Arc::clone(clock),
            restart: Arc::clone(&self.restart),
        }
    }

    /// Begins with what other servers are told, and asked for.
    fn ask_others(
        &mut self,
        hook: Option<Hook>,
        exporter: Option<Exporter>,
        keys: Option<Arc<Keys>>,
    ) {
        let node = Arc::clone(&self.node);
        if let Some(keys) = keys {
            node.set_tokens(Arc::clone(&keys) as _);
            self.others.spawn(async move { keys.refresh().await });
        }
        if let Some(exporter) = exporter {
            let name = self.facts.node_name.clone();
            self.others.spawn(traces::run(exporter, Arc::clone(&node), name));
        }
        if let Some(hook) = hook {
            node.expect_sender();
            self.others.spawn(webhook::run(hook, node));
        }
    }
}

/// What management works on.
fn worked_on(
    config: &Config,
    (node, view, clock): (&Arc<Node>, &Arc<ProcessView>, &Arc<Clock>),
    others: cluster::View,
) -> leveret_management::State {
    leveret_management::State {
        registry: Arc::clone(node) as Arc<dyn Registry>,
        node: Arc::clone(view) as _,
        propose: Arc::new(AdminBackend::new(Arc::clone(node), Arc::clone(clock), config)),
        cluster: Arc::new(others),
        samples: Arc::default(),
        body_bytes_max: config.management.max_body_size.0 as usize,
        hashing: Hashing::new(config.auth.password_hashing.algorithm(), random),
    }
}

/// A router with a path before all of its paths.
fn under(prefix: &str, router: axum::Router) -> axum::Router {
    match prefix.trim_end_matches('/') {
        "" => router,
        prefix => axum::Router::new().nest(prefix, router),
    }
}

/// Takes the addresses of all listeners.
fn open(config: &Config) -> Result<Vec<Open>, StartError> {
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
            all.push(Open { key, protocol, socket });
        }
    }
    Ok(all)
}

fn facts(config: &Config, data_dir: &DataDir, listeners: &[Open]) -> ServerFacts {
    let auth = &config.auth;
    let is_usual = config.data_dir == Config::default().data_dir;
    let named = || format!(" --data-dir {}", data_dir.path().display());
    ServerFacts {
        ctl_options: if is_usual { String::new() } else { named() },
        management_prefix: config.management.path_prefix.clone(),
        metrics_path: config.prometheus.path.clone(),
        node_name: config.node_name.clone(),
        data_dir: data_dir.path().to_owned(),
        default_user: auth.default_user.clone(),
        well_known_password: auth.default_user == "guest" && auth.default_pass.0 == "guest",
        loopback_only: auth.loopback_users.contains(&auth.default_user),
        listeners: listeners.iter().map(|open| (open.protocol, open.socket.address())).collect(),
    }
}

/// Opens what is kept, on a thread that may wait.
async fn kept(
    config: &Arc<Config>,
    data_dir: &DataDir,
    member: Option<Member>,
    now: Timestamp,
) -> Result<Kept, StartError> {
    let (config, data_dir) = (Arc::clone(config), data_dir.path().to_owned());
    let opened = move || kept::open(&config, &data_dir, member, now);
    match tokio::task::spawn_blocking(opened).await {
        Ok(opened) => opened,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
}

fn node(
    config: &Config,
    state: AgreedState,
    membership: Option<Membership>,
    meta: &Agreement,
    now: Timestamp,
) -> Arc<Node> {
    let config = NodeConfig {
        name: config.node_name.as_str().into(),
        connection: connection_config(config),
        seed: random(),
        connection_max: some(config.amqp.connection_max),
        login_failures_max: login_failures_max(config),
        topology: state.topology,
        metadata: state.metadata,
        membership,
        meta: Arc::clone(&meta.consensus) as _,
        keeps_messages: true,
    };
    let node = Node::new(config, now);
    node.set_slow_work(aside);
    node
}

/// Other tasks of the thread go on elsewhere meanwhile.
fn aside(work: &mut dyn FnMut()) {
    tokio::task::block_in_place(work);
}

/// What must not be guessed: salts, and the seed of names that the node makes up.
#[expect(clippy::disallowed_methods, reason = "the server is where randomness comes from")]
pub(crate) fn random<const N: usize>() -> [u8; N] {
    rand::random()
}

/// 0 stands for no limit in the configuration.
pub(crate) fn login_failures_max(config: &Config) -> Option<u32> {
    Some(config.auth.login_failures_max).filter(|max| *max > 0)
}

fn cluster_name(config: &Config) -> String {
    let named = Some(&config.cluster_name).filter(|name| !name.is_empty());
    named.unwrap_or(&config.node_name).clone()
}

/// 0 stands for no limit in the configuration.
pub(super) fn some(limit: u64) -> Option<u64> {
    (limit > 0).then_some(limit)
}

pub(crate) fn connection_config(config: &Config) -> ConnectionConfig {
    let amqp = &config.amqp;
    let named = amqp.auth_mechanisms.iter().filter_map(|name| Mechanism::parse(name));
    let mut mechanisms: Vec<Mechanism> = named.collect();
    if mechanisms.is_empty() {
        mechanisms.extend([Mechanism::Plain, Mechanism::AmqPlain]);
        if config.tls.verify == crate::config::Verify::VerifyPeer {
            mechanisms.push(Mechanism::External);
        }
    }
    ConnectionConfig {
        product_version: amqp.product_version.clone(),
        cluster_name: cluster_name(config),
        mechanisms,
        channel_max: amqp.channel_max,
        frame_max: amqp.frame_max,
        heartbeat: amqp.heartbeat,
        handshake_timeout_ms: amqp.handshake_timeout,
        max_message_size: amqp.max_message_size.0,
        consumer_max_per_channel: (amqp.consumer_max_per_channel > 0)
            .then_some(amqp.consumer_max_per_channel),
        default_consumer_prefetch: amqp.default_consumer_prefetch,
        consumer_timeout_ms: some(amqp.consumer_timeout),
        ..ConnectionConfig::default()
    }
}

fn view(
    current: watch::Receiver<Arc<Config>>,
    facts: &ServerFacts,
    (node, store, meta, clock): (
        &Arc<Node>,
        Arc<dyn MessageStore>,
        &Arc<RaftConsensus>,
        &Arc<Clock>,
    ),
    (sockets, tls): (u64, Option<Certificates>),
) -> ProcessView {
    let config = Arc::clone(&current.borrow());
    let thresholds = Thresholds::new(&config, resources::memory_total());
    let facts = ProcessFacts {
        name: facts.node_name.clone(),
        cluster_name: cluster_name(&config),
        product_version: config.amqp.product_version.clone(),
        data_dir: facts.data_dir.clone(),
        connection_max: some(config.amqp.connection_max),
        sockets_total: sockets,
        listeners: facts.views(),
        default_queue_type: config.default_queue_type.of_vhosts(),
    };
    ProcessView::new(
        Arc::clone(node),
        store,
        Arc::clone(meta),
        Arc::clone(clock),
        facts,
        (thresholds, tls),
        current,
    )
}
