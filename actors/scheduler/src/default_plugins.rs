//! The table of built-in plugins, and the default profile that runs them.

use std::sync::Arc;

use crate::builtin_plugins::affinity::InterPodAffinity;
use crate::builtin_plugins::dynamic_resources::DynamicResources;
use crate::builtin_plugins::images::ImageLocality;
use crate::builtin_plugins::node::{
    NodeAffinity, NodeDeclaredFeatures, NodePorts, NodeUnschedulable, TaintToleration,
};
use crate::builtin_plugins::preemption::DefaultPreemption;
use crate::builtin_plugins::resources::{NodeResourcesBalancedAllocation, NodeResourcesFit};
use crate::builtin_plugins::spread::PodTopologySpread;
use crate::builtin_plugins::volume_limits::NodeVolumeLimits;
use crate::builtin_plugins::volumes::{VolumeBinding, VolumeRestrictions, VolumeZone};
use crate::builtin_plugins::{DefaultBinder, PrioritySort};
use crate::plugin::profile::{DEFAULT_SCHEDULER, PluginConfig, PluginRegistry, Profile};

impl Default for PluginRegistry {
    fn default() -> Self {
        let mut registry = Self::empty();
        registry.register(Arc::new(PrioritySort));
        registry.register(Arc::new(NodeUnschedulable));
        registry.register(Arc::new(NodeDeclaredFeatures));
        registry.register(Arc::new(TaintToleration));
        registry.register(Arc::new(NodeAffinity::default()));
        registry.register(Arc::new(NodePorts));
        registry.register(Arc::new(NodeResourcesFit::default()));
        registry.register(Arc::new(VolumeRestrictions));
        registry.register(Arc::new(NodeVolumeLimits));
        registry.register(Arc::new(VolumeBinding::default()));
        registry.register(Arc::new(VolumeZone));
        registry.register(Arc::new(NodeResourcesBalancedAllocation::default()));
        registry.register(Arc::new(PodTopologySpread::default()));
        registry.register(Arc::new(InterPodAffinity::default()));
        registry.register(Arc::new(DynamicResources));
        registry.register(Arc::new(DefaultPreemption::default()));
        registry.register(Arc::new(ImageLocality));
        registry.register(Arc::new(DefaultBinder));
        registry
    }
}

impl Profile {
    pub fn default_scheduler() -> Self {
        Self::new(DEFAULT_SCHEDULER, &PluginRegistry::default(), &PluginConfig::default())
            .expect("the default profile is valid")
    }
}
