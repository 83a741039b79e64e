//! Views of lists, maps, arrays and described values. Their bytes were validated or come from a
//! [`Writer`], so reading them cannot fail.

use std::fmt;

use super::decode::{assemble, take_byte, take_constructor, take_data, take_element, take_shallow};
use crate::{Value, Writer};

/// A sequence of values of any types.
#[derive(Clone, Copy, Default)]
pub struct List<'a> {
    pub(crate) count: u32,
    pub(crate) items: &'a [u8],
}

/// Pairs of keys and values, in their encoded order.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Map<'a>(pub(crate) List<'a>);

/// An owned [`Map`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MapBuf {
    count: u32,
    items: Vec<u8>,
}

/// A sequence of values of one type.
#[derive(Clone, Copy)]
pub struct Array<'a> {
    pub(crate) count: u32,
    /// The elements' constructor, then their data.
    pub(crate) content: &'a [u8],
}

/// A value with a descriptor that gives it a meaning.
#[derive(Clone, Copy)]
pub struct Described<'a> {
    /// The descriptor, then the value's constructor. The elements of an array share them.
    pub(crate) constructor: &'a [u8],
    pub(crate) data: &'a [u8],
}

/// An iterator over the elements of a list or an array.
#[derive(Clone, Debug, Default)]
pub struct Items<'a> {
    n_left: u32,
    /// The constructor that an array's elements share.
    constructor: Option<&'a [u8]>,
    rest: &'a [u8],
}

impl<'a> List<'a> {
    /// Returns the number of elements.
    #[must_use]
    pub fn len(self) -> usize {
        self.count as usize
    }

    /// Whether there are no elements.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.count == 0
    }

    /// Iterates over the elements.
    #[must_use]
    pub fn iter(self) -> Items<'a> {
        Items { n_left: self.count, constructor: None, rest: self.items }
    }
}

impl<'a> Map<'a> {
    /// Returns the number of entries.
    #[must_use]
    pub fn len(self) -> usize {
        self.0.len() / 2
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the keys and values.
    pub fn iter(self) -> impl Iterator<Item = (Value<'a>, Value<'a>)> + Clone {
        let mut items = self.0.iter();
        std::iter::from_fn(move || Some((items.next()?, items.next()?)))
    }

    /// Iterates over the entries whose keys are strings or symbols.
    pub fn named(self) -> impl Iterator<Item = (&'a str, Value<'a>)> + Clone {
        self.iter().filter_map(|(key, value)| Some((key.as_text()?, value)))
    }

    /// Returns the first value whose key is this string or symbol. Scans the map.
    #[must_use]
    pub fn get(self, key: &str) -> Option<Value<'a>> {
        self.named().find(|(name, _)| *name == key).map(|(_, value)| value)
    }
}

impl MapBuf {
    /// Creates a map from the keys and values that `fill` writes in turn.
    ///
    /// # Panics
    /// `fill` writes a key without a value.
    pub fn new(fill: impl FnOnce(&mut Writer<'_>)) -> Self {
        let mut items = Vec::new();
        let mut writer = Writer::new(&mut items);
        fill(&mut writer);
        let count = writer.n_values();
        assert!(count.is_multiple_of(2), "a map has a value for every key");
        Self { count, items }
    }

    /// Borrows the map.
    #[must_use]
    pub fn view(&self) -> Map<'_> {
        Map(List { count: self.count, items: &self.items })
    }
}

impl From<Map<'_>> for MapBuf {
    fn from(Map(list): Map<'_>) -> Self {
        Self { count: list.count, items: list.items.to_vec() }
    }
}

impl<'a> Array<'a> {
    /// Returns the number of elements.
    #[must_use]
    pub fn len(self) -> usize {
        self.count as usize
    }

    /// Whether there are no elements.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.count == 0
    }

    /// Iterates over the elements.
    #[must_use]
    pub fn iter(self) -> Items<'a> {
        let mut rest = self.content;
        let constructor = take_constructor(&mut rest).ok();
        Items { n_left: self.count, constructor, rest }
    }
}

impl<'a> Described<'a> {
    /// Returns the descriptor, normally a ulong or a symbol.
    #[must_use]
    pub fn descriptor(self) -> Value<'a> {
        take_shallow(&mut { self.constructor }).unwrap_or_default()
    }

    /// Whether the descriptor is this code or this name.
    #[must_use]
    pub fn is(self, code: u64, name: &str) -> bool {
        let descriptor = self.descriptor();
        descriptor == Value::ULong(code) || descriptor.as_text() == Some(name)
    }

    /// Returns the value.
    #[must_use]
    pub fn value(self) -> Value<'a> {
        // Skips the descriptor unread, since every element of an array would read it again.
        let mut rest = self.constructor;
        let skipped = take_byte(&mut rest).and_then(|code| take_data(code, &mut rest));
        skipped.and_then(|_| assemble(rest, self.data)).unwrap_or_default()
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        self.n_left = self.n_left.checked_sub(1)?;
        match self.constructor {
            Some(constructor) => take_element(constructor, &mut self.rest).ok(),
            None => take_shallow(&mut self.rest).ok(),
        }
    }
}

impl PartialEq for List<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count && (self.items == other.items || self.iter().eq(other.iter()))
    }
}

impl PartialEq for Array<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count && (self.content == other.content || self.iter().eq(other.iter()))
    }
}

impl PartialEq for Described<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.descriptor() == other.descriptor() && self.value() == other.value()
    }
}

impl fmt::Debug for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Debug for Map<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl fmt::Debug for Array<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Debug for Described<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {:?}", self.descriptor(), self.value())
    }
}
