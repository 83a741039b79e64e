//! Makes a consumer with the argument `x-stream-group` a member of that group, whose acks advance
//! the group's stored offset.

use leveret_model::queue::membership::{Membership, Mode, Standing, group_argument};
use leveret_model::queue::tracking::Start;
use leveret_model::{BrokerError, ConnectionId, ConsumerSpec, QueueMeta, Timestamp};

use super::SubscribeContext;
use crate::broker::Broker;
use crate::stream::check_level;

/// The low bits of a rank, which order the connections that join in the same millisecond.
const CONNECTION_BITS: u32 = 16;

/// Adds the membership that a consumer's arguments ask for, if any.
pub(super) fn join<B: Broker>(
    spec: &mut ConsumerSpec,
    stream: &QueueMeta,
    cx: &mut SubscribeContext<'_, B>,
) -> Result<(), BrokerError> {
    let Some(group) = group_argument(&spec.arguments, stream.kind, &stream.resource())? else {
        return Ok(());
    };
    check_level(cx.broker)?;
    // A connection has the same rank on every partition, in whatever order it subscribes to them.
    let rank = *cx.consumers.rank.get_or_insert_with(|| rank(cx.now, cx.client.id));
    let membership = Membership {
        group,
        partition: partition_order(stream, None, cx.broker),
        rank,
        mode: Mode::Acks { first: Start::of(spec.read.from, cx.now) },
        standing: Standing::Waiting,
    };
    membership.write(&mut spec.arguments);
    Ok(())
}

/// Returns the rank of a member that joins at `now`.
pub(crate) fn rank(now: Timestamp, connection: ConnectionId) -> u64 {
    (now.0 << CONNECTION_BITS) | (connection.0 % (1 << CONNECTION_BITS))
}

/// Returns the order of a stream in the named super stream, or in any.
pub(crate) fn partition_order(
    stream: &QueueMeta,
    super_stream: Option<&str>,
    broker: &impl Broker,
) -> Option<u32> {
    broker.topology().vhost(&stream.vhost)?.partition_order(&stream.name, super_stream)
}
