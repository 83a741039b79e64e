//! Tests of the rules for uploads and output.

use std::task::Waker;

use leveret_frontend::memory::{MemoryLimits, UNCOUNTED_BYTES_MAX};

use super::*;
use crate::testing::amqp::Standalone;

const MIB: usize = 1 << 20;

struct Client {
    budget: Arc<MemoryBudget>,
    slots: Arc<MemoryBudget>,
    memory: ConnectionMemory,
    vhost: &'static str,
}

impl Client {
    fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self::with_slots(budget, &Arc::default())
    }

    fn with_slots(budget: &Arc<MemoryBudget>, slots: &Arc<MemoryBudget>) -> Self {
        let memory = ConnectionMemory::default();
        Self { budget: Arc::clone(budget), slots: Arc::clone(slots), memory, vhost: "/" }
    }

    fn read_limit(&self) -> usize {
        self.memory.read_limit(&self.budget, false)
    }

    /// Reports `received` bytes of a message of `size` bytes, and returns whether it may read on.
    fn upload(&mut self, received: usize, size: usize, ms: u64) -> Result<bool, MemoryError> {
        self.offer(IncompleteInput::one(received, size), 0, ms)
    }

    fn offer(
        &mut self,
        input: IncompleteInput,
        unparsed: usize,
        ms: u64,
    ) -> Result<bool, MemoryError> {
        let budgets = Budgets { memory: &self.budget, slots: &self.slots };
        self.memory.note_input(&self.budget, ConnectionId(1), input, unparsed, Timestamp(ms));
        let (waker, now) = (Waker::noop(), Timestamp(ms));
        let reader = Reader { wants_read: true, has_alarm: false, vhost: self.vhost, waker, now };
        self.memory.reserve(budgets, reader).map(|()| !self.memory.is_waiting())
    }
}

fn budget() -> Arc<MemoryBudget> {
    let budget = Arc::new(MemoryBudget::default());
    budget.set_limits(MemoryLimits::new(10 * MIB, 8 * MIB));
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
    assert_eq!(waiting.upload(0, 8 * MIB, 60_000), Ok(false));
    assert_eq!(first.upload(7 * MIB, 8 * MIB, 61_000), Err(MemoryError::UploadStalled));
    assert_eq!(waiting.upload(0, MIB, 61_000), Ok(true));
}

#[test]
fn lone_slow_upload_may_exceed_the_budget() {
    let budget = budget();
    budget.set_limits(MemoryLimits::new(MIB, 8 * MIB));
    let mut client = Client::new(&budget);
    for n in 0..80 {
        assert_eq!(client.upload(n * MIB / 10, 8 * MIB, n as u64 * 1000), Ok(true));
    }
}

#[test]
fn upload_that_keeps_others_waiting_is_closed_only_without_progress() {
    for (bytes_per_s, expected) in [(1, Some(5)), (100, None)] {
        let budget = budget();
        let [mut first, mut second, mut waiting] = clients(&budget);
        assert_eq!(first.upload(7 * MIB, 8 * MIB, 0), Ok(true));
        assert_eq!(second.upload(7 * MIB, 8 * MIB, 0), Ok(true));
        assert_eq!(waiting.upload(0, 8 * MIB, 0), Ok(false));
        let closed_at = (1..60)
            .find(|s| first.upload(7 * MIB + s * bytes_per_s, 8 * MIB, *s as u64 * 1000).is_err());
        assert_eq!(closed_at, expected);
    }
}

#[test]
fn prompt_upload_passes_slow_ones_that_hold_the_overdraft() {
    let budget = budget();
    let [mut first, mut second, mut large, mut small] = clients(&budget);
    for ms in [0, 1000] {
        assert_eq!(first.upload(7 * MIB + ms, 8 * MIB, ms as u64), Ok(true));
        assert_eq!(second.upload(7 * MIB + ms, 8 * MIB, ms as u64), Ok(true));
    }
    assert_eq!(large.upload(0, 8 * MIB, 1000), Ok(false));
    assert_eq!(small.upload(0, MIB, 1000), Ok(true));
}

