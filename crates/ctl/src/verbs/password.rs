//! Reads a password from standard input, which other users of the machine cannot see, unlike the
//! command line.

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
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line);
    if let Some(before) = &before {
        tcsetattr(io::stdin(), OptionalActions::Now, before)?;
        let _ = io::stderr().write_all(b"\n");
    }
    read.context("cannot read the password from standard input")?;
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        bail!("no password given; pass it after the user name or on standard input");
    }
    Ok(password.to_owned())
}
