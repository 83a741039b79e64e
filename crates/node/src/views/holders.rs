//! [`UnackedDeliveries`]: asks this node's connections who holds which messages, and its queues
//! what keeps going wrong. Nothing is collected until an operator asks.

use super::led_queue;
use leveret_engine::view::Properties;
use leveret_engine::view::holders::{HolderId, HolderView, MessageOutline, Survey, Troubles};
use leveret_engine::{Queue, QueueId, Seq, Timestamp};
use leveret_frontend::ChannelInfo;

use crate::state::{Errand, NodeState};

/// The leading bytes of a body that its outline has.
const BODY_START_BYTES: usize = 100;

/// The management API's access to unacknowledged deliveries.
#[doc(hidden)]
pub struct UnackedDeliveries<'a> {
    pub(super) state: &'a NodeState,
}

impl UnackedDeliveries<'_> {
    /// Sends a survey to the connections that it concerns, judging by details that are up to a
    /// second old. Each of them calls a clone of `answer`, or drops it if it closes.
    pub fn survey(
        &self,
        survey: Survey,
        answer: impl FnOnce(Vec<HolderView>) + Clone + Send + Sync + 'static,
    ) {
        for handle in self.state.connections().all() {
            let Some(details) = handle.details() else { continue };
            if details.channels.iter().any(|channel| is_concerned(channel, survey)) {
                handle.mailbox.ask(Errand::Survey(survey, Box::new(answer.clone())));
            }
        }
    }

    /// Asks a holder's connection to requeue its deliveries. `answer` gets their number, and is
    /// dropped if there is no such connection.
    pub fn release(
        &self,
        queue: QueueId,
        holder: HolderId,
        answer: impl FnOnce(u64) + Send + Sync + 'static,
    ) {
        if let Some(handle) = self.state.connections().get(holder.connection) {
            handle.mailbox.ask(Errand::Release(queue, holder, Box::new(answer)));
        }
    }

    /// Returns the troubles of a queue, or `None` unless this node leads it.
    #[must_use]
    pub fn troubles(&self, queue: QueueId, now: Timestamp) -> Option<Troubles> {
        self.with_led_queue(queue, |queue| Some(queue.troubles(now)))
    }

    /// Returns a message of a queue that this node leads, unless it is gone or paged out.
    #[must_use]
    pub fn message(&self, queue: QueueId, position: Seq) -> Option<MessageOutline> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        self.with_led_queue(queue, |queue| {
            let record = queue.log().record_at(position)?;
            let body = record.body().bytes();
            Some(MessageOutline {
                exchange: text(record.exchange()),
                routing_key: text(record.routing_key()),
                message_id: Properties::new(record.properties()).message_id().map(text),
                body_start: text(body.get(..BODY_START_BYTES).unwrap_or(body)),
                body_bytes: body.len() as u64,
            })
        })
    }

    fn with_led_queue<R>(&self, id: QueueId, read: impl FnOnce(&Queue) -> Option<R>) -> Option<R> {
        let cell = led_queue(self.state, id)?;
        read(&cell.queue.lock())
    }
}

/// Returns whether a channel may have holders that the survey asks for.
fn is_concerned(channel: &ChannelInfo, survey: Survey) -> bool {
    let has_holders = channel.unacked > 0 || channel.counters.redeliver > 0;
    let Some(queue) = survey.queue else { return has_holders };
    let used = &channel.flows.queues;
    channel.consumers.iter().any(|consumer| consumer.queue == queue)
        || used.iter().any(|(id, _)| *id == queue)
        || (has_holders && has_unattributed_deliveries(channel))
}

/// Returns whether a channel has had deliveries from queues for which it has no counters.
fn has_unattributed_deliveries(channel: &ChannelInfo) -> bool {
    let used = &channel.flows.queues;
    let n_attributed: u64 = used.iter().map(|(_, stats)| stats.deliver + stats.get).sum();
    n_attributed < channel.counters.deliver + channel.counters.get
}

#[cfg(test)]
mod tests {
    use leveret_engine::ChannelKey;
    use leveret_engine::view::MessageStats;
    use leveret_frontend::{FlowsInfo, MessageCounters};

    use super::*;

    #[test]
    fn channel_is_asked_about_any_queue_while_deliveries_lack_counters() {
        let queues = vec![(QueueId(1), MessageStats { get: 2, ..MessageStats::default() })];
        let mut channel = ChannelInfo {
            key: ChannelKey::default(),
            consumers: Vec::new(),
            unacked: 2,
            unconfirmed: 0,
            uncommitted: 0,
            uncommitted_acks: 0,
            prefetch: 0,
            global_prefetch: 0,
            confirm: false,
            transactional: false,
            waiting: false,
            counters: MessageCounters { get: 2, ..MessageCounters::default() },
            flows: FlowsInfo { queues, ..FlowsInfo::default() },
        };
        let surveys = [1, 2].map(|id| Survey { queue: Some(QueueId(id)), n_deliveries: 0 });
        assert_eq!(surveys.map(|survey| is_concerned(&channel, survey)), [true, false]);
        channel.counters.get += 1;
        assert_eq!(surveys.map(|survey| is_concerned(&channel, survey)), [true, true]);
        channel.unacked = 0;
        assert_eq!(surveys.map(|survey| is_concerned(&channel, survey)), [true, false]);
    }
}
