//! A message's routing keys: its own, those in its CC header, and those from its BCC header.

use super::Record;
use leveret_codec::{ArrayView, Properties, ValueView};
use smallvec::SmallVec;

impl<'a> Record<'a> {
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
