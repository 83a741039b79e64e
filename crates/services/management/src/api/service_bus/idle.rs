//! Deletes the queues and subscriptions that have been idle for their `AutoDeleteOnIdle`.
//!
//! Each node watches those that it leads. The period starts when it first sees an entity as it is
//! now, so a restart or a change of leader only postpones a deletion.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leveret_model::view::DeleteConditions;
use leveret_model::{BrokerError, QueueId, QueueMeta, Timestamp};
use leveret_service_bus::idle::{self, Expiring, Role};
use tracing::{info, warn};

use super::idle_topics::TopicWatch;
use super::import::USER;
use super::{changes, counts};
use crate::api::App;
use crate::state::Management;

/// The time between two looks at the entities.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Deletes idle entities until it is dropped.
pub async fn delete_idle_entities(state: Management) {
    let app = Arc::new(state);
    let mut watch = IdleWatch::default();
    let mut topics = TopicWatch::default();
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        watch.sweep(&app, || app.admin.now()).await;
        topics.sweep(&app, || app.admin.now()).await;
    }
}

/// The entities that were not in use at the last sweep.
#[derive(Default)]
pub(super) struct IdleWatch {
    seen: HashMap<QueueId, Sighting>,
}

struct Sighting {
    activity: Activity,
    since: Timestamp,
}

/// Everything that a use of an entity changes.
#[derive(PartialEq)]
struct Activity {
    entity: Expiring,
    last_use: Timestamp,
    /// Known only if this node leads the dead-letter queue too.
    last_use_of_letters: Option<Timestamp>,
    n_sent: u64,
}

impl IdleWatch {
    pub(super) async fn sweep(&mut self, app: &App, clock: impl Fn() -> Timestamp) {
        let all: Vec<_> = app.read(|topology| topology.vhosts().flat_map(idle::expiring).collect());
        let mut before = std::mem::take(&mut self.seen);
        for entity in all {
            let id = entity.queue.id;
            let Some(activity) = Activity::of(app, entity).await else { continue };
            // A sweep can be slow, and a period must not start before the use that it follows.
            let now = clock();
            let unchanged = before.remove(&id).filter(|earlier| earlier.activity == activity);
            let since = unchanged.map_or(now, |earlier| earlier.since);
            if now < since.plus(activity.entity.idle_ms) {
                self.seen.insert(id, Sighting { activity, since });
            } else if let Err(error) = delete(app, &activity).await {
                let QueueMeta { vhost, name, .. } = &*activity.entity.queue;
                warn!(%vhost, %name, "cannot delete an idle Service Bus entity: {error}");
            }
        }
    }
}

impl Activity {
    /// Returns `None` if the entity is in use, has dead letters, or is led by another node.
    async fn of(app: &App, entity: Expiring) -> Option<Self> {
        app.admin.unused_since(entity.queue.id)?;
        if let Some(letters) = &entity.dead_letters {
            let shown = counts::figures(app, letters).await?;
            if shown.messages != Some(0) || shown.consumers != Some(0) {
                return None;
            }
        }
        let last_use = app.admin.unused_since(entity.queue.id)?;
        let figures = app.admin.queue_metrics(entity.queue.id)?;
        let n_sent = match entity.role {
            Role::Queue => figures.stats.published,
            Role::DeadLetters if figures.counts.ready + figures.counts.delayed > 0 => return None,
            Role::DeadLetters | Role::Subscription => 0,
        };
        let letters = entity.dead_letters.as_ref();
        let last_use_of_letters = letters.and_then(|queue| app.admin.unused_since(queue.id));
        Some(Self { entity, last_use, last_use_of_letters, n_sent })
    }
}

/// Deletes an entity, unless it has been used or changed since `activity` was read. The dead-letter
/// queue goes last, since a queue that turns out to be in use needs it.
async fn delete(app: &App, activity: &Activity) -> Result<(), BrokerError> {
    let Expiring { queue, dead_letters, role, .. } = &activity.entity;
    let QueueMeta { vhost, name, id, .. } = &**queue;
    let _turn = changes::wait_for_turn(vhost).await;
    let all = app.read(|topology| topology.vhost(vhost).map(idle::expiring)).unwrap_or_default();
    let Some(entity) = all.into_iter().find(|entity| entity.queue.id == *id) else { return Ok(()) };
    if Activity::of(app, entity).await.as_ref() != Some(activity) {
        return Ok(());
    }
    let figures = app.admin.queue_metrics(*id);
    let is_empty = figures.is_some_and(|queue| queue.counts.ready + queue.counts.delayed == 0);
    let if_empty = is_empty && *role != Role::Subscription;
    let user = Arc::from(USER);
    let only = DeleteConditions { if_unused: true, if_empty };
    let n_messages = app.admin.delete_queue(vhost, name, only, &user).await?;
    info!(%vhost, %name, n_messages, "Service Bus entity deleted after its AutoDeleteOnIdle");
    // Meanwhile a dead letter may have arrived, or another node may have created the entity again.
    if let Some(letters) = dead_letters
        && app.read(|topology| topology.queue(vhost, name).is_none())
    {
        let only = DeleteConditions { if_unused: true, if_empty: true };
        app.admin.delete_queue(vhost, &letters.name, only, &user).await?;
    }
    Ok(())
}
