//! The state of a commit, and the answers that it waits for. `discharge` runs its steps.

use leveret_amqp10::condition::NOT_FOUND;
use leveret_frontend::contract::Broker;
use leveret_frontend::{ChannelStats, ClientState, Publisher, Unstored};
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::{ChannelKey, Confirm, Timestamp};

use super::{Discharge, Work};
use crate::fault::Handled;
use crate::receipt::TransactionId;

#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) id: TransactionId,
    pub(crate) work: Work,
    pub(crate) discharge: Discharge,
    pub(crate) step: Step,
    /// When to renew the locks again, once the check has passed.
    pub(crate) renew_at: Option<Timestamp>,
    /// The requests that the current step has started. They run one at a time.
    pub(crate) n_started: usize,
    /// The result of the last of them, or `None` while it runs.
    pub(crate) request_result: Option<Handled>,
    /// `None` without messages, and before the first step.
    pub(crate) messages: Option<leveret_frontend::Commit>,
    pub(crate) key: ChannelKey,
    pub(crate) publisher: Publisher,
    /// A session has counted the messages when it staged them.
    pub(crate) unused_stats: ChannelStats,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Finds the failures that can be known beforehand. Nothing has an effect yet.
    Check,
    /// Waits for the confirms of the messages.
    Store,
    /// Runs the requests, and settles the deliveries.
    Apply,
}

impl Commit {
    /// Creates a commit that publishes under `key`.
    pub(crate) fn new(
        id: TransactionId,
        key: ChannelKey,
        mut work: Work,
        discharge: Discharge,
    ) -> Self {
        work.requests.sort_by_key(|staged| (staged.has_lock, staged.is_settlement));
        Self {
            id,
            discharge,
            step: Step::Check,
            renew_at: None,
            n_started: 0,
            request_result: Some(Ok(())),
            work,
            messages: None,
            key,
            publisher: Publisher::new(key),
            unused_stats: ChannelStats::default(),
        }
    }

    pub(super) fn on_found<B: Broker>(
        &mut self,
        ticket: u64,
        result: &Result<Found, LookupError>,
        broker: &B,
    ) {
        let Some(messages) = &mut self.messages else { unreachable!("only messages need room") };
        messages.on_found(ticket, result, broker);
    }

    pub(super) fn on_request_run(&mut self, result: Handled) {
        // After the check, a lock whose queue is deleted needs no renewal or settlement. A
        // cancellation may span several queues, so its error stands.
        let is_for_lock = match self.step {
            Step::Check => false,
            Step::Store => true,
            Step::Apply => self.work.requests[self.n_started - 1].has_lock,
        };
        let is_deleted = result.as_ref().is_err_and(|fault| fault.condition == NOT_FOUND);
        self.request_result = Some(if is_for_lock && is_deleted { Ok(()) } else { result });
    }

    pub(super) fn on_confirm<B: Broker>(
        &mut self,
        confirm: &Confirm,
        unstored: Option<Unstored>,
        client: &mut ClientState,
        broker: &B,
    ) {
        let stats = &mut self.unused_stats;
        match unstored {
            Some(why) => self.publisher.on_unstored(confirm, why, client, stats, broker),
            None => self.publisher.on_confirm(confirm, client, stats),
        }
    }

    /// Abandons the outstanding confirms, because the connection closes.
    pub(super) fn close(mut self, client: &mut ClientState) {
        self.publisher.close(client);
    }
}
