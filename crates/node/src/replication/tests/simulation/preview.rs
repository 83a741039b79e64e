//! Checks that a change in place removes the messages that its preview has counted, and that the
//! queue then keeps to its new limit (H1).

use leveret_engine::QueueId;
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::coverage::Milestone;
use super::ledger::Settled;
use super::plan::{Bounds, Feature, Kind, Plan, TTL_MS};
use super::recovery::RECOVERY_MS;
use super::{Run, Scene, trace};
use crate::testing::{ChangeRequest, set_number};

/// The new length limit.
const LENGTH_MAX: u64 = 3;

/// The time in which the cluster is calm again, and every message is older than the new TTL, in
/// milliseconds.
const REST_MS: u64 = 15_000;

/// The time in which settlements reach their queue, in milliseconds.
const SETTLE_MS: u64 = 150;

/// The time in which a change has had its whole effect, in milliseconds.
const EFFECT_MS: u64 = 3_000;

/// Gives a queue of a healed cluster a TTL or a length limit, while its clients rest.
pub(super) fn check(run: &mut Run) {
    run.pass(REST_MS);
    let scene = &mut run.scene;
    let candidates = scene.plan.shared_queues().filter(|queue| is_suited(*queue, &scene.plan));
    let Some(queue) = candidates.choose(&mut scene.world.random) else { return };
    if scene.world.random.random() {
        for user in run.users.iter_mut().flatten() {
            user.cancel(scene);
            user.settle(usize::MAX, Settled::Fail, scene);
        }
        run.serve_all();
        run.pass(SETTLE_MS);
    }
    let scene = &mut run.scene;
    let Some(id) = scene.routes.id(queue) else { return };
    let Some(machine) = scene.leader(id) else { return };
    // The messages of a Service Bus queue keep their expiry.
    let takes_ttl = !scene.plan.queues[queue].has(Feature::Numbered);
    let (feature, bounds) = if scene.world.random.random() && takes_ttl {
        (Feature::Expiry, Bounds { ttl_ms: Some(TTL_MS), length_max: None })
    } else {
        (Feature::DropsHead, Bounds { ttl_ms: None, length_max: Some(LENGTH_MAX) })
    };
    let n_ready_max = bounds.length_max.unwrap_or(0);
    let edits =
        scene.plan.queues[queue].arguments_for(bounds).map(|(name, value)| set_number(name, value));
    // It is refused below feature level 3, and for a queue that is not in the Raft state.
    let Ok(mut request) = ChangeRequest::new(&scene.world, machine, id, &edits) else { return };
    let Some(n_announced) = request.impact.as_ref().map(|impact| impact.n_removed()) else {
        return;
    };
    let Some(before) = count(id, scene) else { return };
    let n_held: usize = run.users.iter().flatten().map(|user| user.n_held(queue)).sum();
    trace!(
        scene,
        "{} gets {feature:?}, which removes {n_announced}", scene.plan.queues[queue].name
    );
    scene.ledger.add_feature(queue, feature);
    scene.ledger.bounds_requested(queue, bounds);
    run.wait_until(RECOVERY_MS, |run| match request.poll(&mut run.scene.world).is_ready() {
        true => Ok(()),
        false => Err("L1: a change has no outcome".to_owned()),
    });
    // A small budget reads paged-out messages back slowly.
    run.pass(if run.scene.plan.resources.budget.is_some() { RECOVERY_MS } else { EFFECT_MS });

    let Some(after) = count(id, &run.scene) else { return };
    let n_removed = before.n_live - after.n_live;
    // A consumer can take a delayed message that the limit would have removed. An expired one
    // stays only for a client that still holds it from before a takeover.
    let mut n_taken = after.n_unacked.saturating_sub(before.n_unacked);
    if feature == Feature::Expiry {
        n_taken = n_taken.min((n_held as u64).saturating_sub(before.n_unacked));
    }
    assert!(
        n_removed == n_announced.saturating_sub(n_taken),
        "H1: a preview has counted {n_announced} messages, and {n_removed} are removed"
    );
    assert!(
        after.n_ready <= n_ready_max,
        "H1: {} messages are ready despite {feature:?}",
        after.n_ready
    );
    if n_removed > 0 {
        run.scene.reach(Milestone::PreviewedRemoval);
    }
}

/// Returns whether only the change can add or remove a queue's messages.
fn is_suited(queue: usize, plan: &Plan) -> bool {
    use Feature::{DropsHead, ExpiresUnused, Expiry, Refuses, TimesOut};
    let removing = [Expiry, ExpiresUnused, DropsHead, Refuses, TimesOut];
    plan.queues[queue].kind != Kind::Stream
        && !removing.into_iter().any(|feature| plan.queues[queue].has(feature))
        && !plan.clients.has_message_ttls
        && plan.previous(queue).is_none()
}

struct Depth {
    n_ready: u64,
    n_unacked: u64,
    /// The messages in every state but that of a dead letter.
    n_live: u64,
}

fn count(id: QueueId, scene: &Scene) -> Option<Depth> {
    let node = scene.world.running(scene.leader(id)?)?;
    let counts = node.state().queues().get(id)?.queue.lock().counts();
    Some(Depth {
        n_ready: counts.ready,
        n_unacked: counts.unacked,
        n_live: counts.ready + counts.unacked + counts.delayed,
    })
}
