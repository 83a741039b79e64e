//! The released form of [`LocalClient`].

use super::{LocalClient, Request, Response};
use crate::{Confirmation, ErrorReply};
#[cfg(doc)]
use crate::{Output, Peer, Protocol};

/// A [`Protocol`] without a wire format, for the user in [`Peer::known`].
///
/// Queue requests with [`submit`](Self::submit), and call [`Protocol::receive`] with empty input
/// while [`has_work`](Self::has_work) holds. Then read the results with
/// [`next_response`](Self::next_response) and [`next_confirm`](Self::next_confirm). Nothing is
/// written to the [`Output`]. The caller bounds both queues by waiting for its results.
///
/// The first error closes the channel and discards all further requests; see
/// [`error`](Self::error).
#[derive(Debug)]
pub struct InternalClient(LocalClient);

crate::released_protocol!(InternalClient, LocalClient);

impl InternalClient {
    /// The number of the client's only channel, for [`Protocol::put`].
    pub const CHANNEL: u16 = LocalClient::CHANNEL;

    /// Queues a request.
    pub fn submit(&mut self, request: Request) {
        self.0.submit(request)
    }

    /// Returns whether [`Protocol::receive`] would make progress.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.0.has_work()
    }

    /// Takes the oldest response.
    pub fn next_response(&mut self) -> Option<Response> {
        self.0.next_response()
    }

    /// Takes the oldest publisher confirm. [`Request::Publish`] and [`Protocol::put`] share one
    /// sequence of tags.
    pub fn next_confirm(&mut self) -> Option<Confirmation> {
        self.0.next_confirm()
    }

    /// Returns the error that stopped the client. Results from before the error remain readable.
    #[must_use]
    pub fn error(&self) -> Option<&ErrorReply> {
        self.0.error()
    }
}
