//! confirm.select, and the encoding of the publisher confirms that [`leveret_frontend::Publisher`]
//! produces.

use leveret_codec::amqp::{AMQPClass, confirm};
use leveret_codec::{put_ack, put_nack};
use leveret_frontend::contract::Broker;
use leveret_frontend::{Confirmation, Output};
use leveret_model::Confirm;

use crate::channel::Channel;
use crate::connection::shared::{Context, Shared};
use crate::error::{ChannelError, ConnectionError, Fault};

impl Channel {
    // rabbitmq: confirm.select
    pub(super) fn confirm_class<B: Broker>(
        &mut self,
        method: &confirm::AMQPMethod,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let confirm::AMQPMethod::Select(select) = method else {
            return Err(ConnectionError::UnimplementedMethod.into());
        };
        if self.transaction.is_some() {
            return Err(ChannelError::TxToConfirm.into());
        }
        self.publisher.enable_confirms();
        let ok = confirm::AMQPMethod::SelectOk(confirm::SelectOk {});
        self.reply_unless(select.nowait, AMQPClass::Confirm(ok), context);
        Ok(())
    }

    /// Handles a queue's response to a run of publishes.
    pub(crate) fn on_confirm<B: Broker>(
        &mut self,
        response: &Confirm,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if self.transaction.is_some() {
            return self.on_commit_confirm(response, context);
        }
        self.publisher.on_confirm(response, &mut context.shared.client, &mut self.stats);
        self.mark_confirms(context);
        Ok(())
    }

    /// Schedules a flush at the end of the batch if there are confirms to send.
    #[inline]
    pub(super) fn mark_confirms<B>(&mut self, context: &mut Context<'_, B>) {
        if self.publisher.has_confirms_to_send() && !self.dirty {
            self.dirty = true;
            context.shared.dirty.push(self.key.number);
        }
    }

    /// Sends the confirms that are ready.
    pub(crate) fn flush_confirms(&mut self, shared: &mut Shared, out: &mut Output) {
        self.dirty = false;
        let number = self.key.number;
        self.publisher.flush_confirms(
            &mut shared.client,
            &mut self.stats,
            |confirm| match confirm {
                Confirmation::Ack { tag, multiple } => put_ack(out.buf(), number, tag, multiple),
                Confirmation::Nack { tag } => put_nack(out.buf(), number, tag, false, false),
            },
        );
    }

    /// Sends the confirms that are ready, so that they precede the channel's close.
    pub(super) fn flush_confirms_before_close<B>(&mut self, context: &mut Context<'_, B>) {
        if self.dirty {
            self.flush_confirms(context.shared, context.out);
        }
    }
}
