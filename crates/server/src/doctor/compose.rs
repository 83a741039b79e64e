//! Reads the broker services of a Compose file: their variables, mounts and builds.

use super::deployment::{Deployment, PLACEHOLDER};
use super::directory::{directory_of, joined, lower_name};
use super::dockerfile;
use super::report::Report;
use crate::config::files::{Files, Mount, has_extension};
use anyhow::{Context as _, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::{Yaml, YamlLoader};

/// The maximum nesting of a file, and its maximum number of values once aliases are expanded. A
/// file beyond either is an error.
const DEPTH_MAX: usize = 64;
const VALUES_MAX: usize = 1_000_000;

/// The maximum length of an expanded value, which is the limit of a variable on Linux. A file with
/// a longer one counts as unreadable.
const VALUE_BYTES_MAX: usize = 128 * 1024;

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
    let root = match parse(&text) {
        Err(_) if !text.to_ascii_lowercase().contains("rabbit") => return Ok(Vec::new()),
        parsed => parsed.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let directory = directory_of(path);
    let mut variables = read_variables(&directory.join(".env")).unwrap_or_default();
    variables.insert("PWD".to_owned(), ".".to_owned());
    let project = Project { root: &root, directory, variables };
    // Files of version 1 have their services at the top.
    let services = pairs(get(&root, "services").unwrap_or(&root));
    let mut brokers = Vec::new();
    for (name, service) in services {
        if let Some(mut broker) = project.image(service, built, report) {
            broker.name = format!("{name} in {}", path.display());
            project.add_variables(service, &mut broker, report);
            project.add_mounts(service, &mut broker, report);
            let check = get(service, "healthcheck").and_then(|check| get(check, "test"));
            for command in [get(service, "command"), get(service, "entrypoint"), check] {
                let words: Vec<_> = items(command).filter_map(|it| project.text(it)).collect();
                dockerfile::command(&words.join(" "), &mut broker, report);
            }
            brokers.push(broker);
        }
    }
    let n_brokers = brokers.len();
    brokers.iter_mut().for_each(|broker| broker.n_brokers = n_brokers);
    report_shared_data(&brokers, report);
    Ok(brokers)
}

/// Reports brokers with one bind mount for their data. RabbitMQ keeps them apart by node name.
fn report_shared_data(brokers: &[Deployment], report: &mut Report) {
    let data = |broker: &Deployment| {
        let own = ["LEVERET_DATA_DIR", "RABBITMQ_MNESIA_BASE", "RABBITMQ_MNESIA_DIR"];
        let is_chosen = own.iter().any(|name| broker.variables.contains_key(*name));
        let mount = |at: &str| broker.mounts.iter().find(|it| it.target == Path::new(at));
        let mount = mount("/var/lib/rabbitmq/mnesia").or_else(|| mount("/var/lib/rabbitmq"))?;
        mount.source.clone().filter(|_| !is_chosen)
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
    root: &'a Yaml,
    directory: &'a Path,
    variables: Variables,
}

impl Project<'_> {
    /// Describes the image of a service, if that is a broker.
    fn image(
        &self,
        service: &Yaml,
        built: &mut Vec<PathBuf>,
        report: &mut Report,
    ) -> Option<Deployment> {
        let from_build = get(service, "build").and_then(|build| {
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

    fn add_variables(&self, service: &Yaml, broker: &mut Deployment, report: &mut Report) {
        let files = items(get(service, "env_file"));
        for file in files.filter_map(|it| self.text(it).or_else(|| self.field(it, "path"))) {
            let path = joined(self.directory, &file);
            match read_variables(&path) {
                Some(variables) => broker.variables.extend(variables),
                None => report.skip(&format!("{}: the file is missing", path.display())),
            }
        }
        let environment = get(service, "environment");
        let listed = items(environment).filter_map(|item| self.text(item)).map(|item| {
            let (name, value) = item.split_once('=').map_or((&*item, None), |(n, v)| (n, Some(v)));
            (name.to_owned(), value.map(str::to_owned))
        });
        let mapped = environment.map(pairs).unwrap_or_default();
        let mapped = mapped.into_iter().map(|(name, value)| (name.to_owned(), self.text(value)));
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
        if let Some(host) = self.field(service, "hostname").filter(|_| !is_named) {
            broker.variables.insert("RABBITMQ_NODENAME".to_owned(), format!("rabbit@{host}"));
        }
    }

    fn add_mounts(&self, service: &Yaml, broker: &mut Deployment, report: &mut Report) {
        let mut mounts: Vec<(String, Option<String>)> = Vec::new();
        for volume in items(get(service, "volumes")) {
            let short = self.text(volume).unwrap_or_default();
            let (source, target) = match short.split(':').collect::<Vec<_>>()[..] {
                [""] => (self.field(volume, "source"), self.field(volume, "target")),
                [source, target, ..] => (Some(source.to_owned()), Some(target.to_owned())),
                _ => (None, Some(short.clone())),
            };
            // Any other source is the name of a volume.
            let is_path = |source: &String| source.starts_with('.') || source.contains('/');
            mounts.extend(target.map(|target| (target, source.filter(is_path))));
        }
        for (kind, directory) in [("configs", "/"), ("secrets", "/run/secrets")] {
            for item in items(get(service, kind)) {
                let Some(name) = self.text(item).or_else(|| self.field(item, "source")) else {
                    continue;
                };
                let target =
                    Path::new(directory).join(self.field(item, "target").as_ref().unwrap_or(&name));
                let file =
                    get(self.root, kind).and_then(|all| self.field(get(all, &name)?, "file"));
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

    fn field(&self, map: &Yaml, key: &str) -> Option<String> {
        self.text(get(map, key)?)
    }

    /// Returns a scalar with its variables replaced.
    fn text(&self, value: &Yaml) -> Option<String> {
        match value {
            Yaml::String(text) => Some(interpolate(text, &self.variables)),
            Yaml::Real(text) => Some(text.clone()),
            Yaml::Integer(number) => Some(number.to_string()),
            Yaml::Boolean(truth) => Some(truth.to_string()),
            _ => None,
        }
    }
}

/// Replaces `$NAME`, `${NAME}` and `${NAME:-DEFAULT}`. An unset credential gets a stand-in, because
/// such values are kept out of repositories.
pub(super) fn interpolate(text: &str, variables: &Variables) -> String {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let (mut result, mut rest) = (String::new(), text);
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
        let is_credential = ["COOKIE", "PASS", "SECRET", "USER"].iter().any(|it| name.contains(it));
        let set = variables.get(name).map(String::as_str).filter(|value| !value.is_empty());
        result.push_str(set.or(default).unwrap_or(if is_credential { PLACEHOLDER } else { "" }));
    }
    result + rest
}

/// Parses the first document, after checking that it is within the limits.
fn parse(text: &str) -> anyhow::Result<Yaml> {
    let mut parser = Parser::new_from_str(text);
    // The anchor and the first value of each open collection, and the size of each anchor.
    let (mut open, mut sizes, mut n_values) = (Vec::new(), BTreeMap::new(), 0);
    loop {
        match parser.next_token()?.0 {
            Event::StreamEnd => break,
            Event::MappingStart(anchor, _) | Event::SequenceStart(anchor, _) => {
                open.push((anchor, n_values));
            }
            Event::MappingEnd | Event::SequenceEnd => {
                sizes.extend(open.pop().map(|(anchor, first)| (anchor, n_values - first)));
            }
            Event::Alias(anchor) => n_values += sizes.get(&anchor).unwrap_or(&0),
            _ => {}
        }
        n_values += 1;
        ensure!(open.len() <= DEPTH_MAX && n_values <= VALUES_MAX, "the file is too complex");
    }
    let documents = YamlLoader::load_from_str(&number_merge_keys(text))?;
    Ok(documents.into_iter().next().unwrap_or(Yaml::Null))
}

/// Makes the keys `<<` distinct. Compose 1 accepts several in a mapping, and the loader does not.
fn number_merge_keys(text: &str) -> String {
    let number = |(index, line): (usize, &str)| match line.split_once("<<:") {
        Some((indent, rest)) if indent.trim().is_empty() => format!("{indent}<<{index:08}:{rest}"),
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').enumerate().map(number).collect()
}

/// Returns the entries of a mapping, including those that it merges with `<<`.
fn pairs(map: &Yaml) -> BTreeMap<&str, &Yaml> {
    let own = map.as_hash().into_iter().flatten();
    let own = own.filter_map(|(key, it)| Some((key.as_str()?, it)));
    let (merged, mut all): (BTreeMap<_, _>, _) = own.partition(|(key, _)| key.starts_with("<<"));
    // A later key overrides an earlier one, but in a list the first mapping counts.
    for (key, value) in merged.into_values().rev().flat_map(|it| items(Some(it))).flat_map(pairs) {
        all.entry(key).or_insert(value);
    }
    all
}

fn get<'a>(map: &'a Yaml, key: &str) -> Option<&'a Yaml> {
    pairs(map).remove(key)
}

/// Returns the items of a list. Any other value is a list of itself.
fn items(value: Option<&Yaml>) -> impl Iterator<Item = &Yaml> {
    value
        .into_iter()
        .flat_map(|it| it.as_vec().map_or_else(|| std::slice::from_ref(it), Vec::as_slice))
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

    #[test]
    fn nesting_and_aliases_are_bounded() {
        let doubled = (0..40).map(|n| format!("k{n}: &a{} [*a{n}, *a{n}]\n", n + 1));
        let doubled = format!("k: &a0 [x]\n{}", doubled.collect::<String>());
        for text in [doubled, "- ".repeat(DEPTH_MAX + 1) + "x"] {
            assert_eq!(parse(&text).unwrap_err().to_string(), "the file is too complex");
        }
    }
}
