//! Reads the broker services of a Compose file: their variables, mounts and builds.

use super::deployment::{Deployment, PLACEHOLDER};
use super::paths::{directory_of, joined, lower_name};
use super::report::Report;
use super::yaml::{self, pairs};
use super::{dockerfile, secrets};
use anyhow::Context as _;
use leveret_config::files::{Files, Mount, has_extension};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The maximum length of an expanded value, which is the limit of a variable on Linux. A file with
/// a longer one counts as unreadable.
pub(super) const VALUE_BYTES_MAX: usize = 128 * 1024;

type Variables = BTreeMap<String, String>;

pub(super) fn is_named(path: &Path) -> bool {
    let name = lower_name(path);
    (has_extension(path, "yml") || has_extension(path, "yaml"))
        && (name.contains("compose") || name.contains("stack"))
}

/// Describes the brokers of a file, and adds the Dockerfiles that they build to `built`.
///
/// # Errors
/// Fails if a file that mentions RabbitMQ is not valid YAML.
pub(super) fn read(
    path: &Path,
    built: &mut Vec<PathBuf>,
    report: &mut Report,
) -> anyhow::Result<Vec<Deployment>> {
    let text = Files::default().read(path)?.text;
    let documents = match yaml::parse(&text) {
        Err(_) if !text.to_ascii_lowercase().contains("rabbit") => return Ok(Vec::new()),
        parsed => parsed.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let root = documents.into_iter().next().unwrap_or_default();
    let directory = directory_of(path);
    let mut variables = read_variables(&directory.join(".env")).unwrap_or_default();
    variables.insert("PWD".to_owned(), ".".to_owned());
    let project = Project { root: &root, directory, variables };
    // Files of version 1 have their services at the top.
    let services = pairs(root.get("services").unwrap_or(&root));
    let mut brokers = Vec::new();
    for (name, service) in services {
        let label = format!("{name} in {}", path.display());
        if let Some(mut broker) = project.image(service, built, report) {
            for key in ["extends", "post_start", "volumes_from"] {
                if service.get(key).is_some() {
                    report.skip(&format!("{label}: its `{key}`"));
                }
            }
            broker.name = label;
            project.add_variables(service, &mut broker, report);
            project.add_mounts(service, &mut broker, report);
            let check = service.get("healthcheck").and_then(|check| check.get("test"));
            for command in [service.get("command"), service.get("entrypoint"), check] {
                let words: Vec<_> = items(command).filter_map(|it| project.text(it)).collect();
                dockerfile::command(&words.join(" "), &mut broker, report);
            }
            brokers.push(broker);
        } else if resembles_broker(name, service) {
            report.skip(&format!("{label}: it may be a broker, but names no image of RabbitMQ"));
        }
    }
    for included in items(root.get("include")) {
        let names = items(Some(included.get("path").unwrap_or(included))).filter_map(Value::as_str);
        for name in names.filter(|name| !joined(directory, name).exists()) {
            report.skip(&format!("{name}, which {} includes: it is not here", path.display()));
        }
    }
    let n_brokers = brokers.len();
    brokers.iter_mut().for_each(|broker| broker.n_brokers = n_brokers);
    report_shared_data(&brokers, report);
    Ok(brokers)
}

/// Returns whether a service may be a broker with a derived image, or add to one in another file.
fn resembles_broker(name: &str, service: &Value) -> bool {
    let texts = |key: &str| items(service.get(key)).filter_map(Value::as_str);
    let is_amqp = |port: &str| port.trim_end_matches("/tcp").rsplit(':').next() == Some("5672");
    let has_no_image = service.get("image").is_none();
    let has_variable = texts("image").any(|image| image.contains('$'));
    let extended = yaml::text_at(service, "extends.service");
    ((has_no_image || has_variable)
        && [name, extended].into_iter().any(dockerfile::suggests_broker))
        || texts("image").any(dockerfile::suggests_broker)
        || texts("ports").chain(texts("expose")).any(is_amqp)
        || texts("volumes").any(|mount| mount.contains(":/etc/rabbitmq"))
}

/// Reports brokers with one bind mount for their data. RabbitMQ keeps them apart by node name.
fn report_shared_data(brokers: &[Deployment], report: &mut Report) {
    let data = |broker: &Deployment| {
        let own = ["LEVERET_DATA_DIR", "RABBITMQ_MNESIA_BASE", "RABBITMQ_MNESIA_DIR"];
        if own.iter().any(|name| broker.variables.contains_key(*name)) {
            return None;
        }
        let mount = |at: &str| broker.mounts.iter().find(|it| it.target == Path::new(at));
        let mount = mount("/var/lib/rabbitmq/mnesia").or_else(|| mount("/var/lib/rabbitmq"))?;
        mount.source.clone()
    };
    for broker in brokers {
        let source = data(broker);
        if source.is_some() && brokers.iter().filter(|it| data(it) == source).count() > 1 {
            let summary = "these brokers share a data directory, so only one of them starts";
            let next = "give each its own mount, or its own RABBITMQ_MNESIA_DIR in the shared one";
            report.lacks("data", summary, next).at(&broker.name);
        }
    }
}

/// Reads an environment file, or returns `None` if it cannot be read.
pub(super) fn read_variables(path: &Path) -> Option<Variables> {
    let text = Files::default().read(path).ok()?.text;
    let mut variables = Variables::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        let Some((name, value)) = line.trim_start_matches("export ").split_once('=') else {
            continue;
        };
        let value = value.trim();
        let quoted = |quote| Some(value.strip_prefix(quote)?.rsplit_once(quote)?.0);
        let value = quoted('\'').map_or_else(
            || {
                let bare = value.split_once(" #").map_or(value, |(before, _)| before.trim_end());
                interpolate(quoted('"').unwrap_or(bare), &variables)
            },
            str::to_owned,
        );
        if value.len() > VALUE_BYTES_MAX {
            return None;
        }
        variables.insert(name.trim().to_owned(), value);
    }
    Some(variables)
}

