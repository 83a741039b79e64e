//! Passes each timer that is due to its owner.

use super::Node;
use crate::state::{Timer, Turn};

pub(super) fn fire(node: &Node, timer: Timer, turn: &mut Turn<'_>) {
    let now = turn.now;
    match timer {
        Timer::Queue(queue) => node.replicas.tick_queue(queue, turn),
        Timer::Alarms => node.alarms.tick(now),
        Timer::ClosedQueues => node.applier.changes().closer().tick(now),
        Timer::Declares => node.clients.waiting_declares().tick(turn),
        Timer::Dedup => node.dedup.sharing().tick(now),
        Timer::DropLog => node.stats.drops().tick(now),
        Timer::FanOuts => node.router.copier().continue_fan_outs(turn),
        Timer::Letters => node.letters.grants().run_round(turn),
        Timer::Lease => node.replicas.tick_lease(now),
        Timer::Locks => node.origin.locks().tick(turn),
        Timer::Lookups => node.origin.lookups().tick(turn),
        Timer::Assignments => node.applier.backlog().step(now),
        Timer::Rebuilds => node.replicas.tick_rebuilds(),
        Timer::Repairs => node.replicas.repair().tick(now),
        Timer::Replays => node.router.continue_replays(turn),
        Timer::Transients => node.applier.transient().step(now),
    }
}
