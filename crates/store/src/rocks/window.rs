//! Tracks the unretired records in the database and their sizes, so that retiring can delete keys
//! directly. A scan would have to skip the tombstones of earlier records.

use std::collections::VecDeque;

use crate::Gcn;

/// The unretired records, at 12 to 16 bytes each.
#[derive(Debug, Default)]
pub(super) struct Window {
    records: VecDeque<(Gcn, u32)>,
    bytes: u64,
}

impl Window {
    pub(super) fn push(&mut self, gcn: Gcn, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.records.push_back((gcn, bytes));
        self.bytes += u64::from(bytes);
    }

    /// Iterates over the records up to and including `upto`, oldest first.
    pub(super) fn upto(&self, upto: Gcn) -> impl Iterator<Item = Gcn> {
        self.records.iter().map(|(gcn, _)| *gcn).take_while(move |gcn| *gcn <= upto)
    }

    pub(super) fn retire(&mut self, upto: Gcn) {
        while let Some((_, bytes)) = self.records.pop_front_if(|(gcn, _)| *gcn <= upto) {
            self.bytes -= u64::from(bytes);
        }
        assert!(self.bytes == 0 || !self.records.is_empty(), "the window's size is miscounted");
    }

    pub(super) fn contains(&self, gcn: Gcn) -> bool {
        self.records.binary_search_by_key(&gcn, |(gcn, _)| *gcn).is_ok()
    }

    pub(super) fn len(&self) -> u64 {
        self.records.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn last(&self) -> Option<Gcn> {
        self.records.back().map(|(gcn, _)| *gcn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_that_exist_are_retired() {
        let mut window = Window::default();
        for (gcn, bytes) in [(1, 10), (2, 20), (5, 30)] {
            window.push(Gcn(gcn), bytes);
        }
        assert_eq!(window.upto(Gcn(4)).collect::<Vec<_>>(), [Gcn(1), Gcn(2)]);
        window.retire(Gcn(4));
        assert_eq!((window.len(), window.bytes(), window.last()), (1, 30, Some(Gcn(5))));
    }
}
