//! The typed Pod that the node works with. It has every field that the node supports.
//!
//! A pod with a field that the node cannot honor is rejected with an error that names the field. Every struct therefore
//! denies unknown fields, and fields that other components handle (scheduling, admission) are listed and ignored. Field
//! reference: Kubernetes API reference, core/v1 Pod.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_drivers::interned::Interned;
use kactor_json::{Map, Value};
use kactor_mounts::volume_spec::FieldRef;
use serde::Deserialize;
use serde::de::IgnoredAny;

mod claims;
mod restart_rules;
mod selinux;
mod shared;
mod tolerations;
mod volume_device;
mod volume_list;

pub use self::claims::{ContainerResourceClaim, ExtendedResourceClaim, PodResourceClaim};
pub use self::restart_rules::{ExitCodeOperator, ExitCodes, RestartAction, RestartRule};
pub use self::selinux::{SeLinuxChangePolicy, SeLinuxOptions};
pub use self::shared::{Container, PodSpec, VolumeMount};
pub use self::volume_device::VolumeDevice;
pub use self::volume_list::VolumeList;

/// A pod's metadata and spec.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Pod {
    pub metadata: Metadata,
    pub spec: PodSpec,
    /// Set by the agent while a resize is pending; `spec` then has the allocated resources, not the requested ones.
    #[serde(skip)]
    pub pending_resize: Option<PendingResize>,
    #[serde(default, rename = "status", deserialize_with = "claims::from_status")]
    pub extended_resource_claim: Option<Box<ExtendedResourceClaim>>,
}

/// The `metadata` fields that a node reads. Others are ignored.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    /// Incremented on every spec change; 0 if not tracked.
    pub generation: u64,
    pub labels: Interned<BTreeMap<String, String>>,
    pub annotations: Interned<BTreeMap<String, String>>,
    pub deletion_timestamp: Option<String>,
    pub deletion_grace_period_seconds: Option<u64>,
}

/// The part of a [`PodSpec`] that replicas share. Parsing moves the private fields to the `PodSpec`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SharedPodSpec {
    #[serde(default)]
    init_containers: Vec<Container>,
    containers: Vec<Container>,
    /// Added to a running pod (`kubectl debug`). Each is started once.
    #[serde(default)]
    pub ephemeral_containers: Vec<Container>,
    #[serde(default)]
    volumes: VolumeList,
    #[serde(default)]
    pub resource_claims: Vec<PodResourceClaim>,
    #[serde(default)]
    pub restart_policy: RestartPolicy,
    #[serde(default = "default_grace_period_seconds")]
    pub termination_grace_period_seconds: u64,
    pub active_deadline_seconds: Option<u64>,
    #[serde(default)]
    pub dns_policy: DnsPolicy,
    #[serde(default)]
    pub dns_config: Interned<DnsConfig>,
    #[serde(default)]
    pub host_aliases: Vec<HostAlias>,
    hostname: Option<String>,
    pub subdomain: Option<String>,
    #[serde(default, rename = "setHostnameAsFQDN")]
    pub set_hostname_as_fqdn: bool,
    node_name: Option<String>,
    #[serde(default, rename = "hostNetwork")]
    pub host_network: bool,
    #[serde(default, rename = "hostPID")]
    pub host_pid: bool,
    #[serde(default, rename = "hostIPC")]
    pub host_ipc: bool,
    #[serde(default)]
    pub share_process_namespace: bool,
    #[serde(default)]
    pub security_context: Interned<PodSecurityContext>,
    #[serde(default)]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    pub service_account_name: Option<String>,
    #[serde(default = "default_true")]
    pub enable_service_links: bool,
    pub priority: Option<i32>,
    #[serde(default, rename = "tolerations", deserialize_with = "tolerations::memory_pressure")]
    pub tolerates_memory_pressure: bool,

    // Fields for the scheduler, admission and the garbage collector. `admission::placement` reads some of them before a
    // pod starts.
    #[serde(default, rename = "serviceAccount")]
    _service_account: IgnoredField,
    #[serde(default, rename = "automountServiceAccountToken")]
    _automount: IgnoredField,
    #[serde(default, rename = "schedulerName")]
    _scheduler: IgnoredField,
    #[serde(default, rename = "priorityClassName")]
    _priority_class: IgnoredField,
    #[serde(default, rename = "preemptionPolicy")]
    _preemption: IgnoredField,
    #[serde(default, rename = "affinity")]
    _affinity: IgnoredField,
    #[serde(default, rename = "nodeSelector")]
    _node_selector: IgnoredField,
    #[serde(default, rename = "topologySpreadConstraints")]
    _topology_spread_constraints: IgnoredField,
    #[serde(default, rename = "readinessGates")]
    pub readiness_gates: Vec<ReadinessGate>,
    #[serde(default, rename = "schedulingGates")]
    _scheduling_gates: IgnoredField,
    pub os: Option<PodOs>,
    /// `false` runs the pod in a user namespace, where root is unprivileged on the host.
    #[serde(default = "default_true")]
    pub host_users: bool,
    /// Pod-level resources, which take precedence over the containers'.
    #[serde(default)]
    pub resources: ResourceRequirements,
    pub runtime_class_name: Option<String>,
    /// The RuntimeClass overhead.
    #[serde(default)]
    pub overhead: Map,
    /// Overrides `hostname` and `subdomain`, except in DNS.
    pub hostname_override: Option<String>,
}

