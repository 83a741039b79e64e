//! Makes a consumer with the argument `x-stream-group` a member of that group, whose acks advance
//! the group's stored offset.

use leveret_model::queue::membership::{Membership, Mode, Standing, group_argument};
use leveret_model::queue::tracking::Start;
use leveret_model::{BrokerError, ConsumerSpec, QueueMeta};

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
    let partition = partition_order(stream, None, cx.broker);
    let membership = Membership {
        group,
        partition,
        rank: rank(partition, cx),
        mode: Mode::Acks { first: Start::of(spec.read.from, cx.now) },
        standing: Standing::Waiting,
    };
    membership.write(&mut spec.arguments);
    Ok(())
}

/// Returns the rank of a member that joins now. A connection has the same rank on every partition,
/// in whatever order it subscribes to them.
pub(crate) fn rank<B: Broker>(partition: Option<u32>, cx: &mut SubscribeContext<'_, B>) -> u64 {
    let arrival = (cx.now.0 << CONNECTION_BITS) | (cx.client.id.0 % (1 << CONNECTION_BITS));
    if partition.is_some() { *cx.consumers.rank.get_or_insert(arrival) } else { arrival }
}

/// Returns the order of a stream in the named super stream, or in any.
pub(crate) fn partition_order(
    stream: &QueueMeta,
    super_stream: Option<&str>,
    broker: &impl Broker,
) -> Option<u32> {
    broker.topology().vhost(&stream.vhost)?.partition_order(&stream.name, super_stream)
}
