//! The error that ends an attempt of a link, and the quoting of peers in its text.

use std::fmt::Display;

/// The maximum length of a peer's text in an error. The rest is cut off.
pub(crate) const TEXT_CHARS_MAX: usize = 400;

/// The reason why a link failed, worded for an operator. It is logged and shown in the link's
/// status, so it must not contain credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct LinkError {
    text: String,
    reply_code: Option<u16>,
}

impl LinkError {
    /// Creates an error from its text.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), reply_code: None }
    }

    /// Creates the error for a channel or connection that a broker closed.
    pub fn closed(reply_code: u16, text: impl Into<String>) -> Self {
        Self { text: text.into(), reply_code: Some(reply_code) }
    }

    /// Prefixes the text with the failed step or side, such as `source amqp://host`.
    #[must_use]
    pub fn context(self, context: impl Display) -> Self {
        Self { text: format!("{context}: {}", self.text), ..self }
    }

    /// Returns the AMQP reply code, if a broker closed the channel or connection.
    #[must_use]
    pub fn reply_code(&self) -> Option<u16> {
        self.reply_code
    }
}

/// Shortens a peer's text and escapes its control characters.
pub(crate) fn printable(text: &str) -> String {
    let short: String = text.chars().take(TEXT_CHARS_MAX).collect();
    leveret_client::escape::line(&short).into_owned()
}
