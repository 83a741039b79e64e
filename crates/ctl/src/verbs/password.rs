//! Passwords that are not on the command line, where others on the machine could read them.

use anyhow::{Context as _, bail};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::io::{self, Write as _};

/// The password that was given, or else the next line of standard input; a person is asked for it and does not see it.
pub(super) fn given_or_read(given: Option<&str>) -> anyhow::Result<String> {
    if let Some(password) = given {
        return Ok(password.to_owned());
    }
    let before = tcgetattr(io::stdin()).ok();
    if let Some(before) = &before {
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
        // A closed terminal hears nothing.
        let _unheard = io::stderr().write_all(b"Password: ");
    }
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line);
    if let Some(before) = &before {
        tcsetattr(io::stdin(), OptionalActions::Now, before)?;
        let _unheard = io::stderr().write_all(b"\n");
    }
    read.context("the password cannot be read from standard input")?;
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        bail!("there is no password: write it behind the user, or into standard input");
    }
    Ok(password.to_owned())
}
