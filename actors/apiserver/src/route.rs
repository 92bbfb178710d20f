//! Parses a request path into an API resource, a discovery document, or a non-resource endpoint.
//!
//! There is no route table: the grammar of Kubernetes paths is small, and kinds are dynamic (k8s.io/apiserver
//! pkg/endpoints/request/requestinfo.go). The API layer checks later whether the kind exists.

use kactor_api::Resource;
use kactor_streams::zpages::ZPage;

use crate::query::path_segments;

pub use crate::image_sources::SharedKind;

/// No served path has more segments.
const SEGMENTS_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiRoute {
    Resource {
        resource: Resource,
        /// `/api/v1/watch/…`, the deprecated way to request a watch.
        prefixed_watch: bool,
        /// The segments after the subresource, as in `/proxy/some/path`.
        rest: Vec<String>,
    },
    Discovery(DiscoveryEndpoint),
    SystemEndpoint(SystemEndpoint),
    /// Nothing is served at this path.
    Unknown,
}

impl ApiRoute {
    /// Whether the route bypasses authentication and authorization.
    pub fn is_public(&self) -> bool {
        matches!(
            self,
            Self::SystemEndpoint(SystemEndpoint::Ca | SystemEndpoint::Join | SystemEndpoint::Ui(_))
        )
    }
}

/// An endpoint that describes the API: discovery, OpenAPI, the version, or OIDC discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscoveryEndpoint {
    /// `/`
    Paths,
    /// `/api`
    CoreVersions,
    /// `/apis`
    Groups,
    /// `/apis/GROUP`
    Group(String),
    /// `/api/v1` (with an empty group) or `/apis/GROUP/VERSION`
    Resources { group: String, version: String },
    /// `/openapi/v2`
    OpenApiV2,
    /// `/openapi/v3`
    OpenApiV3Index,
    /// `/openapi/v3/PATH`, with a PATH such as `apis/apps/v1`
    OpenApiV3(String),
    /// `/version`
    Version,
    /// `/.well-known/openid-configuration`
    OpenIdConfiguration,
    /// `/openid/v1/jwks`
    KeySet,
}

/// An endpoint that is not part of the Kubernetes resource API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SystemEndpoint {
    Health {
        probe: HealthEndpoint,
        check: Option<String>,
    },
    Metrics,
    /// `/metrics/slis`
    SliMetrics,
    /// `/statusz` or `/flagz`
    ZPage(ZPage),
    /// `/kactor/v1/registry`: an image's manifest, or its content with this digest.
    Registry {
        kind: SharedKind,
        digest: Option<String>,
    },
    /// `/kactor/v1/insight`: inspection queries about actors.
    Inspect,
    /// `/kactor/v1/whatif`: simulates a change on a copy of the cluster state.
    WhatIf,
    /// `/kactor/v1/history[/NAME]`: the change history of objects.
    History(Option<String>),
    Evidence(EvidenceEndpoint),
    /// `/kactor/v1/status`
    Status,
    /// `/kactor/v1/images`
    Images,
    /// `/kactor/v1/snapshot`
    Snapshot,
    /// `/kactor/v1/snapshots`
    SnapshotList,
    /// `/kactor/v1/cluster`
    Cluster,
    /// `/kactor/v1/upgrade`
    Upgrade,
    /// `/kactor/v1/ca`
    Ca,
    /// `/kactor/v1/join`
    Join,
    Ui(UiEndpoint),
}

/// An endpoint below `/kactor/v1/evidence`. Its handler checks the caller itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvidenceEndpoint {
    Listeners,
    Facts,
    Denials,
    CrashLogs,
}

/// An endpoint of the web UI. Its handler checks the caller itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UiEndpoint {
    /// `/ui/PATH`
    File(String),
    /// `/kactor/v1/ui/link`: creates a sign-in link.
    Link,
    /// `/kactor/v1/ui/session`
    Session,
    /// `/kactor/v1/ui/why`: root cause analysis for an object.
    Why,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthEndpoint {
    Healthz,
    Livez,
    Readyz,
}

