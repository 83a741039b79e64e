//! A busy queue with a short backlog, whose policy keeps changing. No policy removes a message,
//! but in a cluster they add and remove replicas.

use anyhow::Result;
use rand::RngExt as _;
use serde_json::{Value, json};

use super::Application;
use crate::FieldTable;
use crate::soak::context::Context;
use crate::soak::ledger::Guarantee;

const N_CHANGES: usize = 20;
const BATCHES_PER_CHANGE: usize = 10;
const BATCH: usize = 20;
const BACKLOG: usize = 500;
const MESSAGE_BYTES: usize = 1_000;
const PER_SECOND: usize = 80;

pub(super) struct Policies;

impl Application for Policies {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let mut publisher = context.publisher();
        let queue = context.declare(&mut publisher.client, FieldTable::default());
        // A change of replicas may move the leader, which repeats unsettled deliveries.
        let is_cluster = context.nodes().len() > 1;
        let mut ledger =
            context.ledger(if is_cluster { Guarantee::AtLeastOnce } else { Guarantee::Ordered });
        publisher.fill(&queue, &mut ledger, BACKLOG, MESSAGE_BYTES)?;
        let mut consumer = context.consumer(&queue, 5 * BATCH as u16);
        for _ in 0..N_CHANGES {
            let definition = pick_definition(context);
            context.set_policy(&queue, definition)?;
            for batch in 0..BATCHES_PER_CHANGE {
                publisher.fill(&queue, &mut ledger, BATCH, MESSAGE_BYTES)?;
                context.take(&mut consumer, &mut ledger, BATCH)?;
                context.pace(BATCH, PER_SECOND);
                if batch == BATCHES_PER_CHANGE / 2 && context.rng.random_ratio(1, 3) {
                    context.clear_policy()?;
                }
            }
            if context.is_ending() {
                break;
            }
        }
        for _ in 0..BACKLOG / BATCH {
            context.take(&mut consumer, &mut ledger, BATCH)?;
        }
        context.delete(&mut consumer, &queue)
    }
}

fn pick_definition(context: &mut Context) -> Value {
    match context.rng.random_range(0..6) {
        0 => json!({"max-length": 10 * BACKLOG, "overflow": "reject-publish"}),
        1 => json!({"max-length-bytes": 10 * BACKLOG * MESSAGE_BYTES}),
        2 => json!({"message-ttl": 3_600_000, "dead-letter-exchange": "amq.fanout"}),
        3 => json!({"ha-mode": "all", "ha-sync-mode": "automatic"}),
        n => json!({"ha-mode": "exactly", "ha-params": n - 3, "ha-sync-mode": "automatic"}),
    }
}