#[test]
fn slow_uploads_beyond_the_budget_finish_and_hold_up_no_prompt_publisher() {
    const BYTES_PER_STEP: usize = 2 * 1024;
    let budget = budget();
    budget.set_limits(MemoryLimits::new(46 * MIB, 32 * MIB));
    let mut uploads = Vec::from(clients::<70>(&budget).map(|client| (client, 0)));
    // Paging leaves a quarter of the limit to the queues.
    let _queued = budget.track_in("/", vec![0; 46 * MIB / 4].into());
    let mut published_at = 0;
    for step in 0..2_000 {
        let ms = 100 * step as u64;
        for (client, received) in &mut uploads {
            let sent = (step * BYTES_PER_STEP).min(MIB);
            *received += (sent - *received).min(client.read_limit());
            client.upload(*received, MIB, ms).unwrap();
        }
        uploads.retain(|(_, received)| *received < MIB);
        let mut prompt = Client::new(&budget);
        let may_publish = [0, 40_000].iter().all(|n| prompt.upload(*n, 40_000, ms).unwrap());
        if may_publish {
            published_at = ms;
        }
        // An upload keeps its whole size reserved until it has proved slow.
        assert!(ms - published_at <= 1_000, "after {ms} ms");
    }
    assert!(uploads.is_empty());
}

#[test]
fn slow_uploads_of_one_vhost_cannot_take_the_share_of_another() {
    pass_slow_uploads(&budget());
}

#[test]
fn vhost_whose_queues_fill_its_share_still_passes_the_slow_uploads_of_another() {
    let budget = budget();
    let _queued = budget.track_in("other", vec![0; MIB].into());
    pass_slow_uploads(&budget);
}

/// Checks that the vhost `other` can publish while slow uploads fill the budget.
fn pass_slow_uploads(budget: &Arc<MemoryBudget>) {
    let mut slow = Vec::from_iter((0..1000).map(|_| (Client::new(budget), 0)));
    for second in 0..30 {
        for (client, received) in &mut slow {
            *received += (20_000 + second * 300 - *received).min(client.read_limit());
            client.upload(*received, 120_000, second as u64 * 1000).unwrap();
        }
        let mut other = Client { vhost: "other", ..Client::new(budget) };
        assert_eq!(other.upload(0, 300_000, second as u64 * 1000), Ok(true), "after {second} s");
    }
    assert!(budget.has_waiters());
}

/// Returns a client for which a budget of 64 MiB has no room but the share of its vhost.
fn client_with_only_its_share() -> (Client, Charge) {
    let budget = budget();
    budget.set_limits(MemoryLimits::new(64 * MIB, 32 * MIB));
    (Client::new(&budget), budget.charge(MemoryUse::Messages, 70 * MIB))
}

#[test]
fn upload_of_known_size_needs_no_room_for_the_end_of_its_last_frame() {
    let (mut client, _replicated) = client_with_only_its_share();
    assert_eq!(client.upload(0, 2 * MIB, 0), Ok(true));
    let input = IncompleteInput::one(2 * MIB - 1000, 2 * MIB);
    let waits = [1000, 1007, 1008].map(|unparsed| !client.offer(input, unparsed, 0).unwrap());
    assert_eq!(waits, [false, false, true]);
}

#[test]
fn upload_uses_the_share_of_its_vhost_even_if_it_is_slow_or_of_unknown_size() {
    for (size, ms_per_read) in [(0, 0), (0, 500), (2 * MIB, 500)] {
        let (mut client, _replicated) = client_with_only_its_share();
        let (mut received, mut ms) = (0, 0);
        while received < 2 * MIB - MIB / 4 {
            assert_eq!(client.upload(received, size, ms), Ok(true), "{received} of {size}");
            received += client.read_limit().min(MIB / 16);
            ms += ms_per_read;
        }
    }
}

