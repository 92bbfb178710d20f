//! The list of all controllers. A new controller needs one entry here, and a name in `selection.rs`.
//!
//! `in_what_if` marks a controller that also runs in `kactor whatif`, which previews the effects of a change, and names
//! the stage in which it runs.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::Api;

use crate::api_services::ApiServiceController;
use crate::attach_detach::AttachDetachController;
use crate::attributes_class_protection::AttributesClassProtection;
use crate::bootstrap_tokens::{BootstrapSigner, TokenCleaner};
use crate::certificate_requests::{CertificateController, SignFn};
use crate::cluster_dns::ClusterDnsController;
use crate::clusterrole_aggregation::ClusterRoleAggregation;
use crate::controller_actor::{NodeLiveness, ReconcileHook};
use crate::controller_entry::{ControllerEntry, WhatIfStage};
use crate::crd::CrdController;
use crate::cronjob::{CronJobController, HostTimeZone};
use crate::daemonset::DaemonSetController;
use crate::deployment::DeploymentController;
use crate::device_taint_eviction::DeviceTaintEviction;
use crate::disruption::DisruptionController;
use crate::endpoint_mirroring::EndpointMirroring;
use crate::endpoints::EndpointsController;
use crate::endpointslice::EndpointSliceController;
use crate::ephemeral_volume::EphemeralVolumeController;
use crate::flow_schemas::FlowSchemaController;
use crate::garbage_collector::GarbageCollector;
use crate::horizontal_pod_autoscaler::HpaController;
use crate::job::JobController;
use crate::load_balancer::LoadBalancerController;
use crate::local_path_provisioner::LocalPathProvisioner;
use crate::namespace::NamespaceController;
use crate::node_eviction::NodeEvictionController;
use crate::node_ipam::{CidrRange, NodeIpamController};
use crate::node_lifecycle::{GRACE_PERIOD, NodeLifecycleController};
use crate::persistent_volume_binder::PersistentVolumeBinder;
use crate::pod_certificate_cleaner::PodCertificateCleaner;
use crate::pod_gc::PodGarbageCollector;
use crate::pv_protection::PvProtectionController;
use crate::pvc_protection::PvcProtectionController;
use crate::replicaset::ReplicaSetController;
use crate::replication_controller::ReplicationManager;
use crate::resource_claim::ResourceClaimController;
use crate::resource_quota::ResourceQuotaController;
use crate::root_ca::{RootCaBundle, RootCaPublisher};
use crate::service_account::ServiceAccountController;
use crate::service_cidrs::ServiceCidrController;
use crate::serving_trust_bundle::ServingBundlePublisher;
use crate::statefulset::StatefulSetController;
use crate::storage_version_migrator::StorageVersionMigrator;
use crate::taint_eviction::TaintEvictionController;
use crate::token_secrets::TokenSecretController;
use crate::ttl_after_finished::TtlAfterFinishedController;

/// kube-controller-manager's `--terminated-pod-gc-threshold`.
const TERMINATED_PODS_MAX: usize = 12_500;

/// The controllers' configuration.
#[derive(Clone)]
pub struct ControllersConfig {
    /// The cluster's IPv4 pod CIDR; `None` disables node IPAM.
    pub pod_cidr: Option<CidrRange>,
    /// The IPv6 pod CIDR of a dual-stack cluster.
    pub pod_cidr6: Option<CidrRange>,
    pub node_prefix_len: u8,
    pub root_ca: RootCaBundle,
    pub liveness: Option<Arc<dyn NodeLiveness>>,
    pub node_grace_period: Duration,
    /// `None` disables the controller of the `kube-dns` Service.
    pub cluster_dns: Option<ClusterDnsController>,
    pub before_reconcile: Option<ReconcileHook>,
    /// Signs with the cluster's CA; `None` leaves CSRs unsigned.
    pub sign: Option<SignFn>,
    /// For CronJobs without `timeZone`.
    pub host_time_zone: HostTimeZone,
}

/// For running only controllers that do not read the configuration.
impl Default for ControllersConfig {
    fn default() -> Self {
        Self {
            pod_cidr: None,
            pod_cidr6: None,
            node_prefix_len: 0,
            root_ca: RootCaBundle::from(""),
            liveness: None,
            node_grace_period: GRACE_PERIOD,
            cluster_dns: None,
            before_reconcile: None,
            sign: None,
            host_time_zone: HostTimeZone::default(),
        }
    }
}

