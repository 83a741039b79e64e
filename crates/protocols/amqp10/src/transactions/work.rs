//! The messages, settlements and requests of one transaction, and their memory.
//!
//! *Invariant:* a transaction commits all that its client has sent in it, or fails. Many clients do
//! not wait for the outcomes of their messages, so one that is refused or ignored fails the commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_amqp10::condition::{NOT_FOUND, RESOURCE_LIMIT_EXCEEDED, TRANSACTION_ROLLBACK};
use leveret_amqp10::{Outcome, Role};
use leveret_frontend::contract::Broker;
use leveret_frontend::limits::TRANSACTION_BYTES_MAX;
use leveret_frontend::objects::ObjectCharge;
use leveret_frontend::{ClientState, Staged, StagedMessages, StagingFailure};
use leveret_model::queue::lookup::Schedule;
use leveret_model::record::sections::Sections;
use leveret_model::{ChannelKey, NewRecord, QueueId, Timestamp};

use crate::dialect::SettlementPlan;
use crate::dialect::service_bus::{Bus, Request};
use crate::fault::{Fault, Handled};
use crate::limits::{STAGED_ITEM_BYTES, TRANSACTION_OVERHEAD_BYTES};

#[derive(Debug, Default)]
pub(crate) struct Work {
    /// `None` before the first, and after a failure.
    pub(crate) messages: Option<StagedMessages>,
    pub(crate) settlements: BTreeMap<DeliveryKey, StagedSettlement>,
    pub(crate) requests: Vec<StagedRequest>,
    /// The addresses of the Service Bus links that have sent in it, each of which needs a token.
    addresses: BTreeSet<Box<str>>,
    /// The ids of its scheduled messages.
    pub(super) schedule_ids: BTreeSet<u64>,
    /// The numbers among its `requests` that the commit has cancelled so far, by entity.
    pub(super) cancelled: BTreeMap<Box<str>, BTreeSet<u64>>,
    failure: Option<Box<Fault>>,
    /// The transfers that have begun, and are neither staged nor aborted.
    n_unfinished: u64,
    /// The requests that the responder has not answered.
    n_unanswered: u64,
    /// Whether the last message has reached no queue.
    is_unroutable: bool,
    /// The estimated memory of `settlements`, `requests` and `addresses`.
    bytes: usize,
    /// `None` until the login.
    charge: Option<ObjectCharge>,
}

/// A delivery by its link and its tag in that link's subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeliveryKey {
    pub(crate) link: ChannelKey,
    pub(crate) tag: u64,
    /// The link's queue. A commit also needs it after the link has ended.
    pub(crate) queue: QueueId,
}

#[derive(Debug)]
pub(crate) struct StagedSettlement {
    pub(crate) plan: Arc<SettlementPlan>,
    /// The outcome that confirms it, without the details.
    pub(crate) outcome: Outcome<'static>,
    /// The id of the delivery while the client has not settled it. After a rollback, the client can
    /// give such a delivery another outcome; any other returns to its queue.
    pub(crate) unsettled_id: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct StagedRequest {
    pub(crate) request: Request,
    /// Whether it settles messages, which it does after the other requests have succeeded.
    pub(crate) is_settlement: bool,
    /// Whether its check renews a lock.
    pub(crate) has_lock: bool,
}

impl StagedRequest {
    fn bytes(&self) -> usize {
        STAGED_ITEM_BYTES + self.request.payload.len()
    }
}

impl Work {
    pub(super) fn new<B: Broker>(client: &ClientState, broker: &B) -> Handled<Self> {
        let mut work = Self::default();
        // The SDKs of Service Bus declare before they put a token. Such input has its own limit.
        if client.user.is_some() {
            work.reserve(0, client, broker)?;
        }
        Ok(work)
    }

    /// Notes the first frame of a message or a request.
    pub(crate) fn begin_transfer(&mut self) {
        self.n_unfinished += 1;
    }

    /// Notes the address of a Service Bus link that sends in the transaction.
    pub(crate) fn note_address<B: Broker>(
        &mut self,
        address: &str,
        client: &ClientState,
        broker: &B,
    ) {
        if self.failure.is_some() || self.addresses.contains(address) {
            return;
        }
        match self.reserve(STAGED_ITEM_BYTES + address.len(), client, broker) {
            Ok(()) => _ = self.addresses.insert(address.into()),
            Err(fault) => self.fail(fault),
        }
    }

    /// Notes that a transfer is staged or aborted, and returns its outcome.
    pub(crate) fn finish_transfer(&mut self) -> Handled<Outcome<'static>> {
        self.n_unfinished = self.n_unfinished.saturating_sub(1);
        let is_unroutable = std::mem::take(&mut self.is_unroutable);
        self.check()?;
        Ok(if is_unroutable { Outcome::Released } else { Outcome::Accepted })
    }

    /// Must precede [`Self::stage_message`], which has no access to the node.
    pub(crate) fn prepare_message<B: Broker>(&mut self, client: &ClientState, broker: &B) {
        if self.failure.is_none() {
            self.messages.get_or_insert_with(|| StagedMessages::new(client, broker));
        }
    }

