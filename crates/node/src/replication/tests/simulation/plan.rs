//! [`Plan`]: the nodes, queues, clients, operators and faults that a case selects.
//!
//! Each seed draws every option independently, and enables only some. Long sequences of a few kinds
//! are then likely, and they find more than a uniform mix does. An option excludes another only
//! where no guarantee holds for the two together.

mod exchanges;
mod limits;
mod queues;

use std::collections::BTreeSet;
use std::ops::Range;

use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::metadata::NodeRole;
use leveret_frontend::memory::MemoryLimits;
use rand::RngExt;
use rand::seq::IndexedRandom;

pub(super) use self::exchanges::{ExchangeKind, ExchangePlan};
pub(super) use self::queues::{Bounds, Feature, Kind, QueuePlan};
use super::actions::Action;
use super::case::{Case, Draws, Mix};
use super::disks::{AMPLE_BYTES, SMALL_BYTES};
use super::faults::Fault;
use super::wire::Protocol;
use crate::testing::Detail;

/// The index of the queue that receives all dead letters.
pub(super) const DEAD: usize = 0;

/// The exchange that routes to [`DEAD`].
pub(super) const DEAD_LETTER_EXCHANGE: &str = "amq.fanout";

/// The message TTL of a queue that has one, in milliseconds.
pub(super) const TTL_MS: u64 = 2_000;

/// The visibility timeout of a queue that has one, in milliseconds.
pub(super) const VISIBILITY_MS: u64 = 1_500;

/// The `x-expires` of a queue that has one, in milliseconds.
pub(super) const UNUSED_MS: u64 = 2_000;

/// The delivery limit of a queue that has one.
pub(super) const DELIVERY_LIMIT: u32 = 1;

/// The header of a message's group, and the number of groups.
pub(super) const GROUP_HEADER: &str = "group";
pub(super) const N_GROUPS: usize = 3;

/// A lag in Raft entries that no node reaches.
pub(super) const NO_SNAPSHOTS: usize = 1 << 20;

/// The size of the large messages of a run that has some, in bytes.
pub(super) const LARGE_BODY_BYTES: usize = 300_000;

/// The number of digits of the message number, of which a body consists.
pub(super) const NUMBER_DIGITS: usize = 6;

/// The largest size of a message's properties, in bytes.
const PROPERTIES_BYTES_MAX: usize = 1_500;

#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The names of the options that take part.
    pub(super) options: BTreeSet<String>,
    pub(super) roles: Vec<NodeRole>,
    /// [`DEAD`], the queues that all clients use, the exclusive ones, and that of the bystanders.
    pub(super) queues: Vec<QueuePlan>,
    pub(super) exchanges: Vec<ExchangePlan>,
    pub(super) clients: Clients,
    pub(super) operator: Operator,
    pub(super) faults: Faults,
    pub(super) resources: Resources,
}

