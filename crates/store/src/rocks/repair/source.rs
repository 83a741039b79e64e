//! Gathers the readable content of a damaged store in a temporary database, beside readable copies
//! of its segments.

use std::path::{Path, PathBuf};

use rocksdb::{WriteBatch, WriteOptions};

use super::{OPERATION, STEP_BYTES};
use crate::rocks::columns::{COLUMNS, Column};
use crate::rocks::db::{Db, IfMissing, store_error};
use crate::rocks::{RocksOptions, chunk_data};
use crate::salvage::{self, Findings, Schema};
use crate::{Gcn, StoreError, StoredItem, frame};

/// The temporary database.
pub(super) struct Source {
    pub(super) db: Db,
    pub(super) directory: PathBuf,
    pub(super) findings: Findings,
}

impl Source {
    /// Creates `directory` from the database in `damaged`.
    pub(super) fn gather(
        damaged: &Path,
        directory: PathBuf,
        options: &RocksOptions,
    ) -> Result<Self, StoreError> {
        let db = Db::open(&directory, options, IfMissing::Create);
        let db = db.map_err(|error| store_error(OPERATION, &error))?;
        let mut unlogged = WriteOptions::default();
        unlogged.disable_wal(true);
        let write = |ops: WriteBatch| {
            db.db.write_opt(ops, &unlogged).map_err(|error| store_error(OPERATION, &error))
        };
        let mut ops = WriteBatch::default();
        let schema = Schema { families: &COLUMNS.map(Column::name), is_sealed };
        let findings = salvage::read(damaged, &schema, &mut |family, key, value| {
            let column = db.handle(COLUMNS[family]);
            match value {
                Some(value) => ops.put_cf(column, key, value),
                None => ops.delete_cf(column, key),
            }
            if ops.size_in_bytes() < STEP_BYTES { Ok(()) } else { write(std::mem::take(&mut ops)) }
        })?;
        write(ops)?;
        salvage::files::link_segments(damaged, &directory)?;
        Ok(Self { db, directory, findings })
    }

    /// Returns whether a damaged file may have had entries of `column`.
    pub(super) fn has_lost_part_of(&self, column: Column) -> bool {
        self.findings.damaged_families.iter().any(|family| COLUMNS[*family] == column)
    }
}

fn is_sealed(family: usize, key: &[u8], value: &[u8]) -> bool {
    let matches = |key: &[u8]| frame::verify(StoredItem::Record(Gcn(0)), key, value).is_ok();
    match COLUMNS[family] {
        Column::Default | Column::BodyRef => false,
        Column::Chunk => {
            matches(key) || key.try_into().is_ok_and(|key| matches(&chunk_data::pointer_key(key)))
        }
        Column::Log | Column::ChunkIndex | Column::Checkpoint | Column::Body => matches(key),
    }
}
