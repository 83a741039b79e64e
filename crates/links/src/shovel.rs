//! Shovels: links that consume from a queue or an exchange and publish to another.
// rabbitmq: shovel-dynamic, shovel-static

mod definition;
mod stamp;

use std::time::Duration;

use leveret_codec::Table;
use leveret_engine::Timestamp;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::view::BoxFuture;
use tokio::time::sleep;

use crate::amqp::{ACCESS_REFUSED, Binding, Connection, Reply, Request};
use crate::transfer::{Limit, Progress, Transfer};
use crate::{Ending, Link, LinkContext, LinkError};
use definition::{Definition, DeleteAfter, Origin, Target};
use stamp::Stamp;

/// The age up to which a definition cannot have run on another node or in an earlier process.
const NEW_FOR_MILLIS: u64 = 5_000;

/// The time that a source may take to drop a lost connection: three heartbeats of 10 s, and a
/// margin.
const LOST_CONSUMER_WAIT: Duration = Duration::from_secs(35);

/// The time between two checks for that consumer.
const LOST_CONSUMER_INTERVAL: Duration = Duration::from_millis(500);

/// A dynamic or static shovel.
#[derive(Debug)]
pub struct Shovel {
    definition: Definition,
    source_declarations: Vec<Request>,
    destination_declarations: Vec<Request>,
    defined_at: Option<Timestamp>,
    progress: Progress,
}

/// The connections of an attempt, once both sides are declared.
struct Ends {
    source: Connection,
    destination: Connection,
    queue: String,
}

impl Shovel {
    /// Creates a dynamic shovel from the value of its parameter. Unknown keys are ignored.
    ///
    /// # Errors
    /// Fails if the definition cannot run, such as one for AMQP 1.0 or with a malformed URI.
    pub fn new(value: &ParameterValue) -> Result<Self, LinkError> {
        let definition = Definition::parse(value)?;
        for (key, name) in [
            ("src-queue", definition.origin.queue()),
            ("dest-queue", definition.target.queue.as_deref()),
        ] {
            if name == Some("") {
                return Err(LinkError::new(format!("{key} is empty")));
            }
        }
        Ok(Self::of(definition, Vec::new(), Vec::new()))
    }

    /// Sets the time at which the parameter was stored.
    #[must_use]
    pub fn defined_at(self, defined_at: Option<Timestamp>) -> Self {
        Self { defined_at, ..self }
    }

    /// Creates a static shovel from a value with the keys of a dynamic one. It declares only the
    /// listed items, in order, each time that it connects. An empty queue name in a binding or in
    /// `src-queue` stands for the queue that was last declared on that side.
    ///
    /// # Errors
    /// As for [`Self::new`], and if a declaration cannot be encoded.
    pub fn with_declarations(
        value: &ParameterValue,
        source: Vec<Request>,
        destination: Vec<Request>,
    ) -> Result<Self, LinkError> {
        let mut definition = Definition::parse(value)?;
        for request in source.iter().chain(&destination) {
            request.to_method().map_err(|error| error.context("declarations"))?;
        }
        let declares_queue = source.iter().any(|it| matches!(it, Request::DeclareQueue { .. }));
        if definition.origin.queue() == Some("") && !declares_queue {
            return Err(LinkError::new("the source neither names nor declares a queue"));
        }
        (definition.source.is_predeclared, definition.destination.is_predeclared) = (true, true);
        Ok(Self::of(definition, source, destination))
    }

    fn of(definition: Definition, source: Vec<Request>, destination: Vec<Request>) -> Self {
        Self {
            definition,
            source_declarations: source,
            destination_declarations: destination,
            defined_at: None,
            progress: Progress::default(),
        }
    }