/// Returns the enabled controllers. An entry names the actor and constructs the controller, whose `Controller` impl
/// supplies the service account and the watched resources.
pub(crate) fn controllers(api: &Api, config: &ControllersConfig) -> Vec<ControllerEntry> {
    use ControllerEntry as Entry;
    use WhatIfStage::{Admission, Placement, Workloads};
    let mut entries = vec![
        Entry::new("controller/namespace", NamespaceController),
        Entry::new("controller/definitions", CrdController).in_what_if(Admission),
        Entry::new("controller/deployment", DeploymentController).in_what_if(Workloads),
        Entry::new("controller/replicaset", ReplicaSetController).in_what_if(Workloads),
        Entry::new("controller/statefulset", StatefulSetController).in_what_if(Workloads),
        Entry::new("controller/daemonset", DaemonSetController).in_what_if(Workloads),
        Entry::new("controller/persistent-volume-binder", PersistentVolumeBinder)
            .in_what_if(Placement),
        Entry::new("controller/folder-provisioner", LocalPathProvisioner).in_what_if(Placement),
        Entry::new("controller/pvc-protection", PvcProtectionController),
        Entry::new("controller/pv-protection", PvProtectionController),
        Entry::new("controller/vac-protection", AttributesClassProtection),
        Entry::new("controller/ephemeral-volume", EphemeralVolumeController).in_what_if(Placement),
        Entry::new("controller/attach-detach", AttachDetachController),
        Entry::new("controller/endpointslice", EndpointSliceController),
        Entry::new("controller/endpoints", EndpointsController),
        Entry::new("controller/endpoint-mirroring", EndpointMirroring),
        Entry::new("controller/load-balancer", LoadBalancerController),
        Entry::new("controller/disruption", DisruptionController).in_what_if(Placement),
        Entry::new("controller/clusterrole-aggregation", ClusterRoleAggregation)
            .in_what_if(Admission),
        Entry::new("controller/resource-claim", ResourceClaimController).in_what_if(Placement),
        Entry::new("controller/resource-quota", ResourceQuotaController).in_what_if(Admission),
        Entry::new("controller/token-secrets", TokenSecretController),
        Entry::new("controller/replication-controller", ReplicationManager).in_what_if(Workloads),
        Entry::new("controller/job", JobController).in_what_if(Workloads),
        Entry::new(
            "controller/cronjob",
            CronJobController { host_time_zone: config.host_time_zone.clone() },
        ),
        Entry::new("controller/ttl-after-finished", TtlAfterFinishedController),
        Entry::new("controller/horizontal-pod-autoscaler", HpaController),
        Entry::new(
            "controller/api-services",
            ApiServiceController { built_in: api.built_in_versions() },
        ),
        Entry::new("controller/certificate-requests", CertificateController),
        Entry::new("controller/bootstrap-signer", BootstrapSigner),
        Entry::new("controller/token-cleaner", TokenCleaner),
        Entry::new("controller/pod-certificate-cleaner", PodCertificateCleaner),
        Entry::new(
            "controller/serving-trust-bundle",
            ServingBundlePublisher { bundle: config.root_ca.clone() },
        ),
        Entry::new("controller/flow-schemas", FlowSchemaController),
        Entry::new("controller/service-cidrs", ServiceCidrController),
        Entry::new("controller/storage-version-migrator", StorageVersionMigrator),
        Entry::new("controller/garbage-collector", GarbageCollector),
        Entry::new("controller/service-account", ServiceAccountController).in_what_if(Admission),
        Entry::new("controller/root-ca", RootCaPublisher { bundle: config.root_ca.clone() }),
        Entry::new(
            "controller/node-lifecycle",
            NodeLifecycleController { grace_period: config.node_grace_period },
        ),
        Entry::new("controller/node-eviction", NodeEvictionController),
        Entry::new("controller/taint-eviction", TaintEvictionController),
        Entry::new("controller/device-taint-eviction", DeviceTaintEviction),
        Entry::new(
            "controller/pod-gc",
            PodGarbageCollector { terminated_pods_max: TERMINATED_PODS_MAX },
        ),
    ];
    entries.extend(config.cluster_dns.map(|dns| Entry::new("controller/cluster-dns", dns)));
    entries.extend(config.pod_cidr.map(|cluster| {
        let (node_prefix, cluster6) = (config.node_prefix_len, config.pod_cidr6);
        Entry::new(
            "controller/node-ipam",
            NodeIpamController {
                cluster_cidr: cluster,
                node_prefix_len: node_prefix,
                cluster_cidr6: cluster6,
            },
        )
    }));
    entries
}

/// Returns the controllers that `kactor whatif` runs in these stages, ordered by stage.
pub(crate) fn what_if_controllers(api: &Api, stages: &[WhatIfStage]) -> Vec<ControllerEntry> {
    // None of these controllers reads the configuration.
    let mut entries = controllers(api, &ControllersConfig::default());
    entries.retain(|it| it.what_if_stage.is_some_and(|stage| stages.contains(&stage)));
    entries.sort_by_key(|it| it.what_if_stage);
    entries
}
