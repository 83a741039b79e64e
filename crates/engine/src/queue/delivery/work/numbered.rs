//! Reads messages by their sequence numbers, whatever their state.

use crate::limits::{LOOKUP_MESSAGES_MAX, LOOKUP_STEP_MESSAGES, PEEK_BYTES_MAX};
use crate::queue::delivery::work::lookups;
use crate::queue::delivery::work::lookups::Lookups;
use crate::queue::effects::Effects;
use crate::queue::lookup::{Found, FoundMessage, LookupError, Progress, State};
use crate::queue::storage::level::Level;
use crate::queue::storage::slot::Piece;
use crate::queue::storage::{loads, take};
use crate::time::Timestamp;
use leveret_codec::Properties;

/// The messages that a peek shows.
#[derive(Clone, Copy)]
pub(in crate::queue) struct Shown<'a> {
    /// Their session, if one is asked for.
    pub(in crate::queue) session: Option<&'a str>,
    /// Whether the queue forwards, so that those which wait for their target are among them.
    pub(in crate::queue) forwards: bool,
}

/// Returns the index of the level to which sequence numbers refer, or `None` if all are empty.
pub(in crate::queue) fn sole_level(levels: &[Level]) -> Result<Option<usize>, LookupError> {
    let mut used = (0..levels.len()).filter(|at| levels[*at].live_from(0).is_some());
    match (used.next(), used.next()) {
        (first, None) => Ok(first),
        _ => Err(LookupError::SeveralPriorities),
    }
}

/// Returns the position of a sequence number. That of 0 is never used.
pub(in crate::queue) fn position(number: u64) -> u64 {
    number.wrapping_sub(1)
}

/// Does one step of a peek at `n` messages from the sequence number `from` on.
pub(in crate::queue) fn peek(
    level: &mut Level,
    (from, n): (u64, u32),
    shown: Shown<'_>,
    locks: &Lookups,
    now: Timestamp,
    fx: &mut Effects,
) -> Progress {
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut n_visited = 0;
    let mut rest = from.saturating_sub(1);
    while messages.len() < n.min(LOOKUP_MESSAGES_MAX) as usize
        && bytes < PEEK_BYTES_MAX
        && let Some(at) = level.live_from(rest).filter(|at| *at < level.visible())
    {
        let Some(piece) = level.piece(at..at + 1) else {
            loads::load_from(level, at, fx);
            let is_stuck = n_visited == 0;
            return if is_stuck {
                Progress::Waiting
            } else {
                Progress::Peeked { messages, next: at + 1 }
            };
        };
        if n_visited == LOOKUP_STEP_MESSAGES {
            return Progress::Peeked { messages, next: at + 1 };
        }
        if is_shown(level, piece, shown.forwards, now) && is_in_session(piece, shown.session) {
            let message = read(level, piece, locks, now);
            bytes += message.bytes();
            messages.push(message);
        }
        (rest, n_visited) = (at + 1, n_visited + 1);
    }
    Progress::Answered(Ok(Found::Messages(messages)))
}

/// Copies the first message of a piece.
pub(in crate::queue) fn read(
    level: &Level,
    piece: Piece<'_>,
    locks: &Lookups,
    now: Timestamp,
) -> FoundMessage {
    let state = lookups::state(level, piece.start, now);
    let lock = if state == State::Deferred { locks.lock(piece.start) } else { None };
    let locked_until = lock.and_then(|lock| lock.held_until(now));
    FoundMessage::new(&take::single(level, piece, true).0, state, locked_until)
}

/// Whether the first message of a piece has `session`, if one is given, as its `app_id`.
pub(in crate::queue) fn is_in_session(piece: Piece<'_>, session: Option<&str>) -> bool {
    let app_id = || Properties::new(piece.block.record(piece.first).properties()).app_id();
    session.is_none_or(|id| app_id() == Some(id.as_bytes()))
}

/// Whether the first message of a piece has expired.
pub(in crate::queue) fn has_expired(piece: Piece<'_>, now: Timestamp) -> bool {
    piece.block.expires_at(piece.first).is_some_and(|expiry| expiry <= now)
}

/// Whether a position has a message that is neither dead nor waiting at the head to expire.
fn is_shown(level: &Level, piece: Piece<'_>, forwards: bool, now: Timestamp) -> bool {
    let at = piece.start;
    let is_parked = level.marks.as_ref().is_some_and(|marks| marks.death(at).is_some());
    level.is_live(at)
        && (!is_parked || level.first_waiting(at..at + 1, forwards).is_some())
        && !(has_expired(piece, now) && level.first_ready(at..at + 1).is_some())
}
