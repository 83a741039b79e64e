//! The types and functions that describe an endpoint.

use super::{Access, JSON};
use crate::{HealthCheck, ListParameters, Page, ViewParameters};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// The body of a request or a response.
#[derive(Clone, Copy)]
pub(super) struct Body {
    pub(super) media_type: &'static str,
    pub(super) schema: MakeSchema,
}

impl Body {
    /// A `T` as JSON.
    pub(super) fn json<T: JsonSchema>() -> Self {
        Self::of::<T>(JSON)
    }

    /// A `T` in another media type.
    pub(super) fn of<T: JsonSchema>(media_type: &'static str) -> Self {
        Self { media_type, schema: SchemaGenerator::subschema_for::<T> }
    }
}

/// Plain text.
pub(super) fn text() -> Body {
    Body::of::<String>("text/plain")
}

/// The query, request and responses of an endpoint.
#[derive(Default)]
pub(super) struct Signature {
    pub(super) queries: Vec<QueryGroup>,
    pub(super) request: Option<Body>,
    pub(super) responses: Vec<(u16, Option<Body>)>,
}

/// A struct whose fields are query parameters.
pub(super) struct QueryGroup {
    pub(super) name: String,
    pub(super) schema: MakeSchema,
}

/// Responds with 200 and a `T`.
pub(super) fn returns<T: JsonSchema>() -> Signature {
    responds(200, Body::json::<T>())
}

/// Responds with a `T`, whose fields the query can select.
pub(super) fn object<T: JsonSchema>() -> Signature {
    returns::<T>().query::<ViewParameters>()
}

/// Responds with a list of `T` or a page of it, which the query can filter and sort.
pub(super) fn list<T: JsonSchema>() -> Signature {
    let schema = |generator: &mut SchemaGenerator| {
        let items = generator.subschema_for::<Vec<T>>();
        let page = generator.subschema_for::<Page<Value>>();
        json_schema!({"anyOf": [items, {"allOf": [page, {"properties": {"items": items}}]}]})
    };
    let signature = responds(200, Body { media_type: JSON, schema });
    signature.query::<ListParameters>().query::<ViewParameters>()
}

/// Responds with 200 if a check passes, and with 503 if it fails.
pub(super) fn health_check() -> Signature {
    returns::<HealthCheck>().or(503, Body::json::<HealthCheck>())
}

/// Responds with 201 if an object is created, and with 204 if it existed.
pub(super) fn created_or_updated() -> Signature {
    empty(&[201, 204])
}

/// Responds with 204.
pub(super) fn no_content() -> Signature {
    empty(&[204])
}

/// Responds with one of these statuses and no body.
pub(super) fn empty(statuses: &[u16]) -> Signature {
    let responses = statuses.iter().map(|status| (*status, None)).collect();
    Signature { responses, ..Signature::default() }
}

/// Responds with a status and a body.
pub(super) fn responds(status: u16, body: Body) -> Signature {
    Signature::default().or(status, body)
}

impl Signature {
    /// Adds another response.
    pub(super) fn or(mut self, status: u16, body: Body) -> Self {
        self.responses.push((status, Some(body)));
        self
    }

    /// Adds the fields of `T` as query parameters.
    pub(super) fn query<T: JsonSchema>(mut self) -> Self {
        self.queries.push(QueryGroup { name: T::schema_name().into(), schema: T::json_schema });
        self
    }

    /// Makes a `T` as JSON the body of the request.
    pub(super) fn takes<T: JsonSchema>(self) -> Self {
        self.takes_body(Body::json::<T>())
    }

    /// Sets the body of the request.
    pub(super) fn takes_body(self, body: Body) -> Self {
        Self { request: Some(body), ..self }
    }
}

/// One method on one path.
pub(super) struct Endpoint {
    /// The method in lower case.
    pub(super) method: &'static str,
    /// The path below `/api`, with parameters in braces.
    pub(super) path: &'static str,
    pub(super) access: Access,
    pub(super) signature: Signature,
    /// CommonMark, with links that are relative to `docs/reference/http-api.md`.
    pub(super) description: &'static str,
}

/// Defines the function that builds the endpoints of one method.
macro_rules! endpoint_builder {
    ($method:ident) => {
        pub(super) fn $method(
            path: &'static str,
            access: Access,
            signature: Signature,
            description: &'static str,
        ) -> Endpoint {
            Endpoint { method: stringify!($method), path, access, signature, description }
        }
    };
}

endpoint_builder!(get);
endpoint_builder!(put);
endpoint_builder!(post);
endpoint_builder!(patch);
endpoint_builder!(delete);
