//! The process's memory breakdown, in RabbitMQ's categories.

use crate::state::Management;
use leveret_api::{MemoryBreakdown, MemoryTotal};
use leveret_model::settings::QueueKind;

/// Memory use in bytes, by category.
pub(crate) struct Memory {
    /// The resident set size of the process.
    pub(crate) rss: u64,
    /// Message memory per queue type, in the order of [`QueueKind::ALL`].
    queues: [u64; QueueKind::ALL.len()],
    store: u64,
    /// Memory that no other category accounts for.
    other: u64,
}

impl Memory {
    pub(crate) fn of(state: &Management) -> Self {
        let all: Vec<_> = state.read(|topology| {
            let queues = topology.vhosts().flat_map(|vhost| vhost.queues());
            queues.map(|queue| (queue.id, queue.kind)).collect()
        });
        let mut queues = [0; QueueKind::ALL.len()];
        for (id, kind) in all {
            queues[kind as usize] += state.admin.queue_metrics(id).map_or(0, |stats| stats.memory);
        }
        let store = state.admin.store_stats().map_or(0, |store| store.memory_bytes);
        let rss = state.admin.resources().memory_used;
        let other = rss.saturating_sub(queues.iter().sum::<u64>() + store);
        Self { rss, queues, store, other }
    }

    /// Returns the name, help text and value of each `/metrics/memory-breakdown` gauge.
    pub(crate) fn gauges(&self) -> [(&'static str, &'static str, u64); 5] {
        let [classic, quorum, stream] = self.queues;
        [
            (
                "memory_classic_queue_erlang_process_bytes",
                "Classic queue processes footprint in bytes",
                classic,
            ),
            (
                "memory_quorum_queue_erlang_process_bytes",
                "Quorum queue processes footprint in bytes",
                quorum,
            ),
            ("memory_stream_erlang_process_bytes", "Stream processes footprint in bytes", stream),
            ("memory_message_index_bytes", "Message index footprint in bytes", self.store),
            ("memory_other_system_bytes", "Other runtime footprint in bytes", self.other),
        ]
    }

    /// Returns the categories for the HTTP API in bytes.
    pub(crate) fn in_bytes(&self) -> MemoryBreakdown {
        let total = MemoryTotal::Bytes { erlang: self.rss, rss: self.rss, allocated: self.rss };
        MemoryBreakdown { strategy: Some("rss".to_owned()), ..self.breakdown(total, |bytes| bytes) }
    }

    /// Returns the categories for the HTTP API in percent.
    // rabbitmq: rounds up, so any non-zero use is at least 1%
    pub(crate) fn in_percent(&self) -> MemoryBreakdown {
        let percent = |bytes: u64| (bytes * 100).div_ceil(self.rss.max(1)).min(100);
        self.breakdown(MemoryTotal::Percent(100), percent)
    }

    fn breakdown(&self, total: MemoryTotal, of: impl Fn(u64) -> u64) -> MemoryBreakdown {
        let [queue_procs, quorum_queue_procs, stream_queue_procs] = self.queues.map(&of);
        MemoryBreakdown {
            queue_procs,
            quorum_queue_procs,
            stream_queue_procs,
            msg_index: of(self.store),
            other_system: of(self.other),
            total,
            ..MemoryBreakdown::default()
        }
    }
}
