//! Images as a driver reports them.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, Weak};

use kactor_protocol::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An image that is present on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Image {
    /// Digest of its config: `sha256:…`.
    pub id: String,
    /// Full names: `docker.io/library/busybox:latest`.
    pub tags: Vec<String>,
    /// `docker.io/library/busybox@sha256:…`, for images that were pulled.
    pub digests: Vec<String>,
    pub size_bytes: u64,
    pub config: ImageConfig,
}

impl Image {
    /// Imported images are never garbage-collected, because they cannot be pulled again. Only a pull records a
    /// repository digest. An imported image whose last tag moved to a newer image can be collected.
    pub fn is_pinned(&self) -> bool {
        self.digests.is_empty() && !self.tags.is_empty()
    }
}

/// How far the runtime is with making an image usable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageProgress {
    /// `last_received` is `None` between two layers.
    Downloading {
        received_bytes: u64,
        total_bytes: u64,
        last_received: Option<Timestamp>,
    },
    Unpacking {
        n_unpacked: usize,
        n_layers: usize,
    },
}

/// Holds the hash of a pull's credentials, in a request to the embedded registry.
pub const GRANT_HEADER: &str = "kactor-grant";

/// What another host asks for. Without a digest, it is the image's manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedContent<'a> {
    Imported {
        digest: Option<&'a str>,
    },
    /// For a pull that cannot reach the image's registry.
    Pulled {
        digest: Option<&'a str>,
        grant: &'a str,
    },
    /// For a pull that has got the image's manifest from its registry.
    Layer {
        digest: &'a str,
    },
}

/// This host's answer to another.
#[derive(Debug)]
pub enum Offer {
    Nothing,
    /// This host is itself asking the others, and will know soon.
    Undecided,
    File(SharedFile),
}

#[derive(Debug)]
pub struct SharedFile {
    pub file: File,
    /// The file grows for as long as this has a strong reference.
    pub download: Weak<()>,
    /// The host counts its readers by these references.
    pub reader: Arc<()>,
}

/// The image's default run configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageConfig {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// `uid`, `uid:gid`, `name` or `name:group`; empty is root.
    pub user: String,
    pub working_dir: String,
    pub stop_signal: Option<String>,
    pub labels: BTreeMap<String, String>,
}

/// Registry credentials. `Debug` redacts them.
#[derive(Clone, PartialEq, Eq)]
pub enum RegistryAuth {
    Anonymous,
    Basic { username: String, password: String },
    Bearer { token: String },
}

impl std::fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            RegistryAuth::Anonymous => "Anonymous",
            RegistryAuth::Basic { .. } => "Basic(…)",
            RegistryAuth::Bearer { .. } => "Bearer(…)",
        })
    }
}