/// A Compose file with the variables of its `.env`.
struct Project<'a> {
    root: &'a Value,
    directory: &'a Path,
    variables: Variables,
}

impl Project<'_> {
    /// Describes the image of a service, if that is a broker.
    fn image(
        &self,
        service: &Value,
        built: &mut Vec<PathBuf>,
        report: &mut Report,
    ) -> Option<Deployment> {
        let from_build = service.get("build").and_then(|build| {
            let context = self.text(build).or_else(|| self.field(build, "context"));
            let context = joined(self.directory, &context.unwrap_or_default());
            let file = self.field(build, "dockerfile");
            let file = joined(&context, file.as_deref().unwrap_or("Dockerfile"));
            let deployment = dockerfile::read(&file, &context, report);
            built.push(file);
            deployment
        });
        from_build.or_else(|| {
            let image = self.field(service, "image").filter(|it| dockerfile::is_broker(it))?;
            Some(Deployment { image, ..Deployment::default() })
        })
    }

    fn add_variables(&self, service: &Value, broker: &mut Deployment, report: &mut Report) {
        let files = items(service.get("env_file"));
        for file in files.filter_map(|it| self.text(it).or_else(|| self.field(it, "path"))) {
            let path = joined(self.directory, &file);
            match read_variables(&path) {
                Some(variables) => broker.variables.extend(variables),
                None => report.skip(&format!("{}: the file is missing", path.display())),
            }
        }
        let environment = service.get("environment");
        let listed = items(environment).filter_map(|item| self.text(item)).map(|item| {
            let (name, value) = item.split_once('=').map_or((&*item, None), |(n, v)| (n, Some(v)));
            (name.to_owned(), value.map(str::to_owned))
        });
        let mapped = environment.into_iter().flat_map(pairs);
        let mapped = mapped.map(|(name, value)| (name.to_owned(), self.text(value)));
        for (name, value) in listed.chain(mapped) {
            // A name without a value takes that of the project.
            let value =
                value.unwrap_or_else(|| interpolate(&format!("${{{name}}}"), &self.variables));
            broker.variables.insert(name, value);
        }
        let is_named = broker
            .variables
            .keys()
            .any(|name| name.starts_with("RABBITMQ_NODE") && name.ends_with("NAME"));
        if let Some(host) = self.field(service, "hostname")
            && !is_named
        {
            broker.variables.insert("RABBITMQ_NODENAME".to_owned(), format!("rabbit@{host}"));
        }
    }

    fn add_mounts(&self, service: &Value, broker: &mut Deployment, report: &mut Report) {
        let mut mounts: Vec<(String, Option<String>)> = Vec::new();
        for volume in items(service.get("volumes")) {
            let short = self.text(volume).unwrap_or_default();
            let (source, target) = match short.split(':').collect::<Vec<_>>()[..] {
                [""] => (self.field(volume, "source"), self.field(volume, "target")),
                [source, target, ..] => (Some(source.to_owned()), Some(target.to_owned())),
                _ => (None, Some(short.clone())),
            };
            let Some(target) = target else { continue };
            if source.is_some() {
                broker.volumes.push(PathBuf::from(&target));
            }
            // Any other source is the name of a volume.
            let is_path = |source: &String| source.starts_with('.') || source.contains('/');
            mounts.push((target, source.filter(is_path)));
        }
        for (kind, directory) in [("configs", "/"), ("secrets", "/run/secrets")] {
            for item in items(service.get(kind)) {
                let Some(name) = self.text(item).or_else(|| self.field(item, "source")) else {
                    continue;
                };
                let target =
                    Path::new(directory).join(self.field(item, "target").as_ref().unwrap_or(&name));
                let file = self.root.get(kind).and_then(|all| self.field(all.get(&name)?, "file"));
                if file.is_none() {
                    report.skip(&format!("{name} in {kind}: its content is not in a file"));
                }
                mounts.push((target.to_string_lossy().into_owned(), file));
            }
        }
        for (target, source) in mounts {
            let source = source.map(|source| joined(self.directory, &source));
            // Docker creates the directories for data and logs.
            let is_input = !target.starts_with("/var/") && !target.contains("mnesia");
            if let Some(missing) = source.as_ref().filter(|source| is_input && !source.exists()) {
                report.skip(&format!("{}: the source of a mount is missing", missing.display()));
            }
            broker.mounts.push(Mount { target: target.into(), source });
        }
    }

    fn field(&self, map: &Value, key: &str) -> Option<String> {
        self.text(map.get(key)?)
    }

    /// Returns a scalar with its variables replaced.
    fn text(&self, value: &Value) -> Option<String> {
        Some(interpolate(value.as_str()?, &self.variables))
    }
}

