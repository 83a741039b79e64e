//! The consumer at the source, and the credit that it has.
//!
//! A transfer with a quota must not receive more messages than that, because the surplus would be
//! requeued as redelivered. A broker delivers at most the prefetch count beyond the acks, so the
//! last acks are withheld until the consumer is cancelled.

use leveret_codec::amqp::AMQPClass;
use leveret_codec::amqp::basic::{self, AMQPMethod};
use leveret_codec::amqp_types::ShortString;
use leveret_codec::short_string;

use super::{AckMode, Limit, Transfer};
use crate::LinkError;
use crate::amqp::{Connection, Event, short, violation};
use crate::error::printable;

#[derive(PartialEq, Eq)]
enum State {
    Idle,
    Starting,
    Active(ShortString),
}

pub(super) struct Consumer {
    method: basic::Consume,
    prefetch: u16,
    /// Whether the source is told the prefetch count, which does not apply to `no-ack`.
    sends_prefetch: bool,
    /// The number of messages beyond which the source must not deliver.
    quota: Option<u64>,
    state: State,
    n_unanswered_cancels: u32,
    /// The position up to which acks give no credit beyond the quota.
    ack_end: u64,
    /// The value of `ack_end` once a replaced consumer is gone.
    next_ack_end: u64,
    confirmed_tag: Option<ShortString>,
}

impl Consumer {
    pub(super) fn new(transfer: &Transfer) -> Result<Self, LinkError> {
        let arguments = &transfer.consumer_arguments;
        arguments.check().map_err(|error| LinkError::new(format!("invalid arguments: {error}")))?;
        Ok(Self {
            method: basic::Consume {
                queue: short(&transfer.queue)?,
                consumer_tag: short(&transfer.consumer_tag)?,
                arguments: arguments.into(),
                ..Default::default()
            },
            prefetch: if transfer.prefetch == 0 { u16::MAX } else { transfer.prefetch },
            sends_prefetch: transfer.ack_mode != AckMode::NoAck,
            quota: transfer.limit.map(|(Limit::Exactly(n) | Limit::AtMost(n))| n),
            state: State::Idle,
            n_unanswered_cancels: 0,
            ack_end: u64::MAX,
            next_ack_end: u64::MAX,
            confirmed_tag: None,
        })
    }

    /// Starts consuming, unless a consumer exists or is being cancelled.
    pub(super) fn start(&mut self, n_received: u64, source: &mut Connection) {
        if self.is_gone() {
            self.consume(self.method.consumer_tag.clone(), n_received, source);
            self.ack_end = self.next_ack_end;
        }
    }

    /// Replaces the consumer by one with a smaller prefetch count, which releases the withheld
    /// acks. The two overlap, so that an auto-delete queue survives.
    pub(super) fn replace(&mut self, n_received: u64, source: &mut Connection) {
        let State::Active(old) = &self.state else { return };
        let old = old.clone();
        let configured = &self.method.consumer_tag;
        let tag = match old == *configured {
            true => short_string(&format!("{configured}+")),
            false => configured.clone(),
        };
        self.consume(tag, n_received, source);
        self.send_cancel(old, source);
    }

    /// Lowers the prefetch count of later consumers.
    pub(super) fn limit_prefetch(&mut self, n: u64) {
        self.prefetch = n.clamp(1, self.prefetch.into()) as u16;
    }

    fn consume(&mut self, consumer_tag: ShortString, n_received: u64, source: &mut Connection) {
        let mut prefetch_count = self.prefetch;
        if let Some(quota) = self.quota {
            prefetch_count = quota.saturating_sub(n_received).clamp(1, self.prefetch.into()) as u16;
            self.next_ack_end = quota.saturating_sub(prefetch_count.into());
        }
        if self.sends_prefetch {
            let qos = basic::Qos { prefetch_count, global: false };
            source.send(&AMQPClass::Basic(AMQPMethod::Qos(qos)));
        }
        let consume = basic::Consume { consumer_tag, ..self.method.clone() };
        source.send(&AMQPClass::Basic(AMQPMethod::Consume(consume)));
        self.state = State::Starting;
    }

    /// Cancels the consumer, if the source has confirmed it.
    pub(super) fn cancel(&mut self, source: &mut Connection) {
        if let State::Active(tag) = &self.state {
            self.send_cancel(tag.clone(), source);
            self.state = State::Idle;
        }
    }

    fn send_cancel(&mut self, consumer_tag: ShortString, source: &mut Connection) {
        let cancel = basic::Cancel { consumer_tag, nowait: false };
        source.send(&AMQPClass::Basic(AMQPMethod::Cancel(cancel)));
        self.n_unanswered_cancels += 1;
    }

    /// Handles an event other than a delivery.
    pub(super) fn accept(&mut self, event: Event<'_>) -> Result<(), LinkError> {
        match event {
            Event::Subscribed(tag) if self.state == State::Starting => {
                self.confirmed_tag = Some(tag.clone());
                self.state = State::Active(tag);
            }
            Event::Unsubscribed if self.n_unanswered_cancels > 0 => {
                self.n_unanswered_cancels -= 1;
                self.ack_end = self.next_ack_end;
            }
            Event::Cancelled => {
                self.state = State::Idle;
                let queue = printable(self.method.queue.as_str());
                return Err(LinkError::new(format!(
                    "the broker cancelled the consumer: it timed out, or queue '{queue}' is deleted \
                     or unavailable"
                )));
            }
            _ => return Err(violation("unexpected method on a consuming channel")),
        }
        Ok(())
    }

    /// Returns the consumer tag once after each basic.consume-ok.
    pub(super) fn take_confirmed_tag(&mut self) -> Option<ShortString> {
        self.confirmed_tag.take()
    }

    /// Returns the position up to which messages may be acknowledged.
    pub(super) fn ack_end(&self) -> u64 {
        if self.is_gone() { u64::MAX } else { self.ack_end }
    }

    /// Returns whether exactly one consumer exists and the source has confirmed it.
    pub(super) fn is_active(&self) -> bool {
        matches!(self.state, State::Active(_)) && self.n_unanswered_cancels == 0
    }

    /// Returns whether the source will deliver nothing more.
    pub(super) fn is_gone(&self) -> bool {
        self.state == State::Idle && self.n_unanswered_cancels == 0
    }

    pub(super) fn queue(&self) -> &str {
        self.method.queue.as_str()
    }
}
