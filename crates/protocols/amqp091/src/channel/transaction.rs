//! Transactions: publishes are buffered here until tx.commit, and settlements in the subscriber.
//!
//! A message is routed when it is published, and returned, if unroutable, at the commit. A message
//! for a deduplication or recent-history exchange is routed again at the commit, because a
//! rolled-back transaction must not change the exchange's state.

use leveret_codec::ReplyCode;
use leveret_codec::amqp::{AMQPClass, tx};
use leveret_frontend::contract::Broker;
use leveret_frontend::objects::{ObjectCharge, ObjectRefusal};
use leveret_frontend::{
    ConfirmTracker, ErrorReply, Screening, Staged, message_ttl, publish_copies, route_deferred_at,
};
use leveret_model::exchange::rules::RuleCopy;
use leveret_model::{Block, Body, Confirm, ConfirmOutcome, NewRecord, QueueId, Record, Timestamp};
use smallvec::SmallVec;

use crate::channel::Channel;
use crate::channel::deliver::put_unroutable;
use crate::connection::shared::Context;
use crate::error::{ChannelError, Fault};
use crate::limits::TRANSACTION_BYTES_MAX;

/// The step in which a transaction's charge grows, so that most messages need no lock.
const CHARGE_STEP_BYTES: usize = 4096;

/// The uncommitted publishes of a transactional channel.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The staged messages. Only the last block may have room.
    blocks: Vec<Block>,
    /// The routing result of each record in `blocks`, in order.
    published: Vec<StagedMessage>,
    bytes: usize,
    /// Whether the size limit was exceeded, which makes the commit fail.
    too_large: bool,
    /// The estimated memory of `published`.
    routing_bytes: usize,
    charge: ObjectCharge,
    /// The bound that the charge has reached, which also makes the commit fail.
    exceeded: Option<ObjectRefusal>,
    /// The publishes of a commit in progress that wait for their queues.
    committing: Option<ConfirmTracker>,
    refused: bool,
}

#[derive(Debug, Default)]
struct StagedMessage {
    targets: SmallVec<[QueueId; 2]>,
    mandatory: bool,
    /// Whether the only targets are the internal queues of delayed-message exchanges. The publisher
    /// sees such a message as unroutable.
    only_delayed: bool,
    /// The token of the direct reply-to consumer, if the message is a reply.
    reply: Option<Box<str>>,
    /// Whether the message is routed again at the commit.
    is_deferred: bool,
}

impl StagedMessage {
    /// Routes a deferred message again. If its exchange has been deleted, the earlier route stands.
    /// Also returns the copies that the rules of topics have made.
    fn route_again<B: Broker>(
        &mut self,
        (stored, record): (&Record<'_>, &NewRecord<'_>),
        context: &mut Context<'_, B>,
    ) -> (Screening, Vec<RuleCopy>) {
        let (client, now, mut copies) = (&mut context.shared.client, context.now, Vec::new());
        let screening = route_deferred_at(stored, record, now, client, context.broker, |routed| {
            self.targets = SmallVec::from_slice(routed.queues());
            self.only_delayed = routed.is_only_delayed();
            copies = routed.copies().to_vec();
        });
        (screening, copies)
    }

    /// Returns whether the message goes back to the publisher. That includes a mandatory message
    /// whose queues were all deleted before the commit.
    // rabbitmq: seen with 3.10
    fn is_returned<B: Broker>(&self, broker: &B) -> bool {
        if !self.mandatory || self.only_delayed {
            return self.mandatory;
        }
        let topology = broker.topology();
        !self.targets.iter().any(|queue| topology.queue_by_id(*queue).is_some())
    }
}

impl Transaction {
    fn new<B: Broker>(context: &Context<'_, B>) -> Self {
        let charge = ObjectCharge::for_transaction(&context.shared.client, &*context.broker);
        Self { charge, ..Self::default() }
    }

