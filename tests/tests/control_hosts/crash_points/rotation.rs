//! Crash-point tests of `kactor rotate`. A key or CA rotation is interrupted at a file operation, by a kill or a full
//! disk. Running the commands again must then complete it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_tests::harness::NodeRuntime;
use kactor_tests::harness::intercept::{InterceptHook, Interceptor};

use super::host::CrashHost;
use super::operations::{CrashOperation, hook_after_armed, is_ready};
use crate::backup::stdout_of;
use crate::control_hosts::ca_rotation::{copy_kubeconfig, wait_for_code};
use crate::control_hosts::key_rotation::RotationFixture;

const COMMANDS: [&[&str]; 2] = [&["rotate", "secrets-key"], &["rotate", "token-key"]];
const CA_COMMANDS: [&[&str]; 2] = [&["rotate", "ca"], &["rotate", "ca", "--revoke-old"]];

pub struct KeyRotation {
    host: CrashHost,
    fixture: RotationFixture,
}

impl KeyRotation {
    pub fn new() -> Self {
        Self::after(&[])
    }

    /// Starts each run from the state after these commands.
    fn after(commands: &[&[&str]]) -> Self {
        let mut host = CrashHost::new("host-a", NodeRuntime::None, &[]);
        host.up(&[]).unwrap();
        let fixture = RotationFixture::create(&host.cluster);
        for command in commands {
            stdout_of(host.cluster.kactor(command));
        }
        host.save();
        Self { host, fixture }
    }
}

impl CrashOperation for KeyRotation {
    fn reset(&mut self) -> Result<(), String> {
        self.host.reset();
        Ok(())
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        run_commands(&mut self.host, &COMMANDS, hook)
    }

    fn check(&mut self) -> Result<(), String> {
        self.host.up(&[])?;
        let cluster = &self.host.cluster;
        self.fixture.assert_intact(cluster);
        for command in COMMANDS {
            stdout_of(cluster.kactor(command));
        }
        stdout_of(cluster.kactor(&["rotate", "token-key", "--revoke-old", "--force"]));
        self.host.up(&[])?;
        self.fixture.assert_rotated_and_revoked(&self.host.cluster);
        Ok(())
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.host
    }
}

pub struct CaRotation {
    keys: KeyRotation,
    old_kubeconfig: PathBuf,
}

impl CaRotation {
    pub fn new() -> Self {
        // Rotate the Secrets key first, so that the CA rotation has to re-encrypt it.
        let keys = KeyRotation::after(&COMMANDS[..1]);
        Self { old_kubeconfig: copy_kubeconfig(&keys.host.cluster), keys }
    }
}

impl CrashOperation for CaRotation {
    fn reset(&mut self) -> Result<(), String> {
        self.keys.reset()
    }

    fn run(&mut self, hook: InterceptHook) -> Result<Interceptor, String> {
        run_commands(&mut self.keys.host, &CA_COMMANDS, hook)
    }

    fn check(&mut self) -> Result<(), String> {
        let KeyRotation { host, fixture } = &mut self.keys;
        host.up(&[])?;
        fixture.assert_intact(&host.cluster);
        for command in CA_COMMANDS {
            stdout_of(host.cluster.kactor(command));
        }
        host.up(&[])?;
        fixture.assert_intact(&host.cluster);
        wait_for_code(&host.cluster, &self.old_kubeconfig, 401);
        Ok(())
    }

    fn host(&mut self) -> &mut CrashHost {
        &mut self.keys.host
    }
}

fn run_commands(
    host: &mut CrashHost,
    commands: &[&[&str]],
    hook: InterceptHook,
) -> Result<Interceptor, String> {
    let is_armed = Arc::new(AtomicBool::new(false));
    let interceptor = host.spawn_intercepted(&[], hook_after_armed(is_armed.clone(), hook));
    host.wait_until("the host is ready", is_ready)?;
    is_armed.store(true, Ordering::SeqCst);
    // A command may fail because of the kill or the full disk.
    let is_complete = commands.iter().all(|it| host.cluster.kactor(it).is_ok());
    host.wait_until("the keys are rotated", |_| is_complete).map(|()| interceptor)
}