    async fn attempt(&self, cx: &LinkContext) -> Result<Ending, LinkError> {
        let definition = &self.definition;
        if let DeleteAfter::Count(n) = definition.delete_after {
            cx.status.count(|counts| counts.remaining = counts.remaining.or(Some(n)));
        }
        let Ends { source, destination, queue } = tokio::select! {
            biased;
            () = cx.stop.requested() => return Ok(Ending::Stopped),
            ends = Box::pin(self.connect(cx)) => ends?,
        };
        let limit = match (definition.delete_after, cx.status.counts().remaining) {
            (DeleteAfter::Never, _) | (_, None) => None,
            (_, Some(0)) => {
                tokio::join!(source.close(), destination.close());
                return Ok(Ending::Completed);
            }
            (DeleteAfter::Count(_), Some(n)) => Some(Limit::Exactly(n)),
            (DeleteAfter::QueueLength, Some(n)) => Some(Limit::AtMost(n)),
        };
        let transfer = Transfer {
            queue,
            consumer_tag: definition.consumer_name.clone(),
            consumer_arguments: definition.consumer_arguments.clone(),
            prefetch: definition.prefetch,
            ack_mode: definition.ack_mode,
            mandatory: definition.target.only_queue().is_some(),
            redeclare: self.redeclaration(),
            limit,
            duration: definition.duration,
            progress: self.progress.clone(),
            ..Transfer::default()
        };
        let mut stamp = Stamp::new(definition, cx, source.endpoint(), destination.endpoint());
        let ending = Box::pin(transfer.run(cx, source, destination, &mut stamp)).await?;
        if ending == Ending::Completed {
            // If the deletion fails, another attempt must not move messages that arrived later.
            cx.status.count(|counts| counts.remaining = counts.remaining.and(Some(0)));
        }
        Ok(ending)
    }

    async fn connect(&self, cx: &LinkContext) -> Result<Ends, LinkError> {
        let Definition { source: from, destination: to, .. } = &self.definition;
        let (host, name) = (&*cx.host, format!("Shovel {}", cx.id.name));
        let mut source = Connection::open(host, &from.endpoints, "source", &name).await?;
        cx.status.set_field("src_uri", source.endpoint().to_string().as_str().into());
        let opening = Connection::open(host, &to.endpoints, "destination", &name);
        let mut destination = match source.during(opening).await? {
            Ok(destination) => destination,
            Err(error) => {
                source.close().await;
                return Err(error);
            }
        };
        cx.status.set_field("dest_uri", destination.endpoint().to_string().as_str().into());
        let declaring = async {
            source.during(self.declare_destination(&mut destination)).await??;
            destination.during(self.declare_source(&mut source, cx)).await?
        };
        match declaring.await {
            Ok(queue) => Ok(Ends { source, destination, queue }),
            Err(error) => {
                tokio::join!(source.close(), destination.close());
                Err(error)
            }
        }
    }

    async fn declare_destination(&self, connection: &mut Connection) -> Result<(), LinkError> {
        let Definition { destination: side, target, .. } = &self.definition;
        declare_all(connection, &self.destination_declarations).await?;
        match target {
            Target { queue: Some(name), .. } if side.is_predeclared => {
                connection.call(Request::CheckQueue { name: name.clone() }).await.map(drop)
            }
            Target { queue: Some(name), .. } => {
                connection.ensure_queue(name, &side.queue_arguments).await.map(drop)
            }
            // Otherwise only a publish would find it missing, after messages have been consumed.
            Target { exchange: Some(name), .. } if !name.is_empty() => {
                match connection.call(Request::CheckExchange { name: name.clone() }).await {
                    Err(error) if error.reply_code() == Some(ACCESS_REFUSED) => Ok(()),
                    other => other.map(drop),
                }
            }
            _ => Ok(()),
        }
    }

