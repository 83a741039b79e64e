//! Periodic tasks: the node's deadlines, rate sampling, and the memory and disk checks.

use crate::admin::process_view::ProcessView;
use crate::clock::Clock;
use crate::monitor::alarm_events::AlarmEvents;
use crate::monitor::alarms::{Alarms, Thresholds};
use crate::monitor::resources::Readings;
use crate::monitor::{allocator, resources};
use crate::storage::reserve;
use leveret_config::Config;
use leveret_node::Node;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

/// Ticks the node whenever one of its deadlines is due. Runs until it is dropped.
pub(super) async fn deadlines(node: Arc<Node>, clock: Arc<Clock>) {
    let mut sleep = pin!(tokio::time::sleep(Duration::ZERO));
    std::future::poll_fn::<(), _>(|context| {
        loop {
            let Some(at) = node.next_deadline(context.waker()) else { return Poll::Pending };
            let now = clock.now();
            if at <= now {
                node.tick(now);
                // Yield to other tasks before the next tick.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            sleep.as_mut().reset(clock.instant(at));
            if sleep.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
        }
    })
    .await;
}

/// Collects the samples from which the management API computes rates. Runs until it is dropped.
pub(super) async fn samples(state: leveret_management::Management, node: Arc<Node>) {
    let mut interval = tokio::time::interval(leveret_management::SAMPLE_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        // With many queues this takes milliseconds and must not stall connections. `spawn_blocking`
        // would let a round outlive this task while it holds state that shutdown closes next.
        tokio::task::block_in_place(|| {
            node.views().traffic().sweep(state.admin.now());
            state.samples.measure(&*state.admin, state.admin.now());
        });
    }
}

/// Checks memory, disk and descriptors, and raises or clears the alarms. Runs until it is dropped.
pub(super) async fn alarms(
    node: Arc<Node>,
    view: Arc<ProcessView>,
    mut config: watch::Receiver<Arc<Config>>,
    (mut events, clock): (AlarmEvents, Arc<Clock>),
) {
    let mut before = Alarms::default();
    loop {
        let thresholds = view.thresholds();
        // Only memory that is in use may block publishers.
        let mut pause = allocator::purge_if_scarce(thresholds.memory);
        let alarms = check_alarms(&node, &view, thresholds);
        log_changes(before, alarms, &view, thresholds);
        events.observe(alarms, (&view.readings(), thresholds), clock.now());
        before = alarms;
        let interval = config.borrow_and_update().resources.monitor_interval;
        let due = Duration::from_millis(thresholds.next_check_ms(&view.readings(), interval));
        // A configuration change triggers a check immediately.
        let mut next_check = pin!(tokio::time::timeout(due, config.changed()));
        while tokio::time::timeout(pause, &mut next_check).await.is_err() {
            pause = allocator::purge_if_scarce(thresholds.memory);
        }
    }
}

/// Takes one set of readings and passes the alarm state to the node.
pub(super) fn check_alarms(node: &Node, view: &ProcessView, thresholds: Thresholds) -> Alarms {
    let (readings, alarms) = set_alarms(node, view.data_dir(), thresholds);
    view.record(readings, alarms);
    crate::scratch::set_disk_free_limit(thresholds.disk);
    alarms
}

/// Like [`check_alarms`], for a node that has no view yet.
pub(super) fn set_alarms(
    node: &Node,
    data_dir: &Path,
    thresholds: Thresholds,
) -> (Readings, Alarms) {
    let mut readings = resources::read(data_dir);
    let excluding_reserve = |free| reserve::free_excluding_reserve(data_dir, free, thresholds.disk);
    readings.disk_free = readings.disk_free.map(excluding_reserve);
    let alarms = Alarms::of(&readings, thresholds);
    let room = readings.disk_free.map(|free| free.saturating_sub(thresholds.disk));
    node.set_disk_free(readings.disk_free, room);
    node.set_alarm(alarms.reason());
    (readings, alarms)
}

fn log_changes(before: Alarms, now: Alarms, view: &ProcessView, thresholds: Thresholds) {
    let readings = view.readings();
    if now.memory != before.memory {
        let used = readings.memory_used;
        let limit = thresholds.memory;
        if now.memory {
            warn!(used, limit, "memory alarm on: publishers are blocked");
        } else {
            info!(used, limit, "memory alarm off");
        }
    }
    if now.disk != before.disk {
        let free = readings.disk_free.unwrap_or(0);
        let limit = thresholds.disk;
        if now.disk {
            warn!(free, limit, "disk alarm on: publishers are blocked");
        } else {
            info!(free, limit, "disk alarm off");
        }
    }
}
