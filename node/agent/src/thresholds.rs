//! What must be left on a host, as a kubelet is told of it: `memory.available<100Mi,nodefs.available<10%`. Pure.
//!
//! Upstream: kubelet `ParseThresholdConfig`, with its signals but those of file systems that no node here has. Images lie on the
//! file system of the pods, so `imagefs` is measured as `nodefs`.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_objects::quantity::Quantity;

use crate::scarce::Resource;

/// Switches eviction off.
pub const NONE: &str = "none";

/// What holds where nobody says otherwise. The kubelet's shares (`nodefs.available<10%,imagefs.available<15%`) suit disks that are
/// the pods' alone; a host here often has other things on a large disk, and would evict with gigabytes to spare.
pub const EVICTION_HARD: &str =
    "memory.available<100Mi,nodefs.available<200Mi,nodefs.inodesFree<2%,pid.available<5%";

/// (name, what runs short)
const SIGNALS: [(&str, Resource); 6] = [
    ("memory.available", Resource::Memory),
    ("nodefs.available", Resource::Storage),
    ("nodefs.inodesFree", Resource::Inodes),
    ("imagefs.available", Resource::Storage),
    ("imagefs.inodesFree", Resource::Inodes),
    ("pid.available", Resource::Pids),
];

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Amount {
    Units(u64),
    /// Of the whole.
    Percent(f64),
}

impl Amount {
    pub fn of(self, capacity: u64) -> u64 {
        match self {
            Self::Units(units) => units,
            Self::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        if let Some(percent) = text.strip_suffix('%') {
            let percent = percent.parse::<f64>().ok().filter(|it| (0.0..=100.0).contains(it));
            return percent
                .map(Self::Percent)
                .ok_or_else(|| format!("{text} is no share: 0% to 100%"));
        }
        let quantity = text.parse::<Quantity>().map_err(|why| format!("{text:?}: {why}"))?;
        u64::try_from(quantity.value())
            .map(Self::Units)
            .map_err(|_| format!("{text} must be positive"))
    }

    /// The kubelet takes a threshold of 0% or 100% for none.
    fn is_without_effect(self) -> bool {
        matches!(self, Self::Percent(it) if it == 0.0 || it == 100.0)
    }
}

/// When less is left, pods go.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Threshold {
    pub signal: &'static str,
    pub resource: Resource,
    pub amount: Amount,
    /// How long a soft threshold may be passed before that; a hard one has none.
    pub grace: Option<Duration>,
    /// So much more is to be free before it is no longer passed.
    pub reclaim: Option<Amount>,
}

/// Of `--eviction-hard`.
pub fn hard(text: &str) -> Result<Vec<Threshold>, String> {
    let mut out = Vec::new();
    for (signal, resource, amount) in entries(text, '<')? {
        let amount = positive(signal, amount)?;
        if !amount.is_without_effect() {
            out.push(Threshold { signal, resource, amount, grace: None, reclaim: None });
        }
    }
    Ok(out)
}

/// Of `--eviction-soft`, with the times of `--eviction-soft-grace-period`.
pub fn soft(text: &str, graces: &str) -> Result<Vec<Threshold>, String> {
    let mut spans = BTreeMap::new();
    for (signal, _, time) in entries(graces, '=')? {
        let span = kactor_quantity::duration::read(time)
            .ok_or_else(|| format!("{time:?} is no time such as 90s or 1m30s"))?;
        spans.insert(signal, span);
    }
    let mut out = hard(text)?;
    for it in &mut out {
        let Some(grace) = spans.get(it.signal) else {
            let signal = it.signal;
            return Err(format!(
                "grace period must be specified for the soft eviction threshold {signal}"
            ));
        };
        it.grace = Some(*grace);
    }
    Ok(out)
}

/// Takes in `--eviction-minimum-reclaim`.
pub fn reclaim(thresholds: &mut [Threshold], text: &str) -> Result<(), String> {
    for (signal, _, amount) in entries(text, '=')? {
        let amount = Amount::parse(amount).map_err(|why| format!("{signal}: {why}"))?;
        for it in thresholds.iter_mut().filter(|it| it.signal == signal) {
            it.reclaim = Some(amount);
        }
    }
    Ok(())
}

/// What the hard thresholds keep of something that the host has so much of.
pub fn kept_free(thresholds: &[Threshold], resource: Resource, capacity: u64) -> u64 {
    let of_it = thresholds.iter().filter(|it| it.resource == resource && it.grace.is_none());
    of_it.map(|it| it.amount.of(capacity)).max().unwrap_or(0)
}

