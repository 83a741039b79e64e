//! Reads the transfers that follow a published message, as far as they can join it in one run.
//!
//! This is on the hot path. A run ends before the first frame that needs more than storing, so
//! every error comes from the general path.

use leveret_amqp10::{Frame, FrameKind, Inbound, InboundOptions, SenderSettleMode, Transfer};
use leveret_frontend::PlainMessage;
use leveret_model::BODY_BY_REFERENCE;

use crate::receipt::Receipt;

/// Consecutive transfers of one link, each with a whole, small message that is only data.
pub(super) struct TransferRun<'a> {
    /// The input that has not been taken.
    pub(super) rest: &'a [u8],
    pub(super) channel: u16,
    pub(super) handle: u32,
    pub(super) settle_mode: SenderSettleMode,
    pub(super) frame_bytes_max: u32,
    pub(super) message_bytes_max: u64,
    /// The transfers that the link's credit and the session's window still allow.
    pub(super) n_allowed: u32,
    /// The properties of the last message, and that message.
    pub(super) previous: Option<(&'a [u8], PlainMessage<'a>)>,
}

impl<'a> TransferRun<'a> {
    /// Takes the next transfer, if it belongs to the run.
    #[inline]
    pub(super) fn take(&mut self) -> Option<(Receipt, PlainMessage<'a>)> {
        let n_allowed = self.n_allowed.checked_sub(1)?;
        let (frame, n_bytes) = Frame::split(self.rest, self.frame_bytes_max).ok()??;
        if frame.kind != FrameKind::Amqp || frame.channel != self.channel {
            return None;
        }
        let (transfer, payload) = Transfer::decode_plain(frame.body)?;
        let taken = (self.receipt(&transfer)?, self.message(payload)?);
        (self.rest, self.n_allowed) = (&self.rest[n_bytes..], n_allowed);
        Some(taken)
    }

    #[inline]
    fn receipt(&self, transfer: &Transfer<'_>) -> Option<Receipt> {
        let is_always_settled = self.settle_mode == SenderSettleMode::Settled;
        let is_settled = transfer.settled.unwrap_or(is_always_settled);
        let belongs = transfer.handle == self.handle
            && !(transfer.more || transfer.aborted)
            && transfer.message_format.unwrap_or(0) == 0
            && (is_settled == is_always_settled || self.settle_mode == SenderSettleMode::Mixed);
        if !belongs {
            return None;
        }
        let delivery_id = transfer.delivery_id?;
        Some(Receipt { delivery_id, is_settled, is_batch: false, transaction: None })
    }

    #[inline]
    fn message(&mut self, payload: &'a [u8]) -> Option<PlainMessage<'a>> {
        if payload.len() >= BODY_BY_REFERENCE || payload.len() as u64 > self.message_bytes_max {
            return None;
        }
        let converted = Inbound::convert_plain(payload, &InboundOptions::default())?;
        let mut message = match self.previous {
            Some((properties, message)) if properties == converted.properties => message,
            _ => {
                let message = PlainMessage::new(converted.properties, converted.body)?;
                self.previous = Some((converted.properties, message));
                message
            }
        };
        message.body = converted.body;
        Some(message)
    }
}
