//! Findings about a queue's consumers and limits, which need no cluster.

use super::{Cause, Finding, LeaderFacts, count};
use leveret_model::drops::DropCause;
use leveret_model::session;
use leveret_model::view::{ConsumerFlow, ConsumerState, GroupFlow, QueueFlow};
use leveret_model::{Overflow, QueueSettings};

/// Adds the findings about length limits and waiting dead letters.
pub(super) fn limits(settings: &QueueSettings, leader: &LeaderFacts, findings: &mut Vec<Finding>) {
    let flow = &leader.flow;
    if flow.is_full {
        let limits = [(settings.max_length, "message"), (settings.max_length_bytes, "byte")];
        let limits = limits.into_iter().filter_map(|(max, unit)| Some(count(max?, unit)));
        let limits = limits.collect::<Vec<_>>().join(" or ");
        let effect = match settings.overflow {
            Overflow::DropHead => "drops its oldest message for each new one",
            Overflow::RejectPublish | Overflow::RejectPublishDlx => "rejects publishes",
        };
        findings.push(Cause::QueueFull.finding(
            format!("The queue is at its length limit of {limits}, and {effect}."),
            "Consume faster, or raise max-length or max-length-bytes.",
        ));
    }
    if flow.counts.dead > 0 {
        let (why, advice) = match leader.troubles.held_letters {
            Some(DropCause::DeadLetterCycle) => (
                " Their route is a cycle: it leads back to a queue that has expired or dropped \
                 them.",
                "Route them to a queue outside that cycle.",
            ),
            Some(_) => (
                " They have no route.",
                "Declare their target and bind it, or correct the exchange and the routing key.",
            ),
            None => (
                "",
                "Check that the dead-letter exchange routes them to queues that are up and have \
                 room.",
            ),
        };
        let letters = count(flow.counts.dead, "dead letter");
        let problem = format!("Its targets have not confirmed {letters}.{why}");
        findings.push(Cause::DeadLettersWaiting.finding(problem, advice));
    }
}

/// Adds the findings about deferred and delayed messages.
pub(super) fn parked(settings: &QueueSettings, leader: &LeaderFacts, findings: &mut Vec<Finding>) {
    if leader.n_deferred > 0 {
        findings.push(Cause::MessagesDelayed.finding(
            format!("Receivers have deferred {}.", count(leader.n_deferred, "message")),
            "A deferred message never becomes ready. Have the application receive it by its \
             sequence number, or list them with `leveret ctl browse QUEUE --delayed` and remove \
             them with `delete_messages`.",
        ));
    }
    let n_delayed = leader.flow.counts.delayed.saturating_sub(leader.n_deferred);
    if n_delayed > 0 {
        let advice = if settings.delays_for.is_some() {
            "Wait until they are due, or remove one with `leveret ctl cancel_delayed`."
        } else {
            "Wait for the delay to end, or list them with `leveret ctl browse QUEUE --delayed` and \
             remove them with `delete_messages` or `purge_queue`."
        };
        findings.push(
            Cause::MessagesDelayed
                .finding(format!("A delay holds back {}.", count(n_delayed, "message")), advice),
        );
    }
}

