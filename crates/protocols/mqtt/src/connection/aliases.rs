//! The topic aliases that an MQTT 5 client has set for its publishes.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::ClientState;
use leveret_frontend::contract::Broker;
use leveret_frontend::objects::ObjectCharge;

use crate::fault::Fault;

/// The estimate for an alias, without its topic.
const ALIAS_BYTES: usize = 64;

/// The size up to which a connection's aliases need no charge, so that a full node refuses no
/// ordinary publish.
const UNCOUNTED_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct Aliases {
    topics: BTreeMap<u32, Arc<str>>,
    /// The estimate for all of them.
    bytes: usize,
    charge: ObjectCharge,
}

impl Aliases {
    /// Returns the topic of an alias. A `given` topic that is not empty replaces it first.
    #[inline]
    pub(super) fn resolve(
        &mut self,
        alias: u32,
        given: &str,
        client: &ClientState,
        broker: &impl Broker,
    ) -> Result<Arc<str>, Fault> {
        let known = self.topics.get(&alias);
        if given.is_empty() || known.is_some_and(|topic| **topic == *given) {
            return known.cloned().ok_or_else(|| Fault::protocol("unknown topic alias"));
        }
        let replaced_bytes = known.map_or(0, |topic| ALIAS_BYTES + topic.len());
        let bytes = self.bytes - replaced_bytes + ALIAS_BYTES + given.len();
        self.charge.grow_for(bytes.saturating_sub(UNCOUNTED_BYTES), client, broker)?;
        self.bytes = bytes;
        let topic = Arc::<str>::from(given);
        self.topics.insert(alias, Arc::clone(&topic));
        Ok(topic)
    }
}
