//! Tests that a protocol and a broker which know only the released traits work with the product's.

use std::sync::Arc;

use leveret_model::{ChannelKey, ConnectionId, Delivery, QueueId, Timestamp, Topology};

use super::{Broker, Call, Event, Protocol};
use crate::testing::FakeNode;
use crate::{
    Answer, ChannelInfo, ConnectionConfig, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionState, InternalClient, Output, Peer, Put, Watchers, contract,
};

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const KEY: ChannelKey = ChannelKey { connection: ConnectionId(1), number: 0, incarnation: 0 };

/// Implements only the required methods of the released trait. Any input opens the vhost `/`.
struct Released {
    inner: InternalClient,
    events: Vec<Event>,
}

impl Protocol for Released {
    const NAME: &'static str = "Released";

    fn new(id: ConnectionId, config: Arc<ConnectionConfig>, peer: Peer, now: Timestamp) -> Self {
        Self { inner: Protocol::new(id, config, peer, now), events: Vec::new() }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        _: &mut Output,
    ) -> usize {
        let user = broker.log_in(&Peer::default().log_in("nobody", input), now);
        assert!(user.is_err());
        let call = Call::Open { vhost: "/".into(), user: "guest".into() };
        assert!(broker.call(KEY, call).is_none(), "the node defers its answer");
        input.len()
    }

    fn event<B: Broker>(&mut self, event: Event, _: Timestamp, _: &mut B, _: &mut Output) {
        self.events.push(event);
    }

    crate::forward_methods! {
        |this| this.inner;
        fn put<B: Broker>(
            &mut Self, channel: u16, put: &Put<'_>, now: Timestamp, broker: &mut B, out: &mut Output
        );
        fn tick<B: Broker>(&mut Self, now: Timestamp, broker: &mut B, out: &mut Output);
        fn batch_end(&mut Self, out: &mut Output);
        fn deliver(&mut Self, delivery: &Delivery, out: &mut Output) -> bool;
        fn tap<B: Broker>(&Self, delivery: &Delivery, watchers: Watchers, broker: &mut B);
        fn is_traced(&Self, topology: &Topology) -> bool;
        fn closed<B: Broker>(&mut Self, now: Timestamp, broker: &mut B);
        fn wants_read(&Self) -> bool;
        fn is_closed(&Self) -> bool;
        fn next_deadline(&Self) -> Option<Timestamp>;
        fn state(&Self) -> ConnectionState;
        fn end(&Self) -> ConnectionEnd;
        fn counters(&Self) -> ConnectionCounters;
        fn info(&Self) -> ConnectionInfo;
        fn channel_infos(&mut Self) -> Vec<ChannelInfo>;
    }
}

/// Drives a protocol as the node does: input, an event without a released form, then the answer.
fn drive<P: contract::Protocol>() -> P {
    let mut node = FakeNode::new(NOW);
    let mut out = Output::new();
    let mut protocol = P::new(KEY.connection, Arc::default(), Peer::default(), NOW);
    node.defer = true;
    assert_eq!(protocol.receive(b"input", NOW, &mut node, &mut out), 5);
    node.post(KEY.connection, contract::Event::Delivered);
    node.answer_calls(1);
    while let Some((_, event)) = node.take_event() {
        protocol.event(event, NOW, &mut node, &mut out);
    }
    protocol
}

#[test]
fn released_protocol_reaches_the_broker_and_gets_only_released_events() {
    let events = drive::<Released>().events;
    let is_opened =
        matches!(events[..], [Event::Answer { channel: KEY, answer: Answer::Opened(Ok(())) }]);
    assert!(is_opened, "{events:?}");
}

#[test]
fn only_released_calls_have_a_released_form() {
    let queue = QueueId(7);
    let purge = Call::from_current(Call::Purge { queue }.into());
    assert!(matches!(purge, Some(Call::Purge { queue: QueueId(7) })), "{purge:?}");
    assert!(Call::from_current(contract::Call::WatchQueue(queue)).is_none());
}
