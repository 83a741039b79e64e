//! Verbs for users, permissions and user limits.

use super::password::password_or_stdin;
use super::request::{delete, delete_if_exists, put, send_all};
use super::{Options, path_segment};
use crate::failure::Failure;
use anyhow::{bail, ensure};
use clap::Subcommand;
use leveret_api::{
    AuthenticateRequest, PermissionRequest, TopicPermissionRequest, User, UserRequest, Words, read,
};
use leveret_client::http::Method;
use serde_json::json;

const USER_LIMITS: [&str; 2] = ["max-connections", "max-channels"];

/// Verbs for users and their permissions.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum UserVerb {
    /// Create a user without tags or permissions.
    AddUser {
        /// Name of the user.
        user: String,
        /// The password [default: read from standard input].
        password: Option<String>,
        /// Treat the password as a hash from `hash_password` or a definitions file.
        #[arg(long = "pre-hashed-password")]
        hashed: bool,
    },
    /// Delete a user and close the user's connections.
    DeleteUser {
        /// Name of the user.
        user: String,
    },
    /// Change a user's password.
    ChangePassword {
        /// Name of the user.
        user: String,
        /// The new password [default: read from standard input].
        password: Option<String>,
    },
    /// Exit with 0 if a user name and password are valid.
    AuthenticateUser {
        /// Name of the user.
        user: String,
        /// The password to check [default: read from standard input].
        password: Option<String>,
    },
    /// Remove a user's password, which disables password login.
    ClearPassword {
        /// Name of the user.
        user: String,
    },
    /// Replace a user's tags, which grant management access.
    SetUserTags {
        /// Name of the user.
        user: String,
        /// The new tags, such as administrator, monitoring, policymaker or management; give none to
        /// remove all tags.
        tags: Vec<String>,
    },
    /// Set a user's permissions in a virtual host.
    SetPermissions {
        /// Name of the user.
        user: String,
        /// Regular expression for the queues and exchanges that the user may declare and delete.
        configure: String,
        /// Regular expression for the resources that the user may write to, as by publishing.
        write: String,
        /// Regular expression for the resources that the user may read from, as by consuming.
        read: String,
    },
    /// Set a user's permissions in every existing virtual host.
    SetPermissionsGlobally {
        /// Name of the user.
        user: String,
        /// Regular expression for the queues and exchanges that the user may declare and delete.
        configure: String,
        /// Regular expression for the resources that the user may write to, as by publishing.
        write: String,
        /// Regular expression for the resources that the user may read from, as by consuming.
        read: String,
    },
    /// Revoke a user's access to a virtual host.
    ClearPermissions {
        /// Name of the user.
        user: String,
    },
    /// Restrict the routing keys a user may use on a topic exchange.
    SetTopicPermissions {
        /// Name of the user.
        user: String,
        /// Name of the topic exchange.
        exchange: String,
        /// Regular expression for the routing keys that the user may publish with.
        write: String,
        /// Regular expression for the routing keys that the user may bind with.
        read: String,
    },
    /// Remove a user's topic permissions in a virtual host.
    ClearTopicPermissions {
        /// Name of the user.
        user: String,
        /// Name of the topic exchange [default: all exchanges].
        exchange: Option<String>,
    },
    /// Set the connection and channel limits of a user.
    SetUserLimits {
        /// Name of the user.
        user: String,
        /// Limits as JSON, such as `{"max-connections": 10, "max-channels": 100}`.
        definition: String,
    },
    /// Remove one or all limits of a user.
    ClearUserLimits {
        /// Name of the user.
        user: String,
        /// The limit to remove: max-connections, max-channels or all.
        limit: String,
    },
}

