//! Sends calls to the node, and completes them when their answers arrive, immediately or
//! asynchronously.

use leveret_codec::amqp::{AMQPClass, channel};
use leveret_engine::{BrokerError, ResourceName};
use leveret_frontend::{Answer, Broker, Call, Counts};

use crate::channel::{Channel, PendingCall, State};
use crate::connection::shared::Context;
use crate::error::Fault;

impl Channel {
    /// Calls the node. An immediate answer is handled at once; otherwise incoming frames are
    /// buffered until it arrives.
    pub(super) fn call<B: Broker>(
        &mut self,
        call: Call,
        waiting: PendingCall,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        match context.call(self.key, call) {
            Some(answer) => self.complete_call(waiting, answer, context),
            None => {
                self.waiting = Some(waiting);
                Ok(())
            }
        }
    }

    /// Handles the asynchronous answer to the pending call.
    pub(crate) fn on_answer<B: Broker>(
        &mut self,
        answer: Answer,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if !matches!(self.state, State::Open | State::Opening) {
            self.on_answer_after_close(&answer, context);
            return Ok(());
        }
        if self.cancelling > 0 && matches!(answer, Answer::Cancelled(_)) {
            self.cancelling -= 1;
            return Ok(());
        }
        match self.waiting.take() {
            Some(waiting) => {
                self.complete_call(waiting, answer, context)?;
                self.send_deferred_cancels(context);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn complete_call<B: Broker>(
        &mut self,
        waiting: PendingCall,
        answer: Answer,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        match (waiting, answer) {
            (PendingCall::Open, Answer::Opened(result)) => {
                result?;
                self.on_opened(context);
            }
            (PendingCall::Applied(reply), Answer::Applied(result)) => {
                result?;
                if let Some(reply) = reply {
                    self.reply(*reply, context);
                }
            }
            (PendingCall::DeclareQueue { nowait }, Answer::Declared(result)) => {
                let declared = result?;
                let counts = Counts { ready: declared.ready, consumers: declared.consumers };
                self.declare_ok(&declared.queue.name, counts, nowait, context);
            }
            (PendingCall::Passive { name, nowait }, Answer::Counts(counts)) => {
                let gone = || {
                    BrokerError::NotFound(ResourceName::queue(
                        &context.shared.client.vhost,
                        name.clone(),
                    ))
                };
                let counts = counts?.ok_or_else(gone)?;
                self.declare_ok(&name, counts, nowait, context);
            }
            (PendingCall::DeleteQueue { nowait }, Answer::Deleted(result)) => {
                self.delete_ok(result?, nowait, context);
            }
            (PendingCall::Purge { nowait }, Answer::Purged(result)) => {
                self.purge_ok(result?, nowait, context);
            }
            (PendingCall::Consume { consumer, nowait }, Answer::Consuming(result)) => {
                result?;
                self.on_consume_accepted(*consumer, nowait, context);
            }
            (PendingCall::Cancel { consumer, nowait }, Answer::Cancelled(last)) => {
                self.on_cancel_completed(consumer, &last, nowait, context);
            }
            (PendingCall::Get { queue, no_ack, visibility_ms }, Answer::Got(result)) => {
                self.on_get_result(queue, no_ack, visibility_ms, result?.as_ref(), context);
            }
            (waiting, answer) => return Err(mismatch(&waiting, &answer).into()),
        }
        Ok(())
    }

    fn on_opened<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        self.state = State::Open;
        context.shared.client.counters.channels_opened += 1;
        let ok = channel::AMQPMethod::OpenOk(channel::OpenOk {});
        self.reply(AMQPClass::Channel(ok), context);
    }
}

/// Returns the error for an answer of the wrong kind. The node has broken the `Broker` contract;
/// this closes the connection rather than panicking.
#[cold]
fn mismatch(waiting: &PendingCall, answer: &Answer) -> BrokerError {
    BrokerError::Internal(format!("unexpected answer {answer:?} to {waiting:?}").into())
}
