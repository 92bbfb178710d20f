//! Enforces the `kubernetes.io/enforce-mountable-secrets` annotation: pods of such a ServiceAccount may use only the
//! Secrets that it lists.
//!
//! As in Kubernetes (plugin/pkg/admission/serviceaccount), it covers `secret` volumes, `env`, `envFrom` and
//! `imagePullSecrets`, but not projected volumes or the Secrets of volume drivers.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::well_known::MOUNTABLE_SECRETS_ANNOTATION;
use kactor_objects::admission::MIRROR_POD;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::service_account;
use crate::admission_output::AdmissionOutput;
use crate::body_layout::BodyLayout;

/// The strings that Go's `strconv.ParseBool` accepts as true.
const TRUE_STRINGS: [&str; 6] = ["1", "t", "T", "true", "TRUE", "True"];
const CONTAINERS: [(&str, &str); 3] = [
    ("spec.initContainers", "init container"),
    ("spec.containers", "container"),
    ("spec.ephemeralContainers", "ephemeral container"),
];

pub(super) struct MountableSecrets;

impl AdmissionPlugin for MountableSecrets {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let Some(pod) = new.filter(|_| admission.is_kind("", "Pod")) else { return Ok(()) };
        let is_new = admission.old.is_none();
        let is_ephemeral_update =
            admission.subresource.is_some_and(|it| it.name == "ephemeralcontainers");
        if !(is_new || is_ephemeral_update) || meta::annotation(pod, MIRROR_POD).is_some() {
            return Ok(());
        }
        let stored = service_account::get_account(admission, pod)?;
        let body = &stored.value.body;
        // Most accounts have no annotations, and need not be parsed.
        if BodyLayout::of(&stored, body)
            .is_some_and(|it| it.field(body, "metadata", "annotations").is_none())
        {
            return Ok(());
        }
        let account = service_account::parse_account(&stored);
        if !meta::annotation(&account, MOUNTABLE_SECRETS_ANNOTATION)
            .is_some_and(|it| TRUE_STRINGS.contains(&it))
        {
            return Ok(());
        }
        let result = match is_new {
            true => check_new_pod(&account, pod),
            false => check_containers(&account, pod, &CONTAINERS[2..]),
        };
        result.map_err(|error| admission.forbid(meta::name(pod), &error.to_string()))
    }
}

fn referenced_names<'a>(account: &'a Value, list: &str) -> BTreeSet<&'a str> {
    json::list(account, list).iter().map(|it| json::text(it, "name")).collect()
}

/// A pod's reference to a Secret that its ServiceAccount does not list.
#[derive(Debug, thiserror::Error)]
#[error(
    "{reference} is not allowed because service account {account} does not reference that {secret_kind}"
)]
struct UnlistedSecretError {
    /// Where the pod names the Secret.
    reference: String,
    account: String,
    secret_kind: &'static str,
}

impl UnlistedSecretError {
    fn new(account: &Value, reference: String, secret_kind: &'static str) -> Self {
        Self { reference, account: meta::name(account).to_owned(), secret_kind }
    }
}

fn check_new_pod(account: &Value, pod: &Value) -> Result<(), UnlistedSecretError> {
    let secrets = referenced_names(account, "secrets");
    for source in json::list(pod, "spec.volumes").iter().map(|it| json::get(it, "secret")) {
        let name = json::text(source, "secretName");
        if source.is_object() && !secrets.contains(name) {
            let reference = format!("volume with secret.secretName={name:?}");
            return Err(UnlistedSecretError::new(account, reference, "secret"));
        }
    }
    check_containers(account, pod, &CONTAINERS)?;
    let pull_secrets = referenced_names(account, "imagePullSecrets");
    for (index, secret) in json::list(pod, "spec.imagePullSecrets").iter().enumerate() {
        let name = json::text(secret, "name");
        if !pull_secrets.contains(name) {
            let reference = format!("imagePullSecrets[{index}].name={name:?}");
            return Err(UnlistedSecretError::new(account, reference, "imagePullSecret"));
        }
    }
    Ok(())
}

fn check_containers(
    account: &Value,
    pod: &Value,
    lists: &[(&str, &str)],
) -> Result<(), UnlistedSecretError> {
    let secrets = referenced_names(account, "secrets");
    for (list, description) in lists {
        for container in json::list(pod, list) {
            let variables = json::list(container, "env")
                .iter()
                .map(|it| (Some(json::text(it, "name")), json::get(it, "valueFrom.secretKeyRef")));
            let sources = json::list(container, "envFrom")
                .iter()
                .map(|it| (None, json::get(it, "secretRef")));
            for (variable, secret) in variables.chain(sources) {
                let name = json::text(secret, "name");
                if secret.is_object() && !secrets.contains(name) {
                    let env_source =
                        variable.map_or("envFrom".to_owned(), |it| format!("envVar {it}"));
                    let container = json::text(container, "name");
                    let reference = format!(
                        "{description} {container} with {env_source} referencing secret.secretName={name:?}"
                    );
                    return Err(UnlistedSecretError::new(account, reference, "secret"));
                }
            }
        }
    }
    Ok(())
}
