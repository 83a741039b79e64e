//! [`Tables`]: the state that a queue's ops maintain besides its messages.

use crate::exchange::deduplication::KeySource;
use crate::queue::features::deduplication::DeduplicationWindow;
use crate::queue::features::repeats::Repeats;
use crate::queue::features::session_states::SessionStates;
use crate::queue::features::stream::StreamIndex;
use crate::settings::QueueSettings;

/// Most queues have no table, and then neither memory nor work for them.
#[derive(Debug, Default)]
pub(in crate::queue) struct Tables(Option<Box<Parts>>);

#[derive(Debug, Default)]
struct Parts {
    /// `None` unless deduplication is enabled.
    window: Option<Box<DeduplicationWindow>>,
    repeats: Repeats,
    /// `None` unless the queue has sessions.
    session_states: Option<Box<SessionStates>>,
    /// `None` unless the queue is a stream.
    stream: Option<Box<StreamIndex>>,
}

impl Tables {
    pub(in crate::queue) fn new(settings: &QueueSettings, key_source: KeySource) -> Self {
        let mut tables = Self::default();
        if let Some(window) = &settings.deduplication {
            let window = DeduplicationWindow::new(**window, key_source);
            tables.0.get_or_insert_default().window = Some(Box::new(window));
        }
        if settings.stream.is_some() {
            tables.0.get_or_insert_default().stream = Some(Box::default());
        }
        tables
    }

    /// Returns empty tables of the same kinds.
    pub(in crate::queue) fn emptied(&self, settings: &QueueSettings) -> Self {
        let key_source = self.window().map(DeduplicationWindow::key_source);
        let mut tables = Self::new(settings, key_source.unwrap_or_else(|| KeySource::new(false)));
        if self.session_states().is_some() {
            tables.enable_sessions();
        }
        tables
    }

    pub(in crate::queue) fn enable_sessions(&mut self) {
        self.0.get_or_insert_default().session_states.get_or_insert_default();
    }

    /// Whether a message without a send id can be a duplicate or lack its session.
    #[inline]
    pub(in crate::queue) fn filter_publishes(&self) -> bool {
        let Some(parts) = &self.0 else { return false };
        parts.window.is_some()
            || parts.session_states.is_some()
            || parts.stream.as_ref().is_some_and(|index| index.references.has_had_publishers())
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

    pub(in crate::queue) fn session_states(&self) -> Option<&SessionStates> {
        self.0.as_ref()?.session_states.as_deref()
    }

    pub(in crate::queue) fn session_states_mut(&mut self) -> Option<&mut SessionStates> {
        self.0.as_mut()?.session_states.as_deref_mut()
    }

    pub(in crate::queue) fn expect_session_states(&self) -> &SessionStates {
        self.session_states().unwrap_or_else(|| unreachable!("the queue has sessions"))
    }

    #[inline]
    pub(in crate::queue) fn stream(&self) -> Option<&StreamIndex> {
        self.0.as_ref()?.stream.as_deref()
    }

    #[inline]
    pub(in crate::queue) fn stream_mut(&mut self) -> Option<&mut StreamIndex> {
        self.0.as_mut()?.stream.as_deref_mut()
    }

    pub(in crate::queue) fn expect_stream(&mut self) -> &mut StreamIndex {
        self.stream_mut().unwrap_or_else(|| unreachable!("the queue is a stream"))
    }

    /// Returns the number of deduplication keys and runs of send ids.
    pub(in crate::queue) fn n_keys(&self) -> usize {
        self.window().map_or(0, DeduplicationWindow::n_keys)
            + self.repeats().map_or(0, Repeats::len)
    }

    /// Returns the memory of the session states and of a stream's references, in bytes.
    pub(in crate::queue) fn state_memory(&self) -> usize {
        self.session_states().map_or(0, SessionStates::memory)
            + self.stream().map_or(0, |index| index.references.memory())
    }

    /// Returns the approximate memory of all tables, in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.window().map_or(0, DeduplicationWindow::memory)
            + self.repeats().map_or(0, Repeats::memory)
            + self.state_memory()
    }
}
