//! Describes endpoints, and builds the OpenAPI 3.1 document from those descriptions.

use crate::{ErrorBody, HealthCheck, ListParameters, Page, ViewParameters};
use aide::openapi::{
    Components, Info, MediaType, OpenApi, Operation, Parameter, ParameterData,
    ParameterSchemaOrContent, PathItem, PathStyle, Paths, QueryStyle, ReferenceOr, RequestBody,
    Response, Responses, SchemaObject, SecurityScheme, StatusCode, Tag,
};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

/// The media type of most bodies.
pub const JSON: &str = "application/json";

/// The extension of an operation that names its [`Access`].
pub const ACCESS: &str = "x-required-tag";

/// The extension of a query parameter that has the description of its whole group.
pub const GROUP: &str = "x-group-description";

/// The security schemes, which are named like their HTTP authentication schemes.
const SCHEMES: [&str; 2] = ["basic", "bearer"];

/// An HTTP method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Put,
    Post,
    Delete,
}

/// The least user tag that a handler accepts. The handler checks it; this only describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Anonymous,
    Management,
    Policymaker,
    Monitoring,
    Administrator,
}

impl Access {
    fn name(self) -> &'static str {
        match self {
            Self::Anonymous => "no login",
            Self::Management => "management",
            Self::Policymaker => "policymaker",
            Self::Monitoring => "monitoring",
            Self::Administrator => "administrator",
        }
    }
}

type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// The body of a request or a response.
#[derive(Clone, Copy)]
pub struct Body {
    media_type: &'static str,
    schema: MakeSchema,
}

impl Body {
    /// A `T` as JSON.
    pub fn json<T: JsonSchema>() -> Self {
        Self::of::<T>(JSON)
    }

    /// A `T` in another media type.
    pub fn of<T: JsonSchema>(media_type: &'static str) -> Self {
        Self { media_type, schema: SchemaGenerator::subschema_for::<T> }
    }
}

/// The query, request and responses of an endpoint.
#[derive(Default)]
pub struct Signature {
    queries: Vec<QueryGroup>,
    request: Option<Body>,
    responses: Vec<(u16, Option<Body>)>,
}

/// A struct whose fields are query parameters.
struct QueryGroup {
    name: String,
    schema: MakeSchema,
}

/// Responds with 200 and a `T`.
pub fn returns<T: JsonSchema>() -> Signature {
    responds(200, Body::json::<T>())
}

/// Responds with a `T`, whose fields the query can select.
pub fn object<T: JsonSchema>() -> Signature {
    returns::<T>().query::<ViewParameters>()
}

/// Responds with a list of `T` or a page of it, which the query can filter and sort.
pub fn list<T: JsonSchema>() -> Signature {
    let schema = |generator: &mut SchemaGenerator| {
        let (items, page) =
            (generator.subschema_for::<Vec<T>>(), generator.subschema_for::<Page<Value>>());
        json_schema!({"anyOf": [items, {"allOf": [page, {"properties": {"items": items}}]}]})
    };
    let signature = responds(200, Body { media_type: JSON, schema });
    signature.query::<ListParameters>().query::<ViewParameters>()
}

/// Responds with 200 if a check passes, and with 503 if it fails.
pub fn health_check() -> Signature {
    returns::<HealthCheck>().or(503, Body::json::<HealthCheck>())
}

/// Responds with 201 if an object is created, and with 204 if it existed.
pub fn created_or_updated() -> Signature {
    empty(&[201, 204])
}

/// Responds with 204.
pub fn no_content() -> Signature {
    empty(&[204])
}

/// Responds with one of these statuses and no body.
pub fn empty(statuses: &[u16]) -> Signature {
    let responses = statuses.iter().map(|status| (*status, None)).collect();
    Signature { responses, ..Signature::default() }
}

/// Responds with a status and a body.
pub fn responds(status: u16, body: Body) -> Signature {
    Signature::default().or(status, body)
}

impl Signature {
    /// Adds another response.
    #[must_use]
    pub fn or(mut self, status: u16, body: Body) -> Self {
        self.responses.push((status, Some(body)));
        self
    }

