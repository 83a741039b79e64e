//! Tests segment recycling, truncated and corrupt entries, and superseded entries.

use std::collections::VecDeque;

use super::*;
use crate::rocks::TempDir;

const SEGMENT: u64 = 32 << 10;

type Entries = VecDeque<(Gcn, Span)>;

fn open(temp: &TempDir) -> Segments {
    Segments::open(&temp.0, Kind::Commits, SEGMENT).expect("access directory")
}

fn content(n: u64) -> Vec<u8> {
    const ENTRY_HEADER: usize = layout::ENTRY_HEADER;
    // Lengths that end at, before and just after a block boundary.
    let len = [1, 100, BLOCK - ENTRY_HEADER, BLOCK - ENTRY_HEADER + 1, 3 * BLOCK - ENTRY_HEADER]
        [n as usize % 5];
    (0..len).map(|at| (at as u64 * 7 + n) as u8).collect()
}

fn append(segments: &mut Segments, entries: &mut Entries, numbers: std::ops::RangeInclusive<u64>) {
    for n in numbers {
        entries.push_back((
            Gcn(n),
            segments.append(Gcn(n), content(n)[..].into()).expect("write succeeds"),
        ));
        segments.sync().expect("sync succeeds");
    }
}

/// Returns the entries after `after` that recovery finds, and verifies their content.
fn found(temp: &TempDir, after: u64, at: OnCorruption) -> Vec<u64> {
    let entries = open(temp).entries(Gcn(after), at).expect("access directory");
    for (gcn, span) in &entries {
        let (of, read) = span.read().expect("disk IO succeeds").expect("data is intact");
        assert!(of == *gcn && read == content(gcn.0), "{gcn}");
    }
    entries.iter().map(|(gcn, _)| gcn.0).collect()
}

fn files(temp: &TempDir) -> usize {
    std::fs::read_dir(&temp.0).expect("access directory").count()
}

fn flip(span: &Span) {
    let path = &span.segment.path;
    let mut bytes = std::fs::read(path).expect("a segment");
    bytes[span.at as usize + layout::ENTRY_HEADER] ^= 1;
    std::fs::write(path, bytes).expect("write succeeds");
}

#[test]
fn entries_are_read_in_order_and_files_are_recycled() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    for n in 1..=400 {
        append(&mut segments, &mut entries, n..=n);
        entries.retain(|(gcn, _)| gcn.0 + 10 > n);
    }
    assert!(files(&temp) <= 5, "{} files for ten entries", files(&temp));
    assert_eq!(found(&temp, 390, OnCorruption::Stop), (391..=400).collect::<Vec<_>>());
    let mut segments = open(&temp);
    let found_again = segments.entries(Gcn(390), OnCorruption::Stop).expect("access directory");
    append(&mut segments, &mut entries, 401..=410);
    assert_eq!(found_again.len(), 10);
    assert_eq!(found(&temp, 390, OnCorruption::Stop), (391..=410).collect::<Vec<_>>());
}

#[test]
fn pinned_or_hard_linked_segment_is_not_recycled() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    append(&mut segments, &mut entries, 1..=20);
    let pin = segments.pin();
    entries.clear();
    append(&mut segments, &mut entries, 21..=40);
    assert_eq!(found(&temp, 0, OnCorruption::Stop), (1..=40).collect::<Vec<_>>());
    drop(pin);
    let backup = TempDir::new();
    for entry in std::fs::read_dir(&temp.0).expect("access directory") {
        let path = entry.expect("read directory entry").path();
        std::fs::hard_link(
            &path,
            backup.join(path.file_name().expect("path has a file name").to_str().unwrap()),
        )
        .expect("the same file system");
    }
    segments.end_last().expect("close segment");
    entries.clear();
    append(&mut segments, &mut entries, 41..=60);
    assert_eq!(found(&backup, 0, OnCorruption::Stop), (1..=40).collect::<Vec<_>>());
}

#[test]
fn some_free_segments_are_kept_as_spares() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    append(&mut segments, &mut entries, 1..=200);
    assert!(files(&temp) > 3 * SPARE && segments.take_surplus(SPARE).is_empty());
    entries.drain(..199);
    segments.retire(Gcn(199));
    segments
        .take_surplus(SPARE)
        .iter()
        .for_each(|path| std::fs::remove_file(path).expect("file exists"));
    assert_eq!(files(&temp), SPARE + 1);
    append(&mut segments, &mut entries, 201..=210);
    assert_eq!(found(&temp, 199, OnCorruption::Stop), (200..=210).collect::<Vec<_>>());
}

