//! Carries out one action of a pod: the only place where the agent touches driver, volumes and network.
//!
//! Decides nothing beyond what its action says; every end, good or bad, comes back as an `Effect`. Cancelling it
//! at an await point is safe: each step may be begun again, which is what the next decision does.

use std::path::PathBuf;
use std::sync::Arc;

use kactor_devices::Devices;
use kactor_drivers::driver::Driver;
use kactor_drivers::error::{DriverError, chain};
use kactor_drivers::spec::{SandboxId, Seccomp};
use kactor_drivers::status::SandboxStatus;
use kactor_images::Pulled;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;
use serde_json::{Value, json};

use crate::care::Care;
use crate::container_spec::{RunInputs, container_spec, sandbox_spec};
use crate::cpu_policy::MISALIGNED;
use crate::downward::NodeFacts;
use crate::effect::{CREATE_ERROR, Effect};
use crate::environment::{LinkedService, environment, service_links};
use crate::folder_sizes::Sizes;
use crate::folders::Ending;
use crate::host_addresses::HostAddresses;
use crate::image_access::{NotPulled, may_use, pull};
use crate::machine::rounds::ROUND;
use crate::machine::{Action, Course, Observed, Sandbox, course};
use crate::observe;
use crate::pod_files::{HostNames, Resolver, hostname, identity, resolver};
use crate::pod_link::PodLink;
use crate::pod_logs::PodLogs;
use crate::ports::{ControlPlane, Gauge, HostPort, Manifests, Plumbing, Prober, VolumeHost};
use crate::probe_counts::ProbeCounts;
use crate::processors::{self, Processors};
use crate::references::{self, Fetched, PodReferences, Wanted, config_map_entries, secret_entries};
use crate::resize::resize;
use crate::shutdown::strangers;
use crate::spec::{Container, ImagePullPolicy, Pod};
use crate::stop::{KillAt, stop};
use crate::token_cache::TokenCache;
use crate::told::Told;
use crate::{env_files, hooks, image_volumes, read_only_below, runtime_class, sub_paths};

pub use self::devices::{TakingBack, take_back_left};
pub(crate) use self::storage::{growth, say_grown};
pub use self::volumes::refresh;
use self::volumes::{bring_up_to_date, mount_all};

mod devices;
mod storage;
mod volumes;

/// How this node is set up; one value for all of its pods.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub node_name: String,
    /// `cluster.local`.
    pub domain: String,
    /// Pod logs: `ROOT/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log`, `/var/log/pods` on an ordinary host.
    pub pod_logs: PathBuf,
    pub host_resolver: Resolver,
    pub facts: NodeFacts,
    pub memory_bytes: u64,
}

/// What every pod's actor of a node shares.
#[derive(Clone)]
pub struct Host {
    pub env: Env,
    pub driver: Arc<dyn Driver>,
    pub control: Arc<dyn ControlPlane>,
    pub plumbing: Arc<dyn Plumbing>,
    pub volumes: Arc<dyn VolumeHost>,
    /// `None` where pods pretend.
    pub devices: Option<Arc<Devices>>,
    pub taking_back: Arc<TakingBack>,
    pub processors: Arc<Processors>,
    pub config: Arc<NodeConfig>,
    pub addresses: HostAddresses,
    pub services: Arc<dyn LinkedServices>,
    pub prober: Arc<dyn Prober>,
    pub tokens: Arc<TokenCache>,
    pub probe_counts: Arc<ProbeCounts>,
    pub ending: Arc<Ending>,
    pub sizes: Arc<Sizes>,
    /// Who keeps notes for `kactor why`, once the node is started.
    pub system: Option<ActorSystem>,
    pub pulled: Arc<Pulled>,
    /// `None` where pods pretend.
    pub gauge: Option<Arc<dyn Gauge>>,
    pub care: Arc<Care>,
    /// Pods of this node alone, if a folder of them was named.
    pub manifests: Option<Arc<dyn Manifests>>,
}

/// Services whose addresses a new container finds in its environment.
pub trait LinkedServices: Send + Sync {
    /// Those of a namespace, and `kubernetes` of `default`, by name.
    fn of(&self, namespace: &str) -> Vec<LinkedService>;
}

/// What an action starts from.
#[derive(Clone)]
pub struct Task {
    pub pod: Arc<Pod>,
    pub seen: Observed,
    pub action: Action,
    /// Of a stop: when it kills.
    pub kill_at: Option<KillAt>,
}

