//! The dialect of RabbitMQ 4.
// rabbitmq: AMQP 1.0

mod address;
mod filter;
mod management;
mod terminus;

use leveret_amqp10::condition::{
    INVALID_FIELD, NOT_IMPLEMENTED, PRECONDITION_FAILED, RESOURCE_LIMIT_EXCEEDED,
};
use leveret_amqp10::{
    Additions, Attach, Converted, DeliveryState, Interleaved, MapBuf, Modified, Outbound, Stored,
    Value, to_table,
};
use leveret_codec::{Properties, SHORT_STRING_MAX};
use leveret_frontend::RefusalReason;
use leveret_model::{Record, Settlement, Timestamp};

use super::service_bus::locks::LockToken;
use super::{Dialect, History, LinkPlan, Pairing, PlanContext, SettlementPlan, TagBuffer};
use crate::fault::{Fault, Handled};

#[derive(Debug)]
pub(crate) struct RabbitMq;

impl Dialect for RabbitMq {
    fn plan_link(&self, attach: &Attach<'_>, env: &PlanContext<'_>) -> Handled<LinkPlan> {
        terminus::plan(attach, env)
    }

    fn queue_address(&self, name: &str) -> String {
        address::of_queue(name)
    }

    fn route(&self, message: &Converted<'_>, out: &mut Vec<u8>) -> Handled {
        let missing = || Fault::link(PRECONDITION_FAILED, "an anonymous link needs `to`");
        address::write_target(message.to.ok_or_else(missing)?, out)
            .map_err(|fault| Box::new(Fault { condition: PRECONDITION_FAILED, ..*fault }))
    }

    fn refusal(&self, queue: Option<&str>, reason: RefusalReason) -> (Box<Fault>, MapBuf) {
        let (condition, problem) = match reason {
            RefusalReason::MaxLength => (RESOURCE_LIMIT_EXCEEDED, "exceeded its maximum length"),
            RefusalReason::Unavailable => (PRECONDITION_FAILED, "is unavailable"),
            RefusalReason::SessionRequired => (PRECONDITION_FAILED, "requires a group-id"),
        };
        let subject = queue.map_or_else(|| "a target".to_owned(), |it| format!("queue '{it}'"));
        let info = MapBuf::new(|map| {
            if let Some(name) = queue {
                map.entry("queue", name);
            }
            map.entry("reason", Value::Symbol(reason.as_str()));
        });
        (Fault::link(condition, format!("{subject} {problem}")), info)
    }

    fn settlement(&self, outcome: &DeliveryState<'_>, now: Timestamp) -> Handled<SettlementPlan> {
        let how = match outcome {
            DeliveryState::Accepted => Settlement::Ack,
            DeliveryState::Released => Settlement::Requeue,
            DeliveryState::Rejected(_) => Settlement::RejectFailed,
            DeliveryState::Modified(modified) => return settlement_of_modified(modified, now),
            _ => {
                return Err(Fault::link(NOT_IMPLEMENTED, "the delivery state is not an outcome"));
            }
        };
        Ok(SettlementPlan::plain(how))
    }

    fn encode<'a>(
        &self,
        converter: &'a mut Outbound,
        (stored, _): (&Stored<'a>, &Record<'_>),
        History { is_redelivered, n_failed, .. }: History,
    ) -> Interleaved<'a> {
        let has_died = || {
            Properties::new(stored.properties)
                .headers()
                .is_some_and(|it| it.get("x-death").is_some())
        };
        let first_acquirer = !is_redelivered && n_failed == 0 && !has_died();
        let additions =
            Additions { delivery_count: n_failed, first_acquirer, ..Additions::default() };
        converter.interleave(stored, &additions)
    }

    fn marks_each_message(&self) -> bool {
        false
    }

    fn delivery_tag<'t>(&self, count: u32, _: LockToken, buffer: &'t mut TagBuffer) -> &'t [u8] {
        let tag = &mut buffer[..size_of::<u32>()];
        tag.copy_from_slice(&count.to_be_bytes());
        tag
    }

    fn activity(&self, is_active: bool) -> MapBuf {
        MapBuf::new(|map| map.entry("rabbitmq:active", is_active))
    }

    fn pairing(&self) -> Pairing {
        Pairing::Name
    }
}

fn settlement_of_modified(modified: &Modified<'_>, now: Timestamp) -> Handled<SettlementPlan> {
    let how = match (modified.undeliverable_here, modified.delivery_failed) {
        (false, false) => Settlement::Requeue,
        (false, true) => Settlement::RequeueFailed,
        (true, false) => Settlement::Reject,
        (true, true) => Settlement::RejectFailed,
    };
    let annotations = modified.message_annotations;
    let is_key = |key: &str| key.starts_with("x-") && key.len() <= SHORT_STRING_MAX;
    if !annotations.iter().all(|(key, _)| key.as_text().is_some_and(is_key)) {
        let text = "the key of an annotation must start with 'x-' and have at most 255 bytes";
        return Err(Fault::link(INVALID_FIELD, text));
    }
    let due = annotations.get("x-opt-delivery-time").and_then(Value::as_timestamp);
    let delay_ms = due.and_then(|at| u64::try_from(at).ok()?.checked_sub(now.0));
    let delay_ms = delay_ms.filter(|ms| *ms > 0 && !modified.undeliverable_here);
    Ok(SettlementPlan { how, delay_ms, headers: to_table(annotations).to_bytes(), reason: None })
}
