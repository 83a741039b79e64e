//! Ends an idle connection whose client does not answer the close of a shutdown, and one whose
//! answer cannot be read.

use leveret_engine::Timestamp;
use leveret_frontend::contract::Protocol;

/// How long such a client may stay silent after the close, in milliseconds. The wait only lets its
/// close-ok arrive, which would otherwise be answered with a TCP reset.
// rabbitmq: a stopping node sends connection.close and does not wait at all
const CLOSE_SILENCE_MS: u64 = 500;

/// When the connection ends unless the client sends or receives more.
#[derive(Default)]
pub(super) struct SilenceTimer(Option<Timestamp>);

impl SilenceTimer {
    /// Starts if the client has no deliveries to acknowledge and no confirms to wait for. Any other
    /// client may write before it reads, and lose unread output to the resulting TCP reset.
    pub(super) fn start_if_idle(&mut self, connection: &mut impl Protocol, now: Timestamp) {
        let channels = connection.channel_infos();
        if channels.iter().all(|channel| channel.unacked == 0 && channel.unconfirmed == 0) {
            self.start(now);
        }
    }

    pub(super) fn start(&mut self, now: Timestamp) {
        self.0 = Some(now.plus(CLOSE_SILENCE_MS));
    }

    #[inline]
    pub(super) fn extend(&mut self, now: Timestamp) {
        if let Some(until) = &mut self.0 {
            *until = now.plus(CLOSE_SILENCE_MS);
        }
    }

    #[inline]
    pub(super) fn end(&self) -> Option<Timestamp> {
        self.0
    }
}
