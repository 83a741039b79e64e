//! Declares the upstream queue of a federated queue, and finds out how it can lose messages.

use leveret_codec::{Table, Value};

use crate::LinkError;
use crate::amqp::{ACCESS_REFUSED, Connection, PRECONDITION_FAILED, Request, inequivalent_field};

/// The upstream queue. The flags and arguments are those of the federated queue.
#[derive(Debug)]
pub(super) struct UpstreamQueue {
    pub(super) name: String,
    pub(super) durable: bool,
    pub(super) auto_delete: bool,
    pub(super) arguments: Table,
}

/// The effect of cancelling a queue's last consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// The queue stays.
    Lasting,
    /// The queue is deleted with its messages.
    AutoDelete,
}

/// The properties of the upstream queue, as far as AMQP reveals them.
pub(super) struct Found {
    pub(super) lifetime: Lifetime,
    pub(super) may_be_quorum: bool,
}

impl UpstreamQueue {
    /// Declares the queue if it is missing. An existing queue may differ in any way.
    pub(super) async fn prepare(&self, upstream: &mut Connection) -> Result<Found, LinkError> {
        let difference = if upstream.find_queue(&self.name).await?.is_some() {
            self.first_difference(upstream).await?
        } else {
            upstream.call(self.declare(self.durable)).await?;
            None
        };
        let differs = difference.as_deref() == Some("auto_delete");
        let lifetime =
            if self.auto_delete == differs { Lifetime::Lasting } else { Lifetime::AutoDelete };
        let is_quorum =
            self.arguments.get("x-queue-type").and_then(Value::as_str) == Some("quorum");
        Ok(Found { lifetime, may_be_quorum: is_quorum || difference.is_some() })
    }

    /// Returns the first field after `durable` in which the existing queue differs from the
    /// federated one. AMQP reveals it only in the error of a redeclare, which needs the configure
    /// permission; without it, the queues are taken to be equal.
    // rabbitmq: a redeclare compares `durable`, then `auto_delete`, then the arguments
    async fn first_difference(
        &self,
        upstream: &mut Connection,
    ) -> Result<Option<String>, LinkError> {
        for durable in [self.durable, !self.durable] {
            let Err(error) = upstream.call(self.declare(durable)).await else { break };
            match error.reply_code() {
                Some(PRECONDITION_FAILED) => match inequivalent_field(&error.to_string()) {
                    Some("durable") => {}
                    field => return Ok(field.map(str::to_owned)),
                },
                Some(ACCESS_REFUSED) => break,
                _ => return Err(error),
            }
        }
        Ok(None)
    }

    fn declare(&self, durable: bool) -> Request {
        Request::DeclareQueue {
            name: self.name.clone(),
            durable,
            exclusive: false,
            auto_delete: self.auto_delete,
            arguments: self.arguments.clone(),
        }
    }
}
