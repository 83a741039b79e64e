//! Findings about a queue's pause, its requeue loops and its lost dead letters.

use super::{Cause, Finding, count, period};
use crate::timestamp::date_and_time;
use leveret_model::command::Pause;
use leveret_model::drops::DropCause;
use leveret_model::settings::DeadLetterStrategy;
use leveret_model::view::holders::{LostLetters, RequeueLoop, Troubles};
use leveret_model::{Overflow, QueueSettings, Timestamp};

/// How long a loss of dead letters is reported, in milliseconds.
pub(super) const LOSS_REPORTED_MS: u64 = 15 * 60_000;

const GROUP_REQUEUE_ADVICE: &str = "The stored offset of its group cannot pass it. Fix the \
    consumer, or give it the arguments x-delivery-limit and x-dead-letter-exchange.";

/// Returns the finding of a pause. Every node uses the same words.
pub(crate) fn paused(Pause { by, at }: &Pause, settings: &QueueSettings) -> Finding {
    let warning = pause_warning(settings).map(|text| format!(" {text}")).unwrap_or_default();
    Cause::Paused.finding(
        format!("Deliveries were paused by '{by}' at {} UTC.{warning}", date_and_time(*at)),
        "Resume them with `leveret queue resume QUEUE`.",
    )
}

/// Returns a sentence about the settings by which a paused queue loses or refuses messages.
pub(crate) fn pause_warning(settings: &QueueSettings) -> Option<String> {
    let fate = if settings.dead_letter.is_some() { "dead-letters" } else { "drops" };
    let mut effects = Vec::new();
    if let Some(ms) = settings.message_ttl {
        effects.push(format!("{fate} messages after its TTL of {ms} ms"));
    }
    if settings.max_length.is_some() || settings.max_length_bytes.is_some() {
        effects.push(match settings.overflow {
            Overflow::DropHead => format!("{fate} its oldest messages at its length limit"),
            _ => "rejects publishes at its length limit".to_owned(),
        });
    }
    if settings.stream.is_some() {
        effects.push("removes the messages beyond its retention limits".to_owned());
    }
    let effects = effects.join(", and ");
    (!effects.is_empty()).then(|| format!("While it is paused, the queue still {effects}."))
}

/// Returns the findings about the consumers that only the queue's leader can make.
pub(crate) fn of_consumers(
    troubles: &Troubles,
    n_ready: u64,
    is_stream: bool,
) -> impl Iterator<Item = Finding> {
    let mut findings = Vec::new();
    if let Some(found) = &troubles.requeue_loop {
        findings.push(requeue_loop(found, is_stream));
    }
    if let Some(wait) = &troubles.blocked_group {
        findings.push(Cause::DeadLettersWaiting.finding(
            format!("The {wait}."),
            "Route the letter to another queue that is up and has room: add a binding, or restart \
             the members with another x-dead-letter-exchange or x-dead-letter-routing-key.",
        ));
    }
    if n_ready > 0
        && let Some(tag) = &troubles.released
    {
        findings.push(Cause::ConsumerReleased.finding(
            format!(
                "Consumer '{tag}' gets nothing since an operator released its messages, or they \
                 timed out."
            ),
            "Restart it. It is also served again once it settles one of those messages.",
        ));
    }
    findings.into_iter()
}

/// Returns a finding if a requeued message holds back a stream's group, and is in no loop yet.
pub(super) fn requeuing_group(troubles: &Troubles) -> Option<Finding> {
    if troubles.requeue_loop.is_some() {
        return None;
    }
    let wait = troubles.requeuing_group.as_ref()?;
    Some(Cause::RequeueLoop.finding(format!("The {wait}."), GROUP_REQUEUE_ADVICE))
}

fn requeue_loop(found: &RequeueLoop, is_stream: bool) -> Finding {
    let by = match (&found.by, found.n_consumers) {
        (None, _) => "by a client of basic.get".to_owned(),
        (Some(by), 1) => format!("by consumer '{}' (user '{}')", by.tag, by.user),
        (Some(by), _) => format!(
            "by changing or reconnecting consumers, last by '{}' (user '{}')",
            by.tag, by.user
        ),
    };
    let time = period(found.last_at.since(found.first_at));
    let advice = if is_stream {
        GROUP_REQUEUE_ADVICE
    } else {
        "Fix the consumer, or give the queue a requeue-limit and a dead-letter exchange. \
         `leveret queue unacked QUEUE` shows the message while it is held."
    };
    let problem = format!("One message was requeued {} times in {time}, {by}.", found.n_requeues);
    Cause::RequeueLoop.finding(problem, advice)
}

/// Returns a finding if the dead-letter exchange is missing, or dead letters were lost recently.
pub(super) fn dead_letters(
    settings: &QueueSettings,
    is_exchange_missing: bool,
    lost: Option<LostLetters>,
    now: Timestamp,
) -> Option<Finding> {
    let target = settings.dead_letter.as_ref()?;
    let exchange = if target.exchange.is_empty() { "amq.default" } else { &*target.exchange };
    let lost = lost.filter(|lost| now.since(lost.last_at) < LOSS_REPORTED_MS);
    let tally = lost.map(|lost| {
        let ago = period(now.since(lost.last_at));
        format!(" The queue has lost {}, the last {ago} ago.", count(lost.n, "dead letter"))
    });
    let tally = tally.unwrap_or_default();
    if is_exchange_missing {
        let waits = settings.dead_letter_strategy == DeadLetterStrategy::AtLeastOnce;
        let fate = if waits { "stay in the queue" } else { "are lost" };
        return Some(Cause::DeadLetterExchangeMissing.finding(
            format!(
                "The dead-letter exchange '{exchange}' does not exist, so dead letters {fate}.{tally}"
            ),
            "Declare that exchange and bind a queue to it, or correct the queue's setting.",
        ));
    }
    let (problem, advice) = match lost?.cause {
        DropCause::DeadLetterCycle => (
            "led dead letters back to a queue that had expired or dropped them".to_owned(),
            "Route them to a queue outside that cycle.",
        ),
        DropCause::DeadLetterRefused => (
            "led dead letters to a queue that refused them".to_owned(),
            "Make room in that queue, or use the dead-letter strategy at-least-once.",
        ),
        _ => (
            target.routing_key.as_ref().map_or_else(
                || "had no binding for the dead letters' routing keys".to_owned(),
                |key| format!("had no binding for the routing key '{key}'"),
            ),
            "Bind a queue to that exchange, or correct the dead-letter routing key.",
        ),
    };
    let problem = format!("The dead-letter exchange '{exchange}' {problem}.{tally}");
    Some(Cause::DeadLettersLost.finding(problem, advice))
}