/// A sentence for people, as the pod's event says it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Happened {
    pub normal: bool,
    pub reason: &'static str,
    pub message: String,
    /// The container it is about, if one.
    pub container: Option<String>,
}

pub(crate) fn normal(reason: &'static str, message: String) -> Happened {
    Happened { normal: true, reason, message, container: None }
}

pub(crate) fn warning(reason: &'static str, message: String) -> Happened {
    Happened { normal: false, reason, message, container: None }
}

/// Does it, tells of it while it is under way, and says how it ended.
pub async fn perform(host: &Host, task: &Task, mut told: Told) -> Effect {
    match &task.action {
        Action::MountVolumes => mount(host, task, &mut told).await,
        Action::UnmountVolumes => unmount(host, task, &mut told).await,
        Action::CreateSandbox => create_sandbox(host, task, &mut told).await,
        Action::RemoveSandbox => remove_sandbox(host, task, &mut told).await,
        Action::EnsureImage { container } => {
            let image = ensure_image(host, task, container, &mut told).await;
            image_volumes::ensure(host, &task.pod, image, &mut told).await
        }
        Action::Start { container, attempt } => {
            start(host, task, container, *attempt, &mut told).await
        }
        Action::Stop { container, grace, .. } => {
            let kill_at = task.kill_at.clone();
            let kill_at = kill_at.unwrap_or_else(|| KillAt::after(host.env.monotonic(), *grace));
            stop(host, task, container, &kill_at, &mut told).await
        }
        Action::Resize { container } => resize(host, task, container).await,
        Action::GiveUpObject => give_up(host, task).await,
    }
}

pub(crate) fn container<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    pod.spec.all_containers().find(|it| it.name == name)
}

async fn mount(host: &Host, task: &Task, told: &mut Told) -> Effect {
    // What runs has its devices, whatever is remembered of them.
    let begins = !matches!(task.seen.sandbox, Sandbox::Ready { .. });
    if begins && let Err(effect) = processors::assign(host, &task.pod).await {
        if let Effect::Rejected { doom } = &effect {
            let reason =
                if doom.reason == MISALIGNED { MISALIGNED } else { "UnexpectedAdmissionError" };
            told.push(warning(reason, doom.message.clone()));
        }
        return effect;
    }
    if begins && let Err(doom) = devices::allocate(host, &task.pod).await {
        told.push(warning("UnexpectedAdmissionError", doom.message.clone()));
        return Effect::Rejected { doom };
    }
    if let Err(message) = devices::prepare(host, &task.pod).await {
        told.push(warning("FailedPrepareDynamicResources", message.clone()));
        return Effect::VolumesFailed { message };
    }
    match mount_all(host, &task.pod, &task.seen).await {
        Ok(claims) => Effect::VolumesReady { claims },
        Err(message) => {
            told.push(warning("FailedMount", message.clone()));
            Effect::VolumesFailed { message }
        }
    }
}

fn facts(host: &Host, pod: &Pod, seen: &Observed) -> NodeFacts {
    let mut facts = host.config.facts.clone();
    facts.host_addresses = host.addresses.now();
    match &seen.sandbox {
        // It has the node's addresses, and its sandbox none of its own.
        _ if pod.spec.host_network => facts.pod_addresses = facts.host_addresses.clone(),
        Sandbox::Ready { addresses, .. } => facts.pod_addresses = addresses.clone(),
        _ => {}
    }
    facts
}

async fn fetch(host: &Host, pod: &Pod, wanted: &Wanted) -> Result<Fetched, String> {
    let mut out = Fetched::default();
    for name in &wanted.config_maps {
        if let Some(object) = get(host, pod, "configmaps", name).await? {
            out.config_maps.insert(name.clone(), config_map_entries(&object));
        }
    }
    for name in &wanted.secrets {
        if let Some(object) = get(host, pod, "secrets", name).await? {
            out.secrets.insert(name.clone(), secret_entries(&object));
        }
    }
    for token in &wanted.tokens {
        let (uid, now) = (&pod.metadata.uid, host.env.monotonic());
        let jwt = match host.tokens.get(uid, token, now) {
            Some(jwt) => jwt,
            None => {
                let jwt = request_token(host, pod, token).await?;
                host.tokens.put(uid, token, jwt.clone(), now);
                jwt
            }
        };
        out.tokens.insert(token.clone(), jwt);
    }
    Ok(out)
}

pub(crate) fn core(resource: &str, namespace: &str, name: &str) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
    }
}

