//! Distributed tracing of messages: parses the publisher's `traceparent` header and samples traces.
//! The header itself passes through the broker unchanged.
// w3c: Trace Context, traceparent

use leveret_codec::TableView;

/// The header that carries the trace context.
const HEADER: &str = "traceparent";

/// The trace to which a message belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id.
    pub trace: u128,
    /// The id of the span in which the message was published.
    pub parent: u64,
}

impl TraceContext {
    /// Parses `00-TRACE-PARENT-FLAGS`. Returns `None` if the text is malformed or the publisher did
    /// not sample the trace.
    fn parse(text: &[u8]) -> Option<Self> {
        let mut parts = str::from_utf8(text).ok()?.split('-');
        let mut number = |digits| hex(parts.next()?, digits);
        let version = number(2)?;
        let trace = number(32)?;
        let parent = number(16)?;
        let flags = number(2)?;
        // Later versions may append fields after the flags.
        let known = version != 0xff && (version > 0 || parts.next().is_none());
        let sampled = flags & 1 == 1;
        let context = Self { trace, parent: parent as u64 };
        (known && sampled && trace > 0 && parent > 0).then_some(context)
    }
}

fn hex(text: &str, digits: usize) -> Option<u128> {
    let is_hex = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hex { u128::from_str_radix(text, 16).ok() } else { None }
}

/// Samples a fraction of traces. The decision depends on the trace id, so all nodes sample the same
/// traces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TraceSampler(u64);

impl TraceSampler {
    /// Creates a sampler with a ratio from 0 to 1.
    #[must_use]
    pub fn new(ratio: f64) -> Self {
        Self((ratio.clamp(0.0, 1.0) * u64::MAX as f64) as u64)
    }

    /// Returns whether no trace is sampled.
    #[must_use]
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Returns the trace context of a message with these headers, if its trace is sampled.
    #[inline]
    #[must_use]
    pub fn context(self, headers: Option<TableView<'_>>) -> Option<TraceContext> {
        if self.is_none() {
            return None;
        }
        let context = TraceContext::parse(headers?.get(HEADER)?.as_bytes()?)?;
        (context.trace as u64 <= self.0).then_some(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traceparent_is_parsed_per_w3c_spec() {
        let (trace, parent) = (0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736, 0x00f0_67aa_0ba9_02b7);
        let known = Some(TraceContext { trace, parent });
        let parse = |version: &str, rest: &str| {
            let ids = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";
            TraceContext::parse(format!("{version}-{ids}-{rest}").as_bytes())
        };
        assert_eq!(parse("00", "01"), known);
        assert_eq!(parse("00", "03"), known);
        assert_eq!(parse("01", "01-more"), known);
        for (version, rest) in
            [("00", "00"), ("00", "01-more"), ("ff", "01"), ("0", "01"), ("00", "1"), ("+0", "01")]
        {
            assert_eq!(parse(version, rest), None, "{version} {rest}");
        }
        for text in ["", "00", &format!("00-{:032}-{:016x}-01", 0, 1), "00-1-1-01", "\u{e9}"] {
            assert_eq!(TraceContext::parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn sampling_depends_only_on_the_trace_id() {
        let mut bytes = Vec::new();
        let text = format!("00-{:032x}-{:016x}-01", u64::MAX / 4, 7);
        leveret_codec::TableWriter::new(&mut bytes).string(HEADER, text);
        let headers = Some(TableView::new(&bytes));
        let taken = |ratio| TraceSampler::new(ratio).context(headers).is_some();
        assert_eq!([0.0, 0.2, 0.3, 1.0].map(taken), [false, false, true, true]);
        assert!(
            TraceSampler::default().is_none() && TraceSampler::new(1.0).context(None).is_none()
        );
    }
}
