//! What happens by itself: queues whose time has come, and the look at memory and disk.

use crate::admin::process_view::ProcessView;
use crate::clock::Clock;
use crate::config::Config;
use crate::monitor::alarms::{Alarms, Thresholds};
use crate::monitor::resources;
use crate::storage::reserve;
use leveret_node::Node;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

/// Calls the node whenever something in it is due. Runs until it is dropped.
pub(crate) async fn deadlines(node: Arc<Node>, clock: Arc<Clock>) {
    let mut sleep = pin!(tokio::time::sleep(Duration::ZERO));
    std::future::poll_fn::<(), _>(|context| {
        loop {
            let Some(at) = node.next_deadline(context.waker()) else { return Poll::Pending };
            let now = clock.now();
            if at <= now {
                node.tick(now);
                // Other tasks of this thread have their turn before the next one.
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

/// Adds to the samples from which management makes rates. Runs until it is dropped.
pub(crate) async fn samples(state: leveret_management::State, clock: Arc<Clock>) {
    let mut interval = tokio::time::interval(leveret_management::ROUND_EVERY);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        // With many queues it takes some milliseconds, which no connection is to wait for. Not on a thread of its own:
        // a round must be over when this task is, since it holds what is closed next.
        tokio::task::block_in_place(|| {
            state.samples.take(&*state.registry, &*state.node, clock.now())
        });
    }
}

/// Looks at memory, disk and descriptors and raises or clears the alarms. Runs until it is dropped.
pub(crate) async fn alarms(
    node: Arc<Node>,
    view: Arc<ProcessView>,
    mut config: watch::Receiver<Arc<Config>>,
) {
    let mut before = Alarms::default();
    loop {
        let thresholds = view.thresholds();
        let alarms = look(&node, &view, thresholds);
        tell(before, alarms, &view, thresholds);
        before = alarms;
        let interval = config.borrow_and_update().resources.monitor_interval;
        let due = Duration::from_millis(thresholds.next_look(&view.readings(), interval));
        // Other thresholds hold at once.
        let _due = tokio::time::timeout(due, config.changed()).await;
    }
}

/// One look; the node is told what is on.
pub(crate) fn look(node: &Node, view: &ProcessView, thresholds: Thresholds) -> Alarms {
    let mut readings = resources::read(view.data_dir());
    let beside = |free| reserve::free_beside(view.data_dir(), free, thresholds.disk);
    readings.disk_free = readings.disk_free.map(beside);
    let alarms = Alarms::of(&readings, thresholds);
    view.note(readings, alarms);
    node.set_alarm(alarms.reason());
    alarms
}

fn tell(before: Alarms, now: Alarms, view: &ProcessView, thresholds: Thresholds) {
    let readings = view.readings();
    if now.memory != before.memory {
        let (used, limit) = (readings.memory_used, thresholds.memory);
        if now.memory {
            warn!(used, limit, "memory alarm on: clients that publish are not read");
        } else {
            info!(used, limit, "memory alarm off");
        }
    }
    if now.disk != before.disk {
        let (free, limit) = (readings.disk_free.unwrap_or(0), thresholds.disk);
        if now.disk {
            warn!(free, limit, "disk alarm on: clients that publish are not read");
        } else {
            info!(free, limit, "disk alarm off");
        }
    }
}
