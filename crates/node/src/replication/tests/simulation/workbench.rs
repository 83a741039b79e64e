//! The simulator with an operator who scans queues, and deletes, holds and removes chosen messages.
//!
//! The operator keeps the ids that it has seen and uses them much later, on any node. A position
//! must never show another message within its era, and no other message may be lost or disturbed.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use leveret_engine::QueueId;
use leveret_engine::browse::{Cursor, MessageId, Selection};
use leveret_engine::view::{Scan, WorkbenchError};
use rand::Rng;
use rand::seq::IndexedRandom;

use super::plan::{Kind, Plan};
use super::{Run, Scene, env_number, trace};
use crate::Node;

/// The number of client actions and faults per run.
const STEPS: usize = 120;

#[derive(Default)]
struct Operator {
    /// The message number that was seen at each position.
    numbers: HashMap<(QueueId, Cursor), usize>,
    /// The ids that were seen in each queue of the plan, also before it was declared again.
    ids: HashMap<usize, Vec<MessageId>>,
    /// The queue in which the ledger tracks each message: for a dead letter, its source.
    origins: HashMap<MessageId, usize>,
    /// Whether the last scan that showed a message found it delayed.
    is_delayed: HashMap<MessageId, bool>,
    holds: Vec<Hold>,
    n_removed: u64,
}

struct Hold {
    machine: usize,
    /// The process that holds the messages.
    node: Weak<Node>,
    queue: usize,
    id: QueueId,
    messages: Vec<(MessageId, usize)>,
}

#[test]
fn invariants_hold_with_the_workbench() {
    let (first, n) = (env_number("LEVERET_SEED", 0), env_number("LEVERET_SEEDS", 120));
    let (mut failed, mut n_removed) = (Vec::new(), 0);
    for seed in first..first + n {
        let (mut run, mut operator) =
            (Run::new(Scene::new(Plan::of(seed), seed, n == 1)), Operator::default());
        if catch_unwind(AssertUnwindSafe(|| operator.play(&mut run))).is_err() {
            eprintln!("{}\nseed {seed} failed", run.scene.world.history.join("\n"));
            failed.push(seed);
        }
        n_removed += operator.n_removed;
    }
    assert_eq!(failed, [0; 0], "run a single seed to see its trace");
    assert!(n < 100 || n_removed > 2 * n, "the runs remove only {n_removed} messages");
}

impl Operator {
    fn play(&mut self, run: &mut Run) {
        run.set_up();
        let until = run.scene.world.now + run.scene.plan.fault_phase_ms();
        for _ in 0..STEPS {
            if run.scene.world.now < until {
                run.step();
                self.act(run);
            }
        }
        while !self.holds.is_empty() {
            self.end_hold(run);
        }
        run.recover();
    }

    fn act(&mut self, run: &mut Run) {
        let scene = &mut run.scene;
        if scene.world.random.random_ratio(1, 3) && !self.holds.is_empty() {
            return self.end_hold(run);
        }
        let queue = scene.world.random.random_range(0..scene.plan.queues.len());
        let Some(id) = scene.routes.id(queue) else { return };
        // A deposed leader that has not noticed yet is asked too.
        for machine in scene.serving() {
            if let Ok(seen) = self.scan(&run.scene, machine, (queue, id), None) {
                self.ids.entry(queue).or_default().extend(seen.iter().map(|(id, _)| *id));
                self.choose(&mut run.scene, machine, (queue, id));
                run.scene.world.pump_one(machine);
                run.serve(machine);
            }
        }
    }

