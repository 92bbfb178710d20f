//! Manages iSCSI sessions with open-iscsi's `iscsiadm`: logs in when the first pod needs a session, and logs out when
//! the last pod is done with it.
//!
//! A state file records which pod uses which session, and is written before any login. Sessions and node records that
//! the host already had are used but never modified. Target discovery is not used, because it would rewrite the host's
//! records of other targets. Exit codes: iscsiadm(8).

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use kactor_csi::CsiManager;
use kactor_model::csi_names;
use kactor_mounts::iscsi::{ATTACHER, Lun, device_name};
use kactor_plugins::KeyedMutex;
use kactor_plugins::checkpoint::{Checkpoint, blocking};
use kactor_runtime::env::Env;
use serde::{Deserialize, Serialize};

use self::error::{IscsiError, IscsiadmError, PortalFailure};
use super::command::run;

mod error;

/// Must exceed iscsid's login timeout (see `record_settings`); otherwise iscsid could complete a login that nothing
/// tracks.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a device to appear after login, or to be released before logout.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(30);
const DEVICE_POLL_INTERVAL: Duration = Duration::from_millis(200);
const SESSION_NOT_FOUND: i32 = 2;
const SESSION_EXISTS: i32 = 15;
const NO_OBJECTS_FOUND: i32 = 21;
/// The CHAP keys of the Secret, which are also node record settings. The last two are for mutual CHAP.
const CHAP_KEYS: [&str; 4] = [
    "node.session.auth.username",
    "node.session.auth.password",
    "node.session.auth.username_in",
    "node.session.auth.password_in",
];

type StringMap = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct IscsiSession {
    portal: String,
    iqn: String,
    interface: String,
}

/// A session and a LUN number.
type SessionLun = (IscsiSession, u8);

/// The contents of `iscsi.json`. The renamed keys are fixed by the released file format.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct IscsiState {
    /// By pod UID.
    pods: BTreeMap<String, PodDisks>,
    /// Sessions that this node logged in to, or was about to.
    #[serde(rename = "begun")]
    owned_sessions: BTreeSet<IscsiSession>,
    /// The subset of `owned_sessions` whose iscsiadm node record this node created or was about to create. No other
    /// record is changed or deleted.
    #[serde(rename = "recorded")]
    owned_records: BTreeSet<IscsiSession>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct PodDisks {
    /// PersistentVolumes that must not be attached to another node while the pod uses them.
    volumes: BTreeSet<String>,
    disks: BTreeSet<SessionLun>,
}

impl IscsiState {
    fn pod_entry(&mut self, pod: &str) -> &mut PodDisks {
        self.pods.entry(pod.to_owned()).or_default()
    }

    /// Iterates over all (pod, disk) pairs.
    fn pod_disks(&self) -> impl Iterator<Item = (&str, &SessionLun)> {
        self.pods.iter().flat_map(|(pod, it)| it.disks.iter().map(move |it| (pod.as_str(), it)))
    }
}

pub(super) struct IscsiInitiator {
    env: Env,
    state: Checkpoint<IscsiState>,
    /// udev's by-path directory.
    by_path_dir: PathBuf,
    /// One lock per target, so that an unresponsive target blocks only the pods that use it.
    target_locks: KeyedMutex,
    /// Reports the volumes in use to the control plane.
    csi_manager: Arc<CsiManager>,
}

impl IscsiInitiator {
    pub fn open(env: Env, state_path: PathBuf, csi_manager: Arc<CsiManager>) -> io::Result<Self> {
        let (state, by_path_dir) =
            (Checkpoint::open(env.clone(), state_path)?, "/dev/disk/by-path".into());
        let it = Self { env, state, by_path_dir, target_locks: KeyedMutex::default(), csi_manager };
        it.report_volumes_in_use();
        Ok(it)
    }

    pub fn pods(&self) -> BTreeSet<String> {
        self.state.inspect(|it| it.pods.keys().cloned().collect())
    }

    fn report_volumes_in_use(&self) {
        let names = |it: &IscsiState| {
            let volumes = it.pods.values().flat_map(|it| &it.volumes);
            volumes.map(|it| csi_names::unique_volume_name(ATTACHER, it)).collect()
        };
        self.csi_manager.set_non_csi_volumes(|| self.state.inspect(names));
    }

    async fn update_state<T>(
        &self,
        change: impl FnOnce(&mut IscsiState) -> T,
    ) -> Result<(), IscsiError> {
        let written = self.state.update(|it| drop(change(it))).await;
        self.report_volumes_in_use();
        written.map_err(IscsiError::SaveState)
    }

    /// Reports the PersistentVolume as in use until the pod logs out.
    pub async fn mark_in_use(&self, pod: &str, volume: &str) -> Result<(), IscsiError> {
        self.update_state(|it| it.pod_entry(pod).volumes.insert(volume.to_owned())).await?;
        self.csi_manager.republish_state();
        Ok(())
    }

