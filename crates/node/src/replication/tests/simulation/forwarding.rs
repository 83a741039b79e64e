//! The queues that forward messages to a topic.
//!
//! The ledger treats a forwarded message as a delayed one: it is routed after its confirm. Below
//! feature level 4, a fault or a leader change of the forwarding queue may repeat it.

use super::Run;
use super::plan::{DEAD_LETTER_EXCHANGE, ExchangeKind, Plan};
use super::requests::Request;
use super::user::KEY;
use crate::testing::World;
use crate::testing::amqp::table;

/// Declares the forwarding queues. A topic is missing until a client declares it.
pub(super) fn declare_queues(plan: &Plan, world: &mut World) {
    for exchange in &plan.exchanges {
        let Some(name) = exchange.source() else { continue };
        let arguments = table(&[
            ("x-queue-type", "quorum".into()),
            ("x-service-bus", true.into()),
            ("x-forward-exchange", exchange.name.as_str().into()),
            ("x-forward-routing-key", KEY.into()),
            ("x-overflow", "reject-publish".into()),
            ("x-dead-letter-exchange", DEAD_LETTER_EXCHANGE.into()),
            ("x-dead-letter-strategy", "at-least-once".into()),
        ]);
        world.declare_as(0, &name, arguments);
    }
}

/// Declares the topics that clients have left deleted, because messages wait for them.
pub(super) fn declare_topics(run: &mut Run) {
    let exchanges = run.scene.plan.exchanges.iter().enumerate();
    let topics = exchanges.filter(|(_, exchange)| exchange.kind == ExchangeKind::Forwarded);
    let declares = Vec::from_iter(topics.map(|(index, _)| Request::DeclareExchange(index)));
    if declares.is_empty() {
        return;
    }
    let seat = run.add_user_at(run.scene.serving()[0]);
    let (user, scene) = run.user(seat);
    user.request(declares, scene);
    run.wait_for_responses();
}
