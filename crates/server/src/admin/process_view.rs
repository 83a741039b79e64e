//! [`ProcessView`]: the node's name, listeners and resource usage, for the management API.

use crate::clock::Clock;
use crate::cluster::mutual_tls::MutualTls;
use crate::config::data_files::MESSAGES;
use crate::monitor::alarms::{Alarms, Thresholds};
use crate::monitor::disk_usage::DiskUsage;
use crate::monitor::resources::{self, Readings};
use crate::net::tls::Acceptors;
use leveret_cluster::RaftConsensus;
use leveret_cluster::wire::ClusterId;
use leveret_config::Config;
use leveret_engine::view::{Alarm, CertificateView, ListenerView, RaftView, Resources, StoreView};
use leveret_engine::{QueueKind, Timestamp};
use leveret_node::{Node, distribution};
use leveret_store::{GROUP_BOUNDS_BYTES, LATENCY_BOUNDS_MICROS, MessageStore};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// Properties that are fixed while the process runs.
pub(crate) struct ProcessInfo {
    pub(crate) name: String,
    /// `None` on a standalone broker.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) product_version: String,
    pub(crate) data_dir: PathBuf,
    /// The directories with RabbitMQ's data.
    pub(crate) unread_data: Vec<PathBuf>,
    pub(crate) connection_max: Option<u64>,
    pub(crate) sockets_total: u64,
    pub(crate) default_queue_type: Option<QueueKind>,
}

/// The fixed properties of the process and its latest resource readings.
pub(crate) struct ProcessView {
    node: Arc<Node>,
    store: Arc<dyn MessageStore>,
    /// The size of the store's files. Its own figure is an estimate without the commit log.
    disk: DiskUsage,
    meta: Arc<RaftConsensus>,
    info: ProcessInfo,
    clock: Arc<Clock>,
    started: Timestamp,
    thresholds: Mutex<Thresholds>,
    listeners: Mutex<Vec<ListenerView>>,
    certificates: Acceptors,
    peer_tls: Option<Arc<MutualTls>>,
    last: Mutex<(Readings, Alarms)>,
    config: watch::Receiver<Arc<Config>>,
}

impl ProcessView {
    pub(crate) fn new(
        node: Arc<Node>,
        store: Arc<dyn MessageStore>,
        meta: Arc<RaftConsensus>,
        clock: Arc<Clock>,
        info: ProcessInfo,
        (thresholds, certificates, peer_tls): (Thresholds, Acceptors, Option<Arc<MutualTls>>),
        config: watch::Receiver<Arc<Config>>,
    ) -> Self {
        let started = clock.now();
        let thresholds = Mutex::new(thresholds);
        let last = Mutex::default();
        let disk = DiskUsage::new(info.data_dir.join(MESSAGES));
        Self {
            node,
            store,
            disk,
            meta,
            info,
            clock,
            started,
            thresholds,
            listeners: Mutex::default(),
            certificates,
            peer_tls,
            last,
            config,
        }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.info.data_dir
    }

    pub(crate) fn thresholds(&self) -> Thresholds {
        *self.thresholds.lock()
    }

    /// Replaces the alarm thresholds.
    pub(crate) fn set_thresholds(&self, thresholds: Thresholds) {
        *self.thresholds.lock() = thresholds;
    }

    pub(crate) fn set_listeners(&self, listeners: Vec<ListenerView>) {
        *self.listeners.lock() = listeners;
    }

    /// Stores the latest resource readings and alarm state.
    pub(crate) fn record(&self, readings: Readings, alarms: Alarms) {
        *self.last.lock() = (readings, alarms);
    }

    pub(crate) fn readings(&self) -> Readings {
        self.last.lock().0
    }

    pub(crate) fn message_store(&self) -> &Arc<dyn MessageStore> {
        &self.store
    }

    pub(crate) fn name(&self) -> &str {
        &self.info.name
    }

    pub(crate) fn cluster_id(&self) -> String {
        // rabbitmq: internal_cluster_id
        let id = self.info.cluster.map(|id| format!("rabbitmq-cluster-id-{id}"));
        id.unwrap_or_else(|| self.node.cluster_name())
    }

    pub(crate) fn uptime_ms(&self) -> u64 {
        self.clock.now().since(self.started)
    }

    pub(crate) fn listeners(&self) -> Vec<ListenerView> {
        self.listeners.lock().clone()
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let (_, alarms) = *self.last.lock();
        let all = [(Alarm::Disk, alarms.disk), (Alarm::Memory, alarms.memory)];
        all.into_iter().filter(|(_, on)| *on).map(|(alarm, _)| alarm).collect()
    }

    pub(crate) fn resources(&self) -> Resources {
        let readings = self.readings();
        let thresholds = self.thresholds();
        Resources {
            memory_used: readings.memory_used,
            memory_limit: thresholds.memory,
            disk_free: readings.disk_free.unwrap_or(0),
            disk_limit: thresholds.disk,
            descriptors_used: readings.descriptors_used,
            descriptors_total: resources::descriptor_limit(),
            sockets_total: self.info.sockets_total,
            processors: std::thread::available_parallelism().map_or(1, |n| n.get() as u64),
            os_pid: std::process::id(),
        }
    }

    pub(crate) fn configuration(&self) -> String {
        let shown = self.config.borrow().without_secrets();
        toml::to_string(&shown).unwrap_or_else(|error| error.to_string())
    }

    pub(crate) fn certificates(&self) -> Vec<CertificateView> {
        let mut all = self.certificates.shown();
        let mut of_peers = self.peer_tls.as_ref().map(|tls| tls.shown()).unwrap_or_default();
        of_peers.retain(|certificate| !all.contains(certificate));
        all.append(&mut of_peers);
        all
    }

    pub(crate) fn raft(&self) -> Option<RaftView> {
        Some(self.meta.stats())
    }

    pub(crate) fn store_stats(&self) -> Option<StoreView> {
        let figures = self.store.figures();
        Some(StoreView {
            groups: figures.writes,
            group_bytes: distribution(&figures.group_bytes, &GROUP_BOUNDS_BYTES, 1),
            sync_seconds: distribution(&figures.sync_micros, &LATENCY_BOUNDS_MICROS, 1_000_000),
            window_records: figures.window_records,
            window_bytes: figures.window_bytes,
            chunks: figures.chunks,
            chunk_reads: figures.chunk_reads,
            chunk_read_bytes: figures.chunk_read_bytes,
            disk_bytes: self.disk.bytes(self.clock.now()),
            memory_bytes: figures.memory_bytes,
            slow_writes: figures.slow_writes,
        })
    }

    pub(super) fn info(&self) -> &ProcessInfo {
        &self.info
    }
}