/// Replaces `$NAME`, `${NAME}` and `${NAME:-DEFAULT}`. An unset credential gets a stand-in, because
/// such values are kept out of repositories.
pub(super) fn interpolate(text: &str, variables: &Variables) -> String {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let mut result = String::new();
    let mut rest = text;
    while result.len() <= VALUE_BYTES_MAX
        && let Some((before, after)) = rest.split_once('$')
    {
        result.push_str(before);
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let bare = || after.split_at(after.find(|letter| !is_name(letter)).unwrap_or(after.len()));
        let (inside, behind) = braced.unwrap_or_else(bare);
        let (name, operator) =
            inside.split_at(inside.find(|it| !is_name(it)).unwrap_or(inside.len()));
        rest = behind;
        if name.is_empty() {
            result.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
            continue;
        }
        let default = operator.trim_start_matches(':').strip_prefix('-');
        let is_credential = secrets::is_login(name);
        let set = variables.get(name).map(String::as_str).filter(|value| !value.is_empty());
        result.push_str(set.or(default).unwrap_or(if is_credential { PLACEHOLDER } else { "" }));
    }
    result + rest
}

/// Returns the items of a list. Any other value is a list of itself.
fn items(value: Option<&Value>) -> impl Iterator<Item = &Value> {
    value.into_iter().flat_map(yaml::items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_as_by_compose() {
        let variables = Variables::from([("A".to_owned(), "1".to_owned())]);
        let text = "$A-${A:-2}-${B:-3}-${B}-$$A-$-${MQ_PASS:?unset}";
        assert_eq!(interpolate(text, &variables), format!("1-1-3--$A-$-{PLACEHOLDER}"));
    }
}
