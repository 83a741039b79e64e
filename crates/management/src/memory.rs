//! The process's memory breakdown, in RabbitMQ's categories.

use crate::State;
use crate::caller::read;
use leveret_engine::settings::QueueKind;
use serde_json::{Map, Value, json};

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
    pub(crate) fn of(state: &State) -> Self {
        let all: Vec<_> = read(&*state.registry, |topology| {
            let queues = topology.vhosts().flat_map(|vhost| vhost.queues());
            queues.map(|queue| (queue.id, queue.kind)).collect()
        });
        let mut queues = [0; QueueKind::ALL.len()];
        for (id, kind) in all {
            queues[kind as usize] +=
                state.registry.queue_figures(id).map_or(0, |stats| stats.memory);
        }
        let store = state.node.store().map_or(0, |store| store.memory_bytes);
        let rss = state.node.resources().memory_used;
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

    /// Returns the categories for the HTTP API, each mapped through `of`. Erlang-only categories
    /// are 0.
    pub(crate) fn fields(&self, of: impl Fn(u64) -> u64) -> Map<String, Value> {
        let [classic, quorum, stream] = self.queues;
        let uses = [
            ("connection_readers", 0),
            ("connection_writers", 0),
            ("connection_channels", 0),
            ("connection_other", 0),
            ("queue_procs", classic),
            ("stream_queue_procs", stream),
            ("stream_queue_replica_reader_procs", 0),
            ("stream_queue_coordinator_procs", 0),
            ("quorum_queue_procs", quorum),
            ("quorum_queue_dlx_procs", 0),
            ("plugins", 0),
            ("metadata_store", 0),
            ("other_proc", 0),
            ("metrics", 0),
            ("mgmt_db", 0),
            ("quorum_ets", 0),
            ("mnesia", 0),
            ("metadata_store_ets", 0),
            ("other_ets", 0),
            ("binary", 0),
            ("msg_index", self.store),
            ("code", 0),
            ("atom", 0),
            ("other_system", self.other),
            ("allocated_unused", 0),
            ("reserved_unallocated", 0),
        ];
        uses.into_iter().map(|(name, bytes)| (name.to_owned(), json!(of(bytes)))).collect()
    }
}
