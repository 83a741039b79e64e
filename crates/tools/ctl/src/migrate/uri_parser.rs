//! Parses the `--amqp` argument. clap's own error would repeat the value with its password.

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Command, Error};
use leveret_client::Uri;
use std::ffi::OsStr;

#[derive(Clone)]
pub(super) struct UriParser;

impl TypedValueParser for UriParser {
    type Value = Uri;

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, value: &OsStr) -> Result<Uri, Error> {
        value.to_string_lossy().parse().map_err(|error| {
            Error::raw(ErrorKind::ValueValidation, format!("--amqp: {error}\n")).with_cmd(command)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_does_not_show_the_password() {
        let uri = OsStr::new("amqp://anna:hunter2@old:port");
        let error = UriParser.parse_ref(&Command::new("migrate"), None, uri).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("invalid AMQP URI") && !text.contains("hunter2"), "{text}");
    }
}
