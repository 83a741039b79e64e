//! The stored form of one message, and a view of it. Hot path. The address and properties are kept
//! exactly as received, and are not parsed here.
//!
//! ```text
//! header, 24 bytes, little endian:
//!     total u32 | body u32 | expires u48 | failures u16 | properties u32 | address u16
//!     | flags u8 | priority u8
//! address: exchange, routing key and any hidden keys, as short strings with their length bytes
//! properties: property flags and values
//! extension sections, usually none: the bytes that the other lengths leave of the total
//! body, or the u32 index of one of the block's shared bodies
//! ```
//!
//! In a stream, where nothing expires, `expires` holds the arrival time.

pub(crate) mod hops;
#[doc(hidden)]
pub mod sections;
#[doc(hidden)]
pub mod send_id;
#[doc(hidden)]
pub mod sequence;

use crate::time::Timestamp;
use bytes::Bytes;
use leveret_codec::{ArrayView, Properties, ValueView};
use sections::Sections;
use smallvec::SmallVec;

/// A body of at least this many bytes is held by reference instead of being copied into the block.
/// Below it, a copy is cheaper than reference counting and a vectored write.
pub const BODY_BY_REFERENCE: usize = 4096;

/// The size of a record's fixed header.
#[doc(hidden)]
pub const HEAD: usize = 24;

/// `delivery_mode` was 2.
const PERSISTENT: u8 = 1;
/// The body is one of the block's shared bodies.
const SHARED: u8 = 2;
/// The message had a failed delivery in a queue that it was dead-lettered from.
const REDELIVERED: u8 = 4;
/// Hidden (BCC) keys follow the routing key.
const HIDDEN_KEYS: u8 = 8;
/// The CC header no longer takes part in routing.
const CC_SPENT: u8 = 16;
/// The record is a hole; see [`HOLE_BYTES`].
const HOLE: u8 = 32;
/// Like `REDELIVERED`, but shown to consumers only after the message is dead-lettered again.
const FAILED_BEFORE: u8 = 64;
/// The properties count towards the queue's byte length, like the body.
const COUNTS_PROPERTIES: u8 = 128;
/// The flags that a stored message may have.
const STORED_FLAGS: u8 = !HOLE;

/// The byte range of the expiry in the header.
pub(crate) const EXPIRES: std::ops::Range<usize> = 8..14;
/// The byte range of the count of failed deliveries in queues that the message was dead-lettered
/// from.
pub(crate) const FAILURES: std::ops::Range<usize> = 14..16;
/// The offset of the flags in the header.
pub(crate) const FLAGS: usize = 22;
/// The offset of the priority in the header.
pub(crate) const PRIORITY: usize = 23;

/// The header bytes that [`Record::has_same_metadata`] compares: the lengths of properties and
/// address, the flags and the priority.
const METADATA: std::ops::Range<usize> = 16..24;

/// A hole: the placeholder for a finished message, which keeps later records at their positions.
pub(crate) const HOLE_BYTES: [u8; HEAD] = {
    let mut head = [0; HEAD];
    head[0] = HEAD as u8;
    head[FLAGS] = HOLE;
    head
};

/// The body of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body<'a> {
    /// Bytes that are copied into the block.
    Inline(&'a [u8]),
    /// Bytes that are held by reference.
    Shared(&'a Bytes),
}

impl<'a> Body<'a> {
    /// Returns the bytes of the body.
    #[must_use]
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Self::Inline(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }

    /// Returns the length in bytes.
    #[must_use]
    #[inline]
    pub fn len(self) -> usize {
        self.bytes().len()
    }

    /// Whether the body is empty.
    #[must_use]
    #[inline]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

/// A message to append to a block.
#[derive(Clone, Copy, Debug)]
pub struct NewRecord<'a> {
    /// Exchange and routing key as short strings, including their length bytes. The keys of the BCC
    /// header may follow as further short strings; they are used for routing but never delivered.
    /// At most `u16::MAX` bytes in total.
    pub address: &'a [u8],
    /// Property flags and values as received.
    pub properties: &'a [u8],
    /// Whether `delivery_mode` is 2.
    pub persistent: bool,
    /// The `priority` property, 0 if absent.
    pub priority: u8,
    /// The expiry from the message's own `expiration` property. The queue applies its TTL later.
    pub expires_at: Option<Timestamp>,
    /// The body, at most `u32::MAX` bytes.
    pub body: Body<'a>,
}

impl NewRecord<'_> {
    /// Returns the size of the record in a block, in bytes.
    #[must_use]
    #[inline]
    pub fn stored_len(&self) -> usize {
        let body = match self.body {
            Body::Inline(bytes) => bytes.len(),
            Body::Shared(_) => 4,
        };
        HEAD + self.address.len() + self.properties.len() + body
    }

    /// Encodes the fixed header of a record of `total` bytes.
    pub(crate) fn head(&self, total: usize) -> [u8; HEAD] {
        let mut head = [0; HEAD];
        let mut flags = if self.persistent { PERSISTENT } else { 0 };
        if matches!(self.body, Body::Shared(_)) {
            flags |= SHARED;
        }
        if visible_len(self.address) < self.address.len() {
            flags |= HIDDEN_KEYS;
        }
        head[0..4].copy_from_slice(&(total as u32).to_le_bytes());
        head[4..8].copy_from_slice(&(self.body.len() as u32).to_le_bytes());
        head[EXPIRES].copy_from_slice(&expiry_to_bytes(self.expires_at));
        head[16..20].copy_from_slice(&(self.properties.len() as u32).to_le_bytes());
        head[20..22].copy_from_slice(&(self.address.len() as u16).to_le_bytes());
        head[FLAGS] = flags;
        head[PRIORITY] = self.priority;
        head
    }
}

