//! Tests of the archive's limits, of merging, and of the charts.

use super::charts::{AGE_MAX_MS, FINE_AGE_MAX_MS, PERIODS_MAX};
use super::period::{COARSE_MS, FINE_MS};
use super::timeline::{self, DETAIL_BYTES_MAX, ENTRIES_MAX, VHOST_ENTRIES_MAX};
use super::*;
use leveret_api::History;
use leveret_model::timeline::{Audience, Note};

fn event(name: &'static str, vhost: &str, at: u64) -> Record {
    let note = Note::new(name, Audience::Management, Timestamp(at), "");
    Record::Event(Arc::new(timeline::to_entry(note.about(Some(&vhost.into()), &"q".into()))))
}

fn count(archive: &Archive, is_match: impl Fn(&TimelineEntry) -> bool) -> usize {
    archive.with_timeline(|timeline| timeline.entries().filter(|it| is_match(it)).count())
}

/// Returns a reading with these queues, as vhost, name and ready messages.
fn reading(node: &str, queues: &[(&str, &str, u64)]) -> Reading {
    let row = |(vhost, name, n): &(&str, &str, u64)| {
        Row((*vhost).into(), (*name).into(), Figures::new(&[*n]))
    };
    let totals = Figures::new(&[queues.iter().map(|queue| queue.2).sum()]);
    let queues = queues.iter().map(row).collect();
    Reading { node: node.into(), totals, queues, ..Reading::default() }
}

fn chart(archive: &Archive, scope: Scope<'_>, now: u64) -> History {
    let is_visible = &|_: &str, _| true;
    let (node, step_ms) = (None, Some(1));
    let query =
        ChartQuery { scope, node, since: 0, until: now, step_ms, visible_since: 0, is_visible };
    archive.with_charts(|charts| charts.chart(&query, Timestamp(now)))
}

/// Returns the minute, the ready messages and the partiality of each point.
fn points(history: &History) -> Vec<(u64, u64, bool)> {
    history
        .points
        .iter()
        .map(|it| (it.timestamp / FINE_MS, it.messages_ready, it.partial))
        .collect()
}

fn copy(from: &Archive, to: &Archive, now: u64) {
    let text = serde_json::to_string(&from.changes_since(0)).unwrap();
    let changes: Vec<(u64, Record)> = serde_json::from_str(&text).unwrap();
    to.merge(changes.into_iter().map(|(_, record)| record), Timestamp(now));
}

#[test]
fn churn_displaces_only_its_own_entries() {
    let archive = Archive::default();
    archive
        .merge([event("policy.set", "busy", 0), event("queue.deleted", "quiet", 0)], Timestamp(0));
    archive.merge((1..3000).map(|at| event("queue.deleted", "busy", at)), Timestamp(3000));
    assert_eq!(count(&archive, |it| it.vhost.as_deref() == Some("busy")), VHOST_ENTRIES_MAX);
    assert_eq!(count(&archive, |it| it.timestamp == 0), 2);
    let many = (0..12_000).map(|at| event("queue.purged", &(at % 12).to_string(), at + 1));
    archive.merge(many, Timestamp(20_000));
    assert_eq!(count(&archive, |_| true), ENTRIES_MAX);
    assert_eq!(count(&archive, |it| it.timestamp == 0), 2);
    let late = timeline::AGE_MAX_MS + 20_000;
    archive.merge([event("policy.set", "busy", late)], Timestamp(late));
    assert_eq!(count(&archive, |_| true), 1);
}

#[test]
fn nodes_that_saw_parts_of_one_failover_agree_on_one_entry() {
    let archives = [100_000, 40].map(|n_queues| {
        let (archive, inbox) = (Archive::default(), Inbox::default());
        for n in 100_000 - n_queues..100_000 {
            let note = Note::new("queue.promoted", Audience::Management, Timestamp(n / 10), "x");
            inbox.tally(note.about(Some(&"/".into()), &n.to_string().into()));
        }
        archive.collect(&inbox, Timestamp(10_000));
        archive
    });
    copy(&archives[1], &archives[0], 10_000);
    copy(&archives[0], &archives[1], 10_000);
    for archive in &archives {
        assert_eq!((count(archive, |_| true), count(archive, |it| it.count == 100_000)), (1, 1));
    }
    assert_eq!(archives[0].changes_since(1), [], "a known record is not sent on");
}

#[test]
fn long_detail_is_cut_between_characters() {
    let note = Note::new("policy.set", Audience::Management, Timestamp(0), "語".repeat(1000));
    assert_eq!(timeline::to_entry(note).detail, "語".repeat(DETAIL_BYTES_MAX / 3) + "…");
}

