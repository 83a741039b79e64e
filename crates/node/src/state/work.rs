//! Counts the queues and table entries that the node visits, so that tests can bound its work
//! without a clock. Outside tests it compiles to nothing.

#[cfg(test)]
thread_local! {
    /// Thread-local, because each simulation runs on one thread.
    static VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    static ENTRIES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Counts `n` visits.
#[inline]
#[cfg_attr(not(test), expect(unused_variables, reason = "only tests count"))]
pub(crate) fn count_visits(n: usize) {
    #[cfg(test)]
    VISITS.set(VISITS.get() + n);
}

/// Returns the visits since the last call.
#[cfg(test)]
pub(crate) fn take_visits() -> usize {
    VISITS.take()
}

/// Counts `n` visits of transient topology entries, or of the replies that wait for them.
#[inline]
#[cfg_attr(not(test), expect(unused_variables, reason = "only tests count"))]
pub(crate) fn count_entries(n: usize) {
    #[cfg(test)]
    ENTRIES.set(ENTRIES.get() + n);
}

/// Returns those visits since the last call.
#[cfg(test)]
pub(crate) fn take_entries() -> usize {
    ENTRIES.take()
}
