//! [`Workbench`]: an operator who scans queues, and deletes, holds and removes chosen messages.
//!
//! The operator keeps the ids that it has seen and uses them much later, on any node. A position
//! must never show another message within its era, and no other message may be lost or disturbed.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use leveret_engine::QueueId;
use leveret_engine::browse::{Cursor, MessageId, Selection};
use leveret_engine::view::{Scan, WorkbenchError};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::coverage::Milestone;
use super::plan::{DEAD, Kind};
use super::{Scene, trace};
use crate::Node;

#[derive(Default)]
pub(super) struct Workbench {
    /// The message number that was seen at each position.
    numbers: HashMap<(QueueId, Cursor), usize>,
    /// The ids that were seen in each queue of the plan, also before it was declared again.
    ids: HashMap<usize, Vec<MessageId>>,
    /// The queue in which the ledger tracks each message: for a dead letter, its source.
    origins: HashMap<MessageId, usize>,
    /// Whether the last scan that showed a message found it delayed.
    is_delayed: HashMap<MessageId, bool>,
    holds: Vec<Hold>,
}

struct Hold {
    machine: usize,
    /// The process that holds the messages.
    node: Weak<Node>,
    queue: usize,
    id: QueueId,
    messages: Vec<(MessageId, usize)>,
}

impl Workbench {
    pub(super) fn end_holds(&mut self, scene: &mut Scene) {
        while !self.holds.is_empty() {
            self.end_hold(scene);
        }
    }

    pub(super) fn act(&mut self, scene: &mut Scene) {
        if scene.world.random.random_ratio(1, 3) && !self.holds.is_empty() {
            return self.end_hold(scene);
        }
        let queue = scene.world.random.random_range(0..scene.plan.bystander_queue());
        let Some(id) = scene.routes.id(queue) else { return };
        // A deposed leader that has not noticed yet is asked too.
        for machine in scene.serving() {
            if let Ok(seen) = self.scan(scene, machine, (queue, id), None) {
                self.ids.entry(queue).or_default().extend(seen.iter().map(|(id, _)| *id));
                self.choose(scene, machine, (queue, id));
                scene.world.pump_one(machine);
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
            let origin = match message.death() {
                Some(death) if queue == DEAD => scene.plan.index_of(death.queue),
                _ => None,
            };
            self.origins.insert(message.id(), origin.unwrap_or(queue));
            self.is_delayed.insert(message.id(), message.delayed_until.is_some());
            seen.push((message.id(), scene.ledger.number(message.record.body().bytes())));
            ControlFlow::Continue(())
        });
        let is_unreadable = matches!(scanned, Err(WorkbenchError::Unavailable(_)));
        assert!(!is_unreadable || scene.world.has_damage, "D1: {scanned:?}");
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
        let ids = Vec::from_iter(self.ids[&queue].sample(random, 3).copied());
        let deletes = random.random();
        let mut messages = self.scan(scene, machine, (queue, id), Some(&ids)).unwrap_or_default();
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
            scene.reach(Milestone::MessageRemoved);
        } else if let Ok(held) = node.browser().hold((id, era), &chosen, now) {
            messages.retain(|(it, _)| !self.is_delayed[it]);
            trace!(scene, "machine {machine} holds {messages:?} in queue {queue}");
            assert_eq!(held.len(), messages.len());
            messages.iter().for_each(|(_, number)| scene.ledger.held((queue, *number)));
            self.holds.push(Hold { machine, node: Arc::downgrade(&node), queue, id, messages });
        }
    }

    /// Removes the messages of the oldest hold as if their copies were confirmed, or releases them.
    fn end_hold(&mut self, scene: &mut Scene) {
        let Hold { machine, node, queue, id, messages } = self.holds.remove(0);
        let is_holder = |it: &&Arc<Node>| Arc::as_ptr(it) == node.as_ptr();
        let Some(node) = scene.world.node(machine).filter(is_holder).cloned() else { return };
        let (held, now) =
            (Vec::from_iter(messages.iter().map(|it| it.0.cursor.seq)), scene.world.time());
        if scene.world.running(machine).is_some() && scene.world.random.random() {
            trace!(scene, "machine {machine} removes {messages:?} from queue {queue}");
            node.browser().remove_held(id, &held, now);
            messages
                .iter()
                .for_each(|(it, number)| scene.ledger.removed((self.origins[it], *number)));
        } else if scene.plan.operator.loses_releases {
            node.browser().remove_held(id, &held, now);
        } else {
            trace!(scene, "machine {machine} releases {messages:?} in queue {queue}");
            node.browser().release_held(id, &held, now);
        }
        scene.world.pump_one(machine);
    }
}
