//! The first ten minutes on a laptop: `kactor cluster`, hosts without real root, `sudo`, and the ways to load an image.
//!
//! Needs root, kubectl and the Debian packages busybox-static, passt, uidmap, skopeo and docker-registry.

mod addresses;
mod build_tools;
mod changes;
mod contexts;
mod dns;
mod images;
mod kind;
mod lifecycle;
mod machine;
mod ports;
mod rootless;
mod saved;
