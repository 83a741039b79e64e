//! Finds the RabbitMQ deployments in a directory tree: compose services, then Dockerfiles that no
//! service builds, then files that neither of them uses. Manifests, automation and data directories
//! are examined on their own.

use super::deployment::Deployment;
use super::kubernetes::Manifests;
use super::paths::{OWN_FILES, directory_of, lower_name};
use super::report::Report;
use super::{Host, LazyFile, automation, compose, dockerfile, features, other_tools, volume};
use anyhow::{Context as _, bail};
use leveret_config::files::{Files, Mount, has_extension};
use leveret_config::layout::{HOME, is_rabbitmq_file};
use leveret_config::topology::dry_run_topology;
use leveret_config::{Config, definitions};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The depth of directories that are searched. Deeper ones are reported as not examined.
pub(super) const DEPTH_MAX: usize = 6;

/// The directories of tools and dependencies, which are not searched.
const SKIPPED: [&str; 6] = [".git", ".venv", "mnesia", "node_modules", "target", "vendor"];

/// Examines a directory, or the deployment in one file.
///
/// # Errors
/// Fails if the directory cannot be read or has nothing of RabbitMQ.
pub(super) fn examine(source: &Path, host: Host, report: &mut Report) -> anyhow::Result<()> {
    let mut paths = BTreeSet::new();
    let mut n_found = 0;
    if source.is_dir() {
        n_found += list(source, 0, &mut paths, report)
            .with_context(|| format!("cannot read {}", source.display()))?;
    } else {
        paths.insert(Path::new(".").join(source));
    }
    let mut manifests = Manifests::default();
    for path in &paths {
        let file = LazyFile::new(path);
        manifests.add_file(&file, source.is_file());
        n_found += usize::from(automation::examine(&file, report));
        other_tools::report_unread(&file, report);
    }
    n_found += manifests.examine(source.is_file(), host, report)?;
    let mut deployments = Vec::new();
    let mut built = Vec::new();
    for path in paths.iter().filter(|path| manifests.is_compose(path)) {
        deployments.extend(compose::read(path, &mut built, report)?);
    }
    for path in paths.iter().filter(|path| dockerfile::is_named(path)) {
        if !built.iter().any(|other| is_within(path, other)) {
            deployments.extend(dockerfile::read(path, directory_of(path), report));
        }
    }
    let sources = deployments.iter().flat_map(|it| &it.mounts).filter_map(|it| it.source.clone());
    let sources: Vec<PathBuf> = sources.collect();
    let is_unused = |path: &&PathBuf| !sources.iter().any(|used| is_within(path, used));
    let has_containers = !deployments.is_empty();
    let own = paths.iter().filter_map(|path| Some((path, home_of(path, has_containers)?)));
    let homes: BTreeSet<&Path> = own.filter(|(it, _)| is_unused(it)).map(|(_, it)| it).collect();
    deployments.extend(homes.into_iter().map(loose));
    let renamed = paths.iter().filter(|path| is_renamed_main_file(path, source));
    deployments.extend(renamed.filter(is_unused).map(|path| with_main_file(path)));

    let covered: Vec<PathBuf> =
        deployments.iter().flat_map(|it| it.examine(host, report)).collect();
    let others = paths.iter().filter(|path| has_extension(path, "json"));
    let others = others.filter(|path| !covered.iter().any(|other| is_within(path, other)));
    let n_others = others.filter(|path| unconfigured_definitions(path, host, report)).count();
    match (deployments.len() + n_others + n_found, manifests.first_unread()) {
        (0, Some(reason)) => bail!("{reason}"),
        (0, None) => bail!(
            "{} has no RabbitMQ configuration, definitions, container, manifest, chart values, \
             automation or data{}",
            source.display(),
            report.gaps_as_clause()
        ),
        _ => Ok(()),
    }
}

/// Collects the files of a tree, and returns the number of directories with RabbitMQ's data, which
/// it reports. Links to directories are not followed.
fn list(
    directory: &Path,
    depth: usize,
    paths: &mut BTreeSet<PathBuf>,
    report: &mut Report,
) -> std::io::Result<usize> {
    let mut n_volumes = usize::from(volume::examine(directory, report));
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if path.is_file() {
            paths.insert(path);
        } else if !entry.file_type()?.is_dir() || SKIPPED.contains(&&*lower_name(&path)) {
            // Neither a file nor a directory to search.
        } else if depth == DEPTH_MAX {
            report.skip(&format!("directories more than {DEPTH_MAX} levels down"));
        } else if n_volumes == 0 || !lower_name(&path).contains('@') {
            match list(&path, depth + 1, paths, report) {
                Ok(n) => n_volumes += n,
                Err(error) => report.skip(&format!("{}: {error}", path.display())),
            }
        }
    }
    Ok(n_volumes)
}

