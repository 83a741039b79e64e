//! Locks on another connection than the one that has received their messages.

use leveret_frontend::contract::Protocol as _;
use leveret_frontend::subscriber::{DETACHED_LOCK_BYTES, FORMER_CONSUMER_BYTES};
use leveret_model::ConnectionId;

use super::*;
use crate::dialect::service_bus::locks::{LockToken, holder_in};
use crate::{Connection, Transport};

const LOST: [&str; 1] = ["410 com.microsoft:message-lock-lost"];

/// Takes the lock tokens of the received messages.
fn take_tokens(world: &mut World) -> Vec<[u8; 16]> {
    let token_in = |frame: &[u8]| {
        message_in(frame)?.head.delivery_annotations.get("x-opt-lock-token")?.as_uuid()
    };
    world.take_frames().iter().filter_map(|(_, frame)| token_in(frame)).collect()
}

/// Loses the connection, and opens another with links to `q/$management`.
fn reconnect(world: &mut World) {
    world.connection.closed(world.node.now, &mut world.node);
    world.node.connection_gone(ID);
    world.send([]);
    let config = Arc::new(ConnectionSettings { heartbeat: 0, ..ConnectionSettings::default() });
    let peer = Peer { loopback: true, ..Peer::default() };
    world.connection = Connection::new(ID, config, peer, world.node.now);
    world.connection.configure(with_keys(), Transport::Tcp);
    world.send(login("ANONYMOUS", b"", &Open::default()));
    world.put(Begin { incoming_window: WIDE, ..Begin::default() });
    attach_pair(world, CBS, "$cbs");
    assert_eq!(put_token(world, &token(&key("guest"), "", HOUR_S), "q"), ["202"]);
    attach_pair(world, MANAGEMENT, "q/$management");
}

fn renew(world: &mut World, token: [u8; 16]) -> Vec<String> {
    let body = MapBuf::new(|map| {
        map.string("lock-tokens");
        map.array(|array| array.uuid(token));
    });
    manage(world, "renew-lock", &body);
    answers(world)
}

#[test]
fn lock_outlasts_a_lost_connection_until_it_is_settled_or_expires() {
    let mut world = with_locks(4);
    let tokens = take_tokens(&mut world);
    reconnect(&mut world);
    world.pass(LOCK_MS - 1);
    assert_eq!(counts(&world), (0, 4));
    assert_eq!(complete(&mut world, &tokens[..2]), ["200"]);
    assert_eq!(complete(&mut world, &tokens[..1]), LOST);
    assert_eq!(renew(&mut world, tokens[2]), ["200"]);
    world.pass(LOCK_MS - 1);
    assert_eq!(counts(&world), (1, 1));
    assert_eq!(renew(&mut world, tokens[3]), LOST);
    world.pass(1);
    assert_eq!(counts(&world), (2, 0));
}

#[test]
fn message_whose_receivers_close_is_dead_lettered() {
    let mut world = with_locks(1);
    for n_deliveries in 1..=Description::default().max_delivery_count {
        assert_eq!(counts(&world), (0, 1), "delivery {n_deliveries}");
        world.put(Detach { handle: FROM_QUEUE, ..Detach::default() });
        world.attach(&receiver(FROM_QUEUE, "q"));
        world.put(credit(FROM_QUEUE, 1));
        world.pass(LOCK_MS + LOCK_MS / 50);
    }
    assert!(world.node.contents().contains(&("q/$DeadLetterQueue".to_owned(), 1, 0)));
}

#[test]
fn token_needs_its_own_queue_and_the_permission_to_read_that() {
    for is_link_open in [true, false] {
        let mut world = with_locks(1);
        let tokens = take_tokens(&mut world);
        if !is_link_open {
            world.put(Detach { handle: FROM_QUEUE, ..Detach::default() });
        }
        attach_pair(&mut world, MANAGEMENT, "q/$DeadLetterQueue/$management");
        assert_eq!(complete(&mut world, &tokens), LOST);
        reconnect(&mut world);
        world.node.permit(".*", ".*", "");
        assert_eq!(complete(&mut world, &tokens), [UNAUTHORIZED]);
        assert_eq!(counts(&world), (0, 1));
    }
}

#[test]
fn token_of_an_earlier_link_or_of_no_link_names_no_other_lock() {
    let mut world = with_locks(1);
    let stale = take_tokens(&mut world)[0];
    reconnect(&mut world);
    world.pass(2 * LOCK_MS);
    world.attach(&receiver(FROM_QUEUE, "q"));
    world.put(credit(FROM_QUEUE, 1));
    let current = take_tokens(&mut world)[0];
    let mut of_other_connection = current;
    of_other_connection[..8].copy_from_slice(&ConnectionId(ID.0 + 1).0.to_be_bytes());
    for token in [stale, of_other_connection, [0; 16], [0x7f; 16], [0xff; 16]] {
        assert_eq!(complete(&mut world, &[token]), LOST);
    }
    assert_eq!(complete(&mut world, &[current]), ["200"]);
}

#[test]
fn detached_locks_count_as_client_objects_and_end_at_once_without_room() {
    let mut world = with_locks(3);
    world.connection.closed(world.node.now, &mut world.node);
    assert_eq!(world.node.objects.used(), FORMER_CONSUMER_BYTES + 3 * DETACHED_LOCK_BYTES);
    world.pass(2 * LOCK_MS);
    assert_eq!(world.node.objects.used(), 0);

    let mut world = with_locks(3);
    world.node.objects.set_memory(0);
    world.put(Detach { handle: FROM_QUEUE, ..Detach::default() });
    assert_eq!(counts(&world), (3, 0));
}

#[test]
fn lock_without_a_lock_duration_outlasts_its_link_but_not_its_connection() {
    let mut world = with_token();
    let declare = QueueDeclare {
        vhost: "/".into(),
        name: "plain".into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::new(),
        user: "guest".into(),
        id: None,
    };
    world.node.apply(&Command::DeclareQueue(declare)).unwrap();
    world.attach(&sender(TO_QUEUE, Some("plain")));
    world.publish(["a"]);
    world.attach(&receiver(FROM_QUEUE, "plain"));
    world.put(credit(FROM_QUEUE, 1));
    world.put(Detach { handle: FROM_QUEUE, ..Detach::default() });
    assert!(world.node.contents().contains(&("plain".to_owned(), 0, 1)));
    reconnect(&mut world);
    assert!(world.node.contents().contains(&("plain".to_owned(), 1, 0)));
}

#[test]
fn token_of_a_deferred_message_settles_none_in_another_queue() {
    let mut world = with_locks(1);
    let deferral = leveret_amqp10::Modified { undeliverable_here: true, ..Default::default() };
    world.put(outcome(1, DeliveryState::Modified(deferral)));
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    world.take_frames();
    let own = world.node.topology().queue("/", "q").unwrap().id;
    let token_in = |queue| LockToken::of_deferred(1, holder_in(queue, 7)).to_uuid();
    let foreign = token_in(leveret_model::QueueId(own.0 + 1));
    assert_eq!(complete(&mut world, &[foreign]), ["410 com.microsoft:message-lock-lost"]);
    assert_eq!(complete(&mut world, &[token_in(own)]), ["200"]);
}
