//! Eviction thresholds in the kubelet's syntax: `memory.available<100Mi,nodefs.available<10%`.
//!
//! Upstream: kubelet `ParseThresholdConfig`, with the same signals except those for file systems that kactor nodes do
//! not have. Images share the pods' file system, so `imagefs` is measured as `nodefs`.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_disk_budget::{FileSystem, Ladder, Space};
use kactor_model::quantity::{Quantity, QuantityError};

use crate::eviction::eviction_resource::EvictionResource;

/// The flag value that disables eviction.
pub const NONE: &str = "none";

/// The default hard thresholds. The kubelet's percentages (`nodefs.available<10%,imagefs.available<15%`) suit disks
/// dedicated to pods. A kactor host often shares a large disk with other data, and would evict with gigabytes to spare.
pub const EVICTION_HARD: &str =
    "memory.available<100Mi,nodefs.available<200Mi,nodefs.inodesFree<2%,pid.available<5%";

/// The eviction signals and the resource that each one measures.
const SIGNALS: [(&str, EvictionResource); 6] = [
    ("memory.available", EvictionResource::Memory),
    ("nodefs.available", EvictionResource::Storage),
    ("nodefs.inodesFree", EvictionResource::Inodes),
    ("imagefs.available", EvictionResource::Storage),
    ("imagefs.inodesFree", EvictionResource::Inodes),
    ("pid.available", EvictionResource::Pids),
];