    /// Returns the queue to consume from, and counts its messages for `queue-length`.
    async fn declare_source(
        &self,
        connection: &mut Connection,
        cx: &LinkContext,
    ) -> Result<String, LinkError> {
        let Definition { source: side, origin, delete_after, .. } = &self.definition;
        let last_declared = declare_all(connection, &self.source_declarations).await?;
        let mut reply = match origin {
            Origin::Queue(name) if side.is_predeclared => {
                let name = if name.is_empty() { last_declared } else { name.clone() };
                connection.call(Request::CheckQueue { name }).await?
            }
            Origin::Queue(name) => connection.ensure_queue(name, &side.queue_arguments).await?,
            Origin::Exchange { name, key } => {
                let reply = connection.call(temporary_queue()).await?;
                let binding = Binding {
                    source: name.clone(),
                    destination: reply.queue.clone(),
                    routing_key: key.clone(),
                    arguments: Table::new(),
                };
                connection.call(Request::BindQueue(binding)).await?;
                reply
            }
        };
        if *delete_after == DeleteAfter::QueueLength {
            if self.may_have_run_before(cx) {
                reply = outwait_lost_consumer(connection, reply).await?;
            }
            let length = Some(reply.n_messages.into());
            cx.status.count(|counts| counts.remaining = counts.remaining.or(length));
        }
        Ok(reply.queue)
    }

    fn may_have_run_before(&self, cx: &LinkContext) -> bool {
        let is_old = |at: Timestamp| cx.host.unix_millis().saturating_sub(at.0) > NEW_FOR_MILLIS;
        cx.status.counts().failures > 0 || self.defined_at.is_some_and(is_old)
    }

    /// Returns the request that restores a deleted destination queue, if the shovel declares it.
    fn redeclaration(&self) -> Option<Request> {
        let Definition { destination: side, target, .. } = &self.definition;
        if let (Some(name), false) = (&target.queue, side.is_predeclared) {
            return Some(Request::durable_queue(name, &side.queue_arguments));
        }
        let queue = target.only_queue()?;
        let declares =
            |it: &&Request| matches!(it, Request::DeclareQueue { name, .. } if name == queue);
        self.destination_declarations.iter().find(declares).cloned()
    }
}

impl Link for Shovel {
    fn run<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Ending, LinkError>> {
        Box::pin(self.attempt(cx))
    }

    fn reconnect_delay(&self) -> Option<Duration> {
        self.definition.reconnect_delay
    }

    fn fields(&self) -> Vec<(&'static str, ParameterValue)> {
        let Definition { source, destination, origin, target, .. } = &self.definition;
        let uris = [source, destination].map(|side| side.endpoints.first().to_string());
        let sides = [
            ("src_uri", &*uris[0]),
            ("src_protocol", source.protocol),
            ("dest_protocol", destination.protocol),
            ("dest_uri", &*uris[1]),
        ];
        let names = origin.names().into_iter().chain(target.names());
        let names = names.map(|name| (name.field, name.value));
        sides.into_iter().chain(names).map(|(field, value)| (field, value.into())).collect()
    }
}

/// Waits while a queue has a consumer that may be this shovel's own, on a lost connection. The
/// queue would seem empty although that consumer's messages are about to return.
async fn outwait_lost_consumer(
    connection: &mut Connection,
    mut queue: Reply,
) -> Result<Reply, LinkError> {
    for _ in 0..LOST_CONSUMER_WAIT.as_millis() / LOST_CONSUMER_INTERVAL.as_millis() {
        if queue.n_consumers == 0 {
            break;
        }
        connection.during(sleep(LOST_CONSUMER_INTERVAL)).await?;
        queue = connection.call(Request::CheckQueue { name: queue.queue }).await?;
    }
    Ok(queue)
}

/// Sends declarations in order, and returns the name of the last queue among them.
async fn declare_all(
    connection: &mut Connection,
    requests: &[Request],
) -> Result<String, LinkError> {
    let mut last_queue = String::new();
    for mut request in requests.iter().cloned() {
        if let Request::BindQueue(binding) = &mut request
            && binding.destination.is_empty()
        {
            binding.destination.clone_from(&last_queue);
        }
        let reply = connection.call(request).await?;
        if !reply.queue.is_empty() {
            last_queue = reply.queue;
        }
    }
    Ok(last_queue)
}

fn temporary_queue() -> Request {
    Request::DeclareQueue {
        name: String::new(),
        durable: false,
        exclusive: true,
        auto_delete: false,
        arguments: Table::new(),
    }
}

#[cfg(test)]
mod tests;
