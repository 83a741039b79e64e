//! A Service Bus client that finds messages by their sequence numbers: it cancels scheduled ones,
//! and receives deferred ones. It waits for each answer, so it acts only in a healed cluster.

use leveret_engine::queue::lookup::{
    DeferredSettlement, Found, FoundMessage, Lookup, LookupError, State,
};
use rand::seq::{IndexedRandom, IteratorRandom};

use super::coverage::Milestone;
use super::ledger::{Hold, Settled};
use super::plan::Feature;
use super::recovery::RECOVERY_MS;
use super::{Run, Scene, trace};
use crate::testing::Client;

/// The receiver of all deferred messages.
const HOLDER: u64 = 1;

/// Cancels or receives one message.
pub(super) fn act(run: &mut Run) {
    let scene = &mut run.scene;
    let Some(queue) = queues(scene).into_iter().choose(&mut scene.world.random) else { return };
    if !scene.ledger.is_calm_since(scene.world.now) {
        return;
    }
    let waiting = peek(run, queue).into_iter().filter(|message| message.state != State::Active);
    match waiting.choose(&mut run.scene.world.random) {
        Some(message) if message.state == State::Scheduled => cancel(run, queue, &message),
        Some(message) => {
            let mut all = vec![Settled::Ack, Settled::Fail];
            all.extend(run.scene.plan.queues[queue].dead_letter_route().map(|_| Settled::Reject));
            let how = *all.choose(&mut run.scene.world.random).unwrap();
            receive(run, queue, &message, how);
        }
        None => {}
    }
}

/// Completes the deferred messages, which no consumer gets.
pub(super) fn drain(run: &mut Run) {
    for queue in queues(&run.scene) {
        for message in peek(run, queue).iter().filter(|message| message.state == State::Deferred) {
            receive(run, queue, message, Settled::Ack);
        }
    }
}

fn queues(scene: &Scene) -> Vec<usize> {
    scene.plan.shared_queues().filter(|it| scene.plan.queues[*it].has(Feature::Numbered)).collect()
}

fn peek(run: &mut Run, queue: usize) -> Vec<FoundMessage> {
    match look_up(run, queue, Lookup::Peek { from: 1, n: u32::MAX, session: None }) {
        Ok(Found::Messages(all)) => all,
        _ => Vec::new(),
    }
}

/// The message may have become due since the peek.
fn cancel(run: &mut Run, queue: usize, message: &FoundMessage) {
    let (place, asked_at) = ((queue, number_of(message, &run.scene)), run.scene.world.now);
    run.scene.ledger.removed(place);
    if look_up(run, queue, Lookup::Cancel(vec![message.number])).is_ok() {
        run.scene.ledger.cancelled(place, asked_at);
        run.scene.reach(Milestone::ScheduleCancelled);
    }
}

fn receive(run: &mut Run, queue: usize, message: &FoundMessage, how: Settled) {
    let (place, numbers) = ((queue, number_of(message, &run.scene)), vec![message.number]);
    let hold = Hold { since: run.scene.world.now, consumer: None };
    let lock = Lookup::Lock { numbers: numbers.clone(), holder: HOLDER, session: None };
    run.scene.ledger.read_requested(queue);
    if look_up(run, queue, lock).is_err() {
        return;
    }
    run.scene.ledger.delivered(place, hold, true);
    run.scene.ledger.annotated(place, how, false);
    run.scene.ledger.settled(place, hold.since, how, false);
    let how = match how {
        Settled::Ack => DeferredSettlement::Complete,
        Settled::Reject => DeferredSettlement::DeadLetter(None),
        _ => DeferredSettlement::Abandon,
    };
    match look_up(run, queue, Lookup::Settle { numbers, holder: HOLDER, how, headers: Vec::new() })
    {
        Ok(_) => run.scene.reach(Milestone::ReceivedByNumber),
        Err(_) => run.scene.ledger.ack_never_arrived(place),
    }
}

fn number_of(message: &FoundMessage, scene: &Scene) -> usize {
    let delivery = message.delivery().expect("D2: a peeked message is corrupt");
    scene.ledger.number(delivery.block.record(delivery.first).body().bytes())
}

fn look_up(run: &mut Run, queue: usize, lookup: Lookup) -> Result<Found, LookupError> {
    let scene = &mut run.scene;
    let found = scene.world.committed_topology().queue("/", &scene.plan.queues[queue].name);
    let id = found.ok_or(LookupError::QueueDeleted)?.id;
    let machine =
        *scene.serving().choose(&mut scene.world.random).ok_or(LookupError::Unavailable)?;
    trace!(scene, "{machine} asks {} for {lookup:?}", scene.plan.queues[queue].name);
    let mut client = Client::new(scene.world.node(machine).unwrap(), scene.world.time_of(machine));
    client.look_up(id, lookup);
    scene.world.pump_one(machine);
    let mut answer = None;
    run.wait_until(RECOVERY_MS, |run| {
        client.now = run.scene.world.time_of(machine);
        answer = client.found();
        answer.as_ref().map(drop).ok_or_else(|| "L1: a lookup has no answer".to_owned())
    });
    client.leave();
    run.serve(machine);
    answer.unwrap()
}
