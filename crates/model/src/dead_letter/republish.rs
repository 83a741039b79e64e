//! Builds the republished form of a dead letter: new address, properties with `x-death`, same body.

use super::forward::FORWARD_COUNT;
use super::hops::{read_hops, stored_hops};
use super::{DeadLetter, DeathReason};
use crate::block::Block;
use crate::death::{X_DEATH, tables, text};
use crate::format::QueueFormat;
use crate::record::hops::Hops;
use crate::record::{NewRecord, Record};
use crate::time::Timestamp;
use leveret_codec::{
    ArrayView, ArrayWriter, Change, Field, Properties, PropertyChanges, TableView, TableWriter,
    ValueView, rewrite,
};
use smallvec::SmallVec;
use std::sync::Arc;

/// The headers with the exchange, queue and reason of the first and of the last death.
const FIRST: [&str; 3] = ["x-first-death-exchange", "x-first-death-queue", "x-first-death-reason"];
const LAST: [&str; 3] = ["x-last-death-exchange", "x-last-death-queue", "x-last-death-reason"];

/// The room for the headers that a first death adds, in bytes.
const DEATH_BYTES: usize = 512;

/// A dead letter that is ready to route. It is not mandatory and needs no permission check.
#[derive(Debug)]
pub struct Republished<'a> {
    record: Record<'a>,
    exchange: Arc<str>,
    /// The dead-letter routing key, if it replaces the original one.
    routing_key: Option<Arc<str>>,
    address: Vec<u8>,
    properties: Vec<u8>,
    redelivered: bool,
    failures: u16,
    /// The queues that would close a cycle.
    died_in: SmallVec<[&'a [u8]; 4]>,
    hops: Hops,
}

