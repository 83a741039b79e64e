//! The transactions of a connection. Any of its sessions can work in any of them.
//!
//! Frames only add to a transaction or mark it as due. [`advance`] then commits or rolls it back,
//! with access to all sessions.
//!
//! | Module | Job |
//! |---|---|
//! | `work` | the messages, settlements and requests of one transaction |
//! | `commit` | the steps of a commit |
//! | `deliveries` | checks and settles a transaction's deliveries |
// spec: 4.4 transactional work

mod commit;
mod deliveries;
mod work;

use std::collections::{BTreeMap, BTreeSet};

use leveret_amqp10::condition::{
    RESOURCE_LIMIT_EXCEEDED, TRANSACTION_ROLLBACK, TRANSACTION_TIMEOUT, TRANSACTION_UNKNOWN_ID,
};
use leveret_amqp10::{DeliveryState, Outcome, Role, TransactionalState};
use leveret_codec::ReplyCode;
use leveret_frontend::contract::Broker;
use leveret_frontend::{ClientState, ErrorReply, Output, Unstored};
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::{BrokerError, ChannelKey, Confirm, Settlement, Timestamp};

use self::commit::Commit;
use crate::dialect::service_bus::condition::ENTITY_DISABLED;
use crate::fault::{Fault, Handled};
use crate::limits::{TRANSACTION_MS_MAX, TRANSACTIONS_MAX};
use crate::link::{put_outcome, reject};
use crate::sessions::Sessions;
use crate::shared::{Context, Receipt, channel_of};

pub(crate) use deliveries::delivery_lost;
pub(crate) use work::{DeliveryKey, StagedRequest, StagedSettlement, Work};

/// Names a transaction on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TransactionId {
    /// Tells the transactions of different connections apart. It is never 0.
    nonce: u32,
    /// The serial of the key under which the commit publishes.
    serial: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    open: BTreeMap<TransactionId, Box<Transaction>>,
    commits: BTreeMap<TransactionId, Box<Commit>>,
    /// The transactions that [`advance`] visits.
    due: BTreeSet<TransactionId>,
    deadlines: BTreeSet<(Timestamp, TransactionId)>,
    /// 0 until the first declare.
    nonce: u32,
}

/// A transaction whose commit has not begun.
#[derive(Debug)]
struct Transaction {
    /// The link that has declared it.
    coordinator: ChannelKey,
    work: Work,
    /// Set from its first operation until it times out.
    deadline: Option<Timestamp>,
    end: Option<End>,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Commit(Discharge),
    Rollback(Discharge),
    /// Its coordinator link has ended.
    Abandon,
}

/// The delivery that waits for the result of a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Discharge {
    pub(crate) link: ChannelKey,
    pub(crate) delivery_id: u32,
}

/// The part that a request to `$management` has in a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Enlistment {
    pub(crate) transaction: TransactionId,
    pub(crate) run: RequestRun,
}

/// The runs of such a request. Only the last has an effect, besides renewing locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestRun {
    /// It has arrived, and the client gets the response.
    Stage,
    /// The commit makes sure that it can succeed.
    Check,
    /// The commit's messages are stored.
    Apply,
}

impl TransactionId {
    /// No transaction has this id.
    pub(crate) const UNKNOWN: Self = Self { nonce: 0, serial: 0 };

    /// Reads a client's `txn-id`. One of another length names no transaction.
    pub(crate) fn from_wire(bytes: &[u8]) -> Self {
        let bits = bytes.try_into().map_or(0, u64::from_be_bytes);
        Self { nonce: (bits >> 32) as u32, serial: bits as u32 }
    }

    pub(crate) fn to_wire(self) -> [u8; 8] {
        (u64::from(self.nonce) << 32 | u64::from(self.serial)).to_be_bytes()
    }

    /// Returns the transaction that the state of a transfer names.
    #[inline]
    pub(crate) fn of(state: Option<&DeliveryState<'_>>) -> Option<Self> {
        let Some(DeliveryState::Transactional(state)) = state else { return None };
        Some(Self::from_wire(state.txn_id))
    }