    /// Logs in and returns the device path. Idempotent.
    pub async fn log_in(
        &self,
        pod: &str,
        lun: &Lun,
        secret: &StringMap,
    ) -> Result<PathBuf, IscsiError> {
        let settings = record_settings(lun, secret)?;
        let _guard = self.target_locks.lock(&lun.iqn).await;
        let via_portal = |portal: &String| {
            let (iqn, interface) = (lun.iqn.clone(), lun.interface.clone());
            (IscsiSession { portal: portal.clone(), iqn, interface }, lun.number)
        };
        // Reuse an existing portal: through a second portal the LUN would appear as another device, and its file system
        // could be mounted twice.
        let in_use = |it: &IscsiState| -> Vec<SessionLun> {
            let is_same_lun = |(it, number): &&SessionLun| {
                it.iqn == lun.iqn && *number == lun.number && lun.portals.contains(&it.portal)
            };
            it.pod_disks().map(|it| it.1).filter(is_same_lun).cloned().collect()
        };
        for disk in self.state.inspect(in_use) {
            if let Some(device) = self.find_device(&disk).await {
                self.update_state(|it| it.pod_entry(pod).disks.insert(disk)).await?;
                return Ok(device);
            }
        }
        let mut failures = Vec::new();
        for portal in &lun.portals {
            let disk = via_portal(portal);
            match self.attach_disk(pod, &disk, &settings).await {
                Ok(device) => return Ok(device),
                Err(source) => failures.push(PortalFailure { portal: portal.clone(), source }),
            }
            if let Err(error) = self.detach_disk(pod, &disk).await {
                tracing::warn!(
                    error = error.to_string(),
                    "failed to clean up after a failed iSCSI login; will retry when the pod is removed"
                );
            }
        }
        Err(IscsiError::Attach { lun: lun.number, iqn: lun.iqn.clone(), failures })
    }

    async fn attach_disk(
        &self,
        pod: &str,
        disk: &SessionLun,
        settings: &[(&str, &str)],
    ) -> Result<PathBuf, IscsiError> {
        let session = &disk.0;
        // A rescan makes an existing session discover new LUNs.
        let has_session =
            self.iscsiadm(session, &["--rescan"], &[SESSION_NOT_FOUND, NO_OBJECTS_FOUND]).await?
                == 0;
        let needs_record = !has_session
            && self.iscsiadm(session, &["-o", "show"], &[NO_OBJECTS_FOUND]).await? != 0;
        let saved = self.update_state(|it| {
            it.pod_entry(pod).disks.insert(disk.clone());
            it.owned_sessions.extend((!has_session).then(|| session.clone()));
            it.owned_records.extend(needs_record.then(|| session.clone()));
        });
        saved.await?;
        if needs_record {
            self.iscsiadm(session, &["-o", "new"], &[]).await?;
        }
        if !has_session {
            self.start_session(session, settings).await?;
        }
        let deadline = self.env.monotonic() + DEVICE_TIMEOUT;
        loop {
            if let Some(device) = self.find_device(disk).await {
                return Ok(device);
            }
            if self.env.monotonic() >= deadline {
                let device =
                    self.by_path_dir.join(device_name(&session.portal, &session.iqn, disk.1));
                return Err(IscsiError::NoDevice { device, timeout: DEVICE_TIMEOUT });
            }
            self.env.sleep(DEVICE_POLL_INTERVAL).await;
        }
    }

    async fn start_session(
        &self,
        session: &IscsiSession,
        settings: &[(&str, &str)],
    ) -> Result<(), IscsiError> {
        if !self.state.inspect(|it| it.owned_records.contains(session)) {
            let result = self.iscsiadm(session, &["--login"], &[SESSION_EXISTS]).await;
            return result.map(drop).map_err(IscsiError::LoginWithHostRecord);
        }
        for (name, value) in settings {
            let result =
                self.iscsiadm(session, &["-o", "update", "-n", name, "-v", value], &[]).await;
            result.map_err(|error| match CHAP_KEYS.contains(name) {
                true => IscsiError::ChapKeyRejected { key: (*name).to_owned() },
                false => error.into(),
            })?;
        }
        self.iscsiadm(session, &["--login"], &[SESSION_EXISTS]).await?;
        Ok(())
    }

    /// Logs out of the sessions that only this pod uses. Call this after the pod's volumes are unmounted. Idempotent.
    pub async fn log_out(&self, pod: &str) -> Result<(), IscsiError> {
        let Some(disks) = self.state.inspect(|it| Some(it.pods.get(pod)?.disks.clone())) else {
            return Ok(());
        };
        for disk in disks {
            let _guard = self.target_locks.lock(&disk.0.iqn).await;
            let IscsiSession { portal, iqn, .. } = &disk.0;
            let result = self.detach_disk(pod, &disk).await;
            result.map_err(|error| IscsiError::LogOut {
                iqn: iqn.clone(),
                portal: portal.clone(),
                source: Box::new(error),
            })?;
        }
        self.update_state(|it| it.pods.remove(pod)).await
    }