    /// Buffers a routed message until the commit. A refused message makes the commit fail.
    pub(crate) fn stage(&mut self, record: &NewRecord<'_>, staged: Staged<'_>) {
        if self.exceeded.is_some() {
            return;
        }
        let pending = match staged {
            Staged::Routed { targets, mandatory, only_delayed, screening } => StagedMessage {
                targets: SmallVec::from_slice(targets),
                mandatory,
                only_delayed,
                reply: None,
                is_deferred: screening.is_deferred,
            },
            Staged::Reply(token) => {
                StagedMessage { reply: Some(token.into()), ..StagedMessage::default() }
            }
            Staged::Refused => {
                self.refused = true;
                return;
            }
        };
        self.bytes += record.stored_len();
        if let Body::Shared(body) = record.body {
            self.bytes += body.len();
        }
        if self.bytes > TRANSACTION_BYTES_MAX {
            self.too_large = true;
            return;
        }
        self.routing_bytes += size_of::<StagedMessage>() + size_of_val(&*pending.targets);
        let bytes = (self.bytes + self.routing_bytes).next_multiple_of(CHARGE_STEP_BYTES);
        if let Err(refusal) = self.charge.grow_to(bytes) {
            // It cannot commit, so its messages are freed at once.
            *self = Self { exceeded: Some(refusal), ..Self::default() };
            return;
        }
        if self.blocks.last().is_none_or(Block::is_full) {
            self.blocks.push(Block::new());
        }
        if let Some(block) = self.blocks.last_mut() {
            block.push(record);
        }
        self.published.push(pending);
    }

    /// Returns the number of uncommitted publishes.
    pub(crate) fn n_uncommitted(&self) -> u64 {
        self.published.len() as u64
    }

    /// Applies a queue's response to the commit's publishes. Returns whether all queues have
    /// responded.
    pub(crate) fn on_confirm(&mut self, confirm: &Confirm) -> bool {
        self.refused |= confirm.outcome == ConfirmOutcome::Rejected;
        let Some(confirms) = &mut self.committing else { return false };
        confirms.apply(confirm, |_, _| ());
        confirms.outstanding() == 0
    }

    fn records(&mut self) -> impl Iterator<Item = (Record<'_>, &mut StagedMessage)> {
        let records =
            self.blocks.iter().flat_map(|block| (0..block.len()).map(|at| block.record(at)));
        records.zip(&mut self.published)
    }
}

impl Channel {
    pub(crate) fn tx_select<B: Broker>(
        &mut self,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if self.publisher.is_confirming() {
            return Err(ChannelError::ConfirmToTx.into());
        }
        self.transaction.get_or_insert_with(|| Box::new(Transaction::new(context)));
        self.subscriber.enable_transactions();
        self.reply(AMQPClass::Tx(tx::AMQPMethod::SelectOk(tx::SelectOk {})), context);
        Ok(())
    }

    /// Handles tx.commit: publishes first, then settlements. commit-ok is sent once every queue has
    /// responded.
    // rabbitmq: tx
    pub(crate) fn tx_commit<B: Broker>(
        &mut self,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let Some(slot) = &mut self.transaction else {
            return Err(ChannelError::NotTransactional.into());
        };
        if slot.too_large {
            return Err(ChannelError::TransactionTooLarge.into());
        }
        if let Some(refusal) = slot.exceeded {
            let reply = ErrorReply::new(ReplyCode::PRECONDITION_FAILED, &refusal.to_string());
            return Err(ChannelError::Refused(reply).into());
        }
        if slot.refused {
            return Err(ChannelError::PartialTx.into());
        }
        let mut transaction = std::mem::replace(&mut **slot, Transaction::new(context));
        let mut confirms = ConfirmTracker::default();
        for (stored, pending) in transaction.records() {
            let record = record_at_commit(&stored, context.now);
            let (screening, copies) = if pending.is_deferred {
                pending.route_again((&stored, &record), context)
            } else {
                Default::default()
            };
            let n_queues = pending.targets.len() + copies.len();
            if copies.is_empty() && pending.is_returned(context.broker) {
                let (number, frame_max) = (self.key.number, context.shared.frame_max);
                put_unroutable(number, frame_max, stored.address(), &record, context.out);
            }
            let is_dropped = match &pending.reply {
                Some(token) => !context.broker.reply(token, &record),
                None => n_queues == 0 && !pending.mandatory,
            };
            if is_dropped {
                let (vhost, cause) = (&context.shared.client.vhost, screening.drop_cause());
                context.broker.dropped_message(vhost, stored.exchange(), &record, cause);
            }
            let n_answers = screening.n_answers(n_queues);
            let mut confirm = (n_answers > 0).then(|| (self.key, confirms.register(0, n_answers)));
            if let Some(ticket) = screening.ticket {
                confirm = context.broker.track(ticket, n_queues, confirm);
            }
            for queue in &pending.targets {
                context.broker.publish(*queue, &record, confirm);
            }
            publish_copies(context.broker, &record, &copies, confirm);
        }
        let (subscriber, mut cx, _) = self.subscriber(context);
        subscriber.commit(&mut cx);
        if confirms.outstanding() == 0 {
            self.commit_ok(context);
            return Ok(());
        }
        if let Some(slot) = &mut self.transaction {
            slot.committing = Some(confirms);
        }
        self.waiting = Some(crate::channel::PendingCall::Commit);
        Ok(())
    }

