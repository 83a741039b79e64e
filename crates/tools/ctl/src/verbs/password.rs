//! Reads and hashes passwords. Other users of the machine can see the command line, but not
//! standard input.

use super::{Options, path_segment};
use crate::control_api::CONFIGURATION;
use crate::failure::Failure;
use crate::text_lines::TextLines;
use anyhow::{Context as _, bail};
use leveret_api::HashedPassword;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;
use std::io::{self, Write as _};

/// Prints the hash of a password. Unlike rabbitmqctl, never prints the password.
pub(super) async fn print_hash(options: &Options, given: Option<&str>) -> anyhow::Result<()> {
    let target = &options.target;
    let password = password_or_stdin(given)?;
    let hash = if !target.is_url()
        && let Some(hasher) = options.hasher
    {
        let running = target.get(CONFIGURATION).await.unwrap_or_default();
        hasher(running["auth"]["password_hashing"].as_str(), &password)?
    } else {
        // The path of the second request holds the password, and its errors may quote that path.
        target.get("/api/whoami").await?;
        let response = target
            .read::<HashedPassword>(&format!("/api/auth/hash_password/{}", path_segment(&password)))
            .await;
        let hash = response.ok().map(|response| response.ok).filter(|hash| !hash.is_empty());
        hash.ok_or_else(|| {
            Failure::refused("the broker did not hash the password; this needs an administrator")
        })?
    };
    options.print_result(&hash, json!({}));
    Ok(())
}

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
        bail!("no password given; pass it as the last argument or on standard input");
    }
    Ok(password)
}
