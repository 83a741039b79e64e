//! One node's copy of a vhost's retained messages, sessions, wills and QoS 2 state.
//!
//! It is a map in which the write with the greatest [`Stamp`] wins, so all copies converge in
//! whatever order they learn of the writes. A local write takes effect at once, and is durable
//! when a later [`Ticket`] is done.
//!
//! A *new* stamp beats everything that its writer knows. A stamp *after* another beats only that
//! one, so an action on outdated knowledge, such as the expiry of a session that its client has
//! just resumed elsewhere, has no effect. A connection's stamps follow from its *claim* to the
//! client id and not from the time, so a slow connection does not undo its successor's writes.

pub(crate) mod entry;
pub(crate) mod index;
mod inspection;
pub(crate) mod journal;
pub(crate) mod labels;
pub(crate) mod payload;
mod presence;
pub(crate) mod replay;
mod search_turns;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use leveret_model::{QueueId, Timestamp};
use leveret_settings::or_unlimited;

use self::entry::{Entry, Kind, Owner, Stamp, StoredMessage, Value};
use self::index::Index;
use self::journal::{Journal, Ticket};
use self::payload::{Payload, RetainedStorage};
use self::presence::Presences;
use self::replay::Replay;
use self::search_turns::SearchTurns;
use crate::Settings;
use crate::codec::Message;
use crate::fault::{Fault, Reason};
use crate::hub::Bell;
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_ENTRIES_MAX, DISK_PAYLOAD_BYTES_MIN, RETAINED_IN_MEMORY_BYTES,
    TOMBSTONE_BYTES_MAX, TOMBSTONE_MS,
};
use crate::message::inbound::expiry_ms;

/// The distance of a new stamp from the one that it replaces. The stamps after that one lie within.
const NEW_STAMP_STEP: u64 = 256;

/// The least distance of a claim from the known stamps of its client id. Those that an earlier
/// connection may still use lie within.
const CLAIM_STEP: u64 = 16 * NEW_STAMP_STEP;

/// The offset of a value that has not been read from the stream.
const UNLOGGED: u64 = u64::MAX;

pub(crate) struct Store {
    /// The token of this process.
    token: u64,
    tables: [BTreeMap<Arc<str>, Slot>; Kind::ALL.len()],
    /// The greatest version of a new stamp of this process.
    clock: u64,
    /// That version when another process last took over a client of this one.
    clock_at_takeover: u64,
    /// The number of changes to retained messages.
    n_retained_changes: u64,
    /// The memory of the deleted retained messages.
    tombstone_bytes: u64,
    /// The stream that replicates it, once that exists.
    pub(crate) stream: Option<QueueId>,
    /// Whether it is catching up after missed records, and so may have writes without their claim.
    pub(crate) has_gap: bool,
    is_retired: bool,
    /// How often local writes were given up. The connections that made them must not go on.
    n_discards: u64,
    /// The replays that cannot be replicated yet, by client id.
    local_replays: BTreeMap<Arc<str>, Replay>,
    pub(crate) storage: RetainedStorage,
    pub(crate) index: Index,
    pub(crate) journal: Journal,
    pub(crate) presences: Presences,
    pub(crate) search_turns: SearchTurns,
}

/// The current state of one key.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) stamp: Stamp,
    pub(crate) value: Option<Arc<Value>>,
    /// The number of changes to retained messages, up to and including this one.
    pub(crate) change: u64,
    /// The last offset in the stream that has this value.
    offset: u64,
    /// The last offset in the stream that has this key, or the claim that it was written under.
    key_offset: u64,
    /// Whether the key is in the journal.
    is_changed: bool,
    /// Whether a client of this process has published it as a retained message.
    is_published_here: bool,
}

impl Store {
    pub(crate) fn new(vhost: Arc<str>, token: u64, bell: Arc<Bell>) -> Self {
        let index = Index::new(token);
        let journal = Journal::new(vhost, bell);
        Self {
            search_turns: SearchTurns::default(),
            token,
            tables: Default::default(),
            clock: 0,
            clock_at_takeover: 0,
            n_retained_changes: 0,
            tombstone_bytes: 0,
            stream: None,
            has_gap: false,
            is_retired: false,
            n_discards: 0,
            local_replays: BTreeMap::new(),
            storage: RetainedStorage::default(),
            index,
            journal,
            presences: Presences::default(),
        }
    }

