//! Records at a clean shutdown which queued messages had been delivered, so that the next start
//! marks only those as redelivered. After a crash this is unknown, and all messages are marked.
// rabbitmq: a message that was never delivered before a restart is not marked redelivered

use crate::storage::data_dir::write_atomically;
use leveret_node::Delivered;
use leveret_store::Gcn;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::path::Path;
use tracing::warn;

/// The file in the data directory. It exists only while no broker runs.
const FILE: &str = "delivered.json";

#[derive(Serialize, Deserialize)]
struct DeliveryState {
    /// The last group commit at shutdown. A later commit means that another leveret version has run
    /// since.
    upto: u64,
    queues: Delivered,
}

/// Saves the delivered ranges. A failure is only logged, since it merely causes extra redelivered
/// flags.
pub(super) fn save(data_dir: &Path, upto: Gcn, queues: Delivered) {
    let text = serde_json::to_vec(&DeliveryState { upto: upto.0, queues });
    let written =
        text.map_err(Into::into).and_then(|text| write_atomically(&data_dir.join(FILE), &text));
    if let Err(error) = written {
        warn!(%error, "cannot save the delivery state; the next start marks all messages as redelivered");
    }
}

/// Reads and deletes the file. Returns `None` if it is missing or does not match the store.
pub(super) fn take(data_dir: &Path, upto: Gcn) -> Option<Delivered> {
    let file = data_dir.join(FILE);
    let text = fs::read(&file).ok()?;
    // The deletion must be durable, or the file could reappear after a crash.
    fs::remove_file(file).and_then(|()| File::open(data_dir)?.sync_all()).ok()?;
    let state: DeliveryState = serde_json::from_slice(&text).ok()?;
    (state.upto == upto.0).then_some(state.queues)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_engine::{QueueId, Seq, SeqRange};

    #[test]
    fn saved_state_is_used_once_and_only_for_the_same_commit() {
        let dir = std::env::temp_dir().join(format!("leveret-delivered-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let queues = || vec![(QueueId(7), vec![SeqRange { first: Seq::new(3, 5), n: 2 }])];
        assert!(take(&dir, Gcn(4)).is_none());
        save(&dir, Gcn(4), queues());
        assert_eq!(take(&dir, Gcn(4)), Some(queues()));
        assert!(take(&dir, Gcn(4)).is_none());
        save(&dir, Gcn(4), queues());
        assert!(take(&dir, Gcn(5)).is_none());
        fs::remove_dir_all(&dir).unwrap();
    }
}
