//! Scans segments for their entries, during recovery and repair.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::{BLOCK, Kind, Segment, Segments, Span, layout, padded_len};
use crate::Gcn;

/// How a scan handles a corrupt entry.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OnCorruption {
    /// Treat it as the end of the segment.
    Stop,
    /// Skip it and search for further entries.
    Continue,
}

impl Segments {
    /// Returns all entries after group commit `after`, in write order.
    pub(crate) fn entries(&self, after: Gcn, at: OnCorruption) -> io::Result<Vec<(Gcn, Span)>> {
        let mut begun = Vec::with_capacity(self.all.len());
        for segment in &self.all {
            // A segment without a valid header either holds no synced data or is corrupt. The
            // missing entries reveal the latter.
            let mut first = segment.first;
            if first.is_none() && at == OnCorruption::Continue {
                // The checksum of an entry proves that it belongs to this use of the file.
                read(segment, at, &mut |gcn, _| first = first.or(Some(gcn)))?;
            }
            if let Some(first) = first {
                begun.push((segment, first));
            }
        }
        // A commit log segment supersedes earlier segments from its first group commit onwards.
        let mut ends = vec![Gcn(u64::MAX); begun.len()];
        if self.kind == Kind::Commits {
            for later in (1..begun.len()).rev() {
                ends[later - 1] = ends[later].min(begun[later].1);
            }
        }
        let mut entries = Vec::new();
        for ((segment, _), end) in begun.into_iter().zip(ends) {
            if end > after.next() {
                read(segment, at, &mut |gcn, span| {
                    if gcn > after && gcn < end {
                        entries.push((gcn, span));
                    }
                })?;
            }
        }
        Ok(entries)
    }
}

fn read(
    segment: &Arc<Segment>,
    on_corruption: OnCorruption,
    each: &mut dyn FnMut(Gcn, Span),
) -> io::Result<()> {
    let bytes = std::fs::read(&segment.path)?;
    let mut at = BLOCK;
    while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
        match layout::parse(segment.number, rest) {
            Some((gcn, len)) => {
                let segment = Arc::clone(segment);
                each(gcn, Span { segment, at: at as u64, bytes: len as u32 });
                at += padded_len(len);
            }
            None if on_corruption == OnCorruption::Stop => break,
            None => at += BLOCK,
        }
    }
    Ok(())
}

/// Reads the first group commit of segment `number` from its header.
pub(super) fn first_of(path: &Path, number: u64) -> io::Result<Option<Gcn>> {
    let mut head = [0; BLOCK];
    match File::open(path)?.read_exact(&mut head) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| layout::first_of(number, &head)),
    }
}
