//! The `Driver` trait for container runtimes and the hollow (simulated) driver.
//!
//! A runtime driver runs containers on this host and knows nothing about Pod objects, volumes or networks. The node
//! agent passes it fully resolved specs (`spec`), sets up the sandbox's network namespace itself, and reads back
//! `status`. Every driver passes the tests in `tests/driver-suite`. A driver never ignores an unsupported field: it
//! returns an error that names the field.

#![forbid(unsafe_code)]

pub mod capabilities;
pub mod cgroups;
pub mod cpu_set;
pub mod cri_log;
pub mod devices;
pub mod driver;
pub mod error;
pub mod event;
pub mod features;
pub mod freeze_gate;
pub mod hollow;
pub mod image;
pub mod interned;
pub mod memory_controls;
pub mod session;
pub mod session_pipes;
pub mod spec;
pub mod status;
pub mod topology;
pub mod usage_counters;
pub mod validation;

pub use cpu_set::{CpuSet, ParseCpuSetError};
pub use driver::Driver;
pub use error::DriverError;
pub use event::{DriverEvent, DriverEventPublisher, DriverEventReceiver};
pub use features::Features;
pub use freeze_gate::{FreezeGate, PodAccess};
pub use image::{Image, ImageConfig, RegistryAuth};
pub use session::{
    AttachSpec, ExecExit, ExecOutput, ExecSession, ExecSpec, OnDrop, SessionWindow, WindowSize,
};
pub use spec::{
    AppArmorProfile, Capabilities, CgroupLimits, ContainerId, ContainerSpec, DeviceNode, IpcMode,
    Mount, MountSource, NetworkMode, PidMode, Propagation, QosCgroup, SandboxId, SandboxSpec,
    Seccomp, Security, SelinuxLabel, Stdin, Terminal,
};
pub use status::{
    ContainerState, ContainerStats, ContainerStatus, ContainerUser, ExitReason, SandboxState,
    SandboxStatus,
};
