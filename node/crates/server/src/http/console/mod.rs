//! `/console/`: the web console, embedded in the binary.
//!
//! The files in this directory are served as they are, with no build step and no external
//! resources. They contain no data and fetch what they show from `/v1/`.
//!
//! Invariant: the pages run and load only these files, whatever a stream, view or error contains.
//! The content security policy forbids everything else, and the scripts insert text, never HTML.

use std::borrow::Cow;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use crate::state::ServerState;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// The placeholder for the warning about unencrypted listeners, and the warning itself.
const INSECURE_PLACEHOLDER: &str = "<!-- insecure -->";
const INSECURE: &str = "<p class=\"insecure\" role=\"note\">Not encrypted: this node is reachable \
                        from other machines, and its traffic can be read in transit. The node's \
                        log lists the affected listeners.</p>";

/// An embedded static file.
struct File {
    name: &'static str,
    kind: &'static str,
    text: &'static str,
}

const fn file(name: &'static str, kind: &'static str, text: &'static str) -> File {
    File { name, kind, text }
}

const FILES: [File; 23] = [
    file("", HTML, include_str!("index.html")),
    file("app.css", CSS, include_str!("app.css")),
    file("icon.svg", SVG, include_str!("icon.svg")),
    file("main.js", JS, include_str!("main.js")),
    file("api.js", JS, include_str!("api.js")),
    file("dom.js", JS, include_str!("dom.js")),
    file("format.js", JS, include_str!("format.js")),
    file("overview.js", JS, include_str!("overview.js")),
    file("lineage.js", JS, include_str!("lineage.js")),
    file("relation.js", JS, include_str!("relation.js")),
    file("cluster.js", JS, include_str!("cluster.js")),
    file("tables.js", JS, include_str!("tables.js")),
    file("columns.js", JS, include_str!("columns.js")),
    file("operators.js", JS, include_str!("operators.js")),
    file("load.js", JS, include_str!("load.js")),
    file("download.js", JS, include_str!("download.js")),
    file("editor.js", JS, include_str!("editor.js")),
    file("words.js", JS, include_str!("words.js")),
    file("history.js", JS, include_str!("history.js")),
    file("chart.js", JS, include_str!("chart.js")),
    file("connectors.js", JS, include_str!("connectors.js")),
    file("queries.js", JS, include_str!("queries.js")),
    file("tail.js", JS, include_str!("tail.js")),
];

/// Returns the console's routes, including a redirect from `/`.
pub fn router() -> Router<Arc<ServerState>> {
    Router::new()
        .route("/", get(|| async { Redirect::temporary("/console/") }))
        .route("/console", get(|| async { Redirect::temporary("/console/") }))
        .route("/console/", get(page))
        .route("/console/{file}", get(|Path(name): Path<String>| async move { serve(&name) }))
}

async fn page(State(state): State<Arc<ServerState>>) -> Response {
    let is_insecure = state.node().is_some_and(|node| !node.insecure.is_empty());
    respond(HTML, page_text(is_insecure))
}

fn page_text(is_insecure: bool) -> Cow<'static, str> {
    let [page, ..] = &FILES;
    match is_insecure {
        true => page.text.replace(INSECURE_PLACEHOLDER, INSECURE).into(),
        false => page.text.into(),
    }
}

fn serve(name: &str) -> Response {
    match FILES.iter().find(|file| file.name == name) {
        Some(file) => respond(file.kind, file.text.into()),
        None => (StatusCode::NOT_FOUND, "page not found\n").into_response(),
    }
}

fn respond(kind: &'static str, text: Cow<'static, str>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        // Another version of the binary serves different files under the same names.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Strings that would make a browser load a resource or interpret text as HTML or script.
    const FORBIDDEN: [&str; 9] = [
        "http://",
        "https://",
        "innerHTML",
        "outerHTML",
        "insertAdjacentHTML",
        "document.write",
        "eval(",
        "new Function",
        "javascript:",
    ];

    #[test]
    fn files_load_nothing_external_and_write_no_html() {
        for file in &FILES {
            // The SVG namespace is an identifier and is never fetched.
            let text = file.text.replace("http://www.w3.org/2000/svg", "");
            for forbidden in FORBIDDEN {
                assert!(!text.contains(forbidden), "{} has {forbidden}", file.name);
            }
        }
        let page = FILES[0].text;
        assert!(!page.contains("<style") && !page.contains("style="), "styles are in app.css");
        assert!(
            page.matches("<script").count() == page.matches("<script type=\"module\" src=").count()
        );
    }

    #[test]
    fn an_unencrypted_node_shows_a_warning() {
        assert!(page_text(true).contains(INSECURE) && !page_text(false).contains(INSECURE));
    }

    #[test]
    fn every_imported_file_exists() {
        for file in FILES.iter().filter(|file| file.kind == JS) {
            for named in file.text.split("from \"./").skip(1) {
                let name = named.split('"').next().unwrap_or_default();
                assert!(FILES.iter().any(|file| file.name == name), "{} names {name}", file.name);
            }
        }
        assert_eq!(serve("nothing").status(), StatusCode::NOT_FOUND);
    }
}
