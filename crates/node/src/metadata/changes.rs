//! Brings queues, exchanges and connections in line with a changed topology.
//!
//! Each change has two steps: one under the topology's write lock, before any client can see the
//! change, and a [`FollowUp`] after the lock is released.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_engine::command::Change;
use leveret_engine::drops::DropCause;
use leveret_engine::event::Event;
use leveret_engine::{Effects, Queue, QueueMeta, Timestamp, Topology};
use leveret_frontend::Event as ClientEvent;

use crate::node::Node;
use crate::routing::Replay;
use crate::state::{ConnectionDetails, DeliveredByKind, QueueCell, Timer, Turn, add_delivered};

/// What is left to do of a command's changes once the topology is unlocked.
pub(super) enum FollowUp {
    /// A queue is gone, deleted by somebody or by the broker.
    Close(Arc<QueueCell>, Arc<QueueMeta>, Option<Arc<str>>),
    Reconfigure(Arc<QueueMeta>),
    Disconnect {
        who: Clients,
        text: String,
    },
    Replay(Replay),
    Publish(Event),
}

pub(super) enum Clients {
    Vhost(Arc<str>),
    User(Arc<str>),
}

impl Node {
    /// Like [`Node::change`], for changes that another node reports on the event exchange.
    pub(super) fn change_quietly(
        &self,
        now: Timestamp,
        change: impl FnOnce(&mut Topology) -> Vec<Change>,
    ) {
        let follow_ups: Vec<_> = {
            let mut topology = self.topology.write();
            let changes = change(&mut topology);
            self.watched.update(&topology);
            changes.into_iter().filter_map(|change| self.apply_change(change, None, now)).collect()
        };
        for rest in follow_ups {
            self.follow_up(rest, now);
        }
    }

    /// Makes the queues that the topology begins with, and watches their deadlines.
    pub(crate) fn open_queues(&self, now: Timestamp) {
        let topology = self.topology.read();
        self.watched.update(&topology);
        for exchange in topology.vhosts().flat_map(|vhost| vhost.exchanges()) {
            self.exchanges.add(exchange);
        }
        for queue in topology.vhosts().flat_map(|vhost| vhost.queues()) {
            let cell = self.queues.add(queue, now);
            let deadline = cell.queue.lock().next_deadline();
            self.timers.arm(Timer::Queue(cell.id), &cell.armed, deadline);
        }
    }

    /// Does what must be done before anyone sees the change: the topology is locked.
    pub(super) fn apply_change(
        &self,
        change: Change,
        by: Option<&Arc<str>>,
        now: Timestamp,
    ) -> Option<FollowUp> {
        match change {
            Change::QueueAdded(queue) => {
                self.queues.add(&queue, now);
                None
            }
            Change::QueueRemoved(queue) => {
                let cell = self.queues.remove(queue.id)?;
                self.journal.forget(&cell);
                Some(FollowUp::Close(cell, queue, by.cloned()))
            }
            Change::QueueChanged(queue) => Some(FollowUp::Reconfigure(queue)),
            Change::ExchangeAdded(exchange) => {
                self.exchange_added(&exchange);
                None
            }
            Change::ExchangeRemoved(exchange) => {
                self.exchanges.remove(&exchange, now);
                self.published.forget(&exchange.vhost, &exchange.name);
                None
            }
            Change::VhostRemoved(name) => {
                self.published.forget_vhost(&name);
                let text = format!("vhost '{name}' is deleted");
                Some(FollowUp::Disconnect { who: Clients::Vhost(name), text })
            }
            Change::UserRemoved(name) => {
                let text = format!("user '{name}' is deleted");
                Some(FollowUp::Disconnect { who: Clients::User(name), text })
            }
            _ => None,
        }
    }

    pub(super) fn follow_up(&self, rest: FollowUp, now: Timestamp) {
        let mut turn = Turn::new(now);
        match rest {
            FollowUp::Close(cell, meta, by) => {
                self.timers.retire(Timer::Queue(cell.id), &cell.armed);
                if self.has_lost_home(&meta) {
                    self.record_lost_queue(&Self::delete_command(&meta), now);
                }
                self.record_unsent_publishes(&meta, &mut turn);
                self.queue_deleted(cell.id, &mut turn);
                let (mut delivered, mut consumers) = (DeliveredByKind::default(), Vec::new());
                self.with_queue(&cell, &mut turn, |queue, fx| {
                    if self.watched.is_listened() {
                        consumers.extend(queue.consumers().map(|view| view.spec.clone()));
                    }
                    report_deletion(&cell, queue, fx);
                    queue.close(now, fx);
                    add_delivered(&mut delivered, queue);
                });
                self.retry_gets(&cell, &mut turn);
                self.queues.closed(&cell, &delivered);
                for spec in &consumers {
                    self.consumer_lost_queue((&meta, spec), by.as_deref(), &mut turn);
                }
            }
            FollowUp::Reconfigure(meta) => {
                if let Some(cell) = self.queues.get(meta.id) {
                    let settings = meta.settings.clone();
                    self.with_queue(&cell, &mut turn, |queue, fx| {
                        queue.set_settings(settings, now, fx);
                    });
                }
            }
            FollowUp::Publish(event) => self.publish_event(event, &mut turn),
            FollowUp::Replay(replay) => self.replay(&replay, &mut turn),
            FollowUp::Disconnect { who, text } => {
                self.close_where(&text, |shape| match &who {
                    Clients::Vhost(name) => shape.connection.vhost == *name,
                    Clients::User(name) => shape.connection.user == *name,
                });
            }
        }
        self.finish(&mut turn);
    }

    /// Closes the connections that `chosen` names: 320 with `text`.
    pub(crate) fn close_where(&self, text: &str, chosen: impl Fn(&ConnectionDetails) -> bool) {
        for handle in self.connections.all() {
            if handle.details().is_some_and(|shape| chosen(&shape)) {
                handle.mailbox.post(ClientEvent::forced_close(text));
            }
        }
    }
}

/// Sends on the dead letters of a queue that is being deleted and reports its other messages, if
/// this replica leads it.
pub(crate) fn report_deletion(cell: &QueueCell, queue: &Queue, fx: &mut Effects) {
    if queue.is_leader() {
        let is_unused = cell.deleting.load(Ordering::Relaxed);
        let cause = if is_unused { DropCause::QueueUnused } else { DropCause::QueueDeleted };
        let n_saved = queue.flush_dead_letters(fx);
        queue.report_drop(cause, queue.n_messages() - n_saved, fx);
    }
}
