//! `/ui`: a page that shows the state, and asks for it again and again.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::Full;
use tonic::body::Body;

const PAGE: &str = include_str!("ui/page.html");
const STYLE: &str = include_str!("ui/page.css");
const SCRIPT: &str = include_str!("ui/page.js");

/// One file with all that it needs. Of scripts and styles a browser runs these two and no others, and it asks nobody but the
/// server: whatever a name or a key holds, it stays text.
pub(crate) struct Ui {
    page: Bytes,
    headers: HeaderMap,
}

impl Default for Ui {
    fn default() -> Ui {
        let page = PAGE.replace("{{style}}", STYLE).replace("{{script}}", SCRIPT);
        let policy = format!(
            "default-src 'none'; style-src '{}'; script-src '{}'; connect-src 'self'; img-src data:; base-uri 'none'; \
             form-action 'none'; frame-ancestors 'none'",
            hash(STYLE),
            hash(SCRIPT),
        );
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        // After an upgrade it is the new one.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert("referrer-policy", HeaderValue::from_static("no-referrer"));
        let policy = HeaderValue::try_from(policy).expect("base64 and words are a value of a header");
        headers.insert(CONTENT_SECURITY_POLICY, policy);
        Ui { page: Bytes::from(page), headers }
    }
}

impl Ui {
    pub(crate) fn answer(&self) -> Response<Body> {
        let mut response = Response::new(Body::new(Full::new(self.page.clone())));
        *response.headers_mut() = self.headers.clone();
        response
    }
}

/// What a policy names a text by.
fn hash(text: &str) -> String {
    format!("sha256-{}", STANDARD.encode(digest(&SHA256, text.as_bytes())))
}
