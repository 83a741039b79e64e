//! Reads the variables, mounts and commands of a container in a pod's specification.

use super::container::Container;
use super::objects::{Data, Objects};
use crate::compose::VALUE_BYTES_MAX;
use crate::deployment::PLACEHOLDER;
use crate::paths::OWN_FILES;
use crate::report::Report;
use crate::yaml::{at, flag_at, items, text_at};
use crate::{commands, dockerfile, secrets};
use leveret_config::layout::HOME;
use leveret_text::decode_text;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// The probes and hooks of a container.
const HANDLERS: [&str; 5] =
    ["livenessProbe", "readinessProbe", "startupProbe", "lifecycle.postStart", "lifecycle.preStop"];

/// The kinds of volume that do not outlive their pod.
const TRANSIENT: [&str; 6] =
    ["configMap", "downwardAPI", "emptyDir", "ephemeral", "projected", "secret"];

/// Returns whether a container runs a broker. One with a broker's image may run its tools instead.
pub(super) fn is_broker(spec: &Value) -> bool {
    let line = words(&spec["command"]) + " " + &words(&spec["args"]);
    let starts_broker = ["rabbitmq-server", "entrypoint", "run.sh", "serve"];
    let is_tool = spec["ports"].is_null()
        && line.split_whitespace().next().is_some()
        && !starts_broker.iter().any(|word| line.contains(word));
    // A derived image may have any name.
    let has_port = items(&spec["ports"]).iter().any(|port| port["containerPort"] == "5672");
    let is_derived = has_port && text_at(spec, "name").contains("rabbit");
    is_derived || (dockerfile::is_broker(text_at(spec, "image")) && !is_tool)
}

/// Returns the command of a container, and those of its probes and hooks.
pub(super) fn command_lines(spec: &Value) -> Vec<String> {
    let handlers = HANDLERS.iter().map(|path| words(at(at(spec, path), "exec.command")));
    handlers.chain([words(&spec["command"]) + " " + &words(&spec["args"])]).collect()
}

fn words(list: &Value) -> String {
    items(list).iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
}

/// Adds the container `spec` of `pod`. `claims` are the volume claim templates of a StatefulSet.
pub(super) fn add(
    container: &mut Container,
    (pod, spec): (&Value, &Value),
    claims: &[Value],
    objects: &Objects<'_>,
    report: &mut Report,
) {
    let mut reader = Reader { container, objects, report };
    reader.container.set("HOSTNAME", &objects.pod_name());
    items(&spec["envFrom"]).iter().for_each(|source| reader.add_variables(source));
    items(&spec["env"]).iter().for_each(|entry| reader.add_variable(entry));
    for mount in items(&spec["volumeMounts"]) {
        let name = text_at(mount, "name");
        let is_claimed = claims.iter().any(|claim| text_at(claim, "metadata.name") == name);
        let volume = if is_claimed {
            None
        } else {
            items(&pod["volumes"]).iter().find(|it| text_at(it, "name") == name)
        };
        reader.add_mount(mount, volume, is_claimed);
    }
    if !items(&pod["initContainers"]).is_empty() || !items(&spec["command"]).is_empty() {
        reader.add_copied_files(pod);
    }
    for line in command_lines(spec) {
        dockerfile::command(&line, &mut container.deployment, report);
    }
    for line in items(&pod["initContainers"]).iter().flat_map(command_lines) {
        container.deployment.plugins.extend(commands::enabled_plugins(&line));
    }
}

struct Reader<'a> {
    container: &'a mut Container,
    objects: &'a Objects<'a>,
    report: &'a mut Report,
}

