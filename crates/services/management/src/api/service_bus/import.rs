//! Creates or updates the entities of an emulator's `Config.json`. No entity is deleted, and
//! repeating an import changes nothing.

use crate::state::Management;
use std::sync::Arc;

use axum::http::StatusCode;
use leveret_service_bus::emulator::Declaration;
use leveret_service_bus::{
    DEFAULT_RULE, Description, EntityPlan, Error, Kind, Planner, Rule, Times, path_of, read,
};

use super::changes;
use super::failure::Failure;

/// The user to whom events attribute the changes.
// rabbitmq: the name for an import of definitions at the start
pub(super) const USER: &str = "rmq-internal";

/// Why an import has stopped.
#[derive(Debug)]
pub struct ImportError {
    /// The entity and the reason.
    pub text: String,
    /// Whether the same import may succeed later.
    pub is_transient: bool,
}

/// Makes a vhost have the declared entities.
///
/// # Errors
/// An entity is refused. Those before it remain.
pub async fn import_entities(
    state: &Management,
    vhost: &str,
    entities: &[Declaration],
) -> Result<(), ImportError> {
    let import = Import { state, vhost, user: USER.into() };
    let mut entities = entities.to_vec();
    for entity in &mut entities {
        entity.description.times = Times::at(state.admin.now());
    }
    for entity in &entities {
        import.step(entity, |planner| create(planner, entity)).await?;
        import.step(entity, |planner| stop_old_forwarding(planner, entity)).await?;
    }
    // Only now do all targets of forwarding exist, and no former target can close a cycle.
    for entity in &entities {
        import.step(entity, |planner| update(planner, entity, &entity.description)).await?;
        for rule in &entity.rules {
            import.step(entity, |planner| put_rule(planner, entity, rule)).await?;
        }
        import.step(entity, |planner| remove_default_rule(planner, entity)).await?;
    }
    Ok(())
}

struct Import<'a> {
    state: &'a Management,
    vhost: &'a str,
    user: Arc<str>,
}

impl Import<'_> {
    async fn step(
        &self,
        entity: &Declaration,
        plan: impl FnOnce(&Planner<'_>) -> Result<Option<EntityPlan>, Error>,
    ) -> Result<(), ImportError> {
        let failed = |Failure { status, detail }| {
            let topic = Some(&entity.topic).filter(|topic| !topic.is_empty());
            let topic = topic.map(|topic| format!("{topic:?}: ")).unwrap_or_default();
            let is_transient = status == StatusCode::SERVICE_UNAVAILABLE;
            ImportError { text: format!("{topic}{:?}: {detail}", entity.name), is_transient }
        };
        match changes::plan(self.state, self.vhost, &self.user, plan).map_err(failed)? {
            Some(plan) => {
                let executed = changes::execute(self.state, self.vhost, &self.user, plan).await;
                executed.map(drop).map_err(failed)
            }
            None => Ok(()),
        }
    }
}

/// Returns the properties that an entity has now.
fn current(planner: &Planner<'_>, entity: &Declaration) -> Result<Description, Error> {
    let vhost = planner.vhost;
    let Declaration { topic, name, .. } = entity;
    Ok(match entity.kind {
        Kind::Queue => Description::of_queue(read::queue(vhost, name)?, vhost),
        Kind::Topic => Description::of_topic(read::topic(vhost, name)?),
        Kind::Subscription => Description::of_queue(read::subscription(vhost, topic, name)?, vhost),
    })
}

fn create(planner: &Planner<'_>, entity: &Declaration) -> Result<Option<EntityPlan>, Error> {
    if current(planner, entity).is_ok() {
        return Ok(None);
    }
    let Declaration { kind, topic, name, description, rules } = entity;
    let description =
        Description { forward_to: None, forward_dead_letters_to: None, ..description.clone() };
    let plan = match kind {
        Kind::Queue => planner.create_queue(name, &description),
        Kind::Topic => planner.create_topic(name, &description),
        Kind::Subscription => planner.create_subscription(topic, name, &description, rules),
    };
    plan.map(Some)
}

/// Ends the forwarding of an entity to a target that the file no longer names for it.
fn stop_old_forwarding(
    planner: &Planner<'_>,
    entity: &Declaration,
) -> Result<Option<EntityPlan>, Error> {
    let mut now = current(planner, entity)?;
    let wanted = &entity.description;
    for (target, wanted) in [
        (&mut now.forward_to, &wanted.forward_to),
        (&mut now.forward_dead_letters_to, &wanted.forward_dead_letters_to),
    ] {
        target
            .take_if(|it| !wanted.as_ref().is_some_and(|to| path_of(to).eq_ignore_ascii_case(it)));
    }
    now.times = wanted.times;
    update(planner, entity, &now)
}

fn update(
    planner: &Planner<'_>,
    entity: &Declaration,
    description: &Description,
) -> Result<Option<EntityPlan>, Error> {
    let Declaration { kind, topic, name, .. } = entity;
    let current = current(planner, entity)?;
    if current.properties(*kind) == description.properties(*kind) {
        return Ok(None);
    }
    // The file has no authorization rules.
    let description = &Description { sealed_rules: current.sealed_rules, ..description.clone() };
    let plan = match kind {
        Kind::Queue => planner.update_queue(name, description),
        Kind::Topic => planner.update_topic(name, description),
        Kind::Subscription => planner.update_subscription(topic, name, description),
    };
    plan.map(Some)
}

fn put_rule(
    planner: &Planner<'_>,
    owner: &Declaration,
    rule: &Rule,
) -> Result<Option<EntityPlan>, Error> {
    let Declaration { topic, name, .. } = owner;
    match read::rule(planner.vhost, topic, name, &rule.name) {
        Ok(current) if current == *rule => Ok(None),
        Ok(_) => planner.update_rule(topic, name, rule).map(Some),
        Err(_) => planner.create_rule(topic, name, rule).map(Some),
    }
}

/// Removes the rule that matches everything from a subscription that the file has given rules.
fn remove_default_rule(
    planner: &Planner<'_>,
    owner: &Declaration,
) -> Result<Option<EntityPlan>, Error> {
    let Declaration { topic, name, rules, .. } = owner;
    let is_named = rules.iter().any(|rule| rule.name.eq_ignore_ascii_case(DEFAULT_RULE));
    let is_default = |rule: Rule| rule == Rule::default_rule();
    if rules.is_empty()
        || is_named
        || !read::rule(planner.vhost, topic, name, DEFAULT_RULE).is_ok_and(is_default)
    {
        return Ok(None);
    }
    planner.delete_rule(topic, name, DEFAULT_RULE).map(Some)
}
