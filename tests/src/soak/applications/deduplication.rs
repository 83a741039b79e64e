//! A deduplicating queue that remembers many keys, and a publisher that repeats some of them.

use anyhow::Result;
use rand::RngExt as _;

use super::Application;
use crate::codec::{PropertiesWriter, TableWriter};
use crate::soak::context::{CHANNEL, Context};
use crate::soak::ledger::{Guarantee, Ledger};
use crate::soak::publisher::{Publisher, persistent};
use crate::{AMQPValue, Client, Outgoing, arguments};

const CACHE_SIZE: usize = 100_000;
const BATCH: usize = 100;
const PER_SECOND: usize = 400;

pub(super) struct Deduplication {
    publisher: Publisher,
    /// Publishes the duplicates, through any node.
    repeater: Client,
    consumer: Client,
    queue: String,
    ledger: Ledger,
}

impl Deduplication {
    pub(super) fn new(context: &mut Context) -> Self {
        let mut publisher = context.publisher();
        let arguments = arguments([
            ("x-message-deduplication", AMQPValue::Boolean(true)),
            ("x-cache-size", AMQPValue::LongLongInt(context.scaled(CACHE_SIZE) as i64)),
        ]);
        let queue = context.declare(&mut publisher.client, arguments);
        let (repeater, consumer) = (context.publisher().client, context.consumer(&queue, 0));
        Self { publisher, repeater, consumer, queue, ledger: context.ledger(Guarantee::Ordered) }
    }

    fn message(&self, key: u64, body: Vec<u8>) -> Outgoing {
        let mut headers = Vec::new();
        TableWriter::new(&mut headers).string("x-deduplication-header", format!("order-{key}"));
        let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
        persistent("", &self.queue, body, properties)
    }
}

impl Application for Deduplication {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        for _ in 0..BATCH {
            let (key, body) = (self.ledger.n_issued(), self.ledger.issue(200)?);
            self.publisher.send(&self.message(key, body));
        }
        self.publisher.confirm();

        // The ledger refuses this body if the queue lets it through.
        let n_issued = self.ledger.n_issued();
        let oldest = n_issued.saturating_sub(context.scaled(CACHE_SIZE) as u64 - 1);
        let duplicate = self.message(context.rng.random_range(oldest..n_issued), b"again".to_vec());
        self.repeater.publish(CHANNEL, &duplicate);
        self.repeater.next_confirm(CHANNEL);

        context.take(&mut self.consumer, &mut self.ledger, BATCH)?;
        context.pace(BATCH, PER_SECOND);
        Ok(())
    }

    fn finish(&mut self, context: &mut Context) -> Result<()> {
        context.delete(&mut self.consumer, &self.queue)
    }
}
