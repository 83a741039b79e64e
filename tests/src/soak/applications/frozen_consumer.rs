//! A consumer that stops reading and writing while more than a socket buffer of large messages is
//! on its way. The broker must drop it and requeue the messages.

use anyhow::Result;

use super::Application;
use crate::FieldTable;
use crate::soak::context::{CHANNEL, Context, connect, requeue_order};
use crate::soak::ledger::Guarantee;

const N_MESSAGES: usize = 16;
const MESSAGE_BYTES: usize = 1 << 20;
const HEARTBEAT_SECONDS: u16 = 5;

pub(super) struct FrozenConsumer;

impl Application for FrozenConsumer {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        let mut publisher = context.publisher();
        let queue = context.declare(&mut publisher.client, FieldTable::default());
        let mut ledger = context.ledger(Guarantee::Ordered);
        for _ in 0..N_MESSAGES {
            publisher.fill(&queue, &mut ledger, 1, MESSAGE_BYTES)?;
            context.pace(1, 4);
        }

        let mut frozen = connect(context.node(), HEARTBEAT_SECONDS);
        frozen.consume(CHANNEL, &queue, "", false);
        context.receive(&mut frozen, &mut ledger)?;
        let client = &mut publisher.client;
        let what = format!("the number of frozen consumers of {queue}");
        context.wait_for(&what, 0, || client.counts(CHANNEL, &queue).1 as usize)?;
        ledger.requeue(requeue_order(&queue));
        context.wait_for_length(client, &queue, N_MESSAGES)?;
        drop(frozen);

        context.drain(client, &queue, &mut ledger, N_MESSAGES, N_MESSAGES)?;
        context.delete(client, &queue)?;
        context.idle_about(20.0);
        Ok(())
    }
}
