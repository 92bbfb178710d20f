//! `kactor up --demo`: applies `cli/examples/hello.yaml` and prints its progress.
//!
//! The manifest goes through the normal write pipeline, as the admin user and with server-side apply. So a second `up
//! --demo` changes nothing, and fields that another manager has changed are left alone. Progress is followed with store
//! watches, not by polling.

pub mod image;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_api::{
    Api, Body, Caller, Operation, Options, PatchType, Request, Resource, Response, User,
};
use kactor_drivers::driver::Driver;
use kactor_json::Value;
use kactor_objects::meta;
use kactor_objects::status::{Status, StatusReason};
use kactor_protocol::Deadline;
use kactor_protocol::ids::TraceId;
use kactor_protocol::store::Key;
use kactor_runtime::env::Env;

use crate::flags::{DemoClientArgs, DemoServerArgs};

/// The manifest, as a user would apply it.
pub const MANIFEST: &str = include_str!("../../examples/hello.yaml");
const NAMESPACE: &str = "default";
const NAME: &str = "hello";
/// The field manager for server-side apply.
const FIELD_MANAGER: &str = "kactor-demo";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// After this long without progress, pods that are not Running are reported with their state.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub fn serve(args: &DemoServerArgs) -> anyhow::Result<ExitCode> {
    kactor_demo::server::run(args.port)?;
    Ok(ExitCode::SUCCESS)
}

pub fn run_client(args: &DemoClientArgs) -> anyhow::Result<ExitCode> {
    kactor_demo::client::run(&args.url, args.times)?;
    Ok(ExitCode::SUCCESS)
}

/// The dependencies of the demo.
pub struct Demo<'a> {
    pub env: &'a Env,
    pub api: &'a Api,
    pub runtime: Arc<dyn Driver>,
    /// A directory for the temporary image tarball.
    pub scratch_dir: &'a Path,
    /// When `up` started; progress lines show the time since then.
    pub started_at: Duration,
    /// Prints one line for the user.
    pub print_line: &'a dyn Fn(&str),
}

