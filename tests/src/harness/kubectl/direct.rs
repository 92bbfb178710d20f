//! Creates a test's fixtures and reads their fields over REST, because starting kubectl costs far more CPU time than
//! such a request. `None` always means that the caller must run kubectl instead, so errors are reported by kubectl.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tokio::runtime::{Builder, Handle, Runtime};

use super::json_path;
use crate::harness::is_full_run;
use crate::harness::rest::{ClientAccess, RestConnection, RestRequest, RestResponse};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The API path of each supported kind, whose plural must end in a plain "s", and whether it is namespaced.
const KINDS: [(&str, &str, bool); 14] = [
    ("configmap", "api/v1", true),
    ("event", "api/v1", true),
    ("namespace", "api/v1", false),
    ("node", "api/v1", false),
    ("persistentvolume", "api/v1", false),
    ("persistentvolumeclaim", "api/v1", true),
    ("pod", "api/v1", true),
    ("secret", "api/v1", true),
    ("service", "api/v1", true),
    ("serviceaccount", "api/v1", true),
    ("daemonset", "apis/apps/v1", true),
    ("deployment", "apis/apps/v1", true),
    ("statefulset", "apis/apps/v1", true),
    ("job", "apis/batch/v1", true),
];

/// A REST client that uses the same kubeconfig and namespace as the test's kubectl. It connects on first use.
pub(super) struct DirectClient<'a> {
    kubeconfig: &'a Path,
    namespace: &'a str,
    connection: Option<(RestConnection, Runtime)>,
    is_usable: bool,
}

impl<'a> DirectClient<'a> {
    pub(super) fn new(kubeconfig: &'a Path, namespace: &'a str) -> Self {
        // An async test cannot block on a second runtime.
        let is_usable = !is_full_run() && Handle::try_current().is_err();
        Self { kubeconfig, namespace, connection: None, is_usable }
    }

    /// Returns the output of `kubectl get` with `-o jsonpath` or `-o name`, or the server's response for `-o json`.
    /// Returns an `Err` if the object does not exist.
    pub(super) fn get(&mut self, args: &[&str]) -> Option<Result<String, String>> {
        let ["get", target @ .., "-o", format] = args else { return None };
        let path = self.target_path(target)?;
        let template = format.strip_prefix("jsonpath=");
        // Outside the core group, `-o name` also prints the group.
        let is_core_name = *format == "name" && path.starts_with("/api/");
        if template.is_none() && !is_core_name && *format != "json" {
            return None;
        }
        let response = self.send(&RestRequest::get(&path))?;
        let output = match (response.code, template) {
            (404, _) => return Some(Err(response.text())),
            (200, Some(template)) => json_path::render(template, &response.json()),
            (200, None) if is_core_name => names(&response.json()),
            (200, None) => Some(response.text()),
            _ => None,
        };
        output.map(Ok)
    }

    /// Creates the objects of a manifest like `kubectl apply`. It stops at the first one that exists or is rejected.
    pub(super) fn create(&mut self, manifest: &str) -> Option<()> {
        // kubectl reads a number with a leading zero as octal.
        if manifest.split(": 0").skip(1).any(|it| it.starts_with(char::is_alphanumeric)) {
            return None;
        }
        let objects: Vec<Value> = serde_saphyr::from_multiple(manifest).ok()?;
        let requests: Option<Vec<_>> =
            objects.into_iter().map(|it| self.create_request(it)).collect();
        requests?.iter().try_for_each(|it| self.send(it)?.is_ok().then_some(()))
    }

    fn create_request(&self, mut object: Value) -> Option<RestRequest> {
        let collection = self.collection_path(&object["kind"].as_str()?.to_lowercase())?;
        object["metadata"]["annotations"][LAST_APPLIED] = object.to_string().into();
        let query = "fieldManager=kubectl-client-side-apply&fieldValidation=Strict";
        Some(RestRequest::post(&format!("{collection}?{query}"), &object))
    }

    fn target_path(&self, target: &[&str]) -> Option<String> {
        let target = target.join("/");
        match target.split('/').collect::<Vec<_>>()[..] {
            [kind] => self.collection_path(kind),
            [kind, name] if !name.starts_with('-') => {
                Some(format!("{}/{name}", self.collection_path(kind)?))
            }
            _ => None,
        }
    }

    fn collection_path(&self, kind: &str) -> Option<String> {
        let kind = kind.strip_suffix('s').unwrap_or(kind);
        let (_, api, is_namespaced) = KINDS.iter().find(|it| it.0 == kind)?;
        Some(match is_namespaced {
            true => format!("/{api}/namespaces/{}/{kind}s", self.namespace),
            false => format!("/{api}/{kind}s"),
        })
    }

    fn send(&mut self, request: &RestRequest) -> Option<RestResponse> {
        let response = if self.is_usable { self.try_send(request) } else { None };
        self.is_usable = response.is_some();
        response
    }

    fn try_send(&mut self, request: &RestRequest) -> Option<RestResponse> {
        if self.connection.is_none() {
            let access = ClientAccess::from_kubeconfig(self.kubeconfig).ok()?;
            let runtime = Builder::new_current_thread().enable_all().build().ok()?;
            let connection = run_with_timeout(&runtime, RestConnection::open(&access))?;
            self.connection = Some((connection, runtime));
        }
        let (connection, runtime) = self.connection.as_mut()?;
        run_with_timeout(runtime, connection.send(request))
    }
}

fn run_with_timeout<T>(
    runtime: &Runtime,
    work: impl Future<Output = anyhow::Result<T>>,
) -> Option<T> {
    runtime.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, work).await.ok()?.ok() })
}

/// Formats an object or a list like `-o name`.
fn names(response: &Value) -> Option<String> {
    let kind = response["kind"].as_str()?.trim_end_matches("List").to_lowercase();
    let objects =
        response["items"].as_array().map_or(std::slice::from_ref(response), Vec::as_slice);
    objects
        .iter()
        .map(|it| Some(format!("{kind}/{}\n", it["metadata"]["name"].as_str()?)))
        .collect()
}
