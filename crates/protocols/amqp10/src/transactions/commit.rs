//! The steps of a [commit](leveret_frontend::Commit), with the deliveries and requests of AMQP 1.0.
//!
//! *Invariant:* no delivery is settled before every message of the transaction is confirmed.

use leveret_amqp10::condition::NOT_FOUND;
use leveret_frontend::contract::Broker;
use leveret_frontend::{ChannelStats, ClientState, PublishOutcome, Publisher, Unstored};
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::{ChannelKey, Confirm, Timestamp};

use super::{
    Discharge, Enlistment, RequestRun, TransactionId, Work, access_fault, check_tokens, deliveries,
};
use crate::dialect::Dialect;
use crate::fault::{Fault, Handled};
use crate::sessions::Sessions;
use crate::shared::Context;

#[derive(Debug)]
pub(super) struct Commit {
    id: TransactionId,
    pub(super) work: Work,
    pub(super) discharge: Discharge,
    step: Step,
    /// When to renew the locks again, once the check has passed.
    pub(super) renew_at: Option<Timestamp>,
    /// The requests that the current step has started. They run one at a time.
    n_started: usize,
    /// The result of the last of them, or `None` while it runs.
    request_result: Option<Handled>,
    /// `None` without messages, and before the first step.
    messages: Option<leveret_frontend::Commit>,
    key: ChannelKey,
    publisher: Publisher,
    /// A session has counted the messages when it staged them.
    unused_stats: ChannelStats,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Finds the failures that can be known beforehand. Nothing has an effect yet.
    Check,
    /// Waits for the confirms of the messages.
    Store,
    /// Runs the requests, and settles the deliveries.
    Apply,
}

impl Commit {
    /// Creates a commit that publishes under `key`.
    pub(super) fn new(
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

    /// Continues as far as possible, and returns whether the commit is complete.
    pub(super) fn advance<B: Broker>(
        &mut self,
        sessions: &mut Sessions,
        cx: &mut Context<'_, B>,
    ) -> Handled<bool> {
        if self.step == Step::Check {
            if !self.check_room(cx)? || !self.run_requests(RequestRun::Check, cx)? {
                return Ok(false);
            }
            self.renew_at = Some(deliveries::renew(&self.work, sessions, cx)?);
            self.publish(cx)?;
            self.step = Step::Store;
        }
        self.complete(sessions, cx).map_err(|fault| {
            let text = format!("the transaction may be applied in part: {}", fault.description);
            Fault::link(fault.condition, text)
        })
    }

    /// Returns whether the queues of all messages have room for them.
    fn check_room<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled<bool> {
        self.work.check_complete()?;
        if let Some(staged) = self.work.messages.take() {
            let client = &mut cx.shared.client;
            let begun =
                leveret_frontend::Commit::begin(self.key, staged, client, cx.broker, cx.now);
            self.messages = Some(begun);
        }
        let Some(messages) = &mut self.messages else { return Ok(true) };
        let dialect = cx.shared.terms.dialect;
        messages.check(cx.broker).map_err(|refusal| fault_of(&refusal, dialect))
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

    fn publish<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        let Some(mut messages) = self.messages.take() else { return Ok(()) };
        // Since its discharge, the commit may have waited for room or for its requests.
        check_tokens(&self.work, cx)?;
        let checked = messages.recheck_rights(&cx.shared.client, &*cx.broker);
        checked.map_err(|error| access_fault(error, cx))?;
        if messages.has_lost_destination(&cx.shared.client.vhost, &cx.broker.topology()) {
            return Err(fault_of(&PublishOutcome::Released, cx.shared.terms.dialect));
        }
        self.publisher.enable_outcomes(cx.broker);
        messages.publish_with(&mut self.publisher, &mut cx.shared.client, cx.broker, cx.now);
        Ok(())
    }

    /// Runs the steps that follow the first effect.
    fn complete<B: Broker>(
        &mut self,
        sessions: &mut Sessions,
        cx: &mut Context<'_, B>,
    ) -> Handled<bool> {
        if self.renew_at.is_some_and(|at| at <= cx.now) {
            self.renew(sessions, cx);
        }
        if self.step == Step::Store {
            let is_renewing = matches!(self.run_requests(RequestRun::Check, cx), Ok(false));
            if is_renewing || self.publisher.unconfirmed() > 0 {
                return Ok(false);
            }
            self.check_stored(cx)?;
            self.step = Step::Apply;
            self.n_started = 0;
            self.request_result = Some(Ok(()));
        }
        if !self.run_requests(RequestRun::Apply, cx)? {
            return Ok(false);
        }
        deliveries::settle(self.id, &mut self.work, sessions, cx)?;
        Ok(true)
    }

    /// Renews the locks of the deliveries, and while messages are unconfirmed also those of the
    /// requests. The last step reports a lock that is lost nonetheless.
    fn renew<B: Broker>(&mut self, sessions: &mut Sessions, cx: &mut Context<'_, B>) {
        self.renew_at = deliveries::renew(&self.work, sessions, cx).ok();
        if self.publisher.unconfirmed() > 0 && self.n_started == self.work.requests.len() {
            self.n_started = self.work.requests.partition_point(|staged| !staged.has_lock);
        }
    }

    fn check_stored<B>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        let dialect = cx.shared.terms.dialect;
        let mut result = Ok(());
        self.publisher.flush_outcomes(
            &mut cx.shared.client,
            &mut self.unused_stats,
            |_, outcome| {
                // A queue that is deleted after the check takes its messages along, as it would
                // after the commit. A failure could not take back the others.
                if result.is_ok() && matches!(outcome, PublishOutcome::Rejected { .. }) {
                    result = Err(fault_of(outcome, dialect));
                }
            },
        );
        result
    }

    /// Passes the next request to the responder. Returns whether all have succeeded.
    fn run_requests<B>(&mut self, run: RequestRun, cx: &mut Context<'_, B>) -> Handled<bool> {
        let Some(result) = self.request_result.clone() else { return Ok(false) };
        result?;
        let Some(staged) = self.work.requests.get(self.n_started) else { return Ok(true) };
        let Some(bus) = &mut cx.shared.bus else { unreachable!("only Service Bus has requests") };
        bus.inbox.push(staged.request.copy_for(Enlistment { transaction: self.id, run }));
        self.n_started += 1;
        self.request_result = None;
        Ok(false)
    }

    pub(super) fn on_request_run(&mut self, result: Handled) {
        self.request_result = Some(result);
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

fn fault_of(refusal: &PublishOutcome, dialect: &dyn Dialect) -> Box<Fault> {
    match refusal {
        PublishOutcome::Accepted => unreachable!("it is a refusal"),
        PublishOutcome::Released => {
            Fault::link(NOT_FOUND, "the queue of a message has been deleted")
        }
        PublishOutcome::Rejected { queue, reason } => dialect.refusal(queue.as_deref(), *reason).0,
    }
}
