//! Turns a request into a plan of topology commands, and proposes them.

use crate::state::Management;
use std::sync::Arc;

use axum::http::StatusCode;
use leveret_model::command::Outcome;
use leveret_model::{BrokerError, Vhost};
use leveret_service_bus::atom::Content;
use leveret_service_bus::{Description, EntityPlan, Error, Kind, Planner, Rule, read};
use tokio::sync::{Mutex, MutexGuard};

use super::failure::Failure;
use super::resource::Resource;

/// The feature level from which an entity is created by one command.
const ATOMIC_CREATION_LEVEL: u8 = 3;

/// Returns the properties of a queue or a topic, or the defaults if there is none.
pub(super) fn current(vhost: &Vhost, resource: &Resource<'_>) -> Description {
    let Resource::Entity(name) = *resource else { return Description::default() };
    match read::queue(vhost, name) {
        Ok(queue) => Description::of_queue(queue, vhost),
        Err(_) => {
            read::topic(vhost, name).map(|topic| Description::of_topic(topic)).unwrap_or_default()
        }
    }
}

pub(super) fn put(
    planner: &Planner<'_>,
    resource: &Resource<'_>,
    content: &Content,
    is_update: bool,
) -> Result<EntityPlan, Error> {
    let mismatch = || Error::Invalid("The description does not suit the path.".to_owned());
    let (kind, description, first_rule) = match (content, *resource) {
        (Content::Entity { kind, description, first_rule, .. }, _) => {
            (kind, description, first_rule)
        }
        (Content::Rule(rule), Resource::Rule { topic, subscription, name }) => {
            let rule = Rule { name: name.to_owned(), ..rule.clone() };
            let plan = if is_update { Planner::update_rule } else { Planner::create_rule };
            return plan(planner, topic, subscription, &rule);
        }
        (Content::Rule(_), _) => return Err(mismatch()),
    };
    match (kind, *resource, is_update) {
        (Kind::Queue, Resource::Entity(name), false) => planner.create_queue(name, description),
        (Kind::Queue, Resource::Entity(name), true) => planner.update_queue(name, description),
        (Kind::Topic, Resource::Entity(name), false) => planner.create_topic(name, description),
        (Kind::Topic, Resource::Entity(name), true) => planner.update_topic(name, description),
        (Kind::Subscription, Resource::Subscription { topic, name }, false) => {
            planner.create_subscription(topic, name, description, first_rule.as_slice())
        }
        (Kind::Subscription, Resource::Subscription { topic, name }, true) => {
            planner.update_subscription(topic, name, description)
        }
        _ => Err(mismatch()),
    }
}

pub(super) fn delete(planner: &Planner<'_>, resource: &Resource<'_>) -> Result<EntityPlan, Error> {
    match *resource {
        Resource::Entity(name) if read::queue(planner.vhost, name).is_ok() => {
            planner.delete_queue(name)
        }
        Resource::Entity(name) => planner.delete_topic(name),
        Resource::Subscription { topic, name } => planner.delete_subscription(topic, name),
        Resource::Rule { topic, subscription, name } => {
            planner.delete_rule(topic, subscription, name)
        }
        _ => Err(Error::Invalid("Only an entity or a rule can be deleted.".to_owned())),
    }
}

/// Waits until this node makes no other change in a vhost. Two plans from the same state could
/// otherwise both take one name. Vhosts share a fixed number of locks.
pub(super) async fn wait_for_turn(vhost: &str) -> MutexGuard<'static, ()> {
    static LOCKS: [Mutex<()>; 64] = [const { Mutex::const_new(()) }; 64];
    LOCKS[vhost.bytes().map(usize::from).sum::<usize>() % LOCKS.len()].lock().await
}

/// Runs `plan` on the current state of a vhost.
pub(super) fn plan<T>(
    state: &Management,
    vhost: &str,
    user: &Arc<str>,
    plan: impl FnOnce(&Planner<'_>) -> Result<T, Error>,
) -> Result<T, Failure> {
    state.read(|topology| {
        let missing = || BrokerError::VhostNotFound(vhost.into());
        let vhost = topology.vhost(vhost).ok_or_else(missing)?;
        Ok(plan(&Planner { vhost, user })?)
    })
}

/// Proposes a plan's creation, or else its commands in order, and returns the outcome of the last.
/// If one is refused, the queues that the earlier ones have created are deleted.
pub(super) async fn execute(
    state: &Management,
    vhost: &str,
    user: &Arc<str>,
    steps: EntityPlan,
) -> Result<Outcome, Failure> {
    if let Some(creation) = steps.creation
        && state.admin.feature_level() >= ATOMIC_CREATION_LEVEL
    {
        return Ok(state.admin.propose(creation).await?);
    }
    let mut last = Outcome::Done;
    let mut created = Vec::new();
    for command in steps.commands {
        last = match state.admin.propose(command).await.map_err(Failure::from) {
            Ok(outcome) => outcome,
            // The command may still be committed, and its queue then needs the earlier ones.
            Err(failure) if failure.status == StatusCode::SERVICE_UNAVAILABLE => {
                return Err(failure);
            }
            Err(refusal) => {
                let undo = plan(state, vhost, user, |planner| Ok(planner.roll_back(&created)))?;
                for command in undo.commands {
                    state.admin.propose(command).await?;
                }
                return Err(refusal);
            }
        };
        if let Outcome::QueueDeclared { created: true, queue } = &last {
            created.push(Arc::clone(queue));
        }
    }
    Ok(last)
}
