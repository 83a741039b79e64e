//! The phases after the faults: a majority must make progress, then all nodes must converge, and
//! the queues must drain with nothing lost.

use leveret_cluster::metadata::{ClusterCommand, NodeRole, QueueAssignment, SyncMode};
use leveret_engine::QueueId;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::faults::Fault;
use super::ledger::{Settled, Target};
use super::plan::{Feature, Kind, Succession};
use super::requests::Request;
use super::user::User;
use super::wire::{Protocol, Style};
use super::{Run, devices, forwarding, numbers, preview, progress, rest, trace};
use crate::testing::streams::ask_stream;

/// The time allowed for work to resume after healing, in milliseconds. It covers a fault that ends
/// by itself, unfencing a node and the expiry of a lease.
pub(super) const RECOVERY_MS: u64 = 25_000;

impl Run {
    pub(super) fn recover(&mut self) {
        let is_disturbed = !self.scene.ledger.is_calm_since(self.scene.world.now);
        if is_disturbed && self.scene.members().len() > 2 && self.toss() {
            self.check_majority_makes_progress();
        }
        self.heal_all();
        self.wait_for_responses();
        forwarding::declare_topics(self);
        if self.scene.plan.clients.has_devices {
            devices::check(self);
        }
        if self.scene.plan.faults.mix.has(Fault::Alarm) {
            progress::check_alarm(self);
        }
        if self.scene.plan.operator.checks_preview {
            preview::check(self);
        }
        if self.toss() {
            self.sync_replicas(true);
        }
        if self.scene.world.random.random_ratio(1, 8) {
            self.cut_power_and_heal();
        }
        self.drain();
        // The reader of a stream may still lack its last dead letters.
        self.wait_until(RECOVERY_MS, |run| {
            run.scene.ledger.check_nothing_is_lost(&run.scene.world.set_aside)
        });
        self.check_groups_catch_up();
        self.sync_replicas(false);
        self.check_deduplication_survives_a_move();
        self.wait_until(RECOVERY_MS, |run| rest::check_no_reads(&run.scene));
        (0..self.users.len()).for_each(|seat| self.disconnect(seat));
        self.serve_all();
        self.check_sequences();
        self.wait_until(RECOVERY_MS, |run| rest::check(&run.scene, &run.fleet.workers()));
        if self.scene.world.random.random_ratio(1, 4) {
            self.check_acks_are_durable();
        }
    }

    fn toss(&mut self) -> bool {
        self.scene.world.random.random()
    }

    /// Advances time until `check` passes, and panics with its error after `ms` milliseconds.
    pub(super) fn wait_until(
        &mut self,
        ms: u64,
        mut check: impl FnMut(&mut Self) -> Result<(), String>,
    ) {
        let (start, until) = (self.scene.world.now, self.scene.world.now + ms);
        while let Err(violation) = check(self) {
            let now = self.scene.world.now;
            assert!(now < until, "{violation}");
            // Polls in step with the heartbeats would always find a disk survey under way.
            self.pass(((now - start) / 4).clamp(25, 490));
        }
    }

    /// Connects an additional client to a node that is in service, and returns its seat.
    fn add_user(&mut self) -> Option<usize> {
        let scene = &mut self.scene;
        let mut serving = scene.serving();
        serving.retain(|at| scene.world.node(*at).unwrap().state().is_current(scene.world.time()));
        let machine = *serving.choose(&mut scene.world.random)?;
        Some(self.add_user_at(machine))
    }

    /// Checks liveness (L1) with a minority of the machines down and the others healed.
    fn check_majority_makes_progress(&mut self) {
        let mut up = self.scene.members();
        up.shuffle(&mut self.scene.world.random);
        let n_down = self.scene.world.random.random_range(1..=(up.len() - 1) / 2);
        let down = up.split_off(up.len() - n_down);
        trace!(self.scene, "only {up:?} are healed");
        down.iter().for_each(|at| self.crash(*at));
        self.heal(&up);
        self.serve_all();
        let mut seats = vec![None; self.scene.plan.shared_queues().end];
        self.wait_until(RECOVERY_MS, |run| {
            let mut result = Ok(());
            for queue in run.scene.plan.shared_queues() {
                if run.must_be_available(queue, &up) && !run.probe(queue, &mut seats[queue]) {
                    let name = &run.scene.plan.queues[queue].name;
                    result = Err(format!("L1: {name} confirms nothing with a majority"));
                }
            }
            result
        });
    }

