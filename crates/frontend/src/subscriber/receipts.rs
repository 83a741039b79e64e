//! Receipts, with which a consumer annotates its deliveries.
//!
//! An annotation is an empty message to [`ANNOTATION_ADDRESS`]. The channel holds it until the
//! delivery is settled, and passes both to the node together. A change of the queue's leader in
//! between therefore loses nothing, and an annotation needs neither the queue nor the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_codec::{Table, TableView};
use leveret_model::annotation::{AnnotationHeaders, with_receipt};
use leveret_model::{
    Annotation, ArgumentError, BrokerError, Permission, QueueId, QueueKind, QueueMeta, Reason,
    Settlement,
};

use super::{SubscribeContext, precondition_failed};
use crate::access::Access;
use crate::broker::Broker;
use crate::error::ErrorReply;
use crate::publisher::message::Message;
use crate::tag_runs::Run;
use crate::unacked::Delivered;

/// The default exchange and the routing key of annotations, each prefixed with a length byte.
pub const ANNOTATION_ADDRESS: &[u8] = b"\0\x14amq.leveret.delivery";

/// The consumer argument that asks for receipts.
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
    pub(super) fn new(random: [u8; 16]) -> Self {
        Self {
            key: u128::from_le_bytes(random) as u64,
            annotations: BTreeMap::new(),
            staged: BTreeMap::new(),
        }
    }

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
    pub(super) fn tag_of(&self, receipt: &str) -> Option<u64> {
        let tag = u64::from_str_radix(receipt.get(..HALF_DIGITS)?, 16).ok()?;
        (self.receipt(tag) == receipt).then_some(tag)
    }

    /// Returns the annotation of a delivery that a publish changes.
    pub(super) fn annotation(&mut self, tag: u64, is_transactional: bool) -> &mut Annotation {
        if !is_transactional {
            return self.annotations.entry(tag).or_default();
        }
        let committed = || self.annotations.get(&tag).cloned().unwrap_or_default();
        self.staged.entry(tag).or_insert_with(committed)
    }
}

/// Returns whether the arguments of a new consumer ask for receipts.
pub(super) fn are_requested<B: Broker>(
    arguments: &Table,
    queue: &QueueMeta,
    broker: &B,
) -> Result<bool, BrokerError> {
    let Some(value) = arguments.get(RECEIPTS_ARGUMENT) else { return Ok(false) };
    let argument = Arc::from(RECEIPTS_ARGUMENT);
    let resource = queue.resource();
    let error = match value.as_bool() {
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
        Some(are_requested) => return Ok(are_requested),
    };
    Err(BrokerError::InvalidArgument(Box::new(error)))
}

/// Parses the `headers` of an annotation for a delivery from `queue`. The user must still be
/// allowed to read that queue, unless it is deleted.
pub(super) fn validate<'a, B: Broker>(
    headers: TableView<'a>,
    message: &Message<'_>,
    queue: QueueId,
    cx: &SubscribeContext<'_, B>,
) -> Result<AnnotationHeaders<'a>, ErrorReply> {
    let topology = cx.broker.topology();
    if let Some(queue) = topology.queue_by_id(queue) {
        Access::new(cx.client, &topology).check_queue(Permission::Read, &queue.name)?;
    }
    if !message.body.is_empty() {
        return Err(precondition_failed("invalid annotation: the body must be empty"));
    }
    AnnotationHeaders::parse(headers)
        .map_err(|error| precondition_failed(&format!("invalid annotation: {error}")))
}
