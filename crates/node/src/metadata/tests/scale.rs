//! The transient topology with many subscriptions: the work per event, the size of frames, and
//! changes and faults in the middle of a transfer.

use leveret_cluster::StateMachine;
use leveret_cluster::limits::Limits;
use leveret_cluster::rare::Rare;

use super::*;
use crate::metadata::transient::SNAPSHOT_RENEWALS;
use crate::state::take_entries;

const N: usize = 200;
const STEP: usize = 4;
const PAGE_BYTES: usize = 256;

/// A page with its last entry, its version vector and its headers.
const FRAME_BYTES_MAX: usize = 2 * PAGE_BYTES;

/// A step visits each of its queues and their bindings a few times.
const VISITS_MAX: usize = 10 * STEP;

/// Sets the small steps, and then the limits that `change` alters.
fn set_limits(change: impl FnOnce(&mut Limits)) {
    Limits::set(|limits| {
        (limits.transient_entries_per_step, limits.transient_page_bytes) = (STEP, PAGE_BYTES);
        change(limits);
    });
}

/// Three nodes. Node 0 has `n` queues, each bound to the auto-delete exchange `x` by its name.
struct Subscribed {
    world: World,
    /// The keys of the confirmed bindings that no client has removed.
    keys: BTreeSet<String>,
}

impl Subscribed {
    fn new(n: usize) -> Self {
        Self::of(World::new(3, 1), n)
    }

    fn of(world: World, n: usize) -> Self {
        set_limits(|_| {});
        let mut this = Self { world: ready(world), keys: BTreeSet::new() };
        let exchange = ExchangeDeclare { auto_delete: true, ..transient_exchange("x") };
        this.offer(0, Command::DeclareExchange(exchange));
        let keys: Vec<_> = (0..n).map(|n| this.subscribe(0, n)).collect();
        this.world.run_for(2_000);
        this.keys.extend(keys);
        this.world.take_traffic();
        this
    }

    /// Applies a transient command without waiting for the peers.
    fn offer(&mut self, on: usize, command: Command) {
        let node = self.world.node(on).unwrap();
        node.offer(&command, self.world.time()).expect("a transient command");
        self.world.pump();
    }

    fn subscribe(&mut self, on: usize, number: usize) -> String {
        let name = format!("q{number}");
        self.offer(on, Command::DeclareQueue(transient_queue(&name)));
        self.offer(on, Command::Bind(binding("x", &name, &name)));
        name
    }

    fn n_routed(&self, on: usize) -> usize {
        self.keys.iter().filter(|key| !route(&self.world, on, "x", key).is_empty()).count()
    }

    /// Runs event by event until `holds`. Each event must do a bounded amount of work and send
    /// bounded frames.
    fn step_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let until = self.world.now + 60_000;
        while !holds(self) {
            take_entries();
            assert!(self.world.step(until).is_some(), "timed out waiting for: {what}");
            let (n_visits, traffic) = (take_entries(), self.world.take_traffic());
            assert!(n_visits <= VISITS_MAX, "{what}: {n_visits} visits in one event");
            assert!(traffic.largest <= FRAME_BYTES_MAX, "{what}: {traffic:?}");
        }
    }

    fn step_for(&mut self, ms: u64) {
        let until = self.world.now + ms;
        self.step_until("time passes", |this| this.world.now >= until);
    }

    fn wait_for_fence(&mut self, of: usize) {
        self.step_until("a fence", |it| !it.world.metadata().is_live(it.world.id(of)));
    }

    /// Restarts node 2, and runs until it has fetched a few pages.
    fn begin_transfer(&mut self) {
        self.world.crash(2, 0);
        self.wait_for_fence(2);
        self.world.start(2);
        self.wait_for_pages(10);
        assert!(!serves(&self.world, 2) && self.n_routed(2) == 0);
    }

    fn wait_for_pages(&mut self, n: u64) {
        let until = Rare::SetSentInPages.count() + n;
        self.step_until("pages arrive", |_| Rare::SetSentInPages.count() >= until);
    }

    /// Checks that a node has every binding as soon as it serves, and that all nodes converge.
    fn finish(&mut self, of: usize) {
        self.step_until("the node serves", |this| serves(&this.world, of));
        assert_eq!(self.n_routed(of), self.keys.len());
        self.step_for(3_000);
        assert!(all_serve(&self.world));
        assert_converged(&self.world, "after the transfer");
        assert_eq!(self.n_routed(0), self.keys.len());
    }
}

