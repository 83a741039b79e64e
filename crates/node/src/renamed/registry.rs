//! The released [`Registry`] of a [`Node`]. The product reads `Node::views` instead.

use std::collections::HashMap;
use std::sync::Arc;

use leveret_engine::auth::LoginCounts;
use leveret_engine::counter::Counter;
use leveret_engine::drops::DropTotal;
use leveret_engine::timeline::Inbox;
use leveret_engine::view::traffic::{
    FlowView, PublisherView, RouteView, TailPage, TailPosition, Target, TooManyTails,
};
use leveret_engine::view::{
    Backlogs, ChannelFlows, ChannelView, ConnectionView, ConsumerView, DelayedMessageView,
    Distribution, ExchangeTotals, ProtocolLogins, ProtocolTotals, QueueFlow, QueueMetrics,
    Registry, ReplicaLogView, RoutedTotals, Totals, Traffic, VhostTotals,
};
use leveret_engine::{
    ChannelKey, ConnectionId, DeathCount, QueueId, QueueResidence, Stage, Timestamp, Topology,
};

use crate::Node;
use crate::views::TrafficView;

#[deny(clippy::missing_trait_methods)]
impl Registry for Node {
    fn with_topology(&self, f: &mut dyn FnMut(&Topology)) {
        // The inherent method takes precedence.
        Self::with_topology(self, f);
    }

    fn queue_figures(&self, id: QueueId) -> Option<QueueMetrics> {
        self.views().queue_metrics(id)
    }

    fn delayed(&self, id: QueueId, n: usize) -> Vec<DelayedMessageView> {
        self.views().delayed_messages(id, n)
    }

    fn n_deferred(&self, id: QueueId) -> u64 {
        self.views().n_deferred(id)
    }

    fn unused_since(&self, id: QueueId) -> Option<Timestamp> {
        self.views().unused_since(id)
    }

    fn login_counts(&self) -> Vec<LoginCounts> {
        self.views().login_counts()
    }

    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence> {
        self.views().queue_residence(id)
    }

    fn connections(&self) -> Vec<ConnectionView> {
        self.views().connections()
    }

    fn channels(&self) -> Vec<ChannelView> {
        self.views().channels()
    }

    fn consumers(&self) -> Vec<ConsumerView> {
        self.views().consumers()
    }

    fn totals(&self) -> Totals {
        self.views().totals()
    }

    fn times(&self, stage: Stage) -> Distribution {
        self.views().stage_times(stage)
    }

    fn exchange_totals(&self) -> Vec<ExchangeTotals> {
        self.views().exchange_totals()
    }

    fn routed(&self) -> Vec<RoutedTotals> {
        self.views().routed()
    }

    fn flows(&self) -> Vec<ChannelFlows> {
        self.views().channel_flows()
    }

    fn traffic(&self) -> Option<&dyn Traffic> {
        Some(self.views().traffic())
    }

    fn deaths(&self) -> Vec<DeathCount> {
        self.views().deaths()
    }

    fn visibility_timeouts(&self) -> u64 {
        self.views().counter(Counter::VisibilityTimeouts)
    }

    fn drops(&self) -> Vec<DropTotal> {
        self.views().drops()
    }

    fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals> {
        self.views().vhost_totals()
    }

    fn timeline(&self) -> Arc<Inbox> {
        self.views().timeline()
    }

    fn replica_log(&self, id: QueueId, now: Timestamp) -> Option<ReplicaLogView> {
        self.views().replica_log(id, now)
    }

    fn queue_flow(&self, id: QueueId) -> Option<QueueFlow> {
        self.views().queue_flow(id)
    }

    fn backlogs(&self) -> Backlogs {
        self.views().backlogs()
    }

    fn confirm_times(&self) -> Distribution {
        self.views().confirm_times()
    }

    fn protocol_of(&self, id: ConnectionId) -> Option<&'static str> {
        self.views().protocol_of(id)
    }

    fn protocol_logins(&self) -> Vec<ProtocolLogins> {
        self.views().protocol_logins()
    }

    fn protocol_totals(&self) -> Vec<ProtocolTotals> {
        self.views().protocol_totals()
    }
}

// The inherent methods take precedence.
impl Traffic for TrafficView {
    fn publishers(&self, target: &Target, now: Timestamp) -> Vec<PublisherView> {
        Self::publishers(self, target, now)
    }

    fn routes(&self, target: &Target, now: Timestamp) -> Vec<RouteView> {
        Self::routes(self, target, now)
    }

    fn flows_of(&self, target: &Target, now: Timestamp) -> Vec<FlowView> {
        Self::flows_of(self, target, now)
    }

    fn flows_on(&self, channel: ChannelKey, now: Timestamp) -> Vec<FlowView> {
        Self::flows_on(self, channel, now)
    }

    fn tail(
        &self,
        target: &Target,
        from: Option<TailPosition>,
        now: Timestamp,
    ) -> Result<TailPage, TooManyTails> {
        Self::tail(self, target, None, from, now)
    }

    fn sweep(&self, now: Timestamp) {
        Self::sweep(self, now);
    }
}

#[cfg(test)]
mod tests {
    use super::Registry as _;
    use crate::testing::World;

    #[test]
    fn node_offers_its_traffic_as_a_released_registry() {
        let world = World::new(3, 1);
        assert!(world.node(0).unwrap().traffic().is_some());
    }
}
