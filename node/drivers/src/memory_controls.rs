//! A container's memory protection, throttling and swap limit, which only cgroup v2 has.

use serde::{Deserialize, Serialize};

/// The cgroup v2 file that limits swap.
pub const SWAP_MAX_FILE: &str = "memory.swap.max";

/// The values that a node derives from a container's memory request. The defaults are no protection, no throttling and
/// no swap.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryControls {
    /// The request that the other values were derived from. It shows when they must be updated.
    pub request_bytes: u64,
    /// Memory that the kernel never reclaims.
    pub min_bytes: u64,
    /// Memory that the kernel reclaims only if nothing unprotected is left.
    pub low_bytes: u64,
    /// The usage above which the container is throttled.
    pub high_bytes: Option<u64>,
    pub swap_max_bytes: u64,
}

impl MemoryControls {
    /// Returns the cgroup files with their contents. Defaults are included, so that a resize clears earlier values.
    pub fn files(&self, has_swap_accounting: bool) -> Vec<(&'static str, String)> {
        let mut files = vec![
            ("memory.min", self.min_bytes.to_string()),
            ("memory.low", self.low_bytes.to_string()),
            ("memory.high", self.high_bytes.map_or_else(|| "max".to_owned(), |it| it.to_string())),
        ];
        if has_swap_accounting {
            files.push((SWAP_MAX_FILE, self.swap_max_bytes.to_string()));
        }
        files
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::cgroups::Hierarchy;
    use crate::spec::CgroupLimits;

    const CONTROLS: MemoryControls = MemoryControls {
        request_bytes: 1,
        min_bytes: 2,
        low_bytes: 3,
        high_bytes: Some(4),
        swap_max_bytes: 5,
    };

    #[test]
    fn resize_sets_and_clears_cgroup_files() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(SWAP_MAX_FILE), "max").unwrap();
        for (controls, expected) in [
            (Some(CONTROLS), ["2", "3", "4", "5"]),
            (None, ["2", "3", "4", "5"]),
            (Some(MemoryControls::default()), ["0", "0", "max", "0"]),
        ] {
            let limits =
                CgroupLimits { memory_controls: controls.map(Box::new), ..CgroupLimits::default() };
            Hierarchy::V2(root.path().to_owned()).update("/", &limits).unwrap();
            let actual = ["memory.min", "memory.low", "memory.high", SWAP_MAX_FILE]
                .map(|it| fs::read_to_string(root.path().join(it)).unwrap());
            assert_eq!(actual, expected);
        }
    }
}