impl UserVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let vhost = &options.vhost;
        let v = path_segment(&options.vhost);
        let (message, requests) = match self {
            Self::AddUser { user, password, hashed } => {
                return add(options, user, password.as_deref(), *hashed).await;
            }
            // rabbitmq: deleting a user that does not exist succeeds
            Self::DeleteUser { user } => (
                format!("Deleting user \"{user}\" ..."),
                vec![delete_if_exists(path("users", user))],
            ),
            Self::AuthenticateUser { user, password } => {
                return authenticate(options, user, &password_or_stdin(password.as_deref())?).await;
            }
            Self::ChangePassword { .. } | Self::ClearPassword { .. } | Self::SetUserTags { .. } => {
                return self.update(options).await;
            }
            Self::SetPermissions { user, configure, write, read } => (
                format!("Setting permissions for user \"{user}\" in vhost \"{vhost}\" ..."),
                vec![put(
                    path(&format!("permissions/{v}"), user),
                    &permissions([configure, write, read]),
                )],
            ),
            Self::SetPermissionsGlobally { user, configure, write, read } => {
                let body = permissions([configure, write, read]);
                let vhosts = options.names("/api/vhosts").await?;
                let of =
                    |vhost: &String| path(&format!("permissions/{}", path_segment(vhost)), user);
                (
                    format!("Setting permissions for user \"{user}\" in all virtual hosts ..."),
                    vhosts.iter().map(|vhost| put(of(vhost), &body)).collect(),
                )
            }
            Self::ClearPermissions { user } => (
                format!("Clearing permissions for user \"{user}\" in vhost \"{vhost}\" ..."),
                vec![delete_if_exists(path(&format!("permissions/{v}"), user))],
            ),
            Self::SetTopicPermissions { user, exchange, write, read } => (
                format!(
                    "Setting topic permissions on \"{exchange}\" for user \"{user}\" in vhost \"{vhost}\" ..."
                ),
                vec![put(
                    path(&format!("topic-permissions/{v}"), user),
                    &TopicPermissionRequest {
                        exchange: exchange.clone(),
                        write: write.clone(),
                        read: read.clone(),
                    },
                )],
            ),
            Self::ClearTopicPermissions { user, exchange } => {
                let of = path(&format!("topic-permissions/{v}"), user);
                let (of, on) = match exchange {
                    Some(name) => {
                        (format!("{of}/{}", path_segment(name)), format!(" on \"{name}\""))
                    }
                    None => (of, String::new()),
                };
                let message = format!(
                    "Clearing topic permissions{on} for user \"{user}\" in vhost \"{vhost}\" ..."
                );
                (message, vec![delete_if_exists(of)])
            }
            Self::SetUserLimits { user, definition } => (
                format!("Setting user limits to \"{definition}\" for user \"{user}\" ..."),
                super::policies::limits(definition, &path("user-limits", user), &USER_LIMITS)?,
            ),
            Self::ClearUserLimits { user, limit } => {
                let all = USER_LIMITS;
                let selected = all.iter().filter(|name| limit == "all" || **name == limit);
                let of = path("user-limits", user);
                let selected: Vec<_> =
                    selected.map(|name| delete(format!("{of}/{name}"))).collect();
                if selected.is_empty() {
                    bail!("unknown limit {limit}; expected {} or all", all.join(", "));
                }
                let what =
                    if limit == "all" { "all limits".into() } else { format!("\"{limit}\" limit") };
                (format!("Clearing {what} for user \"{user}\" ..."), selected)
            }
        };
        let result = send_all(options, &message, requests).await;
        self.name_missing(options, result).await
    }

    /// Replaces the API's error for permissions that cannot be set, which does not say whether the
    /// user or the vhost is missing.
    async fn name_missing(
        &self,
        options: &Options,
        result: anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if let Self::SetPermissions { user, .. }
        | Self::SetPermissionsGlobally { user, .. }
        | Self::SetTopicPermissions { user, .. } = self
            && result.is_err()
        {
            options.require(&path("users", user)).await?;
            options.require_vhost().await?;
        }
        result
    }

    /// Updates one attribute of a user and preserves the others.
    async fn update(&self, options: &Options) -> anyhow::Result<()> {
        let (message, user, changed) = match self {
            Self::ChangePassword { user, password } => (
                format!("Changing password for user \"{user}\" ..."),
                user,
                Change::Password(password_or_stdin(password.as_deref())?),
            ),
            Self::ClearPassword { user } => {
                (format!("Clearing password for user \"{user}\" ..."), user, Change::ClearPassword)
            }
            Self::SetUserTags { user, tags } => (
                format!("Setting tags for user \"{user}\" to [{}] ...", tags.join(", ")),
                user,
                Change::Tags(tags.join(",")),
            ),
            _ => return Ok(()),
        };
        options.print_info(&message);
        let path = path("users", user);
        let current = options.target.get(&path).await?;
        ensure!(current.is_object(), "the broker's response is not a user object");
        options.target.put(&path, &updated_user(read(&current), changed)).await
    }
}

