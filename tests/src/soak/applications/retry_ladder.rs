//! Jobs that fail and wait in queues with growing TTLs, which dead-letter them back to the work
//! queue. The first failure is a reject; later ones are republished, as retry libraries do.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;

use super::Application;
use crate::codec::PropertiesWriter;
use crate::soak::context::{CHANNEL, Context, STALL};
use crate::soak::ledger::{Guarantee, Ledger};
use crate::soak::publisher::{Publisher, persistent};
use crate::{AMQPValue, Client, FieldTable, arguments, text};

const TTLS_MS: [u32; 3] = [500, 2_000, 5_000];
const BATCH: usize = 20;
const PER_SECOND: usize = 60;

pub(super) struct RetryLadder {
    publisher: Publisher,
    worker: Client,
    queue: String,
    /// The waiting queue for each of [`TTLS_MS`].
    rungs: [String; 3],
    ledger: Ledger,
    /// The failures so far of each job that is waiting for a retry.
    failures: BTreeMap<u64, usize>,
}

impl RetryLadder {
    pub(super) fn new(context: &mut Context) -> Self {
        let (mut publisher, kind) = (context.publisher(), context.kind());
        let queue = context.queue_name(kind);
        let rungs = TTLS_MS.map(|ttl_ms| {
            let mut arguments = dead_letter_to(&queue);
            arguments.insert("x-message-ttl".into(), AMQPValue::LongLongInt(ttl_ms.into()));
            context.declare(&mut publisher.client, arguments)
        });
        context.declare_named(&mut publisher.client, &queue, dead_letter_to(&rungs[0]));
        let (worker, ledger) = (context.consumer(&queue, 0), context.ledger(Guarantee::Unordered));
        Self { publisher, worker, queue, rungs, ledger, failures: BTreeMap::new() }
    }

    /// Handles the jobs that have arrived, waiting at most `wait` for the first.
    fn work(&mut self, context: &Context, mut wait: Duration) -> Result<()> {
        let mut last_tag = None;
        while let Some(job) = self.worker.message_within(CHANNEL, std::mem::take(&mut wait)) {
            let Some(number) = context.check(&mut self.ledger, &job)? else { continue };
            let rung = self.failures.remove(&number).unwrap_or(0);
            // A job fails from zero to three times.
            if rung == number as usize % (TTLS_MS.len() + 1) {
                self.ledger.ack(number)?;
                last_tag = Some(job.delivery_tag);
                continue;
            }
            self.failures.insert(number, rung + 1);
            self.ledger
                .retry(number, context.now() + Duration::from_millis(TTLS_MS[rung].into()))?;
            if rung == 0 {
                self.worker.reject(CHANNEL, job.delivery_tag, false);
            } else {
                let properties = PropertiesWriter::default();
                self.publisher.send(&persistent("", &self.rungs[rung], job.body, properties));
                last_tag = Some(job.delivery_tag);
            }
        }
        self.publisher.confirm();
        if let Some(tag) = last_tag {
            self.worker.ack(CHANNEL, tag, true);
        }
        Ok(())
    }
}

impl Application for RetryLadder {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        for _ in 0..BATCH {
            let body = self.ledger.issue_delayed(1_000, context.now())?;
            self.publisher.send(&persistent("", &self.queue, body, PropertiesWriter::default()));
        }
        self.publisher.confirm();
        self.work(context, Duration::ZERO)?;
        self.ledger.check_overdue(context.now(), STALL)?;
        context.pace(BATCH, PER_SECOND);
        Ok(())
    }

    fn settle(&mut self, context: &mut Context) -> Result<()> {
        while self.ledger.n_ready() > 0 {
            self.work(context, Duration::from_secs(1))?;
            self.ledger.check_overdue(context.now(), STALL)?;
        }
        Ok(())
    }

    fn finish(&mut self, context: &mut Context) -> Result<()> {
        let mut queues = self.rungs.iter().chain([&self.queue]);
        queues.try_for_each(|queue| context.delete(&mut self.worker, queue))
    }
}

fn dead_letter_to(queue: &str) -> FieldTable {
    arguments([("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(queue))])
}