#[test]
fn scan_stops_at_or_skips_corrupt_entry() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    append(&mut segments, &mut entries, 1..=4);
    flip(&entries[1].1);
    assert!(entries[1].1.read().expect("disk IO succeeds").is_err());
    assert_eq!(found(&temp, 0, OnCorruption::Stop), [1]);
    assert_eq!(found(&temp, 0, OnCorruption::Continue), [1, 3, 4]);
    std::fs::remove_file(&entries[0].1.segment.path).expect("file exists");
    assert!(entries[0].1.read().expect("a missing file is corruption, not an IO error").is_err());
}

#[test]
fn superseded_entries_do_not_reappear() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    append(&mut segments, &mut entries, 1..=4);
    segments.begin(Gcn(3)).expect("start segment");
    assert_eq!(found(&temp, 0, OnCorruption::Stop), [1, 2]);
    append(&mut segments, &mut entries, 3..=3);
    assert_eq!(found(&temp, 0, OnCorruption::Stop), [1, 2, 3]);
}

#[test]
fn truncated_segment_yields_a_prefix() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    append(&mut segments, &mut entries, 1..=4);
    let path = &entries[0].1.segment.path;
    let whole = std::fs::read(path).expect("a segment");
    let mut seen = Vec::new();
    for cut in (0..whole.len()).step_by(511).chain([whole.len()]) {
        std::fs::write(path, &whole[..cut]).expect("write succeeds");
        let left = found(&temp, 0, OnCorruption::Stop);
        assert_eq!(left, (1..=left.len() as u64).collect::<Vec<_>>(), "cut at {cut}");
        seen.push(left.len());
    }
    seen.dedup();
    assert_eq!(seen, [0, 1, 2, 3, 4]);
}

#[test]
fn part_retains_only_its_own_segment() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    append(&mut segments, &mut entries, 1..=4);
    let bytes = content(4);
    let part = entries[3].1.part(100, &bytes[100..5000]);
    entries.clear();
    for n in 5..=400 {
        append(&mut segments, &mut entries, n..=n);
        entries.retain(|(gcn, _)| gcn.0 + 10 > n);
        segments.retire(Gcn(n.saturating_sub(10)));
    }
    assert!(files(&temp) <= 6, "{} files for ten entries and a part", files(&temp));
    assert_eq!(part.read().expect("disk IO succeeds").expect("data is intact"), bytes[100..5000]);
    assert_eq!(found(&temp, 390, OnCorruption::Stop), (391..=400).collect::<Vec<_>>());
    let name = part.address();
    drop((part, segments));
    let mut segments = open(&temp);
    let part = segments.part(name);
    append(&mut segments, &mut entries, 401..=500);
    assert_eq!(part.read().expect("disk IO succeeds").expect("data is intact"), bytes[100..5000]);
    flip(part.span());
    assert!(part.read().expect("disk IO succeeds").is_err());
}

#[test]
fn superseded_entries_do_not_reappear_after_recycling() {
    let temp = TempDir::new();
    let (mut segments, mut entries) = (open(&temp), Entries::new());
    append(&mut segments, &mut entries, 1..=4);
    let held = entries[0].1.clone();
    segments.begin(Gcn(3)).expect("start segment");
    entries.clear();
    append(&mut segments, &mut entries, 3..=3);
    segments.begin(Gcn(6)).expect("start segment");
    // The segment that superseded 3 and 4 has no live entries; 4 and 5 are unretired and in no
    // segment.
    entries.clear();
    segments.retire(Gcn(3));
    append(&mut segments, &mut entries, 6..=60);
    assert!(!found(&temp, 3, OnCorruption::Stop).contains(&4));
    segments.retire(Gcn(60));
    entries.clear();
    append(&mut segments, &mut entries, 61..=90);
    assert_eq!(found(&temp, 60, OnCorruption::Stop), (61..=90).collect::<Vec<_>>());
    drop(held);
}

thread_local! {
    /// The inodes and offsets that the current test cannot read.
    static BAD_SECTORS: std::cell::RefCell<Vec<(u64, u64)>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// Makes this thread's reads of one offset of a segment fail with `EIO`, whatever its later name.
pub(crate) fn break_sector(path: &Path, at: u64) {
    let inode = std::fs::metadata(path).expect("the segment exists").ino();
    BAD_SECTORS.with_borrow_mut(|sectors| sectors.push((inode, at)));
}

pub(super) fn check_sectors(file: &File, range: std::ops::Range<u64>) -> io::Result<()> {
    let inode = file.metadata()?.ino();
    let is_hit = |(bad_inode, at): &(u64, u64)| *bad_inode == inode && range.contains(at);
    if BAD_SECTORS.with_borrow(|sectors| sectors.iter().any(is_hit)) {
        return Err(rustix::io::Errno::IO.into());
    }
    Ok(())
}
