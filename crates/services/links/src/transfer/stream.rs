//! Finds a shovel's position in a stream, before it consumes.
//!
//! A start such as `next` means another offset at each subscription, so it is resolved once. An
//! offset means another message once the stream has been deleted and declared again, so it is
//! checked each time. AMQP can tell neither, except by reading the stream.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use leveret_codec::amqp::AMQPClass;
use leveret_codec::amqp::basic::{self, AMQPMethod};
use leveret_codec::{Properties, Table, Value};
use leveret_model::link::{Landmark, StreamPosition};
use tokio::time::timeout;

use super::Progress;
use crate::amqp::{Connection, Event, PRECONDITION_FAILED, Reading, Reply, STREAM_OFFSET, short};
use crate::hash::fnv1a;
use crate::{LinkContext, LinkError, log};

/// The number of leading body bytes in a digest. Digests are stored, so it must not change.
pub(super) const DIGEST_BYTES: usize = 128;

/// The silence after which a stream that has messages has none at the requested offset.
const PATIENCE: Duration = Duration::from_secs(10);

/// The same for a stream that reports no messages. RabbitMQ's count can be seconds old.
const PATIENCE_IF_EMPTY: Duration = Duration::from_secs(2);

/// The silence after which a reader has reached the end of a stream.
const END_SILENCE: Duration = Duration::from_millis(200);

/// The readers of a [`Probe`], by their consumer tags.
const AT_START: &str = "start";
const AT_END: &str = "end";

/// Returns the digest of a body, of which `start` has at least the first [`DIGEST_BYTES`].
pub(super) fn digest(body_bytes: u64, start: &[u8]) -> u64 {
    fnv1a(body_bytes.to_le_bytes().into_iter().chain(start.iter().copied().take(DIGEST_BYTES)))
}

/// A queue that may be a stream, at a broker that refuses an offset for any other queue.
pub(crate) struct Stream<'a> {
    pub(crate) cx: &'a LinkContext,
    pub(crate) connection: &'a mut Connection,
    /// The connection of the second reader, if each can have only one, as with AMQP 1.0.
    pub(crate) second: Option<&'a mut Connection>,
    pub(crate) queue: &'a Reply,
    /// The id, if the broker has told it.
    pub(crate) id: Option<u64>,
}

