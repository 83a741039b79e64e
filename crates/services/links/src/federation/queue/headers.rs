//! Rewrites the messages of a federated queue's link, so that their headers record where they came
//! from.
// rabbitmq: seen with 4.3 and 3.10

use std::sync::Arc;

use leveret_codec::{PropertiesWriter, TableView, TableWriter, ValueView};

use crate::LinkError;
use crate::amqp::copy_unrouted;
use crate::federation::received_from;
use crate::transfer::{Delivery, MessageAction, Outgoing, Rewrite};

const ORIGINAL_EXCHANGE: &str = "x-original-exchange";
const ORIGINAL_ROUTING_KEY: &str = "x-original-routing-key";
const VISIT_COUNT: &str = "visit-count";

/// Addresses each message to the downstream queue, and adds the link to `x-received-from`. No
/// message is skipped, because one may return to a queue whenever its consumers are the idle ones.
pub(super) struct VisitRecorder {
    /// The upstream's URI, without credentials.
    uri: String,
    /// The name of the downstream queue, which RabbitMQ records even if the upstream's differs.
    queue: Arc<str>,
    trust_user_id: bool,
    /// The encoded headers of the current message.
    headers: Vec<u8>,
}

impl VisitRecorder {
    pub(super) fn new(uri: String, queue: Arc<str>, trust_user_id: bool) -> Self {
        Self { uri, queue, trust_user_id, headers: Vec::new() }
    }

    fn write_headers(&self, delivery: &Delivery<'_>, out: &mut TableWriter<'_>) {
        let headers = delivery.properties.headers().unwrap_or_default();
        let visits = received_from::entries(headers);
        // After the first link, the address is that of the default exchange.
        let is_first_link = visits.is_none();
        for field in headers.fields().flatten() {
            let is_original =
                [ORIGINAL_EXCHANGE, ORIGINAL_ROUTING_KEY].map(str::as_bytes).contains(&field.key);
            if !(received_from::is_written(field.key) || is_first_link && is_original) {
                copy_unrouted(&field, out);
            }
        }
        if is_first_link {
            out.string(ORIGINAL_EXCHANGE, delivery.exchange);
            out.string(ORIGINAL_ROUTING_KEY, delivery.routing_key);
        }
        let mut earlier = visits.into_iter().flat_map(|visits| visits.iter().flatten());
        let own = earlier.find_map(|entry| self.own_visit(entry));
        let n_visits = own.and_then(|visit| visit.get(VISIT_COUNT)?.as_i64()).unwrap_or(0);
        let fill = |visit: &mut TableWriter<'_>| {
            visit.string("uri", &self.uri);
            visit.string("queue", &*self.queue);
            visit.bool("redelivered", delivery.redelivered);
            visit.long(VISIT_COUNT, n_visits.saturating_add(1));
        };
        received_from::prepend(headers, out, fill, |entry| self.own_visit(entry).is_none());
    }

    /// Returns an entry of `x-received-from` if this link wrote it.
    fn own_visit<'a>(&self, entry: ValueView<'a>) -> Option<TableView<'a>> {
        let ValueView::Table(visit) = entry else { return None };
        let has = |key: &str, text: &str| visit.get(key).and_then(ValueView::as_str) == Some(text);
        (has("uri", &self.uri) && has("queue", &self.queue)).then_some(visit)
    }
}

impl Rewrite for VisitRecorder {
    fn rewrite(
        &mut self,
        delivery: &Delivery<'_>,
        out: &mut Outgoing,
    ) -> Result<MessageAction, LinkError> {
        let original = delivery.edit()?;
        let mut headers = std::mem::take(&mut self.headers);
        headers.clear();
        self.write_headers(delivery, &mut TableWriter::new(&mut headers));
        self.headers = headers;
        let user_id = if self.trust_user_id { original.user_id } else { None };
        out.set_address(b"", self.queue.as_bytes());
        out.set_properties(&PropertiesWriter {
            headers: Some(&self.headers),
            user_id,
            ..original
        })?;
        Ok(MessageAction::Forward)
    }
}
