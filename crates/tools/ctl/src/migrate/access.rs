//! Advice on users: the permissions that a migration lacks, and a `guest` that it leaves behind.

use crate::target::Target;
use leveret_api::{Definitions, Identity};
use leveret_client::{ClientError, Uri};

const GUEST_REMAINS: &str = "Warning: the old broker has no user guest, but the target has, because \
    an import removes nothing. Remove it with `leveret ctl delete_user guest`.";

/// Returns a warning if only the target has the user `guest`.
pub(super) async fn guest_warning(
    definitions: &Definitions,
    target: &Target,
) -> Option<&'static str> {
    let has_guest = definitions.users.as_ref()?.iter().any(|user| user.name == "guest");
    (!has_guest && target.get("/api/users/guest").await.is_ok()).then_some(GUEST_REMAINS)
}

/// Formats an error. If either broker has refused access, adds the command that grants it.
pub(super) async fn explain(error: &anyhow::Error, source: &Uri, target: &Target) -> String {
    let reason = format!("{error:#}");
    let lower = reason.to_ascii_lowercase();
    let is_refusal = lower.contains("access refused")
        || (lower.contains("access to ") && lower.contains("refused for user"));
    if !is_refusal {
        return reason;
    }
    if error.is::<ClientError>() {
        let grant = set_permissions(&source.vhost, &source.user);
        return format!("{reason}; at the old broker, run: rabbitmqctl {grant}");
    }
    let identity = target.read::<Identity>("/api/whoami").await;
    let grant = set_permissions(&source.vhost, identity.as_ref().map_or("USER", |it| &it.name));
    format!("{reason}; at the target, run: leveret ctl {grant}")
}

fn set_permissions(vhost: &str, user: &str) -> String {
    format!("set_permissions -p {} {} '.*' '.*' '.*'", shell_word(vhost), shell_word(user))
}

fn shell_word(word: &str) -> String {
    if word.chars().all(|letter| letter.is_ascii_alphanumeric() || "/_-.@".contains(letter)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_for_a_shell() {
        let command = set_permissions("anna's $shop", "a.b@c");
        assert_eq!(command, r"set_permissions -p 'anna'\''s $shop' a.b@c '.*' '.*' '.*'");
    }
}
