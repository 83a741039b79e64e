//! The queue that collects the messages of a shovel's source exchange.
//!
//! Where possible it is a quorum queue, which goes on collecting while the shovel is disconnected
//! and which the shovel deletes when it is removed. Otherwise it is exclusive, as in RabbitMQ.

use leveret_codec::Table;
use leveret_engine::link::Tap;
use leveret_engine::view::LinkKind;

use super::definition::Definition;
use crate::amqp::{ACCESS_REFUSED, Binding, Connection, NOT_FOUND, Reply, Request};
use crate::hash::fnv1a;
use crate::supervisor::log;
use crate::transfer::{AckMode, Progress, store_of};
use crate::{LinkContext, LinkError};

/// The most bytes of a shovel's name in that of its queue.
const NAME_BYTES_MAX: usize = 200;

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
        let obstacle = if !self.connection.knows_links() {
            "the source is not leveret 0.3 or later"
        } else if store_of(self.cx).is_none() {
            "this broker is below feature level 2"
        } else if !is_safe && old.is_none() {
            "of its ack mode"
        } else {
            let queue = old.as_ref().map_or_else(|| self.name().into(), |old| old.queue.clone());
            let tap = Tap { queue, exchange: exchange.into(), key: key.into() };
            match self.open_durable(tap, old.as_ref()).await {
                Err(error) if error.reply_code() == Some(ACCESS_REFUSED) && old.is_none() => {
                    self.delete().await?;
                    "its user lacks permissions for a queue whose name starts with 'shovel: '"
                }
                opened => return opened,
            }
        };
        let reply = self.connection.call(temporary_queue()).await?;
        self.connection.call(Request::BindQueue(binding(exchange, &reply.queue, key))).await?;
        if is_safe {
            let text = format!(
                "it loses the messages of the source exchange whenever it is disconnected from \
                 that broker, because {obstacle}; bind a durable queue and use src-queue instead"
            );
            log::warning(self.cx, &text);
        }
        Ok(reply)
    }

    /// Deletes the durable queue with its messages, if there is one.
    pub(super) async fn delete(&mut self) -> Result<(), LinkError> {
        let Some(tap) = self.progress.record().tap else { return Ok(()) };
        // A shovel can be redefined to empty it.
        if self.definition.origin.queue() != Some(&*tap.queue) {
            let delete = Request::DeleteQueue { name: tap.queue.to_string() };
            ignoring(&[ACCESS_REFUSED, NOT_FOUND], self.connection.call(delete).await)?;
        }
        self.progress.update(|record| record.tap = None);
        Ok(())
    }

    async fn open_durable(&mut self, tap: Tap, old: Option<&Tap>) -> Result<Reply, LinkError> {
        // From here on there may be a queue to delete.
        self.progress.update(|record| _ = record.tap.get_or_insert_with(|| tap.clone()));
        let reply = match self.connection.find_queue(&tap.queue).await? {
            Some(reply) => reply,
            None => self.declare(&tap.queue, old.is_some()).await?,
        };
        let of = |tap: &Tap| binding(&tap.exchange, &tap.queue, &tap.key);
        self.connection.call(Request::BindQueue(of(&tap))).await?;
        if let Some(old) = old.filter(|old| **old != tap) {
            let unbound = self.connection.call(Request::UnbindQueue(of(old))).await;
            ignoring(&[NOT_FOUND], unbound)?;
        }
        self.progress.update(|record| record.tap = Some(tap));
        Ok(reply)
    }

    async fn declare(&mut self, queue: &str, has_existed: bool) -> Result<Reply, LinkError> {
        let mut arguments = self.definition.source.queue_arguments.clone();
        if !arguments.contains_key("x-queue-type") {
            arguments.insert("x-queue-type", "quorum");
        }
        arguments.insert("x-internal-purpose", "shovel");
        let reply = self.connection.call(Request::durable_queue(queue, &arguments)).await?;
        if has_existed {
            let text = format!(
                "its queue '{queue}' was missing at the source; if src-uri has changed, delete \
                 that queue at the old one"
            );
            log::warning(self.cx, &text);
        }
        Ok(reply)
    }

    /// Returns a name that no other shovel uses at the source. That of a local source does not
    /// depend on the cluster, so that a shovel finds its queue in imported definitions.
    fn name(&self) -> String {
        let (id, host) = (&self.cx.id, &self.cx.host);
        let cluster = (!self.connection.endpoint().is_local()).then(|| host.cluster_id());
        let node = (id.kind == LinkKind::StaticShovel).then(|| host.node_name());
        let texts = [cluster.as_deref(), node.as_deref(), Some(&id.vhost), Some(&id.name)];
        let hash = fnv1a(texts.into_iter().flat_map(|it| it.unwrap_or("").bytes().chain([0xFF])));
        let name = &id.name[..id.name.floor_char_boundary(NAME_BYTES_MAX)];
        format!("shovel: {} {hash:016x}", name.replace(char::is_control, " "))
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

fn binding(exchange: &str, queue: &str, key: &str) -> Binding {
    let (source, destination, routing_key) = (exchange.into(), queue.into(), key.into());
    Binding { source, destination, routing_key, arguments: Table::new() }
}

fn ignoring(reply_codes: &[u16], result: Result<Reply, LinkError>) -> Result<(), LinkError> {
    match result {
        Err(error) if !error.reply_code().is_some_and(|it| reply_codes.contains(&it)) => Err(error),
        _ => Ok(()),
    }
}