/// `None` if the object does not exist; a refusal is the API's own words.
pub(crate) async fn get(
    host: &Host,
    pod: &Pod,
    resource: &str,
    name: &str,
) -> Result<Option<Value>, String> {
    read(host, core(resource, &pod.metadata.namespace, name)).await
}

/// As `get`, of any object.
pub(crate) async fn read(host: &Host, target: ApiTarget) -> Result<Option<Value>, String> {
    let call = CallApi { verb: ApiVerb::Get, target, options: vec![], body: bytes::Bytes::new() };
    let reply = host.control.call(call).await.map_err(|it| it.to_string())?;
    match reply.code {
        200 => Ok(serde_json::from_slice(&reply.body).ok()),
        404 => Ok(None),
        code => Err(refusal(code, &reply.body)),
    }
}

pub(crate) fn refusal(code: u16, body: &[u8]) -> String {
    let status: Value = serde_json::from_slice(body).unwrap_or_default();
    match status["message"].as_str() {
        Some(message) => message.to_owned(),
        None => format!("the API answered {code}"),
    }
}

async fn request_token(
    host: &Host,
    pod: &Pod,
    wanted: &references::TokenWanted,
) -> Result<String, String> {
    let account = pod.spec.service_account_name.as_deref().unwrap_or("default");
    let mut target = core("serviceaccounts", &pod.metadata.namespace, account);
    target.subresource = Some("token".to_owned());
    let audiences: Vec<&String> = wanted.audience.iter().collect();
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {
            "audiences": audiences,
            "expirationSeconds": wanted.expiration_seconds,
            "boundObjectRef": {
                "apiVersion": "v1", "kind": "Pod",
                "name": pod.metadata.name, "uid": pod.metadata.uid,
            },
        },
    });
    let call =
        CallApi { verb: ApiVerb::Create, target, options: vec![], body: body.to_string().into() };
    let reply = host.control.call(call).await.map_err(|it| it.to_string())?;
    let answer: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    match answer["status"]["token"].as_str() {
        Some(token) if reply.code < 300 => Ok(token.to_owned()),
        _ => Err(refusal(reply.code, &reply.body)),
    }
}

async fn unmount(host: &Host, task: &Task, told: &mut Told) -> Effect {
    match give_back(host, &task.pod.metadata.uid).await {
        Ok(()) => Effect::VolumesGone,
        Err(message) => {
            told.push(warning("FailedUnmount", message.clone()));
            Effect::VolumesFailed { message }
        }
    }
}

/// Devices and volumes. Doing it again does nothing. A driver of devices that is away keeps no volume from other nodes.
async fn give_back(host: &Host, uid: &str) -> Result<(), String> {
    host.sizes.forget_pod(uid);
    let devices = devices::take_back(host, uid).await;
    host.volumes.unmount(uid).await.map_err(|it| chain(&it))?;
    devices
}

async fn create_sandbox(host: &Host, task: &Task, told: &mut Told) -> Effect {
    // Pods of the host's network run before: they may be the ones that bring what lacks.
    if !task.pod.spec.host_network
        && let Some(why) = host.plumbing.lacks()
    {
        let message = format!("network is not ready: {why}");
        told.push(warning("NetworkNotReady", message.clone()));
        return Effect::SandboxFailed { message };
    }
    match make_sandbox(host, &task.pod).await {
        Ok((status, addresses)) => Effect::SandboxReady { id: status.spec.id.0, addresses },
        Err(message) => {
            told.push(warning("FailedCreatePodSandBox", message.clone()));
            Effect::SandboxFailed { message }
        }
    }
}

async fn make_sandbox(host: &Host, pod: &Pod) -> Result<(SandboxStatus, Vec<String>), String> {
    runtime_class::check(host, pod).await?;
    let mut spec = sandbox_spec(pod, &host.config.domain);
    host.processors.note(&mut spec);
    let status = match host.driver.create_sandbox(&spec).await {
        // An attempt before this one got as far as the sandbox, or a kactor before this one did.
        Err(DriverError::Exists { .. }) => host.driver.sandbox(&spec.id).await,
        other => other,
    };
    let status = status.map_err(|it| chain(&it))?;
    let addresses = plumb(host, pod, &status).await?;
    Ok((status, addresses))
}

