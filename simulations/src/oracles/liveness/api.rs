//! Liveness checks for the API server's own kinds: CRDs, APIServices, FlowSchemas, ServiceCIDRs, aggregated
//! ClusterRoles, CSRs and StorageVersionMigrations.
//!
//! The names of the checks are part of the simulator's output and cannot change. In them, "definitions" are CRDs, and
//! "judged" means that the status condition is set.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::{json, meta};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use super::LivenessCheck;
use super::LivenessRule::{Live, Terminating};
use super::settled_cluster::{SettledCluster, condition_status};
use crate::cluster::ROOT_CA;

const CRDS: &str = "apiextensions.k8s.io/customresourcedefinitions";
const API_SERVICES: &str = "apiregistration.k8s.io/apiservices";
const ROLES: &str = "rbac.authorization.k8s.io/clusterroles";

pub(super) const CHECKS: &[LivenessCheck] = &[
    LivenessCheck {
        name: "definitions-established",
        invariant: "A CustomResourceDefinition is established unless its names conflict, and is finalized once its \
             objects are gone.",
        rules: &[Live(CRDS, check_crd_established), Terminating(CRDS, check_crd_finalized)],
    },
    LivenessCheck {
        name: "api-services-judged",
        invariant: "Each served version of a CRD has an APIService, and each APIService has an Available condition.",
        rules: &[
            Live(CRDS, check_crd_api_services),
            Live(API_SERVICES, check_api_service_available),
        ],
    },
    LivenessCheck {
        name: "flow-schemas-judged",
        invariant: "A FlowSchema is Dangling exactly when its priority level is missing.",
        rules: &[Live("flowcontrol.apiserver.k8s.io/flowschemas", check_flow_schema_dangling)],
    },
    LivenessCheck {
        name: "service-cidrs-ready",
        invariant: "A ServiceCIDR that is not being deleted is Ready.",
        rules: &[Live("networking.k8s.io/servicecidrs", check_service_cidr_ready)],
    },
    LivenessCheck {
        name: "storage-migrations-finish",
        invariant: "A StorageVersionMigration succeeds or fails.",
        rules: &[Live(
            "storagemigration.k8s.io/storageversionmigrations",
            check_migration_finished,
        )],
    },
    LivenessCheck {
        name: "roles-aggregated",
        invariant: "A ClusterRole with an aggregationRule has the rules of the roles that it selects, and no others.",
        rules: &[Live(ROLES, check_role_aggregated)],
    },
    LivenessCheck {
        name: "serving-bundle-published",
        invariant: "Each ClusterTrustBundle of the API server's signer holds the cluster's CA.",
        rules: &[Live("certificates.k8s.io/clustertrustbundles", check_serving_bundle)],
    },
    LivenessCheck {
        name: "certificates-issued",
        invariant: "An administrator's CSR for a kubelet client certificate is approved and signed.",
        rules: &[Live("certificates.k8s.io/certificatesigningrequests", check_csr_issued)],
    },
];

fn check_serving_bundle(_: &SettledCluster<'_>, bundle: &Value) -> Option<String> {
    let is_stale = json::text(bundle, "spec.signerName") == "kubernetes.io/kube-apiserver-serving"
        && json::text(bundle, "spec.trustBundle") != ROOT_CA;
    is_stale.then(|| "does not hold the current CA".to_owned())
}

fn check_crd_established(_: &SettledCluster<'_>, crd: &Value) -> Option<String> {
    let is_pending = condition_status(crd, "NamesAccepted") != "False"
        && condition_status(crd, "Established") != "True";
    is_pending.then(|| "is not established, although its names do not conflict".to_owned())
}

fn check_migration_finished(cluster: &SettledCluster<'_>, migration: &Value) -> Option<String> {
    let has_result =
        ["Succeeded", "Failed"].iter().any(|it| condition_status(migration, it) == "True");
    let group = json::text(migration, "spec.resource.group");
    let resource = format!("{group}/{}", json::text(migration, "spec.resource.resource"));
    // The controller waits for an unknown resource for longer than `PENDING_MAX`.
    let is_pending = !has_result && cluster.list(&resource).next().is_some();
    is_pending.then(|| "has neither succeeded nor failed".to_owned())
}

fn check_crd_finalized(cluster: &SettledCluster<'_>, crd: &Value) -> Option<String> {
    let finalizer = "customresourcecleanup.apiextensions.k8s.io";
    let group = json::text(crd, "spec.group");
    let resource = format!("{group}/{}", json::text(crd, "status.acceptedNames.plural"));
    let is_pending =
        meta::finalizers(crd).contains(&finalizer) && cluster.list(&resource).next().is_none();
    is_pending.then(|| format!("has no objects and still has the finalizer {finalizer}"))
}

