//! Deletes the topics that have been idle for their `AutoDeleteOnIdle`.
//!
//! Each node counts the sends of its own clients. A node looks at its own count in every sweep, and
//! asks its peers only at the start and at the end of a period. Without an answer from each of them
//! the period starts again.

use std::collections::HashMap;
use std::sync::Arc;

use leveret_model::view::PeerRequest;
use leveret_model::{BrokerError, Command, Exchange, Timestamp, TopologyCommand};
use leveret_service_bus::idle::{self, ExpiringTopic};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tracing::{info, warn};

use super::import::USER;
use super::{changes, counts};
use crate::aggregate::LOCAL_ONLY;
use crate::api::App;

/// The topics that were not in use at the last sweep.
#[derive(Default)]
pub(super) struct TopicWatch {
    seen: HashMap<TopicName, Sighting>,
}

#[derive(PartialEq, Eq, Hash)]
struct TopicName {
    vhost: Arc<str>,
    name: Arc<str>,
}

impl TopicName {
    fn of(topic: &Exchange) -> Self {
        Self { vhost: Arc::clone(&topic.vhost), name: Arc::clone(&topic.name) }
    }
}

struct Sighting {
    entity: ExpiringTopic,
    n_sent_here: u64,
    n_sent_by_peer: Vec<u64>,
    since: Timestamp,
}

impl TopicWatch {
    pub(super) async fn sweep(&mut self, app: &App, clock: impl Fn() -> Timestamp) {
        let all: Vec<_> =
            app.read(|topology| topology.vhosts().flat_map(idle::expiring_topics).collect());
        let mut before = std::mem::take(&mut self.seen);
        if all.is_empty() {
            return;
        }
        let sent_here = count_own_sends(app);
        for entity in all {
            let topic = Arc::clone(&entity.topic);
            let name = TopicName::of(&topic);
            let n_sent_here = sent_here.get(&name).copied().unwrap_or(0);
            let is_same =
                |earlier: &Sighting| earlier.entity == entity && earlier.n_sent_here == n_sent_here;
            let earlier = match before.remove(&name).filter(is_same) {
                Some(earlier) if clock() < earlier.since.plus(entity.idle_ms) => {
                    self.seen.insert(name, earlier);
                    continue;
                }
                earlier => earlier,
            };
            let Some(n_sent_by_peer) = count_sends_of_peers(app, &topic).await else { continue };
            // A sweep can be slow, and a period must not start before the sends that it follows.
            let sighting = Sighting { entity, n_sent_here, n_sent_by_peer, since: clock() };
            if earlier.is_none_or(|earlier| earlier.n_sent_by_peer != sighting.n_sent_by_peer) {
                self.seen.insert(name, sighting);
            } else if let Err(error) = delete(app, &sighting).await {
                let Exchange { vhost, name, .. } = &*topic;
                warn!(%vhost, %name, "cannot delete an idle Service Bus topic: {error}");
            }
        }
    }
}

/// Returns the messages that the clients of this node have sent to each exchange.
fn count_own_sends(app: &App) -> HashMap<TopicName, u64> {
    let totals = app.admin.exchange_totals().into_iter();
    totals.map(|it| (TopicName { vhost: it.vhost, name: it.exchange }, it.published)).collect()
}

/// Returns the messages that the clients of each peer have sent to a topic, if all of them answer.
async fn count_sends_of_peers(app: &App, topic: &Exchange) -> Option<Vec<u64>> {
    let [vhost, name] =
        [&topic.vhost, &topic.name].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    let path = format!("/api/exchanges/{vhost}/{name}?columns=message_stats");
    let mut counts = Vec::new();
    for peer in app.admin.members().into_iter().filter(|member| !member.here && !member.witness) {
        let method = "GET".to_owned();
        let headers = vec![(LOCAL_ONLY, "own".to_owned())];
        let request = PeerRequest { method, path: path.clone(), headers, body: Vec::new() };
        let response = app.admin.ask_peer(&peer.name, request).await.ok();
        let body = response.filter(|response| response.status == 200)?.body;
        let shown: serde_json::Value = serde_json::from_slice(&body).ok()?;
        counts.push(shown["message_stats"]["publish_in"].as_u64().unwrap_or(0));
    }
    Some(counts)
}

/// Deletes a topic, unless it holds messages or has been used or changed since it was seen.
async fn delete(app: &App, sighting: &Sighting) -> Result<(), BrokerError> {
    let Sighting { entity, n_sent_here, n_sent_by_peer, .. } = sighting;
    let Exchange { vhost, name, .. } = &*entity.topic;
    let own_queues = app.read(|topology| {
        let backing = entity.topic.backing_queue().and_then(|name| topology.queue(vhost, &name));
        let scheduled = topology.vhost(vhost).and_then(|vhost| vhost.schedule_queue(name));
        [backing.cloned(), scheduled.cloned()]
    });
    for queue in own_queues.into_iter().flatten() {
        let is_empty = counts::figures(app, &queue).await.is_some_and(|shown| {
            let n_waiting = shown.messages_delayed.unwrap_or(0) + shown.messages_dlx.unwrap_or(0);
            shown.messages == Some(0) && n_waiting == 0
        });
        if !is_empty {
            return Ok(());
        }
    }
    let _turn = changes::wait_for_turn(vhost).await;
    let sent_by_peer = count_sends_of_peers(app, &entity.topic).await;
    let sent_here = count_own_sends(app).remove(&TopicName::of(&entity.topic)).unwrap_or(0);
    let is_unused = sent_by_peer.as_ref() == Some(n_sent_by_peer) && sent_here == *n_sent_here;
    let all = app.read(|topology| topology.vhost(vhost).map(idle::expiring_topics));
    if !is_unused || !all.unwrap_or_default().contains(entity) {
        return Ok(());
    }
    let command = Command::DeleteExchange {
        vhost: Arc::clone(vhost),
        name: Arc::clone(name),
        if_unused: true,
    };
    app.admin.propose(TopologyCommand::from(command).by(&USER.into())).await?;
    info!(%vhost, %name, "Service Bus topic deleted after its AutoDeleteOnIdle");
    Ok(())
}
