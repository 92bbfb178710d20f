//! Pod volumes: parsing their specs, and creating them on the host.
//!
//! `volume_spec` parses a pod's volumes and rejects unsupported types. `content` builds files from ConfigMaps, Secrets,
//! tokens and the downward API, and `payload` writes a set of files atomically. `host` creates and removes a pod's
//! volumes on this host, and `sub_path` bind-mounts a subPath for a container. `csi`, `file_system` and `iscsi`
//! describe volumes for a CSI driver, the host's `mount` and `iscsiadm`. `local_dir` stores local PVs, whose data
//! outlives pods, `quota` limits their size, and `ownership` applies a pod's fsGroup. `usage` measures volumes. Every
//! file inside a volume is opened through `confined_dir`.

pub mod capture;
pub mod certificate_sources;
pub mod confined_dir;
pub mod content;
pub mod csi;
pub mod file_system;
pub mod frozen_disk;
pub mod host;
pub mod inventory;
pub mod iscsi;
pub mod kubelet_mounts;
pub mod local_dir;
pub mod ownership;
pub mod payload;
pub mod quota;
pub mod reclaim;
pub mod source_error;
pub mod sub_path;
pub mod transfer;
pub mod usage;
pub mod volume_disk;
pub mod volume_spec;
