//! All permission checks: single checks, and those of whole AMQP methods in RabbitMQ's order.
// rabbitmq: 7.2 permissions

use super::Topology;
use crate::auth::{AccessCheck, Resource, User};
use crate::behaviour::STATE_STREAM;
use crate::command::{BindingSpec, Destination, ExchangeDeclare, QueueChange, QueueDeclare};
use crate::error::{BrokerError, Permission, ResourceName};
use crate::exchange::ExchangeKind;
use leveret_codec::{Table, Value};
use std::sync::Arc;

/// The result of looking up the resource that a declare names.
#[derive(Clone, Debug, PartialEq)]
pub enum Examined<T> {
    /// The resource exists and is equivalent.
    Existing(T),
    /// The resource does not exist.
    Absent,
}

impl Topology {
    /// Checks that the user has a permission on a resource.
    ///
    /// A backing queue has the permissions of its exchange. Reading from the queue removes the
    /// exchange's messages, so that also needs write permission.
    ///
    /// # Errors
    /// [`BrokerError::AccessRefused`].
    pub fn check(
        &self,
        user: &User,
        vhost: &str,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        if user.operator {
            return Ok(());
        }
        if let Some(exchange) = resource.owning_exchange().map(Resource::Exchange) {
            self.check(user, vhost, permission, exchange)?;
            return match permission {
                Permission::Read => self.check(user, vhost, Permission::Write, exchange),
                Permission::Configure | Permission::Write => Ok(()),
            };
        }
        let name = resource.checked_name();
        let allowed = match (user.decisions(), &user.grant) {
            // Reading it would bypass the topic permissions.
            _ if resource == Resource::Queue(STATE_STREAM) && !user.has_tag("administrator") => {
                false
            }
            (Some(decisions), _) => {
                let kind = resource.kind();
                decisions.allows(AccessCheck::Resource {
                    vhost: vhost.into(),
                    kind,
                    name: name.into(),
                    permission,
                })
            }
            (None, Some(grant)) => grant.allows(permission, vhost, name),
            (None, None) => {
                let own = self.vhost(vhost).and_then(|vhost| vhost.permissions_of(&user.name));
                own.is_some_and(|permissions| permissions.allows(permission, name))
            }
        };
        if allowed {
            return Ok(());
        }
        let kind = resource.kind();
        let resource = ResourceName { kind, vhost: vhost.into(), name: name.into() };
        Err(BrokerError::AccessRefused { permission, resource, user: user.name.clone() })
    }

    /// Checks that the user may publish to the exchange with this routing key (`Write`), or bind
    /// from it with this binding key (`Read`). Only topic exchanges are checked, and an internal
    /// user without topic permissions may use any key.
    ///
    /// # Errors
    /// [`BrokerError::TopicAccessRefused`].
    pub fn check_topic(
        &self,
        user: &User,
        vhost: &str,
        permission: Permission,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), BrokerError> {
        self.check_client_topic((user, None), vhost, permission, exchange, key)
    }

    /// Like [`Self::check_topic`], with the value of `{client_id}` if the protocol has one.
    ///
    /// # Errors
    /// [`BrokerError::TopicAccessRefused`].
    #[doc(hidden)]
    pub fn check_client_topic(
        &self,
        (user, client_id): (&User, Option<&str>),
        vhost: &str,
        permission: Permission,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), BrokerError> {
        let Some(vhost) = self.vhost(vhost) else { return Ok(()) };
        let record = vhost.topic_permissions_of(&user.name, exchange);
        if user.operator || (record.is_none() && user.grant.is_none()) {
            return Ok(());
        }
        if vhost.exchange(exchange).is_none_or(|exchange| exchange.kind != ExchangeKind::Topic) {
            return Ok(());
        }
        let topic = String::from_utf8_lossy(key);
        let allowed = match (user.decisions(), &user.grant, record) {
            (Some(decisions), ..) => {
                let vhost = Arc::clone(vhost.name());
                let key = Arc::from(&*topic);
                decisions.allows(AccessCheck::Topic {
                    vhost,
                    exchange: exchange.into(),
                    key,
                    permission,
                })
            }
            (None, Some(grant), _) => grant.allows_key(permission, vhost.name(), exchange, &topic),
            (None, None, Some(record)) => record.allows(permission, &topic, client_id),
            (None, None, None) => true,
        };
        if allowed {
            return Ok(());
        }
        Err(BrokerError::TopicAccessRefused {
            permission,
            topic: topic.into(),
            exchange: ResourceName::exchange(vhost.name(), exchange),
            user: user.name.clone(),
        })
    }

