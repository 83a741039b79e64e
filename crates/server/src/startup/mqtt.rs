//! Sets up MQTT: its settings, its listeners, and the task of its worker.

use super::Server;
use super::services::{ListenerKind, Role};
use crate::clock::Clock;
use crate::config::ByteSize;
use crate::config::mqtt::{ClientIdFrom, Mqtt};
use crate::monitor::resources;
use crate::net::deadline::Deadline;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::tls::{PeerCertificate, alternative_name};
use crate::net::websocket::Framing;
use crate::net::websocket::upgrade::Subprotocols;
use crate::random::random;
use crate::storage::budget::total_memory;
use crate::storage::objects::store_limit;
use crate::storage::payloads::PayloadFile;
use leveret_cluster::metadata::FeatureLevel;
use leveret_config::Config;
use leveret_engine::User;
use leveret_node::{ClientSession, Node};
use leveret_protocol_mqtt::{Connection, Hub, PayloadDisk, RetainedStorage, StoreWorker};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tracing::{error, warn};

/// How long a shutdown waits for the last sessions and wills to be stored.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval at which it looks.
const FLUSH_POLL: Duration = Duration::from_millis(5);

impl Server {
    /// Returns the state that the MQTT connections share. The first call starts its worker.
    pub(super) fn mqtt_hub(&mut self, config: &Config) -> Arc<Hub> {
        let hub = self.mqtt.get_or_init(|| {
            let hub = new_hub(config, &self.node);
            let node = Arc::downgrade(&self.node);
            hub.watch_level_3(move || {
                node.upgrade().is_some_and(|node| node.feature_level() >= FeatureLevel::V3)
            });
            let node = Arc::clone(&self.node);
            let clock = Arc::clone(&self.clock);
            self.background.spawn(run_worker(node, clock, Arc::clone(&hub)));
            hub
        });
        Arc::clone(hub)
    }

    /// Starts the hub if MQTT has a listener, so that the first management request finds it.
    pub(super) fn start_mqtt_hub(&mut self, config: &Config) {
        let is_mqtt = |kind: ListenerKind| matches!(kind.role(), Role::Mqtt(_));
        let has_listener = ListenerKind::configured(config).any(|(kind, _)| is_mqtt(kind));
        if has_listener {
            self.mqtt_hub(config);
        }
    }
}

pub(super) fn listener(config: &Config, hub: Arc<Hub>) -> ProtocolListener {
    let mqtt = &config.mqtt;
    serving(mqtt, hub, Connection::configure)
        .behind_proxies(mqtt.proxy_protocol, &mqtt.trusted_proxies)
        .with_max_connections(mqtt.max_connections)
}

pub(super) fn web_listener(config: &Config, hub: Arc<Hub>) -> ProtocolListener {
    let subprotocols =
        Subprotocols { names: &["mqtt", "mqttv3.1"], is_required: true, framing: Framing::Stream };
    serving(&config.mqtt, hub, Connection::configure_web)
        .over_websocket(&config.web_mqtt, subprotocols)
}

fn serving(
    mqtt: &Mqtt,
    hub: Arc<Hub>,
    configure: fn(&mut Connection, Arc<Hub>),
) -> ProtocolListener {
    let from = mqtt.ssl_cert_client_id_from;
    let kind = mqtt.ssl_cert_login_san_type;
    let index = mqtt.ssl_cert_login_san_index;
    ProtocolListener::with_endpoints(move |connection: &mut Connection, _, endpoints| {
        let certificate = endpoints.certificate.as_deref();
        configure(connection, Arc::clone(&hub));
        let name = match (from, certificate) {
            // rabbitmq: a client without a certificate chooses its id
            (ClientIdFrom::None, _) | (_, None) => return,
            (ClientIdFrom::DistinguishedName, Some(der)) => {
                PeerCertificate::read(der).map(|it| it.subject)
            }
            (ClientIdFrom::CommonName, Some(der)) => {
                PeerCertificate::read(der).and_then(|it| it.common_name)
            }
            (ClientIdFrom::SubjectAlternativeName, Some(der)) => alternative_name(der, kind, index),
        };
        connection.require_client_id(name.unwrap_or_default());
    })
}

/// Runs the worker until the future is dropped.
async fn run_worker(node: Arc<Node>, clock: Arc<Clock>, hub: Arc<Hub>) {
    let mut session =
        node.open_internal_session::<StoreWorker>(&Arc::new(User::operator()), clock.now());
    session.hide();
    session.protocol_mut().serve(hub);
    let mut task = Box::new(StoreWorkerTask { session, clock, timer: Deadline::default() });
    poll_fn(|cx| {
        if catch_unwind(AssertUnwindSafe(|| task.poll(cx))).is_err() {
            // Clients would otherwise wait forever for their acknowledgements.
            error!("panic in the MQTT store; stopping");
            std::process::abort();
        }
        Poll::<()>::Pending
    })
    .await;
}

/// Waits until the stores have recorded the end of the last connections.
pub(super) async fn flush(hub: &Hub) {
    let flushed = async {
        while !hub.is_flushed() {
            tokio::time::sleep(FLUSH_POLL).await;
        }
    };
    if tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
        warn!("the end of some MQTT connections is not stored; their wills may be published later");
    }
}

struct StoreWorkerTask {
    session: ClientSession<StoreWorker>,
    clock: Arc<Clock>,
    timer: Deadline,
}

impl StoreWorkerTask {
    fn poll(&mut self, cx: &mut Context<'_>) {
        let Self { session, clock, timer } = self;
        session.run(clock.now(), cx.waker());
        if session.has_work() || session.next_deadline().is_some_and(|at| timer.poll(at, clock, cx))
        {
            cx.waker().wake_by_ref();
        }
    }
}

impl Drop for StoreWorkerTask {
    fn drop(&mut self) {
        self.session.disconnect(self.clock.now());
    }
}

fn payload_disk(node: &Node) -> Option<Arc<dyn PayloadDisk>> {
    match PayloadFile::create(node.resources().spool_directory()?, node.memory()) {
        Ok(file) => Some(Arc::new(file)),
        Err(error) => {
            warn!(%error, "cannot create a file for retained MQTT messages; they stay in memory");
            None
        }
    }
}

/// Creates the hub, with the default limits of its stores scaled to the node's memory.
fn new_hub(config: &Config, node: &Node) -> Arc<Hub> {
    let memory = total_memory(config, resources::memory_total());
    let scaled = |size: ByteSize, default: ByteSize| store_limit(size.0, default.0, memory);
    let defaults = Mqtt::default();
    let mut mqtt = config.mqtt.clone();
    mqtt.max_session_bytes = ByteSize(scaled(mqtt.max_session_bytes, defaults.max_session_bytes));
    let storage = RetainedStorage {
        // In 256 MiB, that leaves room for the topics of `mqtt.max_retained_messages`.
        memory_max: scaled(mqtt.max_retained_bytes, defaults.max_retained_bytes).saturating_mul(2),
        disk: payload_disk(node),
    };
    Hub::with_storage(mqtt, storage, u64::from_le_bytes(random()))
}
