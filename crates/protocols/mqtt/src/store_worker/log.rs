//! Replicates one store through its vhost's internal stream: appends the local writes, applies all
//! records, and compacts the stream.
//!
//! One batch is written at a time. It is complete when it is confirmed and its last record has been
//! read back, so it also brings the store up to date.
//!
//! A batch can reach the stream very late, when the deletions that beat it are forgotten. So they
//! are forgotten only before a [fence](LogRecord::Fence), which voids such a batch on every node.

use std::sync::Arc;

use bytes::Bytes;
use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};
use leveret_model::names::MQTT_STORE;
use leveret_model::record::sections::{Section, SectionKind, SectionsBuf};
use leveret_model::{
    BrokerError, ChannelKey, Confirm, ConfirmOutcome, ConsumerId, ConsumerSpec, Delivery,
    NewRecord, QueueDeclare, QueueId, SeqRange, Settle, Settlement, StreamOffset, StreamRead,
    Table, Timestamp, User,
};
use tracing::{error, warn};

use crate::hub::SharedStore;
use crate::limits::{COMPACTION_BYTES_MIN, POLL_MS, SWEEP_MS};
use crate::message::inbound::body_of;
use crate::store::entry::{Entry, LogRecord};
use crate::store::journal::Ticket;

/// The version of the section that marks a record as a [`LogRecord`]. Clients cannot set sections.
const SECTION_VERSION: u8 = 1;

const PREFETCH: u16 = 8192;

/// The bytes that a record counts besides its body.
const RECORD_OVERHEAD: u64 = 64;

/// The time after which a confirmed batch that was not read back is written again, in milliseconds.
/// A compaction by another node may have removed it.
const READ_BACK_MS: u64 = 5_000;

pub(super) struct Log {
    key: ChannelKey,
    vhost: Arc<str>,
    token: u64,
    store: SharedStore,
    stream: Option<QueueId>,
    reader: Reader,
    /// The offset of the next record to apply.
    offset: u64,
    /// The least base of an entry that counts.
    least_base: u64,
    /// The offset of the fence that was read since the last turn.
    new_fence: Option<u64>,
    /// When the next fence may be written.
    fence_at: Timestamp,
    /// The offset after records that were removed unread, until the rest has been read. No entry is
    /// written meanwhile.
    gap_end: Option<u64>,
    /// The time of the last turn.
    now: Timestamp,
    /// The deliveries that the stream's prefetch still counts.
    settles: Vec<Settle>,
    /// The bytes read since the last compaction, and those that it wrote.
    bytes: u64,
    batch: Option<Batch>,
    /// The number of records published, which is the confirm tag of the last one.
    n_published: u64,
    compaction: Compaction,
    /// Whether the store has every entry that was written before `offset`.
    is_complete: bool,
    /// Whether a record could not be decoded. No ticket is then done any more.
    is_unreadable: bool,
    sweep_at: Timestamp,
    /// The end of the pause after a failure.
    retry_at: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reader {
    Detached,
    Declaring,
    Subscribing(ConsumerId),
    Reading(ConsumerId),
}

struct Batch {
    entries: Vec<Entry>,
    ticket: Ticket,
    /// The tag of its first record, which also numbers the batch.
    first_tag: u64,
    n_unconfirmed: u64,
    is_refused: bool,
    is_read: bool,
    /// Whether a fence has voided it, or a compaction has removed unread records.
    is_overtaken: bool,
    started_at: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Compaction {
    Idle,
    /// The entries are being written again, which makes the records before `offset` obsolete.
    Rewriting {
        offset: u64,
        ticket: Ticket,
    },
}

impl Log {
    pub(super) fn new(key: ChannelKey, vhost: Arc<str>, token: u64, store: SharedStore) -> Self {
        Self {
            key,
            vhost,
            token,
            store,
            stream: None,
            reader: Reader::Detached,
            offset: 0,
            least_base: 0,
            new_fence: None,
            fence_at: Timestamp(0),
            gap_end: None,
            now: Timestamp(0),
            settles: Vec::new(),
            bytes: 0,
            batch: None,
            n_published: 0,
            compaction: Compaction::Idle,
            is_complete: false,
            is_unreadable: false,
            sweep_at: Timestamp(0),
            retry_at: Timestamp(0),
        }
    }

    pub(super) fn consumer(&self) -> Option<ConsumerId> {
        match self.reader {
            Reader::Subscribing(id) | Reader::Reading(id) => Some(id),
            Reader::Detached | Reader::Declaring => None,
        }
    }

    /// Does all work that is possible now.
    pub(super) fn advance(&mut self, now: Timestamp, broker: &mut impl Broker) {
        if self.is_unreadable {
            return;
        }
        (self.stream, self.now) = (self.store.lock().stream, now);
        if let Some(stream) = self.stream {
            self.settles.drain(..).for_each(|settle| broker.settle(stream, settle));
            self.finish_batch(now);
            self.compact(stream, now, broker);
        }
        while self.reader == Reader::Detached && now >= self.retry_at && self.attach(now, broker) {}
        if let (Reader::Reading(_), Some(stream), None) = (self.reader, self.stream, &self.batch)
            && now >= self.retry_at
        {
            self.start_batch(stream, now, broker);
        }
    }

