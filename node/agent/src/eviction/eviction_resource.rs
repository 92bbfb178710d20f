//! The host resources that can trigger eviction, and their names.

use kactor_interfaces::{HostStats, ResourceStats};
use kactor_model::quantity::{Format, Quantity};

pub const MEMORY_PRESSURE: &str = "MemoryPressure";
pub const DISK_PRESSURE: &str = "DiskPressure";
pub const PID_PRESSURE: &str = "PIDPressure";

/// Ordered by reclaim priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvictionResource {
    Memory,
    Storage,
    Inodes,
    Pids,
}

impl EvictionResource {
    /// The name used in requests and messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Storage => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::Pids => "pids",
        }
    }

    pub fn signal(self) -> kactor_interfaces::EvictionSignal {
        use kactor_interfaces::EvictionSignal;
        match self {
            Self::Memory => EvictionSignal::Memory,
            Self::Storage => EvictionSignal::Storage,
            Self::Inodes => EvictionSignal::Inodes,
            Self::Pids => EvictionSignal::Pids,
        }
    }

    pub fn condition(self) -> &'static str {
        match self {
            Self::Memory => MEMORY_PRESSURE,
            Self::Storage | Self::Inodes => DISK_PRESSURE,
            Self::Pids => PID_PRESSURE,
        }
    }

    /// Returns `None` if the resource is not measured or has no fixed capacity; some file systems allocate inodes
    /// dynamically.
    pub fn stats(self, host: &HostStats) -> Option<ResourceStats> {
        let stats = match self {
            Self::Memory => host.memory,
            Self::Storage => host.disk,
            Self::Inodes => host.inodes,
            Self::Pids => host.pids,
        };
        stats.filter(|it| it.capacity > 0)
    }

    pub fn quantity(self, amount: u64) -> Quantity {
        let format = match self {
            Self::Memory | Self::Storage => Format::BinarySi,
            Self::Inodes | Self::Pids => Format::DecimalSi,
        };
        Quantity::from_units(i64::try_from(amount).unwrap_or(i64::MAX), format)
    }
}
