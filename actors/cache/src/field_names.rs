//! Accessors with standard names for public fields that keep their old names.
//!
//! The fields are part of the scheduler plugin API, and Rust has no aliases for fields. Prefer these accessors.

use kactor_model::resources::Resources;
use serde_json::Value;

use crate::cron_jobs::CronJob;
use crate::devices::ResourceClaim;
use crate::jobs::Job;
use crate::persistent_volume_claims::PersistentVolumeClaim;
use crate::persistent_volumes::{ClaimRef, CsiVolumeSource, PersistentVolume};
use crate::pods::Pod;
use crate::policies::ClusterRole;
use crate::scheduling::PodSpec;
use crate::selector::Selector;
use crate::storage_classes::StorageClass;
use crate::storage_drivers::StorageDriver;
use crate::termination::PodTermination;

impl ResourceClaim {
    pub fn device_spec(&self) -> &Value {
        &self.wishes
    }
}

impl Job {
    pub fn replaces_only_failed_pods(&self) -> bool {
        self.waits_for_the_end
    }
}

impl CronJob {
    pub fn successful_jobs_history_limit(&self) -> Option<i64> {
        self.successful_kept
    }

    pub fn failed_jobs_history_limit(&self) -> Option<i64> {
        self.failed_kept
    }
}

impl PersistentVolumeClaim {
    pub fn bound_access_modes(&self) -> &[String] {
        &self.held_modes
    }

    pub fn status_attributes_classes(&self) -> &[String] {
        &self.held_attributes_classes
    }
}

impl PersistentVolume {
    pub fn claim_ref(&self) -> Option<&ClaimRef> {
        self.holder.as_ref()
    }

    pub fn csi_source(&self) -> Option<&CsiVolumeSource> {
        self.driven.as_ref()
    }
}

impl Pod {
    pub fn termination(&self) -> &PodTermination {
        &self.ending
    }

    pub fn resource_claim_statuses(&self) -> &[Value] {
        &self.made_claims
    }

    pub fn pod_level_requests(&self) -> &Resources {
        &self.own_requests
    }
}

impl ClusterRole {
    pub fn aggregation_selectors(&self) -> Option<&[Selector]> {
        self.gathers.as_deref()
    }
}

impl PodSpec {
    pub fn has_required_node_affinity(&self) -> bool {
        self.demands_affinity
    }
}

impl StorageClass {
    pub fn waits_for_first_consumer(&self) -> bool {
        self.is_delayed
    }
}

/// `StorageDriver` holds the cached fields of a CSIDriver.
impl StorageDriver {
    pub fn reports_capacity(&self) -> bool {
        self.tells_capacity
    }

    pub fn requires_attach(&self) -> bool {
        self.is_attached
    }
}