impl DeadLetter {
    /// Returns the messages to publish, in order.
    pub fn republish(&self, now: Timestamp) -> impl Iterator<Item = Republished<'_>> {
        self.republish_in(QueueFormat::V4, now)
    }

    /// Like [`Self::republish`], for a broker that may write only this format.
    #[doc(hidden)]
    pub fn republish_in(
        &self,
        format: QueueFormat,
        now: Timestamp,
    ) -> impl Iterator<Item = Republished<'_>> {
        (self.first..self.first + self.n).map(move |at| self.republish_one(at, format, now))
    }

    fn republish_one(&self, at: u32, format: QueueFormat, now: Timestamp) -> Republished<'_> {
        let record = self.block.record(at);
        let headers = Properties::new(record.properties()).headers().unwrap_or_default();
        let x_death = match headers.get(X_DEATH) {
            Some(ValueView::Array(array)) => array,
            _ => ArrayView::default(),
        };
        let before = read_hops(&record, format);
        let died_in = self.automatic_deaths(x_death, before);
        let hops = Hops {
            n_deaths: u16::try_from(died_in.len()).unwrap_or(u16::MAX),
            n_forwards: if self.has_reached_consumer() { 0 } else { before.n_forwards },
        };
        Republished {
            record,
            exchange: self.target.exchange.clone(),
            routing_key: self.target.routing_key.clone(),
            address: self.address(&record),
            properties: self.properties(&record, headers, x_death, now),
            redelivered: self.failures > 0 || record.failed_before(),
            failures: record.failures().saturating_add(self.failures),
            died_in,
            hops: stored_hops(hops, format),
        }
    }

    /// Returns the queues of the deaths since the last publish or rejection, in the order of the
    /// new `x-death`.
    fn automatic_deaths<'a>(
        &'a self,
        x_death: ArrayView<'a>,
        before: Hops,
    ) -> SmallVec<[&'a [u8]; 4]> {
        if self.reason == DeathReason::Rejected {
            return SmallVec::new();
        }
        let earlier = tables(x_death).take(before.n_deaths.into());
        let others = earlier.filter(|death| !self.is_same_death(*death));
        let queues = others.map(|death| text(death, "queue").unwrap_or_default());
        std::iter::once(self.queue.as_bytes()).chain(queues).collect()
    }

    /// Builds the new address. Hidden keys are kept only if the routing key is.
    fn address(&self, record: &Record<'_>) -> Vec<u8> {
        let mut address = Vec::with_capacity(record.whole_address().len() + 16);
        put_short(&mut address, self.target.exchange.as_bytes());
        match &self.target.routing_key {
            Some(key) => put_short(&mut address, key.as_bytes()),
            None => {
                put_short(&mut address, record.routing_key());
                record.hidden_keys().for_each(|key| put_short(&mut address, key));
            }
        }
        address
    }

    /// Returns the new properties.
    ///
    /// The properties record this death and omit `expiration`, so that the message does not expire
    /// again in its target. An `x-death` without `x-first-death-queue` was written by a client; in
    /// that case only `x-death` is updated.
    // rabbitmq: dead lettering
    fn properties(
        &self,
        record: &Record<'_>,
        headers: TableView<'_>,
        x_death: ArrayView<'_>,
        now: Timestamp,
    ) -> Vec<u8> {
        let mut table = Vec::with_capacity(headers.as_bytes().len() + DEATH_BYTES);
        let mut writer = TableWriter::new(&mut table);
        for field in headers.fields().map_while(Result::ok).filter(|field| !is_death(field)) {
            if field.key != FORWARD_COUNT || !self.has_reached_consumer() {
                writer.copy(&field);
            }
        }
        writer.array(X_DEATH, |array| self.write_deaths(array, x_death, record, now));
        let died_before = tables(x_death).next().is_some();
        if !died_before || text(headers, "x-first-death-queue").is_some() {
            self.write_first(&mut writer, headers, died_before, record);
            write_facts(&mut writer, LAST, self.facts(record));
        }
        let changes = PropertyChanges {
            headers: Change::Set(&table),
            expiration: Change::Remove,
            ..PropertyChanges::default()
        };
        let mut after = Vec::with_capacity(record.properties().len() + table.len() + 4);
        if rewrite(record.properties(), &changes, &mut after).is_err() {
            // Unreachable in practice: the properties were validated on publish.
            after = record.properties().to_vec();
        }
        after
    }

    /// Whether a consumer has caused the death, so that the count of forwards starts again.
    fn has_reached_consumer(&self) -> bool {
        matches!(self.reason, DeathReason::Rejected | DeathReason::DeliveryLimit)
    }

    /// Returns the exchange, queue and reason of this death.
    fn facts<'r>(&'r self, record: &Record<'r>) -> [&'r [u8]; 3] {
        [record.exchange(), self.queue.as_bytes(), self.reason.as_str().as_bytes()]
    }

    fn is_same_death(&self, death: TableView<'_>) -> bool {
        text(death, "queue") == Some(self.queue.as_bytes())
            && text(death, "reason") == Some(self.reason.as_str().as_bytes())
    }

    /// Writes `x-death` with this death first, as a new entry or with its count incremented. The
    /// other entries follow unchanged, even if a client wrote them: clients that republish a
    /// message with its headers rely on the count continuing.
    fn write_deaths(
        &self,
        array: &mut ArrayWriter<'_>,
        x_death: ArrayView<'_>,
        record: &Record<'_>,
        now: Timestamp,
    ) {
        match tables(x_death).find(|death| self.is_same_death(*death)) {
            Some(death) => array.table(|table| increment_count(table, death)),
            None => array.table(|table| self.write_death(table, record, now)),
        }
        for death in tables(x_death).filter(|death| !self.is_same_death(*death)) {
            array.value(ValueView::Table(death));
        }
    }

    fn write_death(&self, table: &mut TableWriter<'_>, record: &Record<'_>, now: Timestamp) {
        let properties = Properties::new(record.properties());
        if let Some(expiration) = properties.expiration() {
            table.string("original-expiration", expiration);
        }
        let [exchange, queue, reason] = self.facts(record);
        table.long("count", 1);
        table.string("reason", reason);
        table.string("queue", queue);
        table.value("time", ValueView::Timestamp(now.seconds()));
        table.string("exchange", exchange);
        table.array("routing-keys", |array| {
            array.string(record.routing_key());
            record.cc_keys().for_each(|key| array.string(key));
        });
    }

    /// Writes the `x-first-death-*` headers, keeping those of an earlier death.
    fn write_first(
        &self,
        writer: &mut TableWriter<'_>,
        headers: TableView<'_>,
        died_before: bool,
        record: &Record<'_>,
    ) {
        let first = match FIRST.map(|key| text(headers, key)) {
            [Some(exchange), Some(queue), Some(reason)] if died_before => [exchange, queue, reason],
            _ => self.facts(record),
        };
        write_facts(writer, FIRST, first);
    }
}