impl Demo<'_> {
    /// Builds the image, applies the manifest and reports the pods until all are Running.
    ///
    /// Returns the Service's cluster IP.
    pub async fn run(&self) -> anyhow::Result<String> {
        if self.runtime.name() == "hollow" {
            self.report("demo", "pods are only simulated (--runtime hollow)");
        } else {
            self.build_image().await?;
        }
        self.wait_until(|api| exists(api, "namespaces", "", NAMESPACE)).await?;
        for object in manifest_objects()? {
            let outcome = self.apply(&object).await?;
            let kind = meta::kind(&object).to_lowercase();
            self.report("apply", &format!("{kind}/{} {outcome}", meta::name(&object)));
        }
        self.report_pods().await?;
        let service = self.get("", "services", NAME).await?;
        let address =
            service["spec"]["clusterIP"].as_str().context("the demo Service has no cluster IP")?;
        Ok(address.to_owned())
    }

    fn report(&self, label: &str, text: &str) {
        (self.print_line)(&format!("  {label:<10} {text}"));
    }

    async fn build_image(&self) -> anyhow::Result<()> {
        let started_at = self.env.monotonic();
        // Writing the files blocks, so keep it off this thread, which waits for signals.
        let (runtime, scratch_dir) = (self.runtime.clone(), self.scratch_dir.to_owned());
        let work = async move { image::ensure(runtime.as_ref(), &scratch_dir).await };
        let result =
            self.env.blocking(work).await.context("building the demo image was interrupted")?;
        let text = match result.context("failed to build the demo image")? {
            image::EnsureOutcome::Existing => format!("{} already exists", image::NAME),
            image::EnsureOutcome::Built { size_bytes } => format!(
                "built {}: {:.0} MB ({:.2} s)",
                image::NAME,
                size_bytes as f64 / 1e6,
                (self.env.monotonic() - started_at).as_secs_f64()
            ),
        };
        self.report("image", &text);
        Ok(())
    }

    /// Applies one object with server-side apply and returns the outcome as kubectl would print it.
    async fn apply(&self, object: &Value) -> anyhow::Result<String> {
        let kind = kactor_objects::registry()
            .by_api_version(meta::api_version(object), meta::kind(object))
            .context("the demo manifest has a kind that this kactor does not serve")?;
        let name = meta::name(object);
        let resource = Resource::new(kind.group, kind.version, kind.resource)
            .in_namespace(NAMESPACE)
            .named(name);
        // Read from the store directly: an API request would show up as a NotFound in `kactor why`.
        let key = Key::new(kind.group, kind.resource, NAMESPACE, name)?;
        let previous_version = self.api.store().get(&key).map(|it| it.modified.0.to_string());
        let operation = Operation::Patch(PatchType::Apply);
        let body = Body::Encoded {
            content_type: "application/apply-patch+yaml".to_owned(),
            bytes: object.to_string().into(),
        };
        match self.request(operation, resource, None, Some(body)).await {
            Ok(response) => Ok(match previous_version {
                None => "created",
                Some(it) if it == resource_version(&response.object.to_json()) => "unchanged",
                Some(_) => "configured",
            }
            .to_owned()),
            // Another manager has taken over some fields, for example with `kubectl scale`. Leave them alone.
            Err(status) if status.reason == StatusReason::Conflict => {
                Ok(format!("left unchanged: {}", status.message))
            }
            Err(status) => bail!("failed to apply {}/{name}: {}", kind.resource, status.message),
        }
    }

    /// Reports the pods until the Deployment's desired number is running.
    async fn report_pods(&self) -> anyhow::Result<()> {
        let mut reported = BTreeMap::new();
        let mut next_report_at = self.env.monotonic() + PROGRESS_INTERVAL;
        loop {
            let mut watch = self.watch("//pods/")?;
            let (desired, pods) = self.pods().await?;
            let is_new = |it: &&PodSummary| reported.get(&it.name) != Some(&ReportedState::Running);
            for pod in
                pods.iter().filter(|it| it.is_running).filter(is_new).cloned().collect::<Vec<_>>()
            {
                let elapsed = (self.env.monotonic() - self.started_at).as_secs_f64();
                self.report(
                    "pod",
                    &format!("{}  Running  {} ({elapsed:.2} s)", pod.name, pod.pod_ip),
                );
                reported.insert(pod.name, ReportedState::Running);
                next_report_at = self.env.monotonic() + PROGRESS_INTERVAL;
            }
            if pods.iter().filter(|it| it.is_running).count() >= desired {
                return Ok(());
            }
            tokio::select! {
                biased;
                _ = watch.next() => {}
                () = self.env.clock.sleep_until(next_report_at) => {
                    self.report_waiting(&pods, desired, &mut reported);
                    next_report_at = self.env.monotonic() + PROGRESS_INTERVAL;
                }
            }
        }
    }

    fn report_waiting(
        &self,
        pods: &[PodSummary],
        desired: usize,
        reported: &mut BTreeMap<String, ReportedState>,
    ) {
        if pods.is_empty() {
            return self.report("waiting", &format!("for the first of {desired} pods"));
        }
        for pod in pods.iter().filter(|it| !it.is_running) {
            let state = ReportedState::Waiting(pod.state.clone());
            if reported.get(&pod.name) != Some(&state) {
                let text = format!("{}  {}; `kactor why pod/{0}` has details", pod.name, pod.state);
                self.report("waiting", &text);
                reported.insert(pod.name.clone(), state);
            }
        }
    }

    /// Returns the desired number of replicas and the existing pods, sorted by name.
    async fn pods(&self) -> anyhow::Result<(usize, Vec<PodSummary>)> {
        let deployment = self.get("apps", "deployments", NAME).await?;
        let desired = deployment["spec"]["replicas"].as_u64().unwrap_or(1);
        let pods_resource = Resource::new("", "v1", "pods").in_namespace(NAMESPACE);
        let selector = Some(format!("app={NAME}"));
        let list = self.request(Operation::List, pods_resource, selector, None).await;
        let list =
            list.map_err(|it| anyhow::anyhow!("failed to list the demo pods: {}", it.message))?;
        let list = list.object.to_json();
        let rows = list["items"].as_array().into_iter().flatten().filter_map(PodSummary::from_pod);
        Ok((usize::try_from(desired)?, rows.collect()))
    }

    async fn get(&self, group: &str, resource: &str, name: &str) -> anyhow::Result<Value> {
        let target = Resource::new(group, "v1", resource).in_namespace(NAMESPACE).named(name);
        match self.request(Operation::Get, target, None, None).await {
            Ok(response) => Ok(response.object.to_json()),
            Err(status) => bail!("failed to get {resource}/{name}: {}", status.message),
        }
    }

    async fn request(
        &self,
        operation: Operation,
        resource: Resource,
        label_selector: Option<String>,
        body: Option<Body>,
    ) -> Result<Response, Status> {
        let admin = kactor_pki::CertificateSubject::admin();
        let groups: Vec<&str> = admin.groups.iter().map(String::as_str).collect();
        let mut caller = Caller::internal(
            User::authenticated(admin.user, &groups),
            FIELD_MANAGER,
            TraceId::NONE,
        );
        caller.field_manager = Some(FIELD_MANAGER.to_owned());
        let deadline = Deadline::after(self.env.monotonic(), REQUEST_TIMEOUT);
        let options = Options { label_selector, ..Options::default() };
        self.api.handle(Request { caller, resource, operation, options, body, deadline }).await
    }

    fn watch(&self, prefix: &str) -> anyhow::Result<kactor_store::Watch> {
        let store = self.api.store();
        store.watch(prefix, store.revision()).context("failed to watch the store")
    }

    /// Waits until a condition on the store holds.
    async fn wait_until(&self, condition: impl Fn(&Api) -> bool) -> anyhow::Result<()> {
        loop {
            let mut watch = self.watch("/")?;
            if condition(self.api) {
                return Ok(());
            }
            let _ = watch.next().await; // If the watch was closed, the loop creates a new one.
        }
    }
}

