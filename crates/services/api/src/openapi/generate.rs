//! Generates `openapi.json` from the endpoints, and checks that the file is up to date.
//!
//! With `LEVERET_UPDATE_DOCS=1`, the test rewrites the file instead.

use super::endpoints::SECTIONS;
use super::signature::{Body, Endpoint, QueryGroup};
use super::{ACCESS, Access, GROUP, TEXT};
use crate::{ErrorBody, Object};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};
use std::path::Path;

/// The security schemes, which are named like their HTTP authentication schemes.
const SCHEMES: [&str; 2] = ["basic", "bearer"];

/// The methods, in the order in which a path lists them.
const METHODS: [&str; 5] = ["get", "put", "post", "patch", "delete"];

/// The ends of the paths whose `id` is a number, as in the responses that list them.
const NUMBERED: [&str; 2] = ["/redrives/{id}", "/delayed/{id}"];

/// The depth down to which each field of the file has its own line: that of operations and schemas.
const LINES_DEPTH: usize = 3;

#[test]
fn docs_have_the_document_of_the_endpoints() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("openapi.json");
    let served = super::portable::rewrite(document());
    check_or_update(&path, TEXT, &(to_lines(&served, LINES_DEPTH) + "\n"));
}

#[test]
fn served_document_is_the_compact_file_with_the_version() {
    let mut expected: Value = serde_json::from_str(TEXT).unwrap();
    expected["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    let compact = expected.to_string();
    assert!(super::document() == compact);
}

pub(super) fn check_or_update(path: &Path, current: &str, expected: &str) {
    if std::env::var("LEVERET_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        return std::fs::write(path, expected).unwrap();
    }
    let difference = current.lines().zip(expected.lines()).find(|(old, new)| old != new);
    assert!(
        current == expected,
        "{} is out of date; rerun with LEVERET_UPDATE_DOCS=1\nfirst difference: {difference:#?}",
        path.display()
    );
}

/// Returns compact JSON with line breaks between the fields, so that changes have a small diff.
fn to_lines(value: &Value, depth: usize) -> String {
    let fields = match value {
        Value::Object(fields) if depth > 0 => fields,
        _ => return value.to_string(),
    };
    let mut lines = Vec::new();
    for (key, field) in fields {
        lines.push(format!("{}:{}", json!(key), to_lines(field, depth - 1)));
    }
    format!("{{\n{}\n}}", lines.join(",\n"))
}

pub(super) fn document() -> Value {
    let mut builder = Builder::new();
    let mut paths = Object::new();
    for (title, endpoints) in SECTIONS {
        for endpoint in endpoints() {
            let path = format!("/api{}", endpoint.path.trim_end_matches('/'));
            let operation = &mut paths.entry(path).or_insert(Value::Null)[endpoint.method];
            assert!(operation.is_null(), "{} has a method twice", endpoint.path);
            *operation = builder.operation(title, &endpoint);
        }
    }
    for item in paths.values_mut() {
        let operations = METHODS.iter().filter_map(|name| Some((*name, item.get(name)?.clone())));
        *item = operations.collect();
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "leveret HTTP API",
            "description": "RabbitMQ's management HTTP API, with leveret's additions.",
            "version": "",
        },
        "paths": paths,
        "components": builder.into_components(),
        "tags": SECTIONS.map(|(title, _)| json!({"name": title})),
    })
}

/// Collects the schemas and query parameters that operations refer to.
struct Builder {
    generator: SchemaGenerator,
    parameters: Object,
}

impl Builder {
    fn new() -> Self {
        let settings = SchemaSettings::draft2020_12()
            .for_serialize()
            .with(|settings| settings.definitions_path = "/components/schemas".into())
            .with_transform(RecursiveTransform(tidy));
        Self { generator: settings.into_generator(), parameters: Object::new() }
    }