/// Adds the reasons why ready messages are not delivered.
pub(super) fn delivery(settings: &QueueSettings, flow: &QueueFlow, findings: &mut Vec<Finding>) {
    if !flow.is_delivering {
        return findings.push(Cause::LeaderChanging.finding(
            "The leader has just taken over, and delivers once the previous one has stopped.",
            "Wait a few seconds.",
        ));
    }
    // A stream retains its messages, so their number says nothing about its readers.
    let is_stream = settings.stream.is_some();
    if flow.counts.ready == 0 {
        return;
    }
    let ready = count(flow.counts.ready, "ready message");
    if flow.consumers.is_empty() {
        return findings.push(Cause::NoConsumer.finding(
            format!("The queue has {ready} and no consumer."),
            "Start a consumer, or check why the application has not subscribed.",
        ));
    }
    let in_state = |keep: fn(ConsumerState) -> bool| -> Vec<&ConsumerFlow> {
        flow.consumers.iter().filter(|consumer| keep(consumer.state)).collect()
    };
    let active = in_state(|state| state != ConsumerState::Waiting);
    let open = in_state(|state| state == ConsumerState::Open);
    let suspended = in_state(|state| state == ConsumerState::Suspended);
    let without_credit = in_state(|state| state == ConsumerState::NO_CREDIT);
    let full = in_state(|state| {
        matches!(state, ConsumerState::PrefetchFull(1..) | ConsumerState::ChannelPrefetchFull(_))
    });
    if let Some(first) = suspended.first() {
        findings.push(Cause::ConsumerUnreachable.finding(
            format!("The leader cannot reach the node of {}.", name(first, suspended.len())),
            "Start that node or repair the network; otherwise the consumer ends within a minute.",
        ));
    }
    let groups = flow.groups.as_ref().and_then(|groups| busy_groups(groups, flow.counts.ready));
    match (open.first(), full.first(), groups) {
        (None, Some(first), _) => findings.push(prefetch_full(first, &full)),
        (Some(_), _, Some(groups)) => findings.push(groups),
        (Some(first), ..) if !is_stream => findings.push(Cause::ConsumerNotReading.finding(
            format!(
                "The queue has {ready} although {} may take more: delivery is limited by the \
                 client's reading, the network or reads from disk.",
                name(first, open.len())
            ),
            "If the backlog does not shrink, check that the client reads its socket, or add consumers.",
        )),
        _ => {}
    }
    if open.is_empty()
        && let Some(first) = without_credit.first()
    {
        findings.push(Cause::PrefetchFull.finding(
            format!(
                "The queue has {ready}, but the client has granted no further credit to {}.",
                name(first, without_credit.len())
            ),
            "Check that the application is receiving; otherwise raise its link credit, prefetch \
             count or session window, or add consumers.",
        ));
    }
    let n_waiting = (flow.consumers.len() - active.len()) as u64;
    // In a stream, members that wait for their turn are normal.
    if n_waiting > 0
        && !is_stream
        && let Some(first) = active.first()
    {
        findings.push(Cause::SingleActiveConsumer.finding(
            format!(
                "Only the single active consumer '{}' gets messages, with {} in reserve.",
                first.tag,
                count(n_waiting, "consumer")
            ),
            "Speed that consumer up, or close its connection so that the next one takes over.",
        ));
    }
}

/// Returns a finding if message groups hold back all ready messages.
fn busy_groups(groups: &GroupFlow, n_ready: u64) -> Option<Finding> {
    if &*groups.header == session::QUEUE_ARGUMENT {
        return unowned_sessions(groups, n_ready);
    }
    let waiting = format!(
        "Message groups by the header '{}' hold back {} in {}, behind an unacknowledged or \
         delayed message of each",
        groups.header,
        count(groups.n_waiting, "message"),
        count(groups.n_blocked_groups, "group"),
    );
    if groups.n_waiting >= n_ready {
        return Some(Cause::GroupsBusy.finding(
            format!("{waiting}."),
            "Settle those messages sooner, or use more groups; more consumers do not help.",
        ));
    }
    groups.is_look_ahead_full.then(|| {
        let later = count(n_ready - groups.n_waiting, "later message");
        Cause::LookAheadFull.finding(
            format!("{waiting}. They fill the look-ahead, which blocks {later} of any group."),
            "Settle or reject the messages that block those groups, or give a busy group its own \
             queue.",
        )
    })
}

/// Returns a finding if sessions without a receiver hold back all ready messages.
fn unowned_sessions(sessions: &GroupFlow, n_ready: u64) -> Option<Finding> {
    let waiting = format!(
        "No receiver has accepted {} with {}",
        count(sessions.n_blocked_groups, "session"),
        count(sessions.n_waiting, "message"),
    );
    if sessions.is_look_ahead_full {
        return Some(Cause::LookAheadFull.finding(
            format!("{waiting}. The index of sessions is full, which blocks all later messages."),
            "Receive or delete the messages of the oldest sessions.",
        ));
    }
    (sessions.n_waiting >= n_ready).then(|| {
        Cause::GroupsBusy.finding(
            format!("{waiting}."),
            "Add session receivers, or close those whose sessions are empty.",
        )
    })
}

fn prefetch_full(first: &ConsumerFlow, all: &[&ConsumerFlow]) -> Finding {
    let limit = match first.state {
        ConsumerState::ChannelPrefetchFull(n) => format!("the channel's shared prefetch of {n}"),
        ConsumerState::PrefetchFull(n) => format!("prefetch {n}"),
        _ => "no prefetch".to_owned(),
    };
    let unacked = count(all.iter().map(|it| u64::from(it.unacked)).sum(), "unacknowledged message");
    Cause::PrefetchFull.finding(
        format!(
            "The prefetch is used up for {} ({limit}), with {unacked}.",
            name(first, all.len())
        ),
        "Check that the application acknowledges its messages; otherwise raise the prefetch or \
         add consumers.",
    )
}

/// Names the first of `n` consumers.
fn name(first: &ConsumerFlow, n: usize) -> String {
    match n {
        1 => format!("consumer '{}'", first.tag),
        n => format!("{n} consumers, such as '{}'", first.tag),
    }
}
