//! A node's kubelet API, as Prometheus, metrics-server and other kubelet clients expect it on port 10250.
//!
//! This is an HTTP service without a socket. The kactor binary serves it over TLS with the API server's listener code,
//! and the control plane reaches it over the node's control plane connection (`KubeletConnector`). Authentication and
//! authorization are delegated to the control plane (`auth`); the metrics come from the container runtime and from
//! /proc (`sample`, `host_stats`). Reference: kubernetes pkg/kubelet/server and
//! staging/src/k8s.io/kubelet/pkg/apis/stats/v1alpha1.

#![forbid(unsafe_code)]

pub mod auth;
mod configz;
mod disk_usage;
mod error;

pub mod host_stats;
mod image_requests;
pub mod kubelet;
mod listeners;
mod local_streams;
mod logs;
mod metrics;
mod node_logs;
mod pods;
mod reply;
mod request_metrics;
mod route;
mod sample;
mod shared_images;
mod summary;
mod upgrade;
mod volume_requests;
mod volumes;

pub use auth::{ClientCertificate, KubeletPeer};
pub use kubelet::{Kubelet, KubeletDeps, PodListError};
pub use reply::{KubeletBody, KubeletResponse};
