//! The paths and names under which released scheduler plugins use the cache.
//!
//! Nothing in kactor uses this crate, and nothing is added to it except for the old name of a renamed item.
//! `../gpu/tests/released_names.rs` checks that it is complete.

#![forbid(unsafe_code)]

pub use kactor_cache::{
    ApiService, CertificateRequest, ClusterCache, ClusterCache as ClusterView, ClusterRole,
    Condition, ConfigMap, ControllerRevision, CronJob, CsiNode, CurrentValue,
    CurrentValue as Current, DaemonSet, Definition, Deployment, DeviceClass, DisruptionBudget,
    EndpointSlice, Endpoints, FlowSchema, HorizontalPodAutoscaler, Job, Key, Labels, LeaderEpoch,
    LeaderEpoch as Reign, Lease, Meta, Namespace, NetworkPolicy, Node, Object, ObjectChange,
    ObjectChange as Changed, OwnerRef, PersistentVolume, PersistentVolumeClaim, Phase, Pod,
    PodChange, PodSpec, PodTemplate, Projected, ReplicaSet, ReplicationController, ResourceClaim,
    ResourceClaimTemplate, ResourceQuota, ResourceSlice, Resources, Revision, Selector, Service,
    ServiceCidr, ServicePort, StatefulSet, StorageCapacity, StorageClass, StorageDriver, Table,
    Taint, TaintEffect, Timestamp, Uid, VolumeAttachment, autoscalers, certificate_requests,
    container_requests, controller_revisions, cron_jobs, daemon_sets, flow_schemas, jobs, kinds,
    meta, namespaces, nodes, persistent_volume_claims, pods, policies, quantity, resource_quotas,
    selector, service_cidrs, services, stateful_sets, storage_classes, storage_drivers, table,
};
pub use termination as ending;

pub mod api_services {
    pub use kactor_cache::api_services::ServiceReference as ServerPlace;
    pub use kactor_cache::api_services::*;
}

pub mod definitions {
    pub use kactor_cache::definitions::CrdNames as Names;
    pub use kactor_cache::definitions::*;
}

pub mod devices {
    pub use kactor_cache::devices::DeviceAvailability as Reach;
    pub use kactor_cache::devices::*;
}

pub mod disks {
    pub use kactor_cache::disks::InlineDisk as Disk;
    pub use kactor_cache::disks::*;
}

pub mod fixture {
    pub use kactor_cache::fixture::*;
    pub use kactor_cache::fixture::{ClusterFixture as World, format_key as short};
}

pub mod json {
    pub use kactor_cache::json::extend_fingerprint as fingerprint_on;
    pub use kactor_cache::json::*;
}

pub mod network_policies {
    pub use kactor_cache::network_policies::*;
    pub use kactor_cache::network_policies::{
        AddressGroup as Group, AddressGroups as Groups, NamespaceScope as Namespaces,
    };
}

pub mod persistent_volumes {
    pub use kactor_cache::persistent_volumes::*;
    pub use kactor_cache::persistent_volumes::{
        ClaimRef as Holder, CsiVolumeSource as DrivenBy, ReclaimPolicy as Reclaim,
        VolumeTopology as Place,
    };
}

pub mod scheduling {
    pub use kactor_cache::scheduling::UnsatisfiableAction as Unsatisfiable;
    pub use kactor_cache::scheduling::*;
}

pub mod termination {
    pub use kactor_cache::termination::*;
    pub use kactor_cache::termination::{ContainerExitCode as Exit, PodTermination as Ending};
}

pub mod workloads {
    pub use kactor_cache::workloads::DeploymentStrategy as Strategy;
    pub use kactor_cache::workloads::*;
}
