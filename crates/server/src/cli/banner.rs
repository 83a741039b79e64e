//! The startup banner: listen addresses, the default user and next steps.

mod ready_lines;

use crate::config::LogFormat;
use crate::startup::services::{Listener, Role};
use crate::startup::{Server, ServerInfo};
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use tracing::{info, warn};

/// The default passwords of RabbitMQ's and Bitnami's images. No other password is ever printed.
const DEFAULT_PASSWORDS: [&str; 2] = ["guest", "bitnami"];

/// A stored user that the banner names.
struct Account {
    name: Arc<str>,
    /// The user's password, if it is one of [`DEFAULT_PASSWORDS`].
    default_password: Option<&'static str>,
    is_loopback_only: bool,
}

/// Prints the banner, or logs a single line if the log format is JSON. The lines that other
/// programs wait for follow in either format.
pub(crate) fn show(server: &Server, warning: Option<String>) {
    let info = server.info();
    let config = Arc::clone(&server.live.config.borrow());
    let mut printed = String::new();
    if config.log.format == LogFormat::Plain {
        let accounts = accounts(server, &info.default_user, &config.auth.loopback_users);
        printed = text(&info, &server.listeners(), &accounts);
    } else {
        let listeners: Vec<String> = server
            .listeners()
            .iter()
            .map(|Listener { kind, address }| format!("{} {address}", kind.name()))
            .collect();
        info!(
            node = info.node_name,
            data_dir = %info.data_dir.display(),
            listeners = listeners.join(", "),
            "leveret is ready"
        );
    }
    printed.push_str(&ready_lines::text(&info, config.log.format));
    print(&printed);
    if let Some(warning) = warning {
        warn!("{warning}");
    }
}

fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    // A closed stdout must not stop the broker.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// Returns the default user, and `guest` if it has a default password. The configuration only says
/// how a new broker begins, so both are looked up in the topology.
fn accounts(server: &Server, default_user: &str, loopback_users: &[String]) -> Vec<Account> {
    let mut users = Vec::new();
    server.node().with_topology(&mut |topology| {
        users.extend([default_user, "guest"].iter().filter_map(|it| topology.user(it)).cloned());
    });
    users.dedup_by(|a, b| a.name == b.name);
    let accounts = users.iter().filter_map(|user| {
        let hash = user.password.as_ref()?;
        Some(Account {
            name: Arc::clone(&user.name),
            default_password: DEFAULT_PASSWORDS.into_iter().find(|it| hash.verify(it.as_bytes())),
            is_loopback_only: loopback_users.iter().any(|name| **name == *user.name),
        })
    });
    accounts.filter(|it| *it.name == *default_user || it.default_password.is_some()).collect()
}

fn text(info: &ServerInfo, listeners: &[Listener], accounts: &[Account]) -> String {
    let mut text = format!(
        "\nleveret {} is ready: node {}, data in {}\n\n",
        env!("CARGO_PKG_VERSION"),
        info.node_name,
        info.data_dir.display()
    );
    for listener in listeners {
        let (label, url) = label_and_url(info, *listener);
        // Writing into a String cannot fail.
        let _ = writeln!(text, "  {label:<12}{url}{}", wildcard_note(listener.address));
    }
    text.push('\n');
    text.push_str(&login_hints(info, accounts));
    text.push_str(
        "  Stop with Ctrl-C or SIGTERM. List all settings with: leveret config reference\n\n",
    );
    text
}

/// Returns the label and URL of a listener.
fn label_and_url(info: &ServerInfo, Listener { kind, address }: Listener) -> (String, String) {
    let prefix = &info.management_prefix;
    let metrics = &info.metrics_path;
    let authority = if address.ip().is_unspecified() {
        format!("localhost:{}", address.port())
    } else {
        address.to_string()
    };
    let origin = format!("{}://{authority}", kind.scheme());
    match kind.role() {
        Role::Amqp | Role::WebAmqp(_) | Role::Protocol(_) | Role::Mqtt(_) | Role::Stream(_) => {
            (kind.title(), origin)
        }
        Role::Management => ("Management".to_owned(), format!("{origin}{prefix}/")),
        Role::Metrics => ("Metrics".to_owned(), format!("{origin}{metrics}")),
    }
}

fn wildcard_note(address: SocketAddr) -> &'static str {
    if address.ip().is_unspecified() { "  (all interfaces)" } else { "" }
}

fn login_hints(info: &ServerInfo, accounts: &[Account]) -> String {
    let ctl = &info.ctl_options;
    if info.default_user.is_empty() {
        "  Internal users cannot log in; auth.backends does not list them.\n".to_owned()
    } else if accounts.is_empty() {
        format!("  List the users with: leveret ctl{ctl} list_users\n")
    } else {
        accounts.iter().map(|account| login_hint(account, ctl)).collect()
    }
}

fn login_hint(account: &Account, ctl: &str) -> String {
    let user = &account.name;
    let password =
        account.default_password.map(|it| format!(" (password: {it})")).unwrap_or_default();
    if account.is_loopback_only {
        return format!(
            "  User {user}{password} may log in from this machine only. For remote clients, add a user:\n  \
             leveret ctl{ctl} add_user NAME PASSWORD\n  leveret ctl{ctl} set_permissions NAME '.*' '.*' '.*'\n"
        );
    }
    let advice = if account.default_password.is_some() {
        ".\n  This is the default password: change it before exposing the broker to a network"
    } else {
        ""
    };
    format!("  User {user}{password} may log in from everywhere{advice}.\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::startup::services::ListenerKind;

    fn banner(loopback_only: bool) -> String {
        let guest = Account {
            name: "guest".into(),
            default_password: Some("guest"),
            is_loopback_only: loopback_only,
        };
        let info = ServerInfo {
            node_name: "rabbit@hare".to_owned(),
            data_dir: "/var/lib/leveret".into(),
            default_user: "guest".to_owned(),
            well_known_password: true,
            loopback_only,
            ctl_options: " --data-dir /var/lib/leveret".to_owned(),
            management_prefix: String::new(),
            metrics_path: "/metrics".to_owned(),
            listeners: Vec::new(),
        };
        let listeners =
            [("amqp", "0.0.0.0:5672"), ("http", "127.0.0.1:15672")].map(|(name, address)| {
                let kind = ListenerKind::all().find(|kind| kind.name() == name).unwrap();
                Listener { kind, address: address.parse().unwrap() }
            });
        text(&info, &listeners, &[guest])
    }

    #[test]
    fn banner_lists_addresses_and_default_user() {
        let text = banner(true);
        for part in [
            "node rabbit@hare, data in /var/lib/leveret",
            "AMQP        amqp://localhost:5672  (all interfaces)\n",
            "Management  http://127.0.0.1:15672/\n",
            "leveret ctl --data-dir /var/lib/leveret add_user",
            "User guest (password: guest) may log in from this machine only",
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
        assert!(text.lines().all(|line| line.len() <= 100), "{text}");
    }

    #[test]
    fn banner_warns_about_remote_default_password() {
        assert!(banner(false).contains("This is the default password"));
    }
}
