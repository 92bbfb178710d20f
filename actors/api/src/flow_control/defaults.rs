//! The default FlowSchemas and priority levels of Kubernetes (k8s.io/apiserver pkg/apis/flowcontrol/bootstrap).
//!
//! They are created at startup, and restored unless annotated with `apf.kubernetes.io/autoupdate-spec: "false"`.

use kactor_json::{Value, json};
use kactor_objects::{json, meta};

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
const AUTOUPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
pub(super) const FLOW_SCHEMAS: &str = "flowschemas";
const PRIORITY_LEVELS: &str = "prioritylevelconfigurations";
/// The names of the mandatory FlowSchemas and priority levels.
const MANDATORY: [&str; 2] = ["exempt", "catch-all"];

const CONTROLLER_MANAGER: DefaultSubject = DefaultSubject::User("system:kube-controller-manager");
const SCHEDULER: DefaultSubject = DefaultSubject::User("system:kube-scheduler");
const NODES: DefaultSubject = DefaultSubject::Group("system:nodes");
const ALL_USERS: &[DefaultSubject] = &[
    DefaultSubject::Group("system:unauthenticated"),
    DefaultSubject::Group("system:authenticated"),
];
const LEASES: DefaultRule = DefaultRule::GetCreateUpdate("coordination.k8s.io", &["leases"]);

