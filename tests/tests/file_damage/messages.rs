//! Publishes messages that end up in every kind of file, and checks which of them come back.

use std::collections::{BTreeMap, BTreeSet};

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::ledger::{Id, Ledger, Settlement};
use leveret_tests::{Broker, Client, FieldTable, Outgoing, arguments, text};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::fault::Damage;
use super::operator::Operator;

/// The unreplicated queues, each with the size and number of its messages per round. The sizes put
/// their chunks into tables, blob files, chunk segments and commit records.
pub(super) const UNREPLICATED: [(&str, usize, usize); 4] =
    [("tiny", 100, 3), ("small", 5000, 1), ("medium", 3000, 16), ("large", 20_000, 12)];

pub(super) const REPLICATED: &str = "replicated";

/// The queue to which the operator publishes messages that were set aside.
pub(super) const RESCUED: &str = "rescued";

const N_ROUNDS: usize = 3;

/// A damaged record or chunk loses all its messages, which lie at most this far apart.
const ITEM_BYTES_MAX: usize = 128 << 10;

#[derive(Default)]
pub(super) struct Messages {
    has_replicated_queue: bool,
    /// The queue and body of each message that was ever published. Bodies are random throughout,
    /// so that their ids can be found in a file.
    published: BTreeMap<Id, (&'static str, Vec<u8>)>,
    ledger: Ledger,
}

impl Messages {
    pub(super) fn with_replicated_queue() -> Self {
        Self { has_replicated_queue: true, ..Self::default() }
    }

    /// Fills the queues, which must be empty, and consumes a few of the messages.
    pub(super) fn fill(&mut self, broker: &Broker, operator: &Operator) {
        self.published.keys().for_each(|id| self.ledger.settle(*id, Settlement::Durable));
        let mut client = Client::connect(broker);
        client.confirms(1);
        self.declare_queues(&mut client);
        for round in 0..N_ROUNDS {
            if round > 0 {
                operator.flush_memtables();
            }
            let replicated = self.has_replicated_queue.then_some((REPLICATED, 1000, 5));
            for (queue, len, n_messages) in UNREPLICATED.into_iter().chain(replicated) {
                // A chunk with two of these messages would be too large for a blob file.
                if queue != "small" || round == 0 {
                    (0..n_messages).for_each(|_| self.publish(&mut client, queue, len));
                }
            }
            let consumed = client.get(1, "large", true).unwrap();
            self.ledger.settle(Id::at_start_of(&consumed.body).unwrap(), Settlement::Durable);
        }
        client.close();
    }

    fn declare_queues(&self, client: &mut Client) {
        for queue in UNREPLICATED.map(|(queue, ..)| queue).into_iter().chain([RESCUED]) {
            client.declare_durable(1, queue, FieldTable::default());
        }
        if self.has_replicated_queue {
            client.declare_durable(1, REPLICATED, arguments([("x-queue-type", text("quorum"))]));
        }
    }

    fn publish(&mut self, client: &mut Client, queue: &'static str, len: usize) {
        let mut body = vec![0; len];
        StdRng::seed_from_u64(self.published.len() as u64).fill_bytes(&mut body);
        client.publish_confirmed(1, &Outgoing::new("", queue, body.clone()).with(&persistent()));
        let id = Id::at_start_of(&body).unwrap();
        self.ledger.publish(id, 0);
        self.ledger.confirm(id);
        self.published.insert(id, (queue, body));
    }

    /// Returns the unreplicated messages whose record or chunk may have been in the damaged range.
    pub(super) fn touched_by(&self, damage: &Damage) -> BTreeSet<Id> {
        let from = damage.range.start.saturating_sub(ITEM_BYTES_MAX);
        let until = damage.content.len().min(damage.range.end + ITEM_BYTES_MAX);
        let ids = damage.content[from..until].windows(Id::BYTES).filter_map(Id::at_start_of);
        let found = ids.filter_map(|id| self.published.get_key_value(&id));
        found.filter(|(_, (queue, _))| *queue != REPLICATED).map(|(id, _)| *id).collect()
    }

    /// Empties the queues. Only `touched` messages may be missing, and consumed ones may be back
    /// only if a loss was reported.
    pub(super) fn verify(
        &self,
        broker: &Broker,
        touched: &BTreeSet<Id>,
        has_reported_losses: bool,
    ) {
        let mut client = Client::connect(broker);
        self.declare_queues(&mut client);
        let mut ledger = self.ledger.clone();
        touched.iter().for_each(|id| ledger.settle(*id, Settlement::Uncertain));
        let queues = UNREPLICATED.map(|(queue, ..)| queue).into_iter().chain([RESCUED]);
        for queue in queues.chain(self.has_replicated_queue.then_some(REPLICATED)) {
            while let Some(message) = client.get(1, queue, true) {
                // The operator's own message is empty.
                let Some(id) = Id::at_start_of(&message.body) else { continue };
                let (home, body) = &self.published[&id];
                assert!(message.body == *body && [*home, RESCUED].contains(&queue));
                // A repair promises neither order nor a single copy.
                ledger.deliver(id, 0, true);
            }
        }
        client.close();
        let lost: Vec<_> = ledger.missing().iter().map(|id| self.published[id].0).collect();
        assert!(lost.is_empty(), "intact messages of these queues are lost: {lost:?}");
        if !has_reported_losses {
            assert_eq!(ledger.violations(), [""; 0]);
        }
    }
}

pub(super) fn persistent() -> PropertiesWriter<'static> {
    PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() }
}