/// A message inside a block.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    head: &'a [u8; HEAD],
    rest: &'a [u8],
    bodies: &'a [Bytes],
}

impl<'a> Record<'a> {
    /// Wraps the bytes of one record. Returns `None` if they are shorter than the header says.
    #[inline]
    pub(crate) fn new(bytes: &'a [u8], bodies: &'a [Bytes]) -> Option<Self> {
        let (head, rest) = bytes.split_first_chunk::<HEAD>()?;
        let record = Self { head, rest, bodies };
        (record.metadata_end() + record.stored_body_len() <= rest.len()).then_some(record)
    }

    /// Like [`Self::new`], for bytes from outside a block: also validates the sections.
    #[inline]
    pub(crate) fn checked(bytes: &'a [u8], bodies: &'a [Bytes]) -> Option<Self> {
        let is_valid = |sections: Sections<'_>| {
            sections.is_empty() || Sections::parse(sections.as_bytes()).is_ok()
        };
        Self::new(bytes, bodies).filter(|record| is_valid(record.sections()))
    }

    /// Parses the record at the start of stored bytes, and returns it with its length. Returns
    /// `None` if it is truncated or a hole.
    #[inline]
    pub(crate) fn stored(bytes: &'a [u8]) -> Option<(Self, usize)> {
        let total = u32::from_le_bytes(*bytes.first_chunk::<4>()?) as usize;
        let record = Self::checked(bytes.get(..total)?, &[])?;
        (record.head[FLAGS] & !STORED_FLAGS == 0).then_some((record, total))
    }

    #[inline]
    fn u32_at<const AT: usize>(&self) -> u32 {
        u32::from_le_bytes([self.head[AT], self.head[AT + 1], self.head[AT + 2], self.head[AT + 3]])
    }

    #[inline]
    fn address_len(&self) -> usize {
        usize::from(u16::from_le_bytes([self.head[20], self.head[21]]))
    }

    #[inline]
    fn properties_len(&self) -> usize {
        self.u32_at::<16>() as usize
    }

    #[inline]
    fn metadata_end(&self) -> usize {
        self.address_len() + self.properties_len()
    }

    #[inline]
    fn body_start(&self) -> usize {
        self.rest.len() - self.stored_body_len()
    }

    /// Returns the extension sections.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn sections(&self) -> Sections<'a> {
        Sections::trusted(self.rest.get(self.metadata_end()..self.body_start()).unwrap_or_default())
    }

    /// Whether the record has a [`send_id::SendId`].
    #[inline]
    pub(crate) fn has_send_id(&self) -> bool {
        self.sections().has_send_id()
    }

    /// Returns the offset of the sections in the record's bytes.
    #[inline]
    pub(crate) fn sections_offset(&self) -> usize {
        HEAD + self.metadata_end()
    }

    #[inline]
    fn stored_body_len(&self) -> usize {
        if self.is_shared() { 4 } else { self.body_len() }
    }

    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.head[FLAGS] & SHARED != 0
    }

    /// Returns the index of this record's body among the block's shared bodies.
    #[inline]
    pub(crate) fn shared_index(&self) -> Option<usize> {
        let at = self.rest.last_chunk::<4>()?;
        self.is_shared().then(|| u32::from_le_bytes(*at) as usize)
    }

    /// Whether both records have the same address, properties, priority and flags.
    #[must_use]
    #[inline]
    pub fn has_same_metadata(&self, other: &Self) -> bool {
        self.head[METADATA] == other.head[METADATA]
            && self.rest.get(..self.metadata_end()) == other.rest.get(..other.metadata_end())
    }

    /// Returns exchange and routing key as short strings with their length bytes, as
    /// `basic.deliver` and `basic.get-ok` carry them.
    #[must_use]
    #[inline]
    pub fn address(&self) -> &'a [u8] {
        let whole = self.whole_address();
        if self.head[FLAGS] & HIDDEN_KEYS == 0 {
            return whole;
        }
        whole.get(..visible_len(whole)).unwrap_or_default()
    }

    /// Returns the address followed by the hidden keys, in the format of [`NewRecord::address`].
    #[must_use]
    #[inline]
    pub fn whole_address(&self) -> &'a [u8] {
        self.rest.get(..self.address_len()).unwrap_or_default()
    }

    /// Returns the keys from the BCC header, which are used for routing but never delivered.
    pub fn hidden_keys(&self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.whole_address().get(self.address().len()..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (key, after) = (!rest.is_empty()).then(|| short_string(rest))?;
            rest = after;
            Some(key)
        })
    }

    /// Whether the CC header is excluded from routing, because the message was dead-lettered with
    /// another routing key.
    #[must_use]
    #[inline]
    pub fn cc_spent(&self) -> bool {
        self.head[FLAGS] & CC_SPENT != 0
    }

    /// Returns the exchange that the message was published to.
    #[must_use]
    #[inline]
    pub fn exchange(&self) -> &'a [u8] {
        short_string(self.address()).0
    }

    /// Returns the routing key that the message was published with.
    #[must_use]
    #[inline]
    pub fn routing_key(&self) -> &'a [u8] {
        short_string(short_string(self.address()).1).0
    }

    /// Returns the property flags and values as received.
    #[must_use]
    #[inline]
    pub fn properties(&self) -> &'a [u8] {
        self.rest.get(self.address_len()..self.metadata_end()).unwrap_or_default()
    }

    /// Returns the body.
    #[must_use]
    #[inline]
    pub fn body(&self) -> Body<'a> {
        if let Some(body) = self.shared_index().and_then(|at| self.bodies.get(at)) {
            return Body::Shared(body);
        }
        Body::Inline(self.rest.get(self.body_start()..).unwrap_or_default())
    }

    /// Returns the length of the body without accessing it.
    #[must_use]
    #[inline]
    pub fn body_len(&self) -> usize {
        self.u32_at::<4>() as usize
    }

    /// Returns the bytes that the message adds to a queue's length: its body, plus its properties
    /// where those count.
    #[inline]
    pub(crate) fn counted_len(&self) -> usize {
        let counts = self.head[FLAGS] & COUNTS_PROPERTIES != 0;
        self.body_len() + if counts { self.properties_len() } else { 0 }
    }

    /// Whether `delivery_mode` was 2.
    #[must_use]
    #[inline]
    pub fn persistent(&self) -> bool {
        self.head[FLAGS] & PERSISTENT != 0
    }

    /// Whether the message had a failed delivery in a queue that it was dead-lettered from. Its
    /// first delivery then already has `redelivered` set.
    #[must_use]
    #[inline]
    pub fn redelivered(&self) -> bool {
        self.head[FLAGS] & REDELIVERED != 0
    }

    /// Returns the known number of failed deliveries in queues that the message was dead-lettered
    /// from.
    #[must_use]
    #[inline]
    pub fn failures(&self) -> u16 {
        u16::from_le_bytes([self.head[FAILURES.start], self.head[FAILURES.start + 1]])
    }

    /// Whether the message had a failed delivery in any queue that it was dead-lettered from, even
    /// if that is hidden from consumers.
    #[must_use]
    #[inline]
    pub fn failed_before(&self) -> bool {
        self.head[FLAGS] & (REDELIVERED | FAILED_BEFORE) != 0
    }

    /// Returns the `priority` property, or 0 if absent.
    #[must_use]
    #[inline]
    pub fn priority(&self) -> u8 {
        self.head[PRIORITY]
    }

    /// Returns the expiry, from the message's own `expiration` or the queue's TTL.
    #[must_use]
    #[inline]
    pub fn expires_at(&self) -> Option<Timestamp> {
        expiry_from_bytes(&self.head[EXPIRES])
    }

    /// Returns the message, to append it to another block.
    #[doc(hidden)]
    #[must_use]
    pub fn to_new(self) -> NewRecord<'a> {
        NewRecord {
            address: self.whole_address(),
            properties: self.properties(),
            persistent: self.persistent(),
            priority: self.priority(),
            expires_at: self.expires_at(),
            body: self.body(),
        }
    }

    /// Returns all routing keys, the message's own key first.
    #[must_use]
    pub fn routing_keys(&self) -> SmallVec<[&'a [u8]; 4]> {
        let own = std::iter::once(self.routing_key());
        own.chain(self.cc_keys()).chain(self.hidden_keys()).collect()
    }

    /// Returns the keys in the CC header, unless it is excluded from routing.
    pub(crate) fn cc_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let headers =
            if self.cc_spent() { None } else { Properties::new(self.properties()).headers() };
        let keys = match headers.and_then(|headers| headers.get("CC")) {
            Some(ValueView::Array(keys)) => keys,
            _ => ArrayView::default(),
        };
        keys.iter().map_while(Result::ok).filter_map(ValueView::as_bytes)
    }
}

