//! The stored variants of a [`Value`]. A QoS 2 state has a second one for the parts that exist only
//! from feature level 3 on, so that earlier releases can read every state below that level.

use serde::{Deserialize, Serialize, Serializer};

use super::{Completed, Labels, Qos2State, Replay, SessionRecord, StoredMessage, Value, Will};

#[derive(Deserialize)]
pub(super) enum StoredValue {
    Retained(StoredMessage),
    Session(SessionRecord),
    Will(Will),
    Qos2(Qos2State),
    Qos2Extended(Qos2State, Option<Labels>, Vec<Completed>),
    Replay(Replay),
}

/// The same variants in the same order.
#[derive(Serialize)]
enum BorrowedValue<'a> {
    Retained(&'a StoredMessage),
    Session(&'a SessionRecord),
    Will(&'a Will),
    Qos2(&'a Qos2State),
    Qos2Extended(&'a Qos2State, &'a Option<Labels>, &'a [Completed]),
    Replay(&'a Replay),
}

impl From<StoredValue> for Value {
    fn from(stored: StoredValue) -> Self {
        match stored {
            StoredValue::Retained(message) => Self::Retained(message),
            StoredValue::Session(session) => Self::Session(session),
            StoredValue::Will(will) => Self::Will(will),
            StoredValue::Replay(replay) => Self::Replay(replay),
            StoredValue::Qos2(state) => Self::Qos2(state),
            StoredValue::Qos2Extended(state, labels, completed) => {
                Self::Qos2(Qos2State { labels, completed, ..state })
            }
        }
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let borrowed = match self {
            Self::Retained(message) => BorrowedValue::Retained(message),
            Self::Session(session) => BorrowedValue::Session(session),
            Self::Will(will) => BorrowedValue::Will(will),
            Self::Replay(replay) => BorrowedValue::Replay(replay),
            Self::Qos2(state) if state.labels.is_none() && state.completed.is_empty() => {
                BorrowedValue::Qos2(state)
            }
            Self::Qos2(state) => {
                BorrowedValue::Qos2Extended(state, &state.labels, &state.completed)
            }
        };
        borrowed.serialize(serializer)
    }
}
