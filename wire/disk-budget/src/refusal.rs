//! The figures with which a volume operation is refused for lack of space.

use std::{fmt, io};

use crate::space::{Space, SpaceUnit};

/// All amounts are in `unit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceRefusal {
    pub unit: SpaceUnit,
    /// What the operation has yet to write.
    pub needed: u64,
    pub free: u64,
    /// What other operations have yet to write.
    pub reserved_by_others: u64,
    pub kept_free: u64,
    /// `None` if it was not measured.
    pub held_by_trash: Option<u64>,
}

impl SpaceRefusal {
    /// Measuring the trash reads all its directories, so callers do that only after a refusal.
    pub fn with_trash(self, trash: Space) -> Self {
        Self { held_by_trash: Some(trash.get(self.unit)), ..self }
    }
}

impl fmt::Display for SpaceRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, divisor): (&str, u64) = match self.unit {
            SpaceUnit::Bytes => ("MiB", 1 << 20),
            SpaceUnit::Inodes => ("inodes", 1),
        };
        // Only the free space is rounded down, so that the figures never appear to fit.
        let free = self.free / divisor;
        let [needed, reserved, kept, trash] =
            [self.needed, self.reserved_by_others, self.kept_free, self.held_by_trash.unwrap_or(0)]
                .map(|it| it.div_ceil(divisor));
        write!(f, "not enough disk space: {needed} {unit} needed, {free} {unit} free, of which ")?;
        if reserved > 0 {
            write!(f, "other volume operations have reserved {reserved} {unit} and ")?;
        }
        write!(f, "{kept} {unit} must stay free")?;
        if trash > 0 {
            write!(f, "; the trash holds {trash} {unit}, which `kactor volume list` shows")?;
        }
        Ok(())
    }
}

impl std::error::Error for SpaceRefusal {}

impl From<SpaceRefusal> for io::Error {
    fn from(refusal: SpaceRefusal) -> Self {
        Self::new(io::ErrorKind::StorageFull, refusal)
    }
}
