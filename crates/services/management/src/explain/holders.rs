//! Tells stuck consumers from slow ones, and turns them into findings.
//!
//! Each node [assesses](assess) the holders among its clients. Whether silence means that one is
//! stuck depends on the pace of the queue's other holders, so that is [decided](mark_stuck) once
//! those of all nodes are known.

use super::{Cause, Explanation, Finding, count, period};
use crate::sort;
use leveret_api::Holder;
use leveret_model::Timestamp;
use leveret_model::view::holders::HolderView;

/// The shortest time without a settlement after which a holder is stuck, in milliseconds.
const STUCK_MS: u64 = 20_000;

/// How many times the usual time for an ack must pass as well.
const PATIENCE: u64 = 4;

/// The recent requeues from which a holder without a recent ack is reported.
const REQUEUES_MIN: u64 = 10;

/// The most holders that an explanation names.
const NAMED_MAX: usize = 5;

const STUCK: &str = "stuck";
const OVERDUE: &str = "overdue";
const REQUEUING: &str = "requeuing";

/// Returns the figures and the state of a holder, without its names.
pub(crate) fn assess(view: &HolderView, now: Timestamp) -> Holder {
    let progress = &view.progress;
    let age = |at: Option<Timestamp>| at.map(|at| now.since(at));
    let oldest_ms = age(view.oldest);
    let last_ack_ms = age(progress.last_ack);
    let last_sign = view.oldest.max(progress.last_settle).max(progress.kept_alive);
    let is_kept_alive = age(progress.kept_alive).is_some_and(|ms| ms < STUCK_MS);
    let is_late = oldest_ms.is_some_and(|ms| ms >= STUCK_MS.max(PATIENCE * progress.hold_ms));
    let state = match view.n_unacked {
        0 if view.is_released => "released",
        _ if progress.n_recently_requeued >= REQUEUES_MIN && progress.n_recently_acked == 0 => {
            REQUEUING
        }
        _ if view.is_oldest_overtaken && is_late && !is_kept_alive => OVERDUE,
        0 if progress.n_recently_acked == 0 => "idle",
        _ => "working",
    };
    let rate = |n: u64| (n as f64 * 100_000.0 / progress.recent_ms.max(1) as f64).round() / 100.0;
    // The pace of a holder that has long been silent must not excuse the others for ever.
    let is_pace_current = last_ack_ms.is_some_and(|ms| ms <= 2 * PATIENCE * progress.pace_ms);
    Holder {
        state: state.to_owned(),
        unacked: view.n_unacked,
        oldest_delivery: view.oldest.map(|at| at.0),
        oldest_delivery_age_ms: oldest_ms,
        acks: progress.n_acked,
        ack_rate: rate(progress.n_recently_acked),
        last_ack: progress.last_ack.map(|at| at.0),
        last_ack_age_ms: last_ack_ms,
        requeues: progress.n_requeued,
        requeue_rate: rate(progress.n_recently_requeued),
        silent_ms: if view.n_unacked > 0 { age(last_sign).unwrap_or(0) } else { 0 },
        pace_ms: if is_pace_current { progress.pace_ms } else { 0 },
        ..Holder::default()
    }
}

/// Clears the signs of trouble of a stream's reader that has prefetch left. It may acknowledge only
/// when it needs more, and keeps no message from others.
pub(crate) fn excuse_reader(holder: &mut Holder) {
    if holder.unacked < holder.prefetch_count.into() {
        holder.silent_ms = 0;
        if holder.state == OVERDUE {
            "working".clone_into(&mut holder.state);
        }
    }
}

/// Returns whether a holder can lead to a finding, or prevent one.
pub(crate) fn matters(holder: &Holder) -> bool {
    holder.silent_ms.max(PATIENCE * holder.pace_ms) >= STUCK_MS
        || matches!(&*holder.state, OVERDUE | REQUEUING)
}