#[test]
fn work_and_traffic_of_a_subscription_do_not_grow_with_the_others() {
    let [few, many] = [2, N].map(|n| {
        let mut it = Subscribed::new(n);
        take_entries();
        let name = it.subscribe(0, N);
        it.world.run_for(2_000);
        it.offer(0, delete_queue(&name));
        it.world.run_for(2_000);
        (take_entries(), it.world.take_traffic().total)
    });
    assert_eq!(few.0, many.0);
    assert!(many.1 < few.1 * 11 / 10, "{few:?} {many:?}");
}

#[test]
fn restarted_node_fetches_and_merges_the_set_in_bounded_steps() {
    let mut it = Subscribed::new(N);
    it.begin_transfer();
    it.finish(2);
}

#[test]
fn reconnection_transfers_nothing_if_no_batch_is_missing() {
    let mut it = Subscribed::new(N);
    let n_pages = Rare::SetSentInPages.count();
    (1..3).for_each(|of| it.world.flap(0, of));
    it.step_for(3_000);
    assert_eq!(Rare::SetSentInPages.count(), n_pages);
    apply(&mut it.world, 0, delete_queue("q0"));
}

#[test]
fn node_catches_up_while_the_set_keeps_changing() {
    let mut it = Subscribed::new(N);
    it.begin_transfer();
    for number in N.. {
        let (old, on) = (format!("q{}", number - N), number % 2);
        it.subscribe(on, number);
        if number % 8 == 0 && it.keys.remove(&old) {
            it.offer(0, delete_queue(&old));
        }
        it.step_for(10);
        if serves(&it.world, 2) {
            break;
        }
        assert!(number < 3 * N, "the node does not catch up");
    }
    it.finish(2);
}

#[test]
fn changes_beyond_the_deferred_limit_arrive_with_another_transfer() {
    let mut it = Subscribed::new(N);
    it.begin_transfer();
    set_limits(|limits| limits.transient_deferred_entries = 2);
    let keys: Vec<_> = (N..N + 5).map(|number| it.subscribe(0, number)).collect();
    it.step_for(5_000);
    it.keys.extend(keys);
    it.finish(2);
}

#[test]
fn transfer_continues_after_connection_resets() {
    let pages = |resets: &[(usize, usize)]| {
        let (mut it, before) = (Subscribed::new(N), Rare::SetSentInPages.count());
        it.begin_transfer();
        for (of, to) in resets {
            it.world.flap(*of, *to);
            it.wait_for_pages(3);
        }
        it.finish(2);
        Rare::SetSentInPages.count() - before
    };
    assert_eq!(pages(&[(0, 2), (2, 0), (1, 2), (2, 1)]), pages(&[]));
}

#[test]
fn transfer_is_relayed_when_its_connection_is_cut() {
    for source in 0..2 {
        let mut it = Subscribed::new(N);
        it.begin_transfer();
        it.world.cut(source, 2);
        it.finish(2);
    }
}

#[test]
fn transfer_starts_again_when_either_end_restarts() {
    for restarted in 0..3 {
        let mut it = Subscribed::new(N);
        it.begin_transfer();
        it.world.crash(restarted, 0);
        it.world.start(restarted);
        if restarted == 0 {
            it.keys.clear();
        }
        it.finish(2);
    }
}

#[test]
fn transfer_starts_again_when_its_snapshot_was_released() {
    let mut it = Subscribed::new(N);
    it.begin_transfer();
    // The node stays live, so only the lack of requests releases the snapshot.
    let ms = u64::from(SNAPSHOT_RENEWALS + 2) * 500;
    (0..2).for_each(|to| it.world.stall(2, to, ms));
    let before = Rare::SetSentInPages.count();
    it.step_for(ms);
    it.finish(2);
    assert!(Rare::SetSentInPages.count() - before >= (2 * N / STEP) as u64);
}

#[test]
fn serving_node_never_lacks_a_binding_whose_entry_a_merge_replaces() {
    let mut it = Subscribed::new(N / 4);
    (0..2).for_each(|of| it.world.cut(of, 2));
    for key in it.keys.clone() {
        it.offer(0, Command::Bind(binding("x", &key, &key)));
    }
    let last = it.subscribe(0, N);
    it.world.run_for(50);
    it.world.take_traffic();
    (0..2).for_each(|of| it.world.heal_between(of, 2));
    let until = it.world.now + 2_000;
    it.step_until("the merge ends", |it| {
        assert!(serves(&it.world, 2) && it.n_routed(2) == it.keys.len());
        it.world.now >= until
    });
    it.keys.insert(last);
    it.finish(2);
}