    /// Ends the replication, and wakes the connections so that they close.
    pub(crate) fn retire(&mut self) {
        self.is_retired = true;
        self.presences.wake_all();
        self.journal.wake_all();
    }

    /// Fails if the store is retired.
    pub(crate) fn check_live(&self) -> Result<(), Fault> {
        match self.is_retired {
            true => Err(Fault::new(Reason::UNSPECIFIED, "the vhost's MQTT store was deleted")),
            false => Ok(()),
        }
    }

    pub(crate) fn n_discards(&self) -> u64 {
        self.n_discards
    }

    /// Returns an entry, unless it is deleted.
    pub(crate) fn get(&self, kind: Kind, key: &str) -> Option<(Stamp, Arc<Value>)> {
        let slot = self.tables[kind as usize].get(key)?;
        Some((slot.stamp, slot.value.clone()?))
    }

    /// Returns the retained messages by topic, including deleted ones.
    pub(crate) fn retained(&self) -> &BTreeMap<Arc<str>, Slot> {
        &self.tables[Kind::Retained as usize]
    }

    pub(crate) fn n_retained_changes(&self) -> u64 {
        self.n_retained_changes
    }

    /// Returns the keys of a table that sort after `key`, including deleted ones.
    pub(crate) fn keys_after(&self, kind: Kind, key: &str) -> impl Iterator<Item = &Arc<str>> {
        let range = (Bound::Excluded(key), Bound::Unbounded);
        self.tables[kind as usize].range::<str, _>(range).map(|(key, _)| key)
    }

    /// Returns whether another process has changed the entry with the stamp `own` as the entry of a
    /// lost process. An entry that is forgotten was deleted long ago.
    pub(crate) fn is_adopted(&self, kind: Kind, key: &str, own: Stamp) -> bool {
        self.tables[kind as usize].get(key).is_none_or(|slot| {
            slot.stamp.writer != self.token && slot.stamp.version < own.version + NEW_STAMP_STEP
        })
    }

    /// Returns the entries that belong to a process.
    pub(crate) fn owned_by(&self, owner: Owner) -> Vec<Entry> {
        let kinds = [Kind::Session, Kind::Will, Kind::Qos2].into_iter();
        let all =
            kinds.flat_map(|kind| self.tables[kind as usize].iter().map(move |it| (kind, it)));
        let is_owned = |slot: &Slot| slot.value.as_ref().and_then(|it| it.owner()) == Some(owner);
        let owned = all.filter(|(_, (_, slot))| is_owned(slot));
        owned.map(|(kind, (key, slot))| slot.entry(kind, Arc::clone(key))).collect()
    }

    /// Returns a stamp that beats every write of this key that is known or earlier.
    pub(crate) fn new_stamp(&mut self, kind: Kind, key: &str, now: Timestamp) -> Stamp {
        self.clock = (self.clock + 1).max(now.0 << Stamp::TIME_SHIFT);
        self.clock = self.clock.max(self.stamp_of(kind, key).version + NEW_STAMP_STEP);
        Stamp { version: self.clock, writer: self.token }
    }

    /// Returns the stamp of a claim whose CONNECT was read at `asked_at`. It beats the known
    /// entries of the client id, but not the unseen claim of a later CONNECT.
    pub(crate) fn new_claim(&self, client_id: &str, asked_at: Timestamp) -> Stamp {
        let least = Kind::OF_CLIENT.map(|kind| self.stamp_of(kind, client_id).version + CLAIM_STEP);
        let version = least.into_iter().fold(asked_at.0 << Stamp::TIME_SHIFT, u64::max);
        Stamp { version, writer: self.token }
    }

    /// Returns the stamp for a connection's next write of an entry. `last` is the version of its
    /// previous one, or 0.
    pub(crate) fn stamp_under(&self, claim: Stamp, kind: Kind, id: &str, last: u64) -> Stamp {
        let mut version = last.max(claim.version) + 1;
        let known = self.stamp_of(kind, id).version;
        // The latest claim beats every other writer: 0.4.0 stamps a late write with the time.
        if known > last && !self.has_gap && self.stamp_of(Kind::Session, id) <= claim {
            version = version.max(known + NEW_STAMP_STEP);
        }
        Stamp { version, ..claim }
    }

