//! Tests of direct writes and the outbox's limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use tokio::io::{AsyncRead as _, DuplexStream, ReadBuf};

use super::*;
use crate::replication::ReplicaMessage;
use crate::replication::stored::{ChunkListId, SnapshotPayload};
use crate::wire::{VERSION, samples};

fn opaque_frame(len: usize) -> PeerFrame {
    Frame::Agreement(vec![7; len].into()).into()
}

/// Returns an idle outbox whose socket buffers `room` bytes, and the socket's other end.
fn idle(room: usize) -> (Outbox, DuplexStream) {
    let (outbox, (near, far)) = (Outbox::default(), tokio::io::duplex(room));
    outbox.open(VERSION, Span::none());
    outbox.set_idle(Box::new(near), Vec::new());
    (outbox, far)
}

fn received(far: &mut DuplexStream) -> Vec<u8> {
    let mut bytes = vec![0; OUTBOX_BYTES_MAX];
    let mut read = ReadBuf::new(&mut bytes);
    _ = Pin::new(far).poll_read(&mut Context::from_waker(Waker::noop()), &mut read);
    read.filled().to_vec()
}

fn encoded(frames: &[PeerFrame]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| frame.encode_as(VERSION, 0, &mut bytes).unwrap());
    bytes
}

#[test]
fn small_frames_are_written_without_the_task() {
    let (outbox, mut far) = idle(SMALL_BYTES);
    let frames = [opaque_frame(1), opaque_frame(100)];
    outbox.send(frames.clone());
    assert_eq!(received(&mut far), encoded(&frames));
    assert!(outbox.take_due().is_none());
}

#[test]
fn task_continues_a_partial_direct_write_in_order() {
    let (outbox, mut far) = idle(10);
    let frames = [opaque_frame(100), opaque_frame(200), opaque_frame(SMALL_BYTES), opaque_frame(1)];
    frames.iter().for_each(|frame| outbox.send([frame.clone()]));
    let batch = outbox.take_due().unwrap();
    assert_eq!(batch.frames, frames[2..]);
    assert_eq!([received(&mut far), batch.bytes].concat(), encoded(&frames[..2]));
    // No write overtakes the task's.
    outbox.send([opaque_frame(2)]);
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
    (0..2).for_each(|_| outbox.send([opaque_frame(OUTBOX_BYTES_MAX)]));
    assert!(outbox.is_full(&waker));
    let batch = outbox.take_due().unwrap();
    assert_eq!(batch.frames.len(), 2);
    assert!(woken.0.swap(false, Ordering::Relaxed) && !outbox.is_full(&waker));

    outbox.set_idle(batch.writer, batch.bytes);
    outbox.send([opaque_frame(OUTBOX_BYTES_MAX + 1)]);
    let batch = outbox.take_due().unwrap();
    assert!(outbox.is_full(&waker), "a larger frame counts until it is written");
    outbox.set_idle(batch.writer, batch.bytes);
    assert!(woken.0.load(Ordering::Relaxed) && !outbox.is_full(&waker));
}

/// Returns the sample replication messages, with `state` in their snapshot part.
fn frame_with_part(state: &Arc<[u8]>) -> PeerFrame {
    let mut messages = samples::messages();
    for message in &mut messages {
        if let ReplicaMessage::Part(part) = message {
            part.state = Arc::clone(state);
        }
    }
    Frame::Copies(messages).into()
}

#[test]
fn snapshot_part_names_its_list_only_to_a_peer_that_can_read_it() {
    let list = ChunkListId { number: 1, has: vec![(0, 7)] };
    let named = list.with_payload(&SnapshotPayload::Gone);
    let unnamed = SnapshotPayload::Gone.to_bytes();
    for (version, expected) in [(VERSION, &unnamed), (6, &unnamed), (7, &named)] {
        let outbox = Outbox::default();
        outbox.open(version, Span::none());
        outbox.send([frame_with_part(&named)]);
        assert_eq!(outbox.inner.lock().frames, [frame_with_part(expected)]);
    }
}
