//! The channels of a connection, by number. The most recently used channel is found without a
//! lookup, because this is on the hot path.

use std::collections::BTreeMap;

use crate::channel::Channel;

#[derive(Debug, Default)]
pub(crate) struct Channels {
    #[expect(clippy::vec_box, reason = "spare capacity would cost a whole channel per slot")]
    slots: Vec<Box<Channel>>,
    by_number: BTreeMap<u16, usize>,
    last: usize,
}

impl Channels {
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, number: u16) -> Option<&mut Channel> {
        if self.slots.get(self.last).is_none_or(|channel| channel.key.number != number) {
            self.last = *self.by_number.get(&number)?;
        }
        self.slots.get_mut(self.last).map(Box::as_mut)
    }

    pub(crate) fn insert(&mut self, channel: Channel) {
        self.last = self.slots.len();
        self.by_number.insert(channel.key.number, self.last);
        self.slots.push(Box::new(channel));
    }

    pub(crate) fn remove(&mut self, number: u16) {
        let Some(at) = self.by_number.remove(&number) else { return };
        self.slots.swap_remove(at);
        if let Some(moved) = self.slots.get(at) {
            self.by_number.insert(moved.key.number, at);
        }
        self.last = 0;
    }

    /// Returns the channel numbers in ascending order.
    pub(crate) fn numbers(&self) -> Vec<u16> {
        self.by_number.keys().copied().collect()
    }

    pub(crate) fn is_any_committing(&self) -> bool {
        self.slots.iter().any(|channel| channel.is_committing())
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Channel> {
        self.slots.iter_mut().map(Box::as_mut)
    }
}
