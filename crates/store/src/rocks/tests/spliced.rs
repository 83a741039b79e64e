//! Tests records whose large parts are written from their own buffers.

use bytes::Bytes;

use super::corruption::bytes;
use super::{TempDir, open};
use crate::{
    Batch, ChunkData, ChunkIndex, ChunkPut, ChunkTail, Gcn, MessageStore, RecordPart, Splice,
    StoreError,
};

/// Splits `whole` into a record and splices, by the lengths of alternating kept and spliced parts.
fn split(whole: &[u8], lengths: &[(usize, usize)]) -> (Vec<u8>, Vec<Splice>) {
    let (mut record, mut splices, mut rest) = (Vec::new(), Vec::new(), whole);
    for (kept, spliced) in lengths {
        record.extend_from_slice(&rest[..*kept]);
        splices.push((record.len(), Bytes::copy_from_slice(&rest[*kept..kept + spliced])));
        rest = &rest[kept + spliced..];
    }
    record.extend_from_slice(rest);
    (record, splices)
}

#[test]
fn spliced_record_equals_the_whole_one_in_the_log_and_in_the_database() {
    const LEN: usize = 200_000;
    let shapes: [&[(usize, usize)]; 6] = [
        &[],
        &[(0, LEN)],
        &[(7, LEN - 7)],
        &[(4080, 65_536), (0, 65_536)],
        &[(1, 10), (40_000, 32_767), (3, 32_768), (0, 0)],
        &[(30, 70_001), (30, 70_001)],
    ];
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let mut expected = Vec::new();
    for checkpoints in [Vec::new(), vec![(slot, b"state".to_vec())]] {
        for shape in shapes {
            let whole = bytes(expected.len() as u64, LEN);
            let (record, splices) = split(&whole, shape);
            let batch = Batch { record, checkpoints: checkpoints.clone(), ..Batch::default() };
            expected.push((store.write_spliced(batch, &splices).expect("write succeeds"), whole));
        }
    }
    drop(store);
    let mut found = Vec::new();
    let store = open(&temp.join("s"));
    store.records(&mut |gcn, record| found.push((gcn, record.to_vec()))).expect("data is intact");
    assert!(found == expected);
}

#[test]
fn announced_part_across_splices_becomes_a_chunk() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let (whole, range) = (bytes(1, 50_000), 10..49_000);
    let (record, splices) = split(&whole, &[(30, 35_000), (5, 14_000)]);
    let batch = Batch { record, record_parts: vec![range.clone()], ..Batch::default() };
    let gcn = store.write_spliced(batch, &splices).expect("write succeeds");
    let data = ChunkData::InRecord(RecordPart { gcn, at: 10, len: range.len() as u32 });
    let chunk = ChunkPut { slot, priority: 0, first_seq: 0, index: ChunkIndex::default(), data };
    let batch = Batch { chunks: vec![chunk.clone()], retire_upto: Some(gcn), ..Batch::default() };
    let key = chunk.key(store.write(batch).expect("write succeeds"));
    assert!(store.read_chunk(&key).expect("data is intact") == whole[range]);
}

#[test]
fn misplaced_splices_are_rejected() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let batch = || Batch { record: vec![0; 4], ..Batch::default() };
    for offsets in [[3, 2], [0, 5]] {
        let splices = offsets.map(|at| (at, Bytes::from_static(b"x")));
        assert!(matches!(store.write_spliced(batch(), &splices), Err(StoreError::Misuse(_))));
    }
    assert_eq!(store.write(batch()).expect("write succeeds"), Gcn(1));
}

fn chunk(slot: crate::Slot, first_seq: u64, data: ChunkData) -> ChunkPut {
    ChunkPut { slot, priority: 0, first_seq, index: ChunkIndex::default(), data }
}

#[test]
fn tails_complete_small_and_large_chunks() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().unwrap();
    let wholes = [100, 40_000, 300_001].map(|len| Bytes::from(bytes(len as u64, len)));
    let (mut batch, mut tails) = (Batch::default(), Vec::new());
    for (at, whole) in wholes.iter().enumerate() {
        batch.chunks.push(chunk(slot, at as u64, whole[..10].to_vec().into()));
        tails.push(ChunkTail { chunk: at, pieces: vec![whole.slice(10..50), whole.slice(50..)] });
    }
    let refused = store.write_despite_damage(Batch::default(), &[], tails.clone());
    assert!(matches!(refused, Err(StoreError::Misuse(_))));
    let gcn = store.write_despite_damage(batch.clone(), &[], tails).unwrap().gcn;
    drop(store);
    let store = open(&temp.join("s"));
    for (chunk, whole) in batch.chunks.iter().zip(wholes) {
        assert!(store.read_chunk(&chunk.key(gcn)).unwrap() == whole);
    }
}

#[test]
fn ranges_across_the_steps_of_a_scan_become_chunks_in_place_and_as_copies() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().unwrap();
    let record = bytes(3, 1_500_000);
    for len in [600_000, 1_400_000] {
        let gcn = store.write(Batch { record: record.clone(), ..Batch::default() }).unwrap();
        let shared = RecordPart { gcn, at: 100_000, len };
        let joined = |at| ChunkData::Joined(RecordPart { gcn, at, len: 10 }, shared);
        let chunks = vec![chunk(slot, 0, joined(0)), chunk(slot, 10, joined(10))];
        let batch = Batch { chunks: chunks.clone(), retire_upto: Some(gcn), ..Batch::default() };
        let written = store.write(batch).unwrap();
        for chunk in chunks {
            let expected = chunk.data.copy_from(&record).unwrap();
            assert!(store.read_chunk(&chunk.key(written)).unwrap() == expected);
        }
    }
}