    /// Returns the stamp of a key's last known write or deletion.
    fn stamp_of(&self, kind: Kind, key: &str) -> Stamp {
        self.tables[kind as usize].get(key).map(|slot| slot.stamp).unwrap_or_default()
    }

    /// Writes or deletes an entry, unless it has a greater stamp.
    pub(crate) fn write(&mut self, kind: Kind, key: &Arc<str>, stamp: Stamp, value: Option<Value>) {
        let entry = Entry { kind, key: Arc::clone(key), stamp, value: value.map(Arc::new) };
        if self.merge(entry, UNLOGGED) {
            self.mark_changed(kind, key);
            // The worker may be waiting for the stream, which must not delay a will.
            if kind == Kind::Will {
                self.journal.ring();
            }
        }
    }

    /// Like [`Self::write`] with the stamp after `known`, which it returns.
    pub(crate) fn write_after(
        &mut self,
        kind: Kind,
        key: &Arc<str>,
        known: Stamp,
        value: Option<Value>,
    ) -> Stamp {
        let stamp = Stamp { version: known.version + 1, writer: self.token };
        self.write(kind, key, stamp, value);
        stamp
    }

    /// Checks that the vhost has room to retain a message, and returns its stamp.
    pub(crate) fn admit_retained(
        &mut self,
        message: &Message<'_>,
        settings: &Settings,
        now: Timestamp,
    ) -> Result<Stamp, Fault> {
        if self.tombstone_bytes >= TOMBSTONE_BYTES_MAX
            && !self.tables[Kind::Retained as usize].contains_key(message.topic)
        {
            let text = "too many retained messages were deleted in the last minute";
            return Err(Fault::new(Reason::QUOTA_EXCEEDED, text));
        }
        let usage = self.index.usage(Kind::Retained);
        let replaced = self.get(Kind::Retained, message.topic);
        let freed = replaced.map_or(0, |(_, value)| value.bytes(message.topic));
        let added = entry::retained_bytes(message);
        if !message.payload.is_empty() && added > freed {
            if freed == 0 && usage.n >= or_unlimited(settings.max_retained_messages) {
                return Err(Fault::limit("mqtt.max_retained_messages"));
            }
            if usage.bytes + added - freed > or_unlimited(settings.max_retained_bytes.0) {
                return Err(Fault::limit("mqtt.max_retained_bytes"));
            }
            if usage.memory >= or_unlimited(self.storage.memory_max) {
                let text = "the vhost's retained messages have filled their share of the memory";
                return Err(Fault::new(Reason::QUOTA_EXCEEDED, text));
            }
        }
        Ok(self.new_stamp(Kind::Retained, message.topic, now))
    }

    /// Retains a message, or removes that of its topic if its payload is empty.
    pub(crate) fn retain(&mut self, message: &Message<'_>, stamp: Stamp, now: Timestamp) {
        let expires_at = expiry_ms(message).map(|ms| now.plus(ms));
        let value = (!message.payload.is_empty())
            .then(|| Value::Retained(StoredMessage::new(message, expires_at)));
        let known = self.tables[Kind::Retained as usize].get_key_value(message.topic);
        let topic = known.map_or_else(|| message.topic.into(), |(topic, _)| Arc::clone(topic));
        self.write(Kind::Retained, &topic, stamp, value);
        let slot = self.tables[Kind::Retained as usize].get_mut(&topic);
        if let Some(slot) = slot {
            slot.is_published_here |= slot.stamp == stamp;
        }
    }