    /// Completes a commit after every queue has responded.
    pub(crate) fn finish_commit<B: Broker>(
        &mut self,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let Some(transaction) = &mut self.transaction else { return Ok(()) };
        let refused = std::mem::take(&mut transaction.refused);
        transaction.committing = None;
        self.waiting = None;
        if refused {
            return Err(ChannelError::PartialTx.into());
        }
        self.commit_ok(context);
        self.send_deferred_cancels(context);
        Ok(())
    }

    fn commit_ok<B: Broker>(&self, context: &mut Context<'_, B>) {
        self.reply(AMQPClass::Tx(tx::AMQPMethod::CommitOk(tx::CommitOk {})), context);
    }

    pub(crate) fn tx_rollback<B: Broker>(
        &mut self,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let Some(transaction) = &mut self.transaction else {
            return Err(ChannelError::NotTransactional.into());
        };
        **transaction = Transaction::new(context);
        self.subscriber.rollback(&mut context.shared.consumers);
        self.reply(AMQPClass::Tx(tx::AMQPMethod::RollbackOk(tx::RollbackOk {})), context);
        Ok(())
    }
}

/// Returns the record to publish for a staged message. Its TTL starts at the commit.
// rabbitmq: seen with 4.3 and 3.10
fn record_at_commit<'a>(record: &Record<'a>, now: Timestamp) -> NewRecord<'a> {
    NewRecord {
        address: record.whole_address(),
        properties: record.properties(),
        persistent: record.persistent(),
        priority: record.priority(),
        expires_at: message_ttl(record.properties()).map(|ttl| now.plus(ttl)),
        body: record.body(),
    }
}

#[cfg(test)]
mod tests {
    use leveret_frontend::testing::FakeNode;
    use leveret_frontend::{ClientState, Peer};
    use leveret_model::ConnectionId;

    use super::*;

    #[test]
    fn transaction_beyond_the_memory_frees_its_messages_and_cannot_commit() {
        let node = FakeNode::new(Timestamp(0));
        node.objects.set_memory(1 << 20);
        let charge = ObjectCharge::for_transaction(
            &ClientState::new(ConnectionId(1), Peer::default()),
            &node,
        );
        let mut transaction = Transaction { charge, ..Transaction::default() };
        let record = NewRecord {
            address: &[0, 0],
            properties: &[0, 0],
            persistent: false,
            priority: 0,
            expires_at: None,
            body: Body::Inline(&[0; 1000]),
        };
        transaction.stage(&record, Staged::Reply("token"));
        assert_eq!(node.objects.used(), CHARGE_STEP_BYTES);
        assert_eq!(transaction.bytes, record.stored_len(), "an inline body counts once");
        (0..200).for_each(|_| transaction.stage(&record, Staged::Reply("token")));
        assert!(transaction.exceeded.is_some());
        assert_eq!((transaction.n_uncommitted(), node.objects.used()), (0, 0));
    }
}
