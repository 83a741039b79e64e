//! Makes a consumer with the argument `x-stream-group` a member of that group, whose acks advance
//! the group's stored offset.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_model::format::QueueFormat;
use leveret_model::limits::GROUP_HANDOVER_MS;
use leveret_model::queue::membership::{
    FailureRules, Membership, Mode, Spread, Standing, group_argument,
};
use leveret_model::queue::tracking::{Reference, Start, StreamCall};
use leveret_model::{
    BrokerError, ChannelKey, ConsumerId, ConsumerSpec, Permission, QueueId, QueueMeta, Timestamp,
};

use super::SubscribeContext;
use crate::access::Access;
use crate::broker::{Broker, ask, check_level};

/// The low bits of a rank, which order the connections that join in the same millisecond.
const CONNECTION_BITS: u32 = 16;

/// The part of the shortest time for a handover after which a settlement renews it.
const KEEP_ALIVE_SHARE: u64 = 10;

/// The groups in which a connection is a member.
#[derive(Debug, Default)]
pub(super) struct Memberships {
    /// Its rank on the partitions of super streams.
    rank: Option<u64>,
    members: BTreeMap<ConsumerId, Member>,
    keep_alive_at: Timestamp,
}

/// A consumer whose acks advance a stored offset.
#[derive(Debug)]
struct Member {
    channel: ChannelKey,
    stream: QueueId,
    group: Reference,
    handover_ms: u64,
    has_delivery_limit: bool,
    super_stream: Option<(Arc<str>, Spread)>,
}

impl Memberships {
    pub(super) fn remove(&mut self, id: ConsumerId) {
        self.members.remove(&id);
    }

    pub(super) fn contains(&self, id: ConsumerId) -> bool {
        self.members.contains_key(&id)
    }

    pub(super) fn has_delivery_limit(&self, id: ConsumerId) -> bool {
        self.members.get(&id).is_some_and(|member| member.has_delivery_limit)
    }

    /// Tells all streams now and then that the client settles messages. A worker can be busy with
    /// other partitions for longer than the handover of one may take.
    #[inline(never)]
    pub(super) fn keep_alive(&mut self, broker: &mut impl Broker, now: Timestamp) {
        if now < self.keep_alive_at || broker.environment().level.queue_format() < QueueFormat::V4 {
            return;
        }
        self.keep_alive_at = Timestamp(u64::MAX);
        for (id, member) in self.members.iter().filter(|(_, it)| it.handover_ms > 0) {
            ask(member.channel, 0, member.stream, StreamCall::KeepAlive { member: *id }, broker);
            self.keep_alive_at = self.keep_alive_at.min(member.next_keep_alive(now));
        }
    }

    fn add(&mut self, id: ConsumerId, member: Member, now: Timestamp) {
        let due = member.next_keep_alive(now);
        self.keep_alive_at =
            if self.members.is_empty() { due } else { self.keep_alive_at.min(due) };
        self.members.insert(id, member);
    }

    /// Returns the super stream of a partition. One that is new to the group comes last.
    fn place(
        &self,
        stream: &QueueMeta,
        order: u32,
        group: &str,
        broker: &impl Broker,
    ) -> Option<(Arc<str>, Spread)> {
        if broker.environment().level.queue_format() < QueueFormat::V4 {
            // The leaders of other partitions may share only by the order.
            return None;
        }
        let topology = broker.topology();
        let vhost = topology.vhost(&stream.vhost)?;
        let name = vhost.super_stream_of(&stream.name, order)?;
        let of_group = || self.members.values().rev().filter(|it| *it.group == *group);
        let known = || of_group().filter_map(|it| it.super_stream.as_ref());
        let partitions = vhost.partitions(&name)?;
        let index = partitions.iter().position(|it| it.stream.id == stream.id)? as u32;
        if let Some((_, same)) = known().find(|(other, _)| *other == name) {
            return Some((name, Spread { index, ..*same }));
        }
        let ends = known().map(|(_, spread)| spread.n_before.saturating_add(spread.n_partitions));
        let n_before = ends.max().unwrap_or(0);
        Some((name, Spread { n_before, n_partitions: partitions.len() as u32, index }))
    }
}

impl Member {
    fn next_keep_alive(&self, now: Timestamp) -> Timestamp {
        now.plus(self.handover_ms / KEEP_ALIVE_SHARE)
    }
}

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
    let failures = failure_rules(spec, stream, cx)?;
    let partition = partition_order(stream, None, cx.broker);
    let timeout_ms = cx.consumers.config().consumer_timeout_ms;
    let handover_ms = timeout_ms.filter(|ms| *ms > 0).map_or(0, |ms| ms.max(GROUP_HANDOVER_MS));
    let mut memberships = cx.consumers.memberships.take().unwrap_or_default();
    let super_stream =
        partition.and_then(|order| memberships.place(stream, order, &group, cx.broker));
    let spread = super_stream.as_ref().map(|(_, spread)| *spread);
    let member = Member {
        channel: spec.channel,
        stream: stream.id,
        group: group.clone(),
        handover_ms,
        has_delivery_limit: failures.delivery_limit.is_some(),
        super_stream,
    };
    memberships.add(spec.id, member, cx.now);
    cx.consumers.memberships = Some(memberships);
    let membership = Membership {
        group,
        partition,
        spread,
        handover_ms,
        rank: rank(partition, cx),
        mode: Mode::Acks { first: Start::of(spec.read.from, cx.now) },
        standing: Standing::Waiting,
        failures,
    };
    membership.write(&mut spec.arguments);
    Ok(())
}

/// Returns the rules that a member asks for. The caller has checked that it may read the stream.
fn failure_rules<B: Broker>(
    spec: &ConsumerSpec,
    stream: &QueueMeta,
    cx: &SubscribeContext<'_, B>,
) -> Result<FailureRules, BrokerError> {
    // An older leader ignores them, and a held level keeps that behaviour.
    if cx.broker.environment().level.queue_format() < QueueFormat::V4 {
        return Ok(FailureRules::default());
    }
    let rules = FailureRules::of(&spec.arguments).map_err(|(argument, reason)| {
        let text = format!("invalid arg '{argument}' for {}: {reason}", stream.resource());
        BrokerError::Validation(text.into())
    })?;
    if let Some(target) = &rules.dead_letter {
        let topology = cx.broker.topology();
        let access = Access::new(cx.client, &topology);
        access.check_exchange(Permission::Write, &target.exchange)?;
        let key = target.routing_key.as_deref().unwrap_or_default();
        access.check_topic(&target.exchange, key.as_bytes())?;
    }
    Ok(rules)
}

/// Returns the rank of a member that joins now. A connection has the same rank on every partition,
/// in whatever order it subscribes to them.
pub(crate) fn rank<B: Broker>(partition: Option<u32>, cx: &mut SubscribeContext<'_, B>) -> u64 {
    let arrival = (cx.now.0 << CONNECTION_BITS) | (cx.client.id.0 % (1 << CONNECTION_BITS));
    if partition.is_none() {
        return arrival;
    }
    *cx.consumers.memberships.get_or_insert_default().rank.get_or_insert(arrival)
}

/// Returns the order of a stream in the named super stream, or in any.
pub(crate) fn partition_order(
    stream: &QueueMeta,
    super_stream: Option<&str>,
    broker: &impl Broker,
) -> Option<u32> {
    broker.topology().vhost(&stream.vhost)?.partition_order(&stream.name, super_stream)
}
