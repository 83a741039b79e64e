//! The responses of one channel that wait to be read, and their size. This is on the hot path.

use std::collections::VecDeque;

use leveret_model::Delivery;

use super::message::DeliveredRun;
use super::request::Response;
use crate::confirms::Confirmation;
use crate::subscriber::{Consumer, DeliverySink, Outgoing};

/// The bytes that a request, response or confirm counts besides any message in it: about the size
/// of a method frame.
pub(super) const OVERHEAD_BYTES: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Responses {
    queue: VecDeque<Response>,
    confirms: VecDeque<Confirmation>,
    /// The size of the additions since the last [`Self::take_new_bytes`].
    new_bytes: usize,
}

impl Responses {
    pub(super) fn push(&mut self, response: Response) {
        self.new_bytes += OVERHEAD_BYTES;
        self.queue.push_back(response);
    }

    pub(super) fn push_confirm(&mut self, confirm: Confirmation) {
        self.new_bytes += OVERHEAD_BYTES;
        self.confirms.push_back(confirm);
    }

    pub(super) fn pop(&mut self) -> Option<Response> {
        self.queue.pop_front()
    }

    pub(super) fn pop_confirm(&mut self) -> Option<Confirmation> {
        self.confirms.pop_front()
    }

    pub(super) fn take_new_bytes(&mut self) -> usize {
        std::mem::take(&mut self.new_bytes)
    }
}

impl<'b> DeliverySink<'b> for Responses {
    fn begin_run(&mut self, consumer: &Consumer, delivery: &'b Delivery, first_tag: u64) {
        let run = DeliveredRun::new(consumer.tag.clone(), delivery.clone(), first_tag);
        self.queue.push_back(Response::Delivered(run));
    }

    fn send(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        let Some(Response::Delivered(run)) = self.queue.back_mut() else {
            unreachable!("a message follows the announcement of its run");
        };
        run.push_changed(&message);
        self.send_unchanged(consumer, message);
    }

    #[inline]
    fn send_unchanged(&mut self, _: &Consumer, message: Outgoing<'b, '_>) {
        self.new_bytes += OVERHEAD_BYTES + message.properties.len() + message.record.body_len();
    }
}
