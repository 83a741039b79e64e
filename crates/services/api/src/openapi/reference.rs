//! Generates the routes in `docs/reference/http-api.md` and all of `docs/reference/http-types.md`
//! from the OpenAPI document.
//!
//! With `LEVERET_UPDATE_DOCS=1`, the tests rewrite those pages instead of checking them.

use super::generate::{check_or_update, document};
use super::{ACCESS, GROUP};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const ROUTES_START: &str = "<!-- begin generated routes -->\n";
const ROUTES_END: &str = "<!-- end generated routes -->";

const TYPES_PREFACE: &str = "\
# HTTP API types

<!-- Generated from the OpenAPI document: LEVERET_UPDATE_DOCS=1 cargo test -p leveret-api docs -->

These are the bodies and query parameters of the [HTTP API](http-api.md).
A field with `?` may be absent, and one without a description means the same as in RabbitMQ.
A counter marked `+` has its rate in a field `NAME_details` of type [`Details`](#details).
Requests may also give a boolean or a number as a string, as older tools do.
";

#[test]
fn docs_list_the_routes_of_the_document() {
    let document = document();
    let mut text = String::new();
    for section in items(&document["tags"]).map(|tag| &tag["name"]) {
        text += &format!("\n### {}\n\n", string(section));
        text += "| Route | Tag | Request | Response | Purpose |\n|---|---|---|---|---|\n";
        for (path, item) in fields(&document["paths"]) {
            let operations = fields(item).filter(|(_, it)| it["tags"][0] == *section);
            text.extend(operations.map(|(method, operation)| route_row(method, path, operation)));
        }
    }
    let (path, page) = read_page("http-api.md");
    let (before, rest) = page.split_once(ROUTES_START).unwrap();
    let (_, after) = rest.split_once(ROUTES_END).unwrap();
    check_or_update(&path, &page, &format!("{before}{ROUTES_START}{text}\n{ROUTES_END}{after}"));
}

#[test]
fn docs_list_the_types_of_the_document() {
    let components = &document()["components"];
    let mut groups = BTreeMap::<_, Value>::new();
    for (key, parameter) in fields(&components["parameters"]) {
        let (group, name) = key.split_once('.').unwrap();
        let group = groups.entry(group).or_default();
        group["description"] = parameter[GROUP].clone();
        group["properties"][name] = parameter["schema"].clone();
        group["properties"][name]["description"] = parameter["description"].clone();
    }
    let mut text = format!("{TYPES_PREFACE}\n## Query parameters\n");
    text.extend(groups.iter().map(|(name, schema)| type_section(name, schema)));
    text += "\n## Bodies\n";
    text.extend(fields(&components["schemas"]).map(|(name, schema)| type_section(name, schema)));
    let (path, page) = read_page("http-types.md");
    check_or_update(&path, &page, &text);
}

fn read_page(name: &str) -> (PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference").join(name);
    let text = std::fs::read_to_string(&path).unwrap();
    (path, text)
}

fn route_row(method: &str, path: &str, operation: &Value) -> String {
    const PAGE: &str = "http-types.md";
    let body =
        |of: &Value| fields(&of["content"]).next().map(|(_, it)| type_name(&it["schema"], PAGE));
    let groups = items(&operation["parameters"]).filter_map(|it| referred(it)?.split('.').next());
    // The page describes the parameters that lists share once.
    let groups = groups.filter(|name| !["ListParameters", "ViewParameters"].contains(name));
    let groups = BTreeSet::from_iter(groups).into_iter().map(|name| link(name, PAGE));
    let request: Vec<_> = body(&operation["requestBody"]).into_iter().chain(groups).collect();
    let successes = fields(&operation["responses"]).filter(|(status, _)| status.as_str() < "400");
    let responses: Vec<_> =
        successes.map(|(status, it)| body(it).unwrap_or_else(|| status.clone())).collect();
    format!(
        "| `{} {path}` | {} | {} | {} | {} |\n",
        method.to_uppercase(),
        string(&operation[ACCESS]),
        request.join(", "),
        responses.join(", "),
        string(&operation["description"])
    )
}

fn type_section(name: &str, schema: &Value) -> String {
    let description = string(&schema["description"]).replace(". ", ".\n");
    let mut text = format!("\n### {name}\n\n{description}\n\n");
    let Some(properties) = schema["properties"].as_object() else {
        let words: Vec<_> = items(&schema["enum"]).map(|it| format!("`{}`", string(it))).collect();
        return format!("{text}One of {}.\n", words.join(", "));
    };
    // Adjacent fields share a row if they have one type and no description.
    let mut rows: Vec<(Vec<String>, String, &str)> = Vec::new();
    for (field, property) in properties {
        if field.strip_suffix("_details").is_some_and(|counter| properties.contains_key(counter)) {
            continue;
        }
        let is_required = items(&schema["required"]).any(|it| it == field);
        let has_rate = properties.contains_key(&format!("{field}_details"));
        let field = format!(
            "`{field}`{}{}",
            if has_rate { "+" } else { "" },
            if is_required { "" } else { "?" }
        );
        let mut kind = type_name(property, "");
        let meaning = string(&property["description"]);
        if !is_required {
            kind = kind.replace(" or null", "");
        }
        match rows.last_mut() {
            Some((fields, last, "")) if *last == kind && meaning.is_empty() => fields.push(field),
            _ => rows.push((vec![field], kind, meaning)),
        }
    }
    text += "| Field | Type | Meaning |\n|---|---|---|\n";
    for (fields, kind, meaning) in rows {
        text += &format!("| {} | {kind} | {meaning} |\n", fields.join(", "));
    }
    text
}

/// Describes a schema in a few words, with links to the named types on `page`.
fn type_name(schema: &Value, page: &str) -> String {
    if let Some(name) = referred(schema) {
        return link(name, page);
    }
    let word = |kind: &Value| match string(kind) {
        "array" => format!("list of {}", type_name(&schema["items"], page)),
        other => other.to_owned(),
    };
    let mut choices: Vec<_> = match &schema["type"] {
        Value::Array(kinds) => kinds.iter().map(word).collect(),
        kind @ Value::String(_) => vec![word(kind)],
        // The paginated form of a list is an `allOf`.
        _ => items(&schema["anyOf"])
            .filter(|it| it["allOf"].is_null())
            .map(|it| type_name(it, page))
            .collect(),
    };
    if choices.is_empty() {
        choices.push("any".to_owned());
    }
    choices.join(" or ")
}

fn referred(reference: &Value) -> Option<&str> {
    reference["$ref"].as_str()?.rsplit('/').next()
}

fn link(name: &str, page: &str) -> String {
    format!("[`{name}`]({page}#{})", name.to_lowercase())
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
