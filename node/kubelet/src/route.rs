//! Maps a kubelet API path to its endpoint and the permission that it requires.
//!
//! Permissions are verbs on subresources of this node, as mapped in kubernetes pkg/kubelet/server/auth.go. Where
//! KubeletFineGrainedAuthz lists several subresources, any one suffices. The mapping is stricter than upstream in one
//! respect: running or connecting to anything inside a container requires `create`, even with GET, which WebSockets
//! use.

use http::Method;
use kactor_streams::query::{PlusDecoding, decode};
use kactor_streams::zpages::ZPage;

/// Longer paths match no endpoint.
const SEGMENTS_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KubeletEndpoint {
    Healthz,
    Pods,
    RunningPods,
    /// The kubelet's own metrics.
    Metrics,
    CadvisorMetrics,
    ResourceMetrics,
    ProbeMetrics,
    /// The health checks as metrics.
    SliMetrics,
    SharedImage,
    ImageRequests,
    /// The listening sockets of the pod with this UID.
    Listeners(String),
    /// What the node has observed of a pod.
    Facts(StreamTarget),
    /// The logs that are kept of deleted pods.
    CrashLogs,
    /// An operation on local volumes. Empty for the report.
    Volumes(String),
    StatsSummary,
    Configz,
    /// `/statusz` or `/flagz`.
    ZPage(ZPage),
    ContainerLogs(StreamTarget),
    /// The host's log directory.
    NodeLogs(NodeLogPath),
    Exec(StreamTarget),
    Attach(StreamTarget),
    PortForward(StreamTarget),
    Unknown,
}

/// The pod that a path refers to and, except for port-forward, the container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamTarget {
    pub namespace: String,
    pub pod: String,
    /// Empty if the path has no UID.
    pub uid: String,
    pub container: String,
}

/// The part of a path below `/logs`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLogPath {
    pub segments: Vec<String>,
    pub has_trailing_slash: bool,
}

pub fn route(path: &str) -> KubeletEndpoint {
    let segments: Vec<String> = decoded_segments(path).collect();
    // Segments become parts of log file paths, so none may allow path traversal.
    let is_traversal = |it: &String| it.contains(['/', '\0']) || it == "." || it == "..";
    if segments.len() > SEGMENTS_MAX || segments.iter().any(is_traversal) {
        return KubeletEndpoint::Unknown;
    }
    let names: Vec<&str> = segments.iter().map(String::as_str).collect();
    match names.as_slice() {
        ["healthz"] | ["healthz", "ping" | "log" | "syncloop"] => KubeletEndpoint::Healthz,
        ["pods"] => KubeletEndpoint::Pods,
        ["runningpods"] => KubeletEndpoint::RunningPods,
        ["metrics"] => KubeletEndpoint::Metrics,
        ["metrics", "cadvisor"] => KubeletEndpoint::CadvisorMetrics,
        ["metrics", "resource"] => KubeletEndpoint::ResourceMetrics,
        ["metrics", "probes"] => KubeletEndpoint::ProbeMetrics,
        ["metrics", "slis"] => KubeletEndpoint::SliMetrics,
        ["images"] => KubeletEndpoint::SharedImage,
        ["image-requests"] => KubeletEndpoint::ImageRequests,
        ["listeners", uid] => KubeletEndpoint::Listeners((*uid).to_owned()),
        ["facts", namespace, pod, uid] => {
            KubeletEndpoint::Facts(stream_target(namespace, pod, uid, ""))
        }
        ["crash-logs"] => KubeletEndpoint::CrashLogs,
        ["volumes"] => KubeletEndpoint::Volumes(String::new()),
        ["volumes", operation] => KubeletEndpoint::Volumes((*operation).to_owned()),
        ["stats", "summary"] => KubeletEndpoint::StatsSummary,
        ["configz"] => KubeletEndpoint::Configz,
        ["statusz"] => KubeletEndpoint::ZPage(ZPage::Statusz),
        ["flagz"] => KubeletEndpoint::ZPage(ZPage::Flagz),
        ["containerLogs", namespace, pod, container] => {
            KubeletEndpoint::ContainerLogs(stream_target(namespace, pod, "", container))
        }
        ["logs", ..] => KubeletEndpoint::NodeLogs(NodeLogPath {
            segments: segments[1..].to_vec(),
            has_trailing_slash: path.ends_with('/'),
        }),
        ["exec", rest @ ..] => {
            parse_container_target(rest).map_or(KubeletEndpoint::Unknown, KubeletEndpoint::Exec)
        }
        ["attach", rest @ ..] => {
            parse_container_target(rest).map_or(KubeletEndpoint::Unknown, KubeletEndpoint::Attach)
        }
        ["portForward", namespace, pod] => {
            KubeletEndpoint::PortForward(stream_target(namespace, pod, "", ""))
        }
        ["portForward", namespace, pod, uid] => {
            KubeletEndpoint::PortForward(stream_target(namespace, pod, uid, ""))
        }
        _ => KubeletEndpoint::Unknown,
    }
}

