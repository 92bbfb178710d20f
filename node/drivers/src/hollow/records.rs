//! What the hollow driver holds for a sandbox and for a container.
//!
//! One host can simulate 150,000 pods. The fields that name a pod are taken out of its specs, so that the rest is equal
//! in all replicas and is stored once.

use std::mem::take;
use std::net::IpAddr;
use std::path::PathBuf;

use kactor_protocol::Timestamp;

use crate::interned::Interned;
use crate::spec::{ContainerId, ContainerSpec, Mount, SandboxId, SandboxSpec};
use crate::status::{ContainerState, ContainerStatus, SandboxState, SandboxStatus};

pub(super) struct SandboxRecord {
    /// Has no ID, name and hostname.
    shared_spec: Interned<SandboxSpec>,
    name: String,
    hostname: String,
    created: Timestamp,
    pub state: SandboxState,
    pub addresses: Vec<IpAddr>,
    /// Sorted by name, then attempt.
    pub containers: Vec<ContainerRecord>,
}

impl SandboxRecord {
    pub fn new(mut spec: SandboxSpec, addresses: Vec<IpAddr>, created: Timestamp) -> Self {
        spec.id.0 = String::new();
        Self {
            name: take(&mut spec.name),
            hostname: take(&mut spec.hostname),
            shared_spec: Interned::new(spec),
            created,
            state: SandboxState::Ready,
            addresses,
            containers: Vec::new(),
        }
    }

    pub fn status(&self, id: &SandboxId) -> SandboxStatus {
        SandboxStatus {
            spec: SandboxSpec {
                id: id.clone(),
                name: self.name.clone(),
                hostname: self.hostname.clone(),
                ..SandboxSpec::clone(&self.shared_spec)
            },
            state: self.state,
            created: self.created,
            netns: None,
            addresses: self.addresses.clone(),
            containers: self.containers.iter().map(ContainerRecord::status).collect(),
        }
    }
}

pub(super) struct ContainerRecord {
    /// Has no ID, mounts and log path. It has no environment either, which no process reads and which grows with the
    /// number of Services.
    pub shared_spec: Interned<ContainerSpec>,
    pub id: ContainerId,
    /// Shared one by one, because the service account token's volume has a random name.
    mounts: Vec<Interned<Mount>>,
    log_path: PathBuf,
    image_id: Interned<String>,
    created: Timestamp,
    pub state: ContainerState,
}

impl ContainerRecord {
    pub fn new(spec: &ContainerSpec, image_id: String, created: Timestamp) -> Self {
        let no_id =
            ContainerId { sandbox: SandboxId(String::new()), name: String::new(), attempt: 0 };
        Self {
            shared_spec: Interned::new(ContainerSpec {
                id: no_id,
                env: Vec::new(),
                mounts: Vec::new(),
                log_path: PathBuf::new(),
                ..spec.clone()
            }),
            id: spec.id.clone(),
            mounts: spec.mounts.iter().cloned().map(Interned::new).collect(),
            log_path: spec.log_path.clone(),
            image_id: Interned::new(image_id),
            created,
            state: ContainerState::Created,
        }
    }

    pub fn spec(&self) -> ContainerSpec {
        ContainerSpec {
            id: self.id.clone(),
            mounts: self.mounts.iter().map(|it| Mount::clone(it)).collect(),
            log_path: self.log_path.clone(),
            ..ContainerSpec::clone(&self.shared_spec)
        }
    }

    fn status(&self) -> ContainerStatus {
        let id = &self.id;
        ContainerStatus {
            spec: self.spec(),
            runtime_id: format!("{}://{}-{}-{}", super::NAME, id.sandbox, id.name, id.attempt),
            image_id: String::clone(&self.image_id),
            created: self.created,
            state: self.state.clone(),
            warnings: Vec::new(),
            user: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_share_their_specs_and_report_their_own() {
        let replica = |name: &str| {
            let sandbox = SandboxSpec::new(name, "d", name);
            let id =
                ContainerId { sandbox: sandbox.id.clone(), name: "app".to_owned(), attempt: 1 };
            let container = ContainerSpec::new(id, "image", name);
            let mut record = SandboxRecord::new(sandbox.clone(), Vec::new(), Timestamp(1));
            record.containers.push(ContainerRecord::new(&container, String::new(), Timestamp(2)));
            let status = record.status(&sandbox.id);
            assert_eq!((&status.spec, &status.containers[0].spec), (&sandbox, &container));
            record
        };
        let (a, b) = (replica("a"), replica("b"));
        assert!(std::ptr::eq(&*a.shared_spec, &*b.shared_spec));
        assert!(std::ptr::eq(&*a.containers[0].shared_spec, &*b.containers[0].shared_spec));
    }
}
