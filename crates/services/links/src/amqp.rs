//! An asynchronous AMQP 0-9-1 client connection.
//!
//! A connection has no task: it reads, writes and sends heartbeats while one of its futures is
//! polled. It uses one channel for messages, and one for requests so that a refused request does
//! not interrupt the messages. Its end is a stream of frames, the local broker itself, or an AMQP
//! 1.0 link that stands in for the channel of the messages.

mod amqp10;
mod cc;
mod control;
mod end;
mod event;
mod handshake;
mod local;
mod request;
mod wire;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use leveret_client::handshake::Agreed;
use leveret_codec::amqp::{AMQPClass, channel, confirm, connection, queue};
use leveret_codec::{FRAME_OVERHEAD, Table, Value, put_body, put_content_header, put_publish};
use leveret_model::Settlement;
use leveret_model::link::Description;
use tokio::time::{Sleep, sleep, timeout};

use amqp10::Amqp10;
pub(crate) use amqp10::{Edits, Forwarder, Node};
pub(crate) use cc::copy_unrouted;
use control::{Control, Outlet as _};
use end::End;
pub(crate) use event::{Envelope, Event};
use local::Local;
pub(crate) use request::short;
pub use request::{Binding, Reply, Request, table_of};
use wire::{FRAME_BYTES_MAX, Wire};

use crate::endpoint::{Endpoint, Endpoints};
use crate::message::Message;
use crate::{Host, LinkError};

/// The time for which a broker may leave a request unanswered. The connection then fails.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit of an orderly close. The stream is then dropped.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The time in which a message that was routed just before an unbind reaches its queue.
const ROUTING_PAUSE: Duration = Duration::from_millis(250);

/// The maximum number of endpoints whose failures an error lists.
const FAILURES_SHOWN_MAX: usize = 4;

/// The reply code for a missing permission.
pub const ACCESS_REFUSED: u16 = 403;

/// The reply code for a missing queue or exchange.
pub const NOT_FOUND: u16 = 404;

/// The reply code for a queue that is exclusive.
pub(crate) const RESOURCE_LOCKED: u16 = 405;

/// The reply code for a request that conflicts with a resource or a limit.
pub const PRECONDITION_FAILED: u16 = 406;

/// The channel that carries messages.
pub(crate) const DATA_CHANNEL: u16 = 1;

/// The header and the consumer argument that hold a position in a stream.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";

/// Whether a connection reads its stream. Time limits run only while it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    On,
    Suspended,
}

/// The way in which a link publishes, which it announces to its destination.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Publishing {
    /// Whether the messages are for one queue, whatever their `CC` and `BCC` headers say.
    pub(crate) ignores_cc: bool,
    /// Whether a nacked message is published again.
    pub(crate) retries: bool,
}

/// An open connection. Its errors name the link's side and the URI.
pub struct Connection {
    end: End,
    control: Control,
    reply_timer: Option<Pin<Box<Sleep>>>,
    endpoint: Endpoint,
    role: &'static str,
    server_properties: Table,
    frame_max: u32,
    is_broken: bool,
    knows_links: bool,
    publishing: Publishing,
    /// The socket's place in the descriptor budget.
    _reservation: Option<Box<dyn Send + Sync>>,
}

impl Connection {
    /// Connects to the first endpoint that accepts the login, trying each once. `role` is the
    /// link's side, for errors, and `name` the connection name that the broker shows.
    ///
    /// # Errors
    /// Fails with the reasons of all endpoints.
    pub async fn open(
        host: &dyn Host,
        endpoints: &Endpoints,
        role: &'static str,
        name: &str,
    ) -> Result<Self, LinkError> {
        Self::open_for(host, endpoints, role, name, Publishing::default()).await
    }

    /// Like [`Self::open`], for a destination.
    pub(crate) async fn open_for(
        host: &dyn Host,
        endpoints: &Endpoints,
        role: &'static str,
        name: &str,
        publishing: Publishing,
    ) -> Result<Self, LinkError> {
        Self::open_to(host, endpoints, (role, name), publishing, None).await
    }

