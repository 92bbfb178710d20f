//! A FlowSchema: the requests that it matches, and how they are divided into flows.
//!
//! Invalid rules were rejected when the object was written. Follows k8s.io/apiserver pkg/util/flowcontrol (rule.go).

use kactor_json::Value;
use kactor_objects::{json, meta};

use crate::request::{Resource, User};

/// The request attributes that FlowSchemas match on.
#[derive(Debug, Clone, Copy)]
pub struct RequestDigest<'a> {
    pub user: &'a User,
    /// The authorization verb, such as `list`, or the lowercase HTTP method for a non-resource URL.
    pub verb: &'a str,
    pub target: DigestTarget<'a>,
}

/// An API resource or a non-resource URL.
#[derive(Debug, Clone, Copy)]
pub enum DigestTarget<'a> {
    Resource(&'a Resource),
    Path(&'a str),
}

impl<'a> RequestDigest<'a> {
    /// Returns the namespace, or an empty string. A request for a Namespace counts as a request in it.
    fn namespace(&self) -> &'a str {
        let DigestTarget::Resource(it) = self.target else { return "" };
        let is_namespace = it.group.is_empty() && it.resource == "namespaces";
        let namespace_name = it.name.as_deref().filter(|_| is_namespace);
        it.namespace.as_deref().or(namespace_name).unwrap_or_default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FlowSchemaMatcher {
    pub name: String,
    pub uid: String,
    /// The name of its priority level.
    pub level: String,
    /// Lower values are matched first.
    pub(super) precedence: i64,
    /// How requests are divided into flows. `None` means a single flow.
    distinguisher: Option<Distinguisher>,
    rules: Vec<FlowRule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Distinguisher {
    User,
    Namespace,
}

impl FlowSchemaMatcher {
    pub(super) fn parse(uid: &str, object: &Value) -> Self {
        let spec = json::get(object, "spec");
        Self {
            name: meta::name(object).to_owned(),
            uid: uid.to_owned(),
            level: json::text(spec, "priorityLevelConfiguration.name").to_owned(),
            precedence: json::integer(spec, "matchingPrecedence").unwrap_or(1000),
            distinguisher: match json::text(spec, "distinguisherMethod.type") {
                "ByUser" => Some(Distinguisher::User),
                "ByNamespace" => Some(Distinguisher::Namespace),
                _ => None,
            },
            rules: json::list(spec, "rules").iter().map(FlowRule::parse).collect(),
        }
    }

    pub(super) fn matches(&self, request: &RequestDigest<'_>) -> bool {
        self.rules.iter().any(|it| it.matches(request))
    }

    /// Returns the flow distinguisher. Requests with the same value belong to one flow.
    pub fn distinguisher<'a>(&self, request: &RequestDigest<'a>) -> &'a str {
        let user: &'a User = request.user;
        match self.distinguisher {
            None => "",
            Some(Distinguisher::User) => &user.name,
            Some(Distinguisher::Namespace) => request.namespace(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct FlowRule {
    subjects: Vec<FlowSubject>,
    resources: Vec<ResourceRule>,
    paths: Vec<PathRule>,
}

impl FlowRule {
    fn parse(rule: &Value) -> Self {
        Self {
            subjects: json::list(rule, "subjects").iter().filter_map(FlowSubject::parse).collect(),
            resources: json::list(rule, "resourceRules").iter().map(ResourceRule::parse).collect(),
            paths: json::list(rule, "nonResourceRules").iter().map(PathRule::parse).collect(),
        }
    }

    fn matches(&self, request: &RequestDigest<'_>) -> bool {
        let is_match = match request.target {
            DigestTarget::Resource(it) => {
                self.resources.iter().any(|rule| rule.matches(request, it))
            }
            DigestTarget::Path(path) => {
                self.paths.iter().any(|rule| rule.matches(request.verb, path))
            }
        };
        is_match && self.subjects.iter().any(|it| it.matches(request.user))
    }
}

/// A subject of a FlowSchema rule. The name `*` matches any name.
#[derive(Debug, Clone, PartialEq, Eq)]
enum FlowSubject {
    User(String),
    Group(String),
    ServiceAccount { namespace: String, name: String },
}

impl FlowSubject {
    fn parse(subject: &Value) -> Option<Self> {
        let text = |path| json::text(subject, path).to_owned();
        match json::text(subject, "kind") {
            "User" => Some(Self::User(text("user.name"))),
            "Group" => Some(Self::Group(text("group.name"))),
            "ServiceAccount" => Some(Self::ServiceAccount {
                namespace: text("serviceAccount.namespace"),
                name: text("serviceAccount.name"),
            }),
            _ => None,
        }
    }

    fn matches(&self, user: &User) -> bool {
        match self {
            Self::User(name) => name == "*" || *name == user.name,
            Self::Group(name) => name == "*" || user.is_in_group(name),
            Self::ServiceAccount { namespace, name } => {
                let account = user.name.strip_prefix("system:serviceaccount:");
                account.and_then(|it| it.split_once(':')).is_some_and(
                    |(account_namespace, account)| {
                        account_namespace == namespace.as_str()
                            && (name == "*" || account == name.as_str())
                    },
                )
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ResourceRule {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    /// Whether it matches cluster-scoped requests.
    cluster_scope: bool,
}

impl ResourceRule {
    fn parse(rule: &Value) -> Self {
        Self {
            verbs: strings(rule, "verbs"),
            groups: strings(rule, "apiGroups"),
            resources: strings(rule, "resources"),
            namespaces: strings(rule, "namespaces"),
            cluster_scope: json::is_true(rule, "clusterScope"),
        }
    }

    fn matches(&self, request: &RequestDigest<'_>, resource: &Resource) -> bool {
        let matches_scope = match request.namespace() {
            "" => self.cluster_scope,
            namespace => list_matches(&self.namespaces, namespace),
        };
        matches_scope
            && list_matches(&self.verbs, request.verb)
            && list_matches(&self.groups, &resource.group)
            && self.resources.iter().any(|it| matches_resource(it, resource))
    }
}

/// Matches `*`, `pods` or `pods/status`. A resource does not match its subresources.
fn matches_resource(pattern: &str, resource: &Resource) -> bool {
    let (name, subresource) = match pattern.split_once('/') {
        Some((name, subresource)) => (name, Some(subresource)),
        None => (pattern, None),
    };
    pattern == "*" || (name == resource.resource && subresource == resource.subresource.as_deref())
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PathRule {
    verbs: Vec<String>,
    paths: Vec<String>,
}

impl PathRule {
    fn parse(rule: &Value) -> Self {
        Self { verbs: strings(rule, "verbs"), paths: strings(rule, "nonResourceURLs") }
    }

    fn matches(&self, verb: &str, path: &str) -> bool {
        let is_path = |it: &String| match it.strip_suffix('*') {
            Some(prefix) => path.starts_with(prefix),
            None => it == path,
        };
        list_matches(&self.verbs, verb) && self.paths.iter().any(is_path)
    }
}

fn strings(value: &Value, path: &str) -> Vec<String> {
    json::list(value, path).iter().filter_map(|it| it.as_str().map(str::to_owned)).collect()
}

fn list_matches(allowed: &[String], value: &str) -> bool {
    allowed.iter().any(|it| it == "*" || it == value)
}
