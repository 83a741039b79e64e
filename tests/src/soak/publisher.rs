//! A connection that publishes persistent messages in confirmed batches.

use anyhow::Result;

use super::context::CHANNEL;
use super::ledger::Ledger;
use crate::codec::PropertiesWriter;
use crate::{Client, Outgoing};

/// A connection in confirm mode.
#[derive(Debug)]
pub(super) struct Publisher {
    pub(super) client: Client,
    n_confirmed: u64,
    n_pending: u64,
}

/// Returns a persistent message with the other properties of `properties`.
pub(super) fn persistent(
    exchange: &str,
    key: &str,
    body: Vec<u8>,
    properties: PropertiesWriter<'_>,
) -> Outgoing {
    let properties = PropertiesWriter { delivery_mode: Some(2), ..properties };
    Outgoing::new(exchange, key, body).with(&properties)
}

impl Publisher {
    pub(super) fn new(mut client: Client) -> Self {
        client.confirms(CHANNEL);
        Self { client, n_confirmed: 0, n_pending: 0 }
    }

    /// Publishes `count` new messages of `size` bytes to `queue` and waits for their confirms.
    #[track_caller]
    pub(super) fn fill(
        &mut self,
        queue: &str,
        ledger: &mut Ledger,
        count: usize,
        size: usize,
    ) -> Result<()> {
        for _ in 0..count {
            self.send(&persistent("", queue, ledger.issue(size)?, PropertiesWriter::default()));
        }
        self.confirm();
        Ok(())
    }

    /// Adds a message to the batch.
    #[track_caller]
    pub(super) fn send(&mut self, message: &Outgoing) {
        self.client.publish_later(CHANNEL, message);
        self.n_pending += 1;
    }

    /// Waits until every message of the batch is acked exactly once.
    #[track_caller]
    pub(super) fn confirm(&mut self) {
        self.client.flush_publishes();
        self.client.all_confirmed(CHANNEL, self.n_confirmed + 1, self.n_pending);
        self.n_confirmed += std::mem::take(&mut self.n_pending);
    }
}