impl Stream<'_> {
    /// Brings the position in `progress` up to date. `start` is the configured offset. Returns
    /// false if the queue is no stream.
    pub(crate) async fn locate(
        mut self,
        start: Option<&Value>,
        progress: &Progress,
    ) -> Result<bool, LinkError> {
        let located = match progress.record().stream {
            Some(position) => self.check(position).await.map(Some),
            None => self.resolve(start).await,
        };
        match located {
            Ok(Some((next, landmark))) => progress.set_stream_offset(next, landmark),
            Ok(None) => {}
            Err(error) if self.id.is_none() && error.reply_code() == Some(PRECONDITION_FAILED) => {
                self.close_readers().await?;
                progress.rule_out_stream();
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        self.close_readers().await?;
        Ok(true)
    }

    async fn close_readers(&mut self) -> Result<(), LinkError> {
        if let Some(second) = &mut self.second {
            second.close_data_channel().await?;
        }
        self.connection.close_data_channel().await
    }

    /// Returns the position, or the first offset if the stream is another one.
    async fn check(&mut self, old: StreamPosition) -> Result<(i64, Option<Landmark>), LinkError> {
        let has_other_id = old.stream_id.zip(self.id).is_some_and(|(old, new)| old != new);
        if has_other_id || self.is_empty() {
            return Ok((0, None));
        }
        let Some(landmark) = old.landmark else { return Ok((0, None)) };
        let probe = self.probe(&[(AT_START, Value::Long(landmark.offset), 1)], PATIENCE).await?;
        match probe.first {
            Some(found) if found == landmark => Ok((old.next, Some(found))),
            Some(found) if found.offset > landmark.offset => {
                if found.offset > old.next {
                    let text = "the stream's retention has removed messages before they were moved";
                    log::warning(self.cx, text);
                }
                Ok((old.next, Some(found)))
            }
            None if i64::from(self.queue.n_messages) > landmark.offset => {
                Err(self.connection.describe(LinkError::new("the stream delivers no messages")))
            }
            _ => Ok((0, None)),
        }
    }

    /// Returns the offset that a start means now, unless it always means the same one.
    async fn resolve(
        &mut self,
        start: Option<&Value>,
    ) -> Result<Option<(i64, Option<Landmark>)>, LinkError> {
        let start = start.map_or(Some("next"), Value::as_str);
        let Some(start) = start.filter(|start| *start != "first") else { return Ok(None) };
        if self.is_empty() {
            return Ok(Some((0, None)));
        }
        // Any other start may have to be read from the disk.
        let silence = if start == "next" { END_SILENCE } else { PATIENCE_IF_EMPTY };
        let readers = [(AT_START, start.into(), 1), (AT_END, "last".into(), u16::MAX)];
        Ok(match self.probe(&readers, silence).await? {
            Probe { first: Some(first), .. } => Some((first.offset, Some(first))),
            Probe { last: Some(last), .. } => Some((last.offset.saturating_add(1), Some(last))),
            _ => (self.queue.n_messages == 0).then_some((0, None)),
        })
    }

    fn is_empty(&self) -> bool {
        self.id.is_some() && self.queue.n_messages == 0
    }

    /// Subscribes readers, each with its tag, offset and prefetch count. Reads until [`AT_START`]
    /// has a message, or until the `silence` after a message of [`AT_END`].
    async fn probe(
        &mut self,
        readers: &[(&str, Value, u16)],
        silence: Duration,
    ) -> Result<Probe, LinkError> {
        self.connection.open_for_consuming().await?;
        if let Some(second) = &mut self.second {
            second.open_for_consuming().await?;
        }
        for (tag, offset, prefetch_count) in readers.iter().cloned() {
            let arguments = Table(vec![(STREAM_OFFSET.to_owned(), offset)]);
            let consume = basic::Consume {
                queue: short(&self.queue.queue)?,
                consumer_tag: tag.into(),
                arguments: (&arguments).into(),
                ..Default::default()
            };
            let qos = basic::Qos { prefetch_count, global: false };
            let connection = match self.second.as_deref_mut() {
                Some(second) if tag == AT_END => second,
                _ => &mut *self.connection,
            };
            connection.send(&AMQPClass::Basic(AMQPMethod::Qos(qos)));
            connection.send(&AMQPClass::Basic(AMQPMethod::Consume(consume)));
        }
        let patience = if self.queue.n_messages == 0 { PATIENCE_IF_EMPTY } else { PATIENCE };
        let mut probe = Probe::default();
        while probe.first.is_none() {
            let limit = match probe.last {
                // The connection has its own limits for replies and for a broker that is silent.
                _ if probe.n_subscribed < readers.len() || probe.arriving.is_some() => {
                    Duration::MAX
                }
                Some(_) => silence,
                None => patience,
            };
            match timeout(limit, probe.read(self.connection, self.second.as_deref_mut())).await {
                Ok(read) => read?,
                Err(_) => break,
            }
        }
        Ok(probe)
    }
}

/// The messages that the readers of a stream have received.
#[derive(Default)]
struct Probe {
    /// The first message of [`AT_START`].
    first: Option<Landmark>,
    /// The last message of [`AT_END`].
    last: Option<Landmark>,
    n_subscribed: usize,
    arriving: Option<Arriving>,
}

#[derive(Default)]
struct Arriving {
    is_at_start: bool,
    offset: i64,
    body_bytes: u64,
    n_bytes_read: u64,
    body_start: Vec<u8>,
}

impl Probe {
    /// Waits for events of the readers, and handles them. The messages of two connections do not
    /// interleave, because AMQP 1.0 hands over each one whole.
    async fn read(
        &mut self,
        first: &mut Connection,
        mut second: Option<&mut Connection>,
    ) -> Result<(), LinkError> {
        poll_fn(|cx| {
            let mut has_read = false;
            let mut has_progressed = false;
            for connection in std::iter::once(&mut *first).chain(second.as_deref_mut()) {
                has_progressed |= connection.poll_step(cx, Reading::On, |event| {
                    has_read = true;
                    self.accept(event)
                })?;
            }
            if has_read {
                return Poll::Ready(Ok(()));
            }
            if has_progressed {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    fn accept(&mut self, event: Event<'_>) -> Result<(), LinkError> {
        let message = match (event, &mut self.arriving) {
            (Event::Deliver(envelope), _) => {
                let is_at_start = envelope.consumer_tag == AT_START.as_bytes();
                self.arriving = Some(Arriving { is_at_start, ..Arriving::default() });
                return Ok(());
            }
            (Event::Subscribed(_), _) => {
                self.n_subscribed += 1;
                return Ok(());
            }
            (Event::Cancelled, _) => {
                return Err(LinkError::new("the stream is deleted or unavailable"));
            }
            (Event::Header { body_bytes, properties }, Some(message)) => {
                let headers = Properties::new(properties).headers().unwrap_or_default();
                let offset = headers.get(STREAM_OFFSET).and_then(|offset| offset.as_i64());
                // An AMQP 1.0 broker may ignore the offset for a queue that is no stream.
                let no_stream =
                    || LinkError::closed(PRECONDITION_FAILED, "a message has no offset");
                message.offset = offset.ok_or_else(no_stream)?;
                message.body_bytes = body_bytes;
                message
            }
            (Event::Body(piece), Some(message)) => {
                let n_wanted = DIGEST_BYTES - message.body_start.len();
                message.body_start.extend(piece.iter().take(n_wanted));
                message.n_bytes_read += piece.len() as u64;
                message
            }
            _ => return Ok(()),
        };
        if message.n_bytes_read >= message.body_bytes {
            let digest = digest(message.body_bytes, &message.body_start);
            let landmark = Some(Landmark { offset: message.offset, digest });
            if message.is_at_start {
                self.first = self.first.or(landmark);
            } else {
                self.last = landmark;
            }
            self.arriving = None;
        }
        Ok(())
    }
}