/// An invalid value of an eviction flag.
#[derive(Debug, thiserror::Error)]
pub enum ThresholdError {
    #[error("invalid entry {entry:?}: expected SIGNAL{separator}VALUE")]
    InvalidEntry { entry: String, separator: char },
    #[error(
        "unknown eviction signal {name:?}; valid signals are {}",
        SIGNALS.map(|it| it.0).join(", ")
    )]
    UnknownSignal { name: String },
    #[error("{signal} is specified twice")]
    DuplicateSignal { signal: &'static str },
    #[error("{signal}: {source}")]
    InvalidValue { signal: &'static str, source: ThresholdValueError },
    #[error("eviction threshold {signal} must be positive: {text}")]
    Zero { signal: &'static str, text: String },
    #[error("invalid duration {text:?}: expected a value such as 90s or 1m30s")]
    InvalidDuration { text: String },
    #[error("grace period must be specified for the soft eviction threshold {signal}")]
    NoGracePeriod { signal: &'static str },
}

/// An amount that is neither a quantity nor a percentage.
#[derive(Debug, thiserror::Error)]
pub enum ThresholdValueError {
    #[error("invalid percentage {text}: expected 0% to 100%")]
    Percentage { text: String },
    #[error("{text:?}: {source}")]
    Quantity { text: String, source: QuantityError },
    #[error("{text} must be positive")]
    Negative { text: String },
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ThresholdValue {
    Units(u64),
    /// A percentage of the capacity.
    Percent(f64),
}

impl ThresholdValue {
    pub fn resolve(self, capacity: u64) -> u64 {
        match self {
            Self::Units(units) => units,
            Self::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
        }
    }

    fn parse(text: &str) -> Result<Self, ThresholdValueError> {
        if let Some(percent) = text.strip_suffix('%') {
            let percent = percent.parse::<f64>().ok().filter(|it| (0.0..=100.0).contains(it));
            return percent
                .map(Self::Percent)
                .ok_or_else(|| ThresholdValueError::Percentage { text: text.to_owned() });
        }
        let quantity = text
            .parse::<Quantity>()
            .map_err(|source| ThresholdValueError::Quantity { text: text.to_owned(), source })?;
        u64::try_from(quantity.value())
            .map(Self::Units)
            .map_err(|_| ThresholdValueError::Negative { text: text.to_owned() })
    }

    /// The kubelet treats a threshold of 0% or 100% as disabled.
    fn is_disabled(self) -> bool {
        matches!(self, Self::Percent(it) if it == 0.0 || it == 100.0)
    }
}

/// Pods are evicted when less than this is available.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct EvictionThreshold {
    pub signal: &'static str,
    pub resource: EvictionResource,
    pub amount: ThresholdValue,
    /// How long a soft threshold must stay crossed before eviction; `None` for a hard one.
    pub grace_period: Option<Duration>,
    /// The minimum reclaim: how much more must be available before the threshold counts as resolved.
    pub min_reclaim: Option<ThresholdValue>,
}

/// Parses `--eviction-hard`.
pub fn parse_hard(text: &str) -> Result<Vec<EvictionThreshold>, ThresholdError> {
    let mut thresholds = Vec::new();
    for (signal, resource, amount) in parse_entries(text, '<')? {
        let amount = parse_positive_value(signal, amount)?;
        if !amount.is_disabled() {
            thresholds.push(EvictionThreshold {
                signal,
                resource,
                amount,
                grace_period: None,
                min_reclaim: None,
            });
        }
    }
    Ok(thresholds)
}

/// Parses `--eviction-soft` together with `--eviction-soft-grace-period`.
pub fn parse_soft(
    text: &str,
    grace_periods: &str,
) -> Result<Vec<EvictionThreshold>, ThresholdError> {
    let mut periods = BTreeMap::new();
    for (signal, _, duration) in parse_entries(grace_periods, '=')? {
        let period = kactor_model::quantity::duration::parse(duration)
            .ok_or_else(|| ThresholdError::InvalidDuration { text: duration.to_owned() })?;
        periods.insert(signal, period);
    }
    let mut thresholds = parse_hard(text)?;
    for it in &mut thresholds {
        let grace =
            periods.get(it.signal).ok_or(ThresholdError::NoGracePeriod { signal: it.signal })?;
        it.grace_period = Some(*grace);
    }
    Ok(thresholds)
}

/// Parses `--eviction-minimum-reclaim` into `thresholds`.
pub fn apply_minimum_reclaim(
    thresholds: &mut [EvictionThreshold],
    text: &str,
) -> Result<(), ThresholdError> {
    for (signal, _, amount) in parse_entries(text, '=')? {
        let amount = ThresholdValue::parse(amount)
            .map_err(|source| ThresholdError::InvalidValue { signal, source })?;
        for it in thresholds.iter_mut().filter(|it| it.signal == signal) {
            it.min_reclaim = Some(amount);
        }
    }
    Ok(())
}

/// Returns the largest hard threshold of a resource with this capacity.
pub fn hard_threshold(
    thresholds: &[EvictionThreshold],
    resource: EvictionResource,
    capacity: u64,
) -> u64 {
    let matching =
        thresholds.iter().filter(|it| it.resource == resource && it.grace_period.is_none());
    matching.map(|it| it.amount.resolve(capacity)).max().unwrap_or(0)
}

/// Returns the levels of free space of a file system on a node with these thresholds.
pub fn disk_ladder(thresholds: &[EvictionThreshold], disk: FileSystem) -> Ladder {
    let highest_level = |resource: EvictionResource, capacity: u64| {
        let level = |it: &EvictionThreshold| {
            let min_reclaim = it.min_reclaim.map_or(0, |it| it.resolve(capacity));
            it.amount.resolve(capacity).saturating_add(min_reclaim)
        };
        thresholds.iter().filter(|it| it.resource == resource).map(level).max().unwrap_or(0)
    };
    let bytes = highest_level(EvictionResource::Storage, disk.capacity.bytes);
    let inodes = highest_level(EvictionResource::Inodes, disk.capacity.inodes);
    Ladder { disk, eviction: Space { bytes, inodes } }
}

fn parse_positive_value(
    signal: &'static str,
    text: &str,
) -> Result<ThresholdValue, ThresholdError> {
    match ThresholdValue::parse(text) {
        Ok(ThresholdValue::Units(0)) => Err(ThresholdError::Zero { signal, text: text.to_owned() }),
        other => other.map_err(|source| ThresholdError::InvalidValue { signal, source }),
    }
}

type SignalEntry<'a> = (&'static str, EvictionResource, &'a str);

fn parse_entries(text: &str, separator: char) -> Result<Vec<SignalEntry<'_>>, ThresholdError> {
    let mut entries: Vec<SignalEntry<'_>> = Vec::new();
    if text.trim() == NONE {
        return Ok(entries);
    }
    for entry in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let (name, value) = entry
            .split_once(separator)
            .ok_or_else(|| ThresholdError::InvalidEntry { entry: entry.to_owned(), separator })?;
        let (name, value) = (name.trim(), value.trim());
        let Some((signal, resource)) = SIGNALS.into_iter().find(|it| it.0 == name) else {
            return Err(ThresholdError::UnknownSignal { name: name.to_owned() });
        };
        if entries.iter().any(|it| it.0 == signal) {
            return Err(ThresholdError::DuplicateSignal { signal });
        }
        entries.push((signal, resource, value));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hard_thresholds_like_kubelet() {
        let parse_signals = |text: &str| {
            let thresholds = parse_hard(text).map_err(|it| it.to_string())?;
            Ok::<_, String>(thresholds.iter().map(|it| (it.signal, it.amount)).collect::<Vec<_>>())
        };
        let default = parse_signals(EVICTION_HARD).unwrap();
        assert_eq!(default.len(), 4);
        let ladder_level = ThresholdValue::Units(kactor_disk_budget::EVICTION_BYTES);
        assert_eq!(default[1], ("nodefs.available", ladder_level));
        for (text, expected) in [
            ("", vec![]),
            ("none", vec![]),
            ("nodefs.available<0%,pid.available<100%", vec![]),
            ("memory.available<1Gi", vec![("memory.available", ThresholdValue::Units(1 << 30))]),
            (
                " imagefs.available<12.5% , pid.available<1k,",
                vec![
                    ("imagefs.available", ThresholdValue::Percent(12.5)),
                    ("pid.available", ThresholdValue::Units(1000)),
                ],
            ),
        ] {
            assert_eq!(parse_signals(text), Ok(expected), "{text}");
        }
        for (text, cause) in [
            ("memory.available", "expected SIGNAL<VALUE"),
            ("memory.available=1Gi", "expected SIGNAL<VALUE"),
            ("memory<1Gi", "unknown eviction signal \"memory\""),
            ("memory.available<-1Gi", "must be positive"),
            ("memory.available<0", "must be positive"),
            ("memory.available<101%", "0% to 100%"),
            ("memory.available<much", "\"much\": "),
            ("pid.available<1%,pid.available<2%", "pid.available is specified twice"),
        ] {
            let error = parse_signals(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn soft_threshold_requires_grace_period() {
        let text = "memory.available<1Gi";
        for (grace_periods, expected) in [
            ("memory.available=90s", Ok(90)),
            ("memory.available=1h1m30s,pid.available=5s", Ok(3690)),
            ("", Err("grace period must be specified")),
            ("pid.available=5s", Err("grace period must be specified")),
            ("memory.available=90", Err("invalid duration \"90\"")),
            ("memory.available=", Err("invalid duration \"\"")),
            ("memory.available=1d", Err("invalid duration \"1d\"")),
        ] {
            match (parse_soft(text, grace_periods), expected) {
                (Ok(thresholds), Ok(seconds)) => {
                    assert_eq!(thresholds[0].grace_period, Some(Duration::from_secs(seconds)))
                }
                (Err(reason), Err(cause)) => {
                    assert!(reason.to_string().contains(cause), "{grace_periods}: {reason}")
                }
                (other, _) => panic!("{grace_periods}: {other:?}"),
            }
        }
    }

    #[test]
    fn largest_hard_threshold_applies() {
        let mut thresholds = parse_hard("nodefs.available<10%,imagefs.available<150").unwrap();
        thresholds.extend(parse_soft("nodefs.available<900", "nodefs.available=1m").unwrap());
        for (capacity, expected) in [(1000, 150), (2000, 200)] {
            assert_eq!(hard_threshold(&thresholds, EvictionResource::Storage, capacity), expected);
        }
        assert_eq!(hard_threshold(&thresholds, EvictionResource::Memory, 1000), 0);
        apply_minimum_reclaim(&mut thresholds, "nodefs.available=5%").unwrap();
        let min_reclaims: Vec<Option<ThresholdValue>> =
            thresholds.iter().map(|it| it.min_reclaim).collect();
        let five_percent = Some(ThresholdValue::Percent(5.0));
        assert_eq!(min_reclaims, [five_percent, None, five_percent]);
    }

    #[test]
    fn trash_gives_up_space_before_pods_are_evicted() {
        const GIB: u64 = 1 << 30;
        for (thresholds, holds_pods, (size, available), (inodes, available_inodes), expected) in [
            ("none", true, (50, 2), (100, 50), false),
            ("none", true, (50, 1), (100, 50), true),
            ("none", true, (1000, 3), (0, 0), false),
            ("none", true, (50, 40), (100, 1), true),
            ("nodefs.available<20%", true, (50, 10), (100, 50), true),
            ("nodefs.available<20%", false, (50, 10), (100, 50), false),
            ("nodefs.inodesFree<10%", true, (50, 40), (100, 11), true),
        ] {
            let capacity = Space { bytes: size * GIB, inodes };
            let free = Space { bytes: available * GIB, inodes: available_inodes };
            let disk = FileSystem { capacity, free, holds_pods, ..FileSystem::default() };
            assert_eq!(
                disk_ladder(&parse_hard(thresholds).unwrap(), disk).must_trash_give_way(),
                expected,
                "{disk:?}"
            );
        }
    }
}
