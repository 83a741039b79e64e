//! Converts the `[shovels]` section to the static shovels that `leveret-links` runs.

use super::{ConfigError, ShovelSettings};
use leveret_config::Config;
use leveret_config::shovels::DECLARATIONS;
use leveret_engine::{ParameterValue, parameter};
use leveret_links::amqp::{Binding, Request, table_of};
use leveret_links::plan::{Definition, SHOVEL, StaticShovel};
use std::collections::BTreeMap;

/// The methods that a declaration can name, with their fields.
const METHODS: [(&str, &[&str]); 10] = [
    ("queue.declare", &["queue", "passive", "durable", "exclusive", "auto_delete", "arguments"]),
    ("queue.delete", &["queue"]),
    ("queue.purge", &["queue"]),
    ("queue.bind", &["queue", "exchange", "routing_key", "arguments"]),
    ("queue.unbind", &["queue", "exchange", "routing_key", "arguments"]),
    (
        "exchange.declare",
        &["exchange", "type", "passive", "durable", "auto_delete", "internal", "arguments"],
    ),
    ("exchange.delete", &["exchange"]),
    ("exchange.bind", &["destination", "source", "routing_key", "arguments"]),
    ("exchange.unbind", &["destination", "source", "routing_key", "arguments"]),
    ("basic.qos", &["prefetch_size", "prefetch_count", "global"]),
];

/// Returns the static shovels. An invalid one, which loading refuses, is logged and left out.
pub(crate) fn static_shovels(config: &Config) -> BTreeMap<String, StaticShovel> {
    let entry = |(name, settings): (&String, &ShovelSettings)| {
        let log = |reason: &String| tracing::error!("static shovel '{name}' is invalid: {reason}");
        Some((name.clone(), parse(settings, name).inspect_err(log).ok()?))
    };
    config.shovels.iter().filter_map(entry).collect()
}

/// Checks the static shovels. An AMQP 1.0 shovel that cannot run is only reported as stopped,
/// because released versions start with it.
pub(super) fn validate(config: &Config) -> Result<(), ConfigError> {
    for (name, settings) in &config.shovels {
        let protocols = ["src-protocol", "dest-protocol"].map(|key| settings.0.get(key)?.as_str());
        let built = parse(settings, name).and_then(|shovel| {
            match Definition::StaticShovel(shovel).build_at(None) {
                Err(error) if !protocols.contains(&Some("amqp10")) => Err(error.to_string()),
                _ => Ok(()),
            }
        });
        built.map_err(|reason| ConfigError::Unusable {
            key: "shovels",
            reason: format!("'{name}': {reason}"),
        })?;
    }
    Ok(())
}

fn parse(settings: &ShovelSettings, name: &str) -> Result<StaticShovel, String> {
    let mut fields = settings.0.as_object().ok_or("expected a table")?.to_vec();
    fields.retain(|(key, _)| !DECLARATIONS.contains(&&**key));
    let value = ParameterValue::Object(fields);
    parameter::check_link_value(SHOVEL, name, &value).map_err(|error| error.explain())?;
    let [source, destination] = DECLARATIONS.map(|key| {
        let parsed = settings.0.get(key).map(declarations).transpose();
        parsed.map_err(|reason| format!("{key}: {reason}"))
    });
    let declarations = match (source?, destination?) {
        (None, None) => None,
        (source, destination) => {
            Some((source.unwrap_or_default(), destination.unwrap_or_default()))
        }
    };
    Ok(StaticShovel { value, declarations })
}

fn declarations(list: &ParameterValue) -> Result<Vec<Request>, String> {
    list.as_list()
        .ok_or("expected a list")?
        .iter()
        .filter_map(|it| declaration(it).transpose())
        .collect()
}

/// Returns `None` for `basic.qos`, because the shovel sets its own prefetch count afterwards.
fn declaration(value: &ParameterValue) -> Result<Option<Request>, String> {
    let method = value.get("method").and_then(ParameterValue::as_str).unwrap_or_default();
    let Some((_, known)) = METHODS.iter().find(|(name, _)| *name == method) else {
        let all = METHODS.map(|(name, _)| name).join(", ");
        return Err(format!("the method is '{method}', expected one of {all}"));
    };
    let mut keys = value.as_object().into_iter().flatten().map(|(key, _)| &**key);
    if let Some(key) = keys.find(|key| *key != "method" && !known.contains(key)) {
        return Err(format!("{method} has no field '{key}', expected {}", known.join(", ")));
    }
    let wrong = |key: &str, kind: &str| format!("{method}: {key} must be {kind}");
    let text = |key| match value.get(key) {
        Some(text) => text.as_str().map(str::to_owned).ok_or_else(|| wrong(key, "a string")),
        None => Ok(if key == "type" { "direct" } else { "" }.to_owned()),
    };
    let flag = |key| {
        value
            .get(key)
            .map_or(Some(false), ParameterValue::as_bool)
            .ok_or_else(|| wrong(key, "true or false"))
    };
    let arguments = value.get("arguments").map(table_of).transpose();
    let arguments =
        arguments.map_err(|error| format!("{method}: arguments: {error}"))?.unwrap_or_default();
    let binding = |source, destination| {
        let source = text(source)?;
        let destination = text(destination)?;
        let routing_key = text("routing_key")?;
        Ok::<_, String>(Binding { source, destination, routing_key, arguments: arguments.clone() })
    };
    let durable = flag("durable")?;
    let auto_delete = flag("auto_delete")?;
    Ok(Some(match (method, flag("passive")?) {
        ("basic.qos", _) => return Ok(None),
        ("queue.purge", _) => Request::PurgeQueue { name: text("queue")? },
        ("queue.declare", true) => Request::CheckQueue { name: text("queue")? },
        ("queue.declare", false) => {
            let name = text("queue")?;
            let exclusive = flag("exclusive")?;
            Request::DeclareQueue { name, durable, exclusive, auto_delete, arguments }
        }
        ("queue.delete", _) => Request::DeleteQueue { name: text("queue")? },
        ("queue.bind", _) => Request::BindQueue(binding("exchange", "queue")?),
        ("queue.unbind", _) => Request::UnbindQueue(binding("exchange", "queue")?),
        ("exchange.declare", true) => Request::CheckExchange { name: text("exchange")? },
        ("exchange.declare", false) => {
            let name = text("exchange")?;
            let kind = text("type")?;
            let internal = flag("internal")?;
            Request::DeclareExchange { name, kind, durable, auto_delete, internal, arguments }
        }
        ("exchange.delete", _) => Request::DeleteExchange { name: text("exchange")? },
        ("exchange.bind", _) => Request::BindExchange(binding("source", "destination")?),
        _ => Request::UnbindExchange(binding("source", "destination")?),
    }))
}

#[cfg(test)]
mod tests;
