//! Backoff for replacing failed daemon pods, so that a node that rejects them is not retried in a tight loop.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::Timestamp;

const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(15 * 60);

/// The per-node backoff for the DaemonSet's current generation.
#[derive(Debug, Default)]
pub struct FailedPodBackoff {
    generation: i64,
    nodes: BTreeMap<String, NodeBackoff>,
}

#[derive(Debug, Clone, Copy)]
struct NodeBackoff {
    replaced_at: Timestamp,
    delay: Duration,
}

impl FailedPodBackoff {
    /// Checks whether the node's failed pod may be replaced now, or else returns when. The delay doubles each time.
    pub(super) fn try_replace(
        &mut self,
        generation: i64,
        node: &str,
        now: Timestamp,
    ) -> Result<(), Timestamp> {
        if self.generation != generation {
            *self = Self { generation, nodes: BTreeMap::new() };
        }
        self.nodes.retain(|_, it| now.since(it.replaced_at) <= DELAY_MAX * 2);
        let last = self.nodes.get(node).copied();
        if let Some(retry_at) = last.map(|it| it.replaced_at.plus(it.delay)).filter(|it| *it > now)
        {
            return Err(retry_at);
        }
        let delay = last.map_or(DELAY_MIN, |it| (it.delay * 2).min(DELAY_MAX));
        self.nodes.insert(node.to_owned(), NodeBackoff { replaced_at: now, delay });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_and_resets_on_new_generation() {
        let mut backoff = FailedPodBackoff::default();
        let mut check = |generation, node, seconds| {
            let now = Timestamp::from_seconds(seconds);
            backoff.try_replace(generation, node, now).map_err(Timestamp::seconds)
        };
        assert_eq!(check(1, "a", 100), Ok(()));
        assert_eq!(check(1, "a", 100), Err(101));
        assert_eq!(check(1, "a", 101), Ok(()));
        assert_eq!(check(1, "a", 102), Err(103));
        assert_eq!(check(1, "b", 102), Ok(()), "the backoff is per node");
        assert_eq!(check(2, "a", 102), Ok(()), "a new generation resets the backoff");
        assert_eq!(check(2, "a", 102), Err(103));
        assert_eq!(check(2, "a", 5000), Ok(()));
        assert_eq!(check(2, "a", 5000), Err(5001), "old failures are forgotten");
    }
}
