//! Annotations, which a consumer publishes to [`ANNOTATION_ADDRESS`] like messages.

use leveret_frontend::contract::Broker;
use leveret_frontend::subscriber::ANNOTATION_ADDRESS;
use leveret_frontend::{Message, Screening, Staged};
use leveret_model::NewRecord;

use crate::channel::Channel;
use crate::channel::content::Content;
use crate::channel::deliver::put_unroutable;
use crate::connection::shared::Context;
use crate::error::Fault;

impl Channel {
    /// Returns whether the next frame is the content header of an annotation.
    pub(crate) fn expects_annotation(&self) -> bool {
        matches!(&self.content, Content::Header(partial) if partial.address == ANNOTATION_ADDRESS)
    }

    /// Handles an annotation. A stale one is unroutable.
    #[inline(never)]
    pub(super) fn annotate<B: Broker>(
        &mut self,
        message: &Message<'_>,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let (subscriber, mut cx, _) = self.subscriber(context);
        if !subscriber.annotate(message, &mut cx)? && message.mandatory {
            self.return_annotation(message, context);
        }
        self.publisher.confirm_at_once();
        self.mark_confirms(context);
        Ok(())
    }

    /// Returns a stale annotation to the client: now, or at the commit of a transaction.
    fn return_annotation<B>(&mut self, message: &Message<'_>, context: &mut Context<'_, B>) {
        let Message { address, properties, body, .. } = *message;
        let record = NewRecord {
            address,
            properties,
            persistent: false,
            priority: 0,
            expires_at: None,
            body,
        };
        let Some(transaction) = &mut self.transaction else {
            let frame_max = context.shared.frame_max;
            return put_unroutable(self.key.number, frame_max, address, &record, context.out);
        };
        transaction.stage(
            &record,
            Staged::Routed {
                targets: &[],
                mandatory: true,
                only_delayed: false,
                screening: Screening::default(),
            },
        );
    }
}
