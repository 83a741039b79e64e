//! QoS 2 messages and wills that are sent again, and packet ids that are used again.

use std::sync::Arc;

use leveret_frontend::contract::Broker;
use leveret_model::Timestamp;
use leveret_model::queue::lookup::{Found, Lookup, LookupError};

use super::*;
use crate::connection::completed::Completions;
use crate::limits::{
    COMPLETED_BATCH, COMPLETED_KEPT_MAX, COMPLETED_MAX, LABEL_RUNS_MAX, LABEL_RUNS_MAX_IN_RESENDS,
};
use crate::store::Store;
use crate::store::entry::{Completed, Entry, Kind, Qos2State, Stamp, Value};

const NEW: u8 = 0x34;
const RESENT: u8 = 0x3C;

impl World {
    fn n_ready(&self, client_id: &str) -> u64 {
        let name = crate::topic::session_queue(client_id);
        self.node.contents().iter().find(|(known, ..)| **known == *name).unwrap().1
    }

    fn qos2_state(&self, client_id: &str) -> Qos2State {
        let store = self.hub.store(&"/".into(), &self.node.topology());
        let (_, value) = store.lock().get(Kind::Qos2, client_id).unwrap();
        let Value::Qos2(state) = &*value else { panic!("{value:?}") };
        state.clone()
    }

    fn leave_subscription(&mut self, client_id: &str, filter: &str) {
        let (client, ..) = self.resume(client_id);
        self.subscribe(client, filter, 2);
        self.drop_socket(client);
    }

    /// Publishes a message with QoS 2, and completes the exchange.
    fn exchange(&mut self, client: ConnectionId, first: u8, id: u16) {
        assert_eq!(self.ask(client, &publish(first, "t", id, "same")), [ack(0x50, id)]);
        assert_eq!(self.ask(client, &ack(0x62, id)), [ack(0x70, id)]);
    }

    /// Connects with MQTT 3.1.1 and a persistent session.
    fn resume_3(&mut self, client_id: &str) -> ConnectionId {
        let connect = packet(0x10, &[&text("MQTT"), &[4, 0, 0, 0], &text(client_id)]);
        self.try_connect(&connect).0
    }
}

/// Returns a world in which the session `full` refuses messages to `t`, and `free` takes two.
fn world_with_a_full_session() -> World {
    let mut world = world();
    let overflow = ("overflow".into(), "reject-publish".into());
    world.set_policy(vec![("max-length".into(), 2_i64.into()), overflow]);
    world.leave_subscription("full", "t");
    let filler = world.clean("filler");
    (1..=2).for_each(|id| world.send(filler, &publish(0x32, "t", id, "earlier")));
    world.leave_subscription("free", "t");
    world
}

fn publish_3(first: u8) -> Vec<u8> {
    packet(first, &[&text("t"), &[0, 1], b"m"])
}

#[test]
fn message_that_one_session_refuses_reaches_the_others_once() {
    for (supports_send_ids, n_copies) in [(true, 1), (false, 2)] {
        let mut world = world_with_a_full_session();
        world.node.environment.level.set(if supports_send_ids { 4 } else { 2 });
        for first in [NEW, RESENT, RESENT] {
            let client = world.resume_3("publisher");
            assert_eq!(world.ask(client, &publish_3(first)), NOTHING);
            assert!(world.is_closed(client));
            world.crash();
        }
        assert_eq!(world.n_ready("free"), n_copies);
        world.set_policy(vec![("max-length".into(), 9_i64.into())]);
        let client = world.resume_3("publisher");
        assert_eq!(world.ask(client, &publish_3(RESENT)), [ack(0x50, 1)]);
        assert_eq!(world.n_ready("full"), 3);
        assert_eq!(world.qos2_state("publisher").labels.is_some(), supports_send_ids);
    }
}

#[test]
fn resend_is_recognised_after_a_new_message_has_passed_it() {
    let mut world = world_with_a_full_session();
    world.leave_subscription("free", "u");
    let client = world.resume_3("publisher");
    world.send(client, &publish_3(NEW));
    let client = world.resume_3("publisher");
    world.send(client, &packet(NEW, &[&text("u"), &[0, 2], b"early"]));
    world.send(client, &publish_3(RESENT));
    world.set_policy(vec![("max-length".into(), 9_i64.into())]);
    let client = world.resume_3("publisher");
    world.send(client, &publish_3(RESENT));
    assert_eq!(world.n_ready("free"), 2);
    assert!(!world.qos2_state("publisher").labels.unwrap().is_settled);
}