#[test]
fn bind_that_is_partly_merged_wins_over_a_local_auto_delete() {
    let mut it = Subscribed::new(1);
    it.offer(2, Command::DeclareQueue(transient_queue("local")));
    it.offer(2, Command::Bind(binding("x", "local", "local")));
    it.offer(0, delete_queue("q0"));
    it.world.run_for(50);
    (0..2).for_each(|of| it.world.cut(of, 2));
    // The merge adds queues, then exchanges, then bindings.
    for number in 0..4 * STEP {
        it.offer(0, Command::DeclareExchange(transient_exchange(&format!("y{number}"))));
    }
    it.keys = [it.subscribe(0, 1)].into();
    for number in 4 * STEP..8 * STEP {
        it.offer(0, Command::DeclareExchange(transient_exchange(&format!("y{number}"))));
    }
    (0..2).for_each(|of| it.world.heal_between(of, 2));
    let marker = format!("y{}", 4 * STEP);
    it.step_until("the exchange's new entry is merged", |it| {
        it.world.node(2).unwrap().state().topology().read().exchange("/", &marker).is_some()
    });
    assert_eq!(it.n_routed(2), 0);
    it.offer(2, delete_queue("local"));
    it.step_for(1_000);
    it.finish(2);
}

#[test]
fn queues_of_a_lost_node_are_removed_in_bounded_steps() {
    let mut it = Subscribed::new(N);
    it.world.crash(0, 0);
    it.step_until("the queues are gone", |it| it.n_routed(1) + it.n_routed(2) == 0);
    it.world.start(0);
    it.keys.clear();
    it.finish(0);
}

#[test]
fn fenced_node_serves_only_once_its_peers_route_to_its_queues_again() {
    let mut it = Subscribed::new(N);
    it.world.hang(0, 8_000);
    it.step_until("the queues are gone", |it| it.n_routed(1) + it.n_routed(2) == 0);
    it.step_until("the node serves", |it| serves(&it.world, 0));
    assert_eq!([1, 2].map(|on| it.n_routed(on)), [N; 2]);
    it.finish(0);
}

#[test]
fn fence_of_a_node_that_is_still_fetching_renews_no_answered_declare() {
    let mut it = Subscribed::new(N);
    it.begin_transfer();
    it.world.crash(2, 0);
    it.wait_for_fence(2);
    it.world.take_traffic();
    it.world.run_for(100);
    assert!(it.world.take_traffic().total < 4 * FRAME_BYTES_MAX);
}

#[test]
fn bind_to_a_returning_node_waits_until_that_node_has_the_exchange() {
    let mut it = Subscribed::new(N);
    let queue = declare(&mut it.world, 2, transient_queue("mine"));
    it.world.set_raft_partitioned(2, true);
    (0..2).for_each(|of| it.world.cut(of, 2));
    it.wait_for_fence(2);
    apply(&mut it.world, 0, Command::DeclareExchange(transient_exchange("new")));
    it.world.set_raft_partitioned(2, false);
    (0..2).for_each(|of| it.world.heal_between(of, 2));
    it.step_until("the queue is back", |it| route(&it.world, 0, "", "mine") == [queue]);
    apply(&mut it.world, 0, Command::Bind(binding("new", "mine", "key")));
    assert_eq!(route(&it.world, 1, "new", "key"), [queue]);
}

#[test]
fn page_waits_for_room_on_the_peer_connection() {
    let mut it = Subscribed::new(N);
    it.begin_transfer();
    set_limits(|limits| limits.link_bytes = 0);
    it.step_for(100);
    let n_pages = Rare::SetSentInPages.count();
    it.step_for(2_000);
    assert!(Rare::SetSentInPages.count() == n_pages && !serves(&it.world, 2));
    set_limits(|_| {});
    it.finish(2);
}

#[test]
fn level_1_sends_the_set_in_one_frame() {
    let mut it = Subscribed::of(World::at_v1(3, 1), N);
    it.world.crash(2, 0);
    it.world.start(2);
    it.world.run_until("the node serves", |world| serves(world, 2));
    assert_eq!(it.n_routed(2), N);
    assert!(it.world.take_traffic().largest > N * 50);
}