/// Connects the sandbox, or finds its connection again.
pub async fn plumb(host: &Host, pod: &Pod, status: &SandboxStatus) -> Result<Vec<String>, String> {
    let Some(netns) = &status.netns else {
        return Ok(status.addresses.iter().map(ToString::to_string).collect());
    };
    let ports: Vec<HostPort> =
        pod.spec.containers.iter().flat_map(|it| &it.ports).filter_map(host_port).collect();
    let names =
        resolver(pod, &host.config.host_resolver, host.plumbing.cluster_dns(), &host.config.domain);
    let link = PodLink::of(pod, ports, names);
    let attached = host.plumbing.link(&pod.metadata.uid, netns, &link).await;
    attached.map(|it| it.iter().map(ToString::to_string).collect()).map_err(|it| chain(&it))
}

fn host_port(port: &crate::spec::ContainerPort) -> Option<HostPort> {
    Some(HostPort {
        host_address: port.host_ip.as_deref().and_then(|it| it.parse().ok()),
        host_port: port.host_port?,
        container_port: port.container_port,
        protocol: port.protocol.clone(),
    })
}

async fn remove_sandbox(host: &Host, task: &Task, told: &mut Told) -> Effect {
    if matches!(task.seen.sandbox, Sandbox::Dead { .. })
        && course(&task.pod, &task.seen) == Course::Alive
    {
        let message = "Pod sandbox changed, it will be killed and re-created.";
        told.push(normal("SandboxChanged", message.to_owned()));
    }
    let uid = &task.pod.metadata.uid;
    let detached = host.plumbing.detach(uid).await.map_err(|it| chain(&it));
    let removed = match detached {
        Ok(()) => {
            let removed = host.driver.remove_sandbox(&SandboxId(uid.clone())).await;
            removed.map_err(|it| chain(&it))
        }
        Err(message) => Err(message),
    };
    match removed {
        Ok(()) => Effect::SandboxGone,
        Err(message) => {
            told.push(warning("FailedKillPod", message.clone()));
            Effect::SandboxFailed { message }
        }
    }
}

async fn ensure_image(host: &Host, task: &Task, name: &str, told: &mut Told) -> Effect {
    let Some(container) = container(&task.pod, name) else {
        return Effect::ImageReady { container: name.to_owned() };
    };
    let image = &container.image;
    let present = host.driver.image(image).await;
    // No registry that was ever asked has it: somebody put it here.
    let is_imported = matches!(&present, Ok(Some(it)) if it.digests.is_empty());
    let failed = |reason: Option<&'static str>, message: String| Effect::ImageFailed {
        container: name.to_owned(),
        reason,
        message,
    };
    // What a digest names never changes: no registry has a later one.
    let is_latest = container.image_pull_policy != ImagePullPolicy::Always || image.contains('@');
    let is_usable = match &present {
        Ok(Some(here)) if is_latest => may_use(host, &task.pod, image, here).await,
        _ => false,
    };
    if is_usable {
        let message = format!(
            "Container image \"{image}\" already present on machine and can be accessed by the pod"
        );
        told.push(normal("Pulled", message));
        return Effect::ImageReady { container: name.to_owned() };
    }
    match (present, container.image_pull_policy) {
        // Whether it is here is told to nobody who may not use it.
        (Ok(_), ImagePullPolicy::Never) => {
            let message =
                format!("Container image \"{image}\" is not present with pull policy of Never");
            told.push(warning("ErrImageNeverPull", message.clone()));
            return failed(Some("ErrImageNeverPull"), message);
        }
        (Err(error), _) => {
            let message = format!("Failed to inspect image \"{image}\": {}", chain(&error));
            let reason = match error {
                DriverError::BadReference { .. } => "InvalidImageName",
                _ => "ImageInspectError",
            };
            told.push(warning("InspectFailed", message.clone()));
            return failed(Some(reason), message);
        }
        (Ok(_), _) => {}
    }
    told.push(normal("Pulling", format!("Pulling image \"{image}\"")));
    match pull(host, &task.pod, image, told).await {
        Ok(()) => {
            told.push(normal("Pulled", format!("Successfully pulled image \"{image}\"")));
            Effect::ImageReady { container: name.to_owned() }
        }
        Err(NotPulled { why, no_answer: true, .. }) if is_imported => {
            let message = format!(
                "Container image \"{image}\" is used as it was imported on this machine: no registry answers ({why})"
            );
            told.push(normal("Pulled", message));
            Effect::ImageReady { container: name.to_owned() }
        }
        Err(NotPulled { reason, why, .. }) => {
            told.push(warning("Failed", format!("Failed to pull image \"{image}\": {why}")));
            told.push(warning("Failed", format!("Error: {}", reason.unwrap_or("ErrImagePull"))));
            failed(reason, why)
        }
    }
}

