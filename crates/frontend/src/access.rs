//! Permission checks and topology lookups on behalf of a client, in RabbitMQ's order and with its
//! errors.

use std::sync::Arc;

use leveret_model::{
    BrokerError, Exchange, Permission, QueueKind, QueueMeta, Resource, ResourceName, Topology,
    User, Vhost,
};

use crate::client::ClientState;

/// A view of the topology for one client's user and vhost.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    topology: &'a Topology,
    client: &'a ClientState,
}

impl<'a> Access<'a> {
    /// Creates the view of `client`.
    #[must_use]
    pub fn new(client: &'a ClientState, topology: &'a Topology) -> Self {
        Self { topology, client }
    }

    /// Returns the name of the client's vhost.
    #[must_use]
    pub fn vhost_name(&self) -> &'a Arc<str> {
        &self.client.vhost
    }

    /// Returns the client's vhost, or `None` if it has been deleted.
    pub(crate) fn vhost(&self) -> Option<&'a Vhost> {
        self.topology.vhost(&self.client.vhost)
    }

    /// Returns the authenticated user.
    ///
    /// # Errors
    /// The client has not authenticated.
    pub fn user(&self) -> Result<&'a User, BrokerError> {
        let client = self.client;
        client.user.as_deref().ok_or_else(|| BrokerError::VhostAccessRefused {
            vhost: client.vhost.clone(),
            user: client.user_name.clone(),
        })
    }

    /// Checks that the user may open the vhost.
    ///
    /// # Errors
    /// Access is refused.
    pub fn check_vhost(&self) -> Result<(), BrokerError> {
        self.topology.check_vhost(self.user()?, self.vhost_name())
    }

    /// Checks a permission on an exchange, which need not exist.
    ///
    /// # Errors
    /// Access is refused.
    pub fn check_exchange(&self, permission: Permission, name: &str) -> Result<(), BrokerError> {
        self.topology.check(self.user()?, self.vhost_name(), permission, Resource::Exchange(name))
    }

    /// Checks a permission on a queue, which need not exist.
    ///
    /// # Errors
    /// Access is refused.
    pub fn check_queue(&self, permission: Permission, name: &str) -> Result<(), BrokerError> {
        self.topology.check(self.user()?, self.vhost_name(), permission, Resource::Queue(name))
    }

    /// Checks that the user may see a queue's properties, which any permission on it allows.
    ///
    /// # Errors
    /// Access is refused.
    #[doc(hidden)]
    pub fn check_queue_visible(&self, name: &str) -> Result<(), BrokerError> {
        self.check_queue(Permission::Read, name)
            .or_else(|_| self.check_queue(Permission::Write, name))
            .or_else(|_| self.check_queue(Permission::Configure, name))
    }

    /// Checks the topic write permission for a routing key. Applies only to topic exchanges.
    pub(crate) fn check_topic(&self, exchange: &str, key: &[u8]) -> Result<(), BrokerError> {
        self.check_topic_key(Permission::Write, exchange, key)
    }

    /// Checks the topic permission for a routing key (`Write`) or a binding key (`Read`).
    ///
    /// # Errors
    /// Access is refused.
    #[doc(hidden)]
    pub fn check_topic_key(
        &self,
        permission: Permission,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), BrokerError> {
        let client = (self.user()?, self.client.client_id.as_deref());
        self.topology.check_client_topic(client, self.vhost_name(), permission, exchange, key)
    }

    /// Looks up an exchange without a permission check.
    #[must_use]
    pub fn find_exchange(&self, name: &str) -> Option<&'a Arc<Exchange>> {
        self.vhost()?.exchange(name)
    }

    /// Looks up a queue without a permission check.
    #[must_use]
    pub fn find_queue(&self, name: &str) -> Option<&'a Arc<QueueMeta>> {
        self.vhost()?.queue(name)
    }

    /// Returns a queue that this connection may use, without a permission check.
    ///
    /// # Errors
    /// The queue does not exist, or is exclusive to another connection.
    pub fn usable_queue(&self, name: &str) -> Result<Arc<QueueMeta>, BrokerError> {
        let missing = || BrokerError::NotFound(ResourceName::queue(self.vhost_name(), name));
        let queue = self.find_queue(name).ok_or_else(missing)?;
        queue.check_owner(self.client.id)?;
        Ok(queue.clone())
    }

    /// Returns a usable queue that the user may read.
    ///
    /// # Errors
    /// Read access is refused, or [`Self::usable_queue`] fails.
    pub fn readable_queue(&self, name: &str) -> Result<Arc<QueueMeta>, BrokerError> {
        self.check_queue(Permission::Read, name)?;
        self.usable_queue(name)
    }

    /// Returns a readable queue that supports [`Call::Get`](crate::Call::Get).
    ///
    /// # Errors
    /// [`Self::readable_queue`] fails, or the queue is disabled, a stream, or a quorum queue with a
    /// single active consumer.
    // rabbitmq: basic.get
    pub fn queue_for_get(&self, name: &str) -> Result<Arc<QueueMeta>, BrokerError> {
        let queue = self.readable_queue(name)?;
        queue.check_receives()?;
        if queue.kind == QueueKind::Stream {
            let text = format!("basic.get not supported by stream queues {}", queue.resource());
            return Err(BrokerError::NotImplemented(Arc::from(text)));
        }
        if queue.kind == QueueKind::Quorum && queue.settings.single_active_consumer {
            let (queue, kind) = (queue.resource(), queue.kind);
            return Err(BrokerError::GetWithSingleActiveConsumer { queue, kind });
        }
        Ok(queue)
    }
}
