//! The startup banner: listen addresses, the default user and next steps.

use crate::config::LogFormat;
use crate::startup::{Protocol, ServerInfo};
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::SocketAddr;
use tracing::{info, warn};

/// Prints the banner, or logs a single line if the log format is JSON.
pub(crate) fn show(info: &ServerInfo, format: LogFormat, warning: Option<String>) {
    if format == LogFormat::Plain {
        let mut out = std::io::stdout().lock();
        // A closed stdout must not stop the broker.
        let _ = out.write_all(text(info).as_bytes()).and_then(|()| out.flush());
    } else {
        let listeners: Vec<String> = info
            .listeners
            .iter()
            .map(|(protocol, address)| format!("{} {address}", protocol.name()))
            .collect();
        info!(
            node = info.node_name,
            data_dir = %info.data_dir.display(),
            listeners = listeners.join(", "),
            "leveret is ready"
        );
    }
    if let Some(warning) = warning {
        warn!("{warning}");
    }
}

fn text(info: &ServerInfo) -> String {
    let mut text = format!(
        "\nleveret {} is ready: node {}, data in {}\n\n",
        env!("CARGO_PKG_VERSION"),
        info.node_name,
        info.data_dir.display()
    );
    for (protocol, address) in &info.listeners {
        let (label, url) = label_and_url(info, *protocol, *address);
        // Writing into a String cannot fail.
        let _ = writeln!(text, "  {label:<12}{url}{}", wildcard_note(*address));
    }
    text.push('\n');
    text.push_str(&login_hint(info));
    text.push_str(
        "  Stop with Ctrl-C or SIGTERM. List all settings with: leveret config reference\n\n",
    );
    text
}

/// Returns the label and URL of a listener.
fn label_and_url(
    info: &ServerInfo,
    protocol: Protocol,
    address: SocketAddr,
) -> (&'static str, String) {
    let (prefix, metrics) = (&info.management_prefix, &info.metrics_path);
    let authority = if address.ip().is_unspecified() {
        format!("localhost:{}", address.port())
    } else {
        address.to_string()
    };
    match protocol {
        Protocol::Amqp => ("AMQP", format!("amqp://{authority}")),
        Protocol::Amqps => ("AMQP, TLS", format!("amqps://{authority}")),
        Protocol::Http => ("Management", format!("http://{authority}{prefix}/")),
        Protocol::Https => ("Management", format!("https://{authority}{prefix}/")),
        Protocol::Prometheus => ("Metrics", format!("http://{authority}{metrics}")),
        Protocol::PrometheusTls => ("Metrics", format!("https://{authority}{metrics}")),
    }
}

fn wildcard_note(address: SocketAddr) -> &'static str {
    if address.ip().is_unspecified() { "  (all interfaces)" } else { "" }
}

fn login_hint(info: &ServerInfo) -> String {
    let user = &info.default_user;
    if user.is_empty() {
        return "  Internal users cannot log in; auth.backends does not list them.\n".to_owned();
    }
    let ctl = &info.ctl_options;
    let password = if info.well_known_password { " (password: guest)" } else { "" };
    if info.loopback_only {
        return format!(
            "  User {user}{password} may log in from this machine only. For remote clients, add a user:\n  \
             leveret ctl{ctl} add_user NAME PASSWORD\n  leveret ctl{ctl} set_permissions NAME '.*' '.*' '.*'\n"
        );
    }
    let advice = if info.well_known_password {
        ".\n  This is the default password: change it before exposing the broker to a network"
    } else {
        ""
    };
    format!("  User {user}{password} may log in from everywhere{advice}.\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(loopback_only: bool) -> ServerInfo {
        ServerInfo {
            node_name: "rabbit@hare".to_owned(),
            data_dir: "/var/lib/leveret".into(),
            default_user: "guest".to_owned(),
            well_known_password: true,
            loopback_only,
            ctl_options: " --data-dir /var/lib/leveret".to_owned(),
            management_prefix: String::new(),
            metrics_path: "/metrics".to_owned(),
            listeners: vec![
                (Protocol::Amqp, "0.0.0.0:5672".parse().unwrap()),
                (Protocol::Http, "127.0.0.1:15672".parse().unwrap()),
            ],
        }
    }

    #[test]
    fn banner_lists_addresses_and_default_user() {
        let text = text(&info(true));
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
        assert!(text(&info(false)).contains("This is the default password"));
    }
}