async fn start(host: &Host, task: &Task, name: &str, attempt: u32, told: &mut Told) -> Effect {
    let refused = |reason: &'static str, message: String| Effect::ContainerRefused {
        container: name.to_owned(),
        reason,
        message,
    };
    let Some(container) = container(&task.pod, name) else {
        return refused("CreateContainerConfigError", format!("the pod has no container {name}"));
    };
    let spec = match prepare(host, task, container, attempt).await {
        Ok(spec) => spec,
        Err(Hindrance { reason, why }) => {
            told.push(warning("Failed", format!("Error: {why}")));
            return refused(reason, why);
        }
    };
    remove_surplus(host, &task.pod.metadata.uid).await;
    let first_kept = attempt.saturating_sub(1);
    PodLogs::of(host).forget_runs_before(&task.pod.metadata, name, first_kept).await;
    match host.driver.create_container(&spec).await {
        Ok(()) | Err(DriverError::Exists { .. }) => {}
        Err(error) => {
            // What the pod's author wrote, not what the node could not do.
            let reason = match error {
                DriverError::Invalid { .. } => "CreateContainerConfigError",
                _ => CREATE_ERROR,
            };
            let message = chain(&error);
            told.push(warning("Failed", format!("Error: {message}")));
            return refused(reason, message);
        }
    }
    told.push(normal("Created", format!("Created container: {name}")));
    let started = host.driver.start_container(&spec.id).await;
    host.volumes.let_go(&task.pod.metadata.uid, name).await;
    if let Err(error @ DriverError::Start { .. }) = &started {
        // The run has ended before it began; the driver's status says so and the back-off counts it.
        told.push(warning("Failed", format!("Error: {}", chain(error))));
        return Effect::ContainerStarted { container: name.to_owned() };
    }
    if let Err(error) = started {
        let message = chain(&error);
        told.push(warning("Failed", format!("Error: {message}")));
        return refused("RunContainerError", message);
    }
    told.push(normal("Started", format!("Started container {name}")));
    processors::started(host, &spec).await;
    if let Some(hook) = container.lifecycle.as_ref().and_then(|it| it.post_start.as_ref())
        && let Err(why) = hooks::post_start(host, task, container, &spec.id, hook).await
    {
        // What the hook said may hold secrets, and more people read events than logs.
        tracing::warn!(container = %spec.id, why, "the hook after a start failed");
        told.push(warning("FailedPostStartHook", "PostStartHook failed".to_owned()));
        return Effect::StartHookFailed { container: name.to_owned() };
    }
    Effect::ContainerStarted { container: name.to_owned() }
}

/// Why a container cannot be made.
pub(crate) struct Hindrance {
    pub reason: &'static str,
    pub why: String,
}

impl From<String> for Hindrance {
    fn from(why: String) -> Self {
        Self { reason: "CreateContainerConfigError", why }
    }
}

async fn prepare(
    host: &Host,
    task: &Task,
    container: &Container,
    attempt: u32,
) -> Result<kactor_drivers::spec::ContainerSpec, Hindrance> {
    let pod = &task.pod;
    // All were mounted once: a run after that takes the files as they are.
    let (mut volumes, _) = bring_up_to_date(host, pod, &task.seen).await?;
    volumes.extend(image_volumes::mount(host, pod, container).await?);
    let mut fetched = fetch(host, pod, &references::of_environment(container)).await?;
    // Containers that pretend write no files.
    if !host.driver.forgets() {
        fetched.file_keys = env_files::read(host, container, &volumes).await?;
    }
    let facts = facts(host, pod, &task.seen);
    let known = PodReferences { pod, facts: &facts, fetched: &fetched };
    let links = links(host, pod);
    let names = host.volumes.names().await;
    let env = environment(pod, container, &links, &known).map_err(|it| it.to_string())?;
    let files = write_files(host, pod, container, &facts, &names).await?;
    let sub_paths = sub_paths::hold(host, pod, container, &volumes, &env).await?;
    let inputs = RunInputs {
        attempt,
        failures: task.seen.containers.get(&container.name).map_or(0, |it| it.failures),
        hostname: hostname(pod, &host.config.domain, &names),
        env,
        volumes: &volumes,
        sub_paths: &sub_paths,
        files,
        log_path: PodLogs::of(host).file(&pod.metadata, &container.name, attempt),
        profiles: host.volumes.kubelet_dir().join("seccomp"),
        node_memory_bytes: host.config.memory_bytes,
    };
    let mut spec = container_spec(pod, container, inputs).map_err(|it| it.to_string())?;
    if let Seccomp::Localhost(path) = &mut spec.security.seccomp {
        *path = host.volumes.find_profile(path.clone()).await.map_err(|it| it.why)?;
    }
    let address = hooks::address(host, pod, &task.seen).unwrap_or_default();
    strangers::note(pod, container, &address, &mut spec);
    if task.seen.round > 0 {
        spec.annotations.insert(ROUND.to_owned(), task.seen.round.to_string());
    }
    if read_only_below::is_asked(container) {
        let features = host.driver.features().await.map_err(|it| chain(&it))?;
        read_only_below::resolve(container, features.unwrap_or_default(), &mut spec.mounts)?;
    }
    devices::equip(host, pod, container, &mut spec).await?;
    processors::place(host, &mut spec).await?;
    (spec.log_bytes_max, spec.log_files_max) = (host.care.log_bytes_max, host.care.log_files_max);
    if let Some(target) = container.target_container_name.as_ref().filter(|it| !it.is_empty()) {
        let sandbox = host.driver.sandbox(&spec.id.sandbox).await.map_err(|it| chain(&it))?;
        let found = observe::current(&sandbox, target);
        spec.pid_target =
            Some(found.ok_or_else(|| format!("unable to find target container {target}"))?);
    }
    Ok(spec)
}

