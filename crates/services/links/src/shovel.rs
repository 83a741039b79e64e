//! Shovels: links that consume from a queue or an exchange and publish to another.
// rabbitmq: shovel-dynamic, shovel-static

mod definition;
mod level_rise;
mod stamp;
mod survey;
mod tap;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leveret_codec::Value;
use leveret_model::Timestamp;
use leveret_model::link::Countdown;
use leveret_model::parameter::ParameterValue;
use leveret_model::view::{BoxFuture, LinkKind};
use tokio::time::{sleep, timeout};

use crate::amqp::{ACCESS_REFUSED, Connection, Node, Publishing, Reply, Request, STREAM_OFFSET};
use crate::transfer::stream::Stream;
use crate::transfer::{
    self, AckMode, Caller, Extras, Limit, Progress, Redial, Transfer, Unroutable, store_of,
};
use crate::{Ending, Link, LinkContext, LinkError, StopSignal, log};
use definition::{Definition, DeleteAfter, Origin, Target};
use level_rise::{LevelRise, is_held};
use stamp::Stamp;
use survey::Survey;
use tap::Tapping;

/// The time that a shovel has to store its progress at the end of an attempt.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The age up to which a definition cannot have run on another node or in an earlier process.
const NEW_FOR_MILLIS: u64 = 5_000;

/// The time that a source may take to drop a lost connection: three heartbeats of 10 s, and a
/// margin.
const LOST_CONSUMER_WAIT: Duration = Duration::from_secs(35);

/// The time between two checks for that consumer.
const LOST_CONSUMER_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two repetitions of the binds. One that changes nothing costs no write.
const REBIND_INTERVAL: Duration = Duration::from_secs(10);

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
    feed: Feed,
}

/// The queue to consume from, and the binds that the shovel has made at its source.
#[derive(Default)]
struct Feed {
    queue: String,
    binds: Vec<Request>,
}