    /// Returns the id and number of each ready or delayed message, or of the selected ones.
    fn scan(
        &mut self,
        scene: &Scene,
        machine: usize,
        (queue, id): (usize, QueueId),
        only: Option<&[MessageId]>,
    ) -> Result<Vec<(MessageId, usize)>, WorkbenchError> {
        let node = scene.world.running(machine).ok_or(WorkbenchError::NotLeader)?;
        let only = only.map(|ids| Arc::new(Selection::of_ids(ids)));
        let (scan, mut seen) = (Scan { queue: id, only, ..Scan::default() }, Vec::new());
        let scanned = node.browser().scan(&scan, scene.world.store(machine), &mut |message| {
            let index = |name| scene.plan.queues.iter().position(|it| it.name == name);
            let origin = message.death().and_then(|death| index(death.queue));
            self.origins.insert(message.id(), origin.unwrap_or(queue));
            self.is_delayed.insert(message.id(), message.delayed_until.is_some());
            seen.push((message.id(), scene.ledger.number(message.record.body().bytes())));
            ControlFlow::Continue(())
        });
        assert!(!matches!(scanned, Err(WorkbenchError::Unavailable(_))), "D1: {scanned:?}");
        assert_eq!(scanned?.outline.counts, node.browser().outline(id)?.counts);
        // The promotion of a stale replica rewinds the offsets of a stream.
        if scene.plan.queues[queue].kind != Kind::Stream {
            for (message, number) in &seen {
                let known = *self.numbers.entry((id, message.cursor)).or_insert(*number);
                assert_eq!(known, *number, "D2: position {message} shows another message");
            }
        }
        Ok(seen)
    }

    /// Deletes or holds a few of the messages that were ever seen in a queue.
    fn choose(&mut self, scene: &mut Scene, machine: usize, (queue, id): (usize, QueueId)) {
        let random = &mut scene.world.random;
        let ids = Vec::from_iter(self.ids[&queue].choose_multiple(random, 3).copied());
        let deletes = random.random();
        let mut messages = self.scan(scene, machine, (queue, id), Some(&ids)).unwrap();
        let Some(era) = messages.first().map(|(message, _)| message.cursor.era) else { return };
        let chosen = Vec::from_iter(messages.iter().map(|(it, _)| it.cursor.seq));
        let (node, now) = (Arc::clone(scene.world.running(machine).unwrap()), scene.world.time());
        if deletes && let Ok(n) = node.browser().delete((id, era), &chosen, now) {
            trace!(scene, "machine {machine} deletes {messages:?} from queue {queue}");
            assert_eq!(n, chosen.len() as u64);
            assert_eq!(self.scan(scene, machine, (queue, id), Some(&ids)), Ok(Vec::new()));
            messages
                .iter()
                .for_each(|(it, number)| scene.ledger.removed((self.origins[it], *number)));
            self.n_removed += n;
        } else if let Ok(held) = node.browser().hold((id, era), &chosen, now) {
            messages.retain(|(it, _)| !self.is_delayed[it]);
            trace!(scene, "machine {machine} holds {messages:?} in queue {queue}");
            assert_eq!(held.len(), messages.len());
            messages.iter().for_each(|(_, number)| scene.ledger.held((queue, *number)));
            self.holds.push(Hold { machine, node: Arc::downgrade(&node), queue, id, messages });
        }
    }

    /// Removes the messages of the oldest hold as if their copies were confirmed, or releases them.
    fn end_hold(&mut self, run: &mut Run) {
        let Hold { machine, node, queue, id, messages } = self.holds.remove(0);
        let scene = &mut run.scene;
        let is_holder = |it: &&Arc<Node>| Arc::as_ptr(it) == node.as_ptr();
        let Some(node) = scene.world.node(machine).filter(is_holder).cloned() else { return };
        let (held, now) =
            (Vec::from_iter(messages.iter().map(|it| it.0.cursor.seq)), scene.world.time());
        if scene.world.running(machine).is_some() && scene.world.random.random() {
            trace!(scene, "machine {machine} removes {messages:?} from queue {queue}");
            self.n_removed += node.browser().remove_held(id, &held, now);
            messages
                .iter()
                .for_each(|(it, number)| scene.ledger.removed((self.origins[it], *number)));
        } else {
            trace!(scene, "machine {machine} releases {messages:?} in queue {queue}");
            node.browser().release_held(id, &held, now);
        }
        scene.world.pump_one(machine);
        run.serve(machine);
    }
}
