//! Remote procedure calls with direct reply-to. Now and then the replies are large and the caller
//! is too busy to read them.

use std::time::Duration;

use anyhow::{Context as _, Result};

use super::Application;
use crate::codec::PropertiesWriter;
use crate::soak::context::{CHANNEL, Context};
use crate::soak::ledger::{Guarantee, Ledger};
use crate::{Client, FieldTable, Outgoing};

const REPLY_TO: &str = "amq.rabbitmq.reply-to";
const BATCH: usize = 10;
const PER_SECOND: usize = 50;

/// One batch in this many has large replies.
const LARGE_EVERY: u64 = 150;

/// The memory cap divided by the size of a large reply, and that size's upper limit.
const LARGE_SHARE: u64 = 256;
const MAX_LARGE_BYTES: u64 = 10 << 20;

pub(super) struct DirectReply {
    caller: Client,
    server: Client,
    queue: String,
    requests: Ledger,
    replies: Ledger,
    n_batches: u64,
}

impl DirectReply {
    pub(super) fn new(context: &mut Context) -> Self {
        let mut caller = context.connect();
        let queue = context.declare(&mut caller, FieldTable::default());
        caller.consume(CHANNEL, REPLY_TO, "", true);
        let server = context.consumer(&queue, 0);
        let [requests, replies] = [(); 2].map(|()| context.ledger(Guarantee::Ordered));
        Self { caller, server, queue, requests, replies, n_batches: 0 }
    }
}

impl Application for DirectReply {
    fn step(&mut self, context: &mut Context) -> Result<()> {
        self.n_batches += 1;
        let is_large = self.n_batches % LARGE_EVERY == LARGE_EVERY / 3;
        let large_bytes = (context.shared.options.memory / LARGE_SHARE).min(MAX_LARGE_BYTES);
        let reply_bytes = if is_large { large_bytes as usize } else { 500 };
        let properties =
            PropertiesWriter { reply_to: Some(REPLY_TO.as_bytes()), ..Default::default() };
        for _ in 0..BATCH {
            let request = Outgoing::new("", &self.queue, self.requests.issue(200)?);
            self.caller.publish_later(CHANNEL, &request.with(&properties));
        }
        self.caller.flush_publishes();
        for _ in 0..BATCH {
            let (number, request) = context.receive(&mut self.server, &mut self.requests)?;
            let address = request.properties().reply_to().context("a request has no reply-to")?;
            let reply =
                Outgoing::new("", str::from_utf8(address)?, self.replies.issue(reply_bytes)?);
            self.server.publish(CHANNEL, &reply);
            self.server.ack(CHANNEL, request.delivery_tag, false);
            self.requests.ack(number)?;
        }
        if is_large {
            context.idle(Duration::from_secs(2));
        }
        for _ in 0..BATCH {
            let (number, _) = context.receive(&mut self.caller, &mut self.replies)?;
            self.replies.ack(number)?;
        }
        context.pace(BATCH, PER_SECOND);
        Ok(())
    }

    fn finish(&mut self, context: &mut Context) -> Result<()> {
        context.delete(&mut self.server, &self.queue)
    }
}
