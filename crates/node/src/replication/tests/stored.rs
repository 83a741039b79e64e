//! Tests that a leader bounds the session states and scheduled messages of other nodes' clients.

use leveret_engine::queue::lookup::{Found, Lookup, LookupError};
use leveret_engine::session::{SessionAnswer, SessionCall, SessionClaim, SessionError};
use leveret_engine::{ConfirmOutcome, QueueId};
use leveret_frontend::objects::SCHEDULED_BYTES;

use crate::testing::amqp::table;
use crate::testing::{Client, Receiver, World, declare_with_sessions};

const LEADER: usize = 0;
const ORIGIN: usize = 2;

/// Gives only the leader a bound, with room for `bytes`.
fn limit_leader(world: &World, bytes: usize) {
    // Objects get a seventh of a small memory, and these half of that.
    world.node(LEADER).unwrap().resources().set_client_object_memory(14 * bytes as u64);
}

fn set_state(
    world: &mut World,
    owner: &mut Receiver,
    queue: QueueId,
    bytes: Option<usize>,
) -> Result<Found, LookupError> {
    let call = SessionCall::SetState { owner: owner.id, state: bytes.map(|n| vec![1; n]) };
    owner.client.now = world.time();
    owner.client.look_up(queue, Lookup::Session(call));
    let mut found = None;
    world.pump();
    world.run_until("an answer", |_| {
        found = owner.client.found();
        found.is_some()
    });
    found.unwrap()
}

#[test]
fn full_leader_lets_a_forwarded_session_state_shrink_but_not_grow() {
    let mut world = World::new(3, 1);
    let queue = declare_with_sessions(&mut world);
    assert_eq!(world.leader(queue), Some(LEADER));
    limit_leader(&world, 100_000);
    let mut owner = Receiver::new(&world, ORIGIN, queue, SessionClaim::Named("x"));
    world.pump();
    world.run_for(100);
    let stored = Ok(Found::Session(SessionAnswer::Stored));
    let refused = Err(SessionError::StatesFull.into());
    let mut set = |bytes| set_state(&mut world, &mut owner, queue, bytes);
    assert_eq!(set(Some(120_000)), refused);
    assert_eq!(set(Some(80_000)), stored);
    assert_eq!(set(Some(80_001)), refused);
    assert_eq!(set(Some(80_000)), stored);
    assert_eq!(set(None), stored);
}

#[test]
fn full_leader_refuses_forwarded_scheduled_messages_but_no_others() {
    let mut world = World::new(3, 1);
    let arguments = table(&[
        ("x-queue-type", "quorum".into()),
        ("x-service-bus", true.into()),
        ("x-quorum-initial-group-size", 1.into()),
    ]);
    let queue = world.declare_as(LEADER, "main", arguments);
    world.run_until("a leader", |world| world.leader(queue) == Some(LEADER));
    limit_leader(&world, 2 * SCHEDULED_BYTES);
    let mut client = Client::new(world.node(ORIGIN).unwrap(), world.time());
    for tag in 1..=4 {
        if tag < 4 {
            client.schedule(queue, b"later", 60_000);
        } else {
            client.publish(queue, &["now"]);
        }
        world.pump();
        world.run_until("a confirm", |_| {
            client.look();
            client.settled.len() == tag
        });
    }
    client.settled.retain(|(_, how)| *how != ConfirmOutcome::Accepted);
    assert_eq!(client.settled, [(3, ConfirmOutcome::Rejected)]);
}
