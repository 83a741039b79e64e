//! Tests of sessions through proxies, restarts and failovers.

use leveret_engine::queue::lookup::{Found, Lookup};
use leveret_engine::session::SessionClaim::{Named, Next};
use leveret_engine::session::{SessionAnswer, SessionCall};
use leveret_engine::{ConfirmOutcome, QueueId};

use super::wait_for_leader;
use crate::testing::{Client, Receiver, World, declare_with_sessions, send_to_session};

/// Returns `n` nodes and a queue on machine 0 with the messages 1 to 5 of the session `x`.
fn with_messages(n: usize) -> (World, QueueId) {
    let mut world = World::new(n, 1);
    let queue = declare_with_sessions(&mut world);
    assert_eq!(world.leader(queue), Some(0));
    let mut publisher = Client::new(world.node(n - 1).unwrap(), world.time());
    (1..=5).for_each(|number| send_to_session(&mut publisher, queue, "x", number));
    send_to_session(&mut publisher, queue, "", 6);
    run(&mut world, 100, &mut []);
    publisher.look();
    publisher.settled.retain(|(_, how)| *how == ConfirmOutcome::Rejected);
    assert_eq!(publisher.settled, [(6, ConfirmOutcome::Rejected)]);
    (world, queue)
}

fn run(world: &mut World, ms: u64, receivers: &mut [&mut Receiver]) {
    for _ in 0..4 {
        world.pump();
        world.run_for(ms / 4);
        receivers.iter_mut().for_each(|it| _ = it.poll(world));
    }
}

fn call(world: &mut World, by: &mut Receiver, queue: QueueId, call: SessionCall) -> SessionAnswer {
    by.client.now = world.time();
    by.client.look_up(queue, Lookup::Session(call));
    let mut found = None;
    world.pump();
    world.run_until("an answer", |_| {
        found = by.client.found();
        found.is_some()
    });
    let Some(Ok(Found::Session(answer))) = found else { panic!("{found:?}") };
    answer
}

fn set_state(world: &mut World, owner: &mut Receiver, queue: QueueId, state: &[u8]) {
    let set = SessionCall::SetState { owner: owner.id, state: Some(state.to_vec()) };
    assert_eq!(call(world, owner, queue, set), SessionAnswer::Stored);
}

fn assert_state(world: &mut World, owner: &mut Receiver, queue: QueueId, state: &[u8]) {
    let get = SessionCall::GetState { owner: owner.id };
    assert_eq!(call(world, owner, queue, get), SessionAnswer::State(Some(state.to_vec())));
}

#[test]
fn stored_state_and_messages_survive_a_crash_of_all_nodes() {
    for n in [1, 3] {
        let (mut world, queue) = with_messages(n);
        // The commit log is retired several times, so the first state is only in a checkpoint.
        world.set_window(2_048);
        let mut owners = ["x", "empty"].map(|id| Receiver::new(&world, n - 1, queue, Named(id)));
        run(&mut world, 100, &mut owners.each_mut());
        set_state(&mut world, &mut owners[1], queue, b"early");
        (0..20).for_each(|step| set_state(&mut world, &mut owners[0], queue, &[step; 1_000]));
        (0..n).for_each(|machine| world.crash(machine, 0));
        (0..n).for_each(|machine| world.start(machine));
        wait_for_leader(&mut world, queue);
        let [mut next, mut empty] =
            [Next, Named("empty")].map(|it| Receiver::new(&world, 0, queue, it));
        run(&mut world, 200, &mut [&mut next, &mut empty]);
        assert_eq!(next.numbers(), [1, 2, 3]);
        assert_state(&mut world, &mut next, queue, &[19; 1_000]);
        assert_state(&mut world, &mut empty, queue, b"early");
        let ids = call(&mut world, &mut next, queue, SessionCall::List { skip: 0, top: 9 });
        assert_eq!(ids, SessionAnswer::Ids(vec!["empty".into(), "x".into()]));
    }
}

#[test]
fn session_passes_between_receivers_on_other_nodes_in_order() {
    let (mut world, queue) = with_messages(3);
    let mut first = Receiver::new(&world, 1, queue, Next);
    run(&mut world, 100, &mut [&mut first]);
    let mut rival = Receiver::new(&world, 2, queue, Named("x"));
    let mut next = Receiver::new(&world, 2, queue, Next);
    first.ack();
    run(&mut world, 100, &mut [&mut first, &mut rival, &mut next]);
    assert_eq!((first.numbers(), rival.is_out, &next.session), (vec![2, 3, 4], true, &None));
    first.leave();
    run(&mut world, 100, &mut [&mut next]);
    assert_eq!(next.numbers(), [2, 3, 4]);
    assert!(next.held.iter().all(|(_, delivery)| delivery.returns.failed == 1));
}

#[test]
fn owner_keeps_its_session_through_a_reset_a_move_and_a_crash() {
    let (mut world, queue) = with_messages(3);
    let mut owner = Receiver::new(&world, 1, queue, Next);
    run(&mut world, 100, &mut [&mut owner]);
    let mut next = Receiver::new(&world, 2, queue, Next);
    world.flap(0, 1);
    run(&mut world, 500, &mut [&mut owner, &mut next]);
    for leader in [1, 0] {
        world.move_leader(queue, leader);
        run(&mut world, 2_000, &mut [&mut owner, &mut next]);
        assert_eq!(world.leader(queue), Some(leader));
    }
    owner.poll(&world);
    set_state(&mut world, &mut owner, queue, b"step");
    owner.ack();
    world.crash(0, 0);
    assert_state(&mut world, &mut owner, queue, b"step");
    wait_for_leader(&mut world, queue);
    owner.poll(&world);
    owner.ack();
    run(&mut world, 20_000, &mut [&mut owner, &mut next]);
    assert_eq!((owner.numbers(), owner.is_out, &next.session), (vec![3, 4, 5], false, &None));
    owner.leave();
    run(&mut world, 200, &mut [&mut next]);
    assert_eq!(next.numbers(), [3, 4, 5]);
}

#[test]
fn unreachable_owner_loses_its_lock_before_another_receiver_gets_the_session() {
    let (mut world, queue) = with_messages(3);
    let mut owner = Receiver::new(&world, 1, queue, Next);
    run(&mut world, 100, &mut [&mut owner]);
    let mut next = Receiver::new(&world, 0, queue, Next);
    world.cut(1, 0);
    world.cut(1, 2);
    world.move_leader(queue, 2);
    for _ in 0..80 {
        run(&mut world, 1_000, &mut [&mut owner, &mut next]);
        assert!(next.session.is_none() || owner.is_out, "two owners");
    }
    assert_eq!(next.numbers(), [1, 2, 3]);
}