enum DefaultSubject {
    User(&'static str),
    Group(&'static str),
    /// A service account in `kube-system`.
    ServiceAccount(&'static str),
}

enum DefaultRule {
    Everything,
    HealthEndpoints,
    /// get, create and update on namespaced resources of a group.
    GetCreateUpdate(&'static str, &'static [&'static str]),
    /// Any verb on resources of a group, and whether cluster scope is included.
    AnyVerb(&'static str, &'static [&'static str], bool),
}

/// Name, priority level, precedence, distinguisher method, subjects and rules.
type DefaultSchema = (
    &'static str,
    &'static str,
    i64,
    &'static str,
    &'static [DefaultSubject],
    &'static [DefaultRule],
);

const ALL_SCHEMAS: &[DefaultSchema] = &[
    (
        "exempt",
        "exempt",
        1,
        "",
        &[DefaultSubject::Group("system:masters")],
        &[DefaultRule::Everything],
    ),
    ("probes", "exempt", 2, "", ALL_USERS, &[DefaultRule::HealthEndpoints]),
    (
        "system-leader-election",
        "leader-election",
        100,
        "ByUser",
        &[CONTROLLER_MANAGER, SCHEDULER, DefaultSubject::ServiceAccount("*")],
        &[LEASES],
    ),
    (
        "endpoint-controller",
        "workload-high",
        150,
        "ByUser",
        &[
            CONTROLLER_MANAGER,
            DefaultSubject::ServiceAccount("endpoint-controller"),
            DefaultSubject::ServiceAccount("endpointslicemirroring-controller"),
        ],
        &[DefaultRule::GetCreateUpdate("", &["endpoints"])],
    ),
    (
        "workload-leader-election",
        "leader-election",
        200,
        "ByUser",
        &[DefaultSubject::ServiceAccount("*")],
        &[DefaultRule::GetCreateUpdate("", &["endpoints", "configmaps"]), LEASES],
    ),
    (
        "system-node-high",
        "node-high",
        400,
        "ByUser",
        &[NODES],
        &[
            DefaultRule::AnyVerb("", &["nodes", "nodes/status"], true),
            DefaultRule::AnyVerb("coordination.k8s.io", &["leases"], false),
        ],
    ),
    ("system-nodes", "system", 500, "ByUser", &[NODES], &[DefaultRule::Everything]),
    (
        "kube-controller-manager",
        "workload-high",
        800,
        "ByNamespace",
        &[CONTROLLER_MANAGER],
        &[DefaultRule::Everything],
    ),
    (
        "kube-scheduler",
        "workload-high",
        800,
        "ByNamespace",
        &[SCHEDULER],
        &[DefaultRule::Everything],
    ),
    (
        "kube-system-service-accounts",
        "workload-high",
        900,
        "ByNamespace",
        &[DefaultSubject::ServiceAccount("*")],
        &[DefaultRule::Everything],
    ),
    (
        "service-accounts",
        "workload-low",
        9000,
        "ByUser",
        &[DefaultSubject::Group("system:serviceaccounts")],
        &[DefaultRule::Everything],
    ),
    ("global-default", "global-default", 9900, "ByUser", ALL_USERS, &[DefaultRule::Everything]),
    ("catch-all", "catch-all", 10_000, "ByUser", ALL_USERS, &[DefaultRule::Everything]),
];

/// Name, shares, lendable percent, queues and hand size. Every queue holds 50 requests.
const QUEUING_LEVELS: &[(&str, u32, u32, u32, u32)] = &[
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

pub(crate) fn default_objects() -> Vec<Value> {
    let queuing =
        QUEUING_LEVELS.iter().map(|(name, shares, lendable_percent, queues, hand_size)| {
            let queuing = json!({"queues": queues, "handSize": hand_size, "queueLengthLimit": 50});
            let response = json!({"type": "Queue", "queuing": queuing});
            limited_level(name, *shares, *lendable_percent, &response)
        });
    let schemas = ALL_SCHEMAS.iter().map(flow_schema);
    [exempt_level(), catch_all_level()].into_iter().chain(queuing).chain(schemas).collect()
}

/// Returns the resource, name and object of each mandatory FlowSchema and priority level.
pub(super) fn mandatory_objects() -> Vec<(&'static str, &'static str, Value)> {
    let levels = [
        (PRIORITY_LEVELS, "exempt", exempt_level()),
        (PRIORITY_LEVELS, "catch-all", catch_all_level()),
    ];
    let schemas = ALL_SCHEMAS.iter().filter(|it| MANDATORY.contains(&it.0));
    levels.into_iter().chain(schemas.map(|it| (FLOW_SCHEMAS, it.0, flow_schema(it)))).collect()
}

/// Restores a stored object's default spec, unless auto-update is disabled for it.
pub(crate) fn repair(object: &mut Value, desired: &Value) {
    let is_auto_updated = match meta::annotation(object, AUTOUPDATE) {
        _ if MANDATORY.contains(&meta::name(desired)) => true,
        Some(value) => value == "true",
        None => meta::generation(object) == 1,
    };
    // Users may change the shares and the lendable percent of the exempt level.
    if is_auto_updated && json::text(desired, "spec.type") != "Exempt" {
        json::copy(object, desired, "spec");
    }
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({"name": name, "annotations": {AUTOUPDATE: "true"}});
    json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec})
}

fn exempt_level() -> Value {
    let exempt = json!({"nominalConcurrencyShares": 0, "lendablePercent": 0});
    let spec = json!({"type": "Exempt", "exempt": exempt});
    object("PriorityLevelConfiguration", "exempt", spec)
}

fn catch_all_level() -> Value {
    limited_level("catch-all", 5, 0, &json!({"type": "Reject"}))
}

fn limited_level(name: &str, shares: u32, lendable_percent: u32, response: &Value) -> Value {
    let limited = json!({
        "nominalConcurrencyShares": shares,
        "lendablePercent": lendable_percent,
        "limitResponse": response,
    });
    let spec = json!({"type": "Limited", "limited": limited});
    object("PriorityLevelConfiguration", name, spec)
}

fn flow_schema(
    (name, level, precedence, method, subject_list, rule_list): &DefaultSchema,
) -> Value {
    let (mut resources, mut paths) = (Vec::new(), Vec::new());
    for it in *rule_list {
        match it {
            DefaultRule::Everything => {
                resources.push(resource_rule(&["*"], "*", &["*"], true));
                paths.push(json!({"verbs": ["*"], "nonResourceURLs": ["*"]}));
            }
            DefaultRule::HealthEndpoints => {
                let health = ["/healthz", "/readyz", "/livez"];
                paths.push(json!({"verbs": ["get"], "nonResourceURLs": health}));
            }
            DefaultRule::GetCreateUpdate(group, names) => {
                let verbs = ["get", "create", "update"];
                resources.push(resource_rule(&verbs, group, names, false));
            }
            DefaultRule::AnyVerb(group, names, cluster_scope) => {
                resources.push(resource_rule(&["*"], group, names, *cluster_scope));
            }
        }
    }
    let subjects: Vec<Value> = subject_list.iter().map(subject).collect();
    let mut rule = json!({ "subjects": subjects });
    for (field, rules) in [("resourceRules", resources), ("nonResourceRules", paths)] {
        if !rules.is_empty() {
            rule[field] = rules.into();
        }
    }
    let mut spec = json!({
        "priorityLevelConfiguration": {"name": level},
        "matchingPrecedence": precedence,
        "rules": [rule],
    });
    if !method.is_empty() {
        spec["distinguisherMethod"] = json!({ "type": method });
    }
    object("FlowSchema", name, spec)
}

fn subject(subject: &DefaultSubject) -> Value {
    match subject {
        DefaultSubject::User(name) => json!({"kind": "User", "user": {"name": name}}),
        DefaultSubject::Group(name) => json!({"kind": "Group", "group": {"name": name}}),
        DefaultSubject::ServiceAccount(name) => {
            let account = json!({"name": name, "namespace": "kube-system"});
            json!({"kind": "ServiceAccount", "serviceAccount": account})
        }
    }
}

fn resource_rule(verbs: &[&str], group: &str, resources: &[&str], cluster_scope: bool) -> Value {
    let mut rule = json!({
        "verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"],
    });
    if cluster_scope {
        rule["clusterScope"] = json!(true);
    }
    rule
}
