//! Keeps the timeline and the week's samples through restarts and the loss of a node: writes them
//! to the data directory, and copies them to the peers.
//!
//! Nothing waits for this module, and none of its failures stops the broker.

mod file;
mod peers;

use crate::clock::Clock;
use axum::Router;
use file::{HistoryFile, Run};
use leveret_engine::Timestamp;
use leveret_engine::timeline::{Audience, Inbox, Note};
use leveret_management::history::{Archive, TimelineEntry};
use leveret_management::{Management, SAMPLE_INTERVAL};
use leveret_node::Node;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use time::format_description::well_known::Rfc3339;
use tokio::sync::Notify;
use tokio::task::{JoinSet, block_in_place};
use tracing::warn;

/// The shortest time between two writes.
const WRITE_PAUSE: Duration = Duration::from_millis(250);

/// The writer and the sender of this node's history.
pub(crate) struct HistoryService {
    state: Management,
    node: Arc<Node>,
    inbox: Arc<Inbox>,
    clock: Arc<Clock>,
    file: Mutex<HistoryFile>,
    /// Identifies this process, so that a peer notices a restart and sends everything again.
    run_id: u64,
    /// Notified when there may be changes for the peers.
    changed: Notify,
}

impl HistoryService {
    /// Reads the history file, and notes a crash if the last run did not stop.
    pub(crate) fn open(
        data_dir: &Path,
        state: &Management,
        node: &Arc<Node>,
        clock: &Arc<Clock>,
    ) -> Arc<Self> {
        let archive = state.samples.archive();
        let (file, last_run) = block_in_place(|| HistoryFile::open(data_dir, archive, clock.now()));
        let service = Self {
            state: state.clone(),
            node: Arc::clone(node),
            inbox: node.views().timeline(),
            clock: Arc::clone(clock),
            file: Mutex::new(file),
            run_id: u64::from_le_bytes(crate::random::random()),
            changed: Notify::new(),
        };
        if let Some(Run { alive_at, is_stopped: false }) = last_run {
            let alive = time::OffsetDateTime::from_unix_timestamp((alive_at / 1000).cast_signed());
            let alive = alive.ok().and_then(|it| it.format(&Rfc3339).ok()).unwrap_or_default();
            warn!(last_alive = alive, "the previous run ended without a clean shutdown");
            let what = format!("ended without a clean shutdown; it was last alive at {alive}");
            let note = service.node_note("node.crashed", Timestamp(alive_at), &what);
            service.inbox.note(Note { is_warning: true, ..note });
        }
        service.count_nodes();
        Arc::new(service)
    }

    /// Returns the last event about this node's alarm for `resource`.
    pub(crate) fn last_alarm_event(&self, resource: &str) -> Option<Arc<TimelineEntry>> {
        let node = Some(self.state.admin.node_name());
        self.state.samples.archive().last_event(|it| {
            it.event.starts_with("alarm.") && it.node.as_deref() == node && it.names == [resource]
        })
    }

    /// Returns the route by which peers send their history.
    pub(crate) fn peer_router(self: &Arc<Self>) -> Router {
        peers::router(Arc::clone(self))
    }

    /// Records the start, and begins to write and to send changes.
    pub(crate) fn start(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        let what = concat!("started with leveret ", env!("CARGO_PKG_VERSION"));
        self.inbox.note(self.node_note("node.started", self.clock.now(), what));
        self.save(|file, archive, now| file.mark(archive, Run::alive(now)));
        tasks.spawn(Arc::clone(self).write());
        if self.node.membership().is_some() {
            tasks.spawn(peers::send_changes(Arc::clone(self)));
        }
    }

    /// Records a clean stop. The tasks of [`Self::start`] must have ended.
    pub(crate) fn stop(&self) {
        self.inbox.note(self.node_note("node.stopped", self.clock.now(), "shut down cleanly"));
        self.save(|file, archive, now| file.mark(archive, Run::stopped(now)));
    }

    /// Writes after each note, and once per sampling round. Runs until it is dropped.
    async fn write(self: Arc<Self>) {
        loop {
            let noted = poll_fn(|context| self.inbox.poll_noted(context.waker()));
            let _ = tokio::time::timeout(SAMPLE_INTERVAL - WRITE_PAUSE, noted).await;
            self.count_nodes();
            self.save(|file, archive, now| file.save(archive, Run::alive(now)));
            self.changed.notify_one();
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }

    fn save(&self, write: impl FnOnce(&mut HistoryFile, &Archive, Timestamp)) {
        // `spawn_blocking` would let a write outlive the lock of the data directory.
        block_in_place(|| {
            let archive = self.state.samples.archive();
            let now = self.clock.now();
            archive.collect(&self.inbox, now);
            write(&mut self.file.lock(), archive, now);
        });
    }

    fn count_nodes(&self) {
        let n_nodes = self.node.with_metadata(|metadata| metadata.nodes().count());
        let n_nodes = if self.node.membership().is_some() { n_nodes } else { 1 };
        self.state.samples.archive().set_cluster_size(n_nodes);
    }

    fn node_note(&self, event: &'static str, at: Timestamp, what: &str) -> Note {
        let name = self.state.admin.node_name();
        Note::new(event, Audience::Monitoring, at, format!("node {name} {what}")).on(name)
    }
}