fn decoded_segments(path: &str) -> impl Iterator<Item = String> {
    path.split('/').filter(|it| !it.is_empty()).map(|it| decode(it, PlusDecoding::Literal))
}

fn stream_target(namespace: &str, pod: &str, uid: &str, container: &str) -> StreamTarget {
    StreamTarget {
        namespace: namespace.to_owned(),
        pod: pod.to_owned(),
        uid: uid.to_owned(),
        container: container.to_owned(),
    }
}

fn parse_container_target(rest: &[&str]) -> Option<StreamTarget> {
    match rest {
        [namespace, pod, container] => Some(stream_target(namespace, pod, "", container)),
        [namespace, pod, uid, container] => Some(stream_target(namespace, pod, uid, container)),
        _ => None,
    }
}

impl KubeletEndpoint {
    /// The metric label for this endpoint, from a fixed set.
    pub fn name(&self) -> &'static str {
        match self {
            KubeletEndpoint::Healthz => "healthz",
            KubeletEndpoint::Pods => "pods",
            KubeletEndpoint::RunningPods => "runningpods",
            KubeletEndpoint::Metrics => "metrics",
            KubeletEndpoint::CadvisorMetrics => "metrics/cadvisor",
            KubeletEndpoint::ResourceMetrics => "metrics/resource",
            KubeletEndpoint::ProbeMetrics => "metrics/probes",
            KubeletEndpoint::SliMetrics => "metrics/slis",
            KubeletEndpoint::SharedImage | KubeletEndpoint::ImageRequests => "images",
            KubeletEndpoint::Listeners(_) => "listeners",
            KubeletEndpoint::Facts(_) => "facts",
            KubeletEndpoint::CrashLogs => "crash-logs",
            KubeletEndpoint::Volumes(_) => "volumes",
            KubeletEndpoint::StatsSummary => "stats",
            KubeletEndpoint::Configz => "configz",
            KubeletEndpoint::ZPage(ZPage::Statusz) => "statusz",
            KubeletEndpoint::ZPage(ZPage::Flagz) => "flagz",
            KubeletEndpoint::ContainerLogs(_) => "containerLogs",
            KubeletEndpoint::NodeLogs(_) => "logs",
            KubeletEndpoint::Exec(_) => "exec",
            KubeletEndpoint::Attach(_) => "attach",
            KubeletEndpoint::PortForward(_) => "portForward",
            KubeletEndpoint::Unknown => "other",
        }
    }

    pub fn is_long_running(&self) -> bool {
        self.connects_to_container()
            || matches!(self, KubeletEndpoint::ContainerLogs(_) | KubeletEndpoint::NodeLogs(_))
    }

    fn connects_to_container(&self) -> bool {
        matches!(
            self,
            KubeletEndpoint::Exec(_) | KubeletEndpoint::Attach(_) | KubeletEndpoint::PortForward(_)
        )
    }
}

/// A verb on one of these subresources of the node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequiredPermission {
    pub verb: &'static str,
    /// Any one suffices. They are checked in this order.
    pub subresources: &'static [&'static str],
}

