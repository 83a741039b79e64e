//! Reads the files, variables and plugins that a Dockerfile adds to RabbitMQ's image.

use super::commands;
use super::compose::interpolate;
use super::deployment::Deployment;
use super::paths::{joined, lower_name};
use super::report::Report;
use leveret_config::files::{Files, Mount};
use leveret_config::layout::HOME;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The parts of the names of images that have `rabbitmq` in them but are not brokers.
const OTHER_IMAGES: [&str; 5] = ["admin", "client", "exporter", "operator", "perf"];

pub(super) fn is_named(path: &Path) -> bool {
    let name = lower_name(path);
    name.contains("dockerfile") || name.contains("containerfile")
}

/// Returns whether an image is a broker, by its name without the registry and the tag.
pub(super) fn is_broker(image: &str) -> bool {
    let name = image.rsplit('/').next().and_then(|name| name.split([':', '@']).next());
    let name = name.unwrap_or_default().to_ascii_lowercase();
    (name.contains("rabbitmq") || name == "leveret")
        && !OTHER_IMAGES.iter().any(|other| name.contains(other))
}

/// Returns whether a name, a path or an expression may stand for a broker.
pub(super) fn suggests_broker(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let is_suggestive = |part: &str| {
        part.contains("rabbit") && !OTHER_IMAGES.iter().any(|other| part.contains(other))
    };
    text.trim_end_matches('/').rsplit('/').next().is_some_and(is_suggestive)
}

/// Describes the last stage of a Dockerfile, or returns `None` if it is not built from a broker.
pub(super) fn read(path: &Path, context: &Path, report: &mut Report) -> Option<Deployment> {
    let text = Files::default().read(path).ok()?.text;
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let mut stage = None;
    let mut directory = PathBuf::from("/");
    let mut arguments = BTreeMap::new();
    let mut has_broker = text.contains("rabbitmq-server");
    for (instruction, rest) in text.lines().filter_map(|line| line.split_once(char::is_whitespace))
    {
        let all = words(rest);
        let is_from_stage = all.iter().any(|word| word.starts_with("--from"));
        let operands: Vec<&str> =
            all.iter().map(String::as_str).skip_while(|word| word.starts_with("--")).collect();
        match (&*instruction.to_ascii_uppercase(), &operands[..], &mut stage) {
            ("FROM", [image, ..], _) => {
                let name = path.display().to_string();
                has_broker |= suggests_broker(image);
                let image = interpolate(image, &arguments);
                has_broker |= suggests_broker(&image);
                stage =
                    is_broker(&image).then(|| Deployment { name, image, ..Deployment::default() });
            }
            ("ARG", _, None) => arguments.extend(variables(&operands)),
            ("WORKDIR", [to], Some(_)) => directory.push(to),
            ("ENV", _, Some(stage)) => stage.variables.extend(variables(&operands)),
            ("COPY" | "ADD", [sources @ .., target], Some(stage)) if !is_from_stage => {
                let target = (directory.join(target), target.ends_with(['/', '.']));
                if sources.iter().any(|source| source.contains("://") || source.starts_with("<<")) {
                    let name = &stage.name;
                    let target = target.0.display();
                    report.skip(&format!("{name}: the download or here-document for {target}"));
                }
                for source in sources.iter().filter(|source| !source.contains("://")) {
                    stage
                        .mounts
                        .extend(copies(&joined(context, source.trim_start_matches('/')), &target));
                }
            }
            ("COPY", [.., target], Some(stage)) if target.contains("rabbit") => {
                report.skip(&format!(
                    "{}: the files that another stage copies to {target}",
                    stage.name
                ));
            }
            ("RUN" | "CMD" | "ENTRYPOINT" | "HEALTHCHECK", _, Some(stage)) => {
                command(rest, stage, report);
            }
            _ => {}
        }
    }
    if has_broker && stage.is_none() {
        let path = path.display();
        report.skip(&format!("{path}: its last stage does not start from RabbitMQ's image"));
    }
    stage
}

/// Adds the plugins that a command line enables, and reports its commands that would fail.
pub(super) fn command(line: &str, deployment: &mut Deployment, report: &mut Report) {
    deployment.plugins.extend(commands::enabled_plugins(line));
    commands::in_container(line, &deployment.name, report);
    if line.contains(".conf") || line.contains(".sh") || line.contains("rabbitmqctl") {
        report.skip(&format!("{}: the effects of its commands and scripts", deployment.name));
    }
}

/// Returns the mounts that stand for a copy. The target is a path and whether it is a directory.
fn copies(source: &Path, (target, is_directory): &(PathBuf, bool)) -> Vec<Mount> {
    let files = Files::default();
    let (sources, is_directory) = if source.is_dir() {
        // The entries are merged into the target, whose other files remain.
        (Vec::from_iter(files.list(source).unwrap_or_default()), true)
    } else {
        let is_known = target == Path::new(HOME) || target.ends_with("conf.d");
        (files.matching(source).unwrap_or_default(), *is_directory || is_known)
    };
    let mount = |source: PathBuf| {
        let mut target = target.clone();
        if is_directory && let Some(name) = source.file_name() {
            target.push(name);
        }
        Mount { target: target.components().collect(), source: Some(source) }
    };
    sources.into_iter().map(mount).collect()
}

/// Reads the operands of `ENV`: `NAME=VALUE...`, or `NAME VALUE`.
fn variables(operands: &[&str]) -> Vec<(String, String)> {
    match operands {
        [name, value @ ..] if !name.contains('=') => vec![((*name).to_owned(), value.join(" "))],
        _ => {
            let pairs = operands.iter().filter_map(|operand| operand.split_once('='));
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        }
    }
}

/// Splits operands, given as a JSON list or as words with quotes.
fn words(text: &str) -> Vec<String> {
    serde_json::from_str(text).ok().or_else(|| shlex::split(text)).unwrap_or_default()
}