    /// Checks that the user may open the vhost.
    ///
    /// # Errors
    /// [`BrokerError::VhostNotFound`], [`BrokerError::VhostAccessRefused`].
    pub fn check_vhost(&self, user: &User, vhost: &str) -> Result<(), BrokerError> {
        let Some(found) = self.vhost(vhost) else {
            return Err(BrokerError::VhostNotFound(vhost.into()));
        };
        let enters = match (user.decisions(), &user.grant) {
            (Some(decisions), _) => decisions.allows(AccessCheck::Vhost(vhost.into())),
            (None, Some(grant)) => grant.allows_vhost(vhost),
            (None, None) => user.operator || found.permissions_of(&user.name).is_some(),
        };
        if enters {
            return Ok(());
        }
        Err(BrokerError::VhostAccessRefused { vhost: vhost.into(), user: user.name.clone() })
    }

    /// Runs the checks of an active `queue.declare` that precede the command: the name, configure
    /// permission, equivalence, then read and write permission for a dead-letter exchange and for
    /// one that the queue forwards to.
    ///
    /// # Errors
    /// The error of the first check that fails.
    pub fn authorise_queue_declare(
        &self,
        user: &User,
        declare: &QueueDeclare,
    ) -> Result<Examined<Arc<crate::queue_meta::QueueMeta>>, BrokerError> {
        declare.check_name()?;
        let queue = Resource::Queue(&declare.name);
        self.check(user, &declare.vhost, Permission::Configure, queue)?;
        let examined = self.examine_queue_declare(declare)?;
        if matches!(examined, Examined::Absent) {
            self.authorise_targets(user, &declare.vhost, queue, &declare.arguments)?;
        }
        Ok(examined)
    }

    /// Checks the permissions that the declare of a new queue with a change's arguments needs.
    ///
    /// # Errors
    /// The error of the first check that fails.
    #[doc(hidden)]
    pub fn authorise_queue_change(
        &self,
        user: &User,
        change: &QueueChange,
    ) -> Result<(), BrokerError> {
        let queue = Resource::Queue(&change.name);
        self.check(user, &change.vhost, Permission::Configure, queue)?;
        if !change.changes_arguments() {
            return Ok(());
        }
        self.authorise_targets(user, &change.vhost, queue, &change.arguments)
    }

    /// Checks the permissions for the exchanges to which a queue's arguments send its messages.
    fn authorise_targets(
        &self,
        user: &User,
        vhost: &str,
        queue: Resource<'_>,
        arguments: &Table,
    ) -> Result<(), BrokerError> {
        for argument in ["x-dead-letter-exchange", "x-forward-exchange"] {
            if let Some(target) = arguments.get(argument).and_then(Value::as_str) {
                self.check(user, vhost, Permission::Read, queue)?;
                self.check(user, vhost, Permission::Write, Resource::Exchange(target))?;
            }
        }
        Ok(())
    }

    /// Runs the checks of an active `exchange.declare` that precede the command: the default
    /// exchange, the type, configure permission, equivalence, then read and write permission for an
    /// alternate exchange.
    ///
    /// # Errors
    /// The error of the first check that fails.
    pub fn authorise_exchange_declare(
        &self,
        user: &User,
        declare: &ExchangeDeclare,
    ) -> Result<Examined<Arc<crate::exchange::Exchange>>, BrokerError> {
        if declare.name.is_empty() {
            return Err(BrokerError::DefaultExchange);
        }
        super::exchange_kind(&declare.kind)?;
        let exchange = Resource::Exchange(&declare.name);
        self.check(user, &declare.vhost, Permission::Configure, exchange)?;
        let examined = self.examine_exchange_declare(declare)?;
        let target = declare.arguments.get(super::exchanges::ALTERNATE).and_then(Value::as_str);
        if let (Examined::Absent, Some(target)) = (&examined, target) {
            self.check(user, &declare.vhost, Permission::Read, exchange)?;
            let target = Resource::Exchange(target);
            self.check(user, &declare.vhost, Permission::Write, target)?;
        }
        Ok(examined)
    }

    /// Checks the permissions of bind and unbind: write on the destination, read on the source and,
    /// for a topic exchange, read on the binding key. The default exchange is rejected first.
    ///
    /// # Errors
    /// The error of the first check that fails.
    pub fn authorise_bind(&self, user: &User, spec: &BindingSpec) -> Result<(), BrokerError> {
        self.authorise_bind_ends(user, &spec.vhost, &spec.source, &spec.destination)?;
        self.check_topic(user, &spec.vhost, Permission::Read, &spec.source, &spec.key)
    }

    /// Runs the checks of [`Self::authorise_bind`] that do not depend on the binding key.
    ///
    /// # Errors
    /// The error of the first check that fails.
    pub fn authorise_bind_ends(
        &self,
        user: &User,
        vhost: &str,
        source: &str,
        destination: &Destination,
    ) -> Result<(), BrokerError> {
        let destination = match destination {
            Destination::Exchange(name) => Resource::Exchange(name),
            Destination::Queue(name) => Resource::Queue(name),
        };
        if source.is_empty() || destination == Resource::Exchange("") {
            return Err(BrokerError::DefaultExchange);
        }
        self.check(user, vhost, Permission::Write, destination)?;
        self.check(user, vhost, Permission::Read, Resource::Exchange(source))
    }
}