    /// Adds the fields of `T` as query parameters.
    #[must_use]
    pub fn query<T: JsonSchema>(mut self) -> Self {
        self.queries.push(QueryGroup { name: T::schema_name().into(), schema: T::json_schema });
        self
    }

    /// Makes a `T` as JSON the body of the request.
    #[must_use]
    pub fn takes<T: JsonSchema>(self) -> Self {
        self.takes_body(Body::json::<T>())
    }

    /// Sets the body of the request.
    #[must_use]
    pub fn takes_body(self, body: Body) -> Self {
        Self { request: Some(body), ..self }
    }
}

/// One method on one path.
pub struct Endpoint {
    pub method: Method,
    /// The path below `/api`, with parameters in braces.
    pub path: &'static str,
    pub access: Access,
    pub signature: Signature,
    /// CommonMark, with links that are relative to `docs/reference/http-api.md`.
    pub description: &'static str,
}

/// Returns the document of the endpoints, which come in sections with a title.
///
/// # Panics
/// Panics if two endpoints have the same method and path.
pub fn document(sections: impl IntoIterator<Item = (&'static str, Vec<Endpoint>)>) -> Value {
    let (mut builder, mut paths, mut tags) = (Builder::new(), Paths::default(), Vec::new());
    for (title, endpoints) in sections {
        tags.push(Tag { name: title.to_owned(), ..Tag::default() });
        for endpoint in endpoints {
            let path = format!("/api{}", endpoint.path.trim_end_matches('/'));
            let item = paths.paths.entry(path).or_insert(ReferenceOr::Item(PathItem::default()));
            let ReferenceOr::Item(item) = item else { unreachable!("no path is a reference") };
            let slot = match endpoint.method {
                Method::Get => &mut item.get,
                Method::Put => &mut item.put,
                Method::Post => &mut item.post,
                Method::Delete => &mut item.delete,
            };
            let earlier = slot.replace(builder.operation(title, &endpoint));
            assert!(earlier.is_none(), "{} has a method twice", endpoint.path);
        }
    }
    let info = Info {
        title: "leveret HTTP API".to_owned(),
        description: Some("RabbitMQ's management HTTP API, with leveret's additions.".to_owned()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Info::default()
    };
    let (paths, components) = (Some(paths), Some(builder.into_components()));
    crate::to_json(&OpenApi {
        openapi: "3.1.0".into(),
        info,
        paths,
        components,
        tags,
        ..OpenApi::default()
    })
}

/// Collects the schemas and query parameters that operations refer to.
struct Builder {
    generator: SchemaGenerator,
    components: Components,
}

impl Builder {
    fn new() -> Self {
        let settings = SchemaSettings::draft2020_12()
            .for_serialize()
            .with(|settings| settings.definitions_path = "/components/schemas".into())
            .with_transform(RecursiveTransform(tidy));
        Self { generator: settings.into_generator(), components: Components::default() }
    }

    fn operation(&mut self, section: &str, endpoint: &Endpoint) -> Operation {
        let Endpoint { method, path, access, signature, description } = endpoint;
        let words =
            path.split(|letter: char| !letter.is_alphanumeric()).filter(|it| !it.is_empty());
        let id = words.fold(format!("{method:?}").to_lowercase(), |id, word| id + "_" + word);
        let mut parameters: Vec<_> = path.split('/').filter_map(path_parameter).collect();
        for group in &signature.queries {
            parameters.extend(self.query_parameters(group));
        }
        let request_body = signature.request.map(|body| {
            let content = [self.content(body)].into();
            ReferenceOr::Item(RequestBody { content, required: true, ..RequestBody::default() })
        });
        let responses = signature.responses.iter();
        let responses = responses
            .map(|(status, body)| {
                (StatusCode::Code(*status), self.response(meaning(*status), *body))
            })
            .collect();
        let default = Some(self.response("An error.", Some(Body::json::<ErrorBody>())));
        let schemes = SCHEMES.iter().filter(|_| *access != Access::Anonymous);
        Operation {
            tags: vec![section.to_owned()],
            description: Some((*description).to_owned()),
            operation_id: Some(id),
            parameters,
            request_body,
            responses: Some(Responses { default, responses, ..Responses::default() }),
            security: schemes.map(|name| [((*name).to_owned(), Vec::new())].into()).collect(),
            extensions: [(ACCESS.to_owned(), access.name().into())].into(),
            ..Operation::default()
        }
    }

    fn response(&mut self, description: &str, body: Option<Body>) -> ReferenceOr<Response> {
        let content = body.map(|body| self.content(body)).into_iter().collect();
        let description = description.to_owned();
        ReferenceOr::Item(Response { description, content, ..Response::default() })
    }

    fn content(&mut self, body: Body) -> (String, MediaType) {
        let schema = Some(schema_object((body.schema)(&mut self.generator)));
        (body.media_type.to_owned(), MediaType { schema, ..MediaType::default() })
    }

    /// Defines the parameters of a group as `GROUP.NAME`, and returns references to them.
    fn query_parameters(&mut self, group: &QueryGroup) -> Vec<ReferenceOr<Parameter>> {
        let mut all = (group.schema)(&mut self.generator);
        tidy(&mut all);
        let fields = all.get("properties").and_then(Value::as_object).into_iter().flatten();
        let define = |(name, field): (&String, &Value)| {
            let mut schema = Schema::try_from(field.clone()).unwrap_or_default();
            tidy(&mut schema);
            // A parameter is absent, never `null`.
            if let Some(first) = field["type"].get(0) {
                schema.insert("type".to_owned(), first.clone());
            }
            let description = schema.remove("description");
            let parameter_data = ParameterData {
                description: description.and_then(|text| text.as_str().map(str::to_owned)),
                extensions: all
                    .get("description")
                    .map(|it| (GROUP.to_owned(), it.clone()))
                    .into_iter()
                    .collect(),
                ..parameter_data(name, schema)
            };
            let (style, key) = (QueryStyle::Form, format!("{}.{name}", group.name));
            let parameter = Parameter::Query {
                parameter_data,
                allow_reserved: false,
                style,
                allow_empty_value: None,
            };
            let reference = ReferenceOr::ref_(&format!("#/components/parameters/{key}"));
            self.components.parameters.insert(key, ReferenceOr::Item(parameter));
            reference
        };
        fields.map(define).collect()
    }

    fn into_components(mut self) -> Components {
        for (name, schema) in self.generator.take_definitions(true) {
            let schema = schema_object(Schema::try_from(schema).unwrap_or_default());
            self.components.schemas.insert(name, schema);
        }
        self.components.schemas.sort_keys();
        for name in SCHEMES {
            let scheme = SecurityScheme::Http {
                scheme: name.to_owned(),
                bearer_format: None,
                description: None,
                extensions: [].into(),
            };
            self.components.security_schemes.insert(name.to_owned(), ReferenceOr::Item(scheme));
        }
        self.components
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

fn path_parameter(segment: &str) -> Option<ReferenceOr<Parameter>> {
    let name = segment.strip_prefix('{')?.strip_suffix('}')?;
    let data = parameter_data(name, json_schema!({"type": "string"}));
    let parameter_data = ParameterData { required: true, ..data };
    Some(ReferenceOr::Item(Parameter::Path { parameter_data, style: PathStyle::Simple }))
}

fn parameter_data(name: &str, schema: Schema) -> ParameterData {
    ParameterData {
        name: name.to_owned(),
        description: None,
        required: false,
        deprecated: None,
        format: ParameterSchemaOrContent::Schema(schema_object(schema)),
        example: None,
        examples: [].into(),
        explode: None,
        extensions: [].into(),
    }
}

fn schema_object(json_schema: Schema) -> SchemaObject {
    SchemaObject { json_schema, external_docs: None, example: None }
}

fn meaning(status: u16) -> &'static str {
    match status {
        201 => "Created.",
        202 => "Started.",
        301 => "A redirect.",
        503 => "The check has failed.",
        _ => "Success.",
    }
}
