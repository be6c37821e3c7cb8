//! What is reached by plain HTTP: health, version and metrics, as etcd answers them.

mod health;
mod query;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::Full;
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;
use tonic::body::Body;
use tracing::{error, warn};

use crate::backend::Backend;
use crate::clients::{Caller, head_bytes};
use crate::grpc::{Offered, Pieces};
use crate::observe::page::{MetricsPage, StatePage};
use crate::observe::ui::Ui;
use crate::version;
use health::{LIVEZ, READYZ};
use query::Query;

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Everything that is reached by plain HTTP.
pub(crate) struct Http {
    backend: Arc<Backend>,
    registry: Arc<Registry>,
    /// As Prometheus reads them today, and as it always has.
    open_metrics: MetricsPage,
    classic_metrics: MetricsPage,
    state: StatePage,
    ui: Ui,
}

/// An answer.
struct Page {
    status: StatusCode,
    kind: &'static str,
    text: Bytes,
}

impl Http {
    pub(crate) fn new(backend: Arc<Backend>, registry: Arc<Registry>) -> Http {
        Http {
            backend,
            registry,
            open_metrics: MetricsPage::default(),
            classic_metrics: MetricsPage::default(),
            state: StatePage::default(),
            ui: Ui::default(),
        }
    }

    /// Answers a request; nothing here reads its body.
    pub(crate) async fn answer<B>(&self, request: &Request<B>) -> Response<Body> {
        self.offer(request, async { self.page(request).await.into_response() }).await
    }

    /// Answers a request for metrics, health, the state, or the page that shows it; as in etcd, the version is not among
    /// them.
    pub(crate) async fn observe<B>(&self, request: &Request<B>) -> Response<Body> {
        self.offer(request, self.observation(request)).await
    }

    /// Answers within what the client may have under way, and counts the answer until it is taken, as gRPC's are.
    async fn offer<B>(
        &self,
        request: &Request<B>,
        answer: impl Future<Output = Response<Body>>,
    ) -> Response<Body> {
        let Some(caller) = request.extensions().get::<Arc<Caller>>() else { return answer.await };
        let begun = match is_probe(request.uri().path()) {
            true => caller.begin_probe(head_bytes(request)),
            false => caller.begin_call(head_bytes(request)),
        };
        let Ok(call) = begun else {
            self.backend.metrics.clients.refused_calls.inc();
            return too_many_requests();
        };
        let mut response = answer.await;
        // The pieces do not know how many follow.
        if let Some(length) = response.body().size_hint().exact() {
            response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
        }
        let offered = Offered::new(call, response.body(), self.backend.clock.clone());
        response.map(|body| Body::new(Pieces::new(body, Some(offered))))
    }

    async fn observation<B>(&self, request: &Request<B>) -> Response<Body> {
        let page = match request.uri().path() {
            "/version" => Page::not_found(),
            "/debug/state" | "/ui" if request.method() != Method::GET => not_allowed(),
            "/debug/state" => self.state(),
            "/ui" => return self.ui.answer(),
            _ => self.page(request).await,
        };
        page.into_response()
    }

    async fn page<B>(&self, request: &Request<B>) -> Page {
        let path = request.uri().path();
        let query = Query(request.uri().query().unwrap_or_default());
        let only_get = || (request.method() != Method::GET).then(not_allowed);
        match path {
            "/metrics" => self.metrics(request.headers()),
            "/version" => match only_get() {
                Some(page) => page,
                None => versions(),
            },
            "/health" => match only_get() {
                Some(page) => page,
                None => self.health(query).await,
            },
            _ => match checks_at(path) {
                Some(checks) => match only_get() {
                    Some(page) => page,
                    None => self.checks(checks, query).await,
                },
                None => Page::not_found(),
            },
        }
    }

    fn state(&self) -> Page {
        match self.state.json(&self.backend) {
            Ok(json) => Page { status: StatusCode::OK, kind: JSON, text: json },
            Err(error) => {
                error!(%error, "the state could not be written down");
                Page::error(StatusCode::INTERNAL_SERVER_ERROR, "the state could not be written down")
            }
        }
    }

