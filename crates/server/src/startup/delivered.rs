//! What had been delivered of the messages in the queues when the broker ended in order: the next start tells the others as
//! new ones. After a crash nobody knows it, and all are told as redelivered.
// rabbitmq: a message that nobody had before a restart is not redelivered

use crate::storage::data_dir::write_whole;
use leveret_node::Delivered;
use leveret_store::Gcn;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::path::Path;
use tracing::warn;

/// The file in the data directory, there only while no broker runs.
const FILE: &str = "delivered.json";

#[derive(Serialize, Deserialize)]
struct Note {
    /// The last group commit then. If there are others since, another version of leveret ran in between.
    upto: u64,
    queues: Delivered,
}

/// Notes it for the next start. Without it messages are told as redelivered that are not, which is no reason to fail.
pub(super) fn note(data_dir: &Path, upto: Gcn, queues: Delivered) {
    let text = serde_json::to_vec(&Note { upto: upto.0, queues });
    let written =
        text.map_err(Into::into).and_then(|text| write_whole(&data_dir.join(FILE), &text));
    if let Err(error) = written {
        warn!(%error, "the next start will tell all messages as redelivered");
    }
}

/// Takes the note of the last end, which is void from now on. `None` if there is none that holds.
pub(super) fn take(data_dir: &Path, upto: Gcn) -> Option<Delivered> {
    let file = data_dir.join(FILE);
    let text = fs::read(&file).ok()?;
    // It must not be there again after a crash.
    fs::remove_file(file).and_then(|()| File::open(data_dir)?.sync_all()).ok()?;
    let note: Note = serde_json::from_slice(&text).ok()?;
    (note.upto == upto.0).then_some(note.queues)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_engine::{QueueId, Seq, SeqRange};

    #[test]
    fn a_note_holds_once_and_for_the_store_it_was_made_of() {
        let dir = std::env::temp_dir().join(format!("leveret-delivered-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let queues = || vec![(QueueId(7), vec![SeqRange { first: Seq::new(3, 5), n: 2 }])];
        assert!(take(&dir, Gcn(4)).is_none());
        note(&dir, Gcn(4), queues());
        assert_eq!(take(&dir, Gcn(4)), Some(queues()));
        assert!(take(&dir, Gcn(4)).is_none());
        note(&dir, Gcn(4), queues());
        assert!(take(&dir, Gcn(5)).is_none());
        fs::remove_dir_all(&dir).unwrap();
    }
}
