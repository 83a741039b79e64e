//! The `x-federation-upstream` exchange, which a downstream's federation link declares. It is a
//! fanout that drops the messages which have made too many hops or come from that downstream. Hot
//! path.
// rabbitmq: rabbit_federation_upstream_exchange

use super::fanout::FanoutIndex;
use leveret_codec::{Table, TableView, Value, ValueView};

/// The name of the exchange type.
pub const TYPE: &str = "x-federation-upstream";

/// The argument that limits the number of links that a message passes.
pub const MAX_HOPS: &str = "x-max-hops";

/// The argument with the downstream's cluster name.
pub const DOWNSTREAM_NAME: &str = "x-downstream-name";

/// The argument with the downstream's vhost.
pub const DOWNSTREAM_VHOST: &str = "x-downstream-vhost";

/// The message header with one table for each link that the message has passed, newest first.
pub const RECEIVED_FROM: &str = "x-received-from";

/// The rule that decides whether a message may pass one more link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HopLimit {
    /// The number of links that a message may pass.
    pub max_hops: usize,
    /// The downstream's cluster name and vhost. Very old versions of RabbitMQ do not send them.
    pub downstream: Option<(Vec<u8>, Vec<u8>)>,
}

impl HopLimit {
    /// Returns whether a message has hops left and has not been at the downstream before.
    #[must_use]
    pub fn admits(&self, headers: Option<TableView<'_>>) -> bool {
        let Some(ValueView::Array(hops)) = headers.and_then(|it| it.get(RECEIVED_FROM)) else {
            return true;
        };
        let mut n_hops = 0;
        for hop in hops.iter().flatten() {
            if self.left_downstream(hop) {
                return false;
            }
            n_hops += 1;
        }
        n_hops < self.max_hops
    }

    fn left_downstream(&self, hop: ValueView<'_>) -> bool {
        let (ValueView::Table(hop), Some((name, vhost))) = (hop, &self.downstream) else {
            return false;
        };
        hop.get("cluster-name") == Some(ValueView::LongString(name))
            && hop.get("vhost") == Some(ValueView::LongString(vhost))
    }
}

/// All destinations, and the rule for the messages that reach them.
#[derive(Clone, Debug)]
pub(crate) struct FederationIndex {
    pub(super) targets: FanoutIndex,
    pub(super) limit: HopLimit,
}

impl FederationIndex {
    pub(super) fn new(arguments: &Table) -> Self {
        let text = |name| Some(arguments.get(name)?.as_bytes()?.to_vec());
        let max_hops = arguments.get(MAX_HOPS).and_then(Value::as_i64).unwrap_or(1);
        let limit = HopLimit {
            max_hops: usize::try_from(max_hops).unwrap_or(0),
            downstream: text(DOWNSTREAM_NAME).zip(text(DOWNSTREAM_VHOST)),
        };
        Self { targets: FanoutIndex::default(), limit }
    }
}
