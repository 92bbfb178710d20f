//! What is owed for the API's own kinds: definitions, APIServices, FlowSchemas, aggregated roles and requests for certificates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_objects::labels::Selector;
use kactor_objects::{meta, tree};
use serde_json::Value;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use super::Duty;
use super::Rule::{Ending, Living};
use super::settled::{Settled, condition};

const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
const API_SERVICES: &str = "apiregistration.k8s.io/apiservices";
const ROLES: &str = "rbac.authorization.k8s.io/clusterroles";

pub(super) const DUTIES: &[Duty] = &[
    Duty {
        name: "definitions-established",
        promise: "A CustomResourceDefinition is established unless its names are taken, and is let go when its objects are gone.",
        rules: &[Living(DEFINITIONS, established), Ending(DEFINITIONS, cleaned_up)],
    },
    Duty {
        name: "api-services-judged",
        promise: "Each served version of a definition has an APIService, and each APIService says whether it is available.",
        rules: &[Living(DEFINITIONS, registered), Living(API_SERVICES, available)],
    },
    Duty {
        name: "flow-schemas-judged",
        promise: "A FlowSchema is Dangling exactly when its priority level is missing.",
        rules: &[Living("flowcontrol.apiserver.k8s.io/flowschemas", dangling)],
    },
    Duty {
        name: "roles-aggregated",
        promise: "A ClusterRole with an aggregationRule has the rules of the roles that it selects, and no others.",
        rules: &[Living(ROLES, aggregated)],
    },
    Duty {
        name: "certificates-issued",
        promise: "An administrator's request for a kubelet's client certificate is approved and signed.",
        rules: &[Living("certificates.k8s.io/certificatesigningrequests", issued)],
    },
];

fn established(_: &Settled<'_>, definition: &Value) -> Option<String> {
    let is_due = condition(definition, "NamesAccepted") != "False"
        && condition(definition, "Established") != "True";
    is_due.then(|| "is not established, and nothing is said against its names".to_owned())
}

fn cleaned_up(cluster: &Settled<'_>, definition: &Value) -> Option<String> {
    let finalizer = "customresourcecleanup.apiextensions.k8s.io";
    let group = tree::text(definition, "spec.group");
    let resource = format!("{group}/{}", tree::text(definition, "status.acceptedNames.plural"));
    let is_due = meta::finalizers(definition).contains(&finalizer)
        && cluster.all(&resource).next().is_none();
    is_due.then(|| format!("has no objects and keeps the finalizer {finalizer}"))
}

fn registered(cluster: &Settled<'_>, definition: &Value) -> Option<String> {
    if condition(definition, "Established") != "True" {
        return None;
    }
    let group = tree::text(definition, "spec.group");
    let served = tree::list(definition, "spec.versions").iter().filter(|it| it["served"] == true);
    let mut names = served.map(|it| format!("{}.{group}", tree::text(it, "name")));
    let name = names.find(|it| cluster.get(API_SERVICES, "", it).is_none())?;
    Some(format!("has no APIService {name}"))
}

fn available(cluster: &Settled<'_>, api_service: &Value) -> Option<String> {
    let server = tree::at(api_service, "spec.service");
    let service =
        cluster.get("/services", tree::text(server, "namespace"), tree::text(server, "name"));
    match (condition(api_service, "Available"), service) {
        ("", _) => Some("does not say whether it is Available".to_owned()),
        ("True", None) if !server.is_null() => Some("is Available without its Service".to_owned()),
        ("False", _) if server.is_null() => Some("is local and not Available".to_owned()),
        _ => None,
    }
}

fn dangling(cluster: &Settled<'_>, schema: &Value) -> Option<String> {
    let level = tree::text(schema, "spec.priorityLevelConfiguration.name");
    let found = cluster.get("flowcontrol.apiserver.k8s.io/prioritylevelconfigurations", "", level);
    let wanted = if found.is_some() { "False" } else { "True" };
    let is = condition(schema, "Dangling");
    (is != wanted).then(|| format!("has Dangling={is:?} for the level {level}, not {wanted:?}"))
}

fn aggregated(cluster: &Settled<'_>, role: &Value) -> Option<String> {
    let selectors = tree::at(role, "aggregationRule.clusterRoleSelectors").as_array()?;
    let selectors: Vec<Selector> =
        selectors.iter().filter_map(|it| Selector::from_object(it).ok()).collect();
    let is_selected = |other: &&Value| {
        meta::name(other) != meta::name(role)
            && selectors.iter().any(|it| it.matches(meta::labels(other)))
    };
    let selected = cluster.all(ROLES).filter(is_selected);
    let wanted: Vec<&Value> = selected.flat_map(|it| tree::list(it, "rules")).collect();
    let has = tree::list(role, "rules");
    if let Some(rule) = wanted.iter().find(|it| !has.contains(it)) {
        return Some(format!("lacks the rule {rule}"));
    }
    let rule = has.iter().find(|it| !wanted.contains(it))?;
    Some(format!("has the rule {rule}, which no selected role has"))
}

fn issued(_: &Settled<'_>, request: &Value) -> Option<String> {
    let spec = &request["spec"];
    let usages = tree::list(spec, "usages");
    let is_of_a_client = ["client auth", "digital signature"].map(Value::from);
    let is_due = spec["signerName"] == "kubernetes.io/kube-apiserver-client-kubelet"
        && tree::list(spec, "groups").iter().any(|it| it == "system:masters")
        && usages.len() == is_of_a_client.len()
        && is_of_a_client.iter().all(|it| usages.contains(it))
        && tree::text(request, "status.certificate").is_empty()
        && is_of_a_node(tree::text(spec, "request"))?;
    let lacks = if condition(request, "Approved") == "True" { "signed" } else { "approved" };
    is_due.then(|| format!("is not {lacks}"))
}

/// Whether it asks for the name and the group of a node, and for nothing else. `None`: it can't be read.
fn is_of_a_node(request: &str) -> Option<bool> {
    let (_, pem) = parse_x509_pem(&STANDARD.decode(request).ok()?).ok()?;
    let (_, read) = X509CertificationRequest::from_der(&pem.contents).ok()?;
    let subject = &read.certification_request_info.subject;
    let name = subject.iter_common_name().next()?.as_str().ok()?;
    let groups: Vec<_> = subject.iter_organization().map(|it| it.as_str().ok()).collect();
    let is_plain = read.requested_extensions().is_none();
    Some(is_plain && name.starts_with("system:node:") && groups == [Some("system:nodes")])
}