/// Whether the record that begins with `head` is persistent.
#[inline]
pub(crate) fn is_persistent(head: &[u8]) -> bool {
    head[FLAGS] & PERSISTENT != 0
}

/// Whether the record that begins with `head` is a hole.
#[inline]
pub(crate) fn is_hole(head: &[u8]) -> bool {
    head[FLAGS] & HOLE != 0
}

/// Makes a record persistent.
#[inline]
pub(crate) fn make_persistent(bytes: &mut [u8]) {
    bytes[FLAGS] |= PERSISTENT;
}

/// Includes a record's properties in [`Record::counted_len`].
#[inline]
pub(crate) fn count_properties(bytes: &mut [u8]) {
    bytes[FLAGS] |= COUNTS_PROPERTIES;
}

/// Sets the [`Record::redelivered`] flag in the bytes of a record.
#[inline]
pub(crate) fn mark_redelivered(bytes: &mut [u8]) {
    bytes[FLAGS] |= REDELIVERED;
}

/// Whether the record that begins with `head` is marked as redelivered.
#[inline]
pub(crate) fn is_redelivered(head: &[u8]) -> bool {
    head[FLAGS] & REDELIVERED != 0
}

/// Clears [`Record::redelivered`] while keeping [`Record::failed_before`] true.
#[inline]
pub(crate) fn hide_redelivered(bytes: &mut [u8]) {
    bytes[FLAGS] = bytes[FLAGS] & !REDELIVERED | FAILED_BEFORE;
}

