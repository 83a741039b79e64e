//! Serves the web UI from static files embedded in the binary. The UI is an ordinary client of the
//! HTTP API.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// The Content Security Policy. It allows only same-origin resources, so markup injected through a
/// name cannot run scripts or contact other hosts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! files {
    ($(($path:literal, $kind:expr, $file:literal)),* $(,)?) => {
        [$(($path, $kind, include_str!(concat!("../web/", $file)))),*]
    };
}

const FILES: &[(&str, &str, &str)] = &files![
    ("/", HTML, "index.html"),
    ("/api/index.html", HTML, "api.html"),
    // RabbitMQ 3.x serves rabbitmqadmin here. The script calls `leveret admin` if it is installed.
    ("/cli/", HTML, "cli.html"),
    ("/cli/rabbitmqadmin", "text/x-shellscript; charset=utf-8", "rabbitmqadmin.sh"),
    // rabbitmq: the redirect URIs that are registered at identity providers
    ("/js/oidc-oauth/login-callback.html", HTML, "callback.html"),
    ("/js/oidc-oauth/logout-callback.html", HTML, "callback.html"),
    ("/web/icon.svg", "image/svg+xml", "icon.svg"),
    ("/web/style.css", "text/css; charset=utf-8", "style.css"),
    ("/web/access.js", SCRIPT, "access.js"),
    ("/web/amqp10.js", SCRIPT, "amqp10.js"),
    ("/web/api.js", SCRIPT, "api.js"),
    ("/web/app.js", SCRIPT, "app.js"),
    ("/web/argument-table.js", SCRIPT, "argument-table.js"),
    ("/web/bindings.js", SCRIPT, "bindings.js"),
    ("/web/callback.js", SCRIPT, "callback.js"),
    ("/web/channel.js", SCRIPT, "channel.js"),
    ("/web/chart.js", SCRIPT, "chart.js"),
    ("/web/clients.js", SCRIPT, "clients.js"),
    ("/web/columns.js", SCRIPT, "columns.js"),
    ("/web/dead-letters.js", SCRIPT, "dead-letters.js"),
    ("/web/definitions.js", SCRIPT, "definitions.js"),
    ("/web/dom.js", SCRIPT, "dom.js"),
    ("/web/drawing.js", SCRIPT, "drawing.js"),
    ("/web/drops.js", SCRIPT, "drops.js"),
    ("/web/exchanges.js", SCRIPT, "exchanges.js"),
    ("/web/filter.js", SCRIPT, "filter.js"),
    ("/web/guided.js", SCRIPT, "guided.js"),
    ("/web/jobs.js", SCRIPT, "jobs.js"),
    ("/web/json.js", SCRIPT, "json.js"),
    ("/web/link-forms.js", SCRIPT, "link-forms.js"),
    ("/web/link-problems.js", SCRIPT, "link-problems.js"),
    ("/web/links.js", SCRIPT, "links.js"),
    ("/web/login.js", SCRIPT, "login.js"),
    ("/web/message.js", SCRIPT, "message.js"),
    ("/web/missing.js", SCRIPT, "missing.js"),
    ("/web/mqtt.js", SCRIPT, "mqtt.js"),
    ("/web/mqtt-client.js", SCRIPT, "mqtt-client.js"),
    ("/web/mqtt-retained.js", SCRIPT, "mqtt-retained.js"),
    ("/web/node.js", SCRIPT, "node.js"),
    ("/web/overview.js", SCRIPT, "overview.js"),
    ("/web/past.js", SCRIPT, "past.js"),
    ("/web/people.js", SCRIPT, "people.js"),
    ("/web/permitted.js", SCRIPT, "permitted.js"),
    ("/web/publish.js", SCRIPT, "publish.js"),
    ("/web/publishers.js", SCRIPT, "publishers.js"),
    ("/web/queue-edit.js", SCRIPT, "queue-edit.js"),
    ("/web/queue-entity.js", SCRIPT, "queue-entity.js"),
    ("/web/queue-selection.js", SCRIPT, "queue-selection.js"),
    ("/web/queue.js", SCRIPT, "queue.js"),
    ("/web/queues.js", SCRIPT, "queues.js"),
    ("/web/replay.js", SCRIPT, "replay.js"),
    ("/web/results.js", SCRIPT, "results.js"),
    ("/web/route-test.js", SCRIPT, "route-test.js"),
    ("/web/route.js", SCRIPT, "route.js"),
    ("/web/rules.js", SCRIPT, "rules.js"),
    ("/web/scan.js", SCRIPT, "scan.js"),
    ("/web/session.js", SCRIPT, "session.js"),
    ("/web/settings.js", SCRIPT, "settings.js"),
    ("/web/sign-on.js", SCRIPT, "sign-on.js"),
    ("/web/streams.js", SCRIPT, "streams.js"),
    ("/web/stuck.js", SCRIPT, "stuck.js"),
    ("/web/summary.js", SCRIPT, "summary.js"),
    ("/web/tail.js", SCRIPT, "tail.js"),
    ("/web/timeline.js", SCRIPT, "timeline.js"),
    ("/web/tokens.js", SCRIPT, "tokens.js"),
    ("/web/topology.js", SCRIPT, "topology.js"),
    ("/web/upsert.js", SCRIPT, "upsert.js"),
    ("/web/user.js", SCRIPT, "user.js"),
    ("/web/vhost.js", SCRIPT, "vhost.js"),
    ("/web/workbench.js", SCRIPT, "workbench.js"),
];

pub(crate) fn router() -> Router {
    FILES.iter().copied().fold(Router::new(), |router, (path, kind, text)| {
        router.route(path, get(async move || serve(kind, text)))
    })
}

/// Returns the page that passes a portal's token to the UI. `token` must need no HTML escaping.
pub(crate) fn portal_page(token: &str) -> Response {
    serve(HTML, include_str!("../web/portal.html").replace("{token}", token))
}

fn serve(kind: &'static str, text: impl IntoResponse) -> Response {
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (X_FRAME_OPTIONS, "DENY"),
        (REFERRER_POLICY, "no-referrer"),
        // The files are small, and an upgrade must take effect at once.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ui_has_no_external_urls_or_markup_injection() {
        for (path, _, text) in FILES {
            let text = text.replace("http://www.w3.org/2000/svg", "").replace("http://USER:", "");
            assert!(!text.contains("http://") && !text.contains("https://"), "{path}");
            for unsafe_way in ["innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", " style="] {
                assert!(!text.contains(unsafe_way), "{path} has {unsafe_way}");
            }
        }
    }

    #[test]
    fn every_imported_module_is_served() {
        let served = |name: &str| FILES.iter().any(|(path, _, _)| path.ends_with(name));
        for (path, _, text) in FILES {
            for part in text.split("from \"./").skip(1) {
                let name = part.split('"').next().unwrap_or_default();
                assert!(served(&format!("/web/{name}")), "{path} imports {name}");
            }
        }
    }
}
