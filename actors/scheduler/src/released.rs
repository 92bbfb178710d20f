//! The paths and names of the released plugin API, so that plugins written against a release compile unchanged.
//!
//! Nothing else in kactor uses this module, and nothing is added to it except for the old name of a renamed item.
//! `gpu/tests/released_names.rs` checks that it is complete.

mod methods;

pub use arguments::{ConfigFieldError, Fault};
pub use config::Configuration;
pub use cycle::{Choice, EvaluationState, Evaluations, ScheduleResult};
pub use framework::{Filter, Plugin, Score, Verdict, dry_run, profile};
pub use node_cache::{Columns, NodeInfoCache};
pub use profile::{ExtensionPoint, PluginConfig, PluginSet, Point, ProfileError, Registry};
pub use {
    dry_run as trial, fit_error as refusal, node_cache as columns, node_classes as looks,
    pod_groups as herds,
};

pub mod arguments {
    pub use crate::plugin::arguments::{ConfigFieldError, ConfigFieldError as Fault, read};
}

pub mod config {
    pub use crate::configuration::{
        API_VERSION, KIND, ReadFile, SchedulerConfiguration,
        SchedulerConfiguration as Configuration,
    };
}

pub mod cycle {
    pub use crate::scheduling_cycle::{
        EvaluationState, EvaluationState as Evaluations, NoFeasibleNode, ScheduleResult,
        ScheduleResult as Choice, filter_node, filter_node as verdict_on, schedule_pod,
        schedule_pod as choose,
    };
}

pub mod devices {
    pub use self::{allocator as search, matching as terms};
    pub use crate::state::devices::{
        DeviceCache, DeviceCache as Devices, DeviceInventory, DeviceInventory as Offers,
        SliceDevice, SliceDevice as Offered,
    };

    pub mod allocator {
        pub use crate::state::devices::allocator::{
            ClaimAllocation, ClaimAllocation as Found, DeviceAllocator, DeviceAllocator as Wishes,
        };
    }

    pub mod matching {
        pub use crate::state::devices::matching::{
            DeviceSelectors, DeviceSelectors as Selectors, attribute_of, is_supported,
            is_supported as is_plain, to_cel, to_cel as seen, tolerates,
        };
    }
}

pub mod extender {
    pub use crate::extender_api::{Extender, PodsByNode, PodsByNode as Residents};
}

pub mod fit_error {
    pub use crate::plugin::fit_error::{
        FitError, FitError as Refusals, NodeRejection, NodeRejection as Refusal,
    };
}

pub mod framework {
    pub use crate::plugin::{
        Bind, Filter, HighestScore, HighestScore as Most, NodeFilterFn, NodeFilterFn as Ask,
        PendingPod, PendingPod as Seeker, PerClassFilter, PerClassScore, PerNodeFilter,
        PerNodeScore, Permit, Plugin, PostFilter, PreBind, PreBindFailed, PreBindPatch,
        PreBindPatch as Change, PreBindPending, PreBindStatus, PreBindStatus as Before,
        PreFilterResult, PreFilterResult as Prepared, PreScoreResult, PreScoreResult as Scored,
        QueueSort, QueueingHint, QueueingHint as Hint, RejectAllNodes, Reserve, SCORE_MAX, Score,
        Verdict, normalize_by_max, normalize_by_max as normalise_by_largest,
    };

    pub mod dry_run {
        pub use crate::plugin::dry_run::{
            CandidateFound, NoCandidate, NodeDryRun, NodeDryRun as Trial, PreemptionCandidate,
            PreemptionCandidate as Room, PreemptionContext, PreemptionContext as Attempt,
            PreemptionResult, PreemptionResult as Preemption,
        };
    }

    pub mod profile {
        pub use crate::plugin::profile::{
            DEFAULT_SCHEDULER, ExtensionPoint, ExtensionPoint as Point, PluginConfig,
            PluginRegistry, PluginRegistry as Registry, PluginSet, Profile, ProfileError,
            is_default,
        };
    }
}

pub mod node_cache {
    pub use crate::state::node_cache::{
        ALLOCATION_RESOURCE, NodeInfoCache, NodeInfoCache as Columns, PlacedPod,
        PlacedPod as Placed,
    };
}

pub mod node_classes {
    pub use crate::state::node_classes::{
        NodeClass, NodeClass as Crowd, NodeClasses, NodeClasses as Looks,
    };
}

pub mod nominated {
    pub use crate::state::nominated::{NominatedPods, NominatedPods as Nominated};
}

pub mod plugins {
    pub use crate::builtin_plugins::{DefaultBinder, PrioritySort};

    pub mod affinity {
        pub use crate::builtin_plugins::affinity::InterPodAffinity;
    }

    pub mod dynamic_resources {
        pub use crate::builtin_plugins::dynamic_resources::DynamicResources;
    }

    pub mod images {
        pub use crate::builtin_plugins::images::ImageLocality;
    }

    pub mod node {
        pub use crate::builtin_plugins::node::{
            NodeAffinity, NodeDeclaredFeatures, NodePorts, NodeUnschedulable, TaintToleration,
        };
    }

    pub mod preemption {
        pub use crate::builtin_plugins::preemption::{
            DefaultPreemption, explain_preemption, explain_preemption as prospects,
        };
    }

    pub mod resources {
        pub use crate::builtin_plugins::resources::{
            NodeResourcesBalancedAllocation, NodeResourcesFit,
        };
    }

    pub mod spread {
        pub use crate::builtin_plugins::spread::PodTopologySpread;
    }

    pub mod volume_limits {
        pub use crate::builtin_plugins::volume_limits::NodeVolumeLimits;
    }

    pub mod volumes {
        pub use crate::builtin_plugins::volumes::{VolumeBinding, VolumeRestrictions, VolumeZone};
    }
}

pub mod pod_groups {
    pub use crate::state::pod_groups::{
        DomainCounts, DomainCounts as Places, PodGroup, PodGroup as Herd, PodGroups,
        PodGroups as Herds,
    };
}

pub mod queue {
    pub use crate::scheduling_queue::BackOff;
}

pub mod storage {
    pub use crate::state::storage::{
        CapacityIndex, CapacityIndex as Capacities, StorageCache, StorageCache as Storage,
    };
}