fn positive(signal: &str, text: &str) -> Result<Amount, String> {
    match Amount::parse(text) {
        Ok(Amount::Units(0)) => {
            Err(format!("eviction threshold {signal} must be positive: {text}"))
        }
        other => other.map_err(|why| format!("{signal}: {why}")),
    }
}

type Entry<'a> = (&'static str, Resource, &'a str);

fn entries(text: &str, sign: char) -> Result<Vec<Entry<'_>>, String> {
    let mut out: Vec<Entry<'_>> = Vec::new();
    if text.trim() == NONE {
        return Ok(out);
    }
    for part in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let (name, value) = part
            .split_once(sign)
            .ok_or_else(|| format!("{part:?} is not written as SIGNAL{sign}VALUE"))?;
        let (name, value) = (name.trim(), value.trim());
        let Some((signal, resource)) = SIGNALS.into_iter().find(|it| it.0 == name) else {
            let known = SIGNALS.map(|it| it.0).join(", ");
            return Err(format!("unknown eviction signal {name:?}; there are {known}"));
        };
        if out.iter().any(|it| it.0 == signal) {
            return Err(format!("{signal} is named twice"));
        }
        out.push((signal, resource, value));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_thresholds_are_read_as_a_kubelet_reads_them() {
        let read = |text: &str| {
            let all = hard(text)?;
            Ok::<_, String>(all.iter().map(|it| (it.signal, it.amount)).collect::<Vec<_>>())
        };
        let default = read(EVICTION_HARD).unwrap();
        assert_eq!(default.len(), 4);
        assert_eq!(default[1], ("nodefs.available", Amount::Units(200 << 20)));
        for (text, expected) in [
            ("", vec![]),
            ("none", vec![]),
            ("nodefs.available<0%,pid.available<100%", vec![]),
            ("memory.available<1Gi", vec![("memory.available", Amount::Units(1 << 30))]),
            (
                " imagefs.available<12.5% , pid.available<1k,",
                vec![
                    ("imagefs.available", Amount::Percent(12.5)),
                    ("pid.available", Amount::Units(1000)),
                ],
            ),
        ] {
            assert_eq!(read(text), Ok(expected), "{text}");
        }
        for (text, cause) in [
            ("memory.available", "is not written as SIGNAL<VALUE"),
            ("memory.available=1Gi", "is not written as SIGNAL<VALUE"),
            ("memory<1Gi", "unknown eviction signal \"memory\""),
            ("memory.available<-1Gi", "must be positive"),
            ("memory.available<0", "must be positive"),
            ("memory.available<101%", "0% to 100%"),
            ("memory.available<much", "\"much\": "),
            ("pid.available<1%,pid.available<2%", "pid.available is named twice"),
        ] {
            let refused = read(text).unwrap_err();
            assert!(refused.contains(cause), "{text}: {refused}");
        }
    }

    #[test]
    fn a_soft_threshold_needs_its_time() {
        let text = "memory.available<1Gi";
        for (graces, expected) in [
            ("memory.available=90s", Ok(90)),
            ("memory.available=1h1m30s,pid.available=5s", Ok(3690)),
            ("", Err("grace period must be specified")),
            ("pid.available=5s", Err("grace period must be specified")),
            ("memory.available=90", Err("\"90\" is no time")),
            ("memory.available=", Err("\"\" is no time")),
            ("memory.available=1d", Err("\"1d\" is no time")),
        ] {
            match (soft(text, graces), expected) {
                (Ok(all), Ok(seconds)) => {
                    assert_eq!(all[0].grace, Some(Duration::from_secs(seconds)))
                }
                (Err(why), Err(cause)) => assert!(why.contains(cause), "{graces}: {why}"),
                (other, _) => panic!("{graces}: {other:?}"),
            }
        }
    }

    #[test]
    fn what_hard_thresholds_keep_free_is_the_largest_of_them() {
        let mut all = hard("nodefs.available<10%,imagefs.available<150").unwrap();
        all.extend(soft("nodefs.available<900", "nodefs.available=1m").unwrap());
        for (capacity, expected) in [(1000, 150), (2000, 200)] {
            assert_eq!(kept_free(&all, Resource::Storage, capacity), expected);
        }
        assert_eq!(kept_free(&all, Resource::Memory, 1000), 0);
        reclaim(&mut all, "nodefs.available=5%").unwrap();
        let more: Vec<Option<Amount>> = all.iter().map(|it| it.reclaim).collect();
        let five = Some(Amount::Percent(5.0));
        assert_eq!(more, [five, None, five]);
    }
}
