//! Rewrites a message on its way from the upstream queue to the federated exchange. It reuses its
//! buffer, because it runs for every message.
// rabbitmq: rabbit_federation_link_util, forward

use leveret_codec::{TableView, TableWriter};
use leveret_model::exchange::federation::HopLimit;

use super::bindings::Hop;
use crate::LinkError;
use crate::federation::received_from;
use crate::transfer::{Delivery, MessageAction, Outgoing, Rewrite};

/// The rewriting of one link.
pub(super) struct Forward {
    hop: Hop,
    /// The upstream applies it too, unless its internal exchange is a plain fanout.
    limit: HopLimit,
    /// The upstream's URI, without credentials.
    uri: String,
    trust_user_id: bool,
    headers: Vec<u8>,
}

impl Forward {
    pub(super) fn new(hop: Hop, uri: String, trust_user_id: bool) -> Self {
        let downstream = (hop.cluster_name.clone().into(), hop.vhost.clone().into());
        let limit = HopLimit { max_hops: hop.max_hops.into(), downstream: Some(downstream) };
        Self { hop, limit, uri, trust_user_id, headers: Vec::new() }
    }

    fn write_headers(&mut self, original: TableView<'_>, redelivered: bool) {
        self.headers.clear();
        let mut out = TableWriter::new(&mut self.headers);
        let fields = original.fields().flatten();
        fields.filter(|it| !received_from::is_written(it.key)).for_each(|it| out.copy(&it));
        let entry = |entry: &mut TableWriter<'_>| {
            entry.string("uri", &self.uri);
            // rabbitmq: the name of the federated exchange, even if the upstream's differs
            entry.string("exchange", &self.hop.exchange);
            entry.bool("redelivered", redelivered);
            if let Some(name) = &self.hop.upstream_name {
                entry.string("cluster-name", name);
            }
            entry.string("vhost", &self.hop.upstream_vhost);
        };
        received_from::prepend(original, &mut out, entry, |_| true);
    }
}

impl Rewrite for Forward {
    fn rewrite(
        &mut self,
        delivery: &Delivery<'_>,
        out: &mut Outgoing,
    ) -> Result<MessageAction, LinkError> {
        let mut properties = delivery.edit()?;
        let headers = TableView::new(properties.headers.unwrap_or_default());
        if !self.limit.admits(Some(headers)) {
            return Ok(MessageAction::Skip);
        }
        self.write_headers(headers, delivery.redelivered);
        properties.headers = Some(&self.headers);
        if !self.trust_user_id {
            properties.user_id = None;
        }
        out.set_address(self.hop.exchange.as_bytes(), delivery.routing_key);
        out.set_properties(&properties)?;
        Ok(MessageAction::Forward)
    }
}
