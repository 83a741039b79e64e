//! The permissions for the dead letters that a change would cause.

use super::ChangePreview;
use crate::auth::{Resource, User};
use crate::error::{BrokerError, Permission};
use crate::topology::Topology;

/// The settings that decide which messages are dead-lettered, and where to. Those that keep a
/// message from its consumers can let it expire.
const DECIDING_SETTINGS: [&str; 17] = [
    "message-ttl",
    "max-length",
    "max-length-bytes",
    "overflow",
    "single-active-consumer",
    "delivery-limit",
    "visibility-timeout",
    "consumer-timeout",
    "message-group-header",
    "delayed-retry-min",
    "delayed-retry-max",
    "delayed-retry-type",
    "delayed-retry-multiplier",
    "delayed-retry-jitter",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-expired",
];

impl Topology {
    /// Checks the permissions for the dead letters of a change, also if a policy sets the exchange.
    ///
    /// # Errors
    /// The user may not read the queue, or write to that exchange.
    #[doc(hidden)]
    pub fn authorise_dead_letters(
        &self,
        user: &User,
        preview: &ChangePreview,
    ) -> Result<(), BrokerError> {
        let queue = &preview.after;
        let Some(target) = &queue.settings.dead_letter else { return Ok(()) };
        if preview.settings.iter().any(|setting| DECIDING_SETTINGS.contains(&&*setting.name)) {
            self.check(user, &queue.vhost, Permission::Read, Resource::Queue(&queue.name))?;
            self.check(
                user,
                &queue.vhost,
                Permission::Write,
                Resource::Exchange(&target.exchange),
            )?;
        }
        Ok(())
    }
}
