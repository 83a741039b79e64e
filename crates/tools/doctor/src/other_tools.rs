//! Recognises RabbitMQ in the files of tools that have no reader, such as Terraform and Nomad, so
//! that the report lists them as not examined.

use super::LazyFile;
use super::dockerfile::suggests_broker;
use super::paths::{OWN_FILES, lower_name};
use super::report::Report;

/// The extensions and names of files that describe infrastructure. Any mention counts there.
const DESCRIPTIONS: [&str; 15] = [
    "bicep",
    "container",
    "cue",
    "gotmpl",
    "hcl",
    "jsonnet",
    "libsonnet",
    "nix",
    "nomad",
    "pkl",
    "tf",
    "tftpl",
    "tfvars",
    "tiltfile",
    "vagrantfile",
];

/// The extensions and names of files with commands.
const SCRIPTS: [&str; 13] = [
    "bash",
    "bat",
    "cmd",
    "jenkinsfile",
    "json",
    "justfile",
    "makefile",
    "mk",
    "ps1",
    "service",
    "sh",
    "yaml",
    "yml",
];

/// The commands and fields that start a container or a chart.
const STARTS: [&str; 7] = [
    "chart_ref:",
    "docker create",
    "docker run",
    "docker service create",
    "helm install",
    "helm upgrade",
    "podman run",
];

/// The extensions of programs, and the names of libraries with which they describe infrastructure.
const PROGRAMS: [&str; 6] = ["cs", "go", "java", "js", "py", "ts"];
const LIBRARIES: [&str; 7] =
    ["aws-cdk", "aws_cdk", "cdk8s", "cdktf", "distributedapplication", "pulumi", "dagger.io"];

/// Lists a file as not examined, if it deploys or configures RabbitMQ.
pub(super) fn report_unread(file: &LazyFile<'_>, report: &mut Report) {
    let name = lower_name(file.path);
    let path = file.path.display();
    let (stem, kind) = name.rsplit_once('.').unwrap_or(("", name.as_str()));
    if OWN_FILES.contains(&stem) && ["erb", "j2", "template", "tmpl", "tpl"].contains(&kind) {
        return report.skip(&format!("{path}: templates must be rendered first"));
    }
    if ![&DESCRIPTIONS[..], &SCRIPTS, &PROGRAMS].iter().any(|kinds| kinds.contains(&kind)) {
        return;
    }
    let Ok(text) = file.text() else { return };
    let text = text.to_ascii_lowercase().replace("\\\n", " ");
    let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
    let lines = text.lines().map(str::trim_start).filter(|line| !is_comment(line));
    let mut mentions = lines.filter(|line| line.contains("rabbitmq"));
    let is_deployed = if DESCRIPTIONS.contains(&kind) {
        mentions.next().is_some()
    } else if PROGRAMS.contains(&kind) {
        mentions.next().is_some() && LIBRARIES.iter().any(|library| text.contains(library))
    } else {
        // Manifests and Compose files have readers. Ansible's tasks and JSON of other kinds do not.
        let is_list =
            text.lines().any(|line| line.starts_with("- name:") || line.starts_with("- hosts:"));
        let reads_images = !text.contains("apiversion") && (kind == "json" || is_list);
        mentions.any(|line| starts_broker(line) || (reads_images && names_image(line)))
    };
    if is_deployed {
        report.skip(&format!("{path}: it refers to RabbitMQ in a form that is not read"));
    }
}

fn starts_broker(line: &str) -> bool {
    let arguments = STARTS.iter().find_map(|start| Some(line.split_once(start)?.1));
    let is_name = |word: &&str| !word.contains('=');
    arguments.is_some_and(|text| text.split_whitespace().filter(is_name).any(suggests_broker))
}

fn names_image(line: &str) -> bool {
    let values = ["image:", "\"image\":"].into_iter().flat_map(|key| line.split(key).skip(1));
    values.filter_map(|rest| rest.split(',').next()).any(suggests_broker)
}
