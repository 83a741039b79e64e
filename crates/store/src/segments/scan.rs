//! Looking through segments for their entries: at a start, and for a repair.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::{BLOCK, Kind, Segment, Segments, Span, layout, padded_len};
use crate::Gcn;

/// Whether a segment is read on behind damage.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OnCorruption {
    /// That is where its entries end.
    Stop,
    /// What can be read is looked for.
    Continue,
}

impl Segments {
    /// All entries after group commit `after`, in the order in which they were written.
    pub(crate) fn entries(&self, after: Gcn, at: OnCorruption) -> io::Result<Vec<(Gcn, Span)>> {
        let mut begun = Vec::with_capacity(self.all.len());
        for segment in &self.all {
            // One without a head holds nothing that was synced, or is damaged, which what is missing tells.
            if let Some(first) = segment.first {
                begun.push((segment, first));
            }
        }
        // What a later segment of the commit log begins with ends all before.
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

/// The group commit that the segment `number` in a file begins with.
pub(super) fn first_of(path: &Path, number: u64) -> io::Result<Option<Gcn>> {
    let mut head = [0; BLOCK];
    match File::open(path)?.read_exact(&mut head) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| layout::first_of(number, &head)),
    }
}
