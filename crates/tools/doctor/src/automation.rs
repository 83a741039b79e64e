//! Judges the code that starts or manages RabbitMQ: tests with Testcontainers, Ansible, Puppet,
//! Salt and shell scripts. The files are searched as text, because most of them are templates.

use super::report::Report;
use super::{LazyFile, commands, features};
use leveret_config::plugins::parse_names;

/// For the extensions of each language: a name in its module for RabbitMQ, in lower case, and the
/// code that selects another image.
const TESTCONTAINERS: [(&[&str], &str, &str); 6] = [
    (
        &["java", "kt", "scala", "groovy"],
        "rabbitmqcontainer",
        "DockerImageName.parse(\"IMAGE\").asCompatibleSubstituteFor(\"rabbitmq\")",
    ),
    (&["go"], "modules/rabbitmq", "rabbitmq.Run(ctx, \"IMAGE\")"),
    (&["js", "mjs", "cjs", "ts"], "rabbitmqcontainer", "new RabbitMQContainer(\"IMAGE\")"),
    (&["cs", "fs"], "rabbitmqbuilder", "new RabbitMqBuilder().WithImage(\"IMAGE\")"),
    (&["rs"], "rabbitmq::", "RabbitMq::default().with_name(\"IMAGE\").with_tag(\"TAG\")"),
    (&["py"], "rabbitmqcontainer", "RabbitMqContainer(\"IMAGE\")"),
];

/// The modules, resources and states that install a package, and those that manage a service.
const INSTALLERS: [&str; 9] =
    ["apk", "apt", "apt-get", "dnf", "dpkg", "package", "pkg", "yum", "zypper"];
const SERVICE_MANAGERS: [&str; 4] = ["service", "systemctl", "systemd", "systemd_service"];

/// How many lines from the name of a package or service its module may be.
const MODULE_DISTANCE_MAX: usize = 12;

/// The parts of names that show the use of a tool's modules for RabbitMQ.
const MODULES: [&str; 5] =
    ["rabbitmq_user", "rabbitmq_vhost", "rabbitmq_policy", "rabbitmq_parameter", "rabbitmq_plugin"];

/// Examines a file, and returns whether it starts or manages RabbitMQ.
pub(super) fn examine(file: &LazyFile<'_>, report: &mut Report) -> bool {
    let path = file.path;
    let extension = path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let language = TESTCONTAINERS.iter().find(|(extensions, ..)| extensions.contains(&&*extension));
    let is_managing = matches!(&*extension, "yml" | "yaml" | "sls" | "pp" | "sh" | "bash");
    if language.is_none() && !is_managing {
        return false;
    }
    let Ok(text) = file.text() else { return false };
    let place = path.display().to_string();
    if let Some((_, marker, code)) = language {
        return testcontainers(text, (marker, code), &place, report);
    }
    let is_yaml = extension.starts_with('y');
    // Manifests, values and compose files have their own readers.
    if !text.contains("rabbitmq") || (is_yaml && !is_ansible(text)) {
        return false;
    }
    let lines: Vec<&str> = text.lines().filter(|it| !it.trim_start().starts_with('#')).collect();
    let n_calls = commands::calls_of_tools(text, &place, report);
    let mut plugins = commands::enabled_plugins(text);
    let uses_modules = MODULES.iter().any(|name| lines.iter().any(|line| line.contains(name)));
    if uses_modules && !matches!(&*extension, "sh" | "bash") {
        report.works("automation", "modules for users, vhosts, policies and plugins").at(&place);
        plugins.extend(managed_plugins(&lines));
    }
    plugins.iter().for_each(|name| features::plugin(name, report));
    let installs = package_and_service(&lines, &place, report);
    let has_class = extension == "pp" && puppet_class(&lines, &place, report);
    n_calls > 0 || uses_modules || installs || has_class || !plugins.is_empty()
}

/// Returns whether YAML is a playbook or a list of tasks: its top level is a list.
fn is_ansible(text: &str) -> bool {
    let is_content = |line: &&str| !line.is_empty() && !line.starts_with('#') && *line != "---";
    text.lines().map(str::trim).find(is_content).is_some_and(|line| line.starts_with("- "))
}

