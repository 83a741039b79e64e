//! Receipts, with which a consumer annotates its deliveries.
//!
//! An annotation is an empty message to [`ANNOTATION_ADDRESS`]. The channel holds it until the
//! delivery is settled, and passes both to the node together. A change of the queue's leader in
//! between therefore loses nothing, and an annotation needs neither the queue nor the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_codec::{Properties, Table, ValueView};
use leveret_engine::annotation::{AnnotationHeaders, RECEIPT_HEADER, with_receipt};
use leveret_engine::{
    Annotation, ArgumentError, BrokerError, NewRecord, Permission, QueueKind, QueueMeta, Reason,
    Settlement,
};
use leveret_frontend::{Broker, Delivered, ErrorReply, Message, Run, Screening, Staged};

use crate::channel::Channel;
use crate::channel::content::Content;
use crate::channel::deliver::put_unroutable;
use crate::connection::shared::Context;
use crate::error::{ChannelError, Fault};

/// The default exchange and the routing key of annotations, each prefixed with a length byte.
pub(super) const ANNOTATION_ADDRESS: &[u8] = b"\0\x14amq.leveret.delivery";

/// The argument of basic.consume that asks for receipts.
const RECEIPTS_ARGUMENT: &str = "x-receipts";

/// The number of hexadecimal digits in each half of a receipt.
const HALF_DIGITS: usize = 16;

/// The state of a channel that has had a consumer with receipts.
#[derive(Debug)]
pub(super) struct Receipts {
    /// A random value that distinguishes this channel's receipts from all others. It need not be
    /// secret, since a receipt can only name a delivery of the channel that presents it.
    key: u64,
    /// The annotations of unsettled deliveries, by delivery tag.
    annotations: BTreeMap<u64, Annotation>,
    /// The entries of `annotations` that the open transaction replaces at its commit.
    staged: BTreeMap<u64, Annotation>,
}

impl Receipts {
    /// Returns the properties of the delivery `tag`, with its receipt.
    pub(super) fn issue(&mut self, tag: u64, properties: &[u8], no_ack: bool) -> Vec<u8> {
        if !no_ack && Reason::is_in(properties) {
            // The reason of a publisher or an earlier death must not pass for this consumer's.
            let reason = Some(Reason::default());
            self.annotations.insert(tag, Annotation { reason, delay_ms: None });
        }
        with_receipt(properties, &self.receipt(tag))
    }

    pub(super) fn commit(&mut self) {
        self.annotations.extend(std::mem::take(&mut self.staged));
    }

    pub(super) fn rollback(&mut self) {
        self.staged.clear();
    }

    /// Passes the annotations of deliveries to the node, which gets their settlement next.
    pub(super) fn on_settle<B: Broker>(
        &mut self,
        run: &Run<Delivered>,
        how: Settlement,
        broker: &mut B,
    ) {
        let tags = run.first..run.first + u64::from(run.n);
        self.staged.extract_if(tags.clone(), |_, _| true).for_each(drop);
        for (tag, annotation) in self.annotations.extract_if(tags, |_, _| true) {
            if how != Settlement::Ack && annotation != Annotation::default() {
                broker.annotate(run.value.queue, run.value.seq.plus(tag - run.first), annotation);
            }
        }
    }

