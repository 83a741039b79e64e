//! Turns a change of an entity into topology commands.
//!
//! From feature level 3 on, a new entity is one command. Otherwise the commands are committed one
//! after the other, so a crash can end a plan anywhere. Their order is such that no accepted
//! message is lost then, and that planning again completes the change.

use crate::arguments::{INCOMPLETE, is_service_bus, updated};
use crate::names::DEAD_LETTERS;
use crate::{Description, Entity, Error, Rule, dead_letter_queue, names, read, subscription_queue};
use leveret_model::command::{ArgumentsSpec, Creation};
use leveret_model::exchange::rules::{
    self, RULES_PER_TOPIC_MAX, SQL_RULES_PER_TOPIC_MAX, SUBSCRIPTIONS_PER_TOPIC_MAX,
};
use leveret_model::topology::Binding;
use leveret_model::{
    BindingSpec, BrokerError, Command, DeadLetterTarget, Destination, Exchange, ExchangeDeclare,
    Permission, QueueDeclare, QueueMeta, Resource, ResourceKind, Table, Topology, TopologyCommand,
    User, Value, Vhost,
};
use std::sync::Arc;

/// Plans the changes of one user in one vhost.
#[derive(Clone, Copy, Debug)]
pub struct Planner<'a> {
    /// The vhost.
    pub vhost: &'a Vhost,
    /// The user to whom the commands are attributed.
    pub user: &'a Arc<str>,
}

/// The steps of a change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EntityPlan {
    /// To be proposed one after the other, up to the first error.
    pub commands: Vec<TopologyCommand>,
    /// One command with the effect of them all, if they only create an entity. It needs feature
    /// level 3.
    pub creation: Option<TopologyCommand>,
    /// The permissions that the same commands would need over AMQP.
    pub needs: Vec<Need>,
}

/// A permission on a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    /// The permission.
    pub permission: Permission,
    /// The kind of the resource.
    pub kind: ResourceKind,
    /// Its name, which is empty for the default exchange.
    pub name: Arc<str>,
}

impl EntityPlan {
    /// Checks that a user has the permissions.
    ///
    /// # Errors
    /// [`BrokerError::AccessRefused`].
    pub fn authorise(
        &self,
        topology: &Topology,
        user: &User,
        vhost: &str,
    ) -> Result<(), BrokerError> {
        self.needs.iter().try_for_each(|Need { permission, kind, name }| {
            let resource = match kind {
                ResourceKind::Exchange => Resource::Exchange(name),
                ResourceKind::Queue => Resource::Queue(name),
            };
            topology.check(user, vhost, *permission, resource)
        })
    }

    fn need(&mut self, permission: Permission, kind: ResourceKind, name: &str) {
        self.needs.push(Need { permission, kind, name: name.into() });
    }
}