impl Republished<'_> {
    /// Returns the dead-letter exchange, which may not exist.
    #[must_use]
    pub fn exchange(&self) -> &str {
        &self.exchange
    }

    /// Returns the routing keys: the queue's dead-letter routing key, or else the message's own key
    /// and those of its CC and BCC headers.
    #[must_use]
    pub fn routing_keys(&self) -> SmallVec<[&[u8]; 4]> {
        match &self.routing_key {
            Some(key) => SmallVec::from_iter([key.as_bytes()]),
            None => self.record.routing_keys(),
        }
    }

    /// Returns the updated headers.
    #[must_use]
    pub fn headers(&self) -> Option<TableView<'_>> {
        Properties::new(&self.properties).headers()
    }

    /// Returns the updated property bytes.
    #[must_use]
    pub fn properties(&self) -> &[u8] {
        &self.properties
    }

    /// Whether routing to `queue` would close a fully automatic cycle: the message died there
    /// before, and no client has rejected or published it since. It is not sent to that queue.
    // rabbitmq: dead lettering/cycles
    #[must_use]
    pub fn is_cycle(&self, queue: &str) -> bool {
        self.died_in.contains(&queue.as_bytes())
    }

    /// Appends the message to a block.
    pub fn push_to(&self, block: &mut Block) {
        let new = NewRecord {
            address: &self.address,
            properties: &self.properties,
            persistent: self.record.persistent(),
            priority: self.record.priority(),
            expires_at: None,
            body: self.record.body(),
        };
        block.push_with(&new, self.hops.before(self.record.sections()).view());
        if self.redelivered {
            block.mark_redelivered(block.len() - 1, self.failures);
        }
        if self.routing_key.is_some() || self.record.cc_spent() {
            block.mark_cc_spent(block.len() - 1);
        }
    }
}

/// Whether a header is one that dead-lettering writes.
fn is_death(field: &Field<'_>) -> bool {
    field.key == X_DEATH || FIRST.iter().chain(&LAST).any(|key| field.key == key.as_bytes())
}

fn write_facts(writer: &mut TableWriter<'_>, keys: [&str; 3], facts: [&[u8]; 3]) {
    for (key, fact) in keys.into_iter().zip(facts) {
        writer.string(key, fact);
    }
}

/// Copies an `x-death` entry with its count incremented.
fn increment_count(table: &mut TableWriter<'_>, death: TableView<'_>) {
    let count = death.get("count").and_then(ValueView::as_i64);
    if count.is_none() {
        table.long("count", 1);
    }
    for field in death.fields().map_while(Result::ok) {
        match (field.key, count) {
            (b"count", Some(count)) => table.long("count", count.saturating_add(1)),
            (b"count", None) => (),
            _ => table.copy(&field),
        }
    }
}

/// Appends a short string; names and keys are never longer than 255 bytes.
pub(super) fn put_short(out: &mut Vec<u8>, text: &[u8]) {
    let text = &text[..text.len().min(usize::from(u8::MAX))];
    out.push(text.len() as u8);
    out.extend_from_slice(text);
}
