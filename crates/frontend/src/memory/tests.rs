//! Tests of the memory budget.

use std::task::Wake;

use super::Admission::{Granted, TooLarge, Waiting};
use super::*;

const KIB: usize = 1024;

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Uploader {
    reservation: Reservation,
    flag: Arc<Flag>,
}

impl Uploader {
    fn new(budget: &Arc<MemoryBudget>, id: u64) -> Self {
        let reservation = budget.reservation(MemoryUse::Uploads, Some(ConnectionId(id)));
        Self { reservation, flag: Arc::default() }
    }

    fn ask(&mut self, kib: usize) -> Admission {
        self.reservation.grow_to(kib * KIB, &Waker::from(Arc::clone(&self.flag)))
    }

    fn is_woken(&self) -> bool {
        self.flag.0.swap(false, Ordering::Relaxed)
    }
}

fn budget() -> Arc<MemoryBudget> {
    let budget = Arc::new(MemoryBudget::default());
    budget.set_limits(MemoryLimits { total: 1000 * KIB, overdraft: 500 * KIB });
    budget
}

#[test]
fn body_counts_until_its_last_slice_is_dropped() {
    let budget = budget();
    let small = budget.track(vec![0; UNCOUNTED_BYTES_MAX].into());
    let slice = budget.track(vec![0; 100 * KIB].into()).slice(..1);
    assert_eq!(budget.used_for(MemoryUse::Messages), 100 * KIB);
    drop((slice, small));
    assert_eq!(budget.used_for(MemoryUse::Messages), 0);
}

#[test]
fn reservations_wait_in_order_until_messages_leave_memory() {
    let budget = budget();
    let bodies = budget.charge(MemoryUse::Messages, 1200 * KIB);
    let [mut first, mut second] = [1, 2].map(|id| Uploader::new(&budget, id));
    assert_eq!([second.ask(10), first.ask(400)], [Waiting, Waiting]);
    assert_eq!(budget.waiting_connections(), [1, 2].map(ConnectionId));
    drop(bodies);
    assert!(first.is_woken() && !second.is_woken());
    assert_eq!([second.ask(10), first.ask(400)], [Waiting, Granted]);
    assert!(second.is_woken());
    assert_eq!(second.ask(10), Granted);
    assert!(!budget.is_exhausted());
}

#[test]
fn half_received_messages_finish_one_at_a_time() {
    let budget = budget();
    let mut all = Vec::from_iter((0..4).map(|id| Uploader::new(&budget, id)));
    all.iter_mut().for_each(|uploader| assert_eq!(uploader.ask(250), Granted));
    let answers = Vec::from_iter(all.iter_mut().map(|uploader| uploader.ask(300)));
    assert_eq!(answers, [Granted, Waiting, Waiting, Waiting]);
    while !all.is_empty() {
        assert_eq!(all[0].ask(500), Granted);
        all.remove(0);
        assert!(all.first().is_none_or(Uploader::is_woken));
    }
    assert_eq!(budget.used_for(MemoryUse::Uploads), 0);
}

#[test]
fn uploads_never_exceed_the_limit_and_the_overdraft() {
    let budget = budget();
    let [mut first, mut second] = [1, 2].map(|id| Uploader::new(&budget, id));
    assert_eq!([first.ask(900), second.ask(600)], [Granted, Granted]);
    assert_eq!([first.ask(901), second.ask(726)], [Waiting, TooLarge]);
    drop(second);
    assert!(first.is_woken());
}

#[test]
fn shrunk_reservation_gives_up_the_overdraft_and_keeps_its_place() {
    let budget = budget();
    let [mut full, mut slow, mut next] = [1, 2, 3].map(|id| Uploader::new(&budget, id));
    assert_eq!([full.ask(900), slow.ask(500), next.ask(500)], [Granted, Granted, Waiting]);
    slow.reservation.shrink_to(10 * KIB);
    assert!(next.is_woken());
    assert_eq!([slow.ask(20), next.ask(500)], [Granted, Granted]);
}

#[test]
fn reads_from_disk_have_a_share_that_others_cannot_hold() {
    let budget = budget();
    let _unconfirmed = budget.charge(MemoryUse::Messages, 1400 * KIB);
    assert_eq!(Uploader::new(&budget, 1).ask(100), Waiting);
    let reader = || Uploader {
        reservation: budget.reservation(MemoryUse::Reads, None),
        flag: Arc::default(),
    };
    let (mut first, mut second) = (reader(), reader());
    assert_eq!([first.ask(400), second.ask(100)], [Granted, Waiting]);
    drop(first);
    assert!(second.is_woken());
    assert_eq!(second.ask(100), Granted);
}