/// Every method fails with the [`Error`] that the client is to get.
impl Planner<'_> {
    /// Creates a queue and its dead-letter queue.
    pub fn create_queue(&self, name: &str, description: &Description) -> Result<EntityPlan, Error> {
        self.check_unused(name)?;
        let mut plan = EntityPlan::default();
        self.put_queue(&mut plan, name, description, &Parent::None)?;
        plan.creation = self.creation(name, &plan.commands);
        Ok(plan)
    }

    /// Replaces the properties of a queue.
    pub fn update_queue(&self, name: &str, description: &Description) -> Result<EntityPlan, Error> {
        let queue = read::queue(self.vhost, name)?;
        let mut plan = EntityPlan::default();
        self.put_queue(&mut plan, &queue.name, description, &Parent::None)?;
        Ok(plan)
    }

    /// Deletes a queue and its dead-letter queue.
    pub fn delete_queue(&self, name: &str) -> Result<EntityPlan, Error> {
        let mut plan = EntityPlan::default();
        self.remove_queue(&mut plan, read::queue(self.vhost, name)?);
        Ok(plan)
    }

    /// Creates a topic.
    pub fn create_topic(&self, name: &str, description: &Description) -> Result<EntityPlan, Error> {
        self.check_unused(name)?;
        description.check()?;
        let mut plan = EntityPlan::default();
        plan.need(Permission::Configure, ResourceKind::Exchange, name);
        let declare = ExchangeDeclare {
            vhost: Arc::clone(self.vhost.name()),
            name: name.into(),
            kind: rules::TYPE.into(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: description.topic_arguments(),
            user: Arc::clone(self.user),
        };
        self.push(&mut plan, Command::DeclareExchange(declare));
        plan.creation = self.creation(name, &plan.commands);
        Ok(plan)
    }

    /// Replaces the properties of a topic, and passes its TTL on to its subscriptions.
    pub fn update_topic(&self, name: &str, description: &Description) -> Result<EntityPlan, Error> {
        let topic = read::topic(self.vhost, name)?;
        let mut plan = EntityPlan::default();
        let old = Description::of_topic(topic);
        description.check()?;
        check_unchanged(&old, description)?;
        plan.need(Permission::Configure, ResourceKind::Exchange, &topic.name);
        if old.default_ttl_ms != description.default_ttl_ms {
            let subscriptions = read::subscriptions(self.vhost, name)?;
            for (_, queue) in subscriptions.into_iter().filter(|(_, it)| is_service_bus(it)) {
                let own = Description::of_queue(queue, self.vhost);
                let forward = queue.forward_target();
                let new =
                    own.queue_arguments(&queue.name, forward.as_ref(), description.default_ttl_ms);
                self.put(&mut plan, &queue.name, new)?;
            }
        }
        let old = topic.declared_arguments();
        let arguments = updated(&old, &description.topic_arguments());
        if arguments != *old {
            self.push(&mut plan, ArgumentsSpec::of_topic(topic, arguments));
        }
        Ok(plan)
    }

    /// Deletes a topic and its subscriptions.
    pub fn delete_topic(&self, name: &str) -> Result<EntityPlan, Error> {
        let topic = read::topic(self.vhost, name)?;
        let mut plan = EntityPlan::default();
        plan.need(Permission::Configure, ResourceKind::Exchange, &topic.name);
        for (_, queue) in read::subscription_queues(self.vhost, topic) {
            self.remove_queue(&mut plan, queue);
        }
        let vhost = Arc::clone(&topic.vhost);
        let name = Arc::clone(&topic.name);
        self.push(&mut plan, Command::DeleteExchange { vhost, name, if_unused: false });
        Ok(plan)
    }

    /// Creates a subscription with these rules, or else with `$Default`. In steps, it counts as
    /// missing until the last command.
    pub fn create_subscription(
        &self,
        topic: &str,
        name: &str,
        description: &Description,
        rules: &[Rule],
    ) -> Result<EntityPlan, Error> {
        let topic = read::topic(self.vhost, topic)?;
        names::check_subscription(&topic.name, name)?;
        let path = subscription_queue(&topic.name, name);
        let begun = read::any_queue(self.vhost, &path);
        if begun.is_some_and(|queue| read::is_complete(queue)) {
            return Err(Error::Exists(path));
        }
        let n_others = read::subscription_queues(self.vhost, topic).len();
        if begun.is_none() && n_others >= SUBSCRIPTIONS_PER_TOPIC_MAX {
            return Err(limit(SUBSCRIPTIONS_PER_TOPIC_MAX, "subscriptions"));
        }
        let path = begun.map_or(path, |queue| queue.name.to_string());
        let default = [Rule::default_rule()];
        let rules = if rules.is_empty() { &default } else { rules };
        for (at, rule) in rules.iter().enumerate() {
            if rules[..at].iter().any(|other| other.name.eq_ignore_ascii_case(&rule.name)) {
                return Err(Error::Exists(read::rule_path(&path, &rule.name)));
            }
        }

        let mut plan = EntityPlan::default();
        let arguments = self.put_queue(&mut plan, &path, description, &Parent::Begun(topic))?;
        self.replace_rules(&mut plan, (topic, &path), rules, |_| true)?;
        if read::entity(self.vhost, &path).is_none() {
            plan.creation = self.creation(&path, &plan.commands);
        }
        let kind = ResourceKind::Queue;
        self.push(
            &mut plan,
            ArgumentsSpec {
                vhost: Arc::clone(&topic.vhost),
                name: path.into(),
                kind,
                id: None,
                arguments,
            },
        );
        Ok(plan)
    }

    /// Replaces the properties of a subscription.
    pub fn update_subscription(
        &self,
        topic: &str,
        name: &str,
        description: &Description,
    ) -> Result<EntityPlan, Error> {
        let (topic, queue) = self.subscription(topic, name)?;
        let mut plan = EntityPlan::default();
        self.put_queue(&mut plan, &queue.name, description, &Parent::Topic(topic))?;
        Ok(plan)
    }

    /// Deletes a subscription, also one whose creation was interrupted.
    pub fn delete_subscription(&self, topic: &str, name: &str) -> Result<EntityPlan, Error> {
        let topic = read::topic(self.vhost, topic)?;
        let mut plan = EntityPlan::default();
        let path = subscription_queue(&topic.name, name);
        let queue = if name.contains('/') { None } else { read::any_queue(self.vhost, &path) };
        self.remove_queue(&mut plan, queue.ok_or(Error::NotFound(path))?);
        Ok(plan)
    }

    /// Adds a rule.
    pub fn create_rule(
        &self,
        topic: &str,
        subscription: &str,
        rule: &Rule,
    ) -> Result<EntityPlan, Error> {
        let (topic, queue) = self.subscription(topic, subscription)?;
        let mut plan = EntityPlan::default();
        if read::bindings(self.vhost, topic, &queue.name).any(|it| is_named(&it, &rule.name)) {
            return Err(Error::Exists(read::rule_path(&queue.name, &rule.name)));
        }
        self.replace_rules(&mut plan, (topic, &queue.name), std::slice::from_ref(rule), |_| false)?;
        Ok(plan)
    }

    /// Replaces a rule. Both versions apply for a moment, so that no message is missed.
    pub fn update_rule(
        &self,
        topic: &str,
        subscription: &str,
        rule: &Rule,
    ) -> Result<EntityPlan, Error> {
        self.replace_rule((topic, subscription, &rule.name), std::slice::from_ref(rule))
    }

    /// Deletes a rule.
    pub fn delete_rule(
        &self,
        topic: &str,
        subscription: &str,
        name: &str,
    ) -> Result<EntityPlan, Error> {
        self.replace_rule((topic, subscription, name), &[])
    }

    /// Deletes the queues that a plan had `created` when one of its commands was refused. Those of
    /// an entity that another node has completed meanwhile stay.
    #[must_use]
    pub fn roll_back(&self, created: &[Arc<QueueMeta>]) -> EntityPlan {
        let mut plan = EntityPlan::default();
        for queue in created.iter().rev() {
            let owner = queue.name.strip_suffix(DEAD_LETTERS).unwrap_or(&queue.name);
            let owner = self.vhost.queue(owner).filter(|owner| is_service_bus(owner));
            if !owner.is_some_and(|owner| read::is_complete(owner)) {
                self.push(&mut plan, queue.delete_command());
            }
        }
        plan
    }

    fn subscription(&self, topic: &str, name: &str) -> Result<(&Exchange, &QueueMeta), Error> {
        Ok((read::topic(self.vhost, topic)?, read::subscription(self.vhost, topic, name)?))
    }

    /// Joins the steps that create the entity `name`, unless one of them changes what an
    /// interrupted plan has left.
    fn creation(&self, name: &str, steps: &[TopologyCommand]) -> Option<TopologyCommand> {
        let mut commands = Vec::new();
        for step in steps {
            let mut command = step.basic()?.inner().clone();
            if let Command::DeclareQueue(declare) = &mut command {
                declare.arguments.remove(INCOMPLETE);
            }
            commands.push(command);
        }
        let creation =
            Creation { vhost: Arc::clone(self.vhost.name()), name: Some(name.into()), commands };
        Some(TopologyCommand::from(creation).by(self.user))
    }

    /// Checks the name of a new queue or topic, which share one namespace.
    fn check_unused(&self, name: &str) -> Result<(), Error> {
        names::check_entity(name)?;
        read::entity(self.vhost, name).map_or(Ok(()), |_| Err(Error::Exists(name.into())))
    }

    /// Creates or updates a queue, after its dead-letter queue. Returns its final arguments.
    fn put_queue(
        &self,
        plan: &mut EntityPlan,
        name: &str,
        description: &Description,
        parent: &Parent<'_>,
    ) -> Result<Table, Error> {
        description.check()?;
        if let Some(queue) = self.vhost.queue(name).filter(|it| is_service_bus(it)) {
            check_unchanged(&Description::of_queue(queue, self.vhost), description)?;
        }
        let letters = dead_letter_queue(name);
        let topic = match parent {
            Parent::None => None,
            Parent::Topic(topic) | Parent::Begun(topic) => Some(*topic),
        };
        let forward = forward_target(self.vhost, description.forward_to.as_deref())?;
        let onward = forward_target(self.vhost, description.forward_dead_letters_to.as_deref())?;

        let existing = self.vhost.queue(&letters).map(|it| &**it);
        let arguments = description.dead_letter_arguments(&letters, onward.as_ref(), existing);
        self.put(plan, &letters, arguments)?;
        let topic_ttl_ms = topic.and_then(|it| Description::of_topic(it).default_ttl_ms);
        let complete = description.queue_arguments(name, forward.as_ref(), topic_ttl_ms);
        let mut arguments = complete.clone();
        if let Parent::Begun(_) = parent {
            arguments.insert(INCOMPLETE, Value::Bool(true));
        }
        self.put(plan, name, arguments)?;

        plan.need(Permission::Read, ResourceKind::Queue, name);
        plan.need(Permission::Write, ResourceKind::Exchange, "");
        for (source, target) in [(name, forward), (letters.as_str(), onward)] {
            if let Some(target) = target {
                plan.need(Permission::Read, ResourceKind::Queue, source);
                plan.need(Permission::Write, ResourceKind::Exchange, &target.exchange);
            }
        }
        Ok(complete)
    }

    /// Declares a queue, or updates the arguments of an existing one.
    fn put(&self, plan: &mut EntityPlan, name: &str, arguments: Table) -> Result<(), Error> {
        plan.need(Permission::Configure, ResourceKind::Queue, name);
        let Some(queue) = self.vhost.queue(name) else {
            let declare = QueueDeclare {
                vhost: Arc::clone(self.vhost.name()),
                name: name.into(),
                server_named: false,
                durable: true,
                exclusive_owner: None,
                auto_delete: false,
                arguments,
                user: Arc::clone(self.user),
                id: None,
            };
            self.push(plan, Command::DeclareQueue(declare));
            return Ok(());
        };
        if !is_service_bus(queue) {
            let text = format!("'{name}' is an ordinary queue; change it with a policy.");
            return Err(Error::Unsupported(text));
        }
        let arguments = updated(&queue.arguments, &arguments);
        if arguments != queue.arguments {
            self.push(plan, ArgumentsSpec::of_queue(queue, arguments));
        }
        Ok(())
    }

    /// The dead-letter queue goes first, so that the entity exists until nothing is left of it.
    fn remove_queue(&self, plan: &mut EntityPlan, queue: &QueueMeta) {
        let letters = self.vhost.queue(&dead_letter_queue(&queue.name)).map(|it| &**it);
        for queue in letters.filter(|it| is_service_bus(it)).into_iter().chain([queue]) {
            plan.need(Permission::Configure, ResourceKind::Queue, &queue.name);
            self.push(plan, queue.delete_command());
        }
    }

    fn replace_rule(
        &self,
        (topic, subscription, name): (&str, &str, &str),
        new: &[Rule],
    ) -> Result<EntityPlan, Error> {
        read::rule(self.vhost, topic, subscription, name)?;
        let (topic, queue) = self.subscription(topic, subscription)?;
        let mut plan = EntityPlan::default();
        self.replace_rules(&mut plan, (topic, &queue.name), new, |old| is_named(old, name))?;
        Ok(plan)
    }

    /// Binds the `new` rules, and then unbinds the other ones that are `is_replaced`.
    fn replace_rules(
        &self,
        plan: &mut EntityPlan,
        (topic, queue): (&Exchange, &str),
        new: &[Rule],
        is_replaced: impl Fn(&Binding) -> bool,
    ) -> Result<(), Error> {
        plan.need(Permission::Write, ResourceKind::Queue, queue);
        plan.need(Permission::Read, ResourceKind::Exchange, &topic.name);
        self.check_rules(topic, new)?;
        let spec = |key, arguments| BindingSpec {
            vhost: Arc::clone(&topic.vhost),
            source: Arc::clone(&topic.name),
            destination: Destination::Queue(queue.into()),
            key,
            arguments,
        };
        let new =
            Vec::from_iter(new.iter().map(|it| spec(it.name.as_bytes().into(), it.arguments())));
        for binding in &new {
            self.push(plan, Command::Bind(binding.clone()));
        }
        // Bytes are compared, because a NaN does not equal itself.
        let is_new = |old: &Binding| {
            let is_same = |it: &BindingSpec| it.arguments.to_bytes() == old.arguments.to_bytes();
            new.iter().any(|it| it.key == old.key && is_same(it))
        };
        for old in read::bindings(self.vhost, topic, queue) {
            if is_replaced(&old) && !is_new(&old) {
                self.push(plan, Command::Unbind(spec(old.key, old.arguments)));
            }
        }
        Ok(())
    }

    fn check_rules(&self, topic: &Exchange, new: &[Rule]) -> Result<(), Error> {
        for rule in new {
            names::check_rule(&rule.name)?;
            let invalid = |why| Error::Invalid(format!("The rule '{}' has an {why}.", rule.name));
            rule.check().map_err(invalid)?;
        }
        let (n_rules, n_sql) = self.vhost.count_rules(&topic.name);
        if n_rules + new.len() > RULES_PER_TOPIC_MAX {
            return Err(limit(RULES_PER_TOPIC_MAX, "rules"));
        }
        if n_sql + new.iter().filter(|rule| rule.is_sql()).count() > SQL_RULES_PER_TOPIC_MAX {
            return Err(limit(SQL_RULES_PER_TOPIC_MAX, "rules with SQL"));
        }
        Ok(())
    }

    fn push(&self, plan: &mut EntityPlan, command: impl Into<TopologyCommand>) {
        plan.commands.push(command.into().by(self.user));
    }
}

