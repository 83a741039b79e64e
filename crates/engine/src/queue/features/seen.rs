//! The two ways in which a queue recognises a message that it has had, behind one pointer.

use super::deduplication::DeduplicationWindow;
use super::repeats::Repeats;

/// Most queues have neither, and no memory for them.
#[derive(Debug, Default)]
pub(in crate::queue) struct Seen(Option<Box<Parts>>);

#[derive(Debug, Default)]
struct Parts {
    /// `None` unless deduplication is enabled.
    window: Option<Box<DeduplicationWindow>>,
    repeats: Repeats,
}

impl Seen {
    pub(in crate::queue) fn new(window: Option<Box<DeduplicationWindow>>) -> Self {
        Self(window.map(|window| Box::new(Parts { window: Some(window), ..Parts::default() })))
    }

    #[inline]
    pub(in crate::queue) fn window(&self) -> Option<&DeduplicationWindow> {
        self.0.as_ref()?.window.as_deref()
    }

    #[inline]
    pub(in crate::queue) fn window_mut(&mut self) -> Option<&mut DeduplicationWindow> {
        self.0.as_mut()?.window.as_deref_mut()
    }

    pub(in crate::queue) fn repeats(&self) -> Option<&Repeats> {
        self.0.as_ref().map(|parts| &parts.repeats)
    }

    pub(in crate::queue) fn repeats_mut(&mut self) -> &mut Repeats {
        &mut self.0.get_or_insert_default().repeats
    }
}
