//! Finds the brokers in Kubernetes manifests and Helm values.
//!
//! | Module | Job |
//! |---|---|
//! | `objects` | finds a ConfigMap or Secret by its name |
//! | `pod` | reads the variables, mounts and commands of a pod's container |
//! | `operator` | translates a `RabbitmqCluster` |
//! | `releases` | merges the values of a release of Flux, Argo CD and others |
//! | `references` | lists the documents that no reader understands as not examined |
//! | `values` | translates the values of a chart |
//! | `container` | holds the result, and writes its files for the configuration loader |

mod container;
mod objects;
mod operator;
mod pod;
mod references;
mod releases;
mod values;

#[cfg(test)]
mod tests;

use super::paths::{directory_of, lower_name};
use super::report::Report;
use super::yaml::{self, at, items, pairs, text_at};
use super::{Host, LazyFile, commands, compose, dockerfile};
use container::Container;
use leveret_config::files::has_extension;
use objects::Objects;
use serde_json::Value;
use std::cell::Cell;
use std::path::{Path, PathBuf};

/// The paths of the pod's specification in a Pod, a workload and a CronJob.
const POD_PATHS: [&str; 3] = ["spec", "spec.template.spec", "spec.jobTemplate.spec.template.spec"];

/// A YAML document, or an item of a `List`.
struct Document {
    file: PathBuf,
    root: Value,
    /// Whether the findings cover it.
    is_read: Cell<bool>,
}

impl Document {
    fn new(file: &Path, root: Value) -> Self {
        Self { file: file.to_owned(), root, is_read: Cell::new(false) }
    }

    fn kind(&self) -> &str {
        text_at(&self.root, "kind")
    }

    fn name(&self) -> &str {
        text_at(&self.root, "metadata.name")
    }

    fn label(&self) -> String {
        match self.kind() {
            "" => self.file.display().to_string(),
            kind => format!("{kind} {} in {}", self.name(), self.file.display()),
        }
    }
}

/// The documents of the examined files.
#[derive(Default)]
pub(super) struct Manifests {
    documents: Vec<Document>,
    /// The reasons why files that mention RabbitMQ could not be read.
    unread: Vec<String>,
}

impl Manifests {
    /// Adds a file, if it is YAML or a manifest in JSON. `is_named` is whether the user named it.
    pub(super) fn add_file(&mut self, file: &LazyFile<'_>, is_named: bool) {
        let path = file.path;
        let is_yaml = has_extension(path, "yaml") || has_extension(path, "yml");
        let is_template = [".yaml.", ".yml."].iter().any(|it| lower_name(path).contains(it));
        if !(is_yaml || is_template || is_named || has_extension(path, "json")) {
            return;
        }
        match file.text() {
            Ok(text) if is_yaml || text.contains("apiVersion") => {
                self.add_text(path, text, is_named)
            }
            Err(error) if is_yaml => self.unread.push(format!("{}: {error}", path.display())),
            _ => {}
        }
    }

    /// Adds the documents of a text.
    pub(super) fn add_text(&mut self, path: &Path, text: &str, is_named: bool) {
        let parsed = yaml::parse(text);
        let has_kind = text.lines().any(|line| line.starts_with("kind:"));
        let is_template = match &parsed {
            Ok(documents) => documents.iter().any(has_placeholders),
            Err(_) => text.contains("{{") || text.contains("{%"),
        };
        let mentions = |text: &str| text.to_ascii_lowercase().contains("rabbit");
        let is_relevant = is_named || mentions(text) || mentions(&path.to_string_lossy());
        match parsed {
            Ok(documents) if !is_template => {
                documents.into_iter().for_each(|it| self.add(path, it))
            }
            _ if !is_relevant => {}
            Err(error) if !is_template => {
                self.unread.push(format!("{} is not valid YAML: {error}", path.display()));
            }
            // Values may have template expressions in their strings, and Ansible's tasks too.
            Err(error) if !has_kind => {
                if is_named || lower_name(path).contains("values") {
                    let path = path.display();
                    self.unread.push(format!("{path} is a template or not valid YAML: {error}"));
                }
            }
            _ => {
                let directory = directory_of(path);
                let is_chart = lower_name(directory) == "templates";
                self.unread.push(format!(
                    "{}: templates must be rendered first, as in `helm template CHART -f VALUES | \
                     leveret doctor -`",
                    if is_chart { directory } else { path }.display()
                ));
            }
        }
    }

    fn add(&mut self, path: &Path, mut root: Value) {
        if text_at(&root, "kind").ends_with("List")
            && let Value::Array(items) = root["items"].take()
        {
            items.into_iter().for_each(|item| self.add(path, item));
        } else if root.is_object() {
            self.documents.push(Document::new(path, root));
        }
    }

