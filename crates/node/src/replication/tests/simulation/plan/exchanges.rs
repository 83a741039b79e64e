//! The exchanges of a run.

use leveret_engine::Table;
use rand::RngExt;

use crate::replication::tests::simulation::case::Draws;
use crate::testing::amqp::table;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ExchangeKind {
    Direct,
    Fanout,
    Deduplication,
    Delayed,
    /// A topic behind a forwarding queue.
    Forwarded,
}

#[derive(Clone, Debug)]
pub(crate) struct ExchangePlan {
    pub(crate) name: String,
    pub(crate) kind: ExchangeKind,
    pub(crate) is_durable: bool,
}

pub(super) fn draw(draws: &mut Draws<'_>) -> Vec<ExchangePlan> {
    use ExchangeKind::{Deduplication, Delayed, Direct, Fanout, Forwarded};
    let odds =
        [(Direct, 0.3), (Fanout, 0.3), (Deduplication, 0.16), (Delayed, 0.16), (Forwarded, 0.1)];
    let mut exchanges = Vec::new();
    for (kind, probability) in odds {
        if let Some(mut random) = draws.option(&format!("{kind:?}Exchange"), probability) {
            let is_durable = matches!(kind, Delayed | Forwarded) || random.random();
            exchanges.push(ExchangePlan {
                name: format!("{kind:?}").to_lowercase(),
                kind,
                is_durable,
            });
        }
    }
    exchanges
}

impl ExchangePlan {
    /// Returns the exchange's type and arguments.
    pub(crate) fn definition(&self) -> (&'static str, Table) {
        match self.kind {
            ExchangeKind::Direct => ("direct", Table::new()),
            ExchangeKind::Fanout => ("fanout", Table::new()),
            ExchangeKind::Forwarded => ("x-service-bus-topic", Table::new()),
            ExchangeKind::Deduplication => {
                ("x-message-deduplication", table(&[("x-cache-size", 5_000.into())]))
            }
            ExchangeKind::Delayed => {
                ("x-delayed-message", table(&[("x-delayed-type", "fanout".into())]))
            }
        }
    }

    /// Returns whether clients may delete the exchange. That would discard the delayed messages or
    /// the deduplication keys of the other kinds.
    pub(crate) fn is_stateless(&self) -> bool {
        matches!(self.kind, ExchangeKind::Direct | ExchangeKind::Fanout | ExchangeKind::Forwarded)
    }

    /// Returns the name of the queue that forwards to the exchange, if it has one.
    pub(crate) fn source(&self) -> Option<String> {
        (self.kind == ExchangeKind::Forwarded).then(|| format!("to-{}", self.name))
    }
}
