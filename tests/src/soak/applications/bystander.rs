//! A client that sends one small persistent message at a time through its own queue, and measures
//! how long the other applications make it wait.

use std::time::Duration;

use anyhow::Result;

use super::Application;
use crate::soak::context::{CHANNEL, Context, Kind, connect};
use crate::soak::ledger::{Guarantee, Ledger};
use crate::soak::publisher::Publisher;
use crate::{FieldTable, Stopwatch, pause};

const PAUSE: Duration = Duration::from_millis(50);

/// The time that the probes get to record a delay that has just ended.
const PROBE_GRACE: Duration = Duration::from_millis(250);

/// A longer round trip is reported even if it is within the limit.
const SLOW: Duration = Duration::from_millis(300);

pub(super) struct Bystander {
    publisher: Publisher,
    queue: String,
    ledger: Ledger,
    name: String,
}

impl Bystander {
    /// Connects to the node with the index `node`.
    pub(super) fn new(context: &mut Context, node: usize) -> Self {
        let mut publisher = Publisher::new(connect(context.nodes()[node], 0));
        let queue = context.queue_name([Kind::Classic, Kind::Mirrored, Kind::Quorum][node]);
        context.declare_named(&mut publisher.client, &queue, FieldTable::default());
        publisher.client.consume(CHANNEL, &queue, "", false);
        let name = format!("node {} latency", node + 1);
        Self { publisher, queue, ledger: context.ledger(Guarantee::Ordered), name }
    }
}

impl Application for Bystander {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let (shared, latencies) = (&context.shared, &context.shared.latencies);
        let (mark, clock) = (latencies.mark(), Stopwatch::start());
        self.publisher.fill(&self.queue, &mut self.ledger, 1, 100)?;
        let confirmed = clock.elapsed();
        context.take(&mut self.publisher.client, &mut self.ledger, 1)?;
        let latency = clock.elapsed();
        latencies.bystander.record(latency);

        let limit = Duration::from_millis(shared.options.max_latency);
        if latency > limit.min(SLOW) {
            pause(PROBE_GRACE);
            let machine = latencies.machine_delay_since(mark);
            let text = format!(
                "a round trip through {} took {latency:.1?} ({confirmed:.1?} until the confirm); \
                 the machine lost {machine:.1?}",
                self.queue
            );
            match latency > limit + machine {
                true => shared.report.violation(&self.name, &text),
                false => shared.report.note(&format!("{}: {text}", self.name)),
            }
        }
        context.idle(PAUSE);
        Ok(())
    }

    fn finish(&mut self, context: &mut Context) -> Result<()> {
        context.delete(&mut self.publisher.client, &self.queue)
    }
}