impl PodSpec {
    /// Iterates over the init, regular and ephemeral containers, in start order.
    pub fn all_containers(&self) -> impl Iterator<Item = &Container> {
        self.init_containers.iter().chain(&self.containers).chain(&self.ephemeral_containers)
    }

    pub fn find_container(&self, name: &str) -> Option<&Container> {
        self.all_containers().find(|it| it.name == name)
    }

    /// The pod's default termination grace period.
    pub fn grace_period(&self) -> Duration {
        Duration::from_secs(self.termination_grace_period_seconds)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PodOs {
    pub name: String,
}

/// A field that is handled elsewhere. All values compare equal, so a change never triggers a pod sync.
#[derive(Debug, Clone, Copy, Default)]
pub struct IgnoredField;

impl PartialEq for IgnoredField {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for IgnoredField {}

impl<'de> Deserialize<'de> for IgnoredField {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        IgnoredAny::deserialize(deserializer).map(|_| Self)
    }
}

fn default_grace_period_seconds() -> u64 {
    30
}

fn default_true() -> bool {
    true
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum RestartPolicy {
    #[default]
    Always,
    OnFailure,
    Never,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum DnsPolicy {
    #[default]
    ClusterFirst,
    ClusterFirstWithHostNet,
    Default,
    None,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DnsConfig {
    pub nameservers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<DnsOption>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DnsOption {
    pub name: String,
    pub value: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostAlias {
    pub ip: String,
    #[serde(default)]
    pub hostnames: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct LocalObjectReference {
    #[serde(default)]
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadinessGate {
    pub condition_type: String,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PodSecurityContext {
    pub run_as_user: Option<u32>,
    pub run_as_group: Option<u32>,
    pub run_as_non_root: Option<bool>,
    pub fs_group: Option<u32>,
    pub fs_group_change_policy: Option<String>,
    pub supplemental_groups: Vec<u32>,
    pub seccomp_profile: Option<SeccompProfile>,
    pub app_armor_profile: Option<AppArmorProfileSpec>,
    pub se_linux_options: Option<SeLinuxOptions>,
    pub sysctls: Vec<Sysctl>,
    pub supplemental_groups_policy: SupplementalGroupsPolicy,
    pub se_linux_change_policy: SeLinuxChangePolicy,
    /// Only for Windows nodes, but allowed so that a manifest can serve both systems.
    #[serde(rename = "windowsOptions")]
    _windows: IgnoredField,
}

/// Whether the user's group memberships in the image apply as well.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum SupplementalGroupsPolicy {
    #[default]
    Merge,
    Strict,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AppArmorProfileSpec {
    #[serde(rename = "type")]
    pub kind: AppArmorKind,
    pub localhost_profile: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum AppArmorKind {
    Unconfined,
    RuntimeDefault,
    Localhost,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sysctl {
    pub name: String,
    pub value: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SeccompProfile {
    #[serde(rename = "type")]
    pub kind: String,
    pub localhost_profile: Option<String>,
}

/// The part of a [`Container`] that replicas share. Parsing moves `volume_mounts` to the `Container`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SharedContainer {
    pub name: String,
    #[serde(default)]
    pub image: String,
    #[serde(default)]
    pub image_pull_policy: ImagePullPolicy,
    #[serde(default)]
    pub command: Vec<String>,
    #[serde(default)]
    pub args: Vec<String>,
    pub working_dir: Option<String>,
    #[serde(default)]
    pub ports: Vec<ContainerPort>,
    #[serde(default)]
    pub env: Vec<EnvVar>,
    #[serde(default)]
    pub env_from: Vec<EnvFrom>,
    #[serde(default)]
    pub resources: ResourceRequirements,
    #[serde(default)]
    volume_mounts: Vec<VolumeMount>,
    #[serde(default)]
    pub volume_devices: Vec<VolumeDevice>,
    pub liveness_probe: Option<Box<Probe>>,
    pub readiness_probe: Option<Box<Probe>>,
    pub startup_probe: Option<Box<Probe>>,
    pub lifecycle: Option<Box<Lifecycle>>,
    #[serde(default = "default_termination_message_path")]
    pub termination_message_path: String,
    #[serde(default)]
    pub termination_message_policy: TerminationMessagePolicy,
    #[serde(default)]
    pub security_context: Interned<SecurityContext>,
    #[serde(default)]
    pub stdin: bool,
    #[serde(default)]
    pub stdin_once: bool,
    #[serde(default)]
    pub tty: bool,
    /// `Always` on an init container makes it a sidecar (KEP-753).
    pub restart_policy: Option<RestartPolicy>,
    /// Rules that take precedence over the restart policy (KEP-5307).
    #[serde(default)]
    pub restart_policy_rules: Vec<RestartRule>,
    /// For an ephemeral container, the container whose PID namespace it joins. The API has this field only for
    /// ephemeral containers.
    pub target_container_name: Option<String>,
    #[serde(default)]
    pub resize_policy: Vec<ResizePolicy>,
}

/// Whether resizing a resource requires a container restart.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResizePolicy {
    pub resource_name: String,
    pub restart_policy: String,
}

impl Container {
    /// Whether this is an init container that keeps running alongside the regular ones.
    pub fn is_sidecar(&self) -> bool {
        self.restart_policy == Some(RestartPolicy::Always)
    }
}

fn default_termination_message_path() -> String {
    "/dev/termination-log".to_owned()
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum ImagePullPolicy {
    Always,
    #[default]
    IfNotPresent,
    Never,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum TerminationMessagePolicy {
    #[default]
    File,
    FallbackToLogsOnError,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ContainerPort {
    pub name: Option<String>,
    pub container_port: u16,
    pub host_port: Option<u16>,
    #[serde(rename = "hostIP")]
    pub host_ip: Option<String>,
    #[serde(default = "default_protocol")]
    pub protocol: String,
}

fn default_protocol() -> String {
    "TCP".to_owned()
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EnvVar {
    pub name: String,
    pub value: Option<String>,
    pub value_from: Option<EnvVarSource>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EnvVarSource {
    pub field_ref: Option<FieldRef>,
    pub resource_field_ref: Option<ResourceFieldRef>,
    pub config_map_key_ref: Option<KeyRef>,
    pub secret_key_ref: Option<KeyRef>,
    pub file_key_ref: Option<FileKeyRef>,
}

/// A key in an env file in one of the pod's `emptyDir` volumes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FileKeyRef {
    pub volume_name: String,
    pub path: String,
    pub key: String,
    #[serde(default)]
    pub optional: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResourceFieldRef {
    pub container_name: Option<String>,
    pub resource: String,
    pub divisor: Option<Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyRef {
    #[serde(default)]
    pub name: String,
    pub key: String,
    #[serde(default)]
    pub optional: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EnvFrom {
    #[serde(default)]
    pub prefix: String,
    pub config_map_ref: Option<EnvSourceRef>,
    pub secret_ref: Option<EnvSourceRef>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EnvSourceRef {
    #[serde(default)]
    pub name: String,
    #[serde(default)]
    pub optional: bool,
}

/// Resource quantities as written, which are canonical after admission.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ResourceRequirements {
    pub limits: Map,
    pub requests: Map,
    pub claims: Vec<ContainerResourceClaim>,
}

impl ResourceRequirements {
    pub fn is_empty(&self) -> bool {
        self.limits.is_empty() && self.requests.is_empty()
    }
}

/// The part of a [`VolumeMount`] that replicas share. Parsing moves `name` to the `VolumeMount`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SharedVolumeMount {
    name: String,
    pub mount_path: String,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub sub_path: String,
    #[serde(default)]
    pub sub_path_expr: String,
    pub mount_propagation: Option<String>,
    #[serde(default)]
    pub recursive_read_only: RecursiveReadOnly,
}

/// Whether the submounts of a read-only mount are read-only too. With `Enabled`, the container fails to start if the
/// runtime does not support that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum RecursiveReadOnly {
    #[default]
    Disabled,
    IfPossible,
    Enabled,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Probe {
    pub exec: Option<ExecAction>,
    pub http_get: Option<HttpGetAction>,
    pub tcp_socket: Option<TcpAction>,
    pub grpc: Option<GrpcAction>,
    #[serde(default)]
    pub initial_delay_seconds: u64,
    #[serde(default = "default_period_seconds")]
    pub period_seconds: u64,
    #[serde(default = "default_timeout_seconds")]
    pub timeout_seconds: u64,
    #[serde(default = "default_success_threshold")]
    pub success_threshold: u32,
    #[serde(default = "default_failure_threshold")]
    pub failure_threshold: u32,
    pub termination_grace_period_seconds: Option<u64>,
}

fn default_period_seconds() -> u64 {
    10
}

fn default_timeout_seconds() -> u64 {
    1
}

fn default_success_threshold() -> u32 {
    1
}

fn default_failure_threshold() -> u32 {
    3
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExecAction {
    #[serde(default)]
    pub command: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HttpGetAction {
    #[serde(default)]
    pub path: String,
    pub port: PortRef,
    #[serde(default)]
    pub host: String,
    #[serde(default)]
    pub scheme: Scheme,
    #[serde(default)]
    pub http_headers: Vec<HttpHeader>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum Scheme {
    #[default]
    #[serde(rename = "HTTP")]
    Http,
    #[serde(rename = "HTTPS")]
    Https,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct HttpHeader {
    pub name: String,
    pub value: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TcpAction {
    pub port: PortRef,
    #[serde(default)]
    pub host: String,
}

/// A gRPC health check. `service` selects one of the server's services.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GrpcAction {
    pub port: u16,
    pub service: Option<String>,
}

/// A port by number or by the name of one of the container's ports.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum PortRef {
    Number(u16),
    Name(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Lifecycle {
    pub post_start: Option<HookAction>,
    pub pre_stop: Option<HookAction>,
    /// Overrides the image's stop signal.
    pub stop_signal: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HookAction {
    pub exec: Option<ExecAction>,
    pub http_get: Option<HttpGetAction>,
    pub tcp_socket: Option<TcpAction>,
    pub sleep: Option<SleepAction>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SleepAction {
    pub seconds: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct SecurityContext {
    pub run_as_user: Option<u32>,
    pub run_as_group: Option<u32>,
    pub run_as_non_root: Option<bool>,
    pub read_only_root_filesystem: Option<bool>,
    pub privileged: Option<bool>,
    pub allow_privilege_escalation: Option<bool>,
    pub capabilities: CapabilitiesSpec,
    pub seccomp_profile: Option<SeccompProfile>,
    pub app_armor_profile: Option<AppArmorProfileSpec>,
    pub se_linux_options: Option<SeLinuxOptions>,
    pub proc_mount: Option<String>,
    /// Only for Windows nodes, but allowed so that a manifest can serve both systems.
    #[serde(rename = "windowsOptions")]
    _windows: IgnoredField,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CapabilitiesSpec {
    pub add: Vec<String>,
    pub drop: Vec<String>,
}

/// A pod field that this node does not support.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct UnsupportedFieldError {
    /// The field's path, as in `spec.containers[0].ports`.
    pub field: String,
    pub problem: String,
}

/// Parses a pod from JSON.
///
/// # Errors
/// Names the first field that this node does not support, or whose value it does not understand.
pub fn parse(json: &[u8]) -> Result<Pod, UnsupportedFieldError> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    serde_path_to_error::deserialize(&mut reader).map_err(|error| UnsupportedFieldError {
        field: error.path().to_string(),
        problem: format!("not supported by this node: {}", error.inner()),
    })
}

/// Why a resize is pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingResize {
    /// The reason of the `PodResizePending` condition.
    pub reason: &'static str,
    pub message: String,
}

#[cfg(test)]
mod field_tests;
#[cfg(test)]
mod tests;
