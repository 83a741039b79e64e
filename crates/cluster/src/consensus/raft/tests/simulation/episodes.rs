//! The faults and operator procedures of a run. Each episode begins with a healthy cluster.

use rand::seq::SliceRandom as _;

use super::super::super::departure::released;
use super::world::World;
use super::*;

/// An episode's name, and the function that plays it.
pub(super) type Episode = (&'static str, fn(&mut World));

pub(super) const EPISODES: [Episode; 9] = [
    ("outage with a wrong clock", World::outage_with_wrong_clock),
    ("faults", World::faults),
    ("faults", World::faults),
    ("restore", World::restore),
    ("restore after an outage", World::restore_after_outage),
    ("twin", World::twin),
    ("move", World::move_node),
    ("shrink and grow", World::shrink_and_grow),
    ("replace", World::replace_any),
];

/// The errors of a wrong clock, in milliseconds: within the handshake's limit, and beyond it.
pub(super) const SKEWS_MS: [i64; 4] = [45_000, -45_000, 7_200_000, -600_000];

/// The length of an outage of all hosts, in milliseconds.
const OUTAGE_MS: u64 = 70_000;

/// How long a restored node may take to register before it counts as refused, in milliseconds.
const REFUSED_AFTER_MS: u64 = 25_000;

impl World {
    /// Returns a member, which is the Raft leader at least half of the time.
    fn pick(&mut self) -> usize {
        let members = self.by_role();
        let rank = self.random.random_range(0..2 * members.len());
        members.get(rank).copied().unwrap_or(members[0])
    }

    fn pick_other(&mut self, than: usize) -> usize {
        let others: Vec<_> = self.by_role().into_iter().filter(|at| *at != than).collect();
        others[self.random.random_range(0..others.len())]
    }

    /// Lets time pass: often less than an election, sometimes more than a node timeout.
    fn wait(&mut self) {
        let limit_ms = [100, 1_000, 4_000, 12_000][self.random.random_range(0..4)];
        let ms = self.random.random_range(0..limit_ms);
        self.run_for(ms);
    }

    fn faults(&mut self) {
        for _ in 0..self.random.random_range(3..10) {
            self.fault();
            self.wait();
        }
    }

    fn fault(&mut self) {
        let at = self.pick();
        let other = self.pick_other(at);
        let (address, amount) = (self.hosts[at].address, self.random.random_range(0..8_000));
        match self.random.random_range(0..14) {
            0 => self.partition(at, other),
            1 => self.isolate(at),
            2 => {
                self.note(format!("cut from host {at} to {other}"));
                self.network.cut(address, self.hosts[other].address);
            }
            3 => {
                self.note(format!("reset the connections of host {at}, and delay it"));
                self.network.reset(address);
                self.network.delay(address, amount / 10);
            }
            4 => {
                self.note(format!("pause host {at} for {amount} ms"));
                self.hosts[at].paused_until_ms = self.now_ms + amount;
            }
            5 => self.kill(at),
            6 => {
                // A power cut closes no connection.
                self.isolate(at);
                self.kill(at);
            }
            7 => {
                self.kill_and_skew(at, SKEWS_MS[amount as usize % 4]);
                self.start(at);
            }
            8 => self.snapshot_all(),
            9 if self.serving(at).is_some() => {
                self.note(format!("host {at} transfers the leadership to {other}"));
                self.process(at).proposals.transfer_leader(NodeId(self.hosts[other].node));
            }
            10 => self.reject(at, &[other]),
            11 => self.reject(at, &self.members()),
            _ => {
                self.note("heal".into());
                self.network.heal();
                self.members().into_iter().for_each(|at| self.start(at));
            }
        }
    }

    /// Kills a host, and makes its clock the only wrong one. Clocks are corrected only while their
    /// nodes serve, since that otherwise amounts to a second fault.
    fn kill_and_skew(&mut self, at: usize, skew_ms: i64) {
        let members = self.members();
        let all_serve = members.iter().all(|at| self.serving(*at).is_some());
        if all_serve {
            members.iter().for_each(|at| self.hosts[*at].skew_ms = 0);
        }
        self.kill(at);
        if all_serve {
            self.hosts[at].skew_ms = skew_ms;
        }
    }

    fn outage_with_wrong_clock(&mut self) {
        let mut order = self.members();
        order.shuffle(&mut self.random);
        let wrong = self.pick();
        let skew_ms = SKEWS_MS[self.random.random_range(0..SKEWS_MS.len())];
        let gap_ms = [0, 1_000, 4_000, 20_000][self.random.random_range(0..4)];
        self.restart_all(&order, gap_ms, wrong, skew_ms);
    }

    /// Stops all hosts for a while, and starts them `gap_ms` apart, one with a wrong clock.
    pub(super) fn restart_all(&mut self, order: &[usize], gap_ms: u64, wrong: usize, skew_ms: i64) {
        self.kill_and_skew(wrong, skew_ms);
        order.iter().for_each(|at| self.kill(*at));
        self.run_for(OUTAGE_MS);
        for at in order {
            self.start(*at);
            self.run_for(gap_ms);
        }
    }

    /// Compacts the logs, so that a node that is behind needs a snapshot.
    fn snapshot_all(&mut self) {
        self.note("snapshot".into());
        for at in self.members() {
            if let Some(raft) = self.serving(at).map(|it| it.raft.clone()) {
                self.process(at).runtime.spawn(async move { raft.trigger().snapshot().await });
            }
        }
    }

    /// Copies a node's store, and lets the cluster go on, perhaps without one of the others.
    fn age_a_copy(&mut self) -> (usize, Arc<TestStore>) {
        let at = self.pick();
        let (copy, lagging) = (self.copy_store(at), self.pick_other(at));
        self.note(format!("copy the store of host {at}"));
        if self.random.random_bool(0.5) {
            self.isolate(lagging);
        }
        self.wait();
        (at, copy)
    }

    fn restore(&mut self) {
        let (at, copy) = self.age_a_copy();
        self.kill(at);
        self.hosts[at].store = copy;
        self.network.heal();
        self.start(at);
        self.catch_up_or_replace(at);
    }

    fn restore_after_outage(&mut self) {
        let (at, copy) = self.age_a_copy();
        self.members().into_iter().for_each(|at| self.kill(at));
        self.hosts[at].store = copy;
        self.network.heal();
        self.members().into_iter().for_each(|at| self.start(at));
        self.catch_up_or_replace(at);
    }

    pub(super) fn catch_up_or_replace(&mut self, at: usize) {
        if !self.within(REFUSED_AFTER_MS, |world| world.serving(at).is_some()) {
            self.note(format!("host {at} is refused"));
            self.replace(at);
        }
    }

    /// Starts a clone of a running member, which may be unable to reach its original.
    fn twin(&mut self) {
        let original = self.pick();
        let clone = self.clone_host(original);
        self.hosts[clone].is_doomed = true;
        if self.random.random_bool(0.5) {
            self.partition(original, clone);
        }
        self.wait();
        self.start(clone);
        self.wait();
        self.network.heal();
        self.until_shut_out(clone);
    }

    /// Moves a node to another machine, and then starts the old machine by mistake.
    pub(super) fn move_node(&mut self) {
        let old = self.pick();
        self.retire(old);
        let new = self.clone_host(old);
        self.wait();
        self.start(new);
        self.recover();
        // Long enough for the peers to know that the old store is behind.
        self.run_for(12_000);
        self.hosts[old].is_doomed = true;
        self.start(old);
        self.until_shut_out(old);
    }

    /// A duplicate stops without having registered.
    fn until_shut_out(&mut self, at: usize) {
        self.until("the duplicate stops", |world| {
            assert!(world.serving(at).is_none(), "the duplicate has registered");
            world.hosts[at].process.is_none()
        });
        self.retire(at);
    }

    fn shrink_and_grow(&mut self) {
        let n_leavers = self.random.random_range(1..3);
        for _ in 0..n_leavers {
            let at = self.pick();
            self.leave(at);
            self.recover();
        }
        (0..n_leavers).for_each(|_| self.join());
    }

    /// Fences a running node and has it forgotten, as `leveret cluster leave` does.
    pub(super) fn forget_running(&mut self, at: usize) {
        let node = NodeId(self.hosts[at].node);
        let incarnation = self.serving(at).unwrap().incarnation;
        self.decide(at, ClusterCommand::Drain { node });
        self.decide(at, ClusterCommand::Fence { node, incarnation, lease_over: false });
        self.decide(at, ClusterCommand::Forget { node });
        self.until("the node is forgotten", |world| world.is_forgotten(node));
    }

    fn is_forgotten(&self, node: NodeId) -> bool {
        let mut machines = self.members().into_iter().filter_map(|at| self.serving(at));
        machines.any(|it| it.machine.node.state.lock().metadata.is_forgotten(node))
    }

    pub(super) fn leave(&mut self, at: usize) {
        self.forget_running(at);
        let transport = Arc::clone(&self.process(at).transport);
        let task = self.process(at).runtime.spawn(async move { released(&transport).await });
        self.until("the node is released", |_| task.is_finished());
        self.retire(at);
    }

    fn replace_any(&mut self) {
        let at = self.pick();
        self.replace(at);
    }

    /// Forgets a node whose disk is gone, and joins a new one.
    fn replace(&mut self, at: usize) {
        self.retire(at);
        let (node, by) = (NodeId(self.hosts[at].node), self.pick_other(at));
        self.until("the node is fenced", |world| {
            world.serving(by).is_some_and(|it| {
                world.process(by).has_lease()
                    && !it.machine.node.state.lock().metadata.is_live(node)
            })
        });
        self.decide(by, ClusterCommand::Forget { node });
        self.until("the node is forgotten", |world| world.is_forgotten(node));
        self.recover();
        self.join();
    }
}
