//! Multi-host clusters in network namespaces, under crashes, partitions and slow hosts. Needs root.
//! `KACTOR_CLUSTER_FULL=1` runs each scenario at full length.

mod addresses;
mod certificates;
mod checker;
mod failover;
mod full_tunnel;
mod hosts;
mod imported_images;
mod ingress_proxy;
mod join_addresses;
mod joining;
mod nat;
mod pod_paths;
mod private_network;
mod random_faults;
mod reboots;
mod recovery;
mod released_version;
mod roles;
mod scenarios;
mod service;
mod shared_layers;
mod slow_network;
mod two_hosts;
mod upgrade_command;
mod upgrades;
mod vitals;
mod workers;
mod workload;
