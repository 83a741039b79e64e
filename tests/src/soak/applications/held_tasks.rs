//! A worker that leaves one task in 50 unacknowledged for minutes, as Celery does with ETA tasks.
//! The held tasks must not pin the disk space of their neighbours, and must be intact whenever the
//! worker restarts.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::Result;
use rand::RngExt as _;

use super::Application;
use crate::soak::context::{CHANNEL, Context, Kind, requeue_order};
use crate::soak::ledger::{Guarantee, Ledger};
use crate::soak::publisher::Publisher;
use crate::{Client, FieldTable};

const HOLD_EVERY: u64 = 50;

/// The number of held tasks above which the oldest is acked. Their neighbours add up to 625 MB.
const MAX_HELD: usize = 5_000;

const BATCH: usize = 100;
const TASK_BYTES: usize = 2_500;
const PER_SECOND: usize = 300;

pub(super) struct HeldTasks {
    publisher: Publisher,
    worker: Client,
    queue: String,
    ledger: Ledger,
    /// The number and the delivery tag of each held task, oldest first.
    held: VecDeque<(u64, u64)>,
    restart_at: Duration,
}

impl HeldTasks {
    pub(super) fn new(context: &mut Context, kind: Kind) -> Self {
        let (mut publisher, queue) = (context.publisher(), context.queue_name(kind));
        context.declare_named(&mut publisher.client, &queue, FieldTable::default());
        let (worker, ledger) = (context.consumer(&queue, 0), context.ledger(Guarantee::Ordered));
        let restart_at = context.now() + Duration::from_secs(30);
        Self { publisher, worker, queue, ledger, held: VecDeque::new(), restart_at }
    }

    /// Receives all ready tasks, and acks those that are not to be held.
    fn work(&mut self, context: &Context) -> Result<()> {
        while self.ledger.n_ready() > 0 {
            let (number, task) = context.receive(&mut self.worker, &mut self.ledger)?;
            let mut done = Some((number, task.delivery_tag));
            if number.is_multiple_of(HOLD_EVERY) {
                self.held.extend(done);
                done = if self.held.len() > MAX_HELD { self.held.pop_front() } else { None };
            }
            if let Some((number, tag)) = done {
                self.worker.ack(CHANNEL, tag, false);
                self.ledger.ack(number)?;
            }
        }
        Ok(())
    }

    fn restart_worker(&mut self, context: &mut Context) -> Result<()> {
        std::mem::replace(&mut self.worker, context.connect()).close();
        self.ledger.requeue(requeue_order(&self.queue));
        self.held.clear();
        context.wait_for_length(&mut self.worker, &self.queue, self.ledger.n_ready())
    }
}

impl Application for HeldTasks {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        if context.now() >= self.restart_at {
            self.restart_worker(context)?;
            self.worker.consume(CHANNEL, &self.queue, "", false);
            self.restart_at =
                context.now() + Duration::from_secs(context.rng.random_range(60..600));
        }
        self.publisher.fill(&self.queue, &mut self.ledger, BATCH, TASK_BYTES)?;
        self.work(context)?;
        context.pace(BATCH, PER_SECOND);
        Ok(())
    }

    fn finish(&mut self, context: &mut Context) -> Result<()> {
        self.restart_worker(context)?;
        let n_held = self.ledger.n_ready();
        context.drain(&mut self.worker, &self.queue, &mut self.ledger, n_held, PER_SECOND)?;
        context.delete(&mut self.worker, &self.queue)
    }
}
