//! The first ten minutes on a laptop: `kactor cluster`, hosts without real root, `sudo`, and the ways to load an image.
//!
//! Needs root, kubectl and the Debian packages busybox-static, passt, uidmap, skopeo and docker-registry.

mod build_tools;
mod contexts;
mod images;
mod lifecycle;
mod machine;
mod ports;
mod rootless;
