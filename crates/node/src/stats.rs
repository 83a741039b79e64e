//! Counters, histograms and trace spans of the node. [`Stats`] holds them all.

mod connections;
mod deaths;
mod deliveries;
mod drops;
mod exchanges;
mod former_clients;
mod publishers;
mod removals;
mod spans;
mod stages;
mod tails;

use std::sync::Arc;

use leveret_engine::Timestamp;

use self::connections::ConnectionTotals;
use self::deaths::DeathCounters;
use self::deliveries::DeliveriesByProtocol;
use self::drops::DropLog;
use self::exchanges::ExchangeStats;
use self::former_clients::FormerClients;
use self::publishers::PublisherTable;
use self::spans::SpanTable;
use self::stages::StageTimes;
pub use self::tails::TailSelector;
use self::tails::Tails;
use crate::state::{DropSamples, NodeState};

pub(crate) use self::connections::Counters;
pub(crate) use self::publishers::{Counted, Growth, MANAGEMENT_PEER, Sender};
pub(crate) use self::removals::{log_purge, log_removal};
pub use self::spans::{DropSpan, Span, Spans, Step};
pub use self::stages::distribution;

/// The statistics of a node.
pub(crate) struct Stats {
    connections: Arc<ConnectionTotals>,
    deaths: Arc<DeathCounters>,
    deliveries: DeliveriesByProtocol,
    drops: Arc<DropLog>,
    exchanges: Arc<ExchangeStats>,
    former_clients: FormerClients,
    publishers: PublisherTable,
    spans: Arc<SpanTable>,
    stages: Arc<StageTimes>,
    tails: Tails,
}

impl Stats {
    pub(crate) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        let connections = ConnectionTotals::new(state);
        let deaths = Arc::<DeathCounters>::default();
        let drops = DropLog::new(state);
        let exchanges = Arc::<ExchangeStats>::default();
        let spans = SpanTable::new(state);
        let stages = Arc::<StageTimes>::default();
        Arc::new(Self {
            connections,
            deaths,
            deliveries: DeliveriesByProtocol::default(),
            drops,
            exchanges,
            former_clients: FormerClients::default(),
            publishers: PublisherTable::default(),
            spans,
            stages,
            tails: Tails::default(),
        })
    }

    pub(crate) fn connections(&self) -> &ConnectionTotals {
        &self.connections
    }

    pub(crate) fn deaths(&self) -> &DeathCounters {
        &self.deaths
    }

    pub(crate) fn deliveries(&self) -> &DeliveriesByProtocol {
        &self.deliveries
    }

    pub(crate) fn drops(&self) -> &DropLog {
        &self.drops
    }

    /// Adds the dropped messages of a turn to the recent drops, and ends their traces.
    #[cold]
    pub(crate) fn describe_drops(&self, samples: DropSamples, now: Timestamp) {
        for samples in samples.into_sites() {
            self.drops.sample(&samples, now);
            self.spans.note_drops(&samples, now);
        }
    }

    pub(crate) fn exchanges(&self) -> &ExchangeStats {
        &self.exchanges
    }

    pub(crate) fn former_clients(&self) -> &FormerClients {
        &self.former_clients
    }

    pub(crate) fn publishers(&self) -> &PublisherTable {
        &self.publishers
    }

    #[inline]
    pub(crate) fn tails(&self) -> &Tails {
        &self.tails
    }

    pub(crate) fn spans(&self) -> &SpanTable {
        &self.spans
    }

    pub(crate) fn stages(&self) -> &StageTimes {
        &self.stages
    }
}
