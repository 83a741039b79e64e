//! Released names of items that have been renamed.

use crate::{DefaultQueueType, Events};
use leveret_model::QueueKind;

/// Renamed to `Events`.
#[deprecated(note = "renamed to `Events`")]
pub type Notices = Events;

impl DefaultQueueType {
    /// Renamed to [`Self::vhost_default`].
    #[deprecated(note = "renamed to `vhost_default`")]
    #[doc(hidden)]
    pub fn of_vhosts(self) -> Option<QueueKind> {
        self.vhost_default()
    }
}
