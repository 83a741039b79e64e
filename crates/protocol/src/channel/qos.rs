//! basic.qos: the prefetch of consumers to come, and the credit that all consumers share.

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, basic};
use leveret_engine::{ChannelCredit, ConsumerId, QueueId};
use leveret_frontend::{Broker, Call};

use crate::channel::Channel;
use crate::connection::shared::{Context, Shared};
use crate::error::{ConnectionError, Fault};

impl Channel {
    /// A limit for each consumer ends that of the channel.
    /// `prefetch_size` is read from the frame, since the catalogue leaves it out.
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

    /// The first limit for the whole channel holds for the consumers that it has as well.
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

    /// Whether a limit for the whole channel is in force.
    pub(crate) fn has_global_limit(&self) -> bool {
        self.credit.as_ref().is_some_and(|credit| credit.limit() > 0)
    }

    /// Messages of a queue are about to be settled. The shared credit that they free is offered to each consumer first in turn.
    // rabbitmq: queues that wait for a global limit get it by chance, seen with 3.10
    #[inline]
    pub(super) fn free_credit(&mut self, queue: QueueId, shared: &Shared) {
        let Some(credit) = &self.credit else { return };
        if std::mem::replace(&mut self.credit_changed, true) || credit.limit() == 0 {
            return;
        }
        self.credit_turn = self.credit_turn.wrapping_add(1);
        let turn = self.credit_turn as usize % self.consumers.len().max(1);
        let next = self.consumers.values().nth(turn).and_then(|id| shared.consumers.get(id));
        // Among its own consumers a queue decides.
        credit.reserve_for(next.filter(|next| next.queue != queue).map(|next| next.id));
    }

    /// Tells the queues of the channel's consumers that its credit may have room again. Done for
    /// all of them, since only they know whether they were refused.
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