fn check_crd_api_services(cluster: &SettledCluster<'_>, crd: &Value) -> Option<String> {
    if condition_status(crd, "Established") != "True" {
        return None;
    }
    let group = json::text(crd, "spec.group");
    let served = json::list(crd, "spec.versions").iter().filter(|it| it["served"] == true);
    let mut names = served.map(|it| format!("{}.{group}", json::text(it, "name")));
    let name = names.find(|it| cluster.get(API_SERVICES, "", it).is_none())?;
    Some(format!("has no APIService {name}"))
}

fn check_api_service_available(
    cluster: &SettledCluster<'_>,
    api_service: &Value,
) -> Option<String> {
    let service_ref = json::get(api_service, "spec.service");
    let service = cluster.get(
        "/services",
        json::text(service_ref, "namespace"),
        json::text(service_ref, "name"),
    );
    match (condition_status(api_service, "Available"), service) {
        ("", _) => Some("has no Available condition".to_owned()),
        ("True", None) if !service_ref.is_null() => {
            Some("is Available without its Service".to_owned())
        }
        ("False", _) if service_ref.is_null() => Some("is local and not Available".to_owned()),
        _ => None,
    }
}

fn check_flow_schema_dangling(cluster: &SettledCluster<'_>, schema: &Value) -> Option<String> {
    let level = json::text(schema, "spec.priorityLevelConfiguration.name");
    let priority_level =
        cluster.get("flowcontrol.apiserver.k8s.io/prioritylevelconfigurations", "", level);
    let expected = if priority_level.is_some() { "False" } else { "True" };
    let actual = condition_status(schema, "Dangling");
    (actual != expected)
        .then(|| format!("has Dangling={actual:?} for the level {level}, not {expected:?}"))
}

fn check_service_cidr_ready(_: &SettledCluster<'_>, service_cidr: &Value) -> Option<String> {
    (condition_status(service_cidr, "Ready") != "True").then(|| "is not Ready".to_owned())
}

fn check_role_aggregated(cluster: &SettledCluster<'_>, role: &Value) -> Option<String> {
    let selectors = json::get(role, "aggregationRule.clusterRoleSelectors").as_array()?;
    let selectors: Vec<LabelSelector> =
        selectors.iter().filter_map(|it| LabelSelector::from_object(it).ok()).collect();
    let is_selected = |other: &&Value| {
        meta::name(other) != meta::name(role)
            && selectors.iter().any(|it| it.matches(meta::labels(other)))
    };
    let selected = cluster.list(ROLES).filter(is_selected);
    let expected: Vec<&Value> = selected.flat_map(|it| json::list(it, "rules")).collect();
    let actual = json::list(role, "rules");
    if let Some(rule) = expected.iter().find(|it| !actual.contains(it)) {
        return Some(format!("lacks the rule {rule}"));
    }
    let rule = actual.iter().find(|it| !expected.contains(it))?;
    Some(format!("has the rule {rule}, which no selected role has"))
}

fn check_csr_issued(_: &SettledCluster<'_>, request: &Value) -> Option<String> {
    let spec = &request["spec"];
    let usages = json::list(spec, "usages");
    let client_usages = ["client auth", "digital signature"].map(Value::from);
    let is_pending = spec["signerName"] == "kubernetes.io/kube-apiserver-client-kubelet"
        && json::list(spec, "groups").iter().any(|it| it == "system:masters")
        && usages.len() == client_usages.len()
        && client_usages.iter().all(|it| usages.contains(it))
        && json::text(request, "status.certificate").is_empty()
        && is_node_csr(json::text(spec, "request"))?;
    let missing_step =
        if condition_status(request, "Approved") == "True" { "signed" } else { "approved" };
    is_pending.then(|| format!("is not {missing_step}"))
}

/// Returns whether the CSR requests only a node's name and group, or `None` if it cannot be parsed.
fn is_node_csr(request: &str) -> Option<bool> {
    let (_, pem) = parse_x509_pem(&STANDARD.decode(request).ok()?).ok()?;
    let (_, csr) = X509CertificationRequest::from_der(&pem.contents).ok()?;
    let subject = &csr.certification_request_info.subject;
    let name = subject.iter_common_name().next()?.as_str().ok()?;
    let groups: Vec<_> = subject.iter_organization().map(|it| it.as_str().ok()).collect();
    let has_no_extensions = csr.requested_extensions().is_none();
    Some(has_no_extensions && name.starts_with("system:node:") && groups == [Some("system:nodes")])
}
