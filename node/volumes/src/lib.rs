//! Volumes: a pure mount plan and the mounts that carry it out.
//!
//! `plan` reads what a pod asks for and refuses by name what this node does not honour; `content` makes files of
//! ConfigMaps, Secrets, tokens and the downward API; `payload` writes a set of files so that a reader sees the
//! old set or the new one, never a mixture; `host` makes and removes a pod's volumes on this host; `sub_path` holds a
//! part of one for a container; `driven` is what a storage driver must be told, `file_system` what the host's `mount` is, `iscsi` its `iscsiadm`; `folder` keeps what outlives pods, `quota` holds it to its size and `ownership` gives it to a pod's group; `usage` measures them. Whoever opens something inside a volume does it by `beneath`.

pub mod beneath;
pub mod content;
pub mod driven;
pub mod file_system;
pub mod folder;
pub mod host;
pub mod iscsi;
pub mod ownership;
pub mod payload;
pub mod plan;
pub mod quota;
pub mod sub_path;
pub mod usage;