/// Returns the permission that a request requires. It depends only on the method and path, even if no endpoint matches.
pub fn required_permission(method: &Method, path: &str) -> RequiredPermission {
    let verb = match method.as_str() {
        "GET" | "HEAD" => "get",
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "",
    };
    let verb = if route(path).connects_to_container() { "create" } else { verb };
    let first_segment = decoded_segments(path).next().unwrap_or_default();
    let subresources: &'static [&'static str] = match first_segment.as_str() {
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "statusz" => &["statusz"],
        "flagz" => &["configz"],
        "checkpoint" => &["checkpoint"],
        "healthz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        "pods" | "runningpods" => &["pods", "proxy"],
        _ => &["proxy"],
    };
    RequiredPermission { verb, subresources }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_kubelet_paths() {
        let node_logs = |segments: &[&str], has_trailing_slash| {
            let segments = segments.iter().map(|it| (*it).to_owned()).collect();
            KubeletEndpoint::NodeLogs(NodeLogPath { segments, has_trailing_slash })
        };
        for (path, expected) in [
            ("/logs", node_logs(&[], false)),
            ("/logs/pods//a%20b/", node_logs(&["pods", "a b"], true)),
            ("/logs/../etc", KubeletEndpoint::Unknown),
            ("/logs/%2e%2e/etc", KubeletEndpoint::Unknown),
            ("/logs/%2fetc", KubeletEndpoint::Unknown),
            ("/healthz", KubeletEndpoint::Healthz),
            (kactor_streams::node_streams::IMAGE_REQUESTS_PATH, KubeletEndpoint::ImageRequests),
            ("/pods", KubeletEndpoint::Pods),
            ("/runningpods/", KubeletEndpoint::RunningPods),
            ("/metrics", KubeletEndpoint::Metrics),
            ("/metrics/resource", KubeletEndpoint::ResourceMetrics),
            ("/metrics/none", KubeletEndpoint::Unknown),
            ("/stats/summary", KubeletEndpoint::StatsSummary),
            (
                "/containerLogs/a/b/c",
                KubeletEndpoint::ContainerLogs(stream_target("a", "b", "", "c")),
            ),
            ("/exec/a/b/c", KubeletEndpoint::Exec(stream_target("a", "b", "", "c"))),
            ("/attach/a/b/u/c", KubeletEndpoint::Attach(stream_target("a", "b", "u", "c"))),
            ("/portForward/a/b", KubeletEndpoint::PortForward(stream_target("a", "b", "", ""))),
            ("/portForward/a", KubeletEndpoint::Unknown),
            ("/facts/a/b/u", KubeletEndpoint::Facts(stream_target("a", "b", "u", ""))),
            ("/containerLogs/a/b/..", KubeletEndpoint::Unknown),
            ("/containerLogs/a/..%2f..%2fetc/c", KubeletEndpoint::Unknown),
            ("/exec/a/b%00/c", KubeletEndpoint::Unknown),
            ("/", KubeletEndpoint::Unknown),
            ("/a/b/c/d/e/f/g/h/i", KubeletEndpoint::Unknown),
        ] {
            assert_eq!(route(path), expected, "{path}");
        }
    }

    #[test]
    fn maps_paths_to_permissions() {
        let get = Method::GET;
        for (method, path, verb, subresources) in [
            (&get, "/metrics/resource", "get", &["metrics"][..]),
            (&get, "/stats/summary", "get", &["stats"]),
            (&get, "//stats//summary", "get", &["stats"]),
            (&get, "/logs/x", "get", &["log"]),
            (&get, "/%6cogs/x", "get", &["log"]),
            (&get, "/healthz/ping", "get", &["healthz", "proxy"]),
            (&get, "/pods", "get", &["pods", "proxy"]),
            (&get, "/configz", "get", &["configz", "proxy"]),
            (&get, "/statusz", "get", &["statusz"]),
            (&get, "/flagz", "get", &["configz"]),
            (&get, "/metricsx", "get", &["proxy"]),
            (&get, "/facts/a/b/u", "get", &["proxy"]),
            (&get, "/crash-logs", "get", &["proxy"]),
            (&get, "/containerLogs/a/b/c", "get", &["proxy"]),
            (&get, "/exec/a/b/c", "create", &["proxy"]),
            (&Method::POST, "/exec/a/b/c", "create", &["proxy"]),
            (&Method::OPTIONS, "/x", "", &["proxy"]),
        ] {
            assert_eq!(
                required_permission(method, path),
                RequiredPermission { verb, subresources },
                "{method} {path}"
            );
        }
    }
}
