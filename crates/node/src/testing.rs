//! A simulated cluster for tests: whole nodes in one process, with in-memory stores that can crash,
//! a shared log in place of Raft, a network with delays and partitions, and virtual time. One seed
//! determines a whole run.

pub(crate) mod amqp;
mod changes;
mod client;
mod clients;
mod consensus;
mod network;
mod receiver;
mod socket;
pub(crate) mod streams;
mod world;

use leveret_cluster::metadata::NodeRole;
use leveret_engine::{QueueId, Table};

pub(crate) use changes::{ChangeRequest, Edit, change_queue, set_number, set_type};
pub(crate) use client::{Client, bodies};
pub(crate) use clients::{Publisher, drain, get, get_content};
pub(crate) use network::Impairment;
pub(crate) use receiver::{Receiver, declare_with_sessions, send_to_session};
pub(crate) use socket::Socket;
pub(crate) use world::damage::Harm;
pub(crate) use world::manual::{Cluster, NOW};
pub(crate) use world::{Detail, Touched, World, durable};

/// Returns two nodes and a witness, and a quorum queue that needs both nodes.
pub(crate) fn quorum_of_two() -> (World, QueueId) {
    let mut world = World::of(&[NodeRole::Data, NodeRole::Data, NodeRole::Witness], 1);
    let mut arguments = Table::default();
    arguments.insert("x-queue-type", "quorum");
    arguments.insert("x-quorum-initial-group-size", 2);
    let queue = world.declare_as(0, "q", arguments);
    (world, queue)
}

/// Returns the seeds of a randomised test. `LEVERET_SEED` sets the first, and `LEVERET_SEEDS`
/// overrides their number `n`.
pub(crate) fn seeds(n: u64) -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().expect(name));
    let first = number("LEVERET_SEED", 0);
    first..first + number("LEVERET_SEEDS", n)
}
