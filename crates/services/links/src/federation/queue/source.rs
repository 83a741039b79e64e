//! Declares the upstream queue of a federated queue, and finds out how it can lose messages.

use leveret_codec::{Table, Value};

use crate::LinkError;
use crate::amqp::{ACCESS_REFUSED, Connection, PRECONDITION_FAILED, Request, inequivalent_field};

const EXPIRES: &str = "x-expires";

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
#[derive(Clone, Copy)]
pub(super) struct Found {
    pub(super) lifetime: Lifetime,
    pub(super) may_be_quorum: bool,
    pub(super) expires_ms: Option<u64>,
    /// Whether the upstream accepts the declare of the federated queue.
    pub(super) is_equal: bool,
}

/// The result of redeclaring the upstream queue.
enum Comparison {
    Equal,
    /// The text of the refusal, which names the first field after `durable` that differs.
    Differs(String),
    /// Only `durable` differs, or the user may not redeclare the queue.
    Similar,
}

impl UpstreamQueue {
    /// Declares the queue if it is missing. An existing queue may differ in any way.
    pub(super) async fn prepare(&self, upstream: &mut Connection) -> Result<Found, LinkError> {
        let exists = upstream.find_queue(&self.name).await?.is_some();
        let described = if exists { upstream.description().expires_ms } else { None };
        let comparison = if exists {
            self.compare(upstream).await?
        } else {
            upstream.call(self.declare(self.durable)).await?;
            Comparison::Equal
        };
        let refusal = if let Comparison::Differs(text) = &comparison { text.as_str() } else { "" };
        let difference = inequivalent_field(refusal);
        let differs = difference == Some("auto_delete");
        let lifetime =
            if self.auto_delete == differs { Lifetime::Lasting } else { Lifetime::AutoDelete };
        let is_quorum =
            self.arguments.get("x-queue-type").and_then(Value::as_str) == Some("quorum");
        let declared = match difference {
            Some(EXPIRES) => current_number(refusal),
            _ => self.arguments.get(EXPIRES).and_then(|ms| u64::try_from(ms.as_i64()?).ok()),
        };
        Ok(Found {
            lifetime,
            may_be_quorum: is_quorum || difference.is_some(),
            expires_ms: described.or(declared),
            is_equal: matches!(comparison, Comparison::Equal),
        })
    }

    /// Returns the request that restarts the queue's expiry timer.
    // rabbitmq: a passive declare does not restart that of a quorum queue, and in 3.10 none does
    pub(super) fn renewal(&self, found: Found) -> Request {
        if found.is_equal && found.may_be_quorum {
            self.declare(self.durable)
        } else {
            Request::CheckQueue { name: self.name.clone() }
        }
    }

    /// AMQP reveals a difference only in the error of a redeclare, which needs the configure
    /// permission.
    // rabbitmq: a redeclare compares `durable`, then `auto_delete`, then the arguments
    async fn compare(&self, upstream: &mut Connection) -> Result<Comparison, LinkError> {
        for durable in [self.durable, !self.durable] {
            let error = match upstream.call(self.declare(durable)).await {
                Ok(_) if durable == self.durable => return Ok(Comparison::Equal),
                Ok(_) => break,
                Err(error) => error,
            };
            let text = error.to_string();
            match error.reply_code() {
                Some(PRECONDITION_FAILED) if inequivalent_field(&text) == Some("durable") => {}
                Some(PRECONDITION_FAILED) => return Ok(Comparison::Differs(text)),
                Some(ACCESS_REFUSED) => break,
                _ => return Err(error),
            }
        }
        Ok(Comparison::Similar)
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

/// Returns the existing queue's value in the refusal of a redeclare, if that is a number.
fn current_number(refusal: &str) -> Option<u64> {
    let (_, current) = refusal.rsplit_once("but current is ")?;
    current.split('\'').nth(1)?.parse().ok()
}
