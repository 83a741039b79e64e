//! Sends calls to the node, and completes them when their answers arrive, immediately or
//! asynchronously.

use leveret_codec::amqp::{AMQPClass, channel};
use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};
use leveret_model::BrokerError;
use leveret_model::queue::lookup::{Found, LookupError};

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
        let argument_bytes = call.argument_bytes();
        match context.call(self.key, call) {
            Some(answer) => self.complete_call(waiting, answer, context),
            None => {
                self.waiting = Some(waiting);
                self.count_pending(argument_bytes, context.shared);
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
        if self.subscriber.absorb(&answer) || !matches!(self.state, State::Open | State::Opening) {
            self.finish_close(context);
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

    /// Leaves the channel's further frames to a later turn, unless they wait or are dropped anyway.
    pub(crate) fn await_turn(&mut self, broker: &mut impl Broker) {
        if self.state == State::Open && !self.is_waiting() && broker.await_turn(self.key) {
            self.waiting = Some(PendingCall::Turn);
        }
    }

    /// Returns whether the buffered frames or a commit wait for a later turn.
    pub(crate) fn awaits_turn(&self) -> bool {
        matches!(self.waiting, Some(PendingCall::Turn))
            || self.transaction.as_ref().is_some_and(|it| it.awaits_turn())
    }

    /// Handles the turn that the buffered frames wait for, or else an answer for the commit.
    pub(crate) fn on_found<B: Broker>(
        &mut self,
        ticket: u64,
        result: &Result<Found, LookupError>,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if !matches!(self.waiting, Some(PendingCall::Turn)) {
            return self.on_commit_found(ticket, result, context);
        }
        self.waiting = None;
        context.shared.client.budget.begin_turn();
        self.send_deferred_cancels(context);
        Ok(())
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
            (PendingCall::Topology(ok), answer) => {
                let reply = self.declarer.finish(answer, &context.shared.client)?;
                self.topology_ok(&reply, ok, context);
            }
            (PendingCall::Consume { nowait }, Answer::Consuming(result)) => {
                self.on_consume_result(result, nowait, context)?;
            }
            (PendingCall::Cancel { nowait }, Answer::Cancelled(last)) => {
                self.on_cancel_completed(&last, nowait, context);
            }
            (PendingCall::Get, Answer::Got(result)) => self.on_get_result(result, context)?,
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
