//! The allowed dependencies between crates. A new dependency needs a row here and a decision
//! record.

use anyhow::Context;

use super::Finding;

/// A package, the workspace crates that it may use, and the reason for the restriction.
struct Layer {
    package: &'static str,
    may_use: &'static [&'static str],
    reason: &'static str,
}

const AMQP10: &str = "leveret-amqp10";
const AMQP10_RECORDS: &str = "leveret-amqp10-records";
const API: &str = "leveret-api";
const AUTH: &str = "leveret-auth";
const CLIENT: &str = "leveret-client";
const CLUSTER: &str = "leveret-cluster";
const CODEC: &str = "leveret-codec";
const CONFIG: &str = "leveret-config";
const CTL: &str = "leveret-ctl";
const DOCTOR: &str = "leveret-doctor";
const ENGINE: &str = "leveret-engine";
const EXPRESSION: &str = "leveret-expression";
const FEATURES: &str = "leveret-features";
const FRONTEND: &str = "leveret-frontend";
const GIT_COMMIT: &str = "leveret-git-commit";
const LINKS: &str = "leveret-links";
const MANAGEMENT: &str = "leveret-management";
const MODEL: &str = "leveret-model";
const NODE: &str = "leveret-node";
const PERF: &str = "leveret-perf";
const PROTOCOL: &str = "leveret-protocol";
const SERVER: &str = "leveret-server";
const SERVICE_BUS: &str = "leveret-service-bus";
const SETTINGS: &str = "leveret-settings";
const STORE: &str = "leveret-store";
const TEXT: &str = "leveret-text";
const TLS: &str = "leveret-tls";