/// The topic of a queue.
enum Parent<'a> {
    None,
    Topic(&'a Exchange),
    /// The topic of a subscription that is being created.
    Begun(&'a Exchange),
}

fn check_unchanged(old: &Description, new: &Description) -> Result<(), Error> {
    let name = if old.requires_session != new.requires_session {
        "RequiresSession"
    } else if old.detects_duplicates != new.detects_duplicates {
        "RequiresDuplicateDetection"
    } else {
        return Ok(());
    };
    Err(Error::Invalid(format!("{name} cannot be changed for an existing entity.")))
}

fn is_named(binding: &Binding, name: &str) -> bool {
    binding.key.eq_ignore_ascii_case(name.as_bytes())
}

fn limit(max: usize, what: &str) -> Error {
    Error::Limit(format!("A topic can have at most {max} {what}."))
}

/// Returns the route to the queue or the topic with this name.
/// A cycle is allowed, and ends at the limit on forwards.
fn forward_target(vhost: &Vhost, name: Option<&str>) -> Result<Option<DeadLetterTarget>, Error> {
    let Some(name) = name else { return Ok(None) };
    match read::entity(vhost, name) {
        Some(Entity::Queue(queue)) if read::queue(vhost, &queue.name).is_ok() => {
            Ok(Some(DeadLetterTarget {
                exchange: "".into(),
                routing_key: Some(queue.name.clone()),
            }))
        }
        Some(Entity::Topic(topic)) if !topic.internal => {
            Ok(Some(DeadLetterTarget { exchange: topic.name.clone(), routing_key: None }))
        }
        _ => {
            Err(Error::Invalid(format!("There is no queue or topic '{name:.300}' to forward to.")))
        }
    }
}