#[test]
fn peak_survives_coarsening_for_a_week_and_downtime_is_a_gap() {
    let archive = Archive::default();
    for (at, ready) in [(0, 5), (5000, 190_000), (10_000, 7), (FINE_MS, 1), (3 * COARSE_MS, 0)] {
        archive.add_reading(reading("a", &[("/", "q", ready)]), Timestamp(at));
    }
    let recent = chart(&archive, Scope::Totals, 4 * COARSE_MS);
    assert_eq!(points(&recent), [(0, 190_000, false), (1, 1, false), (30, 0, false)]);
    for now in [FINE_AGE_MAX_MS + 4 * COARSE_MS, AGE_MAX_MS] {
        archive.merge([], Timestamp(now));
        assert_eq!(archive.changes_since(0).len(), 2);
        let old = chart(&archive, Scope::Queue("/", "q"), now);
        assert_eq!(points(&old), [(0, 190_000, false), (30, 0, false)]);
        assert_eq!((old.step, old.busiest[0].messages_ready), (600, 190_000));
    }
    archive.merge([], Timestamp(AGE_MAX_MS + 4 * COARSE_MS));
    assert_eq!(archive.changes_since(0), []);
}

#[test]
fn missing_node_makes_totals_partial_and_its_queues_a_gap() {
    let (a, b) = (Archive::default(), Archive::default());
    a.set_cluster_size(2);
    a.add_reading(reading("a", &[("/", "own", 1)]), Timestamp(0));
    b.add_reading(reading("b", &[("/", "q", 100)]), Timestamp(0));
    a.add_reading(reading("a", &[("/", "own", 2)]), Timestamp(FINE_MS));
    a.add_reading(reading("a", &[]), Timestamp(2 * FINE_MS));
    copy(&b, &a, 3 * FINE_MS);
    assert_eq!(points(&chart(&a, Scope::Totals, 3 * FINE_MS)), [(0, 101, false), (1, 2, true)]);
    assert_eq!(points(&chart(&a, Scope::Queue("/", "q"), 3 * FINE_MS)), [(0, 100, false)]);
}

#[test]
fn queue_that_fails_over_counts_once_in_the_totals() {
    let (a, b) = (Archive::default(), Archive::default());
    a.add_reading(reading("a", &[("/", "q", 100), ("/", "own", 1)]), Timestamp(0));
    b.add_reading(reading("b", &[("/", "q", 120), ("other", "q", 2)]), Timestamp(10_000));
    copy(&a, &b, FINE_MS);
    assert_eq!(points(&chart(&b, Scope::Totals, FINE_MS)), [(0, 123, false)]);
    assert_eq!(b.with_charts(|charts| charts.last_reading("a")), Some(0));
}

#[test]
fn busy_vhost_leaves_room_for_the_queues_of_others() {
    let names: Vec<_> = (0..2 * ROWS_MAX).map(|n| format!("q{n:02}")).collect();
    let mut queues: Vec<_> = names.iter().map(|name| ("busy", &**name, 1000)).collect();
    queues.push(("quiet", "q", 1));
    let archive = Archive::default();
    archive.add_reading(reading("a", &queues), Timestamp(0));
    assert_eq!(points(&chart(&archive, Scope::Queue("quiet", "q"), FINE_MS)), [(0, 1, false)]);
    assert_eq!(points(&chart(&archive, Scope::Queue("busy", "q39"), FINE_MS)), []);
}

#[test]
fn periods_beyond_the_limit_displace_the_oldest() {
    let period = |n: usize| {
        let at = Timestamp((n as u64 / 100) * FINE_MS);
        Record::Period(Arc::new(Period::of(reading(&(n % 100).to_string(), &[]), 1, at)))
    };
    let archive = Archive::default();
    archive.merge((0..PERIODS_MAX + 100).map(period), Timestamp(0));
    let kept = archive.changes_since(0);
    assert_eq!((kept.len(), &kept[0].1), (PERIODS_MAX, &period(100)));
}

#[test]
fn last_sample_before_a_crash_has_the_peak_of_a_period_that_began_after_it() {
    let archive = Archive::default();
    archive.add_reading(reading("n1", &[]), Timestamp(FINE_MS - 4900));
    archive.add_reading(reading("n1", &[("/", "q", 50)]), Timestamp(FINE_MS + 100));
    let lengths = |end| {
        let figures = archive.with_charts(|it| it.figures_at(FINE_MS, end, None, Scope::Totals));
        figures.unwrap().lengths()
    };
    assert_eq!(lengths(FINE_MS + 700), (50, 0));
    assert_eq!(lengths(FINE_MS + 100), (0, 0), "that reading belongs to the next process");
}
