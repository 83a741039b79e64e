//! Publishes trace messages to the firehose exchange of a vhost.
// rabbitmq: rabbit_trace

use leveret_engine::firehose::{EXCHANGE, Event, Observation, TraceMessage};
use leveret_frontend::{Tap, TapEvent};

use super::{BROKER, InternalMessage, Router};
use crate::state::Turn;

impl Router {
    /// Traces a publish or a delivery. `local` is the broker's address on the client's connection.
    pub(crate) fn tap(&self, tap: &Tap<'_>, local: &str, turn: &mut Turn<'_>) {
        let connection = format!("{} -> {local}", tap.peer);
        let Some(trace) = self.trace_message(tap, &connection) else { return };
        let keys = [trace.routing_key.as_slice()];
        let message = InternalMessage::new(EXCHANGE, &keys, &trace.block, BROKER);
        self.send_diagnostic(tap.vhost, &message, turn);
    }

    fn trace_message(&self, tap: &Tap<'_>, connection: &str) -> Option<TraceMessage> {
        let topology = self.state.topology().read();
        let name = |id| topology.queue_by_id(id).map(|queue| &*queue.name);
        let routed: Vec<&str>;
        let event = match tap.event {
            TapEvent::Published(queues) => {
                routed = queues.iter().filter_map(|id| name(*id)).collect();
                Event::Published(&routed)
            }
            TapEvent::Delivered { queue, redelivered } => {
                Event::Delivered { queue: name(queue)?, redelivered }
            }
        };
        let observation = Observation {
            node: self.state.name(),
            vhost: tap.vhost,
            connection,
            channel: tap.channel,
            user: tap.user,
            event,
        };
        TraceMessage::new(&tap.record, &observation)
    }
}
