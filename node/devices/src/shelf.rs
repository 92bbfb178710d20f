//! What plugins have at the moment, and which of it a container may get. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Of one resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    pub capacity: u64,
    /// Unhealthy devices are not among these.
    pub allocatable: u64,
}

/// By resource.
pub type Counts = BTreeMap<String, Count>;

/// The devices of one resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Shelf {
    /// With whether it is well.
    devices: BTreeMap<String, bool>,
    /// Since when its plugin is away.
    gone: Option<Duration>,
}

impl Shelf {
    /// The plugin lists all that it has.
    pub fn list(&mut self, devices: BTreeMap<String, bool>) {
        *self = Self { devices, gone: None };
    }

    /// The plugin went. Its devices are there for a while, but nobody gets them.
    pub fn lose(&mut self, now: Duration) {
        self.devices.values_mut().for_each(|it| *it = false);
        self.gone = Some(now);
    }

    pub fn count(&self, now: Duration, gone_after: Duration) -> Count {
        if self.gone.is_some_and(|it| now.saturating_sub(it) >= gone_after) {
            return Count::default();
        }
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        Count { capacity: count(self.devices.len()), allocatable: count(self.healthy().count()) }
    }

    pub fn healthy(&self) -> impl Iterator<Item = &String> {
        self.devices.iter().filter(|(_, is_well)| **is_well).map(|(id, _)| id)
    }

    /// What a container may get that needs `count`: `taken` is others', `shared` was an init container's of the same pod and is
    /// used again.
    pub fn offer(
        &self,
        resource: &str,
        count: usize,
        taken: &BTreeSet<String>,
        shared: &BTreeSet<String>,
    ) -> Result<Offer, String> {
        let healthy: BTreeSet<&String> = self.healthy().collect();
        if healthy.is_empty() {
            return Err(format!(
                "no healthy devices present; cannot allocate unhealthy devices {resource}"
            ));
        }
        let again = shared.iter().filter(|it| healthy.contains(it)).take(count);
        let again: BTreeSet<String> = again.cloned().collect();
        let free = healthy.into_iter().filter(|it| !taken.contains(*it) && !again.contains(*it));
        let free: BTreeSet<String> = free.cloned().collect();
        let needed = count - again.len();
        if free.len() < needed {
            return Err(format!(
                "requested number of devices unavailable for {resource}. Requested: {needed}, Available: {}",
                free.len()
            ));
        }
        Ok(Offer { again, free, count })
    }
}

/// Enough devices to choose from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Offer {
    /// These it gets.
    pub again: BTreeSet<String>,
    pub free: BTreeSet<String>,
    pub count: usize,
}

impl Offer {
    /// The plugin's preferences come first.
    pub fn choose(self, preferred: &[String]) -> BTreeSet<String> {
        let Self { again: mut chosen, free, count } = self;
        let preferred = preferred.iter().filter(|it| free.contains(*it));
        for it in preferred.chain(&free) {
            if chosen.len() >= count {
                break;
            }
            chosen.insert(it.clone());
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &str) -> BTreeSet<String> {
        ids.split_whitespace().map(str::to_owned).collect()
    }

    /// `a` is well, `!a` is not.
    fn shelf(devices: &str) -> Shelf {
        let mut shelf = Shelf::default();
        let devices = devices.split_whitespace();
        let devices =
            devices.map(|it| (it.trim_start_matches('!').to_owned(), !it.starts_with('!')));
        shelf.list(devices.collect());
        shelf
    }

    #[test]
    fn a_plugin_that_went_leaves_nothing_to_get_and_after_a_while_nothing_at_all() {
        let mut it = shelf("a b !c");
        let count = |it: &Shelf, at: u64| {
            let count = it.count(Duration::from_secs(at), Duration::from_secs(300));
            (count.capacity, count.allocatable)
        };
        assert_eq!(count(&it, 0), (3, 2));
        it.lose(Duration::from_secs(10));
        assert_eq!((count(&it, 309), count(&it, 310)), ((3, 0), (0, 0)));
        it.list([("a".to_owned(), true)].into());
        assert_eq!(count(&it, 999), (1, 1));
    }

    #[test]
    fn a_container_gets_what_is_free_and_well() {
        for (taken, shared, count, preferred, expected) in [
            ("", "", 2, "", Ok("a b")),
            ("", "", 2, "c x b", Ok("b c")),
            ("a", "", 2, "a", Ok("b c")),
            ("a", "a", 2, "c", Ok("a c")),
            ("a b", "a b", 1, "", Ok("a")),
            ("a b", "", 2, "", Err("Requested: 2, Available: 1")),
        ] {
            let offer = shelf("a b c !d").offer("x.y/z", count, &set(taken), &set(shared));
            let preferred: Vec<String> = preferred.split_whitespace().map(str::to_owned).collect();
            match (offer.map(|it| it.choose(&preferred)), expected) {
                (Ok(chosen), Ok(expected)) => assert_eq!(chosen, set(expected), "{taken} {shared}"),
                (Err(why), Err(expected)) => assert!(why.ends_with(expected), "{why}"),
                (got, expected) => panic!("{got:?} instead of {expected:?}"),
            }
        }
        let why = shelf("!a").offer("x.y/z", 1, &set(""), &set("")).unwrap_err();
        assert_eq!(why, "no healthy devices present; cannot allocate unhealthy devices x.y/z");
    }
}
