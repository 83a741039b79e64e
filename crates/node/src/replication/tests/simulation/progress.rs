//! Checks that clients are served beside a lasting fault (P1) and during an alarm (P2, M2).
//!
//! The bystanders have a replicated queue of their own, which is declared for the check.

use leveret_cluster::liveness::FENCE_AFTER_MS;
use leveret_cluster::metadata::PromotionPolicy;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::coverage::Milestone;
use super::faults::Fault;
use super::ledger::{Settled, Target};
use super::recovery::RECOVERY_MS;
use super::requests::Request;
use super::user::User;
use super::wire::{Protocol, Style, Transacted};
use super::{Run, Scene, trace};
use crate::health::SLOW_ROUND_TRIP;

/// The time in which a node must serve a bystander, in milliseconds. A node that was paused
/// repeatedly stays out for up to a minute.
const SERVED_WITHIN_MS: u64 = RECOVERY_MS + 64_000;

/// The time in which an alarm reaches all nodes and connections, in milliseconds.
const ALARM_SPREADS_MS: u64 = 2_000;

/// Heals all but the lasting faults. Each node must then confirm and deliver, except that the
/// impaired one may fail its health check instead.
pub(super) fn check_service(run: &mut Run) {
    trace!(run.scene, "only the lasting faults remain");
    run.heal(&run.scene.members());
    run.serve_all();
    let mut machines = run.scene.data_members();
    machines.sort_by_key(|machine| Some(*machine) == impaired_machine(run));
    declare_queue(run, machines[0]);
    if run.scene.routes.id(run.scene.plan.bystander_queue()).is_none() {
        return;
    }
    for machine in machines {
        check_machine(run, machine);
    }
    run.scene.reach(Milestone::BystanderServed);
}

/// Returns the one machine that may be out of service. If a single link is so slow that it counts
/// as cut, the cluster may have paused its other end.
fn impaired_machine(run: &Run) -> Option<usize> {
    let drawn = run.impaired?;
    let world = &run.scene.world;
    let is_live = |at| world.metadata().is_live(world.id(at));
    let is_cut = |at: &usize| world.round_trip(drawn, *at) >= SLOW_ROUND_TRIP;
    match Vec::from_iter((0..world.len()).filter(is_cut))[..] {
        [other] if is_live(drawn) && !is_live(other) => Some(other),
        _ => Some(drawn),
    }
}

/// Returns whether a machine without links stays, because its pause would promote a stale mirror.
fn pause_would_lose_messages(run: &Run) -> bool {
    let Scene { plan, world, .. } = &run.scene;
    let Some(impaired) = run.impaired else { return false };
    let mut queues = world.metadata().queues();
    plan.faults.mix.has(Fault::BlackHole)
        && queues.any(|(id, record)| {
            record.placement.on_failure == PromotionPolicy::Always
                && world.leader(id) == Some(impaired)
                && !world.metadata().can_spare(id, world.id(impaired))
        })
}

/// Returns whether the bystanders' queue is down with the impaired machine. A black hole cuts one
/// link after the other, and the first alone can pause the sound replica instead.
fn is_queue_cut_off(run: &Run) -> bool {
    let Scene { plan, world, routes, .. } = &run.scene;
    let Some((impaired, queue)) = run.impaired.zip(routes.id(plan.bystander_queue())) else {
        return false;
    };
    let in_sync = world.metadata().queue(queue).into_iter().flat_map(|it| it.in_sync());
    plan.faults.mix.has(Fault::BlackHole)
        && in_sync.eq([world.id(impaired)])
        && !world.metadata().is_live(world.id(impaired))
}

fn declare_queue(run: &mut Run, machine: usize) {
    let queue = run.scene.plan.bystander_queue();
    let mut seat = None;
    run.wait_until(SERVED_WITHIN_MS, |run| {
        if run.scene.routes.id(queue).is_some() || pause_would_lose_messages(run) {
            return Ok(());
        }
        if let Some(seat) = run.keep_connected(&mut seat, machine) {
            let (user, scene) = run.user(seat);
            user.request(vec![Request::DeclareQueue(queue)], scene);
            run.serve(machine);
        }
        Err(format!("P1: the sound machine {machine} declares no queue"))
    });
}

