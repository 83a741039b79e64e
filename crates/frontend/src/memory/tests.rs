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
    budget.set_limits(MemoryLimits::new(1000 * KIB, 500 * KIB));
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
fn waiter_passes_by_its_last_request_and_holder() {
    let budget = budget();
    let _replicated = budget.charge(MemoryUse::Messages, 3000 * KIB);
    let _bodies = budget.charge_in("a", MemoryUse::Messages, 10 * KIB);
    let mut uploader = uploader_in(&budget, "a");
    assert_eq!([uploader.ask(100), uploader.ask(30)], [Waiting, Waiting]);
    assert_eq!(budget.n_waiting(), 1);
    uploader.reservation.assign(Holder::Vhost("b"));
    assert_eq!([uploader.ask(100), uploader.ask(30)], [Waiting, Granted]);
    assert_eq!(budget.n_waiting(), 0);
}

#[test]
fn small_messages_that_fill_the_budget_let_one_upload_pass_at_a_time() {
    for purpose in
        [MemoryUse::Unreserved, MemoryUse::Queued, MemoryUse::Deliveries, MemoryUse::Output]
    {
        let budget = budget();
        let _small = budget.charge(purpose, 2000 * KIB);
        let [mut first, mut second] = [1, 2].map(|id| Uploader::new(&budget, id));
        assert_eq!([first.ask(400), second.ask(400)], [Granted, Waiting]);
        drop(first);
        assert!(second.is_woken());
        assert_eq!(second.ask(400), Granted);
    }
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
fn message_of_an_allowed_size_is_not_refused_for_the_last_reads_of_others() {
    let budget = budget();
    let _others = budget.charge(MemoryUse::Uploads, 1400 * KIB);
    let mut client = Uploader::new(&budget, 1);
    assert_eq!(
        [200, 400, 600, 800].map(|it| client.ask(it)),
        [Granted, Granted, Granted, TooLarge]
    );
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
fn only_other_connections_pass_stalled_publishes() {
    let budget = budget();
    let bodies = budget.charge(MemoryUse::Messages, 1200 * KIB);
    let [mut stalled, mut other] = [1, 2].map(|id| Uploader::new(&budget, id));
    assert_eq!([stalled.ask(100), other.ask(100)], [Waiting, Waiting]);
    let publishers = [ConnectionId(1)].into();
    budget.set_stalled_publishes(StalledPublishes {
        bytes: bodies.bytes(),
        publishers,
        ..StalledPublishes::default()
    });
    assert!(other.is_woken());
    assert_eq!([stalled.ask(100), other.ask(100)], [Waiting, Granted]);
    drop(other);
    let mut small = Uploader::new(&budget, 1);
    small.reservation.assign(Holder::Vhost("idle"));
    assert_eq!(small.ask(10), Granted, "its vhost keeps its share");
    assert!(!stalled.is_woken());
    drop(bodies);
    assert!(stalled.is_woken());
    assert_eq!(stalled.ask(100), Granted);
}

#[test]
fn uploads_pass_pinned_logs_one_at_a_time_and_within_a_bound() {
    let budget = budget();
    let mut logs = budget.charge(MemoryUse::Logs, 600 * KIB);
    let mut bodies = budget.charge(MemoryUse::Messages, 600 * KIB);
    let [mut first, mut second] = [1, 2].map(|id| Uploader::new(&budget, id));
    assert_eq!(first.ask(100), Waiting);
    budget.set_pinned_log_bytes(logs.bytes());
    assert!(first.is_woken());
    assert_eq!([first.ask(100), second.ask(100)], [Granted, Waiting]);
    drop(first);
    logs.resize(1200 * KIB);
    budget.set_pinned_log_bytes(logs.bytes());
    assert_eq!(second.ask(100), Waiting, "only one limit is left out");
    drop(logs);
    bodies.resize(1200 * KIB);
    assert_eq!(second.ask(100), Waiting, "freed logs are not pinned");
}

#[test]
fn uploads_pass_unread_output_one_at_a_time() {
    let budget = budget();
    let _unread = budget.charge(MemoryUse::Output, 3000 * KIB);
    let [mut first, mut second] = [1, 2].map(|id| Uploader::new(&budget, id));
    assert_eq!([first.ask(100), second.ask(100)], [Granted, Waiting]);
    drop(first);
    assert_eq!(second.ask(100), Granted);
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

fn uploader_in(budget: &Arc<MemoryBudget>, vhost: &str) -> Uploader {
    let mut uploader = Uploader::new(budget, 1);
    uploader.reservation.assign(Holder::Vhost(vhost));
    uploader
}

#[test]
fn other_vhosts_share_room_that_the_largest_cannot_hold() {
    let budget = budget();
    let _unconfirmed = budget.track_in("a", vec![0; 1400 * KIB].into());
    let [mut own, mut second, mut third] = ["a", "b", "c"].map(|it| uploader_in(&budget, it));
    assert_eq!([own.ask(100), second.ask(700), third.ask(51)], [Waiting, Granted, Waiting]);
    drop(second);
    assert!(third.is_woken() && !own.is_woken());
    assert_eq!(third.ask(51), Granted);
}

#[test]
fn each_vhost_has_a_share_that_replication_cannot_hold() {
    let budget = budget();
    let _replicated = budget.charge(MemoryUse::Messages, 3000 * KIB);
    let mut all = ["a", "a", "b", "c", "d", "e"].map(|it| uploader_in(&budget, it));
    let answers = all.each_mut().map(|uploader| uploader.ask(30));
    assert_eq!(answers, [Granted, Waiting, Granted, Granted, Granted, Waiting]);
    all[2].reservation.shrink_to(0);
    assert!(all[5].is_woken() && !all[1].is_woken());
}

#[test]
fn oldest_waiter_of_a_vhost_passes_first_if_it_fits() {
    let budget = budget();
    let _replicated = budget.charge(MemoryUse::Messages, 3000 * KIB);
    let mut bodies = budget.charge_in("a", MemoryUse::Messages, 30 * KIB);
    let [mut old, mut small, mut smaller] = ["a"; 3].map(|it| uploader_in(&budget, it));
    assert_eq!([old.ask(20), small.ask(6), smaller.ask(5)], [Waiting; 3]);
    bodies.resize(25 * KIB);
    assert_eq!([old.ask(20), small.ask(6), smaller.ask(5)], [Waiting, Waiting, Granted]);
    drop(bodies);
    assert_eq!([small.ask(6), old.ask(20)], [Waiting, Granted]);
}

#[test]
fn vhosts_pass_the_largest_in_order() {
    let budget = budget();
    let _bodies =
        [("a", 700), ("b", 600)].map(|(it, n)| budget.track_in(it, vec![0; n * KIB].into()));
    let [mut large, mut small] = ["b", "b"].map(|it| uploader_in(&budget, it));
    assert_eq!([large.ask(400), small.ask(50)], [Waiting, Waiting]);
}

#[test]
fn huge_reservation_waits_for_its_turn_and_holds_up_no_other() {
    let budget = budget();
    budget.set_limits(MemoryLimits { huge: 300 * KIB, ..budget.limits() });
    let [mut first, mut second, mut usual] = [1, 2, 3].map(|id| Uploader::new(&budget, id));
    assert_eq!([first.ask(301), second.ask(301), usual.ask(300)], [Waiting, Waiting, Granted]);
    assert!(budget.wants_turn() && !budget.has_huge() && !budget.is_exhausted());
    let _lingering = budget.track(vec![0; 301 * KIB].into());
    budget.give_turn();
    assert!(first.is_woken());
    assert_eq!([first.ask(301), second.ask(301)], [Granted, Waiting]);
    let body = budget.track(vec![0; 301 * KIB].into());
    drop(first);
    assert!(budget.has_huge());
    drop(body);
    assert!(!budget.has_huge());
}

#[test]
fn huge_message_that_stalls_ends_its_own_turn_only() {
    let budget = budget();
    budget.set_limits(MemoryLimits { huge: 300 * KIB, ..budget.limits() });
    let stall = |kib: &[usize]| {
        let bodies = kib.iter().map(|kib| kib * KIB).enumerate().collect();
        budget.set_stalled_publishes(StalledPublishes { bodies, ..StalledPublishes::default() });
    };
    let _stalled = budget.track(vec![0; 301 * KIB].into());
    stall(&[300]);
    assert!(budget.has_huge());
    let other = budget.track(vec![0; 301 * KIB].into());
    stall(&[300, 301]);
    assert!(budget.has_huge());
    drop(other);
    assert!(!budget.has_huge());
    stall(&[]);
    assert!(budget.has_huge());
}

#[test]
fn huge_upload_that_gives_back_its_room_ends_its_turn() {
    let budget = budget();
    budget.set_limits(MemoryLimits { huge: 300 * KIB, ..budget.limits() });
    let mut idle = budget.reservation(MemoryUse::Uploads, None);
    assert_eq!(idle.grow_to(400 * KIB, Waker::noop()), Waiting);
    budget.give_turn();
    assert_eq!(idle.grow_to(400 * KIB, Waker::noop()), Granted);
    idle.shrink_to(301 * KIB);
    assert!(budget.has_huge());
    idle.shrink_to(KIB);
    assert!(!budget.has_huge());
    assert_eq!(idle.grow_to(400 * KIB, Waker::noop()), Waiting);
}

#[test]
fn holder_of_the_overdraft_shares_a_turn() {
    let budget = budget();
    budget.set_limits(MemoryLimits { huge: 300 * KIB, ..budget.limits() });
    let _queued = budget.charge(MemoryUse::Messages, 500 * KIB);
    let [mut first, mut second] = [1, 2].map(|id| Uploader::new(&budget, id));
    assert_eq!(first.ask(400), Waiting);
    budget.give_turn();
    assert_eq!([first.ask(400), second.ask(200)], [Granted, Granted]);
    assert_eq!([first.ask(500), second.ask(500)], [Waiting, Granted]);
}
