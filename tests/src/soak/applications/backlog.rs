//! A queue that grows beyond the memory watermark, and is then drained, purged or cut by a
//! `max-length` policy.

use anyhow::{Result, ensure};
use rand::RngExt as _;
use serde_json::json;

use super::Application;
use crate::soak::context::{CHANNEL, Context};
use crate::soak::ledger::Guarantee;
use crate::soak::options::MIB;
use crate::{FieldTable, queue};

/// The largest backlog before `--scale`, which bounds the disk that a run needs.
const MAX_BACKLOG_BYTES: u64 = 512 * MIB;

/// The rate of publishing; consuming is twice as fast.
const BYTES_PER_SECOND: usize = 12 << 20;

const BATCH: usize = 100;
const MAX_LENGTH: usize = 100;

#[derive(Clone, Copy, Debug)]
enum Ending {
    Drain,
    DeadLetter,
    Purge,
    DropHead,
}

const ENDINGS: [Ending; 4] = [Ending::Drain, Ending::DeadLetter, Ending::Purge, Ending::DropHead];

pub(super) struct Backlog {
    /// The index of the next ending.
    turn: usize,
}

impl Backlog {
    pub(super) fn new(context: &Context) -> Self {
        Self { turn: (context.shared.options.seed % ENDINGS.len() as u64) as usize }
    }
}

impl Application for Backlog {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let ending = ENDINGS[self.turn];
        self.turn = (self.turn + 1) % ENDINGS.len();
        let mut publisher = context.publisher();
        let queue = context.declare(&mut publisher.client, FieldTable::default());
        let mut ledger = context.ledger(Guarantee::Ordered);
        // The store keeps bodies of 4 KiB and more apart from smaller ones.
        let size = [3_500, 10_000, 30_000][context.rng.random_range(0..3)];
        let rate = BYTES_PER_SECOND / size;
        let bytes = (context.shared.options.memory / 3 * 2).min(MAX_BACKLOG_BYTES);
        for _ in 0..context.scaled(bytes as usize / size / BATCH) {
            publisher.fill(&queue, &mut ledger, BATCH, size)?;
            context.pace(BATCH, rate);
            if context.is_ending() {
                break;
            }
        }

        let client = &mut context.connect();
        let n_excess = ledger.n_ready() - MAX_LENGTH;
        context.wait_for_length(client, &queue, ledger.n_ready())?;
        match ending {
            Ending::Drain => {}
            Ending::Purge => {
                let purge = queue::Purge { queue: queue.as_str().into(), nowait: false };
                let (n_purged, n_ready) =
                    (client.call(CHANNEL, purge).message_count, ledger.n_ready());
                ensure!(n_purged as usize == n_ready, "D1: purged {n_purged} of {n_ready}");
                ledger.discard(n_ready)?;
                publisher.fill(&queue, &mut ledger, BATCH, size)?;
            }
            Ending::DropHead => {
                context.set_policy(&queue, json!({"max-length": MAX_LENGTH}))?;
                context.wait_for_length(client, &queue, MAX_LENGTH)?;
                ledger.discard(n_excess)?;
            }
            Ending::DeadLetter => {
                let dead = context.declare(client, FieldTable::default());
                let definition = json!({
                    "max-length": MAX_LENGTH,
                    "dead-letter-exchange": "",
                    "dead-letter-routing-key": dead,
                });
                context.set_policy(&queue, definition)?;
                context.wait_for_length(client, &dead, n_excess)?;
                context.drain(client, &dead, &mut ledger, n_excess, 2 * rate)?;
                context.delete(client, &dead)?;
            }
        }
        let n_left = ledger.n_ready();
        context.drain(client, &queue, &mut ledger, n_left, 2 * rate)?;
        context.delete(client, &queue)?;
        context.idle_about(30.0);
        Ok(())
    }
}