    fn must_be_available(&self, queue: usize, up: &[usize]) -> bool {
        let world = &self.scene.world;
        let Some(id) = self.scene.routes.id(queue) else { return false };
        // A follower's snapshot may wait for a chunk that only a stopped machine has.
        if world.leader(id).is_some_and(|at| world.needs_damaged_chunk(at, id)) {
            return false;
        }
        let is_up = |node| up.iter().any(|at| world.id(*at) == node);
        world.metadata().queue(id).is_some_and(|record| {
            let members = || record.replicas.iter().filter(|replica| replica.member);
            let has_majority =
                2 * members().filter(|it| is_up(it.node)).count() > members().count();
            match record.placement.quorum {
                // A member that has lost its disk or is new cannot vouch for committed entries.
                true if !self.has_lost_members && !self.watch.has_released(id) => has_majority,
                true => has_majority && record.complete().any(is_up),
                false => record.in_sync().any(is_up),
            }
        })
    }

    /// Publishes one message from the client in `seat`, and returns whether it is answered.
    fn probe(&mut self, queue: usize, seat: &mut Option<usize>) -> bool {
        if let Some(user) = seat.and_then(|seat| self.users[seat].as_ref()) {
            return user.waits_for().is_none();
        }
        *seat = self.add_user();
        if let Some(user) = seat.and_then(|seat| self.users[seat].as_mut()) {
            user.publish(Target::Queue(queue), 1, &mut self.scene);
            self.serve_all();
        }
        false
    }

    /// Checks that all nodes are in service, and answer every publish and request (L1, O4).
    pub(super) fn wait_for_responses(&mut self) {
        // A node that was paused repeatedly stays out for up to a minute.
        let probation_ms = if self.scene.plan.faults.are_long { 64_000 } else { 0 };
        self.wait_until(RECOVERY_MS + probation_ms, |run| {
            run.users.iter_mut().flatten().for_each(|it| it.end_transaction(true, &mut run.scene));
            run.serve_all();
            let world = &run.scene.world;
            for at in run.scene.members() {
                let is_current =
                    world.running(at).is_some_and(|it| it.state().is_current(world.time()));
                if !is_current || !world.metadata().is_live(world.id(at)) {
                    return Err(format!("L1: machine {at} does not return to service"));
                }
            }
            if !run.abandoned.is_empty() {
                return Err("L1: a closed socket is not read to its end".to_owned());
            }
            match run.users.iter().flatten().find_map(User::waits_for) {
                Some(what) => Err(format!("L1: a client still waits for {what}")),
                None => Ok(()),
            }
        });
        self.scene.calm_down();
    }

    fn cut_power_and_heal(&mut self) {
        self.power_cut();
        self.heal_all();
        self.wait_for_responses();
    }

    /// Checks that all replicas get in sync (L1) and have the same messages (D1). Without `copies`,
    /// followers with manual sync must join by themselves, so their queues must be empty.
    pub(super) fn sync_replicas(&mut self, copies: bool) {
        let is_synced = |record: &QueueAssignment| record.replicas.iter().all(|it| it.is_in_sync());
        let mut asked_at = 0;
        let started_at = self.scene.world.now;
        self.wait_until(RECOVERY_MS, |run| {
            // Until the queues are drained, a backlog can trickle through a full queue with a TTL.
            let is_late = run.scene.world.now > started_at + RECOVERY_MS / 2;
            let may_lag = copies && is_late && rest::has_waiting_letters(&run.scene);
            let world = &mut run.scene.world;
            let lagging = world.metadata().queues().filter(|(_, record)| !is_synced(record));
            let lagging = Vec::from_iter(lagging.map(|(id, _)| id));
            if copies && world.now >= asked_at + 2_000 {
                asked_at = world.now;
                for &queue in &lagging {
                    world.command(ClusterCommand::SetSync { queue, mode: SyncMode::Copy });
                }
            }
            match lagging.first() {
                Some(queue) => Err(format!("L1: a follower of queue {queue} does not catch up")),
                None => {
                    run.check_replicas_are_restored()?;
                    rest::check_replicas_are_equal(&run.scene, may_lag)
                }
            }
        });
    }

