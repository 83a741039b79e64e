//! An operator's view of a client's deliveries, and their release.

use leveret_frontend::contract::Protocol;
use leveret_frontend::subscriber::SubscribeContext;
use leveret_frontend::testing::FakeNode;
use leveret_frontend::{Output, Subscriber};
use leveret_model::view::holders::{HolderView, Survey};

use super::*;

impl World {
    fn holder(&mut self, id: ConnectionId) -> HolderView {
        let mut all = Vec::new();
        self.visit(id, |subscriber, cx| {
            all = subscriber.holders(Survey { queue: None, n_deliveries: 9 }, cx);
        });
        all.remove(0)
    }

    fn release(&mut self, id: ConnectionId) -> u64 {
        let (holder, mut n) = (self.holder(id), 0);
        self.visit(id, |subscriber, cx| n = subscriber.release(holder.queue, holder.id, cx));
        self.send(id, &[]);
        n
    }

    fn visit(
        &mut self,
        id: ConnectionId,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, FakeNode>),
    ) {
        let now = self.node.now;
        let mut node = std::mem::replace(&mut self.node, FakeNode::new(now));
        self.connection(id).visit_subscribers(now, &mut node, &mut Output::new(), visit);
        self.node = node;
    }
}

#[test]
fn survey_shows_the_deliveries_and_acks_of_a_client() {
    let mut world = world();
    let (client, sender, sent_at) = (world.clean("a"), world.clean("b"), world.node.now);
    world.subscribe(client, "t", 1);
    world.send(sender, &publish(0x32, "t", 1, "m"));
    world.pass(2_000);
    world.send(sender, &publish(0x32, "t", 2, "m"));
    world.send(client, &ack(0x40, 2));
    let holder = world.holder(client);
    assert_eq!((holder.n_unacked, holder.oldest, holder.deliveries[0].tag), (1, Some(sent_at), 1));
    assert_eq!((holder.progress.n_acked, holder.is_oldest_overtaken), (1, true));
    assert_eq!(world.connection(client).channel_infos()[0].unacked, 1);
    assert_eq!(world.connection(sender).channel_infos()[0].flows.routed[0].2, 2);
}

#[test]
fn released_member_loses_its_message_to_another_and_rests_until_it_answers() {
    let mut world = world();
    let (stuck, other, sender) = (world.clean("a"), world.clean("b"), world.clean("c"));
    world.subscribe(stuck, "$share/g/t", 1);
    world.send(sender, &publish(0x32, "t", 1, "m"));
    assert_eq!(world.packets(stuck), [publish(0x32, "t", 32_769, "m")]);
    assert_eq!(world.release(stuck), 1);
    assert!(world.holder(stuck).is_released);
    world.subscribe(other, "$share/g/t", 1);
    world.send(stuck, &ack(0x40, 32_769));
    assert_eq!([stuck, other].map(|id| world.holder(id).n_unacked), [0, 1]);
    assert!(!world.holder(stuck).is_released && !world.is_closed(stuck));
}

#[test]
fn qos_2_deliveries_are_not_released() {
    let mut world = world();
    let (client, sender) = (world.clean("a"), world.clean("b"));
    world.subscribe(client, "t", 2);
    world.send(sender, &publish(0x34, "t", 1, "m"));
    assert_eq!((world.release(client), world.holder(client).n_unacked), (0, 1));
}

#[test]
fn release_takes_the_messages_that_wait_for_the_window_too() {
    let mut world = World::new(crate::Settings { prefetch: 1, ..settings() });
    let (client, sender) = (world.clean("a"), world.clean("b"));
    world.subscribe(client, "$share/g/t", 1);
    world.subscribe(client, "u", 1);
    world.send(sender, &publish(0x32, "u", 1, "m"));
    world.send(sender, &publish(0x32, "t", 2, "n"));
    assert_eq!((world.packets(client).len(), world.holder(client).deliveries[0].tag), (1, 0));
    assert_eq!(world.release(client), 1);
    assert_eq!(world.ask(client, &ack(0x40, 1)), [publish(0x3A, "t", 32_769, "n")]);
}

#[test]
fn acks_are_still_counted_after_an_idle_client_has_shrunk() {
    let mut world = world();
    let (client, sender) = (world.clean("a"), world.clean("b"));
    world.subscribe(client, "t", 1);
    for id in 1..=3 {
        world.send(sender, &[publish(0x32, "t", id, "m"), publish(0x30, "t", 0, "m")].concat());
        world.send(client, &ack(0x40, 2 * id - 1));
        let info = world.connection(client).channel_infos().remove(0);
        assert_eq!((info.unacked, info.counters.ack), (0, id.into()));
    }
    let holder = world.holder(client);
    assert_eq!((holder.progress.n_acked, holder.tag.as_deref()), (3, Some("mqtt")));
}
