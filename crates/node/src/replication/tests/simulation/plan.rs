//! What a seed decides before its run begins: the kind of cluster and of queue, and how hard life is.

use leveret_cluster::metadata::NodeRole;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, Table, Value};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::replication::tests::text;
use crate::testing::World;

pub(super) const MACHINES: usize = 3;

/// Which copies the queue has.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    All,
    Two,
    /// On both data nodes.
    WithWitness,
    Quorum,
    Stream,
    /// As a policy says that changes all the time.
    Changing,
}

/// What else there is about the queue or its messages.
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
    /// Whether a mirror may lead that lacks messages.
    pub(super) promotes_always: bool,
    /// Whether faults may last for minutes: then publishes are refused, and nodes replaced.
    pub(super) is_long: bool,
    /// Bytes of records that nodes keep.
    window: u64,
    /// A few large bodies are worth a chunk as they are in their record.
    pub(super) body_bytes: usize,
    /// Whether clients purge the queue now and then.
    pub(super) purges: bool,
    pub(super) steps_per_fault: u32,
    /// A bit for each fault that happens. What takes several of a few kinds is rare where all kinds get in between.
    pub(super) faults: u32,
    /// How likely a client settles something when it could: lazy ones leave a backlog.
    pub(super) diligence: f64,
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
            // A queue with one copy does not wait until what its limit drops has arrived.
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
            diligence: random.random_range(0.1..1.0),
            faults: (0..random.random_range(0..3)).fold(!0, |all, _| all & random.random::<u32>()),
        }
    }

    /// For how long there are faults, in milliseconds at most. As a rule no publish waits so long that it is refused.
    pub(super) fn lasts_ms(&self) -> u64 {
        if self.is_long { 300_000 } else { 35_000 }
    }

    /// The nodes, the queue, and that of its dead letters.
    pub(super) fn world(&self, seed: u64) -> (World, QueueId, QueueId) {
        let third = if self.kind == Kind::WithWitness { NodeRole::Witness } else { NodeRole::Data };
        let mut world = World::of(&[NodeRole::Data, NodeRole::Data, third], seed);
        world.set_window(self.window);
        world.set_policy("main", &self.policy(if self.kind == Kind::Two { 2 } else { 3 }));
        world.set_policy("dead", &[("ha-mode", text("all"))]);
        let (main, dead) =
            (world.declare_as(0, "main", self.arguments()), world.declare(1, "dead"));
        (world, main, dead)
    }

    pub(super) fn is_classic(&self) -> bool {
        !matches!(self.kind, Kind::Quorum | Kind::Stream)
    }

    /// Whether no transient message is lost: a queue loses them while it has one copy.
    pub(super) fn keeps_transient(&self) -> bool {
        let may_be_alone = self.kind == Kind::Changing || self.kind == Kind::Two && self.is_long;
        self.extra != Extra::Transient || !may_be_alone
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

    /// The policy of the queue with so many copies.
    pub(super) fn policy(&self, copies: usize) -> Vec<(&'static str, ParameterValue)> {
        let mut policy =
            vec![("dead-letter-exchange", text("")), ("dead-letter-routing-key", text("dead"))];
        if self.is_long {
            policy.push(("dead-letter-strategy", text("at-least-once")));
        }
        match copies {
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