fn testcontainers(text: &str, (marker, code): (&str, &str), at: &str, report: &mut Report) -> bool {
    let text = text.to_ascii_lowercase();
    if !text.contains("testcontainers") || !text.contains(marker) {
        return false;
    }
    let summary = "Testcontainers' module starts RabbitMQ's image";
    let is_checked = code.contains("Substitute") && !text.contains("ascompatiblesubstitutefor");
    match (text.contains("leveret"), is_checked) {
        (false, _) => {
            report.differs("automation", summary, &format!("name leveret's image: {code}"))
        }
        (true, true) => report.lacks(
            "automation",
            "Testcontainers refuses another image name",
            &format!("use {code}"),
        ),
        (true, false) => report.works("automation", "Testcontainers with leveret's image"),
    }
    .at(at);
    true
}

/// Reports the uses of RabbitMQ's package and service, and returns whether there is one.
fn package_and_service(lines: &[&str], place: &str, report: &mut Report) -> bool {
    let mut is_found = false;
    for (index, line) in lines.iter().enumerate() {
        let is_reference = ["Package[", "Service["].iter().any(|it| line.contains(it));
        if is_reference || !words(line).any(|word| word == "rabbitmq-server") {
            continue;
        }
        // In Salt, the name may be the title of the states below it.
        let is_title = line.starts_with("rabbitmq-server:");
        let below = lines[index + 1..].iter().take_while(|it| it.starts_with(' '));
        let modules: Vec<bool> = if is_title {
            below.filter_map(|line| installs(line)).collect()
        } else if is_description(line) {
            Vec::new()
        } else {
            let above = lines[..=index].iter().rev().take(MODULE_DISTANCE_MAX);
            let same_task = above.take_while(|it| !it.trim().is_empty() && !is_description(it));
            same_task.filter_map(|line| installs(line)).take(1).collect()
        };
        for is_package in modules {
            if is_package {
                report_package(place, report)
            } else {
                report_service(place, report)
            }
            is_found = true;
        }
    }
    is_found
}

/// Returns whether a line is the description of an Ansible task.
fn is_description(line: &str) -> bool {
    line.trim_start().strip_prefix("- name:").is_some_and(|text| text.trim().contains(' '))
}

/// Returns whether the module on a line installs packages or manages a service, if it does either.
fn installs(line: &str) -> Option<bool> {
    words(line).find_map(|word| {
        let is_any = |names: &[&str]| names.contains(&word);
        (is_any(&INSTALLERS) || is_any(&SERVICE_MANAGERS)).then(|| is_any(&INSTALLERS))
    })
}

/// Returns the names that follow a module for plugins, up to the end of its task.
fn managed_plugins(lines: &[&str]) -> Vec<String> {
    let mut plugins = Vec::new();
    for (index, _) in lines.iter().enumerate().filter(|(_, it)| it.contains("rabbitmq_plugin")) {
        let task = lines[index..].iter().take(MODULE_DISTANCE_MAX);
        let task = task.take_while(|line| !line.trim().is_empty() && !is_description(line));
        let words: Vec<&str> = task.flat_map(|line| words(line)).collect();
        if !words.iter().any(|word| matches!(*word, "disabled" | "absent")) {
            let is_plugin = |word: &&str| {
                let support = leveret_config::plugins::support;
                word.starts_with("rabbitmq_") && support(word) != support("")
            };
            plugins.extend(words.into_iter().filter(is_plugin).flat_map(parse_names));
        }
    }
    plugins
}

/// Reports the class of Puppet's module, which installs the package and manages the service.
fn puppet_class(lines: &[&str], place: &str, report: &mut Report) -> bool {
    let declares = |line: &&str| {
        matches!(words(line).collect::<Vec<_>>()[..], ["class" | "include" | "contain", "rabbitmq"])
    };
    if !lines.iter().any(declares) {
        return false;
    }
    for (parameter, report_it) in [
        ("package_name", report_package as fn(&str, &mut Report)),
        ("service_name", report_service),
    ] {
        if !lines.iter().any(|line| line.contains(parameter) && line.contains("leveret")) {
            report_it(place, report);
        }
    }
    true
}

fn report_package(place: &str, report: &mut Report) {
    let next = "install the package leveret instead (Puppet: package_name), and add \
                /usr/lib/leveret/bin to the PATH of the tasks that call rabbitmqctl";
    report.lacks("automation", "this installs the package rabbitmq-server", next).at(place);
}

fn report_service(place: &str, report: &mut Report) {
    let next = "manage the service leveret instead (Puppet: service_name); set \
                RABBITMQ_CONFIG_FILE in its environment to keep the files in /etc/rabbitmq";
    report.lacks("automation", "this manages the service rabbitmq-server", next).at(place);
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"_-/".contains(letter);
    line.split(is_separator).filter(|word| !word.is_empty())
}
