//! The requests to `$management` that belong to a transaction.
//!
//! One that changes something is checked and answered at once, and kept as it has arrived. The
//! commit checks it again, and runs it after the messages are stored. The check of a settlement or
//! of a session's state is the renewal of its lock.

use leveret_amqp10::condition::NOT_ALLOWED;
use leveret_amqp10::{Map, Message, Value};
use leveret_frontend::contract::Broker;
use leveret_model::queue::lookup::Lookup;
use leveret_model::session::SessionCall;

use super::cancellation::CancelRun;
use super::operation::{Operation, Step, sequence_numbers, session_state};
use super::response::Reply;
use crate::dialect::service_bus::{Place, Request, settlement};
use crate::fault::{Fault, Handled};
use crate::receipt::{Enlistment, RequestRun, TransactionId};
use crate::shared::{Context, Shared};
use crate::transactions::StagedRequest;

/// The operations that a transaction affects. The .NET SDK names its transaction in every request,
/// and the others run at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Schedule,
    Cancel,
    SetState,
    Settle,
    Rule,
}

impl Change {
    fn of(request: &Request) -> Option<Self> {
        let fields = Message::decode(&request.payload).ok()?.head.application_properties;
        let name = fields.get("operation").and_then(Value::as_text)?;
        match name.strip_prefix("com.microsoft:").unwrap_or(name) {
            "schedule-message" => Some(Self::Schedule),
            "cancel-scheduled-message" => Some(Self::Cancel),
            "set-session-state" => Some(Self::SetState),
            "update-disposition" => Some(Self::Settle),
            "add-rule" | "remove-rule" => Some(Self::Rule),
            _ => None,
        }
    }
}

impl<B: Broker> Operation<'_, '_, B> {
    /// Starts a request that must have no effect yet. Returns `None` for one that runs as usual.
    pub(super) fn start_enlisted(
        &mut self,
        request: &Request,
        place: &Place,
        body: Map<'_>,
    ) -> Option<Handled<Step>> {
        let enlistment = request.enlistment.filter(|own| own.run != RequestRun::Apply)?;
        Some(match Change::of(request)? {
            Change::Schedule => self.schedule(place, body, Some(enlistment.transaction)),
            Change::Cancel => self.check_cancel(place, body, enlistment.transaction),
            Change::SetState => self.check_state(place, body),
            Change::Settle => self.check_settlement(place, body),
            Change::Rule => Err(Fault::link(NOT_ALLOWED, "A transaction cannot change rules.")),
        })
    }

    fn check_cancel(&mut self, place: &Place, body: Map<'_>, id: TransactionId) -> Handled<Step> {
        let mut numbers = sequence_numbers(body)?;
        numbers.retain(|number| !self.cx.shared.transactions.is_scheduling(id, *number));
        self.cancel_scheduled(place, numbers, CancelRun::Search)
    }

    /// Runs a commit's cancellation, which fails if a message has fallen due since its check.
    pub(super) fn apply_cancel(
        &mut self,
        place: &Place,
        body: Map<'_>,
        id: TransactionId,
    ) -> Handled<Step> {
        let mut numbers = sequence_numbers(body)?;
        // A transaction may name a message twice, and the search would miss it the second time.
        let cancelled = self.cx.shared.transactions.cancelled_by(id, &place.name);
        numbers.retain(|number| !cancelled.contains(number));
        let step = self.cancel_scheduled(place, numbers.clone(), CancelRun::Whole)?;
        self.cx.shared.transactions.cancelled_by(id, &place.name).extend(numbers);
        Ok(step)
    }

    fn check_state(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let state = session_state(body)?;
        let queue = self.readable(place)?;
        let owner = self.with_session(queue, body, |_, owner, _| Ok(owner))?;
        Lookup::Session(SessionCall::SetState { owner, state }).check()?;
        self.renew_session(place, body)
    }

    fn check_settlement(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let queue = self.readable(place)?;
        settlement::check_supported(&settlement::of_request(body)?, queue, &*self.cx.broker)?;
        self.renew_locks(place, body)
    }
}

/// Passes a request's result to its transaction. Returns the client's response, if it gets one.
pub(super) fn finish<B: Broker>(
    request: &Request,
    result: Handled<Reply>,
    cx: &mut Context<'_, B>,
) -> Option<Handled<Reply>> {
    let Some(Enlistment { transaction, run }) = request.enlistment else { return Some(result) };
    if run != RequestRun::Stage {
        cx.shared.transactions.on_request_run(transaction, result.map(drop));
        return None;
    }
    cx.shared.transactions.on_request_answered(transaction);
    let Some(change) = Change::of(request) else { return Some(result) };
    let result = match change {
        // Its messages are staged.
        Change::Schedule => result,
        _ => result.and_then(|_| keep(request, change, transaction, cx)),
    };
    if let Err(fault) = &result {
        cx.shared.transactions.fail(transaction, fault);
    }
    Some(result)
}

fn keep<B: Broker>(
    request: &Request,
    change: Change,
    transaction: TransactionId,
    cx: &mut Context<'_, B>,
) -> Handled<Reply> {
    let staged = StagedRequest {
        request: request.copy_for(Enlistment { transaction, run: RequestRun::Check }),
        is_settlement: change == Change::Settle,
        has_lock: matches!(change, Change::Settle | Change::SetState),
    };
    let Shared { client, transactions, .. } = &mut *cx.shared;
    transactions.enter(transaction, cx.now)?.stage_request(staged, client, &*cx.broker)?;
    Ok(Reply::empty())
}
