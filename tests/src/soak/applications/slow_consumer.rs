//! A slow consumer with heartbeats and without a prefetch limit, behind a backlog that keeps its
//! socket full. It must stay connected, and each of its acks must count.

use std::time::Duration;

use anyhow::Result;

use super::Application;
use crate::soak::context::{CHANNEL, Context, connect, requeue_order};
use crate::soak::ledger::Guarantee;
use crate::{Deadline, FieldTable};

const N_MESSAGES: usize = 4_000;
const BATCH: usize = 100;
const MESSAGE_BYTES: usize = 4_000;
const PER_SECOND: usize = 1_000;
const HEARTBEAT_SECONDS: u16 = 8;

/// The time that the consumer works: longer than the broker tolerates a silent client.
const WORK_TIME: Duration = Duration::from_secs(4 * HEARTBEAT_SECONDS as u64);

const TIME_PER_MESSAGE: Duration = Duration::from_millis(100);

pub(super) struct SlowConsumer;

impl Application for SlowConsumer {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let mut publisher = context.publisher();
        let queue = context.declare(&mut publisher.client, FieldTable::default());
        let mut ledger = context.ledger(Guarantee::Ordered);
        for _ in 0..N_MESSAGES / BATCH {
            publisher.fill(&queue, &mut ledger, BATCH, MESSAGE_BYTES)?;
            context.pace(BATCH, PER_SECOND);
        }

        // Its acks serve as heartbeats.
        let mut slow = connect(context.node(), HEARTBEAT_SECONDS);
        slow.consume(CHANNEL, &queue, "", false);
        let deadline = Deadline::after(WORK_TIME);
        while !deadline.is_over() && !context.is_ending() {
            context.take(&mut slow, &mut ledger, 1)?;
            context.idle(TIME_PER_MESSAGE);
        }
        slow.close();
        ledger.requeue(requeue_order(&queue));

        let (client, n_left) = (&mut publisher.client, ledger.n_ready());
        context.wait_for_length(client, &queue, n_left)?;
        context.drain(client, &queue, &mut ledger, n_left, PER_SECOND)?;
        context.delete(client, &queue)?;
        context.idle_about(10.0);
        Ok(())
    }
}
