//! Reads all queues without acking, so the messages are requeued when the connection closes.

use super::history::{Found, QUEUES};
use super::messages::id_of;
use crate::ledger::Id;
use crate::{Broker, Client, TIMEOUT, eventually};

/// Reads all of [`QUEUES`] and appends any inconsistencies to `violations`.
pub(super) fn read_back(broker: &Broker, seed: u64, violations: &mut Vec<String>) -> Found {
    let mut found = Found::default();
    for (queue, name) in QUEUES.iter().enumerate() {
        let mut client = Client::connect(broker);
        let count = client.counts(1, name).0 as usize;
        client.consume(1, name, "reader", false);
        // Expect exactly `count` messages. A response on the same channel arrives after any further
        // deliveries.
        for _ in 0..count {
            match client.message_within(1, TIMEOUT) {
                Some(message) => take(&message.body, seed, name, &mut found[queue], violations),
                None => {
                    let n = found[queue].len();
                    violations
                        .push(format!("queue {name}: reports {count} messages but delivers {n}"));
                    break;
                }
            }
        }
        client.call(1, crate::basic::Qos { prefetch_count: 0, global: false });
        while let Some(message) = client.message_within(1, std::time::Duration::ZERO) {
            violations.push(format!("queue {name}: reports {count} messages but delivers more"));
            take(&message.body, seed, name, &mut found[queue], violations);
        }
        client.close();
        let mut client = Client::connect(broker);
        eventually("the messages are requeued", TIMEOUT, || {
            (client.counts(1, name) == (count as u32, 0)).then_some(())
        });
    }
    found
}

fn take(body: &[u8], seed: u64, name: &str, found: &mut Vec<Id>, violations: &mut Vec<String>) {
    match id_of(body, seed) {
        Some(id) => found.push(id),
        None => violations.push(format!("queue {name}: D2: a body that was never published")),
    }
}