    /// Reads the stream, or declares it if there is anything to write. Returns whether it called.
    fn attach(&mut self, now: Timestamp, broker: &mut impl Broker) -> bool {
        let user = User::operator().name;
        let mut arguments = Table::new();
        let call = match self.stream {
            None if self.store.lock().journal.is_idle() => return false,
            None => {
                self.reader = Reader::Declaring;
                arguments.insert("x-queue-type", "stream");
                arguments.insert("x-stream-max-segment-size-bytes", COMPACTION_BYTES_MIN as i64);
                Call::DeclareQueue(QueueDeclare {
                    vhost: Arc::clone(&self.vhost),
                    name: MQTT_STORE.into(),
                    server_named: true,
                    durable: true,
                    exclusive_owner: None,
                    auto_delete: false,
                    arguments,
                    user,
                    id: None,
                })
            }
            Some(queue) => {
                let id = broker.next_consumer_id();
                self.reader = Reader::Subscribing(id);
                arguments.insert("x-stream-offset", self.offset as i64);
                let spec = ConsumerSpec {
                    id,
                    channel: self.key,
                    tag: "mqtt-store".into(),
                    no_ack: false,
                    exclusive: false,
                    prefetch: PREFETCH,
                    priority: 0,
                    channel_credit: None,
                    read: StreamRead { from: StreamOffset::At(self.offset), filter: None },
                    arguments,
                    user,
                };
                Call::Consume { queue, spec }
            }
        };
        if let Some(answer) = broker.call(self.key, call) {
            self.on_answer(answer, now);
        }
        true
    }

    pub(super) fn on_answer(&mut self, answer: Answer, now: Timestamp) {
        let result = match (answer, self.reader) {
            (Answer::Declared(result), Reader::Declaring) => result.map(|declared| {
                self.stream.get_or_insert(declared.queue.id);
                Reader::Detached
            }),
            (Answer::Consuming(result), Reader::Subscribing(id)) => {
                result.map(|()| Reader::Reading(id))
            }
            // The consumer was cancelled before its answer.
            _ => return,
        };
        self.reader = result.unwrap_or_else(|error: BrokerError| {
            warn!(vhost = &*self.vhost, %error, "cannot open the MQTT store; retrying");
            self.retry_at = now.plus(POLL_MS);
            Reader::Detached
        });
    }

    pub(super) fn on_cancelled(&mut self, consumer: ConsumerId) {
        if self.consumer() == Some(consumer) {
            self.reader = Reader::Detached;
        }
    }

    pub(super) fn on_confirm(&mut self, confirm: &Confirm) {
        let Some(batch) = &mut self.batch else { return };
        let end = confirm.first_tag + u64::from(confirm.n);
        let n = end.saturating_sub(confirm.first_tag.max(batch.first_tag));
        batch.n_unconfirmed = batch.n_unconfirmed.saturating_sub(n);
        batch.is_refused |= n > 0 && confirm.outcome == ConfirmOutcome::Rejected;
    }

    /// Applies records of the stream.
    pub(super) fn apply(&mut self, delivery: &Delivery) {
        let Delivery { consumer, first, n, first_seq, .. } = *delivery;
        if first_seq.index() > self.offset {
            (self.is_complete, self.gap_end) = (false, Some(first_seq.index()));
            self.store.lock().has_gap = true;
            // The missing records may have had a fence.
            self.void_before(first_seq.index());
        }
        for (at, offset) in (first..first + n).zip(first_seq.index()..) {
            let record = delivery.block.record(at);
            self.offset = offset + 1;
            self.bytes += record.body_len() as u64 + RECORD_OVERHEAD;
            let Some(section) = record.sections().get(SectionKind::MQTT_STORE) else { continue };
            let decoded = match section.version {
                SECTION_VERSION => {
                    postcard::from_bytes(record.body().bytes()).map_err(|error| error.to_string())
                }
                other => Err(format!("version {other} of the format is not known")),
            };
            match decoded {
                Ok(LogRecord::Entry { base, .. }) if base < self.least_base => {}
                Ok(LogRecord::Entry { entry, .. }) => {
                    self.store.lock().apply(entry, offset, self.now)
                }
                Ok(LogRecord::Fence) => {
                    self.new_fence = Some(offset);
                    self.void_before(offset + 1);
                }
                Ok(LogRecord::BatchEnd { writer, number }) => {
                    if let Some(batch) = &mut self.batch {
                        batch.is_read |= (writer, number) == (self.token, batch.first_tag);
                    }
                }
                Ok(LogRecord::Compacted { offset }) => self.on_compacted(offset),
                Err(error) => {
                    let vhost = &*self.vhost;
                    error!(vhost, offset, %error, "cannot decode the MQTT store; it is unavailable");
                    self.is_unreadable = true;
                }
            }
        }
        let range = SeqRange { first: first_seq, n };
        let how = Settlement::Ack;
        self.settles.push(Settle { consumer: Some(consumer), range, how });
    }

