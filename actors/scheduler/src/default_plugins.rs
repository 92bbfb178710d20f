//! The table of built-in plugins, and the default profile that runs them.

use std::sync::Arc;

use crate::plugins::affinity::InterPodAffinity;
use crate::plugins::dynamic_resources::DynamicResources;
use crate::plugins::images::ImageLocality;
use crate::plugins::node::{
    NodeAffinity, NodeDeclaredFeatures, NodePorts, NodeUnschedulable, TaintToleration,
};
use crate::plugins::preemption::DefaultPreemption;
use crate::plugins::resources::{NodeResourcesBalancedAllocation, NodeResourcesFit};
use crate::plugins::spread::PodTopologySpread;
use crate::plugins::volume_limits::NodeVolumeLimits;
use crate::plugins::volumes::{VolumeBinding, VolumeRestrictions, VolumeZone};
use crate::plugins::{DefaultBinder, PrioritySort};
use crate::profile::{DEFAULT_SCHEDULER, PluginConfig, PluginRegistry, Profile};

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
