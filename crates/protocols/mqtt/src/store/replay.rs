//! The retained messages that a persistent session has yet to get, as an entry of the store. This
//! is a stored format, from feature level 3 on. Below that level the entry stays on its node.

use std::sync::Arc;

use leveret_model::QueueId;
use serde::{Deserialize, Serialize};

use super::Store;
use super::entry::{Kind, Value};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Replay {
    /// The session's queue, which tells it from a later session with the same client id.
    pub(crate) queue: QueueId,
    /// The deliveries that have a packet id and no answer, oldest first.
    pub(crate) unanswered: Vec<RetainedDelivery>,
    pub(crate) scans: Vec<ScanPosition>,
}

/// A retained message on its way to a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RetainedDelivery {
    /// 0 for QoS 0.
    pub(crate) id: u16,
    pub(crate) qos: u8,
    pub(crate) topic: Arc<str>,
    /// 0 means none.
    pub(crate) subscription_id: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScanPosition {
    pub(crate) filter: Arc<str>,
    /// The first topic that has not been examined.
    pub(crate) from: Arc<str>,
}

impl Replay {
    /// Returns its approximate memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let topics = self.unanswered.iter().map(|delivery| delivery.topic.len());
        let filters = self.scans.iter().map(|scan| scan.filter.len() + scan.from.len());
        size_of_val(&*self.unanswered)
            + size_of_val(&*self.scans)
            + topics.chain(filters).sum::<usize>()
    }
}

impl Store {
    /// Returns the replay of a client id.
    pub(crate) fn replay(&self, client_id: &str) -> Option<Replay> {
        match self.get(Kind::Replay, client_id).as_ref().map(|(_, value)| &**value) {
            Some(Value::Replay(replay)) => Some(replay.clone()),
            _ => self.local_replays.get(client_id).cloned(),
        }
    }

    /// Keeps or deletes a replay on this node alone, until its session ends or moves.
    pub(crate) fn keep_replay(&mut self, client_id: &Arc<str>, replay: Option<Replay>) {
        match replay {
            Some(replay) => self.local_replays.insert(Arc::clone(client_id), replay),
            None => self.local_replays.remove(client_id),
        };
    }

    /// Deletes the replay of a session that has ended.
    pub(crate) fn end_replay(&mut self, client_id: &Arc<str>) {
        if let Some((known, _)) = self.get(Kind::Replay, client_id) {
            self.write_after(Kind::Replay, client_id, known, None);
        }
    }
}