#[test]
fn latest_message_stays_retained_if_only_an_earlier_one_is_resent_as_new() {
    let retained =
        |first: u8, id, payload: &[u8]| packet(first | 1, &[&text("t"), &[0, id], payload]);
    let both = |first| [retained(first, 1, &[b'x'; 50]), retained(first, 2, b"latest")].concat();
    let mut world = world();
    let overflow = ("overflow".into(), "reject-publish".into());
    world.set_policy(vec![("max-length-bytes".into(), 20_i64.into()), overflow]);
    world.leave_subscription("subscriber", "t");
    let client = world.resume_3("publisher");
    world.send(client, &both(NEW));
    assert_eq!(world.n_ready("subscriber"), 1);
    world.set_policy(vec![("max-length".into(), 9_i64.into())]);
    let client = world.resume_3("publisher");
    assert_eq!(world.ask(client, &both(RESENT)), [[0x50, 2, 0, 1], [0x50, 2, 0, 2]]);
    assert_eq!(world.n_ready("subscriber"), 2);
    let reader = world.clean("reader");
    assert_eq!(world.subscribe(reader, "t", 0).1, [publish(0x31, "t", 0, "latest")]);
}

#[test]
fn connection_that_ends_in_order_leaves_no_message_to_recognise() {
    let mut world = world();
    world.leave_subscription("subscriber", "t");
    let (client, ..) = world.resume("publisher");
    world.exchange(client, NEW, 1);
    assert!(!world.qos2_state("publisher").labels.unwrap().is_settled);
    world.drop_socket(client);
    assert!(world.qos2_state("publisher").labels.unwrap().is_settled);
}

#[test]
fn refusal_in_mqtt_5_frees_the_packet_id() {
    let mut world = world_with_a_full_session();
    let (client, ..) = world.resume("publisher");
    assert_eq!(world.ask(client, &publish(NEW, "t", 1, "m")), [[0x50, 3, 0, 1, 0x97]]);
    world.crash();
    let (client, ..) = world.resume("publisher");
    world.send(client, &publish(RESENT, "t", 1, "m"));
    assert_eq!(world.n_ready("free"), 2);
}

#[test]
fn equal_message_under_a_completed_id_is_new_even_with_the_dup_flag() {
    let mut world = world();
    world.leave_subscription("subscriber", "t");
    for _ in 0..3 {
        let (client, ..) = world.resume("publisher");
        (0..3).for_each(|_| world.exchange(client, RESENT, 1));
        world.crash();
    }
    let clean = world.clean("publisher");
    world.drop_socket(clean);
    let (client, ..) = world.resume("publisher");
    world.exchange(client, RESENT, 1);
    assert_eq!(world.n_ready("subscriber"), 10);
}

#[test]
fn late_write_does_not_replace_the_state_of_an_unseen_successor() {
    let mut world = world();
    world.leave_subscription("subscriber", "t");
    let client = world.resume("publisher").0;
    let other = Store::new("/".into(), 9, Arc::default());
    let stamp = other.new_claim("publisher", world.node.now.plus(1_000));
    world.pass(2_000);
    world.exchange(client, NEW, 1);
    let state = Qos2State { received: vec![(2, 7)], ..Qos2State::default() };
    let value = Some(Arc::new(Value::Qos2(state.clone())));
    let entry = Entry { kind: Kind::Qos2, key: "publisher".into(), stamp, value };
    let store = world.hub.store(&"/".into(), &world.node.topology());
    store.lock().apply(entry, 100, world.node.now);
    assert_eq!(world.qos2_state("publisher"), state);
}

#[test]
fn states_have_the_order_of_their_claims_behind_a_fast_clock() {
    let mut store = Store::new("/".into(), 1, Arc::default());
    let id: Arc<str> = "a".into();
    let ahead = Stamp { version: 1 << 40, writer: 9 };
    store.write(Kind::Qos2, &id, ahead, None);
    let earlier = store.new_claim(&id, Timestamp(1));
    store.write(Kind::Session, &id, earlier, None);
    let unaware = store.stamp_under(earlier, Kind::Qos2, &id, 0);
    let later = store.new_claim(&id, Timestamp(2));
    store.write(Kind::Session, &id, later, None);
    let current = store.stamp_under(later, Kind::Qos2, &id, 0);
    store.write(Kind::Qos2, &id, current, None);
    assert!(ahead < unaware && unaware < current);
    assert!(store.stamp_under(earlier, Kind::Qos2, &id, 0) < current);
}

