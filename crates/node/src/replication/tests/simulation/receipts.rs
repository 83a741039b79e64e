//! The simulator with receipts and visibility timeouts switched on.
//!
//! Consumers give a reason for each rejection and requeue, and a delay for each requeue. Every
//! second queue has a visibility timeout, and clients never settle the deliveries of such a queue
//! that they hold when the faults end. Every third seed adds message groups.

use super::actions::Action;
use super::plan::{Feature, Kind, Plan};
use super::socket::{Arg, Incoming, Socket};
use super::{env_number, simulate_with};
use crate::testing::amqp::table;

/// The visibility timeout of a queue that has one, in milliseconds.
pub(super) const VISIBILITY_MS: u64 = 1_500;

/// The delay of an annotated requeue, in milliseconds.
pub(super) const DELAY_MS: u64 = 400;

/// The bytes that precede the receipt in a delivery's properties.
const RECEIPT_FIELD: &[u8] = b"x-receiptS\0\0\0\x20";

/// Returns the reason that consumers give for a message.
pub(super) fn reason(number: usize) -> String {
    format!("reason-{number}-")
}

/// Returns the receipt of a delivery, if it has one.
pub(super) fn receipt_of(delivery: &Incoming) -> Option<String> {
    let properties = &delivery.properties;
    let at = properties.windows(RECEIPT_FIELD.len()).position(|it| it == RECEIPT_FIELD)?;
    Some(String::from_utf8(properties[at + RECEIPT_FIELD.len()..][..0x20].to_vec()).unwrap())
}

/// Annotates the delivery of a message with its reason and the delay.
pub(super) fn annotate(socket: &mut Socket, channel: u8, receipt: &str, number: usize) {
    let address = [Arg::Short(0), Arg::Name(""), Arg::Name("amq.leveret.delivery"), Arg::Bits(0)];
    socket.method(channel, (60, 40), &address);
    let headers = table(&[
        ("x-receipt", receipt.into()),
        ("x-reason", reason(number).as_str().into()),
        ("x-delay", (DELAY_MS as i32).into()),
    ]);
    socket.content(channel, 0x2000, &[Arg::Table(&headers)], b"");
}

fn switch_on(plan: &mut Plan, seed: u64) {
    plan.has_receipts = true;
    if seed.is_multiple_of(3) {
        plan.add_groups();
    }
    plan.actions.extend([Action::Requeue, Action::Reject].repeat(3));
    for queue in plan.shared_queues() {
        if plan.queues[queue].kind != Kind::Stream && (seed + queue as u64).is_multiple_of(2) {
            plan.queues[queue].features.push(Feature::TimesOut);
        }
    }
}

#[test]
fn invariants_hold_with_receipts_and_visibility_timeouts() {
    let (first, n) = (env_number("LEVERET_SEED", 0), env_number("LEVERET_SEEDS", 150));
    let (mut failures, mut n_reasons, mut n_timeouts) = (String::new(), 0, 0);
    for seed in first..first + n {
        let report = simulate_with(seed, n == 1, |plan| switch_on(plan, seed));
        n_reasons += report.n_reasons;
        n_timeouts += report.n_timeouts;
        if let Some(violation) = report.violation {
            failures += &format!("{}seed {seed}: {violation}\n", report.trace);
        }
    }
    eprintln!("{n_reasons} dead letters with a reason, {n_timeouts} timeouts");
    assert!(failures.is_empty(), "run a single seed to see its trace\n{failures}");
    assert!(n < 100 || n_reasons.min(n_timeouts) > n, "the runs exercise too little");
}