    /// Applies an entry at this offset of the stream.
    pub(crate) fn apply(&mut self, entry: Entry, offset: u64, now: Timestamp) {
        if entry.kind == Kind::Session {
            self.presences.note_claim(&entry.key, entry.stamp);
            let known = self.tables[Kind::Session as usize].get(&entry.key).map(|slot| slot.stamp);
            let is_replaced = |own: Stamp| own.writer == self.token && own < entry.stamp;
            if entry.stamp.writer != self.token && known.is_some_and(is_replaced) {
                self.clock_at_takeover = self.clock;
            }
        } else if entry.kind == Kind::Will && entry.stamp.writer != self.token {
            self.presences.wake(&entry.key);
        }
        // A client's write that is not in the stream yet is the later one, whatever the clocks say,
        // unless it has waited for longer than they can differ, or its client may have moved on.
        if let Some(slot) = self.tables[entry.kind as usize].get_mut(&entry.key)
            && slot.is_published_here
            && slot.offset == UNLOGGED
            && slot.stamp < entry.stamp
            && slot.stamp.version > self.clock_at_takeover
            && slot.is_recent(now)
        {
            slot.key_offset = offset;
            slot.stamp.version = entry.stamp.version + NEW_STAMP_STEP;
            return self.mark_changed(entry.kind, &entry.key);
        }
        self.merge(entry, offset);
    }

    /// Returns the bytes that a compaction would write.
    pub(crate) fn live_bytes(&self) -> u64 {
        let live = Kind::ALL.into_iter().map(|kind| self.index.usage(kind).bytes);
        live.sum::<u64>() + self.tombstone_bytes
    }

    /// Returns whether enough retained messages are deleted for [`Self::sweep`] to search.
    pub(crate) fn wants_sweep(&self) -> bool {
        self.tombstone_bytes >= TOMBSTONE_BYTES_MAX / 16
    }

    /// Forgets the retained messages that were deleted long ago, and before the fence at `offset`.
    pub(crate) fn sweep(&mut self, offset: u64, now: Timestamp) {
        if !self.wants_sweep() {
            return;
        }
        let is_old = |slot: &Slot| !slot.matters(now) && !slot.is_changed && slot.offset < offset;
        let old = self.tables[Kind::Retained as usize].extract_if(.., |_, slot| is_old(slot));
        self.tombstone_bytes -= old.map(|(key, _)| entry::tombstone_bytes(&key)).sum::<u64>();
    }

    /// Forgets the entries that occur in the stream only before `offset`.
    pub(crate) fn forget_before(&mut self, offset: u64) {
        self.forget(|slot| slot.offset < offset);
    }

    /// Gives up the local writes that a deletion before `offset` may have beaten, after a
    /// compaction has removed those records unread. The connections are closed, and acknowledge
    /// nothing more.
    pub(crate) fn discard_outdated(&mut self, offset: u64, now: Timestamp) -> usize {
        // A new write has the age of its claim. Nothing has beaten it if that claim still stands.
        let [_, sessions, _, qos2, replays] = &mut self.tables;
        for (id, slot) in qos2.iter_mut().chain(replays) {
            if let Some(Slot { value: Some(session), key_offset, .. }) = sessions.get(id)
                && session.owner().is_some_and(|owner| owner.token == self.token)
            {
                slot.key_offset = slot.key_offset.max(*key_offset);
            }
        }
        let is_unknown = |slot: &Slot| slot.offset == UNLOGGED && slot.key_offset < offset;
        let n =
            self.forget(|slot| is_unknown(slot) && slot.value.is_some() && !slot.is_recent(now));
        if n > 0 {
            self.n_discards += 1;
            self.presences.wake_all();
        }
        n
    }

    fn forget(&mut self, is_obsolete: impl Fn(&Slot) -> bool) -> usize {
        let mut n = 0;
        for (kind, table) in Kind::ALL.into_iter().zip(&mut self.tables) {
            for (key, slot) in table.extract_if(.., |_, slot| is_obsolete(slot)) {
                if let Some(value) = &slot.value {
                    self.index.remove(kind, &key, value);
                }
                self.tombstone_bytes -= slot.tombstone_bytes(kind, &key);
                self.presences.wake(&key);
                n += 1;
            }
        }
        n
    }

    /// Schedules all entries to be written again, except old deletions.
    pub(crate) fn rewrite_all(&mut self, now: Timestamp) -> Ticket {
        for (kind, table) in Kind::ALL.into_iter().zip(&mut self.tables) {
            for (key, slot) in table {
                if slot.matters(now) && !std::mem::replace(&mut slot.is_changed, true) {
                    self.journal.push(kind, Arc::clone(key));
                }
            }
        }
        self.journal.sync(None)
    }

