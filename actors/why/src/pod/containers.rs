//! Explains containers that do not start, keep exiting, or fail their probes.

use kactor_json::Value;
use kactor_model::json;

use crate::cluster::Cluster;
use crate::finding::Finding;
use crate::object::{kubectl_name, message, title};

pub(super) const FREE_DISK_SPACE: &str =
    "The node's disk is full. Free space on that host; `kactor image list` shows its images.";

pub(super) fn is_disk_full(error: &str) -> bool {
    let error = error.to_lowercase();
    ["the disk is full", "no space left on device"].iter().any(|it| error.contains(it))
}

/// A container's spec and status.
struct ContainerView<'a> {
    pod: &'a Value,
    spec: &'a Value,
    status: &'a Value,
    is_init: bool,
}

/// Returns the containers that have a status, in the order in which they start.
fn containers(pod: &Value) -> Vec<ContainerView<'_>> {
    let lists = [
        ("spec.initContainers", "status.initContainerStatuses", true),
        ("spec.containers", "status.containerStatuses", false),
    ];
    let mut containers = Vec::new();
    for (specs, statuses, is_init) in lists {
        for spec in json::list(pod, specs) {
            let status = json::list(pod, statuses).iter().find(|it| it["name"] == spec["name"]);
            containers.extend(status.map(|status| ContainerView { pod, spec, status, is_init }));
        }
    }
    containers
}

impl ContainerView<'_> {
    fn name(&self) -> &str {
        json::text(self.spec, "name")
    }

    fn title(&self) -> String {
        let kind = if self.is_init { "Init container" } else { "Container" };
        format!("{kind} {} of {}", self.name(), title(self.pod))
    }

    /// Whether this is an init container that must exit before the next container starts.
    fn runs_to_completion(&self) -> bool {
        self.is_init && self.spec["restartPolicy"] != "Always"
    }

    fn logs_command(&self) -> String {
        format!("`kubectl logs {} -c {}`", kubectl_name(self.pod), self.name())
    }
}

pub(super) fn is_any_unstarted(pod: &Value) -> bool {
    let containers = containers(pod);
    containers.is_empty() || containers.iter().any(|it| it.status["state"]["waiting"].is_object())
}

pub(super) fn describe_last_restart(pod: &Value) -> Option<String> {
    let containers = containers(pod);
    let container =
        containers.iter().find(|it| it.status["lastState"]["terminated"].is_object())?;
    let exit = &container.status["lastState"]["terminated"];
    Some(format!(
        "Its container {} last restarted after exit code {} ({}) at {}.",
        container.name(),
        exit["exitCode"],
        json::text(exit, "reason"),
        json::text(exit, "finishedAt"),
    ))
}

/// Explains the first container that cannot start or has exited when it should not have.
pub(super) async fn explain_failure(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    for container in containers(pod) {
        let (waiting, exit) =
            (&container.status["state"]["waiting"], &container.status["state"]["terminated"]);
        let this = container.title();
        return Some(match json::text(waiting, "reason") {
            "ErrImagePull" | "ImagePullBackOff" => explain_pull(cluster, &container).await,
            "ErrImageNeverPull" => Finding::problem(
                format!(
                    "{this} has imagePullPolicy: Never, and its image {} is not on the node {}.",
                    json::text(container.spec, "image"),
                    json::text(pod, "spec.nodeName")
                ),
                "Run `kactor image import` on that host, or change imagePullPolicy.",
            ),
            "InvalidImageName" => Finding::problem(
                format!("{this} has an invalid image name: {}.", message(waiting)),
                "Correct the image name.",
            ),
            "CrashLoopBackOff" => {
                explain_exit(cluster, &container, &container.status["lastState"]["terminated"])
                    .await
            }
            "ContainerCreating" | "PodInitializing" => continue,
            "" if exit.is_null() => continue,
            "" if exit["exitCode"] == 0
                && (container.runs_to_completion() || pod["spec"]["restartPolicy"] != "Always") =>
            {
                continue;
            }
            "" => explain_exit(cluster, &container, exit).await,
            reason => Finding::problem(
                format!("{this} cannot start ({reason}): {}.", message(waiting)),
                match reason {
                    _ if is_disk_full(message(waiting)) => FREE_DISK_SPACE,
                    "CreateContainerConfigError" => "Fix the reported problem in the pod's spec.",
                    _ => {
                        "Fix the reported problem. If the pod's spec does not cause it, run `kactor status` and \
                          `kactor doctor` on its host."
                    }
                },
            ),
        });
    }
    None
}

async fn explain_pull(cluster: &Cluster<'_>, container: &ContainerView<'_>) -> Finding {
    let image = json::text(container.spec, "image");
    // While the node backs off, only the Event may still have the registry's error.
    let events = cluster.events(container.pod).await;
    let failure = events
        .iter()
        .map(message)
        .find(|it| it.starts_with("Failed to pull image") && it.contains(&format!("\"{image}\"")));
    let error = failure.unwrap_or_else(|| message(&container.status["state"]["waiting"]));
    let mentions = |words: &[&str]| words.iter().any(|it| error.to_lowercase().contains(it));
    let fix = if is_disk_full(error) {
        FREE_DISK_SPACE
    } else if mentions(&["unauthorized", "not authorized", "denied", "forbidden"]) {
        "Check the image name, and give the pod imagePullSecrets with credentials for the registry."
    } else if mentions(&["not found", "manifest unknown"]) {
        "Correct the image's name or tag."
    } else if mentions(&["certificate"]) {
        "Make the node trust the registry's CA."
    } else {
        "Check the image name and that the node can reach the registry, or use `kactor image import`."
    };
    Finding::problem(format!("{} cannot pull its image {image}: {error}.", container.title()), fix)
}