impl HealthEndpoint {
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthz => "healthz",
            Self::Livez => "livez",
            Self::Readyz => "readyz",
        }
    }
}

/// Parses a path as it appears in the URL, still percent-encoded.
pub fn parse_route(path: &str) -> ApiRoute {
    let segments: Vec<String> = path_segments(path).take(SEGMENTS_MAX + 1).collect();
    if segments.len() > SEGMENTS_MAX {
        return ApiRoute::Unknown;
    }
    let parts: Vec<&str> = segments.iter().map(String::as_str).collect();
    match parts.as_slice() {
        [] => ApiRoute::Discovery(DiscoveryEndpoint::Paths),
        ["api"] => ApiRoute::Discovery(DiscoveryEndpoint::CoreVersions),
        ["apis"] => ApiRoute::Discovery(DiscoveryEndpoint::Groups),
        ["api", version] => resource_list_route("", version),
        ["apis", group] => ApiRoute::Discovery(DiscoveryEndpoint::Group((*group).to_owned())),
        ["apis", group, version] => resource_list_route(group, version),
        ["api", version, rest @ ..] => resource_route("", version, rest),
        ["apis", group, version, rest @ ..] => resource_route(group, version, rest),
        other => non_resource_route(other),
    }
}

fn resource_list_route(group: &str, version: &str) -> ApiRoute {
    ApiRoute::Discovery(DiscoveryEndpoint::Resources {
        group: group.to_owned(),
        version: version.to_owned(),
    })
}

