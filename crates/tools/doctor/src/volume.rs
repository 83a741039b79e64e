//! Recognises RabbitMQ's data directory, and gives the steps that move its contents.

use super::deployment::Deployment;
use super::report::Report;
use leveret_config::data_location::{VOLUME, rabbitmq_nodes, volumes};
use std::path::{Path, PathBuf};

/// The data directories of RabbitMQ's image, Bitnami's image and Bitnami's charts.
const DATA: [&str; 4] = [
    "/var/lib/rabbitmq/mnesia",
    "/bitnami/rabbitmq/mnesia",
    "/opt/bitnami/rabbitmq/.rabbitmq/mnesia",
    "/opt/bitnami/rabbitmq/var/lib/rabbitmq/mnesia",
];

/// Fails with the steps if the source of `leveret migrate` is a path instead of a URL.
pub fn refuse_as_source(source: &str) -> anyhow::Result<()> {
    let path = Path::new(source);
    match nodes(path).first() {
        Some(node) => anyhow::bail!(
            "{} holds RabbitMQ data, which only RabbitMQ can read; {}",
            node.display(),
            steps(node)
        ),
        None if path.is_absolute() && path.exists() => anyhow::bail!(
            "--from takes the management URL of a running broker, such as \
             http://USER:PASSWORD@HOST:15672, and {source} is a path"
        ),
        None => Ok(()),
    }
}

/// Reports the RabbitMQ nodes whose data is in a directory, and returns whether there is one.
pub(super) fn examine(directory: &Path, report: &mut Report) -> bool {
    let nodes = nodes(directory);
    for node in &nodes {
        let summary = "leveret cannot read RabbitMQ's data, so it would lack these users, queues \
                       and messages";
        let next =
            format!("{}; or set LEVERET_IGNORE_RABBITMQ_DATA=true to start empty", steps(node));
        report.lacks("data", summary, &next).at(node.to_string_lossy());
    }
    !nodes.is_empty()
}

/// Judges the volumes and mounts of a container.
pub(super) fn mounts(deployment: &Deployment, report: &mut Report) {
    let Deployment { name, image, variables, .. } = deployment;
    let chosen = ["RABBITMQ_MNESIA_BASE", "RABBITMQ_MNESIA_DIR"].map(|it| variables.get(it));
    let is_official = !image.is_empty() && !image.contains("bitnami");
    let usual = if is_official { &DATA[..1] } else { &DATA[..] };
    let data = usual.iter().copied().chain(chosen.into_iter().flatten().map(String::as_str));
    let data: Vec<&Path> = data.map(Path::new).collect();
    let holds_data = |target: &Path| {
        let is_node = target.file_name().is_some_and(|name| name.to_string_lossy().contains('@'));
        data.iter().any(|base| base.starts_with(target) || is_node && target.parent() == Some(base))
    };
    unused_volume(deployment, report);
    let bound = deployment.mounts.iter().filter(|mount| holds_data(&mount.target));
    let n_seen = bound.filter_map(|it| it.source.as_ref()).filter(|it| examine(it, report)).count();
    if n_seen == 0
        && !image.contains("leveret")
        && deployment.volumes.iter().any(|it| holds_data(it))
    {
        let summary = "a persistent volume holds the data, and leveret cannot read RabbitMQ's";
        let next = "start leveret on a new volume beside the running RabbitMQ, and run `leveret \
                    migrate`; or set LEVERET_IGNORE_RABBITMQ_DATA=true to start empty on this one";
        report.differs("data", summary, next).at(name);
    }
    let mut targets = deployment.mounts.iter().map(|mount| &mount.target);
    if targets.any(|target| target.starts_with("/docker-entrypoint-initdb.d")) {
        let summary = "the scripts in /docker-entrypoint-initdb.d are not run";
        let next = "load a definitions file instead, or run them after the start";
        report.lacks("commands", summary, next).at(name);
    }
}

/// Reports a container whose volumes do not hold the data directory.
fn unused_volume(deployment: &Deployment, report: &mut Report) {
    let is_bitnami =
        |target: &PathBuf| DATA[1..].iter().any(|data| Path::new(data).starts_with(target));
    // A configuration file can name another directory.
    if deployment.volumes.iter().any(is_bitnami)
        || deployment.variables.contains_key("LEVERET_CONFIG")
    {
        return;
    }
    let mut lasting = deployment.volumes.clone();
    // A mounted file is configuration, also if the project lacks it.
    lasting.retain(|target| {
        let mount = deployment.mounts.iter().rfind(|mount| mount.target == *target);
        let source = mount.and_then(|mount| mount.source.as_ref());
        let is_named_as_file =
            target.extension().is_some() && !target.to_string_lossy().contains('@');
        source.is_none_or(|source| source.is_dir() || !source.exists() && !is_named_as_file)
    });
    let mut variables = Vec::from_iter(deployment.variables.clone());
    variables.push((VOLUME.to_owned(), "/var/lib/rabbitmq".to_owned()));
    if let Some(warning) = volumes::planned_warning(&variables, &lasting) {
        let (summary, next) = warning.split_once("; ").unwrap_or((&warning, ""));
        report.differs("data", summary, next).at(&deployment.name);
    }
}

/// Returns the node directories in a volume, a `mnesia` directory or a node's own directory.
fn nodes(directory: &Path) -> Vec<PathBuf> {
    let is_node = directory.canonicalize().is_ok_and(|path| {
        path.file_name().is_some_and(|name| name.to_string_lossy().contains('@'))
    });
    // The recogniser looks in and beside the directory that leveret would use.
    let mut found = rabbitmq_nodes::near(&directory.join("leveret"));
    if is_node || directory.join("msg_stores").is_dir() {
        found.extend(rabbitmq_nodes::near(directory).into_iter().filter(|node| node == directory));
    }
    found
}

fn steps(node: &Path) -> String {
    let node = node.canonicalize().unwrap_or_else(|_| node.to_owned());
    let steps = (1..).zip(rabbitmq_nodes::migration_steps(&node));
    let steps = steps.map(|(number, step)| format!("({number}) {}", step.replace('\n', " ")));
    steps.collect::<Vec<_>>().join("; ")
}
