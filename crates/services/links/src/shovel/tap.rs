//! The queue that collects the messages of a shovel's source exchange.
//!
//! With `on-confirm` it is durable, so it goes on collecting while the shovel is disconnected. A
//! removed shovel unbinds it, and deletes it if it is empty. Otherwise it is exclusive, as in
//! RabbitMQ.

use leveret_codec::Table;
use leveret_model::link::Tap;
use leveret_model::view::LinkKind;

use super::definition::Definition;
use super::survey::COUNTED;
use crate::amqp::{ACCESS_REFUSED, Binding, Connection, NOT_FOUND, Reply, Request};
use crate::hash::fnv1a;
use crate::transfer::{AckMode, Progress, store_of};
use crate::{LinkContext, LinkError, log};

/// The most bytes of a shovel's name in that of its queue.
const NAME_BYTES_MAX: usize = 200;

/// The start of the name that a shovel chooses for its queue.
const PREFIX: &str = "shovel: ";

/// Without stored progress, a redefinition or a rollback would leave a durable queue bound.
const EXCLUSIVE: &str = "it misses the messages of the source exchange whenever it is disconnected \
    from that broker, because this broker is below feature level 2; raise the level, or bind a \
    durable queue and use src-queue instead";

/// A shovel's access to that queue.
pub(super) struct Tapping<'a> {
    pub(super) cx: &'a LinkContext,
    pub(super) definition: &'a Definition,
    pub(super) progress: &'a Progress,
    pub(super) connection: &'a mut Connection,
}

impl Tapping<'_> {
    /// Declares the queue, and binds it to `exchange`.
    pub(super) async fn open(&mut self, exchange: &str, key: &str) -> Result<Reply, LinkError> {
        let old = self.progress.record().tap;
        let is_safe = self.definition.ack_mode == AckMode::OnConfirm;
        if store_of(self.cx).is_some() && (is_safe || old.is_some()) {
            return self.open_durable(exchange, key, old).await;
        }
        let reply = self.connection.call(temporary_queue()).await?;
        self.connection.call(Request::BindQueue(binding(exchange, &reply.queue, key))).await?;
        if is_safe {
            log::warning(self.cx, EXCLUSIVE);
        }
        Ok(reply)
    }

    /// Gives up the durable queue, if there is one: unbinds it, and deletes it if it is empty.
    pub(super) async fn release(&mut self) -> Result<(), LinkError> {
        let Some(tap) = self.progress.record().tap else { return Ok(()) };
        // A shovel can be redefined to empty it.
        if self.definition.origin.queue() != Some(&*tap.queue) {
            self.unbind(&tap).await?;
            // A redefinition may have changed the arguments, so the queue's type is unknown.
            if let Some(queue) = self.connection.delete_unbound_queue(&tap.queue, false).await? {
                log::kept_queue(self.cx, &queue);
            }
        }
        self.progress.update(|record| record.tap = None);
        Ok(())
    }

    async fn open_durable(
        &mut self,
        exchange: &str,
        key: &str,
        old: Option<Tap>,
    ) -> Result<Reply, LinkError> {
        let reply = self.find_or_declare(old.as_ref()).await?;
        let queue = reply.queue.as_str().into();
        let tap = Tap { queue, exchange: exchange.into(), key: key.into() };
        let old = old.filter(|old| old.queue == tap.queue);
        if old.is_none() {
            // A queue that collects messages must be found again after a crash.
            self.progress.update(|record| record.tap = Some(tap.clone()));
            self.connection.during(self.progress.store(self.cx)).await??;
        }
        self.connection.call(Request::BindQueue(binding(exchange, &tap.queue, key))).await?;
        if let Some(old) = old.filter(|old| *old != tap) {
            self.unbind(&old).await?;
        }
        self.progress.update(|record| record.tap = Some(tap));
        Ok(reply)
    }

    async fn unbind(&mut self, tap: &Tap) -> Result<(), LinkError> {
        let unbind = Request::UnbindQueue(binding(&tap.exchange, &tap.queue, &tap.key));
        match self.connection.call(unbind).await {
            Err(error) if error.reply_code() != Some(NOT_FOUND) => Err(error),
            _ => Ok(()),
        }
    }

    async fn find_or_declare(&mut self, old: Option<&Tap>) -> Result<Reply, LinkError> {
        let mut name = self.name();
        if let Some(Tap { queue, .. }) = old {
            if let Some(reply) = self.connection.find_queue(queue).await? {
                return Ok(reply);
            }
            let text = format!(
                "its queue '{queue}' was missing at the source; if src-uri has changed, delete \
                 that queue at the old one"
            );
            log::warning(self.cx, &text);
            if queue.starts_with(PREFIX) {
                name = queue.to_string();
            }
        }
        match self.open_named(&name).await {
            Err(error) if error.reply_code() == Some(ACCESS_REFUSED) => {
                // The permissions for RabbitMQ's exclusive queue also cover this one.
                self.connection.call(Request::durable_queue("", &self.arguments("classic"))).await
            }
            opened => opened,
        }
    }

    async fn open_named(&mut self, name: &str) -> Result<Reply, LinkError> {
        if let Some(reply) = self.connection.find_queue(name).await? {
            return Ok(reply);
        }
        // Any other broker would count lost connections against a quorum queue's delivery limit.
        let kind = if self.connection.knows_links() { "quorum" } else { "classic" };
        self.connection.call(Request::durable_queue(name, &self.arguments(kind))).await
    }

    fn arguments(&self, default_type: &str) -> Table {
        let mut arguments = self.definition.source.queue_arguments.clone();
        match arguments.get("x-queue-type").map(|kind| kind.as_str() == Some("quorum")) {
            None => arguments.insert("x-queue-type", default_type),
            Some(true) if !self.connection.knows_links() => log::warning(self.cx, COUNTED),
            Some(_) => {}
        }
        arguments.insert("x-internal-purpose", "shovel");
        arguments
    }

    /// Returns a name that no other shovel uses at the source. That of a local source does not
    /// depend on the cluster, so that a shovel finds its queue in imported definitions.
    fn name(&self) -> String {
        let id = &self.cx.id;
        let host = &self.cx.host;
        let cluster = (!self.connection.endpoint().is_local()).then(|| host.cluster_id());
        let node = (id.kind == LinkKind::StaticShovel).then(|| host.node_name());
        let texts = [cluster.as_deref(), node.as_deref(), Some(&id.vhost), Some(&id.name)];
        let hash = fnv1a(texts.into_iter().flat_map(|it| it.unwrap_or("").bytes().chain([0xFF])));
        let name = &id.name[..id.name.floor_char_boundary(NAME_BYTES_MAX)];
        format!("{PREFIX}{} {hash:016x}", name.replace(char::is_control, " "))
    }
}

pub(super) fn temporary_queue() -> Request {
    Request::DeclareQueue {
        name: String::new(),
        durable: false,
        exclusive: true,
        auto_delete: false,
        arguments: Table::new(),
    }
}

pub(super) fn binding(exchange: &str, queue: &str, key: &str) -> Binding {
    Binding {
        source: exchange.into(),
        destination: queue.into(),
        routing_key: key.into(),
        arguments: Table::new(),
    }
}
