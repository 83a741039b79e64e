//! Builds the router and the OpenAPI document from one table, so that no route lacks an entry.

mod table;

use super::App;
use crate::body::limit_anonymous;
use crate::list::LISTING;
use axum::Router;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, LOCATION};
use axum::middleware::from_fn;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{self, MethodRouter};
use leveret_api::openapi::{Access, Body, Endpoint, JSON, Method, Signature, document};
use std::sync::LazyLock;
use table::SECTIONS;

const FORM: &str = "application/x-www-form-urlencoded";

/// The OpenAPI document, which is built at its first request.
static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    let endpoints = |routes: Vec<Route>| routes.into_iter().map(|route| route.endpoint).collect();
    document(SECTIONS.map(|(title, routes)| (title, endpoints(routes())))).to_string()
});

/// Returns the router of all paths below `/api`.
pub(super) fn router() -> Router<App> {
    let routes = SECTIONS.iter().flat_map(|(_, routes)| routes());
    routes.fold(Router::new(), |router, route| router.route(route.endpoint.path, route.handler))
}

/// An endpoint with its handler.
struct Route {
    endpoint: Endpoint,
    handler: MethodRouter<App>,
}

impl Route {
    /// Limits the body of a request that needs no login.
    fn with_anonymous_limit(self) -> Self {
        Self { handler: self.handler.layer(from_fn(limit_anonymous)), ..self }
    }
}

/// Defines the function that builds the routes of one method.
macro_rules! route_builder {
    ($name:ident, $method:ident) => {
        fn $name<T: 'static>(
            path: &'static str,
            handler: impl Handler<T, App>,
            access: Access,
            signature: Signature,
            description: &'static str,
        ) -> Route {
            let method = Method::$method;
            let endpoint = Endpoint { method, path, access, signature, description };
            Route { endpoint, handler: routing::$name(handler) }
        }
    };
}

route_builder!(get, Get);
route_builder!(put, Put);
route_builder!(post, Post);
route_builder!(delete, Delete);

fn text() -> Body {
    Body::of::<String>("text/plain")
}

async fn openapi() -> Response {
    let text = match LazyLock::get(&DOCUMENT) {
        Some(text) => text,
        None => LISTING.finish(|| LazyLock::force(&DOCUMENT)).await,
    };
    ([(CONTENT_TYPE, JSON)], text.as_str()).into_response()
}

/// Redirects `/api` to the API reference page.
async fn redirect_to_reference() -> Response {
    // The location is relative, so it also works behind a path prefix.
    (StatusCode::MOVED_PERMANENTLY, [(LOCATION, "api/index.html")]).into_response()
}