    /// Like [`Self::open_for`], and over AMQP 1.0 if there is a `node`.
    pub(crate) async fn open_to(
        host: &dyn Host,
        endpoints: &Endpoints,
        (role, name): (&'static str, &str),
        publishing: Publishing,
        node: Option<&Node>,
    ) -> Result<Self, LinkError> {
        let mut failures = Vec::new();
        for endpoint in endpoints.rotation() {
            match Box::pin(Self::open_one(host, endpoint, (role, name), publishing, node)).await {
                Ok(connection) => return Ok(connection),
                Err(error) => failures.push(describe(error, role, endpoint)),
            }
        }
        if let [only] = &failures[..] {
            return Err(only.clone());
        }
        let mut texts: Vec<_> = failures.iter().map(ToString::to_string).collect();
        // The text stays the same from one attempt to the next.
        texts.sort();
        if texts.len() > FAILURES_SHOWN_MAX {
            texts.truncate(FAILURES_SHOWN_MAX);
            texts.push(format!("and {} more", failures.len() - FAILURES_SHOWN_MAX));
        }
        Err(LinkError::new(texts.join("; ")))
    }

    async fn open_one(
        host: &dyn Host,
        endpoint: &Endpoint,
        (role, name): (&'static str, &str),
        publishing: Publishing,
        node: Option<&Node>,
    ) -> Result<Self, LinkError> {
        let limit = endpoint.options().connect_timeout;
        let late = |step| LinkError::new(format!("{step} timed out after {limit:?}"));
        let reservation = match host.services() {
            Some(services) if !endpoint.is_local() => Some(services.reserve_socket()?),
            _ => None,
        };
        let (end, agreed) = if let Some((services, identity)) =
            host.services().zip(endpoint.local_identity())
        {
            let properties = handshake::client_properties(name, publishing);
            let opened =
                Local::open(services.open_session(identity)?, (endpoint, identity), properties);
            let (local, agreed) = timeout(limit, opened).await.map_err(|_| late("the login"))??;
            (End::Local(local), agreed)
        } else if let Some(node) = node {
            let stream =
                timeout(limit, endpoint.dial(host)).await.map_err(|_| late("connecting"))??;
            let opened = Amqp10::open(Wire::new(stream), (host, endpoint), (role, name), node);
            let peer = timeout(limit, opened).await.map_err(|_| late("the AMQP handshake"))??;
            let agreed = Agreed {
                server_properties: Table::new(),
                channel_max: 1,
                frame_max: FRAME_BYTES_MAX,
                heartbeat_seconds: 0,
                knows_links: false,
            };
            (End::Amqp10(Box::new(peer)), agreed)
        } else {
            let stream =
                timeout(limit, endpoint.dial(host)).await.map_err(|_| late("connecting"))??;
            let mut wire = Wire::new(stream);
            let agreed =
                timeout(limit, handshake::run(&mut wire, endpoint, name, publishing)).await;
            let agreed = agreed.map_err(|_| late("the AMQP handshake"))??;
            wire.start_heartbeats(agreed.heartbeat_seconds);
            (End::Remote(wire), agreed)
        };
        Ok(Self {
            end,
            control: Control::new(agreed.channel_max),
            reply_timer: None,
            endpoint: endpoint.clone(),
            role,
            server_properties: agreed.server_properties,
            frame_max: agreed.frame_max,
            is_broken: false,
            knows_links: agreed.knows_links,
            publishing,
            _reservation: reservation,
        })
    }

    /// Returns the endpoint that accepted the connection.
    #[must_use]
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the properties that the broker sent in `connection.start`.
    #[must_use]
    pub fn server_properties(&self) -> &Table {
        &self.server_properties
    }

    /// Returns whether the broker has recognised the link. It then counts nothing against the
    /// messages that the link holds, keeps auto-delete queues, and sends descriptions.
    pub(crate) fn knows_links(&self) -> bool {
        self.knows_links
    }

    /// Returns whether the broker would route by the `CC` headers that the link wants ignored.
    pub(crate) fn needs_cc_hidden(&self) -> bool {
        self.publishing.ignores_cc && !self.knows_links
    }

    /// Returns the bytes in memory of an incomplete message whose size is not announced.
    pub(crate) fn partial_bytes(&self) -> Option<usize> {
        let End::Amqp10(peer) = &self.end else { return None };
        peer.partial_bytes()
    }

    /// Moves those bytes to a file. After an error they are still in memory.
    pub(crate) fn store_partial_message(&mut self, host: &dyn Host) -> io::Result<()> {
        let End::Amqp10(peer) = &mut self.end else { unreachable!("other ends announce sizes") };
        peer.store_partial_message(host)
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self.end, End::Local(_))
    }

    /// Stops or resumes the deliveries of the local broker, which has no socket to fill.
    pub(crate) fn pause_deliveries(&mut self, is_paused: bool) {
        if let End::Local(local) = &mut self.end {
            local.session.pause_deliveries(is_paused);
        }
    }

    /// See [`crate::LocalSession::deliver_for_disk`].
    pub(crate) fn deliver_for_disk(&mut self) -> bool {
        let End::Local(local) = &mut self.end else { return false };
        local.session.deliver_for_disk()
    }

    /// Returns whether a message needs no [`Self::poll_memory`] before it is published.
    #[inline]
    pub(crate) fn has_memory_for(&self, message: &Message) -> bool {
        if let End::Local(local) = &self.end { local.has_memory_for(message) } else { true }
    }

    /// Reserves the local broker's memory until the next call. Returns whether it has.
    pub(crate) fn poll_memory(&mut self, bytes: Option<usize>, cx: &Context<'_>) -> bool {
        let End::Local(local) = &mut self.end else { return false };
        local.poll_memory(bytes, cx)
    }

    /// Returns the description of the subject of the last call, if that was a passive declare.
    pub(crate) fn description(&self) -> Description {
        self.control.description()
    }

    /// Returns whether the broker claims to be a RabbitMQ of at least this version.
    pub(crate) fn is_rabbitmq_from(&self, least: [u32; 2]) -> bool {
        let text = |key| self.server_properties.get(key).and_then(Value::as_str).unwrap_or("");
        let version = text("version").split('.').map_while(|part| part.parse::<u32>().ok());
        text("product") == "RabbitMQ" && version.ge(least)
    }

    /// Deletes a queue. Fails with 406 if it has a consumer or a message.
    pub(crate) async fn delete_idle_queue(&mut self, name: &str) -> Result<(), LinkError> {
        let delete =
            queue::Delete { queue: short(name)?, if_unused: true, if_empty: true, nowait: false };
        let methods = vec![AMQPClass::Queue(queue::AMQPMethod::Delete(delete))];
        self.control.start(self.control.request_channel(), methods, &mut self.end);
        self.finish_call().await.map(drop)
    }

    /// Deletes a queue that has just been unbound, unless it has messages or a consumer. Returns
    /// the counts of a queue that stays. Only a classic queue accepts a conditional delete.
    pub(crate) async fn delete_unbound_queue(
        &mut self,
        name: &str,
        is_classic: bool,
    ) -> Result<Option<Reply>, LinkError> {
        self.during(sleep(ROUTING_PAUSE)).await?;
        match self.find_queue(name).await? {
            Some(Reply { n_messages: 0, n_consumers: 0, .. }) => {}
            found => return Ok(found),
        }
        if !is_classic {
            return self.call(Request::DeleteQueue { name: name.to_owned() }).await.map(|_| None);
        }
        match self.delete_idle_queue(name).await {
            Err(error) if error.reply_code() == Some(PRECONDITION_FAILED) => {
                self.find_queue(name).await
            }
            deleted => deleted.map(|()| None),
        }
    }

    /// Sends a request and returns the reply.
    ///
    /// # Errors
    /// Fails if the broker refuses the request. The connection survives a channel error.
    pub async fn call(&mut self, request: Request) -> Result<Reply, LinkError> {
        self.start_call(&[request]);
        self.finish_call().await
    }

    /// Sends requests in order, without waiting for each reply.
    ///
    /// # Errors
    /// As for [`Self::call`]. The requests after a refused one have no effect.
    pub async fn call_all(&mut self, requests: Vec<Request>) -> Result<(), LinkError> {
        self.start_call(&requests);
        self.finish_call().await.map(drop)
    }

    /// Returns a queue's counts, or `None` if it does not exist.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn find_queue(&mut self, name: &str) -> Result<Option<Reply>, LinkError> {
        match self.call(Request::CheckQueue { name: name.to_owned() }).await {
            Err(error) if error.reply_code() == Some(NOT_FOUND) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Declares a durable queue, unless a queue of that name exists.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn ensure_queue(
        &mut self,
        name: &str,
        arguments: &Table,
    ) -> Result<Reply, LinkError> {
        match self.find_queue(name).await? {
            Some(reply) => Ok(reply),
            None => self.call(Request::durable_queue(name, arguments)).await,
        }
    }

    /// Runs `work` and keeps the connection alive meanwhile.
    ///
    /// # Errors
    /// Fails, and drops `work`, if the connection fails first.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, LinkError> {
        let mut work = pin!(work);
        poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Ready(value) => Poll::Ready(Ok(value)),
            Poll::Pending => {
                if self.poll_idle(cx)? {
                    cx.waker().wake_by_ref();
                }
                Poll::Pending
            }
        })
        .await
    }

    /// Closes the connection, and waits up to [`CLOSE_TIMEOUT`] until the broker has processed all
    /// frames. Dropping a socket with unread input could discard the last acks.
    pub async fn close(mut self) {
        // A blocked connection is not read, so it would never be answered.
        if !self.is_broken && self.control.blocked_reason().is_none() {
            let _ = timeout(CLOSE_TIMEOUT, self.say_goodbye()).await;
        }
    }

    async fn say_goodbye(&mut self) -> Result<(), LinkError> {
        self.close_data_channel().await?;
        let close = connection::Close { reply_code: 200, ..Default::default() };
        let close = AMQPClass::Connection(connection::AMQPMethod::Close(close));
        self.end.send(0, &close);
        self.wait(|control| control.is_closed().then_some(())).await?;
        self.end.shut_down().await;
        Ok(())
    }

    /// Opens [`DATA_CHANNEL`] for consuming. From then on, its closure fails the connection.
    pub(crate) async fn open_for_consuming(&mut self) -> Result<(), LinkError> {
        self.open_data_channel(Vec::new()).await
    }

    /// Opens [`DATA_CHANNEL`] in confirm mode. From then on, its closure fails the connection.
    pub(crate) async fn open_for_publishing(&mut self) -> Result<(), LinkError> {
        let select = confirm::AMQPMethod::Select(confirm::Select { nowait: false });
        self.open_data_channel(vec![AMQPClass::Confirm(select)]).await
    }

    /// Closes [`DATA_CHANNEL`] if it is open, and discards its remaining deliveries.
    pub(crate) async fn close_data_channel(&mut self) -> Result<(), LinkError> {
        self.control.abandon_data_channel();
        if self.control.is_open(DATA_CHANNEL) {
            let close = channel::Close { reply_code: 200, ..Default::default() };
            self.send(&AMQPClass::Channel(channel::AMQPMethod::Close(close)));
            self.wait(|control| (!control.is_open(DATA_CHANNEL)).then_some(())).await?;
        }
        Ok(())
    }

    async fn open_data_channel(&mut self, setup: Vec<AMQPClass>) -> Result<(), LinkError> {
        self.control.start(DATA_CHANNEL, setup, &mut self.end);
        self.finish_call().await?;
        self.control.protect_data_channel();
        Ok(())
    }

    /// Starts a call, whose result [`Self::take_reply`] returns.
    pub(crate) fn start_call(&mut self, requests: &[Request]) {
        match requests.iter().map(Request::to_method).collect() {
            Ok(methods) => {
                self.control.start(self.control.request_channel(), methods, &mut self.end);
            }
            Err(error) => self.control.reject(error),
        }
    }

    pub(crate) fn take_reply(&mut self) -> Option<Result<Reply, LinkError>> {
        Some(self.control.take_result()?.map_err(|error| self.describe(error)))
    }

    async fn finish_call(&mut self) -> Result<Reply, LinkError> {
        self.wait(Control::take_result).await?.map_err(|error| self.describe(error))
    }

    async fn wait<T>(
        &mut self,
        mut check: impl FnMut(&mut Control) -> Option<T>,
    ) -> Result<T, LinkError> {
        poll_fn(|cx| {
            let has_progressed = self.poll_idle(cx)?;
            if let Some(value) = check(&mut self.control) {
                return Poll::Ready(Ok(value));
            }
            if has_progressed {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Result<bool, LinkError> {
        self.poll_step(cx, Reading::On, |_| Ok(()))
    }

    /// Reads and writes once, and passes the events of the data channel to `handle`.
    /// Returns whether anything happened. If not, the task is woken when it can.
    pub(crate) fn poll_step(
        &mut self,
        cx: &mut Context<'_>,
        reading: Reading,
        handle: impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<bool, LinkError> {
        self.try_step(cx, reading, handle).map_err(|error| {
            self.is_broken |= self.control.is_closed();
            self.end.try_flush(cx);
            self.describe(error)
        })
    }

    fn try_step(
        &mut self,
        cx: &mut Context<'_>,
        reading: Reading,
        handle: impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<bool, LinkError> {
        if self.is_broken || self.control.is_closed() {
            return Err(LinkError::new("the connection is closed"));
        }
        let Self { end, control, is_broken, .. } = self;
        let has_progressed = end.poll_io(cx, reading).inspect_err(|_| *is_broken = true)?;
        let is_answering = reading == Reading::On && end.read(control, is_broken, handle)?;
        // A reply may be queued behind deliveries, and a blocked connection is not read.
        let is_due = self.control.awaits_reply() && self.control.blocked_reason().is_none();
        if is_answering || !is_due || reading == Reading::Suspended {
            self.reply_timer = None;
        } else {
            let timer = self.reply_timer.get_or_insert_with(|| Box::pin(sleep(REPLY_TIMEOUT)));
            if timer.as_mut().poll(cx).is_ready() {
                self.is_broken = true;
                return Err(LinkError::new(format!("no reply to a request in {REPLY_TIMEOUT:?}")));
            }
        }
        Ok(has_progressed || is_answering)
    }

    /// Buffers a method for [`DATA_CHANNEL`].
    pub(crate) fn send(&mut self, method: &AMQPClass) {
        self.control.note_sent(method);
        self.end.send(DATA_CHANNEL, method);
    }

    /// Buffers the ack of a delivery, or with `is_multiple` of all up to it.
    pub(crate) fn ack(&mut self, tag: u64, is_multiple: bool) {
        self.end.settle(tag, is_multiple, Settlement::Ack);
    }

    /// Like [`Self::ack`], for a requeue. With `is_multiple`, tag 0 covers all deliveries.
    pub(crate) fn requeue(&mut self, tag: u64, is_multiple: bool) {
        self.end.settle(tag, is_multiple, Settlement::Requeue);
    }

    /// Returns whether [`Self::publish`] may be called. Only AMQP 1.0 has credit.
    #[inline]
    pub(crate) fn has_credit(&self) -> bool {
        if let End::Amqp10(peer) = &self.end { peer.has_credit() } else { true }
    }

    /// Buffers a message, or one more frame of it if `body_offset` bytes of its body are buffered
    /// already. Returns the next offset, unless the message is complete.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        message: &Message,
        is_mandatory: bool,
        body_offset: Option<usize>,
    ) -> Result<Option<usize>, LinkError> {
        let hides_cc = self.needs_cc_hidden();
        let out = match &mut self.end {
            End::Remote(wire) => &mut wire.output,
            End::Local(local) => {
                local.publish(message.load()?, is_mandatory);
                return Ok(None);
            }
            // That end keeps the offset itself.
            End::Amqp10(peer) => return Ok((!peer.publish(message)?).then_some(0)),
        };
        let body_bytes = message.body_bytes();
        if body_offset.is_none() {
            let head = &message.packed;
            let hidden = if hides_cc { cc::hide(head.properties()) } else { None };
            let properties = hidden.as_deref().unwrap_or_else(|| head.properties());
            put_publish(out, DATA_CHANNEL, head.address(), is_mandatory);
            put_content_header(out, DATA_CHANNEL, body_bytes as u64, properties);
        }
        let start = body_offset.unwrap_or(0);
        let end = body_bytes.min(start + self.frame_max as usize - FRAME_OVERHEAD);
        message
            .with_body(start..end, |piece| put_body(out, DATA_CHANNEL, self.frame_max, piece))?;
        Ok((end < body_bytes).then_some(end))
    }

    /// Returns the size of all that is buffered.
    #[inline]
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.end.unsent_bytes()
    }

    /// Returns whether the stream or the local broker has accepted all that was buffered.
    pub(crate) fn is_flushed(&self) -> bool {
        self.end.is_flushed()
    }

    /// Frees the unused parts of a stream's buffers.
    pub(crate) fn shrink_buffers(&mut self) {
        if let Some(wire) = self.end.wire() {
            wire.shrink_buffers();
        }
    }

    /// Returns whether frames can still be sent on [`DATA_CHANNEL`].
    pub(crate) fn is_usable(&self) -> bool {
        !self.is_broken && self.control.is_open(DATA_CHANNEL)
    }

    pub(crate) fn frame_max(&self) -> u32 {
        self.frame_max
    }

    /// Returns the broker's reason, while it accepts no messages.
    pub(crate) fn blocked_reason(&self) -> Option<&str> {
        self.control.blocked_reason()
    }

    pub(crate) fn describe(&self, error: LinkError) -> LinkError {
        describe(error, self.role, &self.endpoint)
    }
}

/// Names the side in an error, and removes the URI's user name, which brokers quote in refusals.
fn describe(error: LinkError, role: &str, endpoint: &Endpoint) -> LinkError {
    let text = error.to_string().replace(&format!("user '{}'", endpoint.login().0), "the user");
    let error = match error.reply_code() {
        Some(code) => LinkError::closed(code, text),
        None => LinkError::new(text),
    };
    error.context(format_args!("{role} {endpoint}"))
}

/// Returns the name of the flag or argument that a refused redeclare complains about.
pub(crate) fn inequivalent_field(error: &str) -> Option<&str> {
    let (_, rest) = error.split_once("inequivalent arg '")?;
    Some(rest.split_once('\'')?.0)
}

/// Returns the error for input that breaks the protocol.
pub(crate) fn violation(reason: impl std::fmt::Display) -> LinkError {
    LinkError::new(format!("AMQP 0-9-1 protocol violation: {reason}"))
}

#[cfg(test)]
mod tests;
