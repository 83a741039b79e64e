//! Describes a load as groups of equal publishers, and draws such groups from a seed.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::wire::Protocol;
use super::{KIB, MIB};

/// The message sizes, which lie on both sides of the size from which the budget counts a message.
const SIZES: [usize; 8] = [KIB, 31 * KIB, 33 * KIB, 256 * KIB, MIB, MIB, 4 * MIB, 16 * MIB];

/// Equal publishers, and the queues that each get all their messages.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) protocol: Protocol,
    pub(super) n_publishers: usize,
    /// The size of each body in bytes.
    pub(super) size: usize,
    /// How often each publisher sends, and waits for its confirms.
    pub(super) n_rounds: usize,
    pub(super) pace: Pace,
    pub(super) queues: Vec<Queue>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Fast,
    /// Sends each message in pieces, over more than a second.
    Slow,
    /// Never finishes its first message. The broker may close it.
    Stalled,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Queue {
    pub(super) kind: QueueType,
    pub(super) consumer: Consumer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueType {
    Classic,
    Quorum,
    Mirrored,
}

/// A queue's consumer while the publishers run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consumer {
    Absent,
    Fast,
    /// Pauses before each ack.
    Slow,
    /// Has no prefetch limit, and never reads its socket.
    Stalled,
    /// An AMQP 1.0 receiver that grants no credit.
    WithoutCredit,
}

impl Group {
    /// Describes fast publishers to one classic queue without a consumer.
    pub(super) fn new(protocol: Protocol, n_publishers: usize, size: usize) -> Self {
        let queues = vec![Queue { kind: QueueType::Classic, consumer: Consumer::Absent }];
        Self { protocol, n_publishers, size, n_rounds: 2, pace: Pace::Fast, queues }
    }
}

/// Returns two to four groups, of which the first is fast. Their bytes grow with `limit`.
pub(super) fn random(seed: u64, n_nodes: usize, limit: usize) -> Vec<Group> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut paces = vec![Pace::Fast];
    for _ in 0..rng.random_range(1..=3) {
        paces.push(pick(rng, &[Pace::Fast, Pace::Fast, Pace::Slow, Pace::Stalled]));
    }
    paces.into_iter().map(|pace| random_group(rng, pace, n_nodes, limit)).collect()
}

fn random_group(rng: &mut StdRng, pace: Pace, n_nodes: usize, limit: usize) -> Group {
    let protocol = pick(rng, &Protocol::ALL);
    // A connection's incomplete messages together stay within the largest size.
    let size = pick(rng, &SIZES).min(limit / 8 / protocol.n_channels());
    let n_queues = pick(rng, &[1, 1, 1, 3]);
    let queues = (0..n_queues).map(|_| random_queue(rng, n_nodes)).collect();
    let bytes_per_round = if pace == Pace::Fast { limit / 2 / n_queues } else { limit / 4 };
    let n_fitting = bytes_per_round / (size * protocol.n_channels());
    let n_publishers = pick(rng, &[4, 30, 100]).min(n_fitting).max(1);
    let n_rounds = if pace == Pace::Fast { (n_fitting / n_publishers).clamp(2, 20) } else { 1 };
    Group { protocol, n_publishers, size, n_rounds, pace, queues }
}

fn random_queue(rng: &mut StdRng, n_nodes: usize) -> Queue {
    use Consumer::{Absent, Fast, Slow, Stalled, WithoutCredit};
    let kinds = [QueueType::Classic, QueueType::Quorum, QueueType::Mirrored];
    let kind = pick(rng, if n_nodes == 1 { &kinds[..2] } else { &kinds });
    Queue { kind, consumer: pick(rng, &[Absent, Fast, Slow, Stalled, WithoutCredit]) }
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}