const LAYERS: &[Layer] = &[
    Layer { package: CODEC, may_use: &[], reason: "the codec is independent of broker state" },
    Layer { package: AMQP10, may_use: &[CODEC], reason: "the wire format knows no broker state" },
    Layer { package: STORE, may_use: &[], reason: "the store sees slots and bytes, not AMQP" },
    Layer { package: TEXT, may_use: &[], reason: "every edge may use these functions" },
    Layer { package: EXPRESSION, may_use: &[], reason: "a filter sees a message through a trait" },
    Layer { package: TLS, may_use: &[], reason: "every user of TLS passes it plain options" },
    Layer { package: SETTINGS, may_use: &[], reason: "the loader and the protocols share it" },
    Layer { package: API, may_use: &[], reason: "the broker and its tools share only the JSON" },
    Layer {
        package: MODEL,
        may_use: &[CODEC, EXPRESSION],
        reason: "most crates use the model, so it depends on neither the queue nor a protocol",
    },
    Layer {
        package: AMQP10_RECORDS,
        may_use: &[MODEL, CODEC, AMQP10, EXPRESSION],
        reason: "a conversion sees one message, and no connection or queue",
    },
    Layer {
        package: ENGINE,
        may_use: &[MODEL, CODEC],
        reason: "the broker's rules are pure: no store, no connection, no cluster",
    },
    Layer {
        package: SERVICE_BUS,
        may_use: &[MODEL, CODEC, AMQP10, EXPRESSION],
        reason: "entities are plans of topology commands, which an edge proposes",
    },
    Layer {
        package: FRONTEND,
        may_use: &[MODEL, CODEC],
        reason: "the contract depends on neither the node nor a client protocol",
    },
    Layer {
        package: CLIENT,
        may_use: &[TLS, AMQP10, CODEC, TEXT],
        reason: "a client knows only the wire format",
    },
    Layer {
        package: LINKS,
        may_use: &[CLIENT, TLS, FRONTEND, MODEL, AMQP10, AMQP10_RECORDS, CODEC],
        reason: "a link is a client of both brokers, with no other access to the node",
    },
    Layer {
        package: PERF,
        may_use: &[CLIENT, AMQP10, CODEC, STORE],
        reason: "the load generator measures any broker from outside",
    },
    Layer {
        package: CTL,
        may_use: &[API, CLIENT, CONFIG, MODEL, AMQP10_RECORDS, CODEC, TEXT],
        reason: "the tools reach a broker through its HTTP API and AMQP",
    },
    Layer {
        package: PROTOCOL,
        may_use: &[
            FRONTEND,
            MODEL,
            AMQP10,
            AMQP10_RECORDS,
            CODEC,
            EXPRESSION,
            SERVICE_BUS,
            SETTINGS,
        ],
        reason: "connections and channels see queues only through the frontend",
    },
    Layer {
        package: CLUSTER,
        may_use: &[MODEL, STORE],
        reason: "replication moves records and commands; it does not speak AMQP",
    },
    Layer {
        package: NODE,
        may_use: &[FRONTEND, ENGINE, AMQP10_RECORDS, PROTOCOL, CLUSTER, STORE],
        reason: "the node combines the pure crates; the wire format belongs to a protocol crate",
    },
    Layer {
        package: MANAGEMENT,
        may_use: &[API, MODEL, AMQP10, AMQP10_RECORDS, SERVICE_BUS, TEXT],
        reason: "the HTTP API reads and commands through the model's traits",
    },
    Layer {
        package: CONFIG,
        may_use: &[MODEL, SETTINGS, TEXT],
        reason: "the other edges read their settings from it, so their checks are passed in",
    },
    Layer {
        package: AUTH,
        may_use: &[API, CONFIG, CLIENT, TLS, MODEL, TEXT],
        reason: "the backends see the node's users only through the model's traits",
    },
    Layer {
        package: DOCTOR,
        may_use: &[API, CONFIG, AUTH, CTL, CLIENT, MODEL, TEXT],
        reason: "the doctor judges files and HTTP responses, and opens no store or listener",
    },
    Layer { package: GIT_COMMIT, may_use: &[], reason: "the macro runs inside the compiler" },
    Layer {
        package: SERVER,
        may_use: &[
            API,
            AMQP10,
            AMQP10_RECORDS,
            CODEC,
            STORE,
            ENGINE,
            FRONTEND,
            PROTOCOL,
            CLUSTER,
            NODE,
            MANAGEMENT,
            CLIENT,
            LINKS,
            PERF,
            CTL,
            GIT_COMMIT,
            CONFIG,
            AUTH,
            DOCTOR,
            TLS,
            SERVICE_BUS,
        ],
        reason: "the binary may see all, but not the tests or the development commands",
    },
    Layer {
        package: "leveret-xtask",
        may_use: &[],
        reason: "development commands must build when the broker does not",
    },
    Layer {
        package: "leveret-tests",
        may_use: &[
            API, CODEC, STORE, ENGINE, FRONTEND, PROTOCOL, CLUSTER, NODE, MANAGEMENT, SERVER,
            AMQP10, CLIENT, TLS,
        ],
        reason: "black-box tests and the simulator may see all that ships",
    },
    Layer {
        package: "leveret-fuzz",
        may_use: &[
            AMQP10, AUTH, CLUSTER, CODEC, CONFIG, EXPRESSION, NODE, PROTOCOL, SERVER, STORE, TLS,
        ],
        reason: "the fuzzer calls the parsers",
    },
    Layer {
        package: FEATURES,
        may_use: &[AMQP10, CODEC, TLS],
        reason: "a change in these crates rebuilds the tests of every crate",
    },
    Layer {
        package: "leveret-power-loss",
        may_use: &[],
        reason: "the preloaded library only intercepts file operations",
    },
    Layer {
        package: "leveret-interop-lapin",
        may_use: &[],
        reason: "a third-party client's test uses only the wire protocol",
    },
];

/// Further dependencies that a package may have only for its tests, so that a change in them does
/// not rebuild it in the product. The tests of every package may also use [`FEATURES`].
const FOR_TESTS: &[(&str, &str)] =
    &[(DOCTOR, MANAGEMENT), (FRONTEND, ENGINE), (NODE, AMQP10), (NODE, CODEC), (NODE, SERVICE_BUS)];

