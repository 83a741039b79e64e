//! basic.qos: the per-consumer prefetch, and the global prefetch, whose credit all consumers of a
//! channel share.

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, basic};
use leveret_engine::{ChannelCredit, ConsumerId, QueueId};
use leveret_frontend::{Broker, Call};

use crate::channel::Channel;
use crate::connection::shared::{Context, Shared};
use crate::error::{ConnectionError, Fault};

impl Channel {
    /// Handles basic.qos. Setting a per-consumer prefetch removes the global one. `prefetch_size`
    /// is read from the payload, because `amq-protocol` omits it.
    // rabbitmq: basic.qos
    pub(crate) fn qos<B: Broker>(
        &mut self,
        method: &basic::Qos,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let size = payload
            .get(4..8)
            .and_then(<[u8]>::first_chunk)
            .map_or(0, |size| u32::from_be_bytes(*size));
        if size != 0 {
            return Err(ConnectionError::PrefetchSize(size).into());
        }
        let limit = if method.global { u32::from(method.prefetch_count) } else { 0 };
        match &self.credit {
            Some(credit) => {
                credit.set_limit(limit);
                self.credit_changed = true;
            }
            None if method.global => {
                self.enable_shared_credit(Arc::new(ChannelCredit::new(limit)), context);
                self.credit_changed = true;
            }
            None => {}
        }
        if !method.global {
            self.prefetch = method.prefetch_count;
        }
        self.reply(AMQPClass::Basic(basic::AMQPMethod::QosOk(basic::QosOk {})), context);
        Ok(())
    }

    /// Creates the shared credit, and applies it to the channel's existing consumers too.
    fn enable_shared_credit<B: Broker>(
        &mut self,
        credit: Arc<ChannelCredit>,
        context: &mut Context<'_, B>,
    ) {
        for id in self.consumers.values() {
            if let Some(consumer) = context.shared.consumers.get(id) {
                let (queue, consumer) = (consumer.queue, consumer.id);
                let credit = credit.clone();
                context.call(self.key, Call::ShareCredit { queue, consumer, credit });
            }
        }
        self.credit = Some(credit);
    }

    /// Returns whether a global prefetch is in effect.
    pub(crate) fn has_global_limit(&self) -> bool {
        self.credit.as_ref().is_some_and(|credit| credit.limit() > 0)
    }

    /// Prepares for the settlement of messages from `queue`. The freed shared credit is reserved
    /// for the consumers in round-robin order.
    // rabbitmq: queues that wait for a global limit get the credit in arbitrary order, seen with
    // 3.10
    #[inline]
    pub(super) fn free_credit(&mut self, queue: QueueId, shared: &Shared) {
        let Some(credit) = &self.credit else { return };
        if std::mem::replace(&mut self.credit_changed, true) || credit.limit() == 0 {
            return;
        }
        self.credit_turn = self.credit_turn.wrapping_add(1);
        let turn = self.credit_turn as usize % self.consumers.len().max(1);
        let next = self.consumers.values().nth(turn).and_then(|id| shared.consumers.get(id));
        // If the next consumer is on the same queue, that queue chooses among its consumers.
        credit.reserve_for(next.filter(|next| next.queue != queue).map(|next| next.id));
    }

    /// Notifies the queues of all the channel's consumers that shared credit may be available. Only
    /// the queues know whether they were waiting for it.
    pub(crate) fn announce_credit<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        self.credit_changed = false;
        let Some(credit) = &self.credit else { return };
        if let Some(first) = credit.reserved_for() {
            self.offer_credit(first, context);
            credit.reserve_for(None);
        }
        self.consumers.values().for_each(|id| self.offer_credit(*id, context));
    }

    fn offer_credit<B: Broker>(&self, consumer: ConsumerId, context: &mut Context<'_, B>) {
        if let Some(queue) = context.shared.consumers.get(&consumer).map(|known| known.queue) {
            context.call(self.key, Call::Credit { queue, consumer });
        }
    }
}