/// Marks those of a queue's holders that have been silent for much longer than any needs.
pub(crate) fn mark_stuck(holders: &mut [Holder]) {
    let pace_ms = holders.iter().map(|holder| holder.pace_ms).max().unwrap_or(0);
    let limit_ms = STUCK_MS.max(PATIENCE * pace_ms);
    for holder in holders.iter_mut().filter(|holder| holder.silent_ms >= limit_ms) {
        STUCK.clone_into(&mut holder.state);
    }
}

/// Adds the findings about a queue's holders to the merged explanation of all nodes.
pub(crate) fn add_findings(explanation: &mut Explanation, holders: &[Holder]) {
    let has = |cause| explanation.findings.iter().any(|finding| finding.cause == cause);
    let has_loop = has(Cause::RequeueLoop);
    let has_released = has(Cause::ConsumerReleased);
    let mut found: Vec<_> = holders.iter().filter_map(|it| finding(it, has_loop)).collect();
    sort::by_key(&mut found, |finding| finding.cause);
    let n_further = found.len().saturating_sub(NAMED_MAX) as u64;
    found.truncate(NAMED_MAX);
    if n_further > 0
        && let Some(last) = found.last_mut()
    {
        last.problem += &format!(" The list leaves out {}.", count(n_further, "further consumer"));
    }
    if has_loop || has_released || !found.is_empty() {
        // These name any consumer that is busy, which would point away from the culprit.
        let is_vague = |cause| matches!(cause, Cause::PrefetchFull | Cause::ConsumerNotReading);
        explanation.findings.retain(|finding| !is_vague(finding.cause));
    }
    explanation.findings.extend(found);
    sort::by_key(&mut explanation.findings, |finding| finding.cause);
}

/// While the queue `has_loop`, every holder that requeues is a suspect.
fn finding(holder: &Holder, has_loop: bool) -> Option<Finding> {
    let name = name(holder);
    let id = &holder.id;
    // Only a name that needs no quoting is safe to paste into a shell.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let queue = Some(&*holder.queue.name).filter(|it| it.chars().all(is_plain)).unwrap_or("QUEUE");
    let release =
        format!("`leveret queue release {queue} {id}` requeues its messages (not in a stream)");
    let oldest = period(holder.oldest_delivery_age_ms.unwrap_or(0));
    let unacked = count(holder.unacked, "unacknowledged message");
    Some(match &*holder.state {
        STUCK if holder.last_ack.is_none() => Cause::ConsumerStuck.finding(
            format!("{name} has never acknowledged a message. It holds {unacked}, for {oldest}."),
            format!("Unless it is in a long job, fix or restart it; {release}."),
        ),
        STUCK => Cause::ConsumerStuck.finding(
            format!(
                "{name} holds {unacked}, and has settled none for {}.",
                period(holder.silent_ms)
            ),
            format!("Unless it is in a long job, restart it; {release}."),
        ),
        OVERDUE => Cause::DeliveryOverdue.finding(
            format!("{name} has held a message for {oldest}, while it acknowledged later ones."),
            format!("Find it with `leveret queue unacked {queue}`; {release}."),
        ),
        state if state == REQUEUING || has_loop && holder.requeue_rate > 0.0 => {
            let requeues = holder.requeue_rate;
            let acks = holder.ack_rate;
            Cause::ConsumerRequeuing.finding(
                format!("{name} requeues {requeues:.1} messages/s, and acknowledges {acks:.1}/s."),
                "Look for the error in that application's log. If the queue has a visibility \
                 timeout, the consumer may hang instead: each timeout counts as a requeue.",
            )
        }
        _ => return None,
    })
}