#[test]
fn labels_of_scattered_packet_ids_are_bounded() {
    for (first, most) in [(NEW, LABEL_RUNS_MAX), (RESENT, LABEL_RUNS_MAX_IN_RESENDS)] {
        let mut world = world();
        world.leave_subscription("subscriber", "t");
        let (client, ..) = world.resume("publisher");
        let mut n_runs = Vec::new();
        for number in 0..20 {
            world.exchange(client, first, 10 + number % 10 * 10);
            n_runs.push(world.qos2_state("publisher").labels.unwrap().n_runs());
        }
        assert_eq!(n_runs.into_iter().max(), Some(most + 1));
        assert_eq!(world.n_ready("subscriber"), 20);
    }
}

#[test]
fn retried_will_reaches_the_other_sessions_once() {
    let mut world = world_with_a_full_session();
    let will = [NO_PROPERTIES, &text("t"), &text("gone")].concat();
    let (client, ..) = world.try_connect(&connect_packet("a", CLEAN | 0x0C, NO_PROPERTIES, &will));
    world.drop_socket(client);
    world.pass(20_000);
    world.set_policy(vec![("max-length".into(), 9_i64.into())]);
    world.pass(20_000);
    assert_eq!([world.n_ready("free"), world.n_ready("full")], [1, 3]);
}

#[test]
fn completed_delivery_is_stored_with_the_session() {
    let mut world = world();
    let (client, ..) = world.resume("subscriber");
    world.subscribe(client, "t", 2);
    let sender = world.clean("sender");
    world.exchange(sender, NEW, 1);
    world.send(client, &ack(0x50, 1));
    world.send(client, &ack(0x70, 1));
    world.crash();
    let digest = crate::message::digest(b"t", b"same");
    assert_eq!(world.qos2_state("subscriber").completed, [Completed { position: 0, digest }]);
}

#[test]
fn completed_deliveries_are_forgotten_when_their_queue_confirms_and_not_by_age() {
    for (supports_send_ids, n_stored) in [(true, 1), (false, 0)] {
        let mut world = world();
        world.node.environment.level.set(if supports_send_ids { 4 } else { 2 });
        let (client, ..) = world.resume("subscriber");
        world.subscribe(client, "t", 2);
        let sender = world.clean("sender");
        for id in 1..=3 * COMPLETED_BATCH as u16 + 1 {
            world.exchange(sender, NEW, 1);
            world.send(client, &ack(0x50, id));
            world.send(client, &ack(0x70, id));
            assert_eq!(world.packets(client).len(), 2, "a PUBLISH and a PUBREL");
            world.pass(2_000);
        }
        assert_eq!(world.qos2_state("subscriber").completed.len(), n_stored);
    }
}

#[test]
fn deliveries_wait_while_too_many_completions_are_unconfirmed() {
    let (mut all, most) = (Completions::default(), COMPLETED_MAX as u64);
    let add = |all: &mut Completions, position| all.add(Completed { position, digest: 0 });
    (0..most).for_each(|position| add(&mut all, position));
    for answer in [Err(LookupError::Unavailable), Ok(Found::Numbers(vec![0]))] {
        assert!(all.take_request().is_some() && all.is_full());
        all.on_answer(&answer, 1);
        assert_eq!(all.take_request(), None, "a redelivery must be able to pass");
        assert!(!all.is_full());
        let next = all.iter().count() as u64;
        add(&mut all, next);
    }
    assert_eq!(all.take_request(), Some(Lookup::ConfirmRemoval((0..most + 2).collect())));
    add(&mut all, 99);
    all.on_answer(&Ok(Found::Done), 1);
    assert!(all.iter().map(|delivery| delivery.position).eq([99]));
}

#[test]
fn completions_whose_positions_a_queue_has_reused_are_bounded() {
    let (mut all, most) = (Completions::default(), COMPLETED_KEPT_MAX as u64);
    (0..=most).for_each(|position| all.add(Completed { position, digest: 0 }));
    assert!(all.take_request().is_some());
    all.on_answer(&Ok(Found::Numbers(vec![0])), 1);
    assert!(all.iter().map(|delivery| delivery.position).eq(1..=most));
    assert!(all.repeatable().any(|delivery| delivery.position == 0), "its copy may be waiting");
}

#[test]
fn connection_remembers_as_many_confirmed_completions_as_can_precede_a_copy() {
    let (mut all, window) = (Completions::default(), 3);
    let (n, n_kept) = (20 * COMPLETED_BATCH as u64, (COMPLETED_MAX + 2 * window) as u64);
    for position in 0..n {
        all.add(Completed { position, digest: 0 });
        if all.take_request().is_some() {
            all.on_answer(&Ok(Found::Done), window);
        }
    }
    assert_eq!(all.iter().count(), 0);
    assert!(all.repeatable().map(|delivery| delivery.position).eq(n - n_kept..n));
}
