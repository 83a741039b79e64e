//! The released entry points, from the time when a shovel's value contained its owner and the time
//! of its definition.

use std::sync::Arc;

use leveret_model::QueueId;
use leveret_model::parameter::owner;

use crate::placement::Placement;
use crate::plan::{Definition, Definitions, Plan, Schedule};
use crate::supervisor::Supervisor;
use crate::{Link, LinkError};

impl Definitions {
    /// Places the links. `leads` says whether this node is the leader of a queue.
    #[must_use]
    pub fn plan(&self, placement: &Placement, leads: &dyn Fn(QueueId) -> bool) -> Plan {
        let Schedule { mut plan, defined_at, .. } = self.schedule(placement, leads);
        for (id, wanted) in &mut plan.here {
            if let (Definition::Shovel(value), Some(owner), Some(at)) =
                (&mut wanted.definition, &wanted.owner, defined_at.get(id))
            {
                *value = owner.claim(value, *at);
            }
        }
        plan
    }
}

impl Supervisor {
    /// Starts, replaces and stops links. It does not wait for any of them.
    pub fn apply(&self, plan: Plan) {
        let mut schedule = Schedule { plan, ..Schedule::default() };
        for (id, wanted) in &mut schedule.plan.here {
            if let Definition::Shovel(value) = &mut wanted.definition {
                schedule.defined_at.extend(owner::since(value).map(|at| (id.clone(), at)));
                *value = owner::without(value);
            }
        }
        self.follow(schedule);
    }
}

impl Definition {
    /// Creates the link.
    ///
    /// # Errors
    /// Fails if the definition cannot run, for example because a URI is malformed.
    pub fn build(&self) -> Result<Arc<dyn Link>, LinkError> {
        match self {
            Self::Shovel(value) => {
                Self::Shovel(owner::without(value)).build_at(owner::since(value))
            }
            other => other.build_at(None),
        }
    }
}
