//! Which controllers there are: the supervision table, and what they must be told.

use std::sync::Arc;

use kactor_api::Api;
use kactor_protocol::TraceId;
use kactor_runtime::env::{BoxFuture, Lane};
use kactor_runtime::{ActorSystem, Child, StartError};
use kactor_store::Stored;
use kactor_view::events::EventWrite;
use kactor_view::events::writer::{EventWriter, Written};
use kactor_view::feed::{Open, SharedView};
use serde_json::Value;

use crate::api_services::ApiServiceController;
use crate::attach_detach::AttachDetach;
use crate::attributes_class_protection::AttributesClassProtection;
use crate::certificate_requests::{CertificateController, Sign};
use crate::claim_protection::ClaimProtection;
use crate::cluster_dns::ClusterDns;
use crate::clusterrole_aggregation::ClusterRoleAggregation;
use crate::controller::Controller;
use crate::controller_actor::ControllerActor;
pub use crate::controller_actor::{BeforePass, Host, Liveness};
use crate::cronjob::CronJobController;
use crate::daemonset::DaemonSetController;
use crate::definitions::DefinitionController;
use crate::deployment::DeploymentController;
use crate::device_taint_eviction::DeviceTaintEviction;
use crate::disruption::DisruptionController;
use crate::endpoint_mirroring::EndpointMirroring;
use crate::endpoints::EndpointsController;
use crate::endpointslice::EndpointSliceController;
use crate::ephemeral_volume::EphemeralVolumes;
use crate::flow_schemas::FlowSchemaController;
use crate::folder_provisioner::FolderProvisioner;
use crate::garbage_collector::GarbageCollector;
use crate::horizontal_pod_autoscaler::PodAutoscalerController;
use crate::job::JobController;
use crate::load_balancer::LoadBalancers;
use crate::namespace::NamespaceController;
use crate::node_eviction::NodeEviction;
use crate::node_ipam::{CidrRange, NodeIpam};
use crate::node_lifecycle::{GRACE_PERIOD, NodeLifecycle};
use crate::persistent_volume_binder::PersistentVolumeBinder;
use crate::pod_gc::PodGarbageCollector;
use crate::queue_figures::QueueFigures;
use crate::replicaset::ReplicaSetController;
use crate::replication_controller::ReplicationManager;
use crate::resource_claim::ResourceClaims;
use crate::resource_quota::ResourceQuotaController;
use crate::root_ca::RootCaPublisher;
use crate::send::Sender;
use crate::service_account::ServiceAccountController;
use crate::statefulset::StatefulSetController;
use crate::taint_eviction::TaintEviction;
use crate::token_secrets::{self, TokenSecrets};
use crate::ttl_after_finished::TtlAfterFinished;
use crate::volume_protection::VolumeProtection;

/// kube-controller-manager, --terminated-pod-gc-threshold.
const TERMINATED_PODS_MAX: usize = 12_500;
const SERVICE_ACCOUNT_TOKEN: &str = "kubernetes.io/service-account-token";
/// What the Event writer is known as in its own requests' trace.
const UNTRACED: TraceId = TraceId::NONE;

/// What the controllers must be told.
#[derive(Clone)]
pub struct ControllersConfig {
    /// Pods' addresses; `None` leaves ranges to others.
    pub pod_cidr: Option<CidrRange>,
    /// Their IPv6 addresses, in a dual-stack cluster.
    pub pod_cidr6: Option<CidrRange>,
    pub node_prefix: u8,
    /// PEM of the certificates that sign the API's own.
    pub root_ca: String,
    pub liveness: Option<Arc<dyn Liveness>>,
    /// `None` leaves the nameserver's Service to others.
    pub cluster_dns: Option<ClusterDns>,
    pub before_pass: Option<BeforePass>,
    /// How the cluster's authority signs; `None` leaves requests for certificates unsigned.
    pub sign: Option<Sign>,
}

/// Starts to follow the store into a view that all of this host share. It ends with the store.
///
/// Encrypted objects are opened for their metadata. Of the annotations only those of a token Secret are kept, by which the controller
/// knows it: kubectl keeps whole Secrets in one.
pub fn start_view(system: &ActorSystem, api: &Api) -> SharedView {
    let view = SharedView::default();
    system.env().spawn(Lane::Control, view.clone().follow(api.store().clone(), open_with(api)));
    view
}

