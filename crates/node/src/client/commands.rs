//! What clients are answered when they have declared, deleted or otherwise changed something: at once, or later by whoever
//! knows.

use std::sync::Arc;

use leveret_cluster::ProposalResult;
use leveret_engine::command::Outcome;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, ChannelKey, Command, QueueDeclare, QueueKind, QueueMeta, Timestamp,
};
use leveret_frontend::{Answer, Counts, Declared, Event};

use crate::node::Node;
use crate::proposals::check_delete;
use crate::proxy::{PendingRequest, RequestKind};
use crate::state::{ConnectionHandle, QueueCell, Retry, Turn, declare_counts};

impl Node {
    /// Proposes `command` for a client; `reply` makes the answer of what it came to, now or later, unless somebody else
    /// answers.
    pub(crate) fn propose_for_client(
        &self,
        handle: &Arc<ConnectionHandle>,
        channel: ChannelKey,
        command: Command,
        now: Timestamp,
        reply: impl Fn(&Self, ProposalResult, Timestamp) -> Option<Answer>
        + Clone
        + Send
        + Sync
        + 'static,
    ) -> Option<Answer> {
        let command = match handle.details() {
            Some(client) => command.by(&client.connection.user),
            None => command,
        };
        if let Some(queue) = self.remote_transient_queue(&command) {
            let (command, reply) = (Box::new(command), Arc::new(reply));
            let kind = RequestKind::Apply { channel, command, reply };
            self.request(PendingRequest { queue, handle: Arc::clone(handle), kind }, now);
            return None;
        }
        let reply_later = reply.clone();
        // It is applied later if it has to wait for a deletion.
        let is_transient = matches!(command.inner(), Command::DeclareExchange(it) if !it.durable);
        let (told, client) = (self.remote.last_sent(), handle);
        let (node, handle) = (self.weak(), Arc::clone(handle));
        let later = Box::new(move |proposed: ProposalResult| {
            if let Some(node) = node.upgrade()
                && let Some(answer) = reply_later(&node, proposed, now)
                && let Some(answer) = match is_transient {
                    true => node.answer_once_acked(told, (&handle, channel), answer),
                    false => Some(answer),
                }
            {
                handle.mailbox.post(Event::Answer { channel, answer });
            }
        });
        let proposed = self.propose(command, now, later)?;
        let answer = reply(self, proposed, now)?;
        self.answer_once_acked(told, (client, channel), answer)
    }

    /// Deletes a queue for a client, unless there is more in it than the client allows.
    pub(crate) fn delete_with_counts(
        &self,
        handle: &Arc<ConnectionHandle>,
        channel: ChannelKey,
        meta: &QueueMeta,
        (if_unused, if_empty): (bool, bool),
        counts: Counts,
        now: Timestamp,
    ) -> Option<Answer> {
        if let Err(error) = check_delete(counts, DeleteConditions { if_unused, if_empty }) {
            return Some(Answer::Deleted(Err(error(meta.resource()))));
        }
        // rabbitmq: who deletes a stream is not told how much was in it
        let n = if meta.kind == QueueKind::Stream { 0 } else { counts.ready };
        let (command, id) = (Self::delete_command(meta), meta.id);
        let is_doomed = (if_unused || if_empty) && self.leads(id);
        self.propose_for_client(handle, channel, command, now, move |node, proposed, now| {
            if is_doomed && proposed.is_err() {
                node.abort_deletion(id, now);
            }
            Some(Answer::Deleted(proposed.map(|_| n)))
        })
    }

    /// What a `queue.declare` is answered with; `None` if other nodes have to be heard first.
    pub(crate) fn answer_declare(
        &self,
        (handle, channel): (&Arc<ConnectionHandle>, ChannelKey),
        declare: &Arc<QueueDeclare>,
        outcome: Outcome,
        now: Timestamp,
    ) -> Option<Answer> {
        let Outcome::QueueDeclared { queue, created } = outcome else {
            let error = BrokerError::Internal("a declare was applied as something else".into());
            return Some(Answer::Declared(Err(error)));
        };
        self.queues.churn().declared();
        let empty = |queue| Declared { queue, ready: 0, consumers: 0 };
        if self.leads(queue.id) {
            let cell = self.queues.get(queue.id);
            let declared = match &cell {
                Some(cell) => self.touch_declared(queue, cell, now),
                None => empty(queue),
            };
            // Checked after the declare has restarted `x-expires`. A new queue may expire each time before it gets here.
            if !created && cell.is_none_or(|cell| cell.is_deleting()) {
                handle.mailbox.retry(Retry::Declare { channel, declare: Arc::clone(declare) });
                return None;
            }
            return self.answer_once_named((handle, channel), declare, declared);
        }
        if created {
            return Some(Answer::Declared(Ok(empty(queue))));
        }
        if let Some(error) = self.no_leader_error(queue.id) {
            return Some(Answer::Declared(Err(error)));
        }
        let (id, handle) = (queue.id, Arc::clone(handle));
        let kind = RequestKind::Declare { channel, queue, declare: Arc::clone(declare) };
        self.request(PendingRequest { queue: id, handle, kind }, now);
        None
    }

    fn touch_declared(
        &self,
        queue: Arc<QueueMeta>,
        cell: &Arc<QueueCell>,
        now: Timestamp,
    ) -> Declared {
        let mut turn = Turn::new(now);
        let counts = self.with_queue(cell, &mut turn, |live, _| {
            live.touch(now);
            declare_counts(live)
        });
        Declared { queue, ready: counts.ready, consumers: counts.consumers }
    }
}