    /// Tells the client the outcome that a message has in this transaction.
    pub(crate) fn put_outcome(
        self,
        receipt: Receipt,
        outcome: Outcome<'_>,
        channel: u16,
        out: &mut Output,
    ) {
        if !receipt.is_settled {
            let state = TransactionalState { txn_id: &self.to_wire(), outcome: Some(outcome) };
            put_outcome(receipt.delivery_id, 1, DeliveryState::Transactional(state), channel, out);
        }
    }
}

/// Begins a transaction of the coordinator link with this key.
pub(crate) fn declare<B: Broker>(
    coordinator: ChannelKey,
    cx: &mut Context<'_, B>,
) -> Handled<TransactionId> {
    let all = &mut cx.shared.transactions;
    if all.open.len() + all.commits.len() >= TRANSACTIONS_MAX {
        let text = format!("a connection has at most {TRANSACTIONS_MAX} open transactions");
        return Err(Fault::link(RESOURCE_LIMIT_EXCEEDED, text));
    }
    if all.nonce == 0 {
        all.nonce = u128::from_le_bytes(cx.broker.random()) as u32 | 1;
    }
    let work = Work::new(&cx.shared.client, &*cx.broker)?;
    let serial = cx.shared.next_key(0).incarnation;
    let id = TransactionId { nonce: cx.shared.transactions.nonce, serial };
    let transaction = Transaction { coordinator, work, deadline: None, end: None };
    cx.shared.transactions.open.insert(id, Box::new(transaction));
    Ok(id)
}

/// Checks that the client may still send what it has sent in an open transaction.
pub(crate) fn check_rights<B: Broker>(id: TransactionId, cx: &Context<'_, B>) -> Handled {
    let Some(Transaction { work, .. }) = cx.shared.transactions.open.get(&id).map(|it| &**it)
    else {
        return Ok(());
    };
    check_tokens(work, cx)?;
    let Some(messages) = &work.messages else { return Ok(()) };
    messages.check_rights(&cx.shared.client, &*cx.broker).map_err(|error| access_fault(error, cx))
}

fn check_tokens<B>(work: &Work, cx: &Context<'_, B>) -> Handled {
    let Some(bus) = &cx.shared.bus else { return Ok(()) };
    for address in &work.addresses {
        bus.tokens.check_link(address, Role::Sender, cx.now)?;
    }
    Ok(())
}

/// Returns the error for a destination that is forbidden or disabled.
fn access_fault<B>(error: BrokerError, cx: &Context<'_, B>) -> Box<Fault> {
    let reply = ErrorReply::from(error);
    if reply.code == ReplyCode::PRECONDITION_FAILED && cx.shared.bus.is_some() {
        return Fault::link(ENTITY_DISABLED, reply.text);
    }
    reply.into()
}

/// Answers a message that was just staged. A pre-settled one that has failed fails the commit.
pub(crate) fn answer_staged<B>(
    id: TransactionId,
    receipt: Receipt,
    channel: u16,
    cx: &mut Context<'_, B>,
) -> Handled {
    match cx.shared.transactions.find(id)?.finish_transfer() {
        Ok(outcome) => id.put_outcome(receipt, outcome, channel, cx.out),
        Err(_) if receipt.is_settled => {}
        Err(fault) => return reject(receipt, fault, channel, cx.out),
    }
    Ok(())
}

impl Transactions {
    /// Returns the work of an open transaction.
    pub(crate) fn find(&mut self, id: TransactionId) -> Handled<&mut Work> {
        Ok(&mut self.open.get_mut(&id).ok_or_else(unknown)?.work)
    }

    /// Like [`Self::find`], to add to it. That starts its timeout: Qpid JMS declares a transaction
    /// long before it has work.
    pub(crate) fn enter(&mut self, id: TransactionId, now: Timestamp) -> Handled<&mut Work> {
        let transaction = self.open.get_mut(&id).ok_or_else(unknown)?;
        if transaction.deadline.is_none() {
            let deadline = now.plus(TRANSACTION_MS_MAX);
            transaction.deadline = Some(deadline);
            self.deadlines.insert((deadline, id));
        }
        Ok(&mut transaction.work)
    }

    /// Makes the commit of a transaction fail, if it is open.
    pub(crate) fn fail(&mut self, id: TransactionId, fault: &Fault) {
        if let Ok(work) = self.find(id) {
            work.fail(Box::new(fault.clone()));
        }
    }

