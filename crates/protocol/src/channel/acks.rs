//! basic.ack, basic.nack, basic.reject and basic.recover: maps delivery tags to sequence numbers in
//! queues.
//!
//! This is on the hot path. Acks that arrive in order only trim the oldest run.

use leveret_engine::Settlement;
use leveret_frontend::{Broker, Delivered, ErrorReply, Run};

use crate::channel::Channel;
use crate::connection::shared::Context;
use crate::error::{ConnectionError, Fault};

impl Channel {
    /// Acknowledges, requeues or rejects the delivery `tag`, or with `multiple` all deliveries up
    /// to it. Settles nothing if it fails.
    // rabbitmq: ack, nack, reject
    #[inline]
    pub(crate) fn settle<B: Broker>(
        &mut self,
        tag: u64,
        multiple: bool,
        how: Settlement,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if let Some(transaction) = &self.transaction {
            transaction.check_settle_limit()?;
        }
        if let Some(visibility) = &mut self.visibility {
            visibility.on_client_settle((tag, multiple), context.now, context.broker);
        }
        let unknown = || ErrorReply::unknown_delivery_tag(tag);
        if !multiple {
            match self.unacked.take(tag) {
                Some(run) => self.settle_run(run, how, context),
                None if self.forget_timed_out(tag..tag.saturating_add(1)) => {}
                None if self.may_be_late(tag) => {}
                None => return Err(unknown().into()),
            }
        } else if tag == 0 {
            self.forget_timed_out(0..u64::MAX);
            self.settle_through(u64::MAX, how, context);
        } else if self.unacked.contains(tag) || self.has_timed_out(tag) || self.may_be_late(tag) {
            self.forget_timed_out(0..tag + 1);
            self.settle_through(tag, how, context);
        } else {
            return Err(unknown().into());
        }
        Ok(())
    }

    fn settle_through<B: Broker>(
        &mut self,
        tag: u64,
        how: Settlement,
        context: &mut Context<'_, B>,
    ) {
        let mut runs = std::mem::take(&mut self.scratch_runs);
        self.unacked.take_through(tag, |run| runs.push(run));
        if how == Settlement::Ack {
            runs.sort_by_key(|run| run.value.consumer);
        } else {
            sort_by_queue_and_tag(&mut runs, context);
        }
        for run in runs.drain(..) {
            self.settle_run(run, how, context);
        }
        self.scratch_runs = runs;
    }

    #[inline]
    fn settle_run<B: Broker>(
        &mut self,
        run: Run<Delivered>,
        how: Settlement,
        context: &mut Context<'_, B>,
    ) {
        if let Some(visibility) = &mut self.visibility {
            visibility.on_timely_settle(&run, context.broker);
        }
        if let Some(transaction) = &mut self.transaction {
            return transaction.settle(run, how);
        }
        if how == Settlement::Ack {
            self.stats.record_acks(&mut context.shared.client, run.value.queue, run.n.into());
        }
        self.free_credit(run.value.queue, context.shared);
        self.send_settlement(&run, how, context);
    }

    /// Passes a settlement to the node, with the annotations of its deliveries. Every delivery that
    /// needs an ack ends here.
    #[inline]
    pub(super) fn send_settlement<B: Broker>(
        &mut self,
        run: &Run<Delivered>,
        how: Settlement,
        context: &mut Context<'_, B>,
    ) {
        if let Some(visibility) = &mut self.visibility {
            visibility.on_settle(run);
        }
        if let Some(receipts) = &mut self.receipts {
            receipts.on_settle(run, how, context.broker);
        }
        context.settle(run, how);
    }

    /// Requeues all unacknowledged deliveries that are not settled in an open transaction. They are
    /// grouped by consumer, which is observable because a quorum queue redelivers in requeue order.
    // rabbitmq: seen with 4.3
    pub(crate) fn requeue_all<B: Broker>(&mut self, how: Settlement, context: &mut Context<'_, B>) {
        self.credit_changed |= self.credit.is_some();
        let mut runs = Vec::new();
        self.unacked.take_all(|run| runs.push(run));
        match how {
            Settlement::Requeue => sort_by_queue_and_tag(&mut runs, context),
            // The channel is closing, so the consumer tags are no longer known.
            _ => runs.sort_by_key(|run| run.value.consumer),
        }
        for run in runs {
            self.send_settlement(&run, how, context);
        }
    }

    /// Handles basic.recover and basic.recover-async.
    // rabbitmq: recover
    pub(crate) fn recover<B: Broker>(
        &mut self,
        requeue: bool,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if !requeue {
            return Err(ConnectionError::RecoverWithoutRequeue.into());
        }
        // The client gives up all that it holds.
        if let Some(visibility) = &mut self.visibility {
            visibility.on_client_settle((0, true), context.now, context.broker);
        }
        self.requeue_all(Settlement::Requeue, context);
        Ok(())
    }
}

/// Sorts deliveries that are rejected or requeued together into RabbitMQ's order: by queue name,
/// then basic.get results first, then by consumer tag.
// rabbitmq: seen with 4.3 and 3.10
fn sort_by_queue_and_tag<B: Broker>(runs: &mut [Run<Delivered>], context: &Context<'_, B>) {
    let source = |run: &Run<Delivered>| (run.value.queue, run.value.consumer);
    let Some(first) = runs.first().map(source) else { return };
    if runs.iter().all(|run| source(run) == first) {
        return;
    }
    let topology = context.broker.topology();
    runs.sort_by_cached_key(|run| {
        let queue = topology.queue_by_id(run.value.queue).map(|queue| queue.name.clone());
        let consumer = run.value.consumer.and_then(|id| context.shared.consumers.get(&id));
        (queue, consumer.map(|consumer| consumer.tag.clone()), run.value.consumer)
    });
}