    /// Returns the tag and a checksum that depends on the channel, so that a damaged receipt names
    /// no other delivery.
    fn receipt(&self, tag: u64) -> String {
        let mixed = (tag ^ self.key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{tag:0HALF_DIGITS$x}{:0HALF_DIGITS$x}", mixed ^ mixed >> 32)
    }

    /// Returns the delivery tag of a receipt, if this channel has issued it.
    fn tag_of(&self, receipt: &str) -> Option<u64> {
        let tag = u64::from_str_radix(receipt.get(..HALF_DIGITS)?, 16).ok()?;
        (self.receipt(tag) == receipt).then_some(tag)
    }

    /// Returns the annotation of a delivery that a publish changes.
    fn annotation(&mut self, tag: u64, is_transactional: bool) -> &mut Annotation {
        if !is_transactional {
            return self.annotations.entry(tag).or_default();
        }
        let committed = || self.annotations.get(&tag).cloned().unwrap_or_default();
        self.staged.entry(tag).or_insert_with(committed)
    }
}

impl Channel {
    /// Returns whether a new consumer asks for receipts, and if so prepares the channel for them.
    pub(super) fn enable_receipts<B: Broker>(
        &mut self,
        arguments: &Table,
        queue: &QueueMeta,
        broker: &mut B,
    ) -> Result<bool, BrokerError> {
        let Some(value) = arguments.get(RECEIPTS_ARGUMENT) else { return Ok(false) };
        let (argument, resource) = (Arc::from(RECEIPTS_ARGUMENT), queue.resource());
        let error = match value.as_bool() {
            Some(false) => return Ok(false),
            None => {
                let reason = format!("\"expected boolean, got {}\"", value.kind().name()).into();
                ArgumentError::Invalid { argument, resource, reason }
            }
            Some(true) if queue.kind == QueueKind::Stream => {
                ArgumentError::NotForType { argument, resource, kind: queue.kind }
            }
            Some(true) if !broker.supports_annotations() => {
                let reason = "\"the cluster needs feature level 1\"".into();
                ArgumentError::Invalid { argument, resource, reason }
            }
            Some(true) => {
                self.receipts.get_or_insert_with(|| {
                    let key = u128::from_le_bytes(broker.random()) as u64;
                    let (annotations, staged) = Default::default();
                    Box::new(Receipts { key, annotations, staged })
                });
                return Ok(true);
            }
        };
        Err(BrokerError::InvalidArgument(Box::new(error)))
    }

    /// Returns whether the next frame is the content header of an annotation.
    pub(crate) fn expects_annotation(&self) -> bool {
        matches!(&self.content, Content::Header(partial) if partial.address == ANNOTATION_ADDRESS)
    }

    /// Handles a message to [`ANNOTATION_ADDRESS`]. One that names no unsettled delivery of this
    /// channel is unroutable, whatever else it contains.
    #[inline(never)]
    pub(super) fn annotate<B: Broker>(
        &mut self,
        message: &Message<'_>,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let summary = Properties::new(message.properties).summary();
        let summary =
            summary.map_err(|error| ErrorReply::undecodable(error, message.properties))?;
        let headers = summary.headers.unwrap_or_default();
        let receipt = headers.get(RECEIPT_HEADER).and_then(ValueView::as_str);
        let tag = self.receipts.as_ref().zip(receipt).and_then(|(all, one)| all.tag_of(one));
        match tag.and_then(|tag| Some((tag, self.unacked.get(tag)?))) {
            Some((tag, delivered)) => {
                check_read(&delivered, context)?;
                if !message.body.is_empty() {
                    return Err(ChannelError::AnnotationBody.into());
                }
                let headers =
                    AnnotationHeaders::parse(headers).map_err(ChannelError::Annotation)?;
                if let Some(receipts) = &mut self.receipts {
                    headers.update(receipts.annotation(tag, self.transaction.is_some()));
                }
                // A keep-alive cannot wait for the commit of the work that it covers.
                if let Some(ms) = headers.extend_ms
                    && !self.restart_visibility_timeout(tag, ms, context)
                {
                    self.restart_ack_timeout(tag, ms, context);
                }
            }
            None if message.mandatory => self.return_annotation(message, context),
            None => {}
        }
        self.publisher.confirm_at_once();
        self.mark_confirms(context);
        Ok(())
    }

    /// Returns a stale annotation to the client: now, or at the commit of a transaction.
    fn return_annotation<B>(&mut self, message: &Message<'_>, context: &mut Context<'_, B>) {
        let Message { address, properties, body, .. } = *message;
        let (persistent, priority, expires_at) = (false, 0, None);
        let record = NewRecord { address, properties, persistent, priority, expires_at, body };
        let Some(transaction) = &mut self.transaction else {
            let frame_max = context.shared.frame_max;
            return put_unroutable(self.key.number, frame_max, address, &record, context.out);
        };
        let (mandatory, only_delayed, screening) = (true, false, Screening::default());
        transaction
            .stage(&record, Staged::Routed { targets: &[], mandatory, only_delayed, screening });
    }
}

/// Checks that the user may still read the queue of a delivery, unless the queue is deleted.
fn check_read<B: Broker>(delivered: &Delivered, context: &Context<'_, B>) -> Result<(), Fault> {
    let topology = context.broker.topology();
    if let Some(queue) = topology.queue_by_id(delivered.queue) {
        context.access(&topology).check_queue(Permission::Read, &queue.name)?;
    }
    Ok(())
}
