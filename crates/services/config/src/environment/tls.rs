//! Translates the `RABBITMQ_SSL_*` and `RABBITMQ_MANAGEMENT_SSL_*` variables, with the defaults of
//! the image that had them.

// rabbitmq: its Docker image, up to 3.8

use super::{Environment, PREFIX};
use crate::error::ConfigError;
use crate::table::put;
use toml::{Table, Value};

/// The file settings: the key, the suffix of its variable, and that variable's older name.
const FILES: [(&str, &str, &str); 3] = [
    ("cacertfile", "CACERTFILE", "SSL_CA_FILE"),
    ("certfile", "CERTFILE", "SSL_CERT_FILE"),
    ("keyfile", "KEYFILE", "SSL_KEY_FILE"),
];

/// Adds the settings that configuration files override: HTTPS replaces HTTP, and asks for no client
/// certificate.
pub(super) fn below_files(environment: &Environment, table: &mut Table) {
    if enables_https(environment) {
        // The variables for addresses are Bitnami's.
        let ip = environment.get("MANAGEMENT_BIND_IP").unwrap_or("*");
        let ip = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
        let port = environment.get("MANAGEMENT_SSL_PORT_NUMBER").unwrap_or("15671");
        put(table, "management.tls_listen", vec![format!("{ip}:{port}")].into());
        put(table, "management.listen", Value::Array(Vec::new()));
        put(table, "management.tls.verify", "verify_none".into());
        put(table, "management.tls.fail_if_no_peer_cert", false.into());
    }
}

/// Adds the settings that override configuration files.
///
/// # Errors
/// Fails if a value has the wrong type.
pub(super) fn above_files(environment: &Environment, table: &mut Table) -> Result<(), ConfigError> {
    let files = amqp_files(environment);
    for ((key, suffix, _), amqp_file) in FILES.into_iter().zip(files) {
        if let Some(file) = amqp_file {
            put(table, &format!("tls.{key}"), file.into());
        }
        if let Some(file) = environment.get(&format!("MANAGEMENT_SSL_{suffix}")) {
            put(table, &format!("management.tls.{key}"), file.into());
        }
    }
    let [cacertfile, certfile, keyfile] = files;
    if certfile.is_some() && keyfile.is_some() {
        let port = environment.get("NODE_SSL_PORT_NUMBER").unwrap_or("5671");
        put(table, "amqp.tls_listen", vec![format!("*:{port}")].into());
    }
    let password = environment.get("SSL_PASSWORD");
    let management_password = environment.get("MANAGEMENT_SSL_PASSWORD").or(password);
    for (section, password) in [("amqp", password), ("management", management_password)] {
        if let Some(password) = password {
            put(table, &format!("{section}.tls.password"), password.into());
        }
    }
    // The image demands client certificates for AMQP. It does not start without a CA file.
    // Bitnami's image does not, and leaves the decision to the files.
    if cacertfile.is_some() && !environment.is_bitnami() {
        let verifies = environment.get("SSL_VERIFY") != Some("verify_none");
        put(table, "tls.verify", "verify_peer".into());
        put(table, "tls.fail_if_no_peer_cert", verifies.into());
    }
    set_verification(environment, table, "SSL", ["tls", "amqp.tls"])?;
    set_verification(environment, table, "MANAGEMENT_SSL", ["management.tls"; 2])
}

/// Translates the verification variables with one prefix. `section` receives all but the depth.
fn set_verification(
    environment: &Environment,
    table: &mut Table,
    prefix: &str,
    [section, depth_section]: [&str; 2],
) -> Result<(), ConfigError> {
    let get = |suffix: &str| environment.get(&format!("{prefix}_{suffix}"));
    let bad = |suffix: &str, reason: &str| ConfigError::BadVariable {
        name: format!("{PREFIX}{prefix}_{suffix}"),
        reason: reason.to_owned(),
    };
    match get("VERIFY") {
        Some(verify @ ("verify_peer" | "verify_none")) => {
            put(table, &format!("{section}.verify"), verify.into());
        }
        Some(_) => return Err(bad("VERIFY", "expected verify_peer or verify_none")),
        None => {}
    }
    if let Some(text) = get("FAIL_IF_NO_PEER_CERT") {
        let fails = !matches!(text.trim().to_ascii_lowercase().as_str(), "false" | "no" | "0");
        put(table, &format!("{section}.fail_if_no_peer_cert"), fails.into());
    }
    if let Some(text) = get("DEPTH") {
        let depth: u8 = text.trim().parse().map_err(|_| bad("DEPTH", "expected 0 to 255"))?;
        put(table, &format!("{depth_section}.depth"), i64::from(depth).into());
    }
    Ok(())
}

/// Returns the values of AMQP's file variables, in the order of [`FILES`].
fn amqp_files(environment: &Environment) -> [Option<&str>; 3] {
    FILES.map(|(_, suffix, older)| {
        environment.get(&format!("SSL_{suffix}")).or_else(|| environment.get(older))
    })
}

/// Returns whether the management API has its own certificate, or all three files of AMQP.
pub(super) fn enables_https(environment: &Environment) -> bool {
    environment.get("MANAGEMENT_SSL_CERTFILE").is_some()
        || amqp_files(environment).iter().all(Option::is_some)
}