fn open_with(api: &Api) -> Open {
    let api = api.clone();
    Arc::new(move |stored: &Stored| {
        let value = &stored.value;
        if stored.key.resource() != "secrets" || !stored.key.group().is_empty() {
            return kactor_api::without_managed_fields(&value.body);
        }
        let plain = api.open_stored(stored)?;
        let mut secret: Value = serde_json::from_slice(&plain).ok()?;
        let secret = secret.as_object_mut()?;
        let is_token = secret.get("type").is_some_and(|it| it == SERVICE_ACCOUNT_TOKEN);
        secret.retain(|field, _| matches!(field.as_str(), "apiVersion" | "kind" | "metadata"));
        let metadata = secret.get_mut("metadata")?.as_object_mut()?;
        if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            let of_token = [token_secrets::ACCOUNT_NAME, token_secrets::ACCOUNT_UID];
            annotations.retain(|name, _| is_token && of_token.contains(&name.as_str()));
        }
        Some(Value::Object(std::mem::take(secret)))
    })
}

/// Starts every controller. Each works while this host leads. Gives what monitors read of them.
pub fn start_all(
    system: &ActorSystem,
    api: &Api,
    view: &SharedView,
    config: &ControllersConfig,
) -> Result<QueueFigures, StartError> {
    let mut host = Host::new(system, api, view, config.liveness.clone());
    host.before_pass = config.before_pass.clone();
    host.sign = config.sign.clone();
    // The supervision table: each row always runs, on the control lane, and escalates to the host when it cannot.
    start(&host, "controller/namespace", NamespaceController)?;
    start(&host, "controller/definitions", DefinitionController)?;
    start(&host, "controller/deployment", DeploymentController)?;
    start(&host, "controller/replicaset", ReplicaSetController)?;
    start(&host, "controller/statefulset", StatefulSetController)?;
    start(&host, "controller/daemonset", DaemonSetController)?;
    start(&host, "controller/persistent-volume-binder", PersistentVolumeBinder)?;
    start(&host, "controller/folder-provisioner", FolderProvisioner)?;
    start(&host, "controller/pvc-protection", ClaimProtection)?;
    start(&host, "controller/pv-protection", VolumeProtection)?;
    start(&host, "controller/vac-protection", AttributesClassProtection)?;
    start(&host, "controller/ephemeral-volume", EphemeralVolumes)?;
    start(&host, "controller/attach-detach", AttachDetach)?;
    start(&host, "controller/endpointslice", EndpointSliceController)?;
    start(&host, "controller/endpoints", EndpointsController)?;
    start(&host, "controller/endpoint-mirroring", EndpointMirroring)?;
    start(&host, "controller/load-balancer", LoadBalancers)?;
    start(&host, "controller/disruption", DisruptionController)?;
    start(&host, "controller/clusterrole-aggregation", ClusterRoleAggregation)?;
    start(&host, "controller/resource-claim", ResourceClaims)?;
    start(&host, "controller/resource-quota", ResourceQuotaController)?;
    start(&host, "controller/token-secrets", TokenSecrets)?;
    start(&host, "controller/replication-controller", ReplicationManager)?;
    start(&host, "controller/job", JobController)?;
    start(&host, "controller/cronjob", CronJobController)?;
    start(&host, "controller/ttl-after-finished", TtlAfterFinished)?;
    start(&host, "controller/horizontal-pod-autoscaler", PodAutoscalerController)?;
    start(&host, "controller/api-services", ApiServiceController { own: api.own_versions() })?;
    start(&host, "controller/certificate-requests", CertificateController)?;
    start(&host, "controller/flow-schemas", FlowSchemaController)?;
    start(&host, "controller/garbage-collector", GarbageCollector)?;
    start(&host, "controller/service-account", ServiceAccountController)?;
    start(&host, "controller/root-ca", RootCaPublisher { bundle: config.root_ca.clone() })?;
    start(&host, "controller/node-lifecycle", NodeLifecycle { grace_period: GRACE_PERIOD })?;
    start(&host, "controller/node-eviction", NodeEviction)?;
    start(&host, "controller/taint-eviction", TaintEviction)?;
    start(&host, "controller/device-taint-eviction", DeviceTaintEviction)?;
    let pod_gc = PodGarbageCollector { terminated_max: TERMINATED_PODS_MAX };
    start(&host, "controller/pod-gc", pod_gc)?;
    if let Some(dns) = config.cluster_dns {
        start(&host, "controller/cluster-dns", dns)?;
    }
    if let Some(cluster) = config.pod_cidr {
        let ipam =
            NodeIpam { cluster, node_prefix: config.node_prefix, cluster6: config.pod_cidr6 };
        start(&host, "controller/node-ipam", ipam)?;
    }
    Ok(host.figures)
}

