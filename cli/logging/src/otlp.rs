//! Exports the spans of requests and reconciles to an OpenTelemetry collector, by OTLP/HTTP with protobuf.
//!
//! kactor's trace ID travels in every message, but span IDs do not. So the HTTP request that starts a trace takes the
//! trace ID as its span ID, and every other span, on any host, names that as its parent. Sampling depends only on the
//! trace ID, so all hosts keep the same traces. A slow collector delays nothing: spans beyond the queue are dropped.

use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kactor_apiserver::{system_roots_pem, tls_client_config};
use kactor_json::{Map, Value, json};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;

pub use reqwest::Url;
use tracing::Subscriber;
use tracing::span::{Attributes, Id, Record};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use super::fields::JsonFields;
use super::otlp_messages::{
    AttributeValue, ExportTraceServiceRequest, OtlpAttribute, OtlpResource, ResourceSpans,
    SPAN_KIND_INTERNAL, SPAN_KIND_SERVER, STATUS_CODE_ERROR, ScopeSpans, Span, SpanStatus,
};

const TASK: TaskSpec =
    TaskSpec::new("trace-export", Executor::Node, "sends spans to the OTLP collector")
        .with_start_delay(EXPORT_INTERVAL);
const ROOT_SPAN: &str = "http_request";
const EXPORTED_SPANS: [&str; 3] = [ROOT_SPAN, "api_request", "reconcile"];
const QUEUE_LEN_MAX: usize = 4096;
const BATCH_LEN_MAX: usize = 512;
const ATTRIBUTE_CHARS_MAX: usize = 256;
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

static RECORDER: OnceLock<SpanRecorder> = OnceLock::new();

struct SpanRecorder {
    env: Env,
    sample_ratio: f64,
    queue: Mutex<SpanQueue>,
}

#[derive(Default)]
struct SpanQueue {
    /// The spans' timestamps use the monotonic clock, and are converted to wall-clock time on export.
    spans: Vec<Span>,
    n_dropped: usize,
}

/// A sampled span that has not ended.
struct OpenSpan {
    trace: u64,
    started_at: Duration,
    fields: JsonFields,
}

/// Parses `--otlp-endpoint`. As with `OTEL_EXPORTER_OTLP_ENDPOINT`, `/v1/traces` is appended.
pub fn parse_endpoint(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text).ok().filter(|it| matches!(it.scheme(), "http" | "https"));
    let mut url = url.context("expected an OTLP/HTTP URL such as http://192.0.2.7:4318")?;
    ensure!(
        url.username().is_empty() && url.password().is_none(),
        "credentials in the URL are not supported; send the traces through a collector"
    );
    let base = url.path().trim_end_matches('/').trim_end_matches("/v1/traces").to_owned();
    url.set_path(&format!("{base}/v1/traces"));
    Ok(url)
}

/// Starts recording and exporting spans.
pub fn start(env: &Env, endpoint: Url, sample_ratio: f64, node: &str) -> anyhow::Result<()> {
    let (_, tls) = tls_client_config("collector", Some(system_roots_pem().as_bytes()), None)?;
    let client = reqwest::Client::builder().tls_backend_preconfigured(tls).timeout(EXPORT_TIMEOUT);
    // reqwest divides this among the addresses of a family, so a silent one does not hide the next.
    let client = client.connect_timeout(EXPORT_TIMEOUT);
    let client = client.user_agent("kactor").build().context("--otlp-endpoint")?;
    let recorder = RECORDER.get_or_init(|| SpanRecorder {
        env: env.clone(),
        sample_ratio,
        queue: Mutex::default(),
    });
    let exporter = SpanExporter {
        recorder,
        client,
        endpoint,
        resource: resource(node),
        n_lost: 0,
        failure: None,
    };
    env.start_task(TASK, move || exporter.clone());
    Ok(())
}

