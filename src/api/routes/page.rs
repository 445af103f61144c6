//! Serves the web UI's embedded static files. The UI fetches its content from the other routes, with the user's
//! permissions.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::header::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const PICTURE: &str = "image/svg+xml";

/// The path, content type and content of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("../page/index.html")),
    ("/page/page.css", CSS, include_str!("../page/page.css")),
    ("/page/panel.css", CSS, include_str!("../page/panel.css")),
    ("/page/icon.svg", PICTURE, include_str!("../page/icon.svg")),
    ("/page/main.js", SCRIPT, include_str!("../page/main.js")),
    ("/page/api.js", SCRIPT, include_str!("../page/api.js")),
    ("/page/dom.js", SCRIPT, include_str!("../page/dom.js")),
    ("/page/words.js", SCRIPT, include_str!("../page/words.js")),
    ("/page/board.js", SCRIPT, include_str!("../page/board.js")),
    ("/page/package.js", SCRIPT, include_str!("../page/package.js")),
    ("/page/node.js", SCRIPT, include_str!("../page/node.js")),
    ("/page/history.js", SCRIPT, include_str!("../page/history.js")),
    ("/page/causes.js", SCRIPT, include_str!("../page/causes.js")),
    ("/page/timeline.js", SCRIPT, include_str!("../page/timeline.js")),
    ("/page/findings.js", SCRIPT, include_str!("../page/findings.js")),
    ("/page/definition.js", SCRIPT, include_str!("../page/definition.js")),
    ("/page/dependencies.js", SCRIPT, include_str!("../page/dependencies.js")),
    ("/page/log.js", SCRIPT, include_str!("../page/log.js")),
    ("/page/outcome.js", SCRIPT, include_str!("../page/outcome.js")),
    ("/page/standby.js", SCRIPT, include_str!("../page/standby.js")),
    ("/page/audit.js", SCRIPT, include_str!("../page/audit.js")),
    ("/page/patch.js", SCRIPT, include_str!("../page/patch.js")),
    ("/page/acts.js", SCRIPT, include_str!("../page/acts.js")),
    ("/page/operations.js", SCRIPT, include_str!("../page/operations.js")),
];

/// Content security policy: no external resources, inline scripts or framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Routes for the web UI's files, which can be merged into a router with any state type.
pub(crate) fn page_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let serve = |routes: Router<S>, (path, kind, text): &(&'static str, &'static str, &'static str)| {
        let kind = *kind;
        let text = *text;
        routes.route(path, get(async move || file(kind, text)))
    };
    FILES.iter().fold(Router::new(), serve)
}

fn file(kind: &'static str, text: &'static str) -> Response {
    let headers: [(HeaderName, HeaderValue); 5] = [
        (CONTENT_TYPE, HeaderValue::from_static(kind)),
        (CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
        (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        // File names do not change between releases.
        (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    ];
    (headers, text).into_response()
}

#[cfg(test)]
mod tests {
    use regex_lite::Regex;

    use crate::engine::reporting::reason::Reason;

    #[test]
    fn the_web_ui_removes_the_next_owner_from_a_reason() {
        let mut lines = include_str!("../page/causes.js").lines();
        let pattern = lines.find_map(|line| line.strip_circumfix("const NEXT_OWNER = /", "/;")).unwrap();
        let reason = Reason::Silent { owner: "n1".parse().unwrap(), next: "n2".parse().unwrap() }.to_string();
        assert_eq!(reason, "n1 is unresponsive; n2 is the next eligible node");
        assert_eq!(Regex::new(pattern).unwrap().replace(&reason, ""), "n1 is unresponsive");
    }
}
