//! The states of a queue's sessions, which are the only stored part of sessions.
//!
//! ```text
//! a state: length and text of the id | 0 for none, or 1, length and bytes
//! ```

use crate::limits::{
    QUEUE_SESSION_STATE_BYTES_MAX, QUEUE_SESSION_STATES_MAX, SESSION_STATE_BYTES_MAX,
};
use crate::session::{SessionError, SessionId};
use crate::wire::{Corrupt, Reader, put_varint};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory of a state besides its id and its bytes.
const ENTRY_BYTES: usize = 96;

/// The new state of one session.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateChange {
    pub(crate) id: SessionId,
    /// `None` clears the state.
    pub(crate) state: Option<Arc<[u8]>>,
}

impl StateChange {
    /// Returns the size of the id and the state in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.id.len() + self.state.as_ref().map_or(0, |state| state.len())
    }

    pub(in crate::queue) fn write(&self, out: &mut Vec<u8>) {
        write_state(&self.id, self.state.as_deref(), out);
    }

    pub(in crate::queue) fn read(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        let id = std::str::from_utf8(read_bytes(reader)?);
        let id = id.map_err(|_| reader.corrupt("session id is not UTF-8"))?.into();
        let state = match reader.byte()? {
            0 => None,
            1 => Some(read_bytes(reader)?.into()),
            _ => return Err(reader.corrupt("invalid mark of a session state")),
        };
        Ok(Self { id, state })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionStates {
    by_id: BTreeMap<SessionId, Arc<[u8]>>,
    /// The size of all ids and states.
    bytes: usize,
}

impl SessionStates {
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(in crate::queue) fn get(&self, id: &str) -> Option<&[u8]> {
        self.by_id.get(id).map(|state| &**state)
    }

    /// Returns the ids in ascending order.
    pub(in crate::queue) fn ids(&self) -> impl Iterator<Item = &SessionId> {
        self.by_id.keys()
    }

    /// Returns the approximate memory use in bytes, which is also their cost in a checkpoint.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.bytes + self.by_id.len() * ENTRY_BYTES
    }

    /// Checks a change against the limits.
    pub(in crate::queue) fn admit(&self, change: &StateChange) -> Result<(), SessionError> {
        let Some(state) = &change.state else { return Ok(()) };
        let replaced = self.get(&change.id).map(|old| change.id.len() + old.len());
        if state.len() > SESSION_STATE_BYTES_MAX {
            Err(SessionError::StateTooLarge)
        } else if replaced.is_none() && self.by_id.len() >= QUEUE_SESSION_STATES_MAX {
            Err(SessionError::TooManyStates)
        } else if self.bytes - replaced.unwrap_or(0) + change.bytes()
            > QUEUE_SESSION_STATE_BYTES_MAX
        {
            Err(SessionError::StatesFull)
        } else {
            Ok(())
        }
    }

    pub(in crate::queue) fn apply(&mut self, change: StateChange) {
        if let Some(old) = self.by_id.remove(&change.id) {
            self.bytes -= change.id.len() + old.len();
        }
        if let Some(state) = change.state {
            self.bytes += change.id.len() + state.len();
            self.by_id.insert(change.id, state);
        }
    }

    pub(in crate::queue) fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.by_id.len() as u64);
        self.by_id.iter().for_each(|(id, state)| write_state(id, Some(state), out));
    }

    pub(in crate::queue) fn read(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        let mut states = Self::default();
        for _ in 0..reader.count(3)? {
            states.apply(StateChange::read(reader)?);
        }
        Ok(states)
    }
}

fn write_state(id: &str, state: Option<&[u8]>, out: &mut Vec<u8>) {
    write_bytes(id.as_bytes(), out);
    out.push(state.is_some().into());
    if let Some(state) = state {
        write_bytes(state, out);
    }
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn read_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], Corrupt> {
    reader.count(1).and_then(|len| reader.take(len))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(id: usize, len: usize) -> StateChange {
        StateChange { id: id.to_string().into(), state: Some(vec![7; len].into()) }
    }

    /// Adds states of `len` bytes until one is refused. Returns their number and the error.
    fn fill(states: &mut SessionStates, len: usize) -> (usize, SessionError) {
        let refusal = |n| {
            let change = change(n, len);
            states.admit(&change).map(|()| states.apply(change)).err().map(|error| (n, error))
        };
        (0..=QUEUE_SESSION_STATES_MAX).find_map(refusal).unwrap()
    }

    #[test]
    fn states_are_limited_in_size_number_and_total() {
        let large = fill(&mut SessionStates::default(), SESSION_STATE_BYTES_MAX + 1);
        assert_eq!(large, (0, SessionError::StateTooLarge));
        let n_large = QUEUE_SESSION_STATE_BYTES_MAX / SESSION_STATE_BYTES_MAX - 1;
        for (len, expected) in [
            (0, (QUEUE_SESSION_STATES_MAX, SessionError::TooManyStates)),
            (SESSION_STATE_BYTES_MAX, (n_large, SessionError::StatesFull)),
        ] {
            let mut states = SessionStates::default();
            assert_eq!(fill(&mut states, len), expected);
            assert_eq!(states.admit(&change(0, len)), Ok(()), "a replacement fits");
            states.apply(StateChange { state: None, ..change(0, 0) });
            assert_eq!(states.admit(&change(expected.0, len)), Ok(()));
        }
    }

    #[test]
    fn states_round_trip_and_a_truncated_encoding_is_corrupt() {
        let (mut states, mut bytes) = (SessionStates::default(), Vec::new());
        [change(1, 0), change(22, 3)].into_iter().for_each(|change| states.apply(change));
        states.write(&mut bytes);
        assert_eq!(bytes, b"\x02\x011\x01\x00\x0222\x01\x03\x07\x07\x07");
        assert_eq!(SessionStates::read(&mut Reader::new(&bytes)).unwrap(), states);
        for len in 0..bytes.len() {
            assert!(SessionStates::read(&mut Reader::new(&bytes[..len])).is_err());
        }
    }
}