async fn explain_exit(
    cluster: &Cluster<'_>,
    container: &ContainerView<'_>,
    exit: &Value,
) -> Finding {
    let this = container.title();
    let code = exit["exitCode"].as_i64().unwrap_or_default();
    match json::text(exit, "reason") {
        "OOMKilled" => {
            let limit = json::opt_text(container.spec, "resources.limits.memory");
            let limit = limit.map(|it| format!(" (its limit is {it})")).unwrap_or_default();
            return Finding::problem(
                format!("{this} was killed because it ran out of memory{limit}."),
                "Raise resources.limits.memory, or make the program use less.",
            );
        }
        "StartError" | "ContainerCannotRun" => {
            return Finding::problem(
                format!("{this} cannot start: {}.", message(exit)),
                match message(exit) {
                    it if is_disk_full(it) => FREE_DISK_SPACE,
                    it if it.to_lowercase().contains("exec format error") => {
                        "Use an image that was built for the node's architecture, and start scripts with `#!`."
                    }
                    _ => "Check that its command exists in the image and is executable.",
                },
            );
        }
        _ => {}
    }
    let events = cluster.events(container.pod).await;
    for (field, kind) in [("livenessProbe", "Liveness"), ("startupProbe", "Startup")] {
        let killing =
            format!("Container {} failed {} probe", container.name(), kind.to_lowercase());
        if events.iter().any(|it| message(it).starts_with(&killing)) {
            let output = last_probe_failure(&events, container, kind).unwrap_or("no answer");
            return Finding::problem(
                format!(
                    "{this} was killed because its {field} ({}) fails: {output}.",
                    describe_probe(&container.spec[field])
                ),
                "Correct the probe, or give a slow program more time with a startupProbe or a higher failureThreshold.",
            );
        }
    }
    if let Some(hook) = events.iter().find(|it| it["reason"] == "FailedPostStartHook") {
        return Finding::problem(
            format!("{this} is stopped because a postStart hook fails: {}.", message(hook)),
            "Correct the hook in lifecycle.postStart.",
        );
    }
    if code == 0 {
        return Finding::problem(
            format!("{this} exits successfully and is restarted each time."),
            "Run a command that stays in the foreground, or use a Job for a task that runs to completion.",
        );
    }
    let detail = json::opt_text(exit, "message").map(|_| format!(": {}", message(exit)));
    Finding::problem(
        format!("{this} exited with code {code}{}.", detail.unwrap_or_default()),
        format!("Read its output with {}.", container.logs_command()),
    )
}

/// Explains the first container that is running but holds up the pod.
pub(super) async fn explain_running(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let containers = containers(pod);
    let container = containers
        .iter()
        .find(|it| it.status["state"]["running"].is_object() && it.status["ready"] != true)?;
    let this = container.title();
    if container.runs_to_completion() {
        let started = json::text(container.status, "state.running.startedAt");
        let cause = format!("{this} has been running since {started}, and the pod waits for it.");
        let fix = format!("See what it is doing with {}.", container.logs_command());
        return Some(Finding::waiting(cause).with_fix(fix));
    }
    let is_starting =
        container.spec["startupProbe"].is_object() && container.status["started"] != true;
    let (field, kind) =
        if is_starting { ("startupProbe", "Startup") } else { ("readinessProbe", "Readiness") };
    let probe = Some(&container.spec[field]).filter(|it| it.is_object()).map(describe_probe)?;
    let events = cluster.events(pod).await;
    Some(match last_probe_failure(&events, container, kind) {
        Some(output) => Finding::problem(
            format!("{this} is not ready because its {field} ({probe}) fails: {output}."),
            format!(
                "Check that the program responds to the probe, or correct the probe; see {}.",
                container.logs_command()
            ),
        ),
        None => Finding::waiting(format!("{this} has not passed its {field} ({probe}) yet.")),
    })
}

fn last_probe_failure<'a>(
    events: &'a [Value],
    container: &ContainerView<'_>,
    kind: &str,
) -> Option<&'a str> {
    let field_path = format!("{{{}}}", container.name());
    let is_for_container = |it: &&Value| {
        json::opt_text(it, "involvedObject.fieldPath").is_none_or(|it| it.ends_with(&field_path))
    };
    let output = events.iter().filter(is_for_container).find_map(|it| {
        let rest = message(it).strip_prefix(kind)?.strip_prefix(" probe ")?;
        rest.strip_prefix("failed:").or_else(|| rest.strip_prefix("errored:"))
    })?;
    Some(Some(output.trim()).filter(|it| !it.is_empty()).unwrap_or("it printed nothing"))
}

fn describe_probe(probe: &Value) -> String {
    let port = |handler: &str| probe[handler]["port"].to_string().trim_matches('"').to_owned();
    if probe["httpGet"].is_object() {
        let path = json::opt_text(probe, "httpGet.path").unwrap_or("/");
        format!("GET {path} on port {}", port("httpGet"))
    } else if probe["tcpSocket"].is_object() {
        format!("TCP port {}", port("tcpSocket"))
    } else if probe["grpc"].is_object() {
        format!("gRPC on port {}", port("grpc"))
    } else {
        format!("exec {}", json::texts(probe, "exec.command").join(" "))
    }
}