fn exists(api: &Api, resource: &str, namespace: &str, name: &str) -> bool {
    Key::new("", resource, namespace, name).is_ok_and(|it| api.store().get(&it).is_some())
}

fn resource_version(object: &Value) -> String {
    object["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned()
}

fn manifest_objects() -> anyhow::Result<Vec<Value>> {
    let yaml_documents = MANIFEST.split("\n---\n");
    yaml_documents.map(|it| serde_saphyr::from_str(it).context("invalid demo manifest")).collect()
}

/// The last state that was printed for a pod.
#[derive(Debug, PartialEq, Eq)]
enum ReportedState {
    Running,
    Waiting(String),
}

/// The fields of a pod that the demo prints.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PodSummary {
    name: String,
    pod_ip: String,
    /// Running, ready and not terminating.
    is_running: bool,
    state: String,
}

impl PodSummary {
    /// Returns `None` for a terminating pod.
    fn from_pod(pod: &Value) -> Option<Self> {
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            return None;
        }
        let status = &pod["status"];
        Some(Self {
            name: meta::name(pod).to_owned(),
            pod_ip: status["podIP"].as_str().unwrap_or("no address").to_owned(),
            is_running: kactor_why::pod::is_ready(pod),
            state: kactor_why::describe_pod(pod),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_has_deployment_of_three_and_matching_service() {
        let manifest_objects = manifest_objects().unwrap();
        let kinds: Vec<&str> = manifest_objects.iter().map(meta::kind).collect();
        assert_eq!(kinds, ["Deployment", "Service"]);
        let template = &manifest_objects[0]["spec"]["template"];
        assert_eq!(manifest_objects[0]["spec"]["replicas"], 3);
        assert_eq!(manifest_objects[1]["spec"]["selector"], template["metadata"]["labels"]);
        // The image must never be pulled from a registry.
        assert_eq!(template["spec"]["containers"][0]["imagePullPolicy"], "Never");
    }
}
