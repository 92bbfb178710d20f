//! Amounts of disk space, and the measurement of a file system.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceUnit {
    Bytes,
    Inodes,
}

impl SpaceUnit {
    pub(crate) const ALL: [Self; 2] = [Self::Bytes, Self::Inodes];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

impl Space {
    pub const ZERO: Self = Self::from_bytes(0);

    pub const fn from_bytes(bytes: u64) -> Self {
        Self { bytes, inodes: 0 }
    }

    pub(crate) fn get(self, unit: SpaceUnit) -> u64 {
        match unit {
            SpaceUnit::Bytes => self.bytes,
            SpaceUnit::Inodes => self.inodes,
        }
    }

    pub(crate) fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self { bytes: with(self.bytes, other.bytes), inodes: with(self.inodes, other.inodes) }
    }
}

/// A file system at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FileSystem {
    /// Tells the file systems of one host apart.
    pub device: u64,
    /// A unit whose capacity is 0 has no limit. Btrfs reports no inodes, and some network file systems no size.
    pub capacity: Space,
    pub free: Space,
    /// Whether it holds the pods and their images, so that eviction thresholds apply to it.
    pub holds_pods: bool,
    pub holds_store: bool,
}