#[test]
fn upload_of_unknown_size_passes_slow_ones_in_small_steps() {
    let budget = budget();
    budget.set_limits(MemoryLimits::new(64 * MIB, 32 * MIB));
    let mut slow = budget.reservation(MemoryUse::Uploads, None);
    slow.assign(Holder::SlowUploads);
    slow.cover(68 * MIB);
    let mut holder_of_overdraft = Client::new(&budget);
    assert_eq!(holder_of_overdraft.upload(0, 8 * MIB, 0), Ok(true));
    let _queued = budget.track_in("other", vec![0; 3 * MIB].into());
    let mut other = Client { vhost: "other", ..Client::new(&budget) };
    let mut received = 0;
    while received < MIB {
        assert_eq!(other.upload(received, 0, 0), Ok(true), "{received}");
        received += other.read_limit();
    }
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

#[test]
fn small_output_buffer_counts_and_is_freed_at_once_while_output_is_short() {
    let budget = budget();
    let (mut memory, mut out) = (ConnectionMemory::default(), Output::new());
    out.buf().resize(2 * FIXED_BUFFER_BYTES, 0);
    out.advance(2 * FIXED_BUFFER_BYTES);
    assert_eq!(memory.note_output(&budget, &mut out, Timestamp(0)), Ok(()));
    assert_eq!(budget.used_for(MemoryUse::Output), 2 * FIXED_BUFFER_BYTES);
    let _others = budget.charge(MemoryUse::Output, 3 * MIB);
    assert_eq!(memory.note_output(&budget, &mut out, Timestamp(1)), Ok(()));
    assert_eq!(budget.used_for(MemoryUse::Output), 3 * MIB);
}

#[test]
fn unwritten_output_of_any_size_counts_until_it_is_written() {
    let budget = budget();
    let mut memory = ConnectionMemory::default();
    let mut out = Output::new();
    out.buf().resize(1, 0);
    assert_eq!(memory.count_output(&budget, &mut out, Timestamp(0)), Ok(()));
    assert!(budget.used_for(MemoryUse::Output) > 0);
    assert_eq!(memory.note_output(&budget, &mut out, Timestamp(1)), Ok(()));
    assert!(budget.used_for(MemoryUse::Output) > 0);
    out.advance(1);
    assert_eq!(memory.note_output(&budget, &mut out, Timestamp(2)), Ok(()));
    assert_eq!((budget.used(), memory.next_deadline()), (0, None));
}

#[test]
fn incomplete_input_of_any_size_counts_once() {
    let budget = budget();
    let mut client = Client::new(&budget);
    let mut used_after = |received, size| {
        assert_eq!(client.upload(received, size, 0), Ok(true));
        budget.used()
    };
    assert_eq!(used_after(1, 100), 1);
    assert_eq!(used_after(30_000, 31_000), 30_000);
    assert_eq!(used_after(100, MIB), MIB);
    assert_eq!(used_after(0, 0), 0);
}

#[test]
fn unread_small_bodies_count_until_they_are_released() {
    let budget = budget();
    let (mut memory, mut out) = (ConnectionMemory::default(), Output::new());
    out.push_shared(budget.track_as(MemoryUse::Reads, vec![0; 2 * MIB].into()).slice(..16_000));
    let used_after = |released| {
        out.release(released);
        assert_eq!(memory.note_output(&budget, &mut out, Timestamp(0)), Ok(()));
        budget.used()
    };
    assert_eq!([0, 16_000].map(used_after), [2 * MIB + 16_000, 0]);
}

/// Returns clients that share one slot for small incomplete messages.
fn clients_of_one_slot<const N: usize>() -> [Client; N] {
    let (budget, slots) = (budget(), Arc::new(MemoryBudget::default()));
    slots.set_limits(MemoryLimits::new(UNCOUNTED_BYTES_MAX, 0));
    std::array::from_fn(|_| Client::with_slots(&budget, &slots))
}

/// Makes prompt uploads need a slot too, until the result is dropped.
fn crowd(budget: &Arc<MemoryBudget>) -> Charge {
    budget.charge(MemoryUse::Unreserved, budget.limits().total / 2)
}

#[test]
fn prompt_upload_passes_the_slow_ones_that_hold_all_slots() {
    let [mut holder, mut waiting, mut prompt] = clients_of_one_slot();
    for (ms, may_read) in [(0, true), (999, true), (1000, false)] {
        assert_eq!(holder.upload(3000 + ms, 31_000, ms as u64), Ok(true));
        assert_eq!(prompt.read_limit(), usize::MAX);
        assert_eq!(waiting.upload(3000 + ms, 31_000, ms as u64), Ok(may_read));
    }
    for received in [slot::FREE_BYTES, UNCOUNTED_BYTES_MAX, UNCOUNTED_BYTES_MAX + 1] {
        assert_eq!(prompt.upload(received, 0, 1000), Ok(true));
    }
    assert_eq!(prompt.budget.used_for(MemoryUse::Unreserved), 2 * 4000);
    assert_eq!(holder.upload(0, 0, 1001), Ok(true));
    assert_eq!(waiting.upload(4000, 31_000, 1001), Ok(true));
}

#[test]
fn prompt_upload_needs_a_slot_only_in_a_crowd() {
    let [mut holder, mut prompt] = clients_of_one_slot();
    let mut large = clients::<3>(&holder.budget);
    let may_read = large.each_mut().map(|client| client.upload(0, 8 * MIB, 0));
    assert_eq!(may_read, [Ok(true), Ok(true), Ok(false)]);
    let crowd = crowd(&holder.budget);
    assert_eq!(holder.upload(slot::FREE_BYTES, 0, 0), Ok(true));
    assert_eq!(prompt.upload(slot::FREE_BYTES, 0, 0), Ok(false));
    drop(crowd);
    assert_eq!(prompt.memory.next_deadline(), Some(Timestamp(1000)));
    assert_eq!(prompt.upload(slot::FREE_BYTES, 0, 1000), Ok(true));
    assert!(prompt.budget.is_exhausted());
    assert!(!prompt.slots.has_waiters());
}

#[test]
fn large_uploads_take_no_slots_from_small_ones() {
    let [mut large, mut small] = clients_of_one_slot();
    let _crowd = crowd(&large.budget);
    for ms in [0, 1000] {
        assert_eq!(large.upload(20_000 + ms, MIB, ms as u64), Ok(true));
        assert_eq!(small.upload(3000 + ms, 31_000, ms as u64), Ok(true));
    }
}

#[test]
fn uploads_that_wait_for_room_are_bounded() {
    for size in [0, MIB] {
        let [first] = clients_of_one_slot();
        let _full = first.budget.charge(MemoryUse::Messages, 11 * MIB);
        let mut uploads = [(); 1000].map(|()| Client::with_slots(&first.budget, &first.slots));
        for client in &mut uploads {
            let mut received = client.read_limit();
            while client.upload(received, size, 0) == Ok(true) && received < MIB {
                received += client.read_limit();
            }
        }
        // Half of the limit, the share of the vhost, the slot, and one short read of each.
        let bound = 5 * MIB + 10 * MIB / 32 + 2 * UNCOUNTED_BYTES_MAX + 1000 * slot::FREE_BYTES;
        assert!(first.budget.used() < 11 * MIB + bound, "{size}: {}", first.budget.used());
    }
}

#[test]
fn input_of_paused_publishers_shortens_no_reads_while_it_has_room() {
    let budget = budget();
    let mut paused = clients::<39>(&budget);
    for client in &mut paused {
        let input = IncompleteInput::default();
        client.memory.note_input(&budget, ConnectionId(1), input, MIB / 4, Timestamp(0));
    }
    assert_eq!(budget.used(), 39 * MIB / 4);
    assert_eq!(Client::new(&budget).read_limit(), usize::MAX);
}

#[test]
fn holder_of_a_slot_reads_too_little_to_keep_it_for_its_next_message() {
    let [mut holder, mut waiting] = clients_of_one_slot();
    for (ms, may_read) in [(0, true), (1000, false)] {
        assert_eq!(holder.upload(3000 + ms, 5000, ms as u64), Ok(true));
        assert_eq!(waiting.upload(3000 + ms, 5000, ms as u64), Ok(may_read));
    }
    assert_eq!(holder.upload(holder.read_limit() - 1000, 5000, 1001), Ok(true));
    assert_eq!(waiting.upload(4000, 5000, 1001), Ok(true));
}

#[test]
fn upload_that_stalls_early_is_closed_only_among_many() {
    for (n_stalled, expected) in [(80, Ok(true)), (100, Err(MemoryError::UploadStalled))] {
        let budget = budget();
        let mut stalled = Vec::from_iter((0..n_stalled).map(|_| Client::new(&budget)));
        for ms in [0, 1000] {
            stalled.iter_mut().for_each(|it| assert_eq!(it.upload(30_000, 40_000, ms), Ok(true)));
        }
        let mut large = clients::<2>(&budget);
        assert_eq!(large.each_mut().map(|it| it.upload(0, 8 * MIB, 1000)), [Ok(true), Ok(false)]);
        assert_eq!(stalled[0].upload(30_000, 40_000, 2000), expected);
    }
}

#[test]
fn upload_that_stalls_early_is_closed_if_it_keeps_the_overdraft() {
    let budget = budget();
    let _half_received = budget.charge(MemoryUse::Uploads, 11 * MIB);
    let [mut stalled, mut waiting] = clients(&budget);
    for ms in [0, 1000] {
        assert_eq!(stalled.upload(100, MIB, ms), Ok(true));
        assert_eq!(waiting.upload(0, MIB, ms), Ok(false));
    }
    assert_eq!(stalled.upload(100, MIB, 2000), Err(MemoryError::UploadStalled));
    assert_eq!(waiting.upload(0, MIB, 2000), Ok(true));
}

#[test]
fn prompt_uploads_that_turn_out_huge_are_bounded() {
    let [first] = clients_of_one_slot();
    first.budget.set_limits(MemoryLimits { huge: MIB, ..first.budget.limits() });
    let mut uploads = [(); 1000].map(|()| Client::with_slots(&first.budget, &first.slots));
    for client in &mut uploads {
        if client.upload(slot::FREE_BYTES, 0, 0) == Ok(true) {
            assert_eq!(client.upload(30_000, 2 * MIB, 0), Ok(false));
        }
    }
    assert!(first.budget.used_for(MemoryUse::Uploads) < 10 * MIB + 30_000);
    assert!(first.slots.has_waiters());
}

#[test]
fn small_upload_in_a_crowd_waits_for_a_slot_and_a_tiny_one_needs_none() {
    let [mut holder, mut waiting, mut tiny] = clients_of_one_slot();
    assert_eq!(tiny.read_limit(), usize::MAX);
    let _crowd = crowd(&tiny.budget);
    assert_eq!(holder.upload(30_000, 31_000, 0), Ok(true));
    assert_eq!(tiny.read_limit(), slot::FREE_BYTES);
    assert_eq!(waiting.upload(slot::FREE_BYTES, 31_000, 0), Ok(false));
    assert_eq!(tiny.upload(slot::FREE_BYTES - 1, slot::FREE_BYTES, 0), Ok(true));
    assert_eq!([waiting.read_limit(), tiny.read_limit()], [0, slot::FREE_BYTES]);
    assert_eq!(holder.upload(0, 0, 1), Ok(true));
    assert_eq!(waiting.upload(slot::FREE_BYTES, 31_000, 1), Ok(true));
}

#[test]
fn upload_of_unknown_size_keeps_its_slot_until_it_has_room() {
    let [mut grown, mut next] = clients_of_one_slot();
    let mut others = clients::<2>(&grown.budget);
    assert_eq!(others.each_mut().map(|other| other.upload(0, 8 * MIB, 0)), [Ok(true); 2]);
    let _crowd = crowd(&grown.budget);
    assert_eq!(grown.upload(slot::FREE_BYTES, 0, 0), Ok(true));
    assert_eq!(grown.upload(UNCOUNTED_BYTES_MAX + 1, 0, 0), Ok(false));
    assert_eq!(next.upload(slot::FREE_BYTES, 0, 0), Ok(false));
    drop(others);
    assert_eq!(grown.upload(UNCOUNTED_BYTES_MAX + 1, 0, 1), Ok(true));
    assert_eq!(next.upload(slot::FREE_BYTES, 0, 1), Ok(true));
}

#[test]
fn silent_holder_of_a_slot_is_closed_only_if_others_wait() {
    let [mut holder, mut second, mut third] = clients_of_one_slot();
    let _crowd = crowd(&holder.budget);
    assert_eq!(holder.upload(30_000, 31_000, 0), Ok(true));
    assert_eq!(holder.upload(30_000, 31_000, 60_000), Ok(true));
    assert_eq!(second.upload(slot::FREE_BYTES, 31_000, 60_000), Ok(false));
    assert_eq!(third.upload(slot::FREE_BYTES, 31_000, 60_000), Ok(false));
    assert_eq!(holder.memory.next_deadline(), Some(Timestamp(61_000)));
    assert_eq!(holder.upload(30_000, 31_000, 61_000), Err(MemoryError::UploadStalled));
    // The wait for the slot is not its silence.
    assert_eq!(second.upload(30_000, 31_000, 61_000), Ok(true));
    assert_eq!(second.upload(30_000, 31_000, 62_999), Ok(true));
    assert_eq!(second.upload(30_000, 31_000, 63_000), Err(MemoryError::UploadStalled));
    assert_eq!(third.upload(30_000, 31_000, 63_000), Ok(true));
}

#[test]
fn holder_of_a_slot_is_closed_only_without_progress() {
    for (bytes_per_second, closed_at) in [(20, Some(5)), (100, None)] {
        let [mut holder, mut waiting] = clients_of_one_slot();
        let _crowd = crowd(&holder.budget);
        assert_eq!(holder.upload(10_000, 31_000, 0), Ok(true));
        assert_eq!(waiting.upload(slot::FREE_BYTES, 31_000, 0), Ok(false));
        let mut upload =
            |n: usize| holder.upload(10_000 + n * bytes_per_second, 31_000, n as u64 * 1000);
        assert_eq!((1..200).find(|n| upload(*n).is_err()), closed_at);
    }
}

#[test]
fn another_vhost_passes_the_one_that_holds_all_slots() {
    let budget = budget();
    let slots = Arc::new(MemoryBudget::default());
    slots.set_limits(MemoryLimits::new(MIB, MIB));
    let _crowd = crowd(&budget);
    let mut slow = [(); 100].map(|()| Client::with_slots(&budget, &slots));
    let may_read = slow.each_mut().map(|client| client.upload(slot::FREE_BYTES, 31_000, 0));
    assert_eq!(may_read[33..], [Ok(false); 67]);
    let mut other = Client { vhost: "other", ..Client::with_slots(&budget, &slots) };
    assert_eq!(other.upload(slot::FREE_BYTES, 31_000, 0), Ok(true));
}

#[test]
fn another_vhost_passes_up_to_its_share() {
    let node = Standalone::new();
    let state = node.node.state();
    state.set_memory_limits(MemoryLimits::new(4 * MIB, 8 * MIB));
    let client =
        |vhost| Client { vhost, ..Client::with_slots(state.memory(), state.upload_slots()) };
    let _crowd = crowd(state.memory());
    let mut slow = [(); 100].map(|()| client("/"));
    assert!(slow.iter_mut().all(|client| client.upload(20_000, 31_000, 0).is_ok()));
    let mut others = [(); 100].map(|()| client("other"));
    let may_read = others.each_mut().map(|client| client.upload(slot::FREE_BYTES, 31_000, 0));
    assert_eq!(may_read[..24], [Ok(true); 24]);
    assert_eq!(may_read[24..], [Ok(false); 76]);
    assert_eq!(client("/").upload(slot::FREE_BYTES, 31_000, 0), Ok(false));
    assert_eq!(client("third").upload(slot::FREE_BYTES, 31_000, 0), Ok(true));
}