fn check_machine(run: &mut Run, machine: usize) {
    let queue = run.scene.plan.bystander_queue();
    let mut seat = None;
    let mut number = None;
    run.wait_until(SERVED_WITHIN_MS, |run| {
        let is_impaired = impaired_machine(run) == Some(machine);
        let is_healthy = passes_health_check(machine, &run.scene);
        if is_impaired && !is_healthy || pause_would_lose_messages(run) {
            return Ok(());
        }
        if is_healthy && !is_impaired && is_queue_cut_off(run) {
            return Ok(());
        }
        if let Some(seat) = run.keep_connected(&mut seat, machine) {
            let (user, scene) = run.user(seat);
            if !user.consumes(queue) && user.waits_for().is_none() {
                number = Some(scene.ledger.n_messages());
                user.publish(Target::Queue(queue), 1, scene);
                user.consume(queue, false, scene);
            }
            run.serve(machine);
        }
        let ledger = &run.scene.ledger;
        let failure = match number {
            _ if !is_healthy => "fails its health check",
            Some(number) if ledger.is_confirmed(number) && ledger.is_acked((queue, number)) => {
                return Ok(());
            }
            Some(number) if ledger.is_confirmed(number) => "is in service and does not deliver",
            _ => "is in service and does not confirm",
        };
        let role = if is_impaired { "impaired" } else { "sound" };
        Err(format!("P1: the {role} machine {machine} {failure}"))
    });
    if let Some(seat) = seat {
        run.disconnect(seat);
    }
}

/// Decides as `is-in-service` does.
fn passes_health_check(machine: usize, scene: &Scene) -> bool {
    let world = &scene.world;
    let now = world.time_of(machine);
    world.running(machine).is_some_and(|node| {
        node.state().is_current(now)
            && node.with_metadata(|metadata| metadata.is_live(world.id(machine)))
            && node.health().trouble(FENCE_AFTER_MS, now).is_none()
    })
}

/// Raises an alarm in a healed cluster. A new publisher must wait. A worker must still settle its
/// message, because that is the alarm's remedy.
pub(super) fn check_alarm(run: &mut Run) {
    let queue = run.scene.plan.bystander_queue();
    let machine = *run.scene.data_members().choose(&mut run.scene.world.random).unwrap();
    declare_queue(run, machine);
    let style = Style {
        transacted: Transacted::PublishesAndAcks,
        ..draw_style(Protocol::has_transactions, &mut run.scene)
    };
    let worker = run.add_user_with(machine, style);
    run.serve(machine);
    // The node may still lose its lease over a partition that has just healed.
    run.wait_until(RECOVERY_MS, |run| match run.user(worker).0.can_publish() {
        true => Ok(()),
        false => Err("L1: a worker waits for the node to read".to_owned()),
    });
    let (user, scene) = run.user(worker);
    user.publish(Target::Queue(queue), 1, scene);
    user.end_transaction(true, scene);
    user.consume(queue, false, scene);
    run.serve(machine);
    run.wait_until(RECOVERY_MS, |run| match run.user(worker).0.has_work() {
        true => Ok(()),
        false => Err("L1: a worker gets no message".to_owned()),
    });

    run.scene.disturb();
    run.raise_alarm(machine);
    run.pass(ALARM_SPREADS_MS);
    check_publisher_waits(run, machine);
    let (user, scene) = run.user(worker);
    user.settle(1, Settled::Ack, scene);
    run.serve(machine);
    run.wait_until(RECOVERY_MS, |run| match run.user(worker).0.waits_for() {
        Some(what) => {
            Err(format!("P2: a worker that only settles waits for {what} during an alarm"))
        }
        None => Ok(()),
    });
    run.heal_all();
    run.wait_for_responses();
}

/// A connection is blocked from its first publish on, so that one may pass.
fn check_publisher_waits(run: &mut Run, machine: usize) {
    let queue = run.scene.plan.bystander_queue();
    let style = draw_style(|protocol| protocol != Protocol::Stream, &mut run.scene);
    let protocol = style.protocol;
    let first = run.scene.ledger.n_messages();
    let mut user = User::connect(machine, style, &mut run.scene);
    if run.scene.world.random.random() {
        user.publish_ahead(Target::Queue(queue), &mut run.scene);
    }
    let seat = run.users.len();
    run.users.push(Some(user));
    for _ in 0..5 {
        run.serve(machine);
        run.pass(200);
        if let Some(user) = &mut run.users[seat] {
            user.publish(Target::Queue(queue), 1, &mut run.scene);
        }
    }
    let ledger = &run.scene.ledger;
    let n_stored =
        (first..ledger.n_messages()).filter(|number| ledger.is_confirmed(*number)).count();
    assert!(n_stored <= 1, "M2: {n_stored} messages of {protocol:?} are stored during an alarm");
}

fn draw_style(is_suited: impl Fn(Protocol) -> bool, scene: &mut Scene) -> Style {
    let mut protocols = scene.plan.clients.protocols.clone();
    protocols.0.retain(|(protocol, _)| is_suited(*protocol));
    let protocol = protocols.choose(&mut scene.world.random).unwrap();
    let ignores_window = scene.plan.clients.ignore_windows && protocol == Protocol::Amqp10;
    Style { protocol, prefetch: 1, ignores_window, ..Style::default() }
}
