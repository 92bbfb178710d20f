//! The ImageLocality plugin: prefers nodes that already have the pod's images. Images that few nodes have count less,
//! so that pods do not pile up there.

use crate::plugin::{PendingPod, PerNodeScore, Plugin, PreScoreResult, SCORE_MAX, Score};
use crate::state::node_cache::NodeInfoCache;

const MIB: i64 = 1024 * 1024;
/// A node whose matching images are smaller than this in total scores 0 (Kubernetes' plugins/imagelocality).
const BYTES_MIN: i64 = 23 * MIB;
/// The size per container at which the score reaches its maximum.
const BYTES_MAX: i64 = 1000 * MIB;

pub struct ImageLocality;

impl Plugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

impl Score for ImageLocality {
    /// A node's score is not normalized against the scores of other nodes.
    fn is_absolute(&self) -> bool {
        true
    }

    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        let images = &pod.spec.images;
        if images.iter().all(|it| nodes.n_with_image(*it) == 0) {
            return PreScoreResult::Skip;
        }
        let n_nodes = i64::try_from(nodes.n_nodes()).unwrap_or(i64::MAX).max(1);
        let max_bytes = BYTES_MAX * i64::try_from(images.len()).unwrap_or(1);
        PerNodeScore(Box::new(move |node| {
            let sizes = images.iter().filter_map(|it| {
                let bytes = i128::from(*nodes.images[node].get(it)?);
                Some(bytes * i128::from(nodes.n_with_image(*it)) / i128::from(n_nodes))
            });
            let sum =
                i64::try_from(sizes.sum::<i128>()).unwrap_or(i64::MAX).clamp(BYTES_MIN, max_bytes);
            SCORE_MAX * (sum - BYTES_MIN) / (max_bytes - BYTES_MIN)
        }))
    }
}
