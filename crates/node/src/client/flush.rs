//! Hands a connection's batch of publishes and settlements to its queue, or to the proxy. Hot path.

use std::sync::Arc;

use leveret_engine::view::traffic::{Source, SourceKind};
use leveret_engine::{QueueId, Settle, Timestamp};
use leveret_frontend::memory::untracked_bytes;
use leveret_frontend::reuse;
use smallvec::SmallVec;

use super::ClientServices;
use super::batch::QueueBatch;
use crate::state::{ConnectionHandle, QueueCell, Turn};
use crate::stats::{Growth, Sender};

/// The bytes that a message adds to [`Turn::backlog_bytes`] besides its body: about the size of its
/// frames.
const MESSAGE_OVERHEAD: u64 = 64;

/// Returns a connection's identity as a publisher. It is blank until its first turn has ended.
pub(super) fn source_of(handle: &ConnectionHandle) -> Source {
    let details = handle.details();
    let sender = details.as_ref().map(|it| Sender::of(&it.connection));
    sender.unwrap_or_else(|| Sender::client("", "", "", None)).source.into_owned()
}

/// Counts a message that was put directly in a queue. Channels count only those that pass an
/// exchange.
pub(super) fn count_put(
    services: &ClientServices,
    client: &ConnectionHandle,
    queue: QueueId,
    now: Timestamp,
) {
    if let Some(details) = client.details() {
        let mut sender = Sender::of(&details.connection);
        sender.source.kind = SourceKind::Move;
        services.stats.publishers().add(&sender, None, [Growth::one(Some(queue))], now);
    }
}

/// Counts the acks of a batch under the client's protocol, if this node's queue will count them.
#[inline]
pub(super) fn count_acks(services: &ClientServices, client: &ConnectionHandle, batch: &QueueBatch) {
    if let Some(protocol) = client.other_protocol()
        && !batch.settles.is_empty()
        && services.peers.leads(batch.cell.id)
    {
        services.stats.deliveries().add_acks(protocol, &batch.cell.queue.lock(), &batch.settles);
    }
}

#[inline]
pub(super) fn flush_publishes(
    services: &ClientServices,
    publisher: &Arc<ConnectionHandle>,
    turn: &mut Turn<'_>,
    batch: &mut QueueBatch,
) {
    if batch.block.is_empty() {
        return;
    }
    let now = turn.now;
    let untracked = untracked_bytes(&batch.block);
    turn.published_bytes += untracked;
    let tails = services.stats.tails();
    if tails.may_watch_queue(batch.cell.id) {
        tails.offer_queued(batch.cell.id, &batch.block, || source_of(publisher), now);
    }
    let early = std::mem::take(&mut batch.early);
    if services.origin.publishes().uses_proxy(&batch.cell, Some(publisher)) {
        let settles: SmallVec<[Settle; 4]> = batch.settles.drain(..early).collect();
        settle_anywhere(services, turn, &batch.cell, &settles);
        let queue = batch.cell.id;
        let incoming = batch.take_incoming();
        return services.origin.publish_proxied(queue, Some(publisher), incoming, turn);
    }
    // In a cluster the proxy may know these deliveries.
    let early = if early > 0 && services.peers.membership().is_some() {
        let settles: SmallVec<[Settle; 4]> = batch.settles.drain(..early).collect();
        settle_anywhere(services, turn, &batch.cell, &settles);
        0
    } else {
        early
    };
    let n = batch.block.len();
    let bytes = batch.block.body_bytes(0..n) + u64::from(n) * MESSAGE_OVERHEAD;
    let incoming = batch.take_incoming();
    let settled = batch.settles.get(..early).unwrap_or_default();
    let needs_backpressure = services.executor.with_queue(&batch.cell, turn, |queue, fx| {
        if !settled.is_empty() {
            services.origin.settles().annotate_if_leader(queue, settled, now, fx);
            queue.settle(settled, now, fx);
        }
        queue.publish_as(incoming, publisher.attempt(), now, fx);
        queue.needs_backpressure(now)
    });
    if let Some(samples) = &mut turn.drop_samples {
        samples.attribute(batch.cell.id, publisher);
    }
    batch.settles.drain(..early);
    if needs_backpressure {
        turn.backlog_bytes += bytes;
    }
    let memory = services.state.memory();
    let charge = || publisher.charge_unstored(memory, untracked);
    turn.throttle_ms = turn.throttle_ms.max(services.state.journal().throttle(publisher, charge));
    batch.reuse(turn.take_spare());
}

#[inline]
pub(super) fn flush_settles(
    services: &ClientServices,
    turn: &mut Turn<'_>,
    batch: &mut QueueBatch,
) {
    if batch.settles.is_empty() {
        return;
    }
    settle_anywhere(services, turn, &batch.cell, &batch.settles);
    batch.settles.clear();
    reuse::release(&mut batch.settles);
    batch.early = 0;
}

#[inline]
fn settle_anywhere(
    services: &ClientServices,
    turn: &mut Turn<'_>,
    cell: &Arc<QueueCell>,
    settles: &[Settle],
) {
    if !settles.is_empty() && !services.origin.settles().settle_proxied(cell.id, settles, turn) {
        services.origin.settles().settle_local(cell, settles, turn);
    }
}