impl Reader<'_> {
    /// Adds an entry of `envFrom`.
    fn add_variables(&mut self, source: &Value) {
        for (key, kind) in [("configMapRef", "ConfigMap"), ("secretRef", "Secret")] {
            let data = source.get(key).and_then(|reference| self.data(kind, reference));
            for (name, value) in data.unwrap_or_default() {
                let name = format!("{}{name}", text_at(source, "prefix"));
                self.container.set(&name, &decode_text(&value));
            }
        }
    }

    /// Adds an entry of `env`.
    fn add_variable(&mut self, entry: &Value) {
        let name = text_at(entry, "name");
        let from = &entry["valueFrom"];
        let references = [("configMapKeyRef", "ConfigMap"), ("secretKeyRef", "Secret")];
        let reference = references.iter().find_map(|(key, kind)| Some((from.get(key)?, *kind)));
        let value = if let Some((reference, kind)) = reference {
            let data = self.data(kind, reference).unwrap_or_default();
            let found = data.get(text_at(reference, "key")).map(|it| decode_text(it).into_owned());
            found.or_else(|| secrets::is_login(name).then(|| PLACEHOLDER.to_owned()))
        } else if from.is_null() {
            Some(expand(text_at(entry, "value"), &self.container.deployment.variables))
        } else {
            Some(match text_at(from, "fieldRef.fieldPath") {
                "metadata.name" => self.objects.pod_name(),
                "metadata.namespace" => self.objects.namespace().to_owned(),
                // An address for documentation.
                path if path.contains("IP") => "192.0.2.1".to_owned(),
                _ => PLACEHOLDER.to_owned(),
            })
        };
        match value {
            Some(value) => self.container.set(name, &value),
            None => self.container.is_partial = true,
        }
    }

    fn add_mount(&mut self, mount: &Value, volume: Option<&Value>, is_claimed: bool) {
        let target = text_at(mount, "mountPath");
        let part = text_at(mount, "subPath");
        self.container.add_mount_point(target);
        let is_kept = |volume: &Value| TRANSIENT.iter().all(|kind| volume.get(kind).is_none());
        if is_claimed || volume.is_some_and(is_kept) {
            self.container.deployment.volumes.push(target.into());
        }
        for (name, bytes) in volume.map(|volume| self.files(volume)).unwrap_or_default() {
            if let Ok(below) = Path::new(&name).strip_prefix(part) {
                self.container.add_file(Path::new(target).join(below), bytes);
            }
        }
    }

    /// Adds the files that a script would copy: ConfigMaps are read-only, so many pods copy them to
    /// RabbitMQ's directory before the broker starts.
    fn add_copied_files(&mut self, pod: &Value) {
        self.container.is_partial = true;
        for volume in items(&pod["volumes"]) {
            for (name, bytes) in self.files(volume) {
                if !OWN_FILES.contains(&&*name) {
                    self.container.add_loose_file(&name, bytes);
                } else if name == "enabled_plugins" {
                    self.container.add_plugins(&decode_text(&bytes));
                } else if !self.container.has_own_file(&name) {
                    let broker = &self.container.deployment.name;
                    self.report.skip(&format!(
                        "{broker}: the scripts that prepare {name}, which is taken as copied to {HOME}"
                    ));
                    self.container.add_file(Path::new(HOME).join(name), bytes);
                }
            }
        }
    }

    /// Returns the files of a volume by their relative paths.
    fn files(&mut self, volume: &Value) -> Data {
        let mut files = Data::new();
        for source in items(at(volume, "projected.sources")).iter().chain([volume]) {
            for (key, kind) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
                let Some(data) = source.get(key).and_then(|it| self.data(kind, it)) else {
                    continue;
                };
                let selected = items(&source[key]["items"]);
                files.extend(selected.iter().filter_map(|item| {
                    Some((
                        text_at(item, "path").to_owned(),
                        data.get(text_at(item, "key"))?.clone(),
                    ))
                }));
                if selected.is_empty() {
                    files.extend(data);
                }
            }
        }
        files
    }

    /// Returns the data of the object that `reference` names.
    fn data(&mut self, kind: &str, reference: &Value) -> Option<Data> {
        let name = reference.get("secretName").unwrap_or_else(|| &reference["name"]).as_str()?;
        let data = self.objects.data(kind, name);
        match &data {
            Some(data) if kind == "Secret" => {
                let values = data.values().map(|bytes| decode_text(bytes).trim().to_owned());
                self.container.deployment.secrets.extend(values);
            }
            None if flag_at(reference, "optional") != Some(true) => {
                self.container.miss(&format!("{kind} {name}"), self.report);
            }
            _ => {}
        }
        data
    }
}

/// Replaces `$(NAME)` with an earlier variable, and `$$` with `$`. An unknown name stays. The
/// expansion ends at [`VALUE_BYTES_MAX`].
fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    let mut result = String::new();
    let mut rest = text;
    while result.len() <= VALUE_BYTES_MAX
        && let Some((before, after)) = rest.split_once('$')
    {
        let named = after.strip_prefix('(').and_then(|inner| inner.split_once(')'));
        let known = named.and_then(|(name, tail)| Some((variables.get(name)?.as_str(), tail)));
        let (value, tail) =
            known.unwrap_or_else(|| ("$", after.strip_prefix('$').unwrap_or(after)));
        result.extend([before, value]);
        rest = tail;
    }
    result + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_expanded_as_by_kubernetes_and_within_a_limit() {
        let mut variables = BTreeMap::from([("A".to_owned(), "1".to_owned())]);
        assert_eq!(expand("$(A)-$$(A)-$(B)-$A-$", &variables), "1-$(A)-$(B)-$A-$");
        for _ in 0..64 {
            variables.insert("A".to_owned(), expand("$(A)$(A)", &variables));
        }
        assert!(variables["A"].len() < 3 * VALUE_BYTES_MAX);
    }
}
