//! Many queues without consumers, each with a short backlog. Once there are enough, each new queue
//! replaces a random one, which is read and deleted.

use anyhow::Result;
use rand::RngExt as _;

use super::Application;
use crate::FieldTable;
use crate::soak::context::{Context, Kind};
use crate::soak::ledger::{Guarantee, Ledger};
use crate::soak::publisher::Publisher;

/// The memory cap divided by the number of queues.
const MEMORY_BYTES_PER_QUEUE: u64 = 512 * 1024;

/// The largest number of queues before `--scale`.
const MAX_QUEUES: u64 = 10_000;

const N_MESSAGES: usize = 40;
const MESSAGE_BYTES: usize = 2_000;

/// Queues per second while their number grows, and afterwards.
const GROWTH_RATE: usize = 15;
const TURNOVER_RATE: usize = 2;

pub(super) struct ShortQueues {
    publisher: Publisher,
    queues: Vec<(String, Ledger)>,
    n_wanted: usize,
}

impl ShortQueues {
    pub(super) fn new(context: &mut Context) -> Self {
        let n_queues = (context.shared.options.memory / MEMORY_BYTES_PER_QUEUE).min(MAX_QUEUES);
        let n_wanted = context.scaled(n_queues as usize);
        Self { publisher: context.publisher(), queues: Vec::new(), n_wanted }
    }

    fn remove(&mut self, context: &mut Context, index: usize) -> Result<()> {
        let (queue, mut ledger) = self.queues.swap_remove(index);
        let client = &mut self.publisher.client;
        context.drain(client, &queue, &mut ledger, N_MESSAGES, 100 * N_MESSAGES)?;
        context.delete(client, &queue)
    }
}

impl Application for ShortQueues {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let is_full = self.queues.len() >= self.n_wanted;
        if is_full {
            let index = context.rng.random_range(0..self.queues.len());
            self.remove(context, index)?;
            std::mem::replace(&mut self.publisher, context.publisher()).client.close();
        }
        let kind = if context.rng.random_ratio(1, 5) { context.kind() } else { Kind::Classic };
        let (queue, mut ledger) = (context.queue_name(kind), context.ledger(Guarantee::Ordered));
        context.declare_named(&mut self.publisher.client, &queue, FieldTable::default());
        self.publisher.fill(&queue, &mut ledger, N_MESSAGES, MESSAGE_BYTES)?;
        self.queues.push((queue, ledger));
        context.pace(1, if is_full { TURNOVER_RATE } else { GROWTH_RATE });
        Ok(())
    }

    /// Leaves a tenth of the queues, so that their messages are scattered over the disk.
    fn settle(&mut self, context: &mut Context) -> Result<()> {
        for _ in 0..self.queues.len() * 9 / 10 {
            let index = context.rng.random_range(0..self.queues.len());
            self.remove(context, index)?;
        }
        Ok(())
    }

    fn finish(&mut self, context: &mut Context) -> Result<()> {
        (0..self.queues.len()).rev().try_for_each(|index| self.remove(context, index))
    }
}