/// Names a holder at the start of a sentence.
fn name(holder: &Holder) -> String {
    let subject = match (&holder.consumer_tag, &*holder.kind) {
        (Some(tag), _) => format!("Consumer '{tag}'"),
        (None, "get") => "A client of basic.get".to_owned(),
        (None, _) => "A cancelled consumer".to_owned(),
    };
    let connection = holder.user_provided_name.as_ref().or(holder.connection_name.as_ref());
    let connection = connection.map(|name| format!("connection '{name}', ")).unwrap_or_default();
    format!("{subject} ({connection}user '{}')", holder.user)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_model::view::holders::Progress;

    const NOW: Timestamp = Timestamp(10_000_000);

    fn ago(seconds: u64) -> Timestamp {
        Timestamp(NOW.0 - seconds * 1000)
    }

    /// Holds two messages for `held` seconds. `acked` is the age of its last ack, and its pace.
    fn worker(held: u64, acked: Option<(u64, u64)>) -> HolderView {
        let (last_ack, pace_ms) = (acked.map(|it| ago(it.0)), acked.map_or(0, |it| it.1 * 1000));
        let progress = Progress {
            last_ack,
            last_settle: last_ack,
            pace_ms,
            hold_ms: pace_ms,
            recent_ms: 10_000,
            ..Progress::default()
        };
        HolderView { n_unacked: 2, oldest: Some(ago(held)), progress, ..HolderView::default() }
    }

    fn judge(views: &[HolderView]) -> Vec<Holder> {
        let named = |(n, view)| Holder { consumer_tag: Some(format!("c{n}")), ..assess(view, NOW) };
        let mut holders: Vec<_> = views.iter().enumerate().map(named).collect();
        mark_stuck(&mut holders);
        holders
    }

    fn states(views: &[HolderView]) -> Vec<String> {
        judge(views).into_iter().map(|holder| holder.state).collect()
    }

    #[test]
    fn silence_counts_against_the_pace_of_the_queue() {
        assert_eq!(states(&[worker(19, None), worker(20, None)]), ["working", STUCK]);
        let (quick, slow) = (worker(1, Some((1, 1))), worker(50, Some((50, 60))));
        assert_eq!(states(&[quick, worker(40, Some((40, 1)))]), ["working", STUCK]);
        assert_eq!(states(&[slow.clone(), worker(200, None)]), ["working", "working"]);
        assert_eq!(states(&[slow, worker(240, None)]), ["working", STUCK]);
        // A long prefetch makes deliveries old, although the consumer keeps up its pace.
        assert_eq!(states(&[worker(600, Some((1, 1)))]), ["working"]);
    }

    #[test]
    fn delivery_that_later_ones_overtake_is_overdue_unless_it_is_kept_alive() {
        let mut view = HolderView { is_oldest_overtaken: true, ..worker(30, Some((1, 1))) };
        assert_eq!(states(&[view.clone()]), [OVERDUE]);
        view.progress.kept_alive = Some(ago(5));
        assert_eq!(states(&[view]), ["working"]);
    }

    #[test]
    fn stream_reader_is_stuck_only_without_prefetch_left() {
        for (prefetch_count, silent_ms) in [(3, 0), (2, 30_000)] {
            let mut holder = Holder { prefetch_count, ..assess(&worker(30, None), NOW) };
            excuse_reader(&mut holder);
            assert_eq!((holder.silent_ms, matters(&holder)), (silent_ms, silent_ms > 0));
        }
    }

    #[test]
    fn culprits_replace_the_finding_that_names_any_busy_consumer() {
        let busy = Cause::PrefetchFull.finding("such as 'c0'", "");
        let mut explanation = Explanation { summary: None, findings: vec![busy.clone()] };
        let mut views = vec![worker(1, Some((1, 1)))];
        add_findings(&mut explanation, &judge(&views));
        assert_eq!(explanation.findings, [busy]);

        views.push(worker(1, None));
        views[1].progress.n_recently_requeued = REQUEUES_MIN;
        views.push(worker(40, None));
        add_findings(&mut explanation, &judge(&views));
        let [stuck, requeuing] = &explanation.findings[..] else { panic!("{explanation:?}") };
        assert!(stuck.problem.starts_with("Consumer 'c2' (user '') has never"), "{stuck:?}");
        assert!(requeuing.problem.contains("'c1' (user '') requeues 1.0 messages/s"));
    }

    #[test]
    fn only_the_first_culprits_are_named() {
        let mut explanation = Explanation { summary: None, findings: Vec::new() };
        add_findings(&mut explanation, &judge(&vec![worker(40, None); NAMED_MAX + 2]));
        assert_eq!(explanation.findings.len(), NAMED_MAX);
        assert!(explanation.findings[NAMED_MAX - 1].problem.ends_with("2 further consumers."));
    }
}