/// Sets the [`Record::cc_spent`] flag in the bytes of a record.
#[inline]
pub(crate) fn mark_cc_spent(bytes: &mut [u8]) {
    bytes[FLAGS] |= CC_SPENT;
}

/// Returns the length of the first two short strings: exchange and routing key.
#[inline]
fn visible_len(address: &[u8]) -> usize {
    let (_, rest) = short_string(address);
    address.len() - short_string(rest).1.len()
}

/// The latest storable expiry, thousands of years from now.
const EXPIRY_MAX: u64 = (1 << 48) - 1;

/// Encodes an expiry. 0 means never, so timestamp 0 is stored as 1.
#[inline]
pub(crate) fn expiry_to_bytes(at: Option<Timestamp>) -> [u8; 6] {
    let [b0, b1, b2, b3, b4, b5, ..] = at.map_or(0, |at| at.0.clamp(1, EXPIRY_MAX)).to_le_bytes();
    [b0, b1, b2, b3, b4, b5]
}

/// Decodes an expiry.
#[inline]
pub(crate) fn expiry_from_bytes(stored: &[u8]) -> Option<Timestamp> {
    let [b0, b1, b2, b3, b4, b5] = *stored.first_chunk()?;
    let at = u64::from_le_bytes([b0, b1, b2, b3, b4, b5, 0, 0]);
    (at != 0).then_some(Timestamp(at))
}

/// Splits a short string off the front.
#[inline]
pub(crate) fn short_string(bytes: &[u8]) -> (&[u8], &[u8]) {
    let Some((len, rest)) = bytes.split_first() else { return (&[], &[]) };
    rest.split_at_checked(usize::from(*len)).unwrap_or_default()
}