    /// Returns the settlement of a delivery by a transaction that is being committed.
    pub(crate) fn committing_settlement(
        &mut self,
        id: TransactionId,
        delivery: DeliveryKey,
    ) -> Option<&mut StagedSettlement> {
        self.commits.get_mut(&id)?.work.settlements.get_mut(&delivery)
    }

    /// Ends a transaction. [`advance`] answers the discharge.
    pub(crate) fn discharge(&mut self, id: TransactionId, fail: bool, by: Discharge) -> Handled {
        let transaction = self.open.get_mut(&id).filter(|transaction| transaction.end.is_none());
        let end = if fail { End::Rollback(by) } else { End::Commit(by) };
        transaction.ok_or_else(unknown)?.end = Some(end);
        self.due.insert(id);
        Ok(())
    }

    /// Rolls back the transactions of a coordinator link that ends, unless they are discharged.
    pub(crate) fn abandon(&mut self, coordinator: ChannelKey) {
        for (id, transaction) in &mut self.open {
            if transaction.coordinator == coordinator && transaction.end.is_none() {
                transaction.end = Some(End::Abandon);
                self.due.insert(*id);
            }
        }
    }

    /// Takes the result of a request's [`RequestRun::Stage`], which a commit may be waiting for.
    pub(crate) fn on_request_answered(&mut self, id: TransactionId) {
        if let Some(transaction) = self.open.get_mut(&id) {
            transaction.work.finish_request();
            self.due.extend(transaction.end.map(|_| id));
        }
    }

    /// Takes the result of a request that a commit has run.
    pub(crate) fn on_request_run(&mut self, id: TransactionId, result: Handled) {
        let Some(commit) = self.commits.get_mut(&id) else { unreachable!("a commit waits for it") };
        commit.on_request_run(result);
        self.due.insert(id);
    }

    /// Applies a queue's response if it is for a commit, and returns whether it is.
    #[inline]
    pub(crate) fn on_confirm<B: Broker>(
        &mut self,
        confirm: &Confirm,
        unstored: Option<Unstored>,
        client: &mut ClientState,
        broker: &B,
    ) -> bool {
        let id = TransactionId { nonce: self.nonce, serial: confirm.channel.incarnation };
        let Some(commit) = self.commits.get_mut(&id) else { return false };
        commit.on_confirm(confirm, unstored, client, broker);
        self.due.insert(id);
        true
    }

    /// Takes the result of a lookup if it is for a commit, and returns whether it is.
    pub(crate) fn on_found<B: Broker>(
        &mut self,
        key: ChannelKey,
        ticket: u64,
        result: &Result<Found, LookupError>,
        broker: &B,
    ) -> bool {
        let id = TransactionId { nonce: self.nonce, serial: key.incarnation };
        let Some(commit) = self.commits.get_mut(&id) else { return false };
        commit.on_found(ticket, result, broker);
        self.due.insert(id);
        true
    }

    /// Returns whether a transaction has scheduled the message with this id, and not stored it yet.
    pub(crate) fn is_scheduling(&self, id: TransactionId, schedule_id: u64) -> bool {
        let open = self.open.get(&id).map(|transaction| &transaction.work);
        let work = open.or_else(|| self.commits.get(&id).map(|commit| &commit.work));
        work.is_some_and(|work| work.schedule_ids.contains(&schedule_id))
    }

    /// Returns the numbers of the scheduled messages that a commit has cancelled in an entity.
    pub(crate) fn cancelled_by(&mut self, id: TransactionId, entity: &str) -> &mut BTreeSet<u64> {
        let Some(commit) = self.commits.get_mut(&id) else { unreachable!("it runs a request") };
        commit.work.cancelled.entry(entity.into()).or_default()
    }

    /// Returns whether the client has asked for a commit that is not complete.
    pub(crate) fn is_committing(&self) -> bool {
        !self.commits.is_empty()
            || self.open.values().any(|it| matches!(it.end, Some(End::Commit(_))))
    }

