//! Makes the salvaged content of a damaged Raft store one that Raft can start from.

use leveret_store::MetaContent;

use super::types::{RaftDataError, snapshot_meta, stored_log_id};
use super::{OpenError, storage_error};
use crate::consensus::encoding;

/// Keeps the snapshot and the entries that follow it without a gap, because each entry depends on
/// all earlier ones. Returns whether that reaches the end of the log.
///
/// # Errors
/// If the snapshot's header has an unknown format.
#[doc(hidden)]
pub fn trim_salvaged_log(content: &mut MetaContent) -> Result<bool, OpenError> {
    trim(content).map_err(storage_error)
}

fn trim(content: &mut MetaContent) -> Result<bool, RaftDataError> {
    let snapshot = content.snapshot.as_ref().map(snapshot_meta).transpose()?;
    let covered = snapshot.and_then(|snapshot| snapshot.last_log_id);
    let has_lost_snapshot = covered.is_none() && content.purged.is_some();
    let first = covered.map_or(0, |last| last.index + 1);
    let n_later = content.entries.range(first..).count();
    content.keep_entries_from(first);
    content.purged = covered.map(|last| encoding::value(&stored_log_id(&last))).transpose()?;
    Ok(content.entries.len() == n_later && !has_lost_snapshot)
}

#[cfg(test)]
mod tests {
    use leveret_store::MetaSnapshot;

    use super::super::types::{RaftMembership, log_id, snapshot_header};
    use super::*;
    use crate::consensus::encoding::StoredLogId;

    /// Returns the indexes that are kept, and whether the log is complete.
    fn trimmed(snapshot_index: Option<u64>, indexes: &[u64]) -> (Vec<u64>, bool) {
        let snapshot = snapshot_index.map(|index| {
            let last = log_id(StoredLogId { term: 1, node: 1, index });
            let header = snapshot_header(Some(last), &RaftMembership::default()).unwrap();
            MetaSnapshot { header, data: Vec::new() }
        });
        let entries = indexes.iter().map(|index| (*index, Vec::new())).collect();
        let mut content = MetaContent { snapshot, entries, ..MetaContent::default() };
        let is_complete = trim_salvaged_log(&mut content).unwrap();
        assert_eq!(content.purged.is_some(), snapshot_index.is_some());
        (content.entries.into_keys().collect(), is_complete)
    }

    #[test]
    fn log_ends_at_the_first_gap_that_the_snapshot_does_not_cover() {
        assert_eq!(trimmed(None, &[0, 1, 2]), (vec![0, 1, 2], true));
        assert_eq!(trimmed(None, &[0, 2]), (vec![0], false));
        assert_eq!(trimmed(None, &[1, 2]), (vec![], false));
        assert_eq!(trimmed(Some(5), &[2, 4, 6, 7]), (vec![6, 7], true));
        assert_eq!(trimmed(Some(5), &[7, 8]), (vec![], false));
    }
}