/// Creates a user. Fails without changing a user that already exists.
async fn add(
    options: &Options,
    user: &str,
    password: Option<&str>,
    hashed: bool,
) -> anyhow::Result<()> {
    options.print_info(&format!("Adding user \"{user}\" ..."));
    let path = path("users", user);
    let password = password_or_stdin(password)?;
    let mut body = UserRequest { tags: Words::Text(String::new()), ..UserRequest::default() };
    if hashed {
        body.hashing_algorithm =
            algorithm_of(&password).map(|it| format!("rabbit_password_hashing_{it}"));
        body.password_hash = Some(password);
    } else {
        body.password = Some(password);
    }
    if options.target.call_optional(Method::GET, &path).await?.is_some() {
        return Err(Failure::refused(format!("User \"{user}\" already exists")).into());
    }
    options.target.put(&path, &body).await?;
    let done = "Done. Don't forget to grant the user permissions to some virtual hosts! See 'leveret ctl help set_permissions' to learn more.";
    if options.is_json() {
        options.print_result(done, json!({"node": options.node_name().await?, "status": "ok"}));
    }
    options.print_info(done);
    Ok(())
}

/// Returns the algorithm of a hash from `hash_password`, unless it is the API's default, SHA-256.
/// The lengths in base64 differ: the salt has 4 bytes with SHA-2, and 16 with PBKDF2.
fn algorithm_of(hash: &str) -> Option<&'static str> {
    match hash.len() {
        64 => Some("pbkdf2_sha256"),
        92 => Some("sha512"),
        _ => None,
    }
}

async fn authenticate(options: &Options, user: &str, password: &str) -> anyhow::Result<()> {
    options.print_info(&format!("Authenticating user \"{user}\" ..."));
    if !is_valid_login(options, user, password).await? {
        let text =
            format!("failed to authenticate user \"{user}\": user '{user}' - invalid credentials");
        return Err(Failure::bad_data(text).into());
    }
    options.print_result("Success", json!({}));
    Ok(())
}

/// Returns whether the broker accepts a user and password. Fails if it could not be asked.
pub(super) async fn is_valid_login(
    options: &Options,
    user: &str,
    password: &str,
) -> anyhow::Result<bool> {
    let body = AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
    match options.target.post("/api/leveret/authenticate", &body).await {
        Ok(_) => Ok(true),
        Err(error) if error.to_string().ends_with(" - invalid credentials") => Ok(false),
        Err(error) => Err(error),
    }
}

/// A change to one of a user's fields.
enum Change {
    Password(String),
    ClearPassword,
    Tags(String),
}

/// Builds the PUT body that changes one of a user's current fields.
fn updated_user(current: User, change: Change) -> UserRequest {
    let mut body = UserRequest {
        password: None,
        // A broker may hide the hash, and an empty one would clear the password.
        password_hash: Some(current.password_hash).filter(|hash| !hash.is_empty()),
        hashing_algorithm: Some(current.hashing_algorithm).filter(|name| !name.is_empty()),
        tags: current.tags.joined(),
    };
    match change {
        Change::Password(password) => (body.password, body.password_hash) = (Some(password), None),
        Change::ClearPassword => body.password_hash = Some(String::new()),
        Change::Tags(tags) => body.tags = Words::Text(tags),
    }
    body
}

fn permissions(patterns: [&String; 3]) -> PermissionRequest {
    let [configure, write, read] = patterns.map(String::clone);
    PermissionRequest { configure, write, read }
}

fn path(of: &str, user: &str) -> String {
    format!("/api/{of}/{}", path_segment(user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_preserves_the_other_user_fields() {
        let current = json!({"name": "u", "password_hash": "h", "hashing_algorithm": "a", "tags": ["x", "y"], "limits": {}});
        let fields = updated_user(read(&current), Change::Password("new".into()));
        assert_eq!(
            leveret_api::to_json(&fields),
            json!({"hashing_algorithm": "a", "tags": "x,y", "password": "new"})
        );
        let fields = updated_user(read(&current), Change::Tags("z".into()));
        assert_eq!(fields.password_hash.unwrap(), "h");
        let fields = updated_user(read(&json!({"name": "u"})), Change::Tags("z".into()));
        assert_eq!(fields.password_hash, None);
    }
}
