//! Recognises a deployment of Bitnami's image, and renames its variables to RabbitMQ's. Those that
//! stand for `rabbitmq.conf` keys are translated in `rabbitmq::bitnami`.

use super::{Environment, PREFIX};
use crate::files::{BITNAMI_HOMES, Files};
use std::path::Path;

/// The directories of the data: the image's, and that of Bitnami's Helm chart.
const DATA: [&str; 2] = ["/bitnami/rabbitmq/mnesia", "/opt/bitnami/rabbitmq/.rabbitmq/mnesia"];

/// Bitnami's names and the names that the loader reads.
const ALIASES: [(&str, &str); 6] = [
    ("ERL_COOKIE", "ERLANG_COOKIE"),
    ("MANAGER_BIND_IP", "MANAGEMENT_BIND_IP"),
    ("MANAGER_PORT_NUMBER", "MANAGEMENT_PORT_NUMBER"),
    ("NODE_NAME", "NODENAME"),
    ("NODE_PORT_NUMBER", "NODE_PORT"),
    ("SSL_CACERT_FILE", "SSL_CACERTFILE"),
];

/// The variables that Bitnami's image or chart has and RabbitMQ's image lacks, besides [`ALIASES`]
/// and `PASSWORD`.
const OWN_VARIABLES: [&str; 18] = [
    "CLUSTER_NODE_NAME",
    "CLUSTER_PARTITION_HANDLING",
    "COMMUNITY_PLUGINS",
    "DEFINITIONS_FILE",
    "DISK_FREE_ABSOLUTE_LIMIT",
    "DISK_FREE_RELATIVE_LIMIT",
    "ENABLE_LDAP",
    "FORCE_BOOT",
    "LOAD_DEFINITIONS",
    "MANAGEMENT_ALLOW_WEB_ACCESS",
    "MANAGEMENT_BIND_IP",
    "MANAGEMENT_PORT_NUMBER",
    "NODE_TYPE",
    "PLUGINS",
    "SECURE_PASSWORD",
    "ULIMIT_NOFILES",
    "USERNAME",
    "VHOSTS",
];

/// The variables that select Bitnami's defaults without a volume. Applications and the scripts of
/// derived images read many of the others, such as `PLUGINS`.
const EXCLUSIVE_VARIABLES: [&str; 2] = ["COMMUNITY_PLUGINS", "SECURE_PASSWORD"];

/// `all` holds all variables of the process.
pub(super) fn complete(environment: &mut Environment, all: &[(String, String)], files: &Files) {
    let has_variables = has_own_variables(environment, all);
    for (other, name) in ALIASES {
        environment.alias(other, name);
    }
    if let Some(watermark) = environment.values.get_mut("VM_MEMORY_HIGH_WATERMARK")
        && let Some(Ok(percent)) = watermark.strip_suffix('%').map(str::parse::<f64>)
    {
        *watermark = (percent / 100.0).to_string();
    }
    if !environment.is_image {
        return;
    }
    // The image has these directories, so only a mount or contents show that they are in use.
    let mount_points = files.mount_points();
    let has_entries =
        |directory: &&str| files.list(Path::new(directory)).is_ok_and(|it| !it.is_empty());
    let is_used = |directory: &&str| {
        let ancestors = Path::new(directory).ancestors();
        let mut own = ancestors.filter(|at| at.iter().any(|name| name == "bitnami"));
        own.any(|at| mount_points.iter().any(|point| point == at)) || has_entries(directory)
    };
    let data = DATA.into_iter().find(is_used);
    if let Some(data) = data {
        environment.set_default("MNESIA_BASE", data);
    }
    // Projects that have moved to RabbitMQ's image often keep the volume, so it proves nothing.
    let has_volume = data.is_some() || BITNAMI_HOMES.iter().any(is_used);
    environment.is_bitnami = (has_volume && has_variables)
        || has_exclusive_variables(environment)
        || BITNAMI_HOMES.iter().any(has_entries);
    if environment.is_bitnami {
        set_tls_defaults(environment);
    } else if has_volume && !environment.values.contains_key("DEFAULT_USER") {
        environment.notes.push(format!(
            "a volume on /bitnami alone does not select Bitnami's default user; set \
             {PREFIX}USERNAME and {PREFIX}PASSWORD if the clients expect it"
        ));
    }
}

fn has_own_variables(environment: &Environment, all: &[(String, String)]) -> bool {
    let mut names = OWN_VARIABLES.into_iter().chain(ALIASES.map(|(name, _)| name));
    names.any(|name| environment.values.contains_key(name))
        // An application that logs in as guest may share its variables with the broker.
        || environment.values.get("PASSWORD").is_some_and(|password| password != "guest")
        || all.iter().any(|(name, _)| name.starts_with("BITNAMI_"))
}

/// Beside the account variables of RabbitMQ's image, they are left over from a move to that image.
fn has_exclusive_variables(environment: &Environment) -> bool {
    let is_set = |name| environment.values.contains_key(name);
    EXCLUSIVE_VARIABLES.into_iter().any(is_set)
        && !is_set("DEFAULT_USER")
        && !is_set("DEFAULT_PASS")
}

/// Bitnami's image asks for client certificates on the management port only.
fn set_tls_defaults(environment: &mut Environment) {
    let is_set = |environment: &Environment, names: &[&str]| {
        names.iter().any(|name| environment.values.contains_key(*name))
    };
    if is_set(environment, &["SSL_CACERTFILE", "MANAGEMENT_SSL_CACERTFILE"]) {
        environment.set_default("MANAGEMENT_SSL_VERIFY", "verify_peer");
        if environment.get("MANAGEMENT_SSL_VERIFY") == Some("verify_peer") {
            environment.set_default("MANAGEMENT_SSL_FAIL_IF_NO_PEER_CERT", "yes");
        }
    }
}