    fn operation(&mut self, section: &str, endpoint: &Endpoint) -> Value {
        let Endpoint { method, path, access, signature, description } = endpoint;
        let words = path.split(|letter: char| !letter.is_alphanumeric());
        let mut id = vec![*method];
        id.extend(words.filter(|word| !word.is_empty()));
        let mut operation =
            json!({"tags": [section], "description": description, "operationId": id.join("_")});
        let mut parameters: Vec<_> =
            path.split('/').filter_map(|segment| path_parameter(path, segment)).collect();
        for group in &signature.queries {
            parameters.extend(self.query_parameters(group));
        }
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        if let Some(body) = signature.request {
            operation["requestBody"] = json!({"content": self.content(body), "required": true});
        }
        let responses = &mut operation["responses"];
        responses["default"] = self.response("An error.", Some(Body::json::<ErrorBody>()));
        // A query or a path that cannot be parsed is refused in plain text.
        responses["default"]["content"]["text/plain"] = json!({"schema": {"type": "string"}});
        for (status, body) in &signature.responses {
            responses[status.to_string()] = self.response(meaning(*status), *body);
        }
        if *access != Access::Anonymous {
            operation["security"] = SCHEMES.iter().map(|name| json!({*name: []})).collect();
        }
        operation[ACCESS] = access.name().into();
        operation
    }

    fn response(&mut self, description: &str, body: Option<Body>) -> Value {
        let mut response = json!({"description": description});
        if let Some(body) = body {
            response["content"] = self.content(body);
        }
        response
    }

    fn content(&mut self, body: Body) -> Value {
        let schema = (body.schema)(&mut self.generator);
        json!({body.media_type: {"schema": schema}})
    }

    /// Defines the parameters of a group as `GROUP.NAME`, and returns references to them.
    fn query_parameters(&mut self, group: &QueryGroup) -> Vec<Value> {
        let mut all = (group.schema)(&mut self.generator);
        tidy(&mut all);
        let mut references = Vec::new();
        for (name, field) in all.get("properties").unwrap().as_object().unwrap() {
            let mut schema = Schema::try_from(field.clone()).unwrap();
            tidy(&mut schema);
            // A parameter is absent, never `null`.
            if let Some(first) = field["type"].get(0) {
                schema.insert("type".to_owned(), first.clone());
            }
            let parameter = json!({
                "in": "query",
                "name": name,
                "description": schema.remove("description").unwrap(),
                "schema": schema,
                GROUP: all.get("description").unwrap(),
                "style": "form",
            });
            let key = format!("{}.{name}", group.name);
            references.push(json!({"$ref": format!("#/components/parameters/{key}")}));
            self.parameters.insert(key, parameter);
        }
        references
    }

    fn into_components(mut self) -> Value {
        let mut schemas = Object::new();
        for (name, schema) in self.generator.take_definitions(true) {
            // A `Schema` writes its keywords in their customary order.
            schemas.insert(name, json!(Schema::try_from(schema).unwrap()));
        }
        schemas.sort_keys();
        let schemes = SCHEMES.map(|name| (name, json!({"type": "http", "scheme": name})));
        json!({
            "securitySchemes": Value::from_iter(schemes),
            "parameters": self.parameters,
            "schemas": schemas,
        })
    }
}

/// Unwraps the lines of a doc comment, and drops the default, which applies only to tools that read
/// a response.
fn tidy(schema: &mut Schema) {
    schema.remove("default");
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace('\n', " ");
    }
}

fn path_parameter(path: &str, segment: &str) -> Option<Value> {
    let name = segment.strip_prefix('{')?.strip_suffix('}')?;
    let is_number = name == "id" && NUMBERED.iter().any(|end| path.ends_with(end));
    let schema = if is_number {
        json!({"type": "integer", "format": "uint64"})
    } else {
        json!({"type": "string"})
    };
    Some(json!({"in": "path", "name": name, "required": true, "schema": schema, "style": "simple"}))
}

fn meaning(status: u16) -> &'static str {
    match status {
        201 => "Created.",
        202 => "Started.",
        301 => "A redirect.",
        400 => "The request is malformed or refused.",
        503 => "The check has failed.",
        _ => "Success.",
    }
}
