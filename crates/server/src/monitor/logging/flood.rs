//! Keeps the log readable when thousands of clients come, fail or go at once: of lines that are alike, only so many are
//! written in a second, and then how many were not.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tracing::callsite::Identifier;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Filter};

/// Lines of one kind that are written in a second, at most.
const ALIKE_MAX: u32 = 100;

/// What is never left out: who changed what.
const AUDIT: &str = "audit";

/// Counts the lines of each kind in this second.
#[derive(Clone, Debug, Default)]
pub(super) struct Flood(Arc<Mutex<Second>>);

#[derive(Debug, Default)]
struct Second {
    written: HashMap<Identifier, u32>,
    left_out: u64,
}

impl Flood {
    /// Begins another second, and says how many lines of the last one were left out.
    pub(super) fn next_second(&self) -> u64 {
        let mut second = self.0.lock();
        second.written.clear();
        std::mem::take(&mut second.left_out)
    }

    fn admits(&self, line: &Metadata<'_>) -> bool {
        if line.target() == AUDIT {
            return true;
        }
        let mut second = self.0.lock();
        let written = second.written.entry(line.callsite()).or_default();
        *written += 1;
        let admitted = *written <= ALIKE_MAX;
        second.left_out += u64::from(!admitted);
        admitted
    }
}

impl<S: Subscriber> Filter<S> for Flood {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        self.admits(event.metadata())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{self, Write};
    use tracing_subscriber::Layer as _;
    use tracing_subscriber::layer::SubscriberExt as _;

    /// Counts lines.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<u32>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            *self.0.lock() += bytes.iter().filter(|byte| **byte == b'\n').count() as u32;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_that_are_alike_are_bounded_in_each_second_and_others_are_not() {
        let (flood, lines) = (Flood::default(), Lines::default());
        let writer = lines.clone();
        let layer = tracing_subscriber::fmt::layer().with_writer(move || writer.clone());
        let log = tracing_subscriber::registry().with(layer.with_filter(flood.clone()));
        let written = || std::mem::take(&mut *lines.0.lock());
        tracing::subscriber::with_default(log, || {
            let client_comes = || tracing::info!("connection open");
            (0..250).for_each(|_| client_comes());
            tracing::warn!("something else");
            assert_eq!((written(), flood.next_second()), (ALIKE_MAX + 1, 150));
            client_comes();
            assert_eq!((written(), flood.next_second()), (1, 0));
            (0..250).for_each(|_| tracing::info!(target: AUDIT, "changed by HTTP"));
            assert_eq!((written(), flood.next_second()), (250, 0));
        });
    }
}