    /// Updates the state file last, so that the detach is repeated after a crash.
    async fn detach_disk(&self, pod: &str, disk: &SessionLun) -> Result<(), IscsiError> {
        let session = &disk.0;
        let (shares_disk, should_log_out) = self.state.inspect(|state| {
            let others = || state.pod_disks().filter(|it| *it != (pod, disk)).map(|it| it.1);
            let is_last = !others().any(|it| it.0 == *session);
            (others().any(|it| it == disk), is_last && state.owned_sessions.contains(session))
        });
        if !shares_disk {
            self.wait_until_released(disk).await;
        }
        if should_log_out {
            self.iscsiadm(session, &["--logout"], &[SESSION_NOT_FOUND, NO_OBJECTS_FOUND]).await?;
        }
        if should_log_out && self.state.inspect(|it| it.owned_records.contains(session)) {
            // Delete the node record, because it contains the CHAP passwords.
            self.iscsiadm(session, &["-o", "delete"], &[NO_OBJECTS_FOUND]).await?;
        }
        self.update_state(|it| {
            it.pod_entry(pod).disks.remove(disk);
            it.owned_sessions.retain(|it| !should_log_out || it != session);
            it.owned_records.retain(|it| !should_log_out || it != session);
        })
        .await
    }

    /// Waits until the device is no longer busy, because an unmounted file system may still be flushing. A permanent
    /// holder such as LVM does not block pod termination.
    async fn wait_until_released(&self, disk: &SessionLun) {
        let Some(device) = self.find_device(disk).await else { return };
        let deadline = self.env.monotonic() + DEVICE_TIMEOUT;
        while self.env.monotonic() < deadline {
            let device = device.clone();
            let opened = blocking(&self.env, move || open_exclusive(&device)).await;
            if !opened.is_err_and(|it| it.kind() == io::ErrorKind::ResourceBusy) {
                return;
            }
            self.env.sleep(DEVICE_POLL_INTERVAL).await;
        }
        tracing::warn!(
            device = %device.display(),
            "iSCSI disk is still busy although no pod uses it"
        );
    }

    async fn find_device(&self, (session, number): &SessionLun) -> Option<PathBuf> {
        let name = device_name(&session.portal, &session.iqn, *number);
        let by_path_dir = self.by_path_dir.clone();
        let find = move || {
            let mut paths = fs::read_dir(by_path_dir)?.flatten().map(|it| it.path());
            Ok(paths.find(|it| it.to_string_lossy().ends_with(&name) && it.exists()))
        };
        blocking(&self.env, find).await.ok()?
    }

    /// Runs `iscsiadm` on the session's node record. Returns the exit code if it is 0 or in `allowed`.
    async fn iscsiadm(
        &self,
        session: &IscsiSession,
        operation: &[&str],
        allowed: &[i32],
    ) -> Result<i32, IscsiadmError> {
        let IscsiSession { portal, iqn, interface } = session;
        let record: [&str; 8] = ["-m", "node", "-T", iqn, "-p", portal, "-I", interface];
        let arguments = record.iter().chain(operation).map(|it| (*it).to_owned()).collect();
        let output = run(&self.env, "iscsiadm", arguments, CALL_TIMEOUT).await;
        let mut output = output.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => IscsiadmError::NotInstalled,
            _ => IscsiadmError::Run(error),
        })?;
        if let Some(code) = output.code.filter(|it| *it == 0 || allowed.contains(it)) {
            return Ok(code);
        }
        output.stdout.clear(); // Stdout may contain records, including passwords.
        let verb = operation[..operation.len().min(2)].join(" ");
        Err(IscsiadmError::Failed { verb, source: (&output).into() })
    }
}

/// Opens the device exclusively, which Linux rejects while the device is mounted (open(2), `O_EXCL`).
fn open_exclusive(device: &Path) -> io::Result<()> {
    const O_EXCL: i32 = 0o200;
    fs::File::options().read(true).custom_flags(O_EXCL).open(device).map(drop)
}

/// Returns the settings for a session's node record. Automatic login at boot is disabled, because the pod may have
/// moved by then.
fn record_settings<'a>(
    lun: &Lun,
    secret: &'a StringMap,
) -> Result<Vec<(&'static str, &'a str)>, IscsiError> {
    // Try an unresponsive portal twice for 15 s each, instead of the default eight times.
    let mut settings = vec![
        ("node.startup", "manual"),
        ("node.conn[0].timeo.login_timeout", "15"),
        ("node.session.initial_login_retry_max", "2"),
    ];
    let Some(secret_ref) = &lun.secret else { return Ok(settings) };
    settings.push(("node.session.auth.authmethod", "CHAP"));
    for (index, key) in CHAP_KEYS.into_iter().enumerate() {
        match secret.get(key).filter(|it| !it.is_empty()) {
            // Records are line-based, so a newline would inject another setting.
            Some(value) if value.contains(char::is_control) => {
                return Err(IscsiError::InvalidChapKey { secret: secret_ref.name.clone(), key });
            }
            Some(value) => settings.push((key, value.as_str())),
            None if index < 2 => {
                return Err(IscsiError::MissingChapKey { secret: secret_ref.name.clone(), key });
            }
            None => {}
        }
    }
    Ok(settings)
}

#[cfg(test)]
mod tests;