/// Checks the workspace dependencies of one member's manifest.
pub(super) fn check(path: &str, text: &str) -> anyhow::Result<Vec<Finding>> {
    let manifest: toml::Table =
        text.parse().with_context(|| format!("{path} is not a manifest"))?;
    let package = manifest
        .get("package")
        .and_then(|package| package.get("name"))
        .and_then(toml::Value::as_str)
        .unwrap_or_default();
    let Some(layer) = LAYERS.iter().find(|layer| layer.package == row_of(package)) else {
        return Ok(vec![Finding::new(
            path,
            None,
            format!("package `{package}` is not in the table of layers (tidy/layers.rs)"),
        )]);
    };
    Ok(super::manifest::dependencies(&manifest)
        .filter(|(name, _)| name.starts_with("leveret-") && *name != package)
        .filter(|(name, _)| !layer.may_use.contains(&row_of(name)))
        .filter(|(name, _)| !is_for_tests(&manifest, layer, name))
        .map(|(name, _)| {
            let what = format!("{package} must not use {name}: {}", layer.reason);
            Finding::new(path, None, what)
        })
        .collect())
}

/// Returns whether [`FOR_TESTS`] allows a dependency, and the default build leaves it out.
fn is_for_tests(manifest: &toml::Table, layer: &Layer, name: &str) -> bool {
    let regular = manifest.get("dependencies").and_then(|table| table.get(name));
    let is_left_out = regular.is_none_or(|entry| entry.get("optional") == Some(&true.into()));
    is_left_out && (name == FEATURES || FOR_TESTS.contains(&(layer.package, name)))
}

/// Returns the package whose row applies. All client protocols, such as `leveret-protocol-stomp`,
/// share one.
fn row_of(package: &str) -> &str {
    if package.starts_with("leveret-protocol-") { PROTOCOL } else { package }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_lines(text: &str) -> Vec<String> {
        check("x/Cargo.toml", text).unwrap().into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn allowed_dependency_passes() {
        let text = "[package]\nname = 'leveret-engine'\n\
            [dependencies]\nleveret-codec.workspace = true\nbytes.workspace = true\n";
        assert!(check_lines(text).is_empty());
    }

    #[test]
    fn forbidden_dependency_is_reported_with_its_reason() {
        let text = "[package]\nname = 'leveret-engine'\n\
            [dependencies]\nleveret-store.workspace = true\n";
        let findings = check_lines(text);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].starts_with("leveret-engine must not use leveret-store: the broker's"));
    }

    #[test]
    fn development_and_target_dependencies_count() {
        let text = "[package]\nname = 'leveret-codec'\n\
            [dev-dependencies]\nleveret-engine.workspace = true\n\
            [target.'cfg(unix)'.dependencies]\nleveret-node.workspace = true\n";
        assert_eq!(check_lines(text).len(), 2);
    }

    #[test]
    fn dependency_for_tests_is_refused_in_the_product() {
        let manifest = |table: &str| {
            format!(
                "[package]\nname = 'leveret-doctor'\n[{table}]\nleveret-management.workspace = true\n"
            )
        };
        assert!(check_lines(&manifest("dev-dependencies")).is_empty());
        assert_eq!(check_lines(&manifest("dependencies")).len(), 1);
    }

    #[test]
    fn further_protocol_has_the_row_of_amqp() {
        let text = "[package]\nname = 'leveret-protocol-x'\n[dependencies]\n\
            leveret-frontend.workspace = true\nleveret-protocol.workspace = true\n";
        assert!(matches!(&check_lines(text)[..], [only] if only.contains("use leveret-protocol:")));
        let text = "[package]\nname = 'leveret-server'\n\
            [dependencies]\nleveret-protocol-x.workspace = true\n";
        assert!(check_lines(text).is_empty());
    }

    #[test]
    fn a_package_outside_the_table_is_an_error() {
        let text = "[package]\nname = 'leveret-extra'\n";
        assert!(check_lines(text)[0].contains("not in the table"));
    }

    #[test]
    fn table_has_no_cycle() {
        for layer in LAYERS {
            for below in layer.may_use {
                let below = LAYERS.iter().find(|other| other.package == *below).unwrap();
                assert!(!below.may_use.contains(&layer.package), "{}", layer.package);
            }
        }
    }
}
