//! Checks the session states and scheduled messages of other nodes' clients against this node's
//! bounds. Their own node may have no replica of the queue, and then cannot measure it.
//!
//! The checks read the topology, so their caller must not hold a queue's lock.

use leveret_engine::queue::lookup::{Found, Lookup, LookupError, Progress, Schedule};
use leveret_engine::session::{SessionAnswer, SessionCall, SessionError};
use leveret_engine::{Block, Effects, Queue, QueueId, Timestamp};
use leveret_frontend::objects::{SCHEDULED_BYTES, SESSION_STATE_BYTES};

use crate::state::NodeState;

/// Counts the scheduled messages of a block, and returns whether there is room for them.
pub(super) fn admits_block(
    node: &NodeState,
    queue: QueueId,
    block: &Block,
    now: Timestamp,
) -> bool {
    let schedules = (0..block.len()).filter_map(|at| Schedule::of(&block.record(at)));
    let n_scheduled = schedules.filter(|schedule| schedule.due > now).count();
    n_scheduled == 0 || admits(node, queue, n_scheduled * SCHEDULED_BYTES) || block.any_admitted()
}

/// Counts the session state that a lookup sets, or the scheduled messages that it announces, and
/// returns whether there is room for them.
pub(super) fn admits_lookup(node: &NodeState, queue: QueueId, lookup: &Lookup) -> bool {
    match lookup {
        Lookup::Session(SessionCall::SetState { state: Some(state), .. }) => {
            admits(node, queue, SESSION_STATE_BYTES + state.len())
        }
        Lookup::CheckRoom(demand) if demand.n_scheduled > 0 => {
            admits(node, queue, demand.n_scheduled as usize * SCHEDULED_BYTES)
        }
        _ => true,
    }
}

/// Returns the room for the references of a stream in bytes, if the lookup names one.
pub(super) fn reference_room(node: &NodeState, queue: QueueId, lookup: &Lookup) -> Option<usize> {
    let Lookup::Stream(call) = lookup else { return None };
    call.reference().map(|_| node.objects().reference_room(queue, &node.topology().read()))
}

fn admits(node: &NodeState, queue: QueueId, bytes: usize) -> bool {
    node.objects().admit_forwarded(queue, bytes, &node.topology().read()).is_ok()
}

/// Does a step of a lookup, unless it needs room, as a larger state of a session does.
pub(super) fn look_up_without_room(
    queue: &mut Queue,
    lookup: &Lookup,
    now: Timestamp,
    fx: &mut Effects,
) -> Progress {
    if let Lookup::CheckRoom(_) = lookup {
        return Progress::Answered(Err(LookupError::Full));
    }
    if let Lookup::Session(SessionCall::SetState { owner, state: Some(new) }) = lookup {
        let read = Lookup::Session(SessionCall::GetState { owner: *owner });
        let old = match queue.look_up(&read, now, fx) {
            Progress::Answered(Ok(Found::Session(SessionAnswer::State(old)))) => old,
            unanswered => return unanswered,
        };
        if old.is_none_or(|old| old.len() < new.len()) {
            return Progress::Answered(Err(SessionError::StatesFull.into()));
        }
    }
    queue.look_up(lookup, now, fx)
}
