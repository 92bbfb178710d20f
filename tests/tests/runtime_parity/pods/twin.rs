//! One of a seed's two pods: performs a step on it, and observes it.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use http::Method;
use kactor_tests::harness::rest::RestResponse;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest};
use serde_json::{Value, json};

use super::plan::{Action, Expected, ExpectedContainer, Obstacle, Plan, Role, SECOND_IMAGE, Step};
use super::processes::{ContainerProcess, find_pod_cgroup};
use super::{POLL_INTERVAL, facts, manifest};
use crate::runtime_parity::differences::Facts;

/// The kubelet refreshes volumes about once a minute, and when the pod changes. A step changes the pod this often.
const POLLS_PER_NUDGE: u32 = 10;

#[derive(Clone, Copy)]
pub struct Side<'a> {
    pub namespace: &'a str,
    pub node: &'a str,
}

pub struct Twin<'a> {
    side: Side<'a>,
    plan: &'a Plan,
    access: &'a ClientAccess,
    connection: Option<RestConnection>,
    /// As last read.
    pod: Value,
    cgroup: Option<PathBuf>,
}

pub struct Observation {
    pub facts: Facts,
    pub events: Option<Facts>,
}

impl<'a> Twin<'a> {
    pub fn new(side: Side<'a>, plan: &'a Plan, access: &'a ClientAccess) -> Self {
        Self { side, plan, access, connection: None, pod: Value::Null, cgroup: None }
    }

