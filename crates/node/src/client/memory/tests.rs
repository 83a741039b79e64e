//! Tests of the rules for uploads and output.

use std::task::Waker;

use leveret_frontend::memory::MemoryLimits;

use super::*;

const MIB: usize = 1 << 20;

struct Client {
    budget: Arc<MemoryBudget>,
    memory: ConnectionMemory,
}

impl Client {
    fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), memory: ConnectionMemory::default() }
    }

    /// Reports `received` bytes of a message of `size` bytes, and returns whether it may read on.
    fn upload(&mut self, received: usize, size: usize, ms: u64) -> Result<bool, MemoryError> {
        let input = IncompleteInput::one(received, size);
        self.memory.note_input(&self.budget, ConnectionId(1), input, 0, Timestamp(ms));
        let (waker, now) = (Waker::noop(), Timestamp(ms));
        let reader = Reader { wants_read: true, has_alarm: false, waker, now };
        self.memory.reserve(&self.budget, reader).map(|()| !self.memory.is_waiting())
    }
}

fn budget() -> Arc<MemoryBudget> {
    let budget = Arc::new(MemoryBudget::default());
    budget.set_limits(MemoryLimits { total: 10 * MIB, overdraft: 8 * MIB });
    budget
}

fn clients<const N: usize>(budget: &Arc<MemoryBudget>) -> [Client; N] {
    std::array::from_fn(|_| Client::new(budget))
}

#[test]
fn announced_size_is_reserved_and_a_small_message_needs_no_room() {
    let budget = budget();
    let [mut first, mut second, mut third, mut small] = clients(&budget);
    assert_eq!(first.upload(0, 8 * MIB, 0), Ok(true));
    assert_eq!(second.upload(0, 8 * MIB, 0), Ok(true));
    assert_eq!(third.upload(0, 8 * MIB, 0), Ok(false));
    assert_eq!(small.upload(1, UNCOUNTED_BYTES_MAX, 0), Ok(true));
    assert_eq!(budget.used_for(MemoryUse::Uploads), 16 * MIB);
    assert_eq!(second.upload(0, 0, 1), Ok(true));
    assert_eq!(third.upload(0, 8 * MIB, 1), Ok(true));
}

#[test]
fn message_beyond_the_overdraft_is_refused_with_the_reason() {
    let error = Client::new(&budget()).upload(0, 8 * MIB + 1, 0).unwrap_err();
    assert_eq!(error, MemoryError::MessageTooLarge { size: 8 * MIB + 1, max: 8 * MIB });
}

#[test]
fn slow_upload_holds_only_what_has_arrived() {
    let budget = budget();
    let [mut first, mut second, mut waiting] = clients(&budget);
    for ms in [0, 1000] {
        assert_eq!(first.upload(100, 8 * MIB, ms), Ok(true));
        assert_eq!(second.upload(100, 8 * MIB, ms), Ok(true));
        assert_eq!(waiting.upload(0, 8 * MIB, ms), Ok(ms > 0));
    }
    assert_eq!(first.upload(8 * MIB - 1, 8 * MIB, 600_000), Ok(true));
}

#[test]
fn silent_uploads_hold_no_room_however_many_they_are() {
    let budget = budget();
    let mut silent: [Client; 200] = clients(&budget);
    for ms in (0..200_000).step_by(1000) {
        silent.iter_mut().for_each(|client| _ = client.upload(0, MIB, ms).unwrap());
    }
    assert_eq!(Client::new(&budget).upload(0, 8 * MIB, 200_000), Ok(true));
}

#[test]
fn silent_upload_is_closed_only_if_others_wait() {
    let budget = budget();
    let [mut first, mut second, mut waiting] = clients(&budget);
    assert_eq!(first.upload(7 * MIB, 8 * MIB, 0), Ok(true));
    assert_eq!(first.upload(7 * MIB, 8 * MIB, 60_000), Ok(true));
    assert_eq!(second.upload(7 * MIB, 8 * MIB, 60_000), Ok(true));
    assert_eq!(waiting.upload(0, MIB, 60_000), Ok(false));
    assert_eq!(first.upload(7 * MIB, 8 * MIB, 61_000), Err(MemoryError::UploadStalled));
    assert_eq!(waiting.upload(0, MIB, 61_000), Ok(true));
}

#[test]
fn lone_slow_upload_may_exceed_the_budget() {
    let budget = budget();
    budget.set_limits(MemoryLimits { total: MIB, overdraft: 8 * MIB });
    let mut client = Client::new(&budget);
    for n in 0..80 {
        assert_eq!(client.upload(n * MIB / 10, 8 * MIB, n as u64 * 1000), Ok(true));
    }
}

#[test]
fn trickling_upload_is_closed_once_no_other_could_begin_for_long() {
    let budget = budget();
    let [mut first, mut second, mut waiting] = clients(&budget);
    assert_eq!(first.upload(7 * MIB, 8 * MIB, 0), Ok(true));
    assert_eq!(second.upload(7 * MIB, 8 * MIB, 0), Ok(true));
    assert_eq!(waiting.upload(0, MIB, 0), Ok(false));
    let closed_at = (1..20).find(|n| first.upload(7 * MIB + n, 8 * MIB, *n as u64 * 1000).is_err());
    assert_eq!(closed_at, Some(6));
}

#[test]
fn idle_output_buffer_is_freed_and_unread_replies_are_bounded() {
    let budget = budget();
    let (mut memory, mut out) = (ConnectionMemory::default(), Output::new());
    out.buf().resize(3 * MIB, 0);
    assert_eq!(memory.note_output(&budget, &mut out, Timestamp(0)), Ok(()));
    assert_eq!(output_high(&budget), SHORT_OUTPUT_HIGH);
    out.advance(3 * MIB);
    let due = memory.next_deadline().unwrap();
    assert_eq!(memory.note_output(&budget, &mut out, due), Ok(()));
    assert_eq!((budget.used_for(MemoryUse::Output), memory.next_deadline()), (0, None));

    let mut reply = || {
        let start = out.total();
        out.push_shared(vec![0; 2 * MIB].into());
        out.mark_direct_replies(start);
        memory.note_output(&budget, &mut out, due)
    };
    assert_eq!(
        [reply(), reply(), reply()],
        [Ok(()), Ok(()), Err(MemoryError::UnreadOutput(6 * MIB))]
    );
}