impl Shovel {
    /// Creates a dynamic shovel from the value of its parameter. Unknown keys are ignored.
    ///
    /// # Errors
    /// Fails if the definition cannot run, such as one with a malformed URI.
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
        for (side, requests) in
            [(&definition.source, &source), (&definition.destination, &destination)]
        {
            if side.is_amqp_1() && !requests.is_empty() {
                return Err(LinkError::new("an AMQP 1.0 end cannot have declarations"));
            }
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

    /// Makes an attempt, and another at once if the first has replaced its queue.
    async fn attempts(&self, cx: &LinkContext) -> Result<Ending, LinkError> {
        loop {
            let ending = self.attempt(cx).await?;
            if ending == Ending::Completed || cx.stop.is_requested() {
                return Ok(ending);
            }
        }
    }

    /// Makes an attempt between loading and storing the progress.
    async fn attempt(&self, cx: &LinkContext) -> Result<Ending, LinkError> {
        // A local queue would not keep the extension section of a message.
        let started_held = is_held(cx);
        if started_held
            && (self.definition.source.is_amqp_1() || self.definition.destination.is_amqp_1())
        {
            return Err(LinkError::new("AMQP 1.0 shovels need feature level 2"));
        }
        self.progress.load(cx, self.defined_at);
        self.resume_countdown(cx);
        let ending = tokio::select! {
            biased;
            ending = Box::pin(self.forward(cx, started_held)) => ending,
            never = self.progress.keep_stored(cx) => match never {},
        };
        if ending == Ok(Ending::Completed) {
            self.complete(cx).await;
        }
        if let Ok(Err(error)) = timeout(STORE_TIMEOUT, self.progress.store(cx)).await {
            log::warning(cx, &error.to_string());
        }
        // A shovel that is deleted and defined again at once seems redefined, so gets no cleanup.
        let is_deleted = store_of(cx).is_some_and(|store| store.load_progress().is_none());
        if ending == Ok(Ending::Stopped) && is_deleted && self.progress.has_been_stored() {
            self.release_tap(cx).await?;
        }
        ending
    }

    /// Takes the count from the progress if that has one, or else from the definition.
    fn resume_countdown(&self, cx: &LinkContext) {
        let digest = self.definition.countdown_digest();
        let stored = self.progress.record().countdown.filter(|it| Some(it.definition) == digest);
        self.progress.update(|record| record.countdown = stored);
        let defined = match self.definition.delete_after {
            DeleteAfter::Count(n) => Some(n),
            DeleteAfter::Never | DeleteAfter::QueueLength => None,
        };
        let stored = stored.map(|it| it.n_remaining);
        cx.status.count(|counts| counts.remaining = stored.or(counts.remaining).or(defined));
    }

    async fn complete(&self, cx: &LinkContext) {
        // If the deletion fails, another attempt must not move messages that arrived later.
        cx.status.count(|counts| counts.remaining = counts.remaining.and(Some(0)));
        self.progress.set_remaining(0);
        if cx.id.kind == LinkKind::StaticShovel {
            // It is not deleted, and runs again at the next start.
            self.progress.update(|record| record.countdown = None);
            if let Err(error) = self.release_tap(cx).await {
                log::warning(cx, &format!("cannot delete its queue at the source: {error}"));
            }
        }
    }

    /// `started_held` says whether the attempt began below feature level 2.
    async fn forward(&self, cx: &LinkContext, started_held: bool) -> Result<Ending, LinkError> {
        let definition = &self.definition;
        let Ends { source, destination, feed: Feed { queue, binds } } = tokio::select! {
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
        let (caller, calls) = transfer::calls();
        let rise = LevelRise { shovel: self, cx, source: caller.clone(), queue: queue.clone() };
        let transfer = Transfer {
            queue,
            consumer_tag: definition.consumer_name.clone(),
            consumer_arguments: definition.consumer_arguments.clone(),
            prefetch: definition.prefetch,
            ack_mode: definition.ack_mode,
            mandatory: self.is_mandatory(),
            redeclare: self.redeclaration(),
            calls: Some(calls),
            limit,
            duration: definition.duration,
            progress: self.progress.clone(),
            ..Transfer::default()
        };
        let mut stamp = Stamp::new(definition, cx, source.endpoint(), destination.endpoint());
        let unroutable = (definition.ack_mode == AckMode::OnConfirm).then_some(Unroutable::Shovel);
        let extras = Extras { redial: Some(self), unroutable };
        let (stop_transfer, stop) = StopSignal::channel();
        let host = Arc::clone(&cx.host);
        let status = Arc::clone(&cx.status);
        let transfer_cx = LinkContext { id: cx.id.clone(), host, status, stop };
        let ends = (source, destination);
        let transfer = Box::pin(transfer.run_with(&transfer_cx, ends, &mut stamp, extras));
        let keep_source = async {
            tokio::select! {
                () = rise.wait(), if started_held => {}
                never = keep_bound(cx, caller, &binds, definition.reconnect_delay) => {
                    match never {}
                }
            }
            Box::pin(rise.replace_queue()).await;
        };
        let supervise = async {
            tokio::select! {
                biased;
                () = cx.stop.requested() => {}
                () = keep_source => {}
            }
            stop_transfer.send_replace(true);
            pending().await
        };
        tokio::select! {
            biased;
            ended = supervise => ended,
            ended = transfer => ended,
        }
    }

    /// Returns whether a message that reaches no queue is retried.
    fn is_mandatory(&self) -> bool {
        let Definition { source, target, is_mandatory, .. } = &self.definition;
        // Not every AMQP 1.0 source tells the exchange that a message would keep.
        let may_lack_route = source.is_amqp_1() && target.exchange.is_none();
        *is_mandatory || target.only_queue().is_some() || target.node.is_some() || may_lack_route
    }

    fn publishing(&self) -> Publishing {
        let Definition { target, overrides, ack_mode, .. } = &self.definition;
        Publishing {
            // A `CC` header in the definition is meant to be routed.
            ignores_cc: target.only_queue().is_some() && !overrides.replaces_headers(),
            retries: ack_mode.retries_nacks(self.is_mandatory()),
        }
    }

    async fn connect(&self, cx: &LinkContext) -> Result<Ends, LinkError> {
        let mut source = self.open_source(cx).await?;
        match self.declare_ends(cx, &mut source).await {
            Ok((feed, destination)) => Ok(Ends { source, destination, feed }),
            Err(error) => {
                source.close().await;
                Err(error)
            }
        }
    }

    /// Declares both sides, and returns the queue to consume from and the destination.
    async fn declare_ends(
        &self,
        cx: &LinkContext,
        source: &mut Connection,
    ) -> Result<(Feed, Connection), LinkError> {
        // Messages then collect while the destination is down. Listed declarations may depend on
        // those of the other side.
        let is_safe = source.knows_links() || self.definition.origin.queue().is_none();
        if is_safe && self.destination_declarations.is_empty() {
            let feed = self.declare_source(source, cx).await?;
            return Ok((feed, source.during(self.dial(cx)).await??));
        }
        let mut destination = source.during(self.dial(cx)).await??;
        match destination.during(self.declare_source(source, cx)).await.flatten() {
            Ok(feed) => Ok((feed, destination)),
            Err(error) => {
                destination.close().await;
                Err(error)
            }
        }
    }

    async fn open_source(&self, cx: &LinkContext) -> Result<Connection, LinkError> {
        let endpoints = &self.definition.source.endpoints;
        let name = connection_name(cx);
        let node = match &self.definition.origin {
            Origin::Node(address) => Some(Node { address: address.clone(), ..Node::default() }),
            Origin::Queue(_) | Origin::Exchange { .. } => None,
        };
        let names = ("source", &*name);
        let publishing = Publishing::default();
        let source =
            Connection::open_to(&*cx.host, endpoints, names, publishing, node.as_ref()).await?;
        cx.status.set_field("src_uri", source.endpoint().to_string().as_str().into());
        Ok(source)
    }

    async fn open_destination(&self, cx: &LinkContext) -> Result<Connection, LinkError> {
        let endpoints = &self.definition.destination.endpoints;
        let name = connection_name(cx);
        let node = self.definition.target.node.clone().map(|address| Node {
            address,
            edits: self.definition.edits.clone(),
            forwarder: Some(stamp::forwarder(&self.definition, cx)),
        });
        let names = ("destination", &*name);
        let publishing = self.publishing();
        let mut destination =
            Connection::open_to(&*cx.host, endpoints, names, publishing, node.as_ref()).await?;
        cx.status.set_field("dest_uri", destination.endpoint().to_string().as_str().into());
        match self.declare_destination(&mut destination).await {
            Ok(()) => Ok(destination),
            Err(error) => {
                destination.close().await;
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

    /// Returns the queue to consume from, once the shovel's starting point in it is stored.
    async fn declare_source(
        &self,
        connection: &mut Connection,
        cx: &LinkContext,
    ) -> Result<Feed, LinkError> {
        let definition = &self.definition;
        let progress = &self.progress;
        let Feed { queue: last_declared, mut binds } =
            declare_all(connection, &self.source_declarations).await?;
        let mut tapping = Tapping { cx, definition, progress, connection };
        let mut reply = match &definition.origin {
            Origin::Queue(name) => {
                tapping.release().await?;
                let name = if name.is_empty() { last_declared } else { name.clone() };
                let queue = self.find_source_queue(connection, name).await?;
                Box::pin(Survey { cx, definition, progress, connection, queue: &queue }.run())
                    .await?;
                queue
            }
            Origin::Exchange { name, key } => {
                progress.rule_out_stream();
                let queue = tapping.open(name, key).await?;
                binds.push(Request::BindQueue(tap::binding(name, &queue.queue, key)));
                queue
            }
            Origin::Node(_) => {
                connection.during(Box::pin(self.locate_in_node(cx))).await??;
                Reply::default()
            }
        };
        if definition.delete_after == DeleteAfter::QueueLength {
            if self.may_have_run_before(cx) {
                reply = outwait_lost_consumer(connection, reply).await?;
            }
            let length = Some(reply.n_messages.into());
            cx.status.count(|counts| counts.remaining = counts.remaining.or(length));
        }
        let count = definition.countdown_digest().zip(cx.status.counts().remaining);
        let countdown =
            count.map(|(definition, n_remaining)| Countdown { definition, n_remaining });
        progress.update(|record| record.countdown = countdown);
        connection.during(progress.store(cx)).await??;
        Ok(Feed { queue: reply.queue, binds })
    }

    /// Checks the stored position in an AMQP 1.0 source, or resolves a start such as `next`. Each
    /// reader needs a link, and so a connection, of its own.
    ///
    /// A source without `x-stream-offset` is not read ahead, which would redeliver the messages of
    /// a queue. Its first message shows whether it is a stream.
    async fn locate_in_node(&self, cx: &LinkContext) -> Result<(), LinkError> {
        let may_be_stream = self.progress.may_be_stream();
        if may_be_stream {
            self.progress.expect_stream(self.definition.selection_digest(), None);
        }
        let start = self.definition.consumer_arguments.get(STREAM_OFFSET);
        let is_relative = start.and_then(Value::as_str).is_some_and(|it| it != "first");
        let has_position = self.progress.record().stream.is_some();
        let needs_reader = has_position || may_be_stream && is_relative;
        if !needs_reader {
            return Ok(());
        }
        let mut reader = self.open_source(cx).await?;
        let mut second = if has_position { None } else { Some(self.open_source(cx).await?) };
        let queue = &Reply::default();
        let stream =
            Stream { cx, connection: &mut reader, second: second.as_mut(), queue, id: None };
        let located = stream.locate(start, &self.progress).await;
        reader.close().await;
        if let Some(second) = second {
            second.close().await;
        }
        located.map(drop)
    }

    async fn find_source_queue(
        &self,
        connection: &mut Connection,
        name: String,
    ) -> Result<Reply, LinkError> {
        let side = &self.definition.source;
        let selection = self.definition.selection_digest();
        // A queue of another type would keep the stream's owner from declaring it again.
        let awaits_stream =
            self.progress.record().stream.is_some_and(|it| it.selection == selection)
                && !side.queue_arguments.contains_key("x-queue-type");
        if side.is_predeclared || awaits_stream {
            connection.call(Request::CheckQueue { name }).await
        } else {
            connection.ensure_queue(&name, &side.queue_arguments).await
        }
    }

    /// Gives up the durable queue of a source exchange, if there is one.
    async fn release_tap(&self, cx: &LinkContext) -> Result<(), LinkError> {
        let definition = &self.definition;
        let progress = &self.progress;
        if progress.record().tap.is_none() {
            return Ok(());
        }
        let mut source = self.open_source(cx).await?;
        let released =
            Tapping { cx, definition, progress, connection: &mut source }.release().await;
        source.close().await;
        released
    }

    async fn remove(&self, cx: &LinkContext) -> Result<(), LinkError> {
        // The progress of a dynamic shovel is deleted with its parameter.
        if cx.id.kind == LinkKind::StaticShovel
            && let Some(store) = store_of(cx)
            && store.load_progress().is_some()
        {
            store.store_progress(None).await?;
        }
        self.release_tap(cx).await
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

impl Redial for Shovel {
    fn delay(&self) -> Option<Duration> {
        self.definition.reconnect_delay
    }

    fn dial<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Connection, LinkError>> {
        Box::pin(self.open_destination(cx))
    }
}

impl Link for Shovel {
    fn run<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Ending, LinkError>> {
        Box::pin(self.attempts(cx))
    }

    fn clean_up<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<(), LinkError>> {
        Box::pin(self.remove(cx))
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

fn connection_name(cx: &LinkContext) -> String {
    format!("Shovel {}", cx.id.name)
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

/// Sends declarations in order, and returns the last queue and the binds among them.
async fn declare_all(connection: &mut Connection, requests: &[Request]) -> Result<Feed, LinkError> {
    let mut feed = Feed::default();
    for mut request in requests.iter().cloned() {
        if let Request::BindQueue(binding) = &mut request
            && binding.destination.is_empty()
        {
            binding.destination.clone_from(&feed.queue);
        }
        // Such a broker keeps an auto-delete queue, and no later connection would know this name.
        if let Request::DeclareQueue { name, exclusive, auto_delete: true, .. } = &mut request {
            *exclusive |= name.is_empty() && connection.knows_links();
        }
        if matches!(request, Request::BindQueue(_) | Request::BindExchange(_)) {
            feed.binds.push(request.clone());
        }
        let reply = connection.call(request).await?;
        if !reply.queue.is_empty() {
            feed.queue = reply.queue;
        }
    }
    Ok(feed)
}

/// Restores a shovel's bindings at its source. An exchange that is deleted takes them along, and
/// AMQP does not tell a consumer.
///
/// Repeats `binds` until it is dropped, and sooner after a failure if `retry_delay` is shorter. The
/// transfer continues meanwhile, because the queue may still have messages, and may be exclusive.
async fn keep_bound(
    cx: &LinkContext,
    source: Caller,
    binds: &[Request],
    retry_delay: Option<Duration>,
) -> Infallible {
    if binds.is_empty() {
        pending::<()>().await;
    }
    let mut delay = REBIND_INTERVAL;
    loop {
        sleep(delay).await;
        let mut failure = None;
        // One call each, so that a missing exchange does not keep the others from being bound.
        for bind in binds {
            if let Err(error) = source.call(bind.clone()).await {
                failure.get_or_insert(error);
            }
        }
        delay = REBIND_INTERVAL;
        if let Some(error) = failure {
            log::warning(
                cx,
                &format!("it misses an exchange's messages while it cannot bind to it: {error}"),
            );
            delay = retry_delay.map_or(delay, |it| it.min(delay));
        }
    }
}

#[cfg(test)]
mod tests;