    /// Returns how long the pod took to reach the expected state.
    pub async fn run(&mut self, step: &Step) -> Result<Duration, String> {
        let timeout = PollTimeout::new(WAIT_TIMEOUT + Duration::from_secs(30));
        let before = timeout.remaining();
        self.perform(step).await;
        for n_polls in 0_u32.. {
            match self.observe(step).await {
                Ok(_) => break,
                Err(reason) if timeout.is_expired() => return Err(reason),
                Err(_) if step.action == Action::ChangeSecret && n_polls % POLLS_PER_NUDGE == 1 => {
                    let nudge = format!("{}-{n_polls}", step.expected.secret_version);
                    self.patch("", json!({ "metadata": { "annotations": { "nudge": nudge } } }))
                        .await;
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(before - timeout.remaining())
    }

    async fn perform(&mut self, step: &Step) {
        let secret = manifest::secret(self.plan, step.expected.secret_version);
        match &step.action {
            Action::Create => {
                if self.plan.shape.obstacle != Some(Obstacle::MissingSecret) {
                    self.send(RestRequest::post(&self.collection("secrets"), &secret))
                        .await
                        .object();
                }
                let pod = manifest::pod(self.plan, self.side.node);
                self.send(RestRequest::post(&self.collection("pods"), &pod)).await.object();
            }
            Action::CreateSecret => {
                self.send(RestRequest::post(&self.collection("secrets"), &secret)).await.object();
            }
            Action::ChangeSecret => {
                self.send(RestRequest::put(&self.path("secrets"), &secret)).await.object();
            }
            Action::ChangeLabel => {
                let labels = json!({ "version": step.expected.label_version.to_string() });
                self.patch("", json!({ "metadata": { "labels": labels } })).await;
            }
            Action::Exit { container, code } => {
                fs::write(self.control_file(container, "exit"), format!("{code}\n")).unwrap();
            }
            Action::SetReady { container, is_ready: true } => {
                fs::write(self.control_file(container, "ready"), "").unwrap();
            }
            Action::SetReady { container, is_ready: false } => {
                fs::remove_file(self.control_file(container, "ready")).unwrap();
            }
            Action::FailLiveness { container } => {
                fs::remove_file(self.control_file(container, "live")).unwrap();
            }
            Action::ChangeImage { container } => {
                self.patch("", self.container_patch(container, "image", json!(SECOND_IMAGE))).await;
            }
            Action::Resize { container, percent } => {
                let resources =
                    manifest::resources(self.plan.shape.container(container).resources, *percent);
                self.patch("/resize", self.container_patch(container, "resources", resources))
                    .await;
            }
            Action::Debug => {
                let spec = json!({ "ephemeralContainers": [manifest::debug_container()] });
                self.patch("/ephemeralcontainers", json!({ "spec": spec })).await;
            }
            Action::Delete => {
                self.send(RestRequest::delete(&self.path("pods"))).await.object();
            }
        }
    }

    /// Fails with what is still missing if the pod is not in the state that the step expects.
    pub async fn observe(&mut self, step: &Step) -> Result<Observation, String> {
        let expected = &step.expected;
        self.pod = self.send(RestRequest::get(&self.path("pods"))).await.object();
        let uid = self.pod["metadata"]["uid"].as_str().unwrap().to_owned();
        let phase = self.pod["status"]["phase"].as_str().unwrap_or_default();
        if expected.is_finished != matches!(phase, "Succeeded" | "Failed") {
            return Err(format!("the phase is {phase}: {}", self.pod["status"]));
        }
        if self.cgroup.is_none() && phase == "Running" {
            self.cgroup = find_pod_cgroup(&uid);
        }
        let mut facts = Facts::default();
        for (name, container) in &expected.containers {
            self.check_status(name, container)
                .map_err(|it| format!("{name} {it}: {}", self.status(name)))?;
            if container.is_running {
                let process = self.process(name).ok_or(format!("{name} is not set up"))?;
                check_volumes(&process, expected)
                    .map_err(|it| format!("{name} has the old {it}"))?;
                facts::add_process(&mut facts, name, &process);
            }
        }
        facts::add_status(&mut facts, &self.pod);
        let path = format!("{}?fieldSelector=involvedObject.uid={uid}", self.collection("events"));
        let events = self.send(RestRequest::get(&path)).await.object();
        let events = events["items"].as_array().unwrap();
        match expected.blocked_by {
            Some(reason) if events.iter().all(|it| it["reason"] != reason) => {
                Err(format!("there is no Event {reason}"))
            }
            _ => Ok(Observation { facts, events: facts::events(events, expected) }),
        }
    }

    fn check_status(&self, name: &str, expected: &ExpectedContainer) -> Result<(), &'static str> {
        let status = self.status(name);
        let state = if expected.is_running { "running" } else { "terminated" };
        let shape = self.plan.shape.containers.iter().find(|it| it.name == name);
        let resources = shape.map(|it| manifest::resources(it.resources, expected.size_percent));
        let has_resources =
            resources.is_none_or(|it| it["requests"] == status["resources"]["requests"]);
        match () {
            () if status["restartCount"] != expected.restarts => Err("has another restart count"),
            () if status["state"][state].is_null() => Err("is in another state"),
            () if expected.is_running && status["ready"] != expected.is_ready => {
                Err("has another readiness")
            }
            () if expected.is_running && !has_resources => Err("has other resources"),
            () => Ok(()),
        }
    }

    /// Deletes the pod and its Secret, and waits until the pod is gone.
    pub async fn remove(&mut self) {
        self.send(RestRequest::delete(&self.path("pods"))).await;
        self.patch("", json!({ "metadata": { "finalizers": null } })).await;
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        while self.send(RestRequest::get(&self.path("pods"))).await.is_ok() {
            assert!(!timeout.is_expired(), "{} is not deleted", self.path("pods"));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.send(RestRequest::delete(&self.path("secrets"))).await;
    }

    fn status(&self, container: &str) -> &Value {
        let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
        let mut statuses =
            lists.iter().filter_map(|it| self.pod["status"][it].as_array()).flatten();
        statuses.find(|it| it["name"] == container).unwrap_or(&Value::Null)
    }

    fn process(&self, container: &str) -> Option<ContainerProcess> {
        ContainerProcess::find(
            self.cgroup.as_ref()?,
            self.status(container)["containerID"].as_str()?,
        )
    }

    fn control_file(&self, container: &str, name: &str) -> PathBuf {
        self.process(container).unwrap().path(&format!("/control/{container}/{name}"))
    }

    fn container_patch(&self, name: &str, field: &str, value: Value) -> Value {
        let is_main = self.plan.shape.container(name).role == Role::Main;
        let list = if is_main { "containers" } else { "initContainers" };
        json!({ "spec": { list: [{ "name": name, field: value }] } })
    }

    fn collection(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.side.namespace)
    }

    fn path(&self, resource: &str) -> String {
        format!("{}/{}", self.collection(resource), manifest::name(self.plan))
    }

    async fn patch(&mut self, subresource: &str, patch: Value) {
        let path = format!("{}{subresource}", self.path("pods"));
        let request = RestRequest::new(Method::PATCH, &path, patch.to_string().into());
        self.send(request.with_content_type("application/strategic-merge-patch+json"))
            .await
            .object();
    }

    /// The server closes a connection that has been idle while the other pod took its time.
    async fn send(&mut self, request: RestRequest) -> RestResponse {
        if let Some(connection) = &mut self.connection
            && let Ok(response) = connection.send(&request).await
        {
            return response;
        }
        let connection = self.connection.insert(RestConnection::open(self.access).await.unwrap());
        connection.send(&request).await.unwrap()
    }
}

fn check_volumes(process: &ContainerProcess, expected: &Expected) -> Result<(), &'static str> {
    for (path, version) in
        [("/secret/key", expected.secret_version), ("/info/label", expected.label_version)]
    {
        // The ephemeral container mounts neither.
        if fs::read_to_string(process.path(path)).is_ok_and(|it| it != version.to_string()) {
            return Err(path);
        }
    }
    Ok(())
}