    pub(crate) fn stage_message(
        &mut self,
        record: &NewRecord<'_>,
        sections: Sections<'_>,
        staged: Staged<'_>,
    ) {
        let Some(messages) = &mut self.messages else { return };
        messages.stage(record, sections, staged);
        self.schedule_ids.extend(Schedule::in_sections(sections).map(|schedule| schedule.id));
        self.is_unroutable = matches!(
            staged,
            Staged::Routed { targets: [], screening, .. } if !screening.is_deferred
        );
        let names_queue = record.address.first() == Some(&0);
        if let Some(failure) = messages.failure() {
            self.fail(fault_of(failure));
        } else if self.is_unroutable && names_queue {
            self.fail(Fault::link(NOT_FOUND, "the queue of a message does not exist"));
        }
    }

    /// Adds or replaces the settlement of a delivery. A failed transaction takes it too, because a
    /// client would get a delivery again and again that returns before the discharge.
    pub(crate) fn stage_settlement<B: Broker>(
        &mut self,
        delivery: DeliveryKey,
        settlement: StagedSettlement,
        client: &ClientState,
        broker: &B,
    ) -> Handled {
        let SettlementPlan { headers, reason, .. } = &*settlement.plan;
        let reason_bytes =
            reason.as_ref().map_or(0, |reason| reason.summary().len() + reason.description().len());
        self.reserve(STAGED_ITEM_BYTES + headers.len() + reason_bytes, client, broker)?;
        self.settlements.insert(delivery, settlement);
        Ok(())
    }

    /// Notes a complete request, which the responder answers later.
    pub(crate) fn begin_request(&mut self) {
        self.n_unanswered += 1;
    }

    pub(super) fn finish_request(&mut self) {
        self.n_unanswered -= 1;
    }

    pub(crate) fn awaits_requests(&self) -> bool {
        self.n_unanswered > 0
    }

    pub(crate) fn stage_request<B: Broker>(
        &mut self,
        staged: StagedRequest,
        client: &ClientState,
        broker: &B,
    ) -> Handled {
        self.check()?;
        self.reserve(staged.bytes(), client, broker)?;
        self.requests.push(staged);
        Ok(())
    }

    /// Makes the commit fail with the first such cause, and frees the messages and requests.
    pub(crate) fn fail(&mut self, fault: Box<Fault>) {
        self.failure.get_or_insert(fault);
        self.messages = None;
        self.schedule_ids.clear();
        let requests = std::mem::take(&mut self.requests);
        self.release(requests.iter().map(StagedRequest::bytes).sum());
    }

    /// Returns the failure, if there is one.
    pub(crate) fn check(&self) -> Handled {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Fails unless all that the client has sent is staged.
    pub(crate) fn check_complete(&self) -> Handled {
        self.check()?;
        if self.n_unfinished > 0 {
            let text = "a message of the transaction was refused or is incomplete";
            return Err(Fault::link(TRANSACTION_ROLLBACK, text));
        }
        Ok(())
    }

    /// Fails unless a Service Bus client still has a token for each address that it has sent to.
    pub(crate) fn check_tokens(&self, bus: Option<&Bus>, now: Timestamp) -> Handled {
        let Some(bus) = bus else { return Ok(()) };
        for address in &self.addresses {
            bus.tokens.check_link(address, Role::Sender, now)?;
        }
        Ok(())
    }

    /// Empties a transaction that has ended or failed, and returns its settlements.
    pub(crate) fn take_settlements(&mut self) -> BTreeMap<DeliveryKey, StagedSettlement> {
        self.requests.clear();
        self.addresses.clear();
        self.release(self.bytes);
        std::mem::take(&mut self.settlements)
    }

    fn reserve<B: Broker>(&mut self, added: usize, client: &ClientState, broker: &B) -> Handled {
        let bytes = self.bytes + added;
        if bytes > TRANSACTION_BYTES_MAX {
            return Err(too_large("settlements and requests"));
        }
        let charge =
            self.charge.get_or_insert_with(|| ObjectCharge::for_transaction(client, broker));
        charge.grow_to(charge_for(bytes))?;
        self.bytes = bytes;
        Ok(())
    }

    fn release(&mut self, removed: usize) {
        self.bytes -= removed;
        if let Some(charge) = &mut self.charge {
            charge.shrink_to(charge_for(self.bytes));
        }
    }
}

fn charge_for(bytes: usize) -> usize {
    TRANSACTION_OVERHEAD_BYTES + bytes.next_multiple_of(TRANSACTION_OVERHEAD_BYTES)
}

fn fault_of(failure: StagingFailure) -> Box<Fault> {
    match failure {
        StagingFailure::TooLarge => too_large("messages"),
        StagingFailure::Bound(refusal) => refusal.into(),
        StagingFailure::Refused => {
            Fault::link(RESOURCE_LIMIT_EXCEEDED, "an exchange has no room for a message")
        }
    }
}

fn too_large(part: &str) -> Box<Fault> {
    let text = format!("the {part} of a transaction have at most {TRANSACTION_BYTES_MAX} bytes");
    Fault::link(RESOURCE_LIMIT_EXCEEDED, text)
}