fn resource(node: &str) -> OtlpResource {
    let attributes = [
        ("service.name", "kactor"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("k8s.node.name", node),
    ];
    let attributes =
        attributes.map(|(key, it)| OtlpAttribute::new(key, AttributeValue::String(it.to_owned())));
    OtlpResource { attributes: attributes.into() }
}

fn encode(resource: &OtlpResource, spans: Vec<Span>) -> Vec<u8> {
    let (resource, scope_spans) = (Some(resource.clone()), vec![ScopeSpans { spans }]);
    let resource_spans = vec![ResourceSpans { resource, scope_spans }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec()
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl SpanRecorder {
    fn lock(&self) -> MutexGuard<'_, SpanQueue> {
        self.queue.lock()
    }
}

/// Returns the trace ID of a span, if the trace is sampled.
fn sampled_trace(fields: &Map, ratio: f64) -> Option<u64> {
    let trace = u64::from_str_radix(fields.get("trace")?.as_str()?, 16).ok()?;
    (trace != 0 && trace as f64 <= ratio * u64::MAX as f64).then_some(trace)
}

/// `random_id` becomes the ID of any span but the root.
fn to_message(name: &str, span: OpenSpan, ended_at: Duration, random_id: u64) -> Span {
    let OpenSpan { trace, started_at, fields: JsonFields(fields) } = span;
    let text = |key: &str| fields.get(key).and_then(Value::as_str).unwrap_or_default();
    let is_root = name == ROOT_SPAN;
    let name = match name {
        ROOT_SPAN => format!("HTTP {} {}", text("verb"), text("resource")),
        "reconcile" => {
            format!("reconcile {}", text("controller").trim_start_matches("controller/"))
        }
        _ => format!("{} {}", text("verb"), text("resource")),
    };
    let is_error = fields.get("status").and_then(Value::as_u64).is_some_and(|it| it >= 500);
    Span {
        trace_id: u128::from(trace).to_be_bytes().into(),
        span_id: (if is_root { trace } else { random_id.max(1) }).to_be_bytes().into(),
        parent_span_id: if is_root { Vec::new() } else { trace.to_be_bytes().into() },
        name: truncate(name.trim_end()),
        kind: if is_root { SPAN_KIND_SERVER } else { SPAN_KIND_INTERNAL },
        start_time_unix_nano: nanoseconds(started_at),
        end_time_unix_nano: nanoseconds(ended_at),
        attributes: fields.iter().filter_map(|(key, value)| attribute(key, value)).collect(),
        status: is_error.then_some(SpanStatus { code: STATUS_CODE_ERROR }),
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(ATTRIBUTE_CHARS_MAX).collect()
}

/// Uses the names of OpenTelemetry's semantic conventions where there are any.
fn attribute(field: &str, value: &Value) -> Option<OtlpAttribute> {
    let key = match field {
        "trace" => return None,
        "path" => "url.path",
        "status" => "http.response.status_code",
        "user" => "user.name",
        "namespace" => "k8s.namespace.name",
        _ => &format!("kactor.{field}"),
    };
    let value = match value.as_i64() {
        Some(number) => AttributeValue::Int(number),
        None => AttributeValue::String(truncate(value.as_str().filter(|it| !it.is_empty())?)),
    };
    Some(OtlpAttribute::new(key, value))
}

pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let is_exported = filter_fn(|it| it.is_span() && EXPORTED_SPANS.contains(&it.name()));
    SpanLayer.with_filter(is_exported.with_max_level_hint(LevelFilter::DEBUG))
}

struct SpanLayer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        let (Some(recorder), Some(span)) = (RECORDER.get(), ctx.span(id)) else { return };
        let mut fields = JsonFields::default();
        attributes.record(&mut fields);
        if let Some(trace) = sampled_trace(&fields.0, recorder.sample_ratio) {
            let started_at = recorder.env.monotonic();
            span.extensions_mut().insert(OpenSpan { trace, started_at, fields });
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, ctx: Context<'_, S>) {
        if let Some(span) = ctx.span(id)
            && let Some(open) = span.extensions_mut().get_mut::<OpenSpan>()
        {
            values.record(&mut open.fields);
        }
    }

    fn on_close(&self, id: Id, ctx: Context<'_, S>) {
        let (Some(recorder), Some(span)) = (RECORDER.get(), ctx.span(&id)) else { return };
        let Some(open) = span.extensions_mut().remove::<OpenSpan>() else { return };
        let message =
            to_message(span.name(), open, recorder.env.monotonic(), recorder.env.random_u64());
        let mut queue = recorder.lock();
        match queue.spans.len() < QUEUE_LEN_MAX {
            true => queue.spans.push(message),
            false => queue.n_dropped += 1,
        }
    }
}

#[derive(Clone)]
struct SpanExporter {
    recorder: &'static SpanRecorder,
    client: reqwest::Client,
    endpoint: Url,
    resource: OtlpResource,
    n_lost: usize,
    /// Why the last export failed.
    failure: Option<String>,
}

impl Task for SpanExporter {
    async fn activate(&mut self) -> TaskResult {
        let Self { recorder, client, endpoint, resource, n_lost, failure } = self;
        let SpanQueue { mut spans, n_dropped } = std::mem::take(&mut *recorder.lock());
        let epoch =
            Duration::from_millis(recorder.env.wall().0).saturating_sub(recorder.env.monotonic());
        for span in &mut spans {
            span.start_time_unix_nano += nanoseconds(epoch);
            span.end_time_unix_nano += nanoseconds(epoch);
        }
        let mut cause = (n_dropped > 0).then(|| "the queue is full".to_owned());
        *n_lost += n_dropped;
        // An idle host sends an empty request to learn whether the collector is back.
        let probe = (spans.is_empty() && failure.is_some()).then_some(spans.as_slice());
        for batch in spans.chunks(BATCH_LEN_MAX).chain(probe) {
            let request = client.post(endpoint.clone()).body(encode(resource, batch.to_vec()));
            let response = request.header("content-type", "application/x-protobuf").send().await;
            if let Err(error) = response.and_then(reqwest::Response::error_for_status) {
                cause = Some(kactor_protocol::ErrorChain(&error).to_string());
                *n_lost += batch.len();
            }
        }
        *failure = cause;
        let Some(cause) = failure else { return Ok(Next::After(EXPORT_INTERVAL)) };
        let advice = "check --otlp-endpoint, or lower --trace-sample-ratio";
        Err(TaskError::new(format!("failed to export traces: {cause}; {advice}"))
            .retry_after(EXPORT_INTERVAL))
    }

    fn state(&self) -> kactor_json::Value {
        json!({ "lostSpans": self.n_lost })
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn fields(value: Value) -> Map {
        kactor_json::from_value(value).unwrap()
    }

    /// The expected bytes were written by the Python package opentelemetry-proto.
    #[test]
    fn encodes_as_the_official_library_does() {
        let span = |name, value| {
            let fields = JsonFields(fields(value));
            let open = OpenSpan { trace: 0xc0ffee, started_at: Duration::from_secs(1), fields };
            to_message(name, open, Duration::from_secs(2), 7)
        };
        let spans = vec![
            span(
                "http_request",
                json!({ "verb": "GET", "resource": "", "status": 503, "trace": "x" }),
            ),
            span("reconcile", json!({ "controller": "controller/job" })),
        ];
        let mut resource = resource("n1");
        resource.attributes.truncate(1);
        let hex = hex::encode(encode(&resource, spans));
        assert_eq!(hex, include_str!("otlp_request.hex").trim());
    }

    #[test]
    fn sampling_depends_on_the_trace_id() {
        for (trace, ratio, expected) in [
            ("ffffffffffffffff", 1.0, true),
            ("7000000000000000", 0.5, true),
            ("9000000000000000", 0.5, false),
            ("0000000000000001", 0.0, false),
            ("0000000000000000", 1.0, false),
        ] {
            let sampled = sampled_trace(&fields(json!({ "trace": trace })), ratio);
            assert_eq!(sampled.is_some(), expected, "{trace} at {ratio}");
        }
    }

    #[test]
    fn endpoint_ends_with_the_traces_path() {
        for (text, expected) in [
            ("http://a:4318", Some("http://a:4318/v1/traces")),
            ("https://a/otlp/", Some("https://a/otlp/v1/traces")),
            ("http://a/v1/traces", Some("http://a/v1/traces")),
            ("a:4317", None),
            ("http://u:p@a", None),
        ] {
            assert_eq!(parse_endpoint(text).ok().as_ref().map(Url::as_str), expected, "{text}");
        }
    }
}
