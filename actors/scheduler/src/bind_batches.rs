//! Decides which bindings share a transaction.

use std::time::Duration;

use crate::scheduler::BindRequest;

/// If bindings to at least this many nodes are ready at once, they share transactions. Otherwise each node has its own
/// transaction, and so its own trace.
const NODE_BACKLOG_MIN: usize = 8;
/// Maximum number of bindings in a transaction for several nodes.
const SHARED_BATCH_MAX: usize = 32;

/// The bindings of one transaction, and the start time of the step that produced the first of them.
pub(crate) type BindBatch = (Vec<BindRequest>, Duration);

/// Combines the batches of different nodes, because a log entry costs about as much as a binding.
pub(crate) fn merge_batches(mut batches: Vec<BindBatch>) -> Vec<BindBatch> {
    if batches.len() >= NODE_BACKLOG_MIN {
        batches.dedup_by(|(next, _), (merged, _)| {
            // An extender writes the binding itself, and a slow webhook of one namespace must not delay the others.
            let can_merge = merged.len() + next.len() <= SHARED_BATCH_MAX
                && merged
                    .iter()
                    .chain(&*next)
                    .all(|it| it.pod.namespace() == next[0].pod.namespace())
                && merged[0].binder.is_none()
                && next[0].binder.is_none();
            if can_merge {
                merged.append(next);
            }
            can_merge
        });
    }
    batches
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;
    use serde_json::Value;

    use super::*;

    #[test]
    fn merges_whole_nodes_and_only_in_a_backlog() {
        let request = BindRequest {
            pod: key_of("pod/a"),
            uid: "u".into(),
            node: "n".into(),
            body: Value::Null,
            allocation: None,
            binder: None,
        };
        let merge = |sizes: &[usize]| -> Vec<usize> {
            let batches = sizes.iter().map(|it| (vec![request.clone(); *it], Duration::ZERO));
            merge_batches(batches.collect()).iter().map(|it| it.0.len()).collect()
        };
        assert_eq!(merge(&[1; 7]), [1; 7]);
        assert_eq!(merge(&[1, 1, 29, 2, 64, 1, 1, 1]), [31, 2, 64, 3]);
    }
}
