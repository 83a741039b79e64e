//! The commit log: the unretired commit records that are stored in segments.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::segments::{Content, Kind, OnCorruption, Part, ScannedParts, Segments, Span};
use crate::{Gcn, ReadError, RecordPart, StoreError, StoredItem};

/// The unretired records, oldest first.
#[derive(Debug)]
pub(crate) struct CommitLog {
    pub(crate) segments: Segments,
    records: VecDeque<Record>,
    bytes: u64,
}

/// The location of a record.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) gcn: Gcn,
    pub(crate) span: Span,
    /// The ranges that may become chunks, as announced when the record was written.
    parts: Box<[Part]>,
}

impl CommitLog {
    /// Opens the log in `directory` and loads the records after `retired`.
    pub(crate) fn open(
        directory: &Path,
        segment_bytes: u64,
        retired: Gcn,
        on_corruption: OnCorruption,
    ) -> Result<Self, StoreError> {
        let read = || -> io::Result<Self> {
            let mut segments = Segments::open(directory, Kind::Commits, segment_bytes)?;
            segments.retire(retired);
            let found = segments.entries(retired, on_corruption)?;
            let record = |(gcn, span)| Record { gcn, span, parts: Box::default() };
            let records: VecDeque<_> = found.into_iter().map(record).collect();
            let bytes = records.iter().map(|record| record.span.bytes()).sum();
            Ok(Self { segments, records, bytes })
        };
        read().map_err(|error| StoreError::from_read("the commit log", &error))
    }

    /// Appends a record and remembers its `parts`. The record is durable once the returned file is
    /// synced.
    pub(crate) fn append(
        &mut self,
        gcn: Gcn,
        record: Content<'_>,
        parts: &[Range<usize>],
    ) -> io::Result<Arc<File>> {
        assert!(self.last() < Some(gcn), "group commit {gcn} is out of order in the commit log");
        let span = self.segments.append(gcn, record)?;
        self.bytes += span.bytes();
        let parts = parts.iter().filter_map(|part| span.part_of(record, part.clone())).collect();
        self.records.push_back(Record { gcn, span, parts });
        self.segments.last_file().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Forgets the records up to and including `upto`.
    pub(crate) fn retire(&mut self, upto: Gcn) {
        self.segments.retire(upto);
        while let Some(record) = self.records.pop_front_if(|record| record.gcn <= upto) {
            self.bytes -= record.span.bytes();
        }
        assert!(self.bytes == 0 || !self.records.is_empty(), "the commit log's size is miscounted");
    }

    /// Keeps only the first `n` records.
    pub(crate) fn truncate(&mut self, n: usize) {
        let gone = self.records.drain(n.min(self.records.len())..);
        self.bytes -= gone.map(|record| record.span.bytes()).sum::<u64>();
    }

    pub(crate) fn records(&self) -> &VecDeque<Record> {
        &self.records
    }

    pub(crate) fn get(&self, gcn: Gcn) -> Option<&Record> {
        let at = self.records.binary_search_by_key(&gcn, |record| record.gcn).ok()?;
        self.records.get(at)
    }

    /// Returns the number of the first segment that has an unretired record or is still open.
    pub(crate) fn first_in_use(&self) -> Option<u64> {
        let first = self.records.front().map(|record| record.span.number());
        first.or_else(|| self.segments.open_segment().map(|(number, _)| number))
    }

    /// Returns the newest unretired record's group commit.
    pub(crate) fn last(&self) -> Option<Gcn> {
        self.records.back().map(|record| record.gcn)
    }

    /// Returns the total size of the records' content.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Record {
    /// Returns the part if it was announced when the record was written.
    pub(crate) fn part(&self, of: RecordPart) -> Option<Part> {
        self.parts.iter().find(|part| part.is_at(&self.span, of.at, of.len)).cloned()
    }

    /// Reads and verifies the record's content.
    pub(crate) fn read(&self) -> Result<Bytes, ReadError> {
        self.verified(self.span.read())
    }

    /// Verifies the record's content without holding it, and finds the parts for `ranges`.
    pub(crate) fn scan(&self, ranges: &[RecordPart]) -> Result<ScannedParts, ReadError> {
        let scanned = self.span.scan(ranges);
        self.verified(scanned.map(|scanned| scanned.map(|parts| (parts.gcn, parts))))
    }

    fn verified<T>(&self, read: io::Result<Result<(Gcn, T), String>>) -> Result<T, ReadError> {
        let place = StoredItem::Record(self.gcn);
        let read = read.map_err(|error| StoreError::from_read("the commit log", &error))?;
        let (gcn, content) = read.map_err(|detail| ReadError::Damaged { place, detail })?;
        if gcn == self.gcn {
            return Ok(content);
        }
        let detail = format!("found the record of group commit {gcn} instead");
        Err(ReadError::Damaged { place, detail })
    }
}
