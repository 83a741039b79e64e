//! [`Round`]: the values of all objects at one time.

use super::{OBJECTS_MAX, Row, Subject};
use crate::counters::{self, Lengths};
use crate::history::Reading;
use leveret_model::view::{
    ChannelView, ConnectionView, ExchangeTotals, QueueMetrics, Resources, StoreView, Totals,
    VhostTotals,
};
use leveret_model::{QueueId, QueueMeta, Topology};
use std::collections::HashMap;
use std::sync::Arc;

/// Collects the values of up to [`OBJECTS_MAX`] objects, one kind at a time.
pub(crate) struct Round {
    reading: Reading,
    rows: Vec<Row>,
    /// The queues of each vhost, until they have their rows.
    listed: Vec<(Arc<str>, Vec<Arc<QueueMeta>>)>,
}

impl Round {
    /// Starts with the values of the node.
    pub(crate) fn new(
        node: &str,
        totals: &Totals,
        resources: &Resources,
        store: &StoreView,
    ) -> Self {
        Self {
            reading: Reading {
                node: node.into(),
                connections: totals.connections,
                memory_used: resources.memory_used,
                disk_free: resources.disk_free,
                ..Reading::default()
            },
            rows: vec![Row::new(Subject::Node, counters::of_node(totals, store))],
            listed: Vec::new(),
        }
    }

    /// Notes the queues, so that [`Self::add_queues`] can read them without the topology's lock.
    pub(crate) fn list_queues(&mut self, topology: &Topology) {
        let mut room = OBJECTS_MAX;
        for vhost in topology.vhosts() {
            let queues: Vec<_> = vhost.queues().take(room).cloned().collect();
            room -= queues.len();
            self.listed.push((vhost.info().name.clone(), queues));
        }
    }

    /// Adds each listed queue, and each vhost with the total length of its queues.
    pub(crate) fn add_queues(
        &mut self,
        totals: &HashMap<Arc<str>, VhostTotals>,
        metrics_of: impl Fn(QueueId) -> Option<QueueMetrics>,
    ) {
        let n_queues: usize = self.listed.iter().map(|(_, queues)| queues.len()).sum();
        // Reserve once: memory freed by repeated growth would stay resident until the next round.
        self.rows.reserve(n_queues.next_power_of_two());
        for (vhost, queues) in self.listed.drain(..) {
            let mut lengths = Lengths::default();
            for queue in queues {
                let id = queue.id;
                let Some(stats) = metrics_of(id) else { continue };
                if !queue.is_state_stream() {
                    lengths.add(&stats.counts);
                }
                self.rows.push(Row {
                    delivers_at_once: stats.delivers_at_once,
                    queue: Some(queue),
                    ..Row::new(Subject::Queue(id), counters::of_queue(&stats))
                });
            }
            let totals = totals.get(&vhost).copied().unwrap_or_default();
            self.rows.push(Row::new(Subject::Vhost(vhost), counters::of_vhost(&totals, lengths)));
        }
    }

    pub(crate) fn add_connections(&mut self, connections: &[ConnectionView]) {
        for connection in connections {
            let values = counters::of_connection(connection);
            self.rows.push(Row::new(Subject::Connection(connection.id), values));
        }
    }

    pub(crate) fn add_channels(&mut self, channels: &[ChannelView]) {
        for channel in channels {
            self.rows.push(Row::new(Subject::Channel(channel.key), counters::of_channel(channel)));
        }
    }

    pub(crate) fn add_exchanges(&mut self, exchanges: Vec<ExchangeTotals>) {
        for totals in exchanges {
            let values = Box::new(counters::passed(&totals));
            self.rows.push(Row::new(Subject::Exchange(totals.vhost, totals.exchange), values));
        }
    }

    pub(super) fn finish(mut self) -> (Reading, Vec<Row>) {
        self.rows.truncate(OBJECTS_MAX);
        (self.reading, self.rows)
    }
}
