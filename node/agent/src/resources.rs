//! The node's CPUs, devices and cgroups, and in-place resizes.

pub(crate) mod cpu_manager;
pub mod cpu_policy;
pub(crate) mod device_health;
pub(crate) mod devices;
pub(crate) mod memory_protection;
pub mod qos_cgroups;
pub(crate) mod resize;