    async fn health(&self, query: Query<'_>) -> Page {
        let reason = health::reason(&self.backend, query).await;
        match reason {
            None => Page::ok(TEXT, r#"{"health":"true","reason":""}"#.to_owned()),
            Some(reason) => {
                warn!(reason, "answering /health with false");
                let reason = json_string(&reason);
                let text = format!(r#"{{"health":"false","reason":{reason}}}"#);
                Page::error(StatusCode::SERVICE_UNAVAILABLE, &text)
            }
        }
    }

    async fn checks(&self, checks: &[health::Check], query: Query<'_>) -> Page {
        let mut report = String::new();
        let mut well = true;
        for check in checks.iter().filter(|check| !query.all("exclude").any(|name| name == check.name())) {
            match check.run(&self.backend).await {
                Ok(()) => report.push_str(&format!("[+]{} ok\n", check.name())),
                Err(reason) => {
                    well = false;
                    report.push_str(&format!("[-]{} failed: {reason}\n", check.name()));
                }
            }
        }
        if !well {
            warn!(report, "a health check failed");
            return Page::error(StatusCode::SERVICE_UNAVAILABLE, &report);
        }
        let report = if query.has("verbose") { report } else { String::new() };
        Page::ok(TEXT, format!("{report}ok\n"))
    }

    fn metrics(&self, headers: &HeaderMap) -> Page {
        let mut accepted = headers.get_all(header::ACCEPT).iter().filter_map(|kind| kind.to_str().ok());
        let is_open = accepted.any(|kinds| kinds.contains("application/openmetrics-text"));
        let now = self.backend.clock.now();
        let (kind, text) = match is_open {
            true => (OPEN_METRICS, self.open_metrics.text(now, || self.write_metrics(text::encode))),
            false => {
                let write = || self.write_metrics(prometheus_text::encode);
                (prometheus_text::CONTENT_TYPE, self.classic_metrics.text(now, write))
            }
        };
        match text {
            Ok(text) => Page { status: StatusCode::OK, kind, text },
            Err(error) => {
                error!(%error, "the metrics could not be written down");
                Page::error(StatusCode::INTERNAL_SERVER_ERROR, "the metrics could not be written down")
            }
        }
    }

    fn write_metrics(&self, encode: fn(&mut String, &Registry) -> fmt::Result) -> Result<String, fmt::Error> {
        self.backend.metrics.server.refresh(&self.backend);
        self.backend.metrics.fleet.refresh(&self.backend);
        let mut metrics = String::new();
        encode(&mut metrics, &self.registry)?;
        Ok(metrics)
    }
}

/// Whether only the server's health is asked for.
fn is_probe(path: &str) -> bool {
    path == "/health" || checks_at(path).is_some()
}

/// Without a text: whoever takes no answers would not take that either.
fn too_many_requests() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response
}

/// The checks behind a path: all of a kind, or a single one.
fn checks_at(path: &str) -> Option<&'static [health::Check]> {
    let (kind, name) = match path.trim_start_matches('/').split_once('/') {
        Some((kind, name)) => (kind, Some(name)),
        None => (path.trim_start_matches('/'), None),
    };
    let checks: &'static [health::Check] = match kind {
        "livez" => &LIVEZ,
        "readyz" => &READYZ,
        _ => return None,
    };
    match name {
        None => Some(checks),
        Some(name) => checks.iter().find(|check| check.name() == name).map(std::slice::from_ref),
    }
}

fn versions() -> Page {
    let text = format!(
        r#"{{"etcdserver":"{}","etcdcluster":"{}","storage":"{}"}}"#,
        version::SERVER,
        version::CLUSTER,
        version::STORAGE
    );
    Page::ok(JSON, text)
}

fn not_allowed() -> Page {
    Page::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")
}

pub(crate) fn json_string(text: &str) -> String {
    let mut json = String::from("\"");
    for character in text.chars() {
        match character {
            '"' => json.push_str("\\\""),
            '\\' => json.push_str("\\\\"),
            control if control.is_control() => json.push_str(&format!("\\u{:04x}", u32::from(control))),
            other => json.push(other),
        }
    }
    json.push('"');
    json
}

impl Page {
    fn ok(kind: &'static str, text: String) -> Page {
        Page { status: StatusCode::OK, kind, text: text.into() }
    }

    fn not_found() -> Page {
        Page::error(StatusCode::NOT_FOUND, "404 page not found")
    }

    /// As Go writes errors: a line of text.
    fn error(status: StatusCode, text: &str) -> Page {
        Page { status, kind: TEXT, text: format!("{text}\n").into() }
    }

    fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::new(Full::new(self.text)));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(self.kind));
        let nosniff = header::HeaderValue::from_static("nosniff");
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
        if self.status == StatusCode::METHOD_NOT_ALLOWED {
            headers.insert(header::ALLOW, header::HeaderValue::from_static("GET"));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_reason_is_valid_json() {
        assert_eq!(json_string("a \"b\" \\ \n"), r#""a \"b\" \\ \u000a""#);
    }

    #[test]
    fn a_check_has_a_path_of_its_own() {
        assert_eq!(checks_at("/readyz").unwrap().len(), READYZ.len());
        assert_eq!(checks_at("/readyz/linearizable_read").unwrap().len(), 1);
        assert!(checks_at("/livez/linearizable_read").is_none());
        assert!(checks_at("/").is_none());
    }
}
