//! Starts the process that thaws file systems (`disk_guard.rs`), and talks to it.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use kactor_data_dir::{DataDir, data_dir_id};
use kactor_drivers::cgroups::instance_path;
use kactor_volume_owner::ports::{DiskGuard, GuardedDisk};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Child;

use super::disk_guard::{QUERY, RELEASE};
use super::{DISK_GUARD_COMMAND, GUARD_COMMAND};

pub(crate) struct DiskGuardProcess(Child);

impl DiskGuardProcess {
    pub fn start(
        data_dir: &DataDir,
        disks: &[GuardedDisk],
        pre_hook_time: Duration,
    ) -> anyhow::Result<Self> {
        let mut command = tokio::process::Command::new("/proc/self/exe");
        command
            .arg0("kactor")
            .arg(DISK_GUARD_COMMAND)
            .arg(format!("{}/{GUARD_COMMAND}", instance_path(&data_dir_id(data_dir))))
            .arg(pre_hook_time.as_millis().to_string());
        for disk in disks {
            command.arg(disk.limit.as_millis().to_string()).arg(&disk.dir);
        }
        Ok(Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?))
    }

    async fn send(&mut self, request: u8) -> anyhow::Result<()> {
        Ok(self.0.stdin.as_mut().context("the guard has no pipe")?.write_u8(request).await?)
    }
}

#[async_trait]
impl DiskGuard for DiskGuardProcess {
    async fn has_thawed(&mut self) -> anyhow::Result<bool> {
        self.send(QUERY).await?;
        let output = self.0.stdout.as_mut().context("the guard has no pipe")?;
        Ok(output.read_u8().await.context("the guard has ended")? != 0)
    }

    async fn release(&mut self) {
        let _ = self.send(RELEASE).await; // It has ended already.
    }
}