#[derive(Clone, Debug)]
pub(super) struct Clients {
    /// Their number, besides the owners of exclusive queues.
    pub(super) n: usize,
    pub(super) protocols: Mix<Protocol>,
    pub(super) actions: Mix<Action>,
    /// The probability that a client settles a delivery when it can; a low one builds a backlog.
    pub(super) settle_probability: f64,
    /// With large bodies, a few messages are stored as a chunk inside their commit record.
    pub(super) body_bytes: usize,
    pub(super) has_large_messages: bool,
    pub(super) has_transient_messages: bool,
    /// Whether clients that wait for their node move to another.
    pub(super) give_up: bool,
    /// Whether some messages have a TTL of their own.
    pub(super) has_message_ttls: bool,
    /// Whether the clients of AMQP 0-9-1 are links, which use up no limit or timeout.
    pub(super) are_links: bool,
    /// Whether MQTT clients take part.
    pub(super) has_devices: bool,
    /// Whether some clients publish in transactions.
    pub(super) has_transactions: bool,
    /// Whether some clients acknowledge a message and publish its results in one transaction.
    pub(super) has_workers: bool,
    /// Whether some consumers and gets are no-ack.
    pub(super) has_no_ack: bool,
    /// Whether consumers annotate their rejections and requeues.
    pub(super) has_receipts: bool,
    /// Whether some consumers of streams are members of a group.
    pub(super) has_stream_groups: bool,
    /// Whether AMQP 1.0 clients send without regard to their session's window.
    pub(super) ignore_windows: bool,
    /// Whether some clients of the stream protocol ask for small frames.
    pub(super) has_small_frames: bool,
    /// How a publisher of the stream protocol follows its predecessor, if they have a reference.
    pub(super) succession: Option<Succession>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Succession {
    /// It asks for the last publishing id, and gives its own messages the next ones.
    Resumes,
    /// It sends the unconfirmed messages and the last confirmed ones again, under their ids.
    Resends,
}

/// The operator's procedures, besides the operations among the faults.
#[derive(Clone, Debug)]
pub(super) struct Operator {
    /// The step before which the feature level rises, if the run starts below the highest.
    pub(super) raises_level_at: Option<usize>,
    /// The level at which such a run starts.
    pub(super) low_level: FeatureLevel,
    /// Whether a classic queue may become a quorum queue, and back.
    pub(super) changes_types: bool,
    /// Whether it compares the preview of a change with the outcome, after the faults.
    pub(super) checks_preview: bool,
    /// Whether it replaces every node after the faults.
    pub(super) replaces_nodes: bool,
    /// A planted bug: a release in the workbench removes the messages.
    pub(super) loses_releases: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Faults {
    pub(super) mix: Mix<Fault>,
    pub(super) steps_per_fault: u32,
    /// One in this many actions is followed by a fault while its frames are in flight.
    pub(super) actions_per_aimed_fault: u32,
    /// Whether faults may last for minutes, so that publishes time out and replicas are replaced.
    pub(super) are_long: bool,
    /// Whether the controller pauses nodes with broken peer connections or stalled disks. Without
    /// that, a partial partition lasts, as when no node can be spared.
    pub(super) pause_nodes: bool,
    /// How long a restarted node recovers before it exchanges frames, in milliseconds.
    pub(super) start_ms: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Resources {
    pub(super) limits: Limits,
    pub(super) detail: Detail,
    /// The memory limit for queued messages, which each node checks at every heartbeat.
    pub(super) memory_bytes: Option<usize>,
    pub(super) budget: Option<MemoryLimits>,
    /// The write backlog, if it is so small that checkpoints and paging take several steps.
    pub(super) write_backlog: Option<usize>,
    /// The bytes that each machine's disk takes before its alarm, if they are limited.
    pub(super) disk_sizes: Vec<u64>,
}

/// The options that restrict the others, and are therefore drawn first.
#[derive(Clone, Copy)]
struct Themes {
    damages_chunks: bool,
    replaces_nodes: bool,
    has_small_disks: bool,
    has_small_budget: bool,
}

impl Plan {
    pub(super) fn of(case: &Case) -> Self {
        let mut draws = Draws::new(case);
        let is_one_node = draw_one_node(&mut draws);
        let themes = Themes::draw(&mut draws);
        let raises_level_at = draws.option("LevelRise", 0.08).map(|mut it| it.random_range(0..40));
        let low_level = raises_level_at.map_or(FeatureLevel::V2, |_| draw_low_level(&mut draws));
        let roles = if is_one_node { vec![NodeRole::Data] } else { draw_roles(&mut draws) };
        let exchanges = exchanges::draw(&mut draws);
        let mut shared = queues::draw_shared(&mut draws);
        let clients = Clients::draw(&shared, themes, &mut draws);
        let faults = Faults::draw(themes, &mut draws);
        let operator = Operator {
            raises_level_at,
            low_level,
            changes_types: faults.mix.has(Fault::ChangeQueue) && draws.flag("ChangeTypes", 0.75),
            checks_preview: draws.flag("Preview", 0.15),
            replaces_nodes: themes.replaces_nodes,
            loses_releases: false,
        };
        let resources = Resources::draw(roles.len(), themes, &mut draws);
        for queue in &mut shared {
            let counts_properties = queue.kind == Kind::Quorum || operator.changes_types;
            let properties = if counts_properties { PROPERTIES_BYTES_MAX } else { 0 };
            queue.message_bytes = (clients.body_bytes + NUMBER_DIGITS + properties) as u64;
            // At most once, a dead letter waits only for a while.
            if faults.are_long && !queue.has(Feature::AtLeastOnce) {
                queue.features.push(Feature::AtLeastOnce);
            }
        }

        let mut queues =
            vec![QueuePlan::plain("dead".to_owned(), draw_dead_kind(&clients, &mut draws))];
        queues.extend(shared);
        if !exchanges.is_empty() {
            let n = draws.one_of("ExclusiveQueue", 0.66, &[1, 2]).unwrap_or(0);
            queues
                .extend((0..n).map(|n| QueuePlan::plain(format!("exclusive{n}"), Kind::Exclusive)));
        }
        // A quorum queue on two nodes needs both.
        let n_data_nodes = roles.iter().filter(|role| **role == NodeRole::Data).count();
        let kind = if n_data_nodes == 2 { Kind::MirroredAll } else { Kind::Quorum };
        queues.push(QueuePlan::plain("bystanders".to_owned(), kind));
        Self {
            options: draws.taken,
            roles,
            queues,
            exchanges,
            clients,
            operator,
            faults,
            resources,
        }
    }

    /// Returns the maximum length of the fault phase, in milliseconds. It is usually too short for
    /// a publish to time out.
    pub(super) fn fault_phase_ms(&self) -> u64 {
        if self.faults.are_long { 120_000 } else { 20_000 }
    }

    /// Returns the indexes of the queues that all clients use.
    pub(super) fn shared_queues(&self) -> Range<usize> {
        1..self.exclusive_queues().start
    }

    pub(super) fn exclusive_queues(&self) -> Range<usize> {
        let n = self.queues.iter().filter(|queue| queue.kind == Kind::Exclusive).count();
        self.bystander_queue() - n..self.bystander_queue()
    }

    /// Returns the index of the queue that only the checks of progress declare and use.
    pub(super) fn bystander_queue(&self) -> usize {
        self.queues.len() - 1
    }

    pub(super) fn index_of(&self, name: &str) -> Option<usize> {
        self.queues.iter().position(|queue| queue.name == name)
    }

    pub(super) fn has_feature(&self, feature: Feature) -> bool {
        self.queues.iter().any(|queue| queue.has(feature))
    }

    /// Returns the shared queue that gets the dead letters of a queue.
    pub(super) fn next(&self, queue: usize) -> Option<usize> {
        self.queues[queue].has(Feature::Chained).then_some(queue + 1)
    }

    /// Returns the queue whose dead letters a shared queue gets.
    pub(super) fn previous(&self, queue: usize) -> Option<usize> {
        queue.checked_sub(1).filter(|previous| self.next(*previous).is_some())
    }
}

impl Themes {
    fn draw(draws: &mut Draws<'_>) -> Self {
        let damages_chunks = draws.flag("DamageChunks", 0.08);
        if damages_chunks {
            // These could take the last intact copy away.
            draws.exclude(&["ChangePolicy", "ChangeMembers", "ChangeTypes", "ReplaceNode"]);
            draws.exclude(&["WipeDisk", "RollBackDisk", "RestoreSnapshot", "CorruptFollower"]);
            draws.exclude(&["ManualSync", "PromotesAlways", "PromotesOnShutdown", "NonDurable"]);
            draws.exclude(&["Runbook", "SmallDisks", "LongFaults", "LevelRise"]);
        }
        let replaces_nodes = draws.flag("Runbook", 0.035);
        let has_small_disks = draws.flag("SmallDisks", 0.03);
        if replaces_nodes || has_small_disks {
            // An unreplicated queue is lost with its disk.
            draws.exclude(&[
                "UnreplicatedQueue",
                "MirroredChangingQueue",
                "UnreplicatedDeadLetters",
            ]);
            // These leave queues with so few replicas that every node is critical.
            draws.exclude(&["ReplaceNode", "ChangeMembers", "ChangeTypes"]);
        }
        if has_small_disks {
            // A queue may lack its majority for as long as the faults last.
            draws.exclude(&["LongFaults", "LevelRise", "SmallBudget"]);
            // These would move messages while the clients rest.
            draws.exclude(&["Expiry", "TimesOut", "DelayedExchange", "ForwardedExchange"]);
            draws.exclude(&["MessageTtls", "Numbered", "Devices"]);
        }
        let has_small_budget = draws.flag("SmallBudget", 0.06);
        if has_small_budget {
            // A large message would exceed such a limit by itself.
            draws.exclude(&["LimitsBytes"]);
        }
        Self { damages_chunks, replaces_nodes, has_small_disks, has_small_budget }
    }

    fn needs_backlogs(self) -> bool {
        self.damages_chunks || self.replaces_nodes || self.has_small_disks
    }
}

fn draw_one_node(draws: &mut Draws<'_>) -> bool {
    let is_one_node = draws.flag("OneNode", 0.08);
    if is_one_node {
        // These need a second node, or a second copy.
        draws.exclude(&["DamageChunks", "Runbook", "SmallDisks", "NamesNodes", "ChangeMembers"]);
        draws.exclude(&["MoveLeader", "ResetConnection", "StallConnection", "StrandQueue"]);
        draws.exclude(&["PartialPartition", "OneWayPartition", "LoseRaft", "Isolate"]);
        draws.exclude(&["SlowLink", "DistantNode", "NarrowLinks", "BlackHole", "ReplaceNode"]);
        // A single node has no majority that could outvote its clock.
        draws.exclude(&["SkewClock"]);
    }
    is_one_node
}

/// Draws the level before a rise. Those below 2 lack fixes on which the invariants rely.
fn draw_low_level(draws: &mut Draws<'_>) -> FeatureLevel {
    if draws.flag("FromLevel3", 0.5) {
        return FeatureLevel::V3;
    }
    // These exist from level 3 on.
    draws.exclude(&["ForwardedExchange", "Stream", "StreamGroups", "Devices"]);
    FeatureLevel::V2
}

fn draw_roles(draws: &mut Draws<'_>) -> Vec<NodeRole> {
    let mut roles = vec![NodeRole::Data; draws.one_of("MoreNodes", 0.5, &[4, 5, 5]).unwrap_or(3)];
    if draws.flag("Witness", 0.125) {
        roles[2] = NodeRole::Witness;
    }
    roles
}

fn draw_dead_kind(clients: &Clients, draws: &mut Draws<'_>) -> Kind {
    // An unreplicated queue would lose transient dead letters in a crash.
    if !clients.has_transient_messages && draws.flag("UnreplicatedDeadLetters", 0.33) {
        Kind::Unreplicated
    } else if draws.flag("MirroredDeadLetters", 0.5) {
        Kind::MirroredAll
    } else {
        Kind::Quorum
    }
}

impl Clients {
    fn draw(queues: &[QueuePlan], themes: Themes, draws: &mut Draws<'_>) -> Self {
        let has_stream = queues.iter().any(|queue| queue.kind == Kind::Stream);
        let mut protocols = Mix(vec![(Protocol::Amqp091, 1)]);
        let others = [(Protocol::Amqp10, 2), (Protocol::ServiceBus, 1), (Protocol::Stomp, 1)];
        draws.add_to(&mut protocols, &others, 0.25);
        if has_stream {
            draws.add_to(&mut protocols, &[(Protocol::Stream, 2)], 0.6);
        }
        let mut actions = Mix(Action::USUAL.to_vec());
        draws.add_to(&mut actions, Action::OPTIONAL, 0.4);
        draws.add_to(&mut actions, Action::UNUSUAL, 0.15);
        if queues.iter().any(|queue| queue.has(Feature::Numbered)) {
            protocols.0.retain(|(protocol, _)| *protocol != Protocol::ServiceBus);
            protocols.0.push((Protocol::ServiceBus, 4));
            actions.0.push((Action::UseNumbers, 6));
        }
        let are_links = draws.flag("Links", 0.08);
        let has_devices = draws.flag("Devices", 0.06);
        if has_devices {
            draws.add_to(&mut actions, &[(Action::Roam, 1)], 0.5);
        }

        let mut random = draws.values("clients");
        let n = random.random_range(2..6) + protocols.0.len() - 1;
        let mut settle_probability = random.random_range(0.1..1.0);
        if themes.needs_backlogs() {
            settle_probability /= 4.0;
        }
        let body_bytes = if themes.has_small_budget {
            draws.one_of("Bodies", 0.5, &[40_000]).unwrap_or(20_000)
        } else if themes.has_small_disks {
            6_000
        } else {
            draws.one_of("Bodies", 0.5, &[300, 300, 6_000]).unwrap_or(0)
        };
        let mut succession = None;
        if protocols.has(Protocol::Stream) {
            succession =
                draws.one_of("References", 0.6, &[Succession::Resumes, Succession::Resends]);
        }
        Self {
            n,
            actions,
            settle_probability,
            body_bytes,
            has_devices,
            are_links,
            give_up: draws.flag("GiveUp", 0.4),
            has_message_ttls: draws.flag("MessageTtls", 0.15),
            has_large_messages: themes.has_small_budget && draws.flag("LargeMessages", 0.2),
            has_transient_messages: draws.flag("TransientMessages", 0.25),
            has_transactions: draws.flag("Transactions", 0.3),
            has_workers: draws.flag("Workers", 0.25),
            has_no_ack: draws.flag("NoAck", 0.4),
            has_receipts: !are_links && draws.flag("Receipts", 0.15),
            has_stream_groups: has_stream && draws.flag("StreamGroups", 0.5),
            ignore_windows: protocols.has(Protocol::Amqp10) && draws.flag("IgnoreWindows", 0.4),
            has_small_frames: protocols.has(Protocol::Stream)
                && !themes.has_small_budget
                && draws.flag("SmallFrames", 0.2),
            succession,
            protocols,
        }
    }
}

impl Faults {
    fn draw(themes: Themes, draws: &mut Draws<'_>) -> Self {
        let mut random = draws.values("faults");
        // In a quarter of the runs, clients must not notice any fault.
        let harsh_share = *[0.0, 0.25, 0.5, 1.0].choose(&mut random).unwrap();
        let gentle_share = if harsh_share > 0.0 { harsh_share } else { 0.7 };
        let mut mix = Mix(Vec::new());
        draws.add_to(&mut mix, Fault::GENTLE, gentle_share);
        draws.add_to(&mut mix, Fault::HARSH, harsh_share);
        draws.add_to(&mut mix, Fault::LASTING, harsh_share.min(0.08));
        draws.add_to(&mut mix, &[(Fault::Alarm, 3)], harsh_share.min(0.25));
        draws.add_to(&mut mix, &[(Fault::ChangeQueue, 12)], 0.15);
        if themes.damages_chunks {
            let others: u32 = mix.0.iter().map(|(_, weight)| weight).sum();
            mix.0.push((Fault::DamageChunks, 2 + others / 2));
        }
        Self {
            steps_per_fault: random.random_range(3..16),
            actions_per_aimed_fault: *[3, 10, 30].choose(&mut random).unwrap(),
            are_long: draws.flag("LongFaults", 0.06),
            // A lasting defect is the controller's to deal with.
            pause_nodes: mix.0.iter().any(|(fault, _)| fault.is_lasting())
                || draws.flag("PauseNodes", 0.66),
            start_ms: draws.one_of("SlowStart", 0.2, &[200, 1_000, 4_000]).unwrap_or(0),
            mix,
        }
    }
}

impl Resources {
    fn draw(n_machines: usize, themes: Themes, draws: &mut Draws<'_>) -> Self {
        let mut limits = limits::draw(draws);
        let detail = Detail {
            snapshot_lag: draws.one_of("RaftSnapshots", 0.66, &[2, 4]).unwrap_or(NO_SNAPSHOTS),
            path_rate: if draws.flag("SlowNetwork", 0.33) { 2 << 10 } else { 1 << 20 },
        };
        let mut memory_bytes = draws.one_of("Paging", 0.5, &[0, 16 << 10]);
        if themes.damages_chunks {
            memory_bytes = Some(0);
            limits.paged_bytes_min = 1;
        }
        let mut budget = None;
        if themes.has_small_budget {
            limits::fit_small_budget(&mut limits);
            // As in the server, the total has room for the queues, their logs and the transit.
            let queued =
                *memory_bytes.get_or_insert(128 << 10) + limits.commit_window_bytes as usize;
            budget = Some(MemoryLimits {
                total: queued + (512 << 10),
                overdraft: 320 << 10,
                huge: 256 << 10,
            });
        }
        let mut disk_sizes = Vec::new();
        if themes.has_small_disks {
            let mut random = draws.values("disks");
            for _ in 0..n_machines {
                let small = *SMALL_BYTES.choose(&mut random).unwrap();
                disk_sizes.push(if random.random() { small } else { AMPLE_BYTES });
            }
        }
        let write_backlog = draws.one_of("SmallBacklog", 0.2, &[1 << 10, 16 << 10]);
        if write_backlog.is_some() {
            limits::fit_small_backlog(&mut limits);
        }
        Self { limits, detail, memory_bytes, budget, write_backlog, disk_sizes }
    }
}