    fn void_before(&mut self, base: u64) {
        self.least_base = base;
        if let Some(batch) = &mut self.batch {
            batch.is_overtaken = true;
        }
    }

    fn on_compacted(&mut self, offset: u64) {
        let mut store = self.store.lock();
        store.forget_before(offset);
        if self.gap_end.is_some_and(|end| end <= offset) {
            let n = store.discard_outdated(offset, self.now);
            if n > 0 {
                warn!(
                    vhost = &*self.vhost,
                    n, "this node was cut off; its outdated MQTT writes are refused"
                );
            }
        }
        self.bytes = store.live_bytes();
    }

    fn start_batch(&mut self, stream: QueueId, now: Timestamp, broker: &mut impl Broker) {
        let (entries, ticket) = if self.gap_end.is_some() {
            (Vec::new(), Ticket::default())
        } else {
            let mut store = self.store.lock();
            if store.journal.is_idle() {
                return;
            }
            store.take_batch()
        };
        let first_tag = self.n_published + 1;
        let end = LogRecord::BatchEnd { writer: self.token, number: first_tag };
        broker.set_sections(sections(&[]).view());
        let base = self.offset;
        let records = entries.iter().cloned().map(|entry| LogRecord::Entry { entry, base });
        for record in records.chain([end]) {
            self.n_published += 1;
            append(stream, &record, Some((self.key, self.n_published)), broker);
        }
        let n_unconfirmed = entries.len() as u64 + 1;
        let started_at = now;
        self.batch = Some(Batch {
            entries,
            ticket,
            first_tag,
            n_unconfirmed,
            is_refused: false,
            is_read: false,
            is_overtaken: false,
            started_at,
        });
    }

    fn finish_batch(&mut self, now: Timestamp) {
        let is_over = |it: &mut Batch| {
            it.n_unconfirmed == 0
                && (it.is_read
                    || it.is_overtaken
                    || it.is_refused
                    || now.since(it.started_at) > READ_BACK_MS)
        };
        let Some(batch) = self.batch.take_if(is_over) else { return };
        if batch.is_overtaken && !batch.is_refused {
            self.store.lock().return_batch(batch.entries);
        } else if batch.is_read && !batch.is_refused {
            let mut store = self.store.lock();
            store.has_gap = false;
            store.journal.complete(batch.ticket);
            (self.is_complete, self.gap_end) = (true, None);
        } else {
            self.store.lock().return_batch(batch.entries);
            self.retry_at = now.plus(POLL_MS / 2);
        }
    }

    fn compact(&mut self, stream: QueueId, now: Timestamp, broker: &mut impl Broker) {
        let fence = self.new_fence.take();
        if !self.is_complete {
            return;
        }
        if let Some(offset) = fence {
            self.store.lock().sweep(offset, now);
        }
        let is_due = self.compaction == Compaction::Idle && self.is_oversized();
        let wants_sweep = now >= self.sweep_at && self.store.lock().wants_sweep();
        if let Some(offset) = fence
            && is_due
        {
            let ticket = self.store.lock().rewrite_all(now);
            self.compaction = Compaction::Rewriting { offset, ticket };
        } else if (is_due || wants_sweep) && now >= self.fence_at {
            (self.fence_at, self.sweep_at) = (now.plus(POLL_MS), now.plus(SWEEP_MS));
            broker.set_sections(sections(&[]).view());
            append(stream, &LogRecord::Fence, None, broker);
        }
        if let Compaction::Rewriting { offset, ticket } = self.compaction
            && self.store.lock().journal.is_done(ticket)
        {
            // The stream's leader removes the records before the offset in the section.
            broker.set_sections(sections(&offset.to_le_bytes()).view());
            append(stream, &LogRecord::Compacted { offset }, None, broker);
            (self.compaction, self.fence_at) = (Compaction::Idle, now);
            self.bytes = self.store.lock().live_bytes();
        }
    }

    fn is_oversized(&self) -> bool {
        self.bytes > COMPACTION_BYTES_MIN && {
            // The nodes have different thresholds, so that usually only one of them compacts.
            let least = COMPACTION_BYTES_MIN + 2 * self.store.lock().live_bytes();
            self.bytes > least + least / 64 * (self.token % 32)
        }
    }
}

fn sections(content: &[u8]) -> SectionsBuf {
    let section = Section { kind: SectionKind::MQTT_STORE, version: SECTION_VERSION, content };
    SectionsBuf::new(&[section]).unwrap_or_else(|_| unreachable!("one short section is valid"))
}

fn append(
    stream: QueueId,
    record: &LogRecord,
    confirm: Option<(ChannelKey, u64)>,
    broker: &mut impl Broker,
) {
    let Ok(body) = postcard::to_vec(record).map(Bytes::from) else {
        unreachable!("every record can be encoded");
    };
    let address = &[0, 0];
    let properties = &[0, 0];
    let body = body_of(&body);
    let record =
        NewRecord { address, properties, persistent: true, priority: 0, expires_at: None, body };
    broker.publish(stream, &record, confirm);
}