fn non_resource_route(segments: &[&str]) -> ApiRoute {
    let health = |probe, check: &[&str]| {
        let check = (!check.is_empty()).then(|| check.join("/"));
        ApiRoute::SystemEndpoint(SystemEndpoint::Health { probe, check })
    };
    let ui = |it| ApiRoute::SystemEndpoint(SystemEndpoint::Ui(it));
    match segments {
        ["healthz", check @ ..] => health(HealthEndpoint::Healthz, check),
        ["livez", check @ ..] => health(HealthEndpoint::Livez, check),
        ["readyz", check @ ..] => health(HealthEndpoint::Readyz, check),
        ["version"] => ApiRoute::Discovery(DiscoveryEndpoint::Version),
        ["openapi", "v2"] => ApiRoute::Discovery(DiscoveryEndpoint::OpenApiV2),
        ["openapi", "v3"] => ApiRoute::Discovery(DiscoveryEndpoint::OpenApiV3Index),
        ["openapi", "v3", path @ ..] => {
            ApiRoute::Discovery(DiscoveryEndpoint::OpenApiV3(path.join("/")))
        }
        [".well-known", "openid-configuration"] => {
            ApiRoute::Discovery(DiscoveryEndpoint::OpenIdConfiguration)
        }
        ["openid", "v1", "jwks"] => ApiRoute::Discovery(DiscoveryEndpoint::KeySet),
        ["statusz"] => ApiRoute::SystemEndpoint(SystemEndpoint::ZPage(ZPage::Statusz)),
        ["flagz"] => ApiRoute::SystemEndpoint(SystemEndpoint::ZPage(ZPage::Flagz)),
        ["metrics"] => ApiRoute::SystemEndpoint(SystemEndpoint::Metrics),
        ["metrics", "slis"] => ApiRoute::SystemEndpoint(SystemEndpoint::SliMetrics),
        ["kactor", "v1", "registry", kind, collection @ ("manifests" | "blobs"), name]
            if let Some(kind) = SharedKind::parse(kind) =>
        {
            // An imported image has one manifest, whatever the name.
            let is_digest =
                *collection == "blobs" || kind == SharedKind::Pulled && name.contains(':');
            let digest = is_digest.then(|| (*name).to_owned());
            ApiRoute::SystemEndpoint(SystemEndpoint::Registry { kind, digest })
        }
        ["kactor", "v1", "insight"] => ApiRoute::SystemEndpoint(SystemEndpoint::Inspect),
        ["kactor", "v1", "whatif"] => ApiRoute::SystemEndpoint(SystemEndpoint::WhatIf),
        ["kactor", "v1", "history", name @ ..] if name.len() <= 1 => ApiRoute::SystemEndpoint(
            SystemEndpoint::History(name.first().map(|it| (*it).to_owned())),
        ),
        ["kactor", "v1", "evidence", "listeners"] => {
            ApiRoute::SystemEndpoint(SystemEndpoint::Evidence(EvidenceEndpoint::Listeners))
        }
        ["kactor", "v1", "evidence", "facts"] => {
            ApiRoute::SystemEndpoint(SystemEndpoint::Evidence(EvidenceEndpoint::Facts))
        }
        ["kactor", "v1", "evidence", "denials"] => {
            ApiRoute::SystemEndpoint(SystemEndpoint::Evidence(EvidenceEndpoint::Denials))
        }
        ["kactor", "v1", "evidence", "crash-logs"] => {
            ApiRoute::SystemEndpoint(SystemEndpoint::Evidence(EvidenceEndpoint::CrashLogs))
        }
        ["kactor", "v1", "status"] => ApiRoute::SystemEndpoint(SystemEndpoint::Status),
        ["kactor", "v1", "images"] => ApiRoute::SystemEndpoint(SystemEndpoint::Images),
        ["kactor", "v1", "snapshot"] => ApiRoute::SystemEndpoint(SystemEndpoint::Snapshot),
        ["kactor", "v1", "snapshots"] => ApiRoute::SystemEndpoint(SystemEndpoint::SnapshotList),
        ["kactor", "v1", "cluster"] => ApiRoute::SystemEndpoint(SystemEndpoint::Cluster),
        ["kactor", "v1", "upgrade"] => ApiRoute::SystemEndpoint(SystemEndpoint::Upgrade),
        ["kactor", "v1", "ca"] => ApiRoute::SystemEndpoint(SystemEndpoint::Ca),
        ["kactor", "v1", "join"] => ApiRoute::SystemEndpoint(SystemEndpoint::Join),
        ["kactor", "v1", "ui", "link"] => ui(UiEndpoint::Link),
        ["kactor", "v1", "ui", "session"] => ui(UiEndpoint::Session),
        ["kactor", "v1", "ui", "why"] => ui(UiEndpoint::Why),
        ["ui", path @ ..] => ui(UiEndpoint::File(path.join("/"))),
        _ => ApiRoute::Unknown,
    }
}

/// The subresources of a Namespace. Any other third segment is a resource inside the namespace.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

fn resource_route(group: &str, version: &str, segments: &[&str]) -> ApiRoute {
    let (prefixed_watch, segments) = match segments {
        ["watch", rest @ ..] => (true, rest),
        remaining => (false, remaining),
    };
    let (namespace, segments) = match segments {
        ["namespaces", namespace, inner, rest @ ..] if !NAMESPACE_SUBRESOURCES.contains(inner) => {
            (Some((*namespace).to_owned()), [&[*inner], rest].concat())
        }
        remaining => (None, remaining.to_vec()),
    };
    let Some((plural, segments)) = segments.split_first() else {
        return ApiRoute::Unknown;
    };
    let mut resource = Resource::new(group, version, plural);
    resource.namespace = namespace;
    resource.name = segments.first().map(|it| (*it).to_owned());
    resource.subresource = segments.get(1).map(|it| (*it).to_owned());
    let rest = segments.iter().skip(2).map(|it| (*it).to_owned()).collect();
    ApiRoute::Resource { resource, prefixed_watch, rest }
}

#[cfg(test)]
mod tests;
