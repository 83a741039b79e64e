//! Reads a password from standard input, which other users of the machine cannot see, unlike the
//! command line.

use crate::text_lines::TextLines;
use anyhow::{Context as _, bail};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::io::{self, Write as _};

/// Returns `given`, or else the next line of standard input. On a terminal, prompts with echo
/// disabled.
pub(super) fn password_or_stdin(given: Option<&str>) -> anyhow::Result<String> {
    if let Some(password) = given {
        return Ok(password.to_owned());
    }
    let before = tcgetattr(io::stdin()).ok();
    if let Some(before) = &before {
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
        // A closed terminal is not an error.
        let _ = io::stderr().write_all(b"Password: ");
    }
    let read = TextLines::new(io::stdin().lock()).next().transpose();
    if let Some(before) = &before {
        tcsetattr(io::stdin(), OptionalActions::Now, before)?;
        let _ = io::stderr().write_all(b"\n");
    }
    let password =
        read.context("cannot read the password from standard input")?.unwrap_or_default();
    if password.is_empty() {
        bail!("no password given; pass it after the user name or on standard input");
    }
    Ok(password)
}
