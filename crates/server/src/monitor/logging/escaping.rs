//! Formatters that keep control characters out of the log, however a statement records a value.

use leveret_client::escape;
use std::fmt;
use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Formats the message and the fields of events and spans as one line of text.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        // A new writer has no colours, whose codes would be escaped too.
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::line(&text))
    }
}

/// Wraps a JSON event format. The lines parse to the same values.
pub(super) struct EscapedJson<F>(pub(super) F);

impl<S, N, F> FormatEvent<S, N> for EscapedJson<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut text = String::new();
        self.0.format_event(context, Writer::new(&mut text), event)?;
        writer.write_str(&escape::json(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Log, LogFormat};
    use crate::monitor::logging::subscriber;
    use parking_lot::Mutex;
    use std::io;
    use std::sync::Arc;

    const HOSTILE: &str = "a\nFORGED\r\x1b]0;x\x07\x7f\u{9b}\u{202e}";

    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Logs [`HOSTILE`] in every way that tracing offers, and returns the line without its end.
    fn logged(format: LogFormat, color: bool) -> String {
        let captured = Captured::default();
        let writer = captured.clone();
        let log = Log { format, ..Log::default() };
        let (subscriber, _control) = subscriber(&log, move || writer.clone(), color).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            let span = tracing::info_span!("s", early = %HOSTILE, late = tracing::field::Empty);
            span.record("late", tracing::field::display(HOSTILE));
            let error = io::Error::other(HOSTILE);
            let error = &error as &(dyn std::error::Error + 'static);
            span.in_scope(|| tracing::warn!(shown = %HOSTILE, text = HOSTILE, error, "{HOSTILE}"));
        });
        let text = String::from_utf8(captured.0.lock().clone()).unwrap();
        text.strip_suffix('\n').unwrap().to_owned()
    }

    #[test]
    fn text_lines_have_no_control_characters() {
        let line = logged(LogFormat::Plain, false);
        assert!(!line.contains(escape::is_unsafe), "{line:?}");
        assert_eq!(line.matches("a\\nFORGED").count(), 6, "{line}");
    }

    #[test]
    fn coloured_lines_have_only_the_formatters_own_codes() {
        let line = logged(LogFormat::Plain, true).replace("\x1b[", "");
        assert!(!line.contains(escape::is_unsafe), "{line:?}");
    }

    #[test]
    fn json_lines_have_no_control_characters_and_lose_nothing() {
        let line = logged(LogFormat::Json, false);
        assert!(!line.contains(escape::is_unsafe), "{line:?}");
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        for value in [&event["message"], &event["shown"], &event["text"], &event["span"]["late"]] {
            assert_eq!(value, HOSTILE, "{line}");
        }
    }
}