    /// Returns whether a file is one of Compose, by its contents or else by its name.
    pub(super) fn is_compose(&self, path: &Path) -> bool {
        if !has_extension(path, "yaml") && !has_extension(path, "yml") {
            return false;
        }
        let mut documents = self.documents.iter().filter(|document| document.file == path);
        let has_manifest = documents.clone().any(|document| !document.kind().is_empty());
        !has_manifest && (compose::is_named(path) || documents.any(has_services))
    }

    /// Returns the reason why the first unread file could not be read.
    pub(super) fn first_unread(&self) -> Option<&str> {
        self.unread.first().map(String::as_str)
    }

    /// Adds the findings, and returns the number of brokers. `is_named` is whether the user named
    /// the file, which is then taken for a chart's values on less evidence.
    ///
    /// # Errors
    /// Fails if the files of a container cannot be written to a temporary directory.
    pub(super) fn examine(
        &self,
        is_named: bool,
        host: Host,
        report: &mut Report,
    ) -> anyhow::Result<usize> {
        self.unread.iter().for_each(|reason| report.skip(reason));
        let mut n_brokers = 0;
        // Releases come first, because a file of values that one includes is not a whole.
        for document in &self.documents {
            let objects = Objects::seen_from(document, &self.documents);
            let containers = values::of_releases(document, &objects, report);
            n_brokers += examine_all(document, containers, host, report)?;
        }
        for document in &self.documents {
            let objects = Objects::seen_from(document, &self.documents);
            let containers = Self::of_document(document, is_named, &objects, report);
            n_brokers += examine_all(document, containers, host, report)?;
        }
        for document in self.documents.iter().filter(|document| !document.is_read.get()) {
            let is_compose = compose::is_named(&document.file) || has_services(document);
            // Compose files are read from disk, so one on standard input has no reader.
            if !(is_compose && document.kind().is_empty() && document.file.is_file()) {
                references::report_unread(document, report);
            }
        }
        Ok(n_brokers)
    }

    /// Describes the brokers of a manifest or of a file of values.
    fn of_document(
        document: &Document,
        is_named: bool,
        objects: &Objects<'_>,
        report: &mut Report,
    ) -> Vec<Container> {
        match document.kind() {
            "" if document.is_read.get() => Vec::new(),
            "" => values::of_file(document, is_named, objects, report),
            "RabbitmqCluster" => vec![operator::read(document, objects, report)],
            _ => workload(document, objects, report),
        }
    }
}

/// Adds the findings for the brokers of a document, and returns their number.
fn examine_all(
    document: &Document,
    containers: Vec<Container>,
    host: Host,
    report: &mut Report,
) -> anyhow::Result<usize> {
    let n_brokers = containers.len();
    for container in containers {
        document.is_read.set(true);
        container.examine(host, report)?;
    }
    Ok(n_brokers)
}

/// Returns whether a document has the services of Compose. Charts and CI systems use the key too.
fn has_services(document: &Document) -> bool {
    let is_compose_key = |key: &str| {
        key.starts_with("x-")
            || [
                "configs", "include", "name", "networks", "secrets", "services", "version",
                "volumes",
            ]
            .contains(&key)
    };
    !lower_name(&document.file).contains("values")
        && document.root["services"].is_object()
        && pairs(&document.root).all(|(key, _)| is_compose_key(key))
}

/// Returns whether a manifest has template expressions that happen to be valid YAML.
fn has_placeholders(root: &Value) -> bool {
    let containers = POD_PATHS.iter().flat_map(|path| items(&at(root, path)["containers"]));
    let mut names =
        containers.map(|it| text_at(it, "image")).chain([text_at(root, "metadata.name")]);
    root.get("kind").is_some()
        && names.any(|name| name.contains("{{"))
        // These objects have templates of their own.
        && !matches!(text_at(root, "kind"), "ApplicationSet" | "Workflow" | "WorkflowTemplate")
}

/// Describes the brokers of a pod or workload. Other containers with a broker's image run tools.
fn workload(document: &Document, objects: &Objects<'_>, report: &mut Report) -> Vec<Container> {
    let Some(pod) = POD_PATHS
        .iter()
        .map(|path| at(&document.root, path))
        .find(|pod| pod["containers"].is_array() && !document.kind().is_empty())
    else {
        return Vec::new();
    };
    let mut brokers = Vec::new();
    let has_image = |spec: &&Value| dockerfile::is_broker(text_at(spec, "image"));
    for spec in items(&pod["containers"]).iter().filter(|spec| pod::is_broker(spec)) {
        let mut container = Container::new(document.label(), text_at(spec, "image"));
        container.set_replicas(text_at(&document.root, "spec.replicas"));
        let claims = items(at(&document.root, "spec.volumeClaimTemplates"));
        pod::add(&mut container, (pod, spec), claims, objects, report);
        brokers.push(container);
    }
    let others = items(&pod["containers"]).iter().filter(|spec| !pod::is_broker(spec));
    for spec in others.chain(items(&pod["initContainers"])).filter(has_image) {
        document.is_read.set(true);
        for line in pod::command_lines(spec) {
            commands::in_container(&line, &document.label(), report);
        }
    }
    brokers
}
