//! The requests and results of one channel number of a [`LocalClient`](super::LocalClient).
//! They outlast the channel.

use std::collections::VecDeque;

use leveret_model::ChannelKey;

use super::channel::Channel;
use super::request::{Request, Response};
use super::responses::Responses;
use crate::broker::Answer;
use crate::error::ErrorReply;
use crate::subscriber::Subscriber;

#[derive(Debug, Default)]
pub(super) struct Lane {
    pub(super) channel: Option<Channel>,
    pub(super) requests: VecDeque<Request>,
    pub(super) responses: Responses,
    /// The error that has closed the channel. Requests are discarded while it is set.
    pub(super) error: Option<ErrorReply>,
    /// The remains of a closed channel whose consumers are still being cancelled.
    closing: Option<Box<(ChannelKey, Subscriber)>>,
}

impl Lane {
    /// Returns whether the node owes an answer, so that further requests must wait.
    pub(super) fn is_waiting(&self) -> bool {
        self.closing.is_some() || self.channel.as_ref().is_some_and(Channel::is_waiting)
    }

    /// Answers [`Request::CloseChannel`] once the queues have removed the consumers of `closed`, so
    /// that a later request does not count them.
    pub(super) fn confirm_close(&mut self, closed: Option<(ChannelKey, Subscriber)>) {
        self.closing = closed.filter(|(_, subscriber)| subscriber.is_cancelling()).map(Box::new);
        if self.closing.is_none() {
            self.responses.push(Response::ChannelClosed);
        }
    }

    /// Passes an answer to the closed channel, if it is that channel's.
    pub(super) fn on_late_answer(&mut self, channel: ChannelKey, answer: &Answer) {
        if let Some(mut closed) = self.closing.take_if(|closed| closed.0 == channel) {
            closed.1.absorb(answer);
            self.confirm_close(Some(*closed));
        }
    }
}
