//! [`Environment`]: the state of a node that its connections read without a call.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use leveret_model::counter::Counters;
use leveret_model::format::QueueFormat;
use leveret_model::view::streams::ErrorCounts;
use parking_lot::Mutex;

use crate::config::ConnectionSettings;
use crate::interceptors::Interceptors;
use crate::ledger::ObjectLedger;
use crate::memory::MemoryBudget;

/// The settings, the feature level, the budgets and the counters that a node's connections share.
///
/// It is no part of the released API, so it can gain fields. The default is a standalone broker at
/// feature level 0 with unlimited budgets.
#[derive(Debug, Default)]
pub struct Environment {
    /// The settings of the connections that open from now on.
    settings: Mutex<Arc<ConnectionSettings>>,
    /// The interceptors that stamp published messages, if any is configured.
    pub interceptors: OnceLock<Interceptors>,
    /// The header in which the broker names a message's sender, if it is configured to. Only an
    /// impersonator can set it.
    pub reserved_header: OnceLock<&'static str>,
    /// The feature level that the node has applied.
    pub level: Arc<AppliedLevel>,
    /// The identity of this process in its cluster, or `None` on a standalone broker.
    pub process: Option<NodeProcess>,
    /// The memory budget for messages.
    pub memory: Arc<MemoryBudget>,
    /// The totals of what clients have created, unless the broker does not count that.
    pub objects: Option<Arc<ObjectLedger>>,
    /// The events that the node has counted.
    pub counters: Counters,
    /// The error codes that clients of the stream protocol have been sent.
    pub stream_errors: ErrorCounts,
}

impl Environment {
    /// Creates the environment of a node, with the default settings.
    #[must_use]
    pub fn new(
        level: Arc<AppliedLevel>,
        process: Option<NodeProcess>,
        objects: Arc<ObjectLedger>,
    ) -> Self {
        Self { level, process, objects: Some(objects), ..Self::default() }
    }

    /// Returns the settings for a new connection.
    pub fn settings(&self) -> Arc<ConnectionSettings> {
        Arc::clone(&self.settings.lock())
    }

    /// Replaces those settings. Open connections keep theirs.
    pub fn set_settings(&self, settings: ConnectionSettings) {
        *self.settings.lock() = Arc::new(settings);
    }
}

/// A node's feature level, which can rise while its connections run.
#[derive(Debug, Default)]
pub struct AppliedLevel(AtomicU8);

impl AppliedLevel {
    /// Records the level.
    pub fn set(&self, level: u8) {
        self.0.store(level, Ordering::Release);
    }

    #[inline]
    fn get(&self) -> u8 {
        self.0.load(Ordering::Acquire)
    }

    /// Returns whether messages may have extension sections.
    #[inline]
    pub fn supports_sections(&self) -> bool {
        self.get() >= 2
    }

    /// Returns whether messages may have a [`SendId`](leveret_model::record::send_id::SendId), and
    /// streams sequences and stored offsets.
    #[inline]
    pub fn supports_send_ids(&self) -> bool {
        self.get() >= 3
    }

    /// Returns whether queues can be changed in place.
    pub fn supports_queue_changes(&self) -> bool {
        self.get() >= 3
    }

    /// Returns whether queues can be claimed against late removals.
    pub fn supports_queue_claims(&self) -> bool {
        self.get() >= 4
    }

    /// Returns the newest format that queues may be given.
    #[inline]
    pub fn queue_format(&self) -> QueueFormat {
        queue_format_at(self.get())
    }
}

/// Returns the newest queue format of a feature level.
#[inline]
#[must_use]
pub fn queue_format_at(level: u8) -> QueueFormat {
    match level {
        4.. => QueueFormat::V4,
        3 => QueueFormat::V3,
        2 => QueueFormat::V2,
        _ => QueueFormat::Legacy,
    }
}

/// One run of a cluster node, from its start to its end.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeProcess {
    /// The node's id.
    pub node: u64,
    /// The number under which the process has registered.
    pub incarnation: u64,
}