impl Host {
    pub fn new(
        system: &ActorSystem,
        api: &Api,
        view: &SharedView,
        liveness: Option<Arc<dyn Liveness>>,
    ) -> Self {
        Self {
            system: system.clone(),
            api: api.clone(),
            view: view.clone(),
            events: EventWriter::start(system.env(), view.clone(), write_events(api)),
            liveness,
            before_pass: None,
            sign: None,
            figures: QueueFigures::default(),
        }
    }
}

/// Starts one controller under the name of its row.
pub fn start<C: Controller>(
    host: &Host,
    name: &'static str,
    controller: C,
) -> Result<(), StartError> {
    let (controller, lives) = (Arc::new(controller), host.clone());
    let child = Child::new(name, Lane::Control);
    let tally = host.figures.of(name.trim_start_matches("controller/"));
    let make = move || ControllerActor::new(controller.clone(), lives.clone(), tally.clone());
    host.system.start(child, make)?;
    Ok(())
}

/// Events are written as the controller that reports them, without a reign: a late one does no harm.
fn write_events(api: &Api) -> kactor_view::events::writer::Write {
    let api = api.clone();
    Arc::new(move |reporter: Arc<str>, event: EventWrite| -> BoxFuture<Written> {
        let name = account_of(&reporter);
        let sender = Sender { api: api.clone(), name, reign: None, trace: UNTRACED, sign: None };
        Box::pin(async move { sender.write_event(event).await })
    })
}

/// Who writes the Events of a reporter.
fn account_of(reporter: &str) -> &'static str {
    let named = REPORTERS.iter().find(|(it, _)| *it == reporter).map(|(_, account)| *account);
    let own = NAMES.iter().copied().find(|it| *it == reporter);
    named.or(own).unwrap_or("controller")
}

/// Controllers whose Events have another source than their account.
const REPORTERS: &[(&str, &str)] = &[
    (DaemonSetController::REPORTER, DaemonSetController::NAME),
    (DisruptionController::REPORTER, DisruptionController::NAME),
    (EndpointMirroring::REPORTER, EndpointMirroring::NAME),
    (EndpointSliceController::REPORTER, EndpointSliceController::NAME),
    (PersistentVolumeBinder::REPORTER, PersistentVolumeBinder::NAME),
    (TaintEviction::REPORTER, TaintEviction::NAME),
];

/// The accounts that controllers act as.
pub const NAMES: &[&str] = &[
    NamespaceController::NAME,
    DeploymentController::NAME,
    ReplicaSetController::NAME,
    StatefulSetController::NAME,
    DaemonSetController::NAME,
    EndpointSliceController::NAME,
    EndpointsController::NAME,
    GarbageCollector::NAME,
    ServiceAccountController::NAME,
    RootCaPublisher::NAME,
    NodeLifecycle::NAME,
    PodGarbageCollector::NAME,
    ClusterDns::NAME,
    EndpointMirroring::NAME,
    DisruptionController::NAME,
    ClusterRoleAggregation::NAME,
    ResourceClaims::NAME,
    DeviceTaintEviction::NAME,
    ResourceQuotaController::NAME,
    TokenSecrets::NAME,
    DefinitionController::NAME,
    ReplicationManager::NAME,
    JobController::NAME,
    CronJobController::NAME,
    TtlAfterFinished::NAME,
    PersistentVolumeBinder::NAME,
    FolderProvisioner::NAME,
    ClaimProtection::NAME,
    VolumeProtection::NAME,
    AttributesClassProtection::NAME,
    EphemeralVolumes::NAME,
    AttachDetach::NAME,
    PodAutoscalerController::NAME,
    ApiServiceController::NAME,
    CertificateController::NAME,
    LoadBalancers::NAME,
    FlowSchemaController::NAME,
];
