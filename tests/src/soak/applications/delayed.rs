//! Reminders through a delayed-message exchange, with a different delay for each message.

use std::time::Duration;

use anyhow::Result;
use rand::RngExt as _;

use super::Application;
use crate::codec::{PropertiesWriter, TableWriter};
use crate::soak::context::{CHANNEL, Context, STALL};
use crate::soak::ledger::{Guarantee, Ledger};
use crate::soak::publisher::{Publisher, persistent};
use crate::{Client, FieldTable, arguments, exchange, queue, text};

const BATCH: usize = 50;
const PER_SECOND: usize = 200;
const MIN_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(300);

pub(super) struct Delayed {
    publisher: Publisher,
    consumer: Client,
    exchange: String,
    queue: String,
    ledger: Ledger,
}

impl Delayed {
    pub(super) fn new(context: &mut Context) -> Self {
        let (mut publisher, exchange) = (context.publisher(), context.unique_name());
        let declare = exchange::Declare {
            exchange: exchange.as_str().into(),
            kind: "x-delayed-message".into(),
            durable: true,
            arguments: arguments([("x-delayed-type", text("fanout"))]),
            ..Default::default()
        };
        publisher.client.call(CHANNEL, declare);
        let queue = context.declare(&mut publisher.client, FieldTable::default());
        let bind = queue::Bind {
            queue: queue.as_str().into(),
            exchange: exchange.as_str().into(),
            ..Default::default()
        };
        publisher.client.call(CHANNEL, bind);
        let (consumer, ledger) =
            (context.consumer(&queue, 0), context.ledger(Guarantee::Unordered));
        Self { publisher, consumer, exchange, queue, ledger }
    }
}

impl Application for Delayed {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        // Every message is due by the end of the load.
        let longest = context.shared.load_left().clamp(MIN_DELAY, MAX_DELAY);
        for _ in 0..BATCH {
            let delay =
                MIN_DELAY + (longest - MIN_DELAY).mul_f64(context.rng.random::<f64>().powi(2));
            let size = context.rng.random_range(100..2_000);
            let body = self.ledger.issue_delayed(size, context.now() + delay)?;
            let mut headers = Vec::new();
            TableWriter::new(&mut headers).long("x-delay", delay.as_millis() as i64);
            let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
            self.publisher.send(&persistent(&self.exchange, &self.queue, body, properties));
        }
        self.publisher.confirm();

        let mut last_tag = None;
        // Messages may keep falling due, so an empty socket alone would not end the step.
        for _ in 0..20 * BATCH {
            let Some(message) = self.consumer.message_within(CHANNEL, Duration::ZERO) else {
                break;
            };
            if let Some(number) = context.check(&mut self.ledger, &message)? {
                self.ledger.ack(number)?;
            }
            last_tag = Some(message.delivery_tag);
        }
        if let Some(tag) = last_tag {
            self.consumer.ack(CHANNEL, tag, true);
        }
        self.ledger.check_overdue(context.now(), STALL)?;
        context.pace(BATCH, PER_SECOND);
        Ok(())
    }

    fn settle(&mut self, context: &mut Context) -> Result<()> {
        let n_left = self.ledger.n_ready();
        context.take(&mut self.consumer, &mut self.ledger, n_left)
    }

    fn finish(&mut self, context: &mut Context) -> Result<()> {
        context.delete(&mut self.consumer, &self.queue)
    }
}
