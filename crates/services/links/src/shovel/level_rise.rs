//! Gives a shovel that started below feature level 2 that level's safety as soon as it rises: its
//! progress is stored, and a durable queue replaces its exclusive one without a gap.

use std::time::Duration;

use tokio::time::sleep;

use super::Shovel;
use super::definition::Origin;
use super::tap::{Tapping, binding};
use crate::amqp::Request;
use crate::transfer::{AckMode, Caller, store_of};
use crate::{LinkContext, LinkError, log};

/// The time between two checks of the level, and of the exclusive queue's length. It also covers
/// the messages that the source was routing to that queue when it was unbound.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns whether the broker is below feature level 2.
pub(super) fn is_held(cx: &LinkContext) -> bool {
    cx.host.services().is_some() && store_of(cx).is_none()
}

/// A running transfer that started below feature level 2.
pub(super) struct LevelRise<'a> {
    pub(super) shovel: &'a Shovel,
    pub(super) cx: &'a LinkContext,
    pub(super) source: Caller,
    /// The queue that the transfer consumes from.
    pub(super) queue: String,
}

impl LevelRise<'_> {
    /// Waits for the rise, and stores the progress. Returns only if the transfer has an exclusive
    /// queue to replace.
    pub(super) async fn wait(&self) {
        while is_held(self.cx) {
            sleep(CHECK_INTERVAL).await;
        }
        let progress = &self.shovel.progress;
        progress.load(self.cx, self.shovel.defined_at);
        while let Err(error) = progress.store(self.cx).await {
            self.pause_after(&error).await;
        }
        // The level may have risen before the queue was declared.
        let is_durable = progress.record().tap.is_some_and(|tap| *tap.queue == *self.queue);
        if is_durable || self.exchange().is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Binds the durable queue, and waits until the transfer has emptied the exclusive one. A
    /// message that arrives while both are bound is forwarded twice.
    pub(super) async fn replace_queue(&self) {
        let Some((exchange, key)) = self.exchange() else { return };
        while let Err(error) = self.rebind(exchange, key).await {
            self.pause_after(&error).await;
        }
        // A delivery that is on its way at one check is pending or forwarded at the next.
        let mut n_empty_checks = 0;
        while n_empty_checks < 2 {
            sleep(CHECK_INTERVAL).await;
            let reply = self.source.call(Request::CheckQueue { name: self.queue.clone() }).await;
            let is_empty = reply.is_ok_and(|queue| queue.n_messages == 0)
                && self.cx.status.counts().pending == 0;
            n_empty_checks = if is_empty { n_empty_checks + 1 } else { 0 };
        }
        self.cx.status.remove_field("warning");
    }

    async fn rebind(&self, exchange: &str, key: &str) -> Result<(), LinkError> {
        let Shovel { definition, progress, .. } = self.shovel;
        let mut connection = self.shovel.open_source(self.cx).await?;
        let mut tapping =
            Tapping { cx: self.cx, definition, progress, connection: &mut connection };
        let opened = tapping.open(exchange, key).await;
        connection.close().await;
        opened?;
        self.source.call(Request::UnbindQueue(binding(exchange, &self.queue, key))).await.map(drop)
    }

    /// Returns the source exchange and the key of a shovel that needs a durable queue for them.
    fn exchange(&self) -> Option<(&str, &str)> {
        let definition = &self.shovel.definition;
        match &definition.origin {
            Origin::Exchange { name, key } if definition.ack_mode == AckMode::OnConfirm => {
                Some((name, key))
            }
            _ => None,
        }
    }

    async fn pause_after(&self, error: &LinkError) {
        log::warning(self.cx, &format!("cannot move to feature level 2 yet: {error}"));
        sleep(RETRY_DELAY).await;
    }
}
