//! The messages of the load, whose size is derived from their id and the seed.

use leveret_codec::PropertiesWriter;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::Outgoing;
use crate::ledger::Id;

/// Returns the message to publish.
pub(super) fn outgoing(
    id: Id,
    seed: u64,
    (exchange, key): (&str, &str),
    persistent: bool,
) -> Outgoing {
    let properties = PropertiesWriter {
        delivery_mode: Some(if persistent { 2 } else { 1 }),
        ..PropertiesWriter::default()
    };
    Outgoing::new(exchange, key, id.body(size(id, seed))).with(&properties)
}

/// Returns a body's id, or `None` unless the body is exactly the published one.
pub(super) fn id_of(body: &[u8], seed: u64) -> Option<Id> {
    Id::of(body).filter(|id| body.len() == size(*id, seed))
}

/// Returns the size of a body. Sizes cover tiny, inline, by-reference and multi-frame messages.
fn size(id: Id, seed: u64) -> usize {
    let mut rng = StdRng::seed_from_u64(seed ^ (id.publisher << 32) ^ id.number);
    match rng.random_range(0..64) {
        0 => 140_000,
        1..=6 => rng.random_range(4_000..12_000),
        _ => rng.random_range(Id::BYTES..400),
    }
}
