//! openraft's state machine: applies committed entries, and builds and installs snapshots.
#![expect(clippy::result_large_err, reason = "openraft's traits return its error by value")]

use std::sync::Arc;

use leveret_store::{MetaSnapshot, MetaStore};
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};

use super::shared::{ApplyError, Shared, SnapshotSource};
use super::types::{
    Config, RaftDataError, RaftEntry, RaftLogId, RaftMembership, RaftSnapshotMeta, StorageError,
    StorageIOError, meta, snapshot_header, snapshot_meta,
};
use crate::consensus::encoding;

/// The adapter between openraft and [`Shared`].
pub(super) struct RaftMachine {
    shared: Arc<Shared>,
    /// Not part of [`Shared`], so that the store closes when the Raft thread ends, even if other
    /// handles remain.
    store: Arc<dyn MetaStore>,
    last: Option<RaftLogId>,
    members: RaftMembership,
}

impl RaftMachine {
    /// Opens the state machine at the latest snapshot.
    pub(super) fn open(
        shared: Arc<Shared>,
        store: Arc<dyn MetaStore>,
    ) -> Result<Self, RaftDataError> {
        let mut machine = Self { shared, store, last: None, members: RaftMembership::default() };
        if let Some(snapshot) = machine.store.snapshot()? {
            machine.restore_position(&snapshot_meta(&snapshot)?);
            machine.shared.restore(&snapshot.data)?;
        }
        Ok(machine)
    }

    fn restore_position(&mut self, meta: &RaftSnapshotMeta) {
        self.shared.watermarks.advance_own(meta.last_log_id.map_or(0, |last| last.index));
        self.last = meta.last_log_id;
        self.shared.entry_applied(self.last.map_or(0, |last| last.index));
        self.members = meta.last_membership.clone();
    }

    fn apply_entry(&mut self, entry: RaftEntry) -> Result<(), StorageError> {
        let log = entry.log_id;
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(batch) => self
                .shared
                .apply(log.index, &batch)
                .map_err(|error| StorageIOError::apply(log, AnyError::new(&error)))?,
            EntryPayload::Membership(members) => {
                self.members = RaftMembership::new(Some(log), members);
            }
        }
        self.last = Some(log);
        self.shared.entry_applied(log.index);
        Ok(())
    }
}

impl RaftStateMachine<Config> for RaftMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, RaftMembership), StorageError> {
        Ok((self.last, self.members.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.shared.wait_until_attached().await;
        entries.into_iter().map(|entry| self.apply_entry(entry)).collect()
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.shared.wait_until_attached().await;
        Builder {
            shared: Arc::clone(&self.shared),
            store: Arc::clone(&self.store),
            source: Some(self.shared.state()),
            meta: meta(self.last, self.members.clone()),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Vec<u8>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        data: Box<Vec<u8>>,
    ) -> Result<(), StorageError> {
        let signature = Some(meta.signature());
        self.shared.wait_until_attached().await;
        self.shared
            .install(&data, || store_snapshot(&*self.store, meta, Vec::clone(&data)))
            .inspect_err(|error| self.shared.fail(error))
            .map_err(|error| StorageIOError::write_snapshot(signature, error))?;
        self.restore_position(meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Config>>, StorageError> {
        let read = || -> Result<_, RaftDataError> {
            let Some(source) = self.store.snapshot()? else { return Ok(None) };
            Ok(Some(Snapshot { meta: snapshot_meta(&source)?, snapshot: Box::new(source.data) }))
        };
        Ok(read().map_err(|error| StorageIOError::read_snapshot(None, error))?)
    }
}

fn store_snapshot(
    store: &dyn MetaStore,
    meta: &RaftSnapshotMeta,
    data: Vec<u8>,
) -> Result<(), RaftDataError> {
    let header = snapshot_header(meta.last_log_id, &meta.last_membership)?;
    store.put_snapshot(&MetaSnapshot { header, data })?;
    Ok(())
}

/// Builds a snapshot of the state at the time when the builder was created.
pub(super) struct Builder {
    shared: Arc<Shared>,
    store: Arc<dyn MetaStore>,
    source: Option<Result<SnapshotSource, ApplyError>>,
    meta: RaftSnapshotMeta,
}

impl RaftSnapshotBuilder<Config> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Config>, StorageError> {
        let signature = || Some(self.meta.signature());
        let source = self.source.take().unwrap_or(Err(ApplyError::Unattached));
        let SnapshotSource { state, applied, watermarks } = source
            .map_err(|error| StorageIOError::write_snapshot(signature(), AnyError::new(&error)))?;
        let data = encoding::snapshot(&state, &applied, &watermarks)
            .map_err(RaftDataError::from)
            .map_err(|error| StorageIOError::write_snapshot(signature(), error))?;
        self.shared.record_snapshot_size(data.len());
        store_snapshot(&*self.store, &self.meta, data.clone())
            .map_err(|error| StorageIOError::write_snapshot(signature(), error))?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(data) })
    }
}
