//! Declares the upstream queue of a federated queue, and finds out whether it is auto-delete.

use leveret_codec::Table;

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

impl UpstreamQueue {
    /// Declares the queue if it is missing. An existing queue may differ in any way.
    pub(super) async fn prepare(&self, upstream: &mut Connection) -> Result<Lifetime, LinkError> {
        let differs = if upstream.find_queue(&self.name).await?.is_some() {
            self.auto_delete_differs(upstream).await?
        } else {
            upstream.call(self.declare(self.durable)).await?;
            false
        };
        Ok(if self.auto_delete == differs { Lifetime::Lasting } else { Lifetime::AutoDelete })
    }

    /// Compares the flag of the existing queue with that of the federated queue. AMQP reveals it
    /// only in the error of a redeclare, which needs the configure permission; without it, the
    /// flags are taken to be equal.
    // rabbitmq: a redeclare compares `durable`, then `auto_delete`, then the arguments
    async fn auto_delete_differs(&self, upstream: &mut Connection) -> Result<bool, LinkError> {
        for durable in [self.durable, !self.durable] {
            let Err(error) = upstream.call(self.declare(durable)).await else { break };
            match error.reply_code() {
                Some(PRECONDITION_FAILED) => match inequivalent_field(&error.to_string()) {
                    Some("durable") => {}
                    field => return Ok(field == Some("auto_delete")),
                },
                Some(ACCESS_REFUSED) => break,
                _ => return Err(error),
            }
        }
        Ok(false)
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