    /// Checks that every queue has regained the replicas of the nodes that were replaced (L1).
    fn check_replicas_are_restored(&self) -> Result<(), String> {
        let metadata = self.scene.world.metadata();
        // A queue that grew while a node and its successor overlapped has no node for one replica.
        let n_nodes = metadata.nodes().filter(|(_, node)| node.role == NodeRole::Data).count();
        let is_short = |queue: &QueueId| {
            let found = metadata.redundancy(*queue);
            found.is_some_and(|it| it.n_in_sync < it.target.min(n_nodes) || it.is_restoring)
        };
        match metadata.queues().map(|(queue, _)| queue).find(is_short) {
            Some(queue) => Err(format!("L1: queue {queue} does not regain its replicas")),
            None => Ok(()),
        }
    }

    /// Checks that all queues can be drained (L2). A stream is read again from its start.
    fn drain(&mut self) {
        trace!(self.scene, "the queues are drained");
        for user in self.users.iter_mut().flatten() {
            user.is_draining = true;
            user.leave_to_timeouts(&self.scene);
            user.settle(usize::MAX, Settled::Ack, &mut self.scene);
        }
        let plan = &self.scene.plan;
        let streams =
            Vec::from_iter(plan.shared_queues().filter(|it| plan.queues[*it].kind == Kind::Stream));
        let mut seats = vec![None; plan.queues.len()];
        streams.iter().for_each(|stream| self.scene.ledger.forget_acks(*stream));
        self.wait_until(2 * RECOVERY_MS, |run| {
            run.consume_all(&mut seats)?;
            if let Some(stream) = streams.iter().find(|it| !run.scene.ledger.is_all_acked(**it)) {
                return Err(format!("D1: stream {stream} lacks a confirmed message"));
            }
            if let Some(stream) = streams.iter().find(|it| run.has_unread_messages(**it)) {
                return Err(format!("L1: stream {stream} is not read to its end"));
            }
            rest::check_queues_are_empty(&run.scene)
        });
    }

    /// Returns whether a stream has messages beyond the last delivered one. They may be
    /// unconfirmed, and still count for the sequence of their reference (S1).
    fn has_unread_messages(&self, stream: usize) -> bool {
        let scene = &self.scene;
        let id = scene.routes.id(stream).filter(|_| scene.streams.is_checked(stream));
        let cell = id.and_then(|id| scene.world.node(scene.leader(id)?)?.state().queues().get(id));
        cell.is_some_and(|it| !scene.streams.is_read(stream, it.queue.lock().n_messages()))
    }

    /// Consumes from each queue with the client in its seat, and completes the deferred messages.
    /// Fails if a queue had to be declared first, and so has no consumer yet.
    fn consume_all(&mut self, seats: &mut [Option<usize>]) -> Result<(), String> {
        let mut result = Ok(());
        for (queue, seat) in seats.iter_mut().enumerate() {
            let consuming = self.keep_consuming(queue, seat);
            result = result.and(consuming);
        }
        self.serve_all();
        numbers::drain(self);
        result
    }

    /// Makes sure that a queue has a consumer, if it exists: its owner or the client in `seat`. A
    /// queue for which dead letters may wait is declared again.
    fn keep_consuming(&mut self, queue: usize, seat: &mut Option<usize>) -> Result<(), String> {
        let plan = &self.scene.plan.queues[queue];
        let node = self.scene.serving().first().and_then(|at| self.scene.world.node(*at));
        let exists = node.is_some_and(|node| node.find_queue("/", &plan.name).is_ok());
        if !exists && self.scene.plan.previous(queue).is_none() {
            return Ok(());
        }
        if plan.kind == Kind::Exclusive {
            let is_owner =
                |user: &Option<User>| user.as_ref().is_some_and(|it| it.own_queue == Some(queue));
            *seat = self.users.iter().position(is_owner);
        } else if seat.is_none_or(|seat| self.users[seat].is_none()) {
            *seat = self.add_user();
        }
        let Some(user) = seat.and_then(|seat| self.users[seat].as_mut()) else { return Ok(()) };
        if !exists {
            user.request(vec![Request::DeclareQueue(queue)], &mut self.scene);
            return Err(format!("L1: queue {queue} cannot be declared again"));
        }
        if !user.consumes(queue) {
            user.consume(queue, false, &mut self.scene);
        }
        Ok(())
    }

