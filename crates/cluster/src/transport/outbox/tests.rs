//! Tests of direct writes, held frames and the outbox's limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use leveret_engine::queue::storage::ops::encode::encode_op;
use leveret_engine::queue::storage::ops::{DiskFootprint, LoggedOp, Op};
use leveret_engine::{OpIndex, QueueId, Seq, SeqRange};
use tokio::io::{AsyncRead as _, DuplexStream, ReadBuf};

use super::*;
use crate::ids::{Epoch, NodeId, Position, ReplicaId};
use crate::replication::{Append, OpBytes, Payload};
use crate::wire::VERSION;

const NOW: Timestamp = Timestamp(1000);

/// Returns a frame that replicates a consumer's ack.
pub(in crate::transport) fn ack_frame() -> Frame {
    let op = Op::Ack([SeqRange { first: Seq::default(), n: 1 }].into_iter().collect());
    let mut bytes = Vec::new();
    encode_op(&LoggedOp { index: OpIndex(1), op, trace: DiskFootprint::Chunk }, &mut bytes);
    let payload = Payload::Op(OpBytes { origin: None, bytes: bytes.into() });
    append_frame(vec![Entry { epoch: Epoch(1), payload }])
}

/// Returns a frame that replicates another entry.
pub(in crate::transport) fn op_frame() -> Frame {
    append_frame(vec![Entry { epoch: Epoch(1), payload: Payload::EpochStart }])
}

fn append_frame(entries: Vec<Entry>) -> Frame {
    let (queue, rid, epoch, leader) = (QueueId(1), ReplicaId(2), Epoch(1), NodeId(1));
    let (prev, commit) = (Position::default(), OpIndex(0));
    let append = Append { queue, rid, epoch, leader, prev, entries, commit };
    Frame::Copies(vec![ReplicaMessage::Append(append)])
}

fn opaque_frame(len: usize) -> Frame {
    Frame::Agreement(vec![7; len].into())
}

/// Returns an idle outbox whose socket buffers `room` bytes, and the socket's other end.
fn idle(room: usize) -> (Outbox, DuplexStream) {
    let (outbox, (near, far)) = (Outbox::default(), tokio::io::duplex(room));
    outbox.open(VERSION, Span::none());
    outbox.set_idle(Box::new(near), Vec::new());
    (outbox, far)
}

/// Returns an idle outbox that has just sent two ops, and its socket's other end.
fn busy() -> (Outbox, DuplexStream) {
    let (outbox, mut far) = idle(SMALL_BYTES);
    outbox.send([op_frame(), op_frame()], NOW);
    assert_eq!(received(&mut far), encoded(&[op_frame(), op_frame()]));
    (outbox, far)
}

fn received(far: &mut DuplexStream) -> Vec<u8> {
    let mut bytes = vec![0; OUTBOX_BYTES_MAX];
    let mut read = ReadBuf::new(&mut bytes);
    _ = Pin::new(far).poll_read(&mut Context::from_waker(Waker::noop()), &mut read);
    read.filled().to_vec()
}

fn encoded(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| frame.encode_as(VERSION, 0, &mut bytes).unwrap());
    bytes
}

#[test]
fn acks_leave_with_the_next_other_frame() {
    for other in [opaque_frame(1), append_frame(Vec::new()), op_frame()] {
        let (outbox, mut far) = busy();
        outbox.send([ack_frame()], NOW);
        assert!(outbox.is_holding() && outbox.take_due().is_none());
        assert!(received(&mut far).is_empty());
        outbox.send([other.clone()], NOW);
        assert_eq!(received(&mut far), encoded(&[ack_frame(), other]));
        outbox.end_hold();
        assert!(outbox.take_due().is_none());
    }
}

#[test]
fn acks_are_not_held_between_infrequent_ops() {
    let ((outbox, mut far), later) = (busy(), NOW.plus(BUSY_MS + 1));
    for frame in [ack_frame(), op_frame(), ack_frame()] {
        outbox.send([frame.clone()], later);
        assert_eq!(received(&mut far), encoded(&[frame]));
    }
}

#[test]
fn acks_are_due_after_the_hold_or_when_they_are_many() {
    let (outbox, _far) = busy();
    outbox.send([ack_frame()], NOW);
    outbox.end_hold();
    let Batch { writer, bytes, frames } = outbox.take_due().unwrap();
    assert_eq!((frames, outbox.is_holding()), (vec![ack_frame()], false));
    outbox.set_idle(writer, bytes);
    outbox.send(vec![ack_frame(); SMALL_BYTES / OVERHEAD_BYTES], NOW);
    assert!(outbox.take_due().is_some());
}

#[test]
fn task_continues_a_partial_direct_write_in_order() {
    let (outbox, mut far) = idle(10);
    let frames = [opaque_frame(100), opaque_frame(200), opaque_frame(SMALL_BYTES), opaque_frame(1)];
    frames.iter().for_each(|frame| outbox.send([frame.clone()], NOW));
    let batch = outbox.take_due().unwrap();
    assert_eq!(batch.frames, frames[2..]);
    assert_eq!([received(&mut far), batch.bytes].concat(), encoded(&frames[..2]));
    // No write overtakes the task's.
    outbox.send([opaque_frame(2)], NOW);
    assert!(received(&mut far).is_empty());
    outbox.set_idle(batch.writer, Vec::new());
    assert_eq!(outbox.take_due().unwrap().frames, [opaque_frame(2)]);
}

#[test]
fn full_outbox_keeps_its_frames_and_wakes_the_sender_when_it_has_room() {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let ((outbox, _far), waker) = (idle(1), Waker::from(Arc::clone(&woken)));
    (0..2).for_each(|_| outbox.send([opaque_frame(OUTBOX_BYTES_MAX)], NOW));
    assert!(outbox.is_full(&waker));
    assert_eq!(outbox.take_due().unwrap().frames.len(), 2);
    assert!(woken.0.load(Ordering::Relaxed) && !outbox.is_full(&waker));
}