    /// Returns whether [`advance`] has work.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Returns when [`Self::expire`] is due.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        let renewals = self.commits.values().filter_map(|commit| commit.renew_at);
        renewals.chain(self.deadlines.first().map(|(at, _)| *at)).min()
    }

    /// Rolls back the transactions that are open for too long. Each stays known until its
    /// discharge, which reports the cause. Commits that wait renew their locks.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        for (id, commit) in &self.commits {
            if commit.renew_at.is_some_and(|at| at <= now) {
                self.due.insert(*id);
            }
        }
        while let Some(&(at, id)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.deadlines.remove(&(at, id));
            let Some(transaction) = self.open.get_mut(&id) else {
                unreachable!("a deadline ends with its transaction");
            };
            let text = format!("the transaction was open for {} s", TRANSACTION_MS_MAX / 1000);
            transaction.work.fail(Fault::link(TRANSACTION_TIMEOUT, text));
            transaction.deadline = None;
            self.due.insert(id);
        }
    }

    /// Forgets all transactions, after the sessions have closed and returned their deliveries.
    pub(crate) fn close(&mut self, client: &mut ClientState) {
        for commit in std::mem::take(self).commits.into_values() {
            commit.close(client);
        }
    }
}

/// Commits and rolls back the transactions that are due, as far as possible. The responder must
/// then serve the requests that they have made.
#[inline(never)]
pub(crate) fn advance<B: Broker>(sessions: &mut Sessions, cx: &mut Context<'_, B>) {
    while let Some(id) = cx.shared.transactions.due.pop_first() {
        if let Some(transaction) = cx.shared.transactions.open.remove(&id) {
            advance_open(id, transaction, sessions, cx);
        }
        let Some(mut commit) = cx.shared.transactions.commits.remove(&id) else { continue };
        match commit.advance(sessions, cx) {
            Ok(false) => _ = cx.shared.transactions.commits.insert(id, commit),
            Ok(true) => answer(commit.discharge, Ok(()), sessions, cx),
            Err(fault) => {
                // The client has not failed to process these deliveries.
                deliveries::roll_back(&mut commit.work, Settlement::Requeue, sessions, cx);
                answer(commit.discharge, Err(fault), sessions, cx);
            }
        }
    }
}

fn advance_open<B: Broker>(
    id: TransactionId,
    mut transaction: Box<Transaction>,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) {
    let work = &mut transaction.work;
    match transaction.end {
        // It has timed out.
        None => {
            deliveries::roll_back(work, Settlement::Requeue, sessions, cx);
            cx.shared.transactions.open.insert(id, transaction);
            return;
        }
        Some(End::Commit(_)) if work.awaits_requests() => {
            cx.shared.transactions.open.insert(id, transaction);
            return;
        }
        Some(End::Commit(discharge)) => {
            let key = ChannelKey { incarnation: id.serial, ..discharge.link };
            let commit = Commit::new(id, key, std::mem::take(work), discharge);
            cx.shared.transactions.commits.insert(id, Box::new(commit));
        }
        Some(End::Rollback(discharge)) => {
            deliveries::roll_back(work, Settlement::RequeueFailed, sessions, cx);
            answer(discharge, Ok(()), sessions, cx);
        }
        Some(End::Abandon) => deliveries::roll_back(work, Settlement::Requeue, sessions, cx),
    }
    if let Some(deadline) = transaction.deadline {
        cx.shared.transactions.deadlines.remove(&(deadline, id));
    }
}

/// Settles a discharge, unless its link has ended.
fn answer<B: Broker>(
    discharge: Discharge,
    mut result: Handled,
    sessions: &Sessions,
    cx: &mut Context<'_, B>,
) {
    let Some(channel) = channel_of(discharge.link) else { unreachable!("a link has a session") };
    if let Err(fault) = &mut result {
        // The SDKs of Service Bus choose their exception by the cause.
        if cx.shared.bus.is_none() && fault.condition != TRANSACTION_TIMEOUT {
            fault.condition = TRANSACTION_ROLLBACK;
        }
        cx.log(channel, "discharge", fault);
    }
    if sessions.is_attached(discharge.link) {
        let state = match &result {
            Ok(()) => DeliveryState::Accepted,
            Err(fault) => DeliveryState::Rejected(Some(fault.to_error())),
        };
        put_outcome(discharge.delivery_id, 1, state, channel, cx.out);
    }
}

fn unknown() -> Box<Fault> {
    Fault::link(TRANSACTION_UNKNOWN_ID, "the connection has no such open transaction")
}
