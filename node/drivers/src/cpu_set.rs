//! A set of CPUs in the kernel's cpuset list format, such as `0-3,8`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Maximum CPU ID, which is higher than any Linux build supports. It limits the memory that a parsed range can use.
const CPU_MAX: u32 = 65_535;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CpuSet(BTreeSet<u32>);

impl CpuSet {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.0.iter().copied()
    }

    pub fn union(&self, other: &Self) -> Self {
        Self(&self.0 | &other.0)
    }

    pub fn difference(&self, other: &Self) -> Self {
        Self(&self.0 - &other.0)
    }

    pub fn intersection(&self, other: &Self) -> Self {
        Self(&self.0 & &other.0)
    }

    pub fn intersects(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }
}

impl FromIterator<u32> for CpuSet {
    fn from_iter<T: IntoIterator<Item = u32>>(cpus: T) -> Self {
        Self(cpus.into_iter().collect())
    }
}

/// Text that is not in the cpuset list format.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid CPU list {text:?}: expected a list such as 0-1,4")]
pub struct ParseCpuSetError {
    text: String,
}

impl FromStr for CpuSet {
    type Err = ParseCpuSetError;

    fn from_str(text: &str) -> Result<Self, ParseCpuSetError> {
        let mut cpus = BTreeSet::new();
        let text = text.trim();
        for part in text.split(',').filter(|_| !text.is_empty()) {
            let parse_cpu = |it: &str| it.trim().parse::<u32>().ok().filter(|it| *it <= CPU_MAX);
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            match (parse_cpu(first), parse_cpu(last)) {
                (Some(first), Some(last)) if first <= last => cpus.extend(first..=last),
                _ => return Err(ParseCpuSetError { text: text.to_owned() }),
            }
        }
        Ok(Self(cpus))
    }
}

impl fmt::Display for CpuSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpus: Vec<u32> = self.iter().collect();
        let ranges = cpus.chunk_by(|a, b| a.checked_add(1) == Some(*b)).map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            single => single[0].to_string(),
        });
        f.write_str(&ranges.collect::<Vec<_>>().join(","))
    }
}

impl TryFrom<String> for CpuSet {
    type Error = ParseCpuSetError;

    fn try_from(text: String) -> Result<Self, ParseCpuSetError> {
        text.parse()
    }
}

impl From<CpuSet> for String {
    fn from(set: CpuSet) -> Self {
        set.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_kernel_cpu_lists() {
        for (text, expected) in
            [("0-3,8\n", "0-3,8"), ("3,1,2, 7-7", "1-3,7"), ("0,1", "0-1"), ("\n", "")]
        {
            assert_eq!(text.parse::<CpuSet>().unwrap().to_string(), expected);
        }
        for invalid in ["a", "3-1", "1,,2", "-1", "1-", "0-4000000000", "1-2-3"] {
            assert!(invalid.parse::<CpuSet>().is_err(), "{invalid}");
        }
    }
}