    /// Checks that a new member lets each group of a stream process all its messages (S4).
    fn check_groups_catch_up(&mut self) {
        let plan = &self.scene.plan;
        let is_checked = |queue: &usize| {
            plan.queues[*queue].kind == Kind::Stream && self.scene.streams.is_checked(*queue)
        };
        if !plan.clients.has_stream_groups {
            return;
        }
        for stream in Vec::from_iter(plan.shared_queues().filter(is_checked)) {
            for protocol in [Protocol::Amqp091, Protocol::Stream] {
                let style =
                    Style { protocol, prefetch: 50, frame_bytes_max: 1 << 20, ..Style::default() };
                let seat = self.add_user_with(self.scene.serving()[0], style);
                let (user, scene) = self.user(seat);
                user.is_draining = true;
                user.join_group(stream, scene);
                self.serve_all();
                let group = protocol.stream_group().unwrap();
                // A group waits for up to 70 s for a member on a node that was unreachable.
                self.wait_until(RECOVERY_MS + 70_000, |run| {
                    match run.scene.streams.unprocessed(stream, group, &run.scene.ledger) {
                        Some(number) => Err(format!("S4: {group} does not get message {number}")),
                        None => Ok(()),
                    }
                });
            }
        }
    }

    /// Checks that a stream knows the id of each reference's last message (S1). Publishers that
    /// resend use the message's number as its id.
    fn check_sequences(&mut self) {
        let scene = &mut self.scene;
        if scene.plan.clients.succession != Some(Succession::Resends) {
            return;
        }
        for stream in scene.plan.shared_queues().filter(|it| scene.streams.is_checked(*it)) {
            if scene.plan.queues[stream].kind != Kind::Stream {
                continue;
            }
            let Some(id) = scene.routes.id(stream) else { continue };
            for (reference, last) in scene.streams.last_stored(stream, &scene.ledger) {
                let machine = *scene.serving().choose(&mut scene.world.random).unwrap();
                let query = StreamCall::QuerySequence { reference: reference.as_str().into() };
                let answer = ask_stream(&mut scene.world, machine, id, query);
                assert!(
                    answer == Ok(StreamAnswer::Sequence(last.map(|number| number as u64))),
                    "S1: the last message of {reference} is {last:?}, and the stream says {answer:?}"
                );
            }
        }
    }

    /// Moves the leaders of deduplicating queues, and checks that the new ones drop old messages.
    fn check_deduplication_survives_a_move(&mut self) {
        let plan = &self.scene.plan;
        let queues = plan.shared_queues().filter(|it| plan.queues[*it].has(Feature::Deduplicates));
        let ids: Vec<QueueId> = queues.filter_map(|queue| self.scene.routes.id(queue)).collect();
        let Some(seat) = (!ids.is_empty()).then(|| self.add_user()).flatten() else { return };
        for id in ids {
            let world = &mut self.scene.world;
            let mut followers = world.in_sync(id);
            followers.retain(|at| Some(*at) != world.leader(id));
            followers.choose(&mut world.random).inspect(|to| world.move_leader(id, **to));
        }
        self.pass(100);
        // A missing exchange closes the channel, which would lose the confirms of the queues.
        self.repeat_and_wait(seat, |target| matches!(target, Target::Queue(_)));
        self.repeat_and_wait(seat, |target| matches!(target, Target::Exchange(_)));
        let mut seats = vec![None; self.scene.plan.queues.len()];
        self.wait_until(RECOVERY_MS, |run| {
            run.consume_all(&mut seats)?;
            rest::check_queues_are_empty(&run.scene)
        });
    }

    /// Publishes the repeatable messages of the chosen targets again, and waits for the answers.
    fn repeat_and_wait(&mut self, seat: usize, is_chosen: impl Fn(Target) -> bool) {
        let mut numbers = self.scene.ledger.repeatable();
        numbers.retain(|number| is_chosen(self.scene.ledger.target(*number)));
        if let Some(user) = &mut self.users[seat] {
            numbers.into_iter().for_each(|number| user.repeat(number, &mut self.scene));
        }
        self.wait_for_responses();
    }

    /// Checks that acked messages stay removed after a power cut, on every replica (D3).
    fn check_acks_are_durable(&mut self) {
        self.pass(100);
        self.cut_power_and_heal();
        self.sync_replicas(false);
        self.wait_until(RECOVERY_MS, |run| {
            let is_empty = rest::check_queues_are_empty(&run.scene);
            is_empty.map_err(|found| format!("D3: an acked message has returned ({found})"))
        });
    }
}