fn links(host: &Host, pod: &Pod) -> Vec<(String, String)> {
    let mut services = host.services.of(&pod.metadata.namespace);
    if !pod.spec.enable_service_links {
        services.retain(|it| it.name == "kubernetes");
    }
    service_links(&services)
}

async fn write_files(
    host: &Host,
    pod: &Pod,
    container: &Container,
    facts: &NodeFacts,
    names: &HostNames,
) -> Result<Vec<(PathBuf, String)>, String> {
    let uid = &pod.metadata.uid;
    let write = async |name: &str, content: String| {
        let written = host.volumes.write_file(uid, name, content.into_bytes()).await;
        written.map_err(|it| it.to_string())
    };
    let mut out = Vec::new();
    for file in identity(pod, &host.config.domain, &facts.pod_addresses, names) {
        out.push((write(file.name, file.content).await?, file.target.to_owned()));
    }
    let dns =
        resolver(pod, &host.config.host_resolver, host.plumbing.cluster_dns(), &host.config.domain);
    out.push((write("resolv.conf", dns.print()).await?, "/etc/resolv.conf".to_owned()));
    if !container.termination_message_path.is_empty() {
        let name = termination_file(&container.name);
        out.push((write(&name, String::new()).await?, container.termination_message_path.clone()));
    }
    Ok(out)
}

/// Where a container's last words are, below the pod's folder.
pub fn termination_file(container: &str) -> String {
    format!("containers/{container}/termination-log")
}

/// Keeps the run before the present one for `logs --previous`; what is older goes.
async fn remove_surplus(host: &Host, uid: &str) {
    let Ok(sandbox) = host.driver.sandbox(&SandboxId(uid.to_owned())).await else { return };
    for id in observe::surplus(&sandbox) {
        if let Err(error) = host.driver.remove_container(&id).await {
            tracing::warn!(container = %id, error = chain(&error), "an old run could not be removed; tried again at the next start");
        }
    }
}

/// Takes the object away, this very one: a pod of the same name that came after it stays.
async fn give_up(host: &Host, task: &Task) -> Effect {
    let meta = &task.pod.metadata;
    // A life of this agent that began while the pod ended has mounted nothing, and asked for no end of what was there.
    if let Err(message) = give_back(host, &meta.uid).await {
        return Effect::ObjectKept { message };
    }
    let body = json!({
        "apiVersion": "v1", "kind": "DeleteOptions",
        "gracePeriodSeconds": 0, "preconditions": { "uid": meta.uid },
    });
    let target = core("pods", &meta.namespace, &meta.name);
    let call =
        CallApi { verb: ApiVerb::Delete, target, options: vec![], body: body.to_string().into() };
    match host.control.call(call).await {
        // Gone, or another one has its name: nothing of ours is left either way.
        Ok(reply) if reply.code < 300 || reply.code == 404 || reply.code == 409 => {
            PodLogs::of(host).forget(meta).await;
            Effect::ObjectGivenUp
        }
        Ok(reply) => Effect::ObjectKept { message: refusal(reply.code, &reply.body) },
        Err(error) => Effect::ObjectKept { message: error.to_string() },
    }
}

#[cfg(test)]
pub(crate) mod tests;