/// Returns the directory that would be `/etc/rabbitmq`, if the file is one of RabbitMQ's.
fn home_of(path: &Path, has_containers: bool) -> Option<&Path> {
    let name = lower_name(path);
    let directory = directory_of(path);
    if lower_name(directory) == "conf.d" && has_extension(path, "conf") {
        // Other programs have such a directory too, but no dotted keys with `=`.
        let text = Files::default().read(path).ok()?.text;
        let mut lines =
            text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
        let is_ours = lines.next().is_some_and(|line| line.contains('=') && !line.ends_with(';'));
        let has_sections = lines.any(|line| line.starts_with('['));
        return (is_ours && !has_sections).then(|| directory_of(directory));
    }
    // Beside containers, an environment file that they do not name belongs to an application.
    let has_variables = || name == ".env" && !has_containers && !variables(directory).is_empty();
    (OWN_FILES.contains(&&*name) || has_variables()).then_some(directory)
}

/// Describes the files of a directory as if it were `/etc/rabbitmq`.
fn loose(home: &Path) -> Deployment {
    let mut mounts = vec![Mount { target: HOME.into(), source: Some(home.to_owned()) }];
    // On Windows, RabbitMQ finds its files in any letter case.
    for path in std::fs::read_dir(home).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let name = lower_name(&path);
        if OWN_FILES.contains(&&*name) {
            mounts.push(Mount { target: Path::new(HOME).join(name), source: Some(path) });
        }
    }
    Deployment {
        name: home.display().to_string(),
        variables: variables(home),
        mounts,
        loose_in: Some(home.to_owned()),
        ..Deployment::default()
    }
}

/// Returns whether a file is a main file under another name, such as `rabbitmq-test.conf`.
fn is_renamed_main_file(path: &Path, source: &Path) -> bool {
    let name = lower_name(path);
    is_rabbitmq_file(path)
        && home_of(path, true).is_none()
        && (name.contains("rabbit") && !name.contains("admin") || source.is_file())
}

/// Describes the directory of a file, with that file as the main one.
fn with_main_file(path: &Path) -> Deployment {
    let mut deployment = loose(directory_of(path));
    deployment.name = path.display().to_string();
    let main = Path::new(HOME).join(path.file_name().unwrap_or_default());
    deployment.variables.insert("RABBITMQ_CONFIG_FILE".to_owned(), main.display().to_string());
    deployment
}

/// Returns the variables of a directory's `.env`, if one of them is RabbitMQ's.
fn variables(directory: &Path) -> BTreeMap<String, String> {
    let mut all = compose::read_variables(&directory.join(".env")).unwrap_or_default();
    if !all.keys().any(|name| name.starts_with("RABBITMQ_")) {
        all.clear();
    }
    all
}

/// Examines a file that no configuration loads, if it holds definitions. Returns whether it does.
fn unconfigured_definitions(path: &Path, host: Host, report: &mut Report) -> bool {
    let Some((_, bytes)) = definitions::read_all(path).ok().and_then(|mut files| files.pop())
    else {
        return false;
    };
    let text = leveret_text::decode_text(&bytes).to_ascii_lowercase();
    let has = |key: &str| text.contains(&format!("\"{key}\""));
    let has_objects = ["queues", "exchanges", "policies", "permissions"].into_iter().any(has);
    let is_definitions = has("rabbit_version") || has("vhosts") || (has("vhost") && has_objects);
    if is_definitions {
        // The file is imported into a running broker, which has the vhosts and users.
        let mut topology = dry_run_topology(&Config::default());
        definitions::assume_referenced_objects(&mut topology, &bytes);
        features::definitions(topology, &path.to_string_lossy(), &bytes, host, report);
    }
    is_definitions
}

/// Returns whether `path` is `other` or lies below it.
fn is_within(path: &Path, other: &Path) -> bool {
    // Comparing names first spares most of the system calls.
    (other.is_dir() || path.file_name() == other.file_name())
        && matches!((path.canonicalize(), other.canonicalize()), (Ok(a), Ok(b)) if a.starts_with(&b))
}
