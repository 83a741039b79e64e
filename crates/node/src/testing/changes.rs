//! An operator's change of a queue in place, with the steps that the management API takes.

use std::sync::{Arc, Weak};
use std::task::Poll;

use leveret_cluster::ProposalResult;
use leveret_engine::command::QueueChange;
use leveret_engine::topology::queue_changes::{ArgumentPatch, Requester};
use leveret_engine::view::changes::ChangeImpact;
use leveret_engine::{BrokerError, QueueId, QueueKind, Value};
use parking_lot::Mutex;

use super::World;
use crate::node::Node;

/// An argument to set, or with `None` to remove.
pub(crate) type Edit = (&'static str, Option<Value>);

/// A change that runs on one node.
pub(crate) struct ChangeRequest {
    machine: usize,
    node: Weak<Node>,
    queue: QueueId,
    becomes_quorum: bool,
    /// The preview, if the node leads the queue.
    pub(crate) impact: Option<ChangeImpact>,
    /// The command, until it is proposed.
    unproposed: Option<QueueChange>,
    outcome: Arc<Mutex<Option<ProposalResult>>>,
}

impl ChangeRequest {
    /// Checks a change on a machine that is up and knows the queue.
    pub(crate) fn new(
        world: &World,
        machine: usize,
        queue: QueueId,
        edits: &[Edit],
    ) -> Result<Self, BrokerError> {
        let node = world.node(machine).unwrap();
        let now = world.time_of(machine);
        let entries = edits.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        let patch = ArgumentPatch(entries.collect());
        let topology = node.state().topology().read();
        let before = Arc::clone(topology.queue_by_id(queue).unwrap());
        let operator = Requester::Operator(&"guest".into());
        let change = topology.queue_change(&before, &patch, operator, now)?;
        let rules = node.state().queues().rules();
        let after = topology.preview_queue_change(&change, &patch, rules)?.after;
        drop(topology);
        Ok(Self {
            machine,
            node: Arc::downgrade(node),
            queue,
            becomes_quorum: after.kind == QueueKind::Quorum && before.kind != after.kind,
            impact: node.browser().changes().impact(&after, now),
            unproposed: Some(change),
            outcome: Arc::default(),
        })
    }

    pub(crate) fn is_proposed(&self) -> bool {
        self.unproposed.is_none()
    }

    /// Takes the steps that are due. After the end of its process, a change may still take effect.
    pub(crate) fn poll(&mut self, world: &mut World) -> Poll<Result<(), BrokerError>> {
        let is_own = |node: &&Arc<Node>| Arc::as_ptr(node) == self.node.as_ptr();
        let Some(node) = world.node(self.machine).filter(is_own).cloned() else {
            return Poll::Ready(Err(BrokerError::ShuttingDown));
        };
        if world.running(self.machine).is_none() {
            return Poll::Pending;
        }
        let is_durable =
            !self.becomes_quorum || node.browser().changes().persist(self.queue).is_ready();
        if let Some(change) = self.unproposed.take_if(|_| is_durable) {
            let outcome = Arc::clone(&self.outcome);
            let done = Box::new(move |result| *outcome.lock() = Some(result));
            if let Some(result) =
                node.propose_command(change.into(), world.time_of(self.machine), done)
            {
                *self.outcome.lock() = Some(result);
            }
        }
        world.pump_one(self.machine);
        let outcome = self.outcome.lock().take_if(|_| is_durable);
        outcome.map_or(Poll::Pending, |result| Poll::Ready(result.map(drop)))
    }
}

/// Changes a queue on its leader, and waits until the connected nodes have applied that.
pub(crate) fn change_queue(
    world: &mut World,
    queue: QueueId,
    edits: &[Edit],
) -> Result<(), BrokerError> {
    let mut request = ChangeRequest::new(world, world.leader(queue).unwrap(), queue, edits)?;
    let mut outcome = Poll::Pending;
    world.run_until("the outcome of a change", |world| {
        outcome = request.poll(world);
        outcome.is_ready()
    });
    world.run_for(50);
    let Poll::Ready(result) = outcome else { unreachable!() };
    result
}

/// Returns the edit that gives a queue a type.
pub(crate) fn set_type(kind: &'static str) -> Edit {
    ("x-queue-type", Some(kind.into()))
}

/// Returns the edit that sets or removes a numeric argument.
pub(crate) fn set_number(name: &'static str, value: Option<u64>) -> Edit {
    (name, value.map(|n| Value::Long(n as i64)))
}
