//! Remembers which hosts have asked for an image layer, so that `--embedded-registry` downloads it only once.
//!
//! The log orders hosts that ask at the same time, even through different control hosts. Each then tries those before
//! it. An entry is only a hint, because its host is always asked, so nothing has to be renewed or removed. The records
//! are a fixed number of buckets, which forget their oldest layers.

use kactor_protocol::store::{Key, KeyError};
use kactor_protocol::time::Deadline;
use kactor_protocol::{HostId, fnv};
use serde::{Deserialize, Serialize};

use super::ClusterRecords;
use crate::host::GROUP;

const N_BUCKETS: u64 = 256;
const LAYERS_PER_BUCKET_MAX: usize = 16;
const HOSTS_PER_LAYER_MAX: usize = 6;

/// Where a host goes among those of a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HolderPlace {
    /// It downloads the layer from the registry.
    First,
    /// It is looking for the layer.
    Last,
}

/// The layer that was asked for last is at the end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerBucket {
    layers: Vec<LayerHolders>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LayerHolders {
    digest: String,
    hosts: Vec<HostId>,
}

impl LayerBucket {
    pub(crate) fn with(mut self, digest: &str, host: &HostId, place: HolderPlace) -> Self {
        let known = self.layers.iter().position(|it| it.digest == digest);
        let mut hosts = known.map(|it| self.layers.remove(it).hosts).unwrap_or_default();
        hosts.retain(|it| it != host);
        if hosts.len() >= HOSTS_PER_LAYER_MAX {
            hosts.remove(1); // While the first one downloads, no other can serve the layer.
        }
        match place {
            HolderPlace::First => hosts.insert(0, host.clone()),
            HolderPlace::Last => hosts.push(host.clone()),
        }
        if self.layers.len() >= LAYERS_PER_BUCKET_MAX {
            self.layers.remove(0);
        }
        self.layers.push(LayerHolders { digest: digest.to_owned(), hosts });
        self
    }

    /// A host that waited for a later one could be waiting for itself.
    fn hosts_before(&self, digest: &str, host: &HostId) -> Vec<HostId> {
        let layer = self.layers.iter().filter(|it| it.digest == digest);
        layer.flat_map(|it| &it.hosts).take_while(|it| *it != host).cloned().collect()
    }
}

fn key(digest: &str) -> Result<Key, KeyError> {
    Key::new(GROUP, "layers", "", &(fnv::hash_64(digest.as_bytes()) % N_BUCKETS).to_string())
}

impl ClusterRecords {
    /// Without a quorum the host is not added, and its pull goes on.
    pub async fn add_layer_holder(
        &self,
        digest: &str,
        host: &HostId,
        place: HolderPlace,
        deadline: Deadline,
    ) {
        let has_leader = self.store.leadership().current().leader.is_some();
        let Some(key) = key(digest).ok().filter(|_| has_leader) else { return };
        let add = |it: LayerBucket| it.with(digest, host, place);
        if let Err(error) = self.update_record(key, add, deadline).await {
            tracing::debug!(%host, digest, %error, "failed to record the holder of a layer");
        }
    }

    /// As this replica knows them. They change while the host waits, because a host that asks again moves to the end.
    pub fn layer_holders_before(&self, digest: &str, host: &HostId) -> Vec<HostId> {
        let bucket = key(digest).ok().and_then(|it| self.read_record::<LayerBucket>(&it).ok());
        bucket.unwrap_or_default().hosts_before(digest, host)
    }
}

#[cfg(test)]
mod tests {
    use super::HolderPlace::{First, Last};
    use super::*;

    fn host(name: char) -> HostId {
        HostId::new(name.to_string()).unwrap()
    }

    #[test]
    fn host_tries_the_downloader_first_and_no_later_host() {
        // A capital is a host that has found nobody to serve it.
        for (steps, asker, expected) in [
            ("a", 'a', ""),
            ("abc", 'b', "a"),
            ("abca", 'a', "bc"),
            ("abcC", 'z', "cab"),
            ("abcdefgh", 'h', "adefg"),
            ("abcdefgGhijklm", 'm', "gijkl"),
        ] {
            let bucket = steps.chars().fold(LayerBucket::default(), |bucket, it| {
                let place = if it.is_uppercase() { First } else { Last };
                bucket.with("d", &host(it.to_ascii_lowercase()), place)
            });
            let hosts = bucket.hosts_before("d", &host(asker));
            assert_eq!(String::from_iter(hosts.iter().map(HostId::as_str)), expected, "{steps}");
        }
    }

    #[test]
    fn full_bucket_forgets_the_layer_that_was_asked_for_longest_ago() {
        let digests = (0..LAYERS_PER_BUCKET_MAX).chain([0, 99]).map(|it| it.to_string());
        let bucket =
            digests.fold(LayerBucket::default(), |bucket, it| bucket.with(&it, &host('a'), Last));
        let n_hosts = ["0", "1", "2", "99"].map(|it| bucket.hosts_before(it, &host('z')).len());
        assert_eq!(n_hosts, [1, 0, 1, 1]);
    }
}
