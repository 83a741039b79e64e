//! A few messages of many megabytes each, published and consumed one at a time.

use anyhow::Result;
use rand::RngExt as _;

use super::Application;
use crate::FieldTable;
use crate::soak::context::Context;
use crate::soak::ledger::Guarantee;

const N_MESSAGES: usize = 4;

/// The memory cap divided by the largest message size, and that size's upper limit.
const SHARE: u64 = 32;
const MAX_BYTES: u64 = 100 << 20;

pub(super) struct LargeMessages;

impl Application for LargeMessages {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let mut publisher = context.publisher();
        let queue = context.declare(&mut publisher.client, FieldTable::default());
        let mut ledger = context.ledger(Guarantee::Ordered);
        let largest = (context.shared.options.memory / SHARE).min(MAX_BYTES) as usize;
        for _ in 0..N_MESSAGES {
            let size = context.rng.random_range(largest / 4..=largest);
            publisher.fill(&queue, &mut ledger, 1, size)?;
            context.idle_about(3.0);
        }
        let mut consumer = context.consumer(&queue, 1);
        for _ in 0..N_MESSAGES {
            context.take(&mut consumer, &mut ledger, 1)?;
            context.idle_about(1.0);
        }
        context.delete(&mut consumer, &queue)?;
        context.idle_about(20.0);
        Ok(())
    }
}
