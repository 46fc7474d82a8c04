//! `/`: the live page, a single file that fetches only this front end's JSON.
//!
//! Its parts are in `page/`, and are joined at compile time, so no JavaScript tool is needed to build it. The scripts
//! share one scope. `clients/check` lints them and checks their types.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};

use crate::FrontEnd;

const HTML: &str = concat!(
    include_str!("page/head.html"),
    "<style>\n",
    include_str!("page/base.css"),
    include_str!("page/cluster.css"),
    include_str!("page/data.css"),
    "</style>\n",
    include_str!("page/body.html"),
    "<script>\n'use strict';\n",
    // All other scripts use these.
    include_str!("page/dom.js"),
    include_str!("page/format.js"),
    include_str!("page/clock.js"),
    include_str!("page/bytes.js"),
    include_str!("page/excerpts.js"),
    include_str!("page/requests.js"),
    include_str!("page/access.js"),
    // These scripts show the cluster.
    include_str!("page/ring.js"),
    include_str!("page/servers.js"),
    include_str!("page/chart.js"),
    include_str!("page/cluster.js"),
    include_str!("page/activity.js"),
    // These scripts show the data.
    include_str!("page/spaces.js"),
    include_str!("page/navigation.js"),
    include_str!("page/summary.js"),
    include_str!("page/search.js"),
    include_str!("page/listing.js"),
    include_str!("page/rows.js"),
    include_str!("page/groups.js"),
    include_str!("page/json.js"),
    include_str!("page/values.js"),
    include_str!("page/fields.js"),
    include_str!("page/opened.js"),
    include_str!("page/download.js"),
    include_str!("page/owners.js"),
    // This script comes last, because it starts the page.
    include_str!("page/main.js"),
    "</script>\n",
);

/// Returns the page's Content Security Policy.
pub(crate) fn policy() -> String {
    let script = hash("script");
    let style = hash("style");
    format!(
        "default-src 'none'; script-src '{script}'; style-src '{style}'; img-src data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
}

/// Returns the CSP hash of the page's only `element`. The browser rejects any other script or style.
fn hash(element: &str) -> String {
    let start = format!("<{element}>");
    let end = format!("</{element}>");
    let inside =
        HTML.split_once(&start).and_then(|(_, rest)| rest.split_once(&end)).map(|(inside, _)| inside);
    format!("sha256-{}", BASE64_STANDARD.encode(Sha256::digest(inside.unwrap_or_default())))
}

pub(crate) async fn page(State(front_end): State<Arc<FrontEnd>>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, &front_end.page_policy),
    ];
    (headers, HTML).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_one_short_file_without_requests_to_others() {
        assert!(HTML.len() < 150 << 10, "{} bytes", HTML.len());
        for element in ["<script", "<style"] {
            assert_eq!(HTML.matches(element).count(), 1, "the policy allows one {element}>");
        }
        let names = ["http://www.w3.org/2000/svg"];
        let rest = names.iter().fold(HTML.to_owned(), |html, name| html.replace(name, ""));
        assert!(!rest.contains("http://") && !rest.contains("https://"), "the page must not load anything");
    }

    #[test]
    fn the_page_never_parses_text_as_html() {
        for parser in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "DOMParser"] {
            assert!(!HTML.contains(parser), "{parser} would let users' data become markup");
        }
    }
}
