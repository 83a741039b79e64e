//! The configuration that a seed selects for its run: cluster, queue type and fault rates.

use leveret_cluster::metadata::NodeRole;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, Table, Value};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::replication::tests::text;
use crate::testing::World;

pub(super) const MACHINES: usize = 3;

/// The queue's type and replication.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    All,
    Two,
    /// Mirrored on both data nodes; the third node is a witness.
    WithWitness,
    Quorum,
    Stream,
    /// The mirroring policy changes during the run.
    Changing,
}

/// An additional feature of the queue or its messages.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Extra {
    Nothing,
    Transient,
    Priorities,
    Expiry,
    DropsHead,
    Refuses,
    RetriesLater,
    SingleActive,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) kind: Kind,
    pub(super) extra: Extra,
    sync_mode: &'static str,
    /// Whether an out-of-sync follower may be promoted.
    pub(super) promotes_always: bool,
    /// Whether faults may last for minutes, so that publishes time out and replicas are replaced.
    pub(super) is_long: bool,
    /// The commit log window of each node, in bytes.
    window: u64,
    /// With large bodies, a few messages are stored as a chunk inside their commit record.
    pub(super) body_bytes: usize,
    /// Whether clients occasionally purge the queue.
    pub(super) purges: bool,
    pub(super) steps_per_fault: u32,
    /// One bit per enabled fault. Enabling a subset makes sequences of a few fault kinds more
    /// likely.
    pub(super) faults: u32,
    /// The probability that a client settles a delivery when it can; a low one builds a backlog.
    pub(super) settle_probability: f64,
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(!seed);
        let kinds =
            [Kind::All, Kind::Two, Kind::WithWitness, Kind::Quorum, Kind::Stream, Kind::Changing];
        let extras = [
            Extra::Transient,
            Extra::Priorities,
            Extra::Expiry,
            Extra::DropsHead,
            Extra::Refuses,
            Extra::RetriesLater,
            Extra::SingleActive,
        ];
        let kind = *kinds.choose(random).unwrap();
        let extra = match (kind, *extras.choose(random).unwrap()) {
            // An unreplicated queue does not wait until messages dropped by its limit reach the
            // dead-letter queue.
            (Kind::Stream, _) | (Kind::Changing, Extra::DropsHead) => Extra::Nothing,
            _ if random.random_ratio(1, 3) => Extra::Nothing,
            (_, extra) => extra,
        };
        Self {
            kind,
            extra,
            sync_mode: if random.random_ratio(1, 4) { "manual" } else { "automatic" },
            promotes_always: random.random_ratio(1, 4),
            is_long: random.random_ratio(1, 5),
            window: *[512, 4 << 10, 1 << 20].choose(random).unwrap(),
            body_bytes: *[0, 0, 6_000].choose(random).unwrap(),
            purges: kind != Kind::Stream && random.random_ratio(1, 4),
            steps_per_fault: random.random_range(3..12),
            settle_probability: random.random_range(0.1..1.0),
            faults: (0..random.random_range(0..3)).fold(!0, |all, _| all & random.random::<u32>()),
        }
    }

    /// Returns the maximum length of the fault phase, in milliseconds. It is usually too short for
    /// a publish to time out.
    pub(super) fn fault_phase_ms(&self) -> u64 {
        if self.is_long { 300_000 } else { 35_000 }
    }

    /// Builds the nodes, the main queue and its dead-letter queue.
    pub(super) fn world(&self, seed: u64) -> (World, QueueId, QueueId) {
        let third = if self.kind == Kind::WithWitness { NodeRole::Witness } else { NodeRole::Data };
        let mut world = World::of(&[NodeRole::Data, NodeRole::Data, third], seed);
        world.set_window(self.window);
        world.reclaims = true;
        world.set_policy("main", &self.policy(if self.kind == Kind::Two { 2 } else { 3 }));
        world.set_policy("dead", &[("ha-mode", text("all"))]);
        let (main, dead) =
            (world.declare_as(0, "main", self.arguments()), world.declare(1, "dead"));
        (world, main, dead)
    }

    pub(super) fn is_classic(&self) -> bool {
        !matches!(self.kind, Kind::Quorum | Kind::Stream)
    }

    /// Returns whether transient messages must survive. They may be lost while the queue is
    /// unreplicated.
    pub(super) fn keeps_transient(&self) -> bool {
        let may_be_unreplicated =
            self.kind == Kind::Changing || self.kind == Kind::Two && self.is_long;
        self.extra != Extra::Transient || !may_be_unreplicated
    }

    fn arguments(&self) -> Table {
        let mut all: Vec<(&str, Value)> = match self.extra {
            Extra::Priorities if self.is_classic() => vec![("x-max-priority", 3.into())],
            Extra::Nothing | Extra::Transient | Extra::Priorities => Vec::new(),
            Extra::Expiry => vec![("x-message-ttl", 5_000.into())],
            Extra::DropsHead => vec![("x-max-length", 30.into())],
            Extra::Refuses => {
                vec![("x-max-length", 30.into()), ("x-overflow", "reject-publish".into())]
            }
            Extra::RetriesLater => {
                vec![("x-delayed-retry-type", "all".into()), ("x-delayed-retry-min", 500.into())]
            }
            Extra::SingleActive => vec![("x-single-active-consumer", true.into())],
        };
        match self.kind {
            Kind::Quorum => all.push(("x-queue-type", "quorum".into())),
            Kind::Stream => all.push(("x-queue-type", "stream".into())),
            _ => {}
        }
        Table(all.into_iter().map(|(key, value)| (key.into(), value)).collect())
    }

    /// Returns the main queue's policy for `n_replicas` replicas.
    pub(super) fn policy(&self, n_replicas: usize) -> Vec<(&'static str, ParameterValue)> {
        let mut policy =
            vec![("dead-letter-exchange", text("")), ("dead-letter-routing-key", text("dead"))];
        if self.is_long {
            policy.push(("dead-letter-strategy", text("at-least-once")));
        }
        match n_replicas {
            _ if !self.is_classic() => return policy,
            1 => return policy,
            2 => policy
                .extend([("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2))]),
            _ => policy.push(("ha-mode", text("all"))),
        }
        let promote = if self.promotes_always { "always" } else { "when-synced" };
        policy.extend([
            ("ha-sync-mode", text(self.sync_mode)),
            ("ha-promote-on-failure", text(promote)),
        ]);
        policy
    }
}