    /// Takes the next entries to write, with the ticket that they complete.
    pub(crate) fn take_batch(&mut self) -> (Vec<Entry>, Ticket) {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while entries.len() < BATCH_ENTRIES_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some((kind, key)) = self.journal.pop()
        {
            // A key of a failed batch can be in the journal twice.
            let slot = self.tables[kind as usize].get_mut(&key).filter(|slot| slot.is_changed);
            let Some(slot) = slot else { continue };
            slot.is_changed = false;
            bytes += slot.value.as_ref().map_or(0, |value| value.bytes(&key));
            entries.push(slot.entry(kind, key));
        }
        (entries, self.journal.covered())
    }

    /// Schedules the entries of a batch that has failed to be written again.
    pub(crate) fn return_batch(&mut self, entries: Vec<Entry>) {
        for Entry { kind, key, .. } in entries {
            if let Some(slot) = self.tables[kind as usize].get_mut(&key) {
                slot.is_changed = true;
                self.journal.push_again(kind, key);
            }
        }
    }

    fn mark_changed(&mut self, kind: Kind, key: &Arc<str>) {
        if let Some(slot) = self.tables[kind as usize].get_mut(key)
            && !std::mem::replace(&mut slot.is_changed, true)
        {
            self.journal.push(kind, Arc::clone(key));
        }
    }

    /// Returns whether the entry has replaced the key's value.
    fn merge(&mut self, Entry { kind, key, stamp, mut value }: Entry, offset: u64) -> bool {
        let slot = self.tables[kind as usize].entry(Arc::clone(&key)).or_default();
        if offset != UNLOGGED {
            slot.key_offset = offset;
            if stamp == slot.stamp {
                slot.offset = offset;
            }
        }
        if stamp <= slot.stamp {
            return false;
        }
        if let Some(old) = &slot.value {
            self.index.remove(kind, &key, old);
        }
        if let Some(disk) = &self.storage.disk
            && let Some(Value::Retained(message)) = value.as_mut().and_then(Arc::get_mut)
            && belongs_on_disk(&message.payload, &self.index)
            && let Some(written) = Arc::clone(disk).write(&message.payload.read())
        {
            message.payload = Payload::OnDisk(written);
        }
        if let Some(new) = &value {
            self.index.add(kind, &key, new);
        }
        if kind == Kind::Retained {
            self.n_retained_changes += 1;
        } else {
            self.presences.note_change(&key);
        }
        if kind == Kind::Session && (value.is_none() || stamp.writer != self.token) {
            self.local_replays.remove(&key);
        }
        self.tombstone_bytes -= slot.tombstone_bytes(kind, &key);
        let change = self.n_retained_changes;
        *slot = Slot { stamp, value, change, offset, is_published_here: false, ..*slot };
        self.tombstone_bytes += slot.tombstone_bytes(kind, &key);
        true
    }
}

fn belongs_on_disk(payload: &Payload, index: &Index) -> bool {
    let memory = index.usage(Kind::Retained).memory + payload.len() as u64;
    payload.len() >= DISK_PAYLOAD_BYTES_MIN && memory > RETAINED_IN_MEMORY_BYTES
}

impl Slot {
    /// Returns whether it has a value, or was deleted recently.
    fn matters(&self, now: Timestamp) -> bool {
        self.value.is_some() || self.is_recent(now)
    }

    /// Returns whether every deletion that beats its stamp is still known.
    fn is_recent(&self, now: Timestamp) -> bool {
        self.stamp.version >= now.0.saturating_sub(TOMBSTONE_MS) << Stamp::TIME_SHIFT
    }

    /// Returns its memory if it is a deleted retained message, and otherwise 0.
    fn tombstone_bytes(&self, kind: Kind, key: &str) -> u64 {
        let is_deleted = self.value.is_none() && self.stamp != Stamp::default();
        if kind == Kind::Retained && is_deleted { entry::tombstone_bytes(key) } else { 0 }
    }

    fn entry(&self, kind: Kind, key: Arc<str>) -> Entry {
        Entry { kind, key, stamp: self.stamp, value: self.value.clone() }
    }
}
