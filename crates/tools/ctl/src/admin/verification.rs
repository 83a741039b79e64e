//! The commands of version 2 that turn TLS peer verification on or off in the URIs of all shovels
//! or federation upstreams.

use super::Command;
use crate::verbs::path_segment;
use anyhow::{Context as _, ensure};
use leveret_api::{LinkStatus, read};
use leveret_client::http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

/// The options that name files on the broker's host, each with its URI parameter.
pub(super) const FILES: [(&str, &str); 3] = [
    ("node-local-ca-certificate-bundle-path", "cacertfile"),
    ("node-local-client-certificate-file-path", "certfile"),
    ("node-local-client-private-key-file-path", "keyfile"),
];

/// Characters that are percent-encoded in a file's path.
const ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_');

/// A query parameter and its encoded value.
type Setting = (&'static str, String);

/// One of the commands.
pub(super) struct Verification {
    enables: bool,
    component: &'static str,
    /// The key of the URIs in the parameter.
    key: &'static str,
    /// The path of the links' status, and the field that names the parameter there.
    status: (&'static str, &'static str),
}

impl Verification {
    pub(super) fn find(group: &str, command: &str) -> Option<Self> {
        let (action, uris) = command.split_once("_tls_peer_verification_for_all_")?;
        let (component, key, status) = match (group, uris) {
            ("shovels", "source_uris") => ("shovel", "src-uri", ("/shovels", "name")),
            ("shovels", "destination_uris") => ("shovel", "dest-uri", ("/shovels", "name")),
            ("federation", "upstreams") => {
                ("federation-upstream", "uri", ("/federation-links", "upstream"))
            }
            _ => return None,
        };
        let enables = action == "enable";
        (enables || action == "disable").then_some(Self { enables, component, key, status })
    }

    /// Sets each parameter whose URIs change. Stopped links are left out, because setting one
    /// starts it, and it may be running on another broker.
    pub(super) async fn apply(&self, command: &Command) -> anyhow::Result<()> {
        let settings = self.settings(command)?;
        let endpoint = &command.endpoint;
        let path = format!("/parameters/{}", self.component);
        let selected = format!("{path}{}", command.vhost_segment());
        let mut parameters = endpoint.json(Method::GET, &selected, None).await?;
        let links = endpoint.json(Method::GET, self.status.0, None).await?;
        let mut skipped = Vec::new();
        for parameter in parameters.as_array_mut().context("the response is not a list")? {
            let text = |field: &str| parameter[field].as_str().unwrap_or_default().to_owned();
            let vhost = text("vhost");
            let name = text("name");
            let Some(uris) = parameter.pointer_mut(&format!("/value/{}", self.key)) else {
                continue;
            };
            if !rewrite(uris, &settings) {
                continue;
            }
            let is_stopped = links.as_array().into_iter().flatten().any(|link| {
                read::<LinkStatus>(link).leveret_state == "stopped"
                    && link["vhost"] == vhost
                    && link[self.status.1] == name
            });
            let label = format!("\"{name}\" in vhost \"{vhost}\"");
            if is_stopped {
                skipped.push(label);
                continue;
            }
            let path = format!("{path}/{}/{}", path_segment(&vhost), path_segment(&name));
            let body = json!({"value": parameter["value"]});
            let response = endpoint.json(Method::PUT, &path, Some(&body)).await;
            response.with_context(|| format!("cannot update {label}"))?;
            command.report(&format!("Updated {} {label}", self.component));
        }
        ensure!(
            skipped.is_empty(),
            "stopped links are unchanged, because an update would start them: {}",
            skipped.join(", ")
        );
        Ok(())
    }

    fn settings(&self, command: &Command) -> anyhow::Result<Vec<Setting>> {
        if !self.enables {
            return Ok(vec![("verify", "verify_none".to_owned())]);
        }
        let mut settings = vec![("verify", "verify_peer".to_owned())];
        for (option, key) in FILES {
            let path = command.invocation.fields.get(option);
            let path = path.with_context(|| format!("--{option} is required"))?;
            settings.push((key, utf8_percent_encode(path, ESCAPES).to_string()));
        }
        Ok(settings)
    }
}

/// Applies the settings to a TLS URI, or to those of a list. Returns whether any has changed.
fn rewrite(uris: &mut Value, settings: &[Setting]) -> bool {
    match uris {
        Value::Array(uris) => {
            let mut has_changed = false;
            for uri in uris {
                has_changed |= rewrite(uri, settings);
            }
            has_changed
        }
        Value::String(uri) if uri.to_ascii_lowercase().starts_with("amqps://") => {
            let rewritten = with_settings(uri, settings);
            let has_changed = rewritten != *uri;
            *uri = rewritten;
            has_changed
        }
        _ => false,
    }
}

fn with_settings(uri: &str, settings: &[Setting]) -> String {
    let (base, query) = uri.split_once('?').unwrap_or((uri, ""));
    let mut query: Vec<String> =
        query.split('&').filter(|it| !it.is_empty()).map(str::to_owned).collect();
    for (key, value) in settings {
        // The first of a repeated parameter takes effect.
        let setting = format!("{key}={value}");
        match query.iter().position(|it| it.split('=').next() == Some(*key)) {
            Some(at) => query[at] = setting,
            None => query.push(setting),
        }
    }
    format!("{base}?{}", query.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tls_uris_change_and_they_keep_their_other_parameters() {
        let settings = [("verify", "verify_peer".to_owned()), ("keyfile", "/k".to_owned())];
        let mut uris =
            json!(["amqps://a:b@h?verify=verify_none&heartbeat=5", "amqps://i", "amqp://"]);
        assert!(rewrite(&mut uris, &settings));
        let expected = json!([
            "amqps://a:b@h?verify=verify_peer&heartbeat=5&keyfile=/k",
            "amqps://i?verify=verify_peer&keyfile=/k",
            "amqp://",
        ]);
        assert_eq!(uris, expected);
        assert!(!rewrite(&mut uris, &settings));
    }
}
