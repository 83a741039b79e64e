//! The byte budgets and windows of a run.

use leveret_cluster::limits::Limits;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::replication::tests::simulation::case::Draws;

pub(super) fn draw(draws: &mut Draws<'_>) -> Limits {
    let mut limits = match draws.option("SmallLimits", 0.9) {
        Some(mut random) => shrunk(&mut random),
        None => Limits::DEFAULT,
    };
    limits.producer_sweep_ms = 2_000;
    limits.commit_window_bytes =
        draws.one_of("SmallWindow", 0.66, &[512, 4 << 10]).unwrap_or(1 << 20);
    limits.turn_bytes =
        draws.one_of("ShortTurns", 0.33, &[1, 1 << 10]).unwrap_or(limits.turn_bytes);
    limits
}

/// Makes the windows as small a part of a small budget as they are of a server's.
pub(super) fn fit_small_budget(limits: &mut Limits) {
    for window in [
        &mut limits.follower_window_bytes,
        &mut limits.link_bytes,
        &mut limits.snapshot_in_flight_bytes,
    ] {
        *window = (*window).min(16 << 10);
    }
    limits.consumer_window_bytes = limits.consumer_window_bytes.min(16 << 10);
    limits.unconfirmed_bytes = limits.unconfirmed_bytes.min(64 << 10);
    limits.own_backlog_bytes = limits.own_backlog_bytes.min(128 << 10);
    limits.letter_bytes_min = limits.letter_bytes_min.min(16 << 10);
    limits.commit_window_bytes = limits.commit_window_bytes.min(128 << 10);
}

/// Admits a small write backlog, and restores the limits that a node scales down with it.
pub(super) fn fit_small_backlog(limits: &mut Limits) {
    limits.early_group_bytes = limits.early_group_bytes.min(1 << 10);
    limits.own_backlog_bytes = Limits::DEFAULT.own_backlog_bytes;
    limits.snapshot_in_flight_bytes = Limits::DEFAULT.snapshot_in_flight_bytes;
}

/// Returns limits of which about half are so small that a few messages reach them.
fn shrunk(random: &mut StdRng) -> Limits {
    let mut limits = Limits::DEFAULT;
    let mut shrink = |default: usize, small: [usize; 2]| {
        *[default, default, small[0], small[1]].choose(random).unwrap()
    };
    macro_rules! shrink {
        ($($field:ident: $small:expr,)*) => {
            $(limits.$field = shrink(limits.$field as usize, $small) as _;)*
        };
    }
    shrink! {
        append_bytes: [64, 8 << 10],
        follower_window_entries: [1, 4],
        follower_window_bytes: [256, 16 << 10],
        frame_bytes: [1, 8 << 10],
        link_bytes: [512, 4 << 10],
        snapshot_round_bytes: [1, 16 << 10],
        snapshot_in_flight_bytes: [256, 16 << 10],
        handover_ranges: [0, 1],
        unconfirmed_bytes: [512, 32 << 10],
        own_backlog_bytes: [256, 16 << 10],
        letter_bytes_min: [1, 16 << 10],
        consumer_window_bytes: [128, 16 << 10],
        delivery_pass_records: [1, 2],
        delivery_pass_bytes: [1, 8 << 10],
        group_bytes: [256, 16 << 10],
        early_group_bytes: [1, 1 << 10],
        paged_bytes_min: [1, 256],
        frame_messages: [1, 2],
        isr_changes_in_flight: [1, 2],
        queues_per_step: [1, 2],
        transient_entries_per_step: [1, 3],
        transient_page_bytes: [1, 256],
        transient_deferred_entries: [0, 4],
        huge_record_bytes: [1, 4 << 10],
    }
    limits
}
