//! Sessions with iSCSI targets, by open-iscsi's `iscsiadm`: begun for the first pod that needs one, ended after the last.
//!
//! A ledger says who has which, and is written before anything is begun. A session that the host had before is used and left alone, and
//! so is a record. No targets are discovered: that would rewrite the host's records of others. Exit codes: iscsiadm(8).

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use kactor_csi::Storage;
use kactor_objects::storage_names;
use kactor_plugins::Turns;
use kactor_plugins::book::{Book, blocking};
use kactor_runtime::env::Env;
use kactor_volumes::iscsi::{ATTACHER, Lun, device_name};
use serde::{Deserialize, Serialize};

use super::file_systems::{said, status, try_run};

/// Longer than iscsid tries to log in (`settings`): it would go on by itself, with a session that nobody ends.
const CALL_MAX: Duration = Duration::from_secs(60);
/// For a disk to appear after a login, or to be let go before a logout.
const DEVICE_MAX: Duration = Duration::from_secs(30);
const DEVICE_LOOK_EVERY: Duration = Duration::from_millis(200);
const SESSION_NOT_FOUND: i32 = 2;
const SESSION_EXISTS: i32 = 15;
const NOTHING_FOUND: i32 = 21;
/// Keys of the Secret, which are settings of a record too. The last two are for targets that prove who they are.
const CHAP: [&str; 4] = [
    "node.session.auth.username",
    "node.session.auth.password",
    "node.session.auth.username_in",
    "node.session.auth.password_in",
];

type Texts = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Session {
    portal: String,
    iqn: String,
    interface: String,
}

/// A session, and the number of a disk in it.
type Disk = (Session, u8);

/// `iscsi.json`
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Ledger {
    /// By uid.
    pods: BTreeMap<String, Held>,
    /// Those that this node began, or was about to.
    begun: BTreeSet<Session>,
    /// Those of them whose record this node made, or was about to. No other record is changed or deleted.
    recorded: BTreeSet<Session>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Held {
    /// PersistentVolumes that no other node may be given meanwhile.
    volumes: BTreeSet<String>,
    disks: BTreeSet<Disk>,
}

impl Ledger {
    fn of(&mut self, pod: &str) -> &mut Held {
        self.pods.entry(pod.to_owned()).or_default()
    }

    /// Each disk with a pod that has it.
    fn uses(&self) -> impl Iterator<Item = (&str, &Disk)> {
        self.pods.iter().flat_map(|(pod, it)| it.disks.iter().map(move |it| (pod.as_str(), it)))
    }
}

pub(super) struct Initiator {
    env: Env,
    book: Book<Ledger>,
    /// Where udev names disks by how they are reached.
    devices: PathBuf,
    /// By target: one that does not answer holds up its own pods alone.
    turns: Turns,
    /// Who tells the control plane which volumes are in use.
    storage: Arc<Storage>,
}

impl Initiator {
    pub fn open(env: Env, ledger: PathBuf, storage: Arc<Storage>) -> io::Result<Self> {
        let (book, devices) = (Book::open(env.clone(), ledger)?, "/dev/disk/by-path".into());
        let it = Self { env, book, devices, turns: Turns::default(), storage };
        it.show();
        Ok(it)
    }

    pub fn pods(&self) -> BTreeSet<String> {
        self.book.look(|it| it.pods.keys().cloned().collect())
    }

    fn show(&self) {
        let names = |it: &Ledger| {
            let volumes = it.pods.values().flat_map(|it| &it.volumes);
            volumes.map(|it| storage_names::volume(ATTACHER, it)).collect()
        };
        self.storage.show_others(|| self.book.look(names));
    }

    async fn note<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> Result<(), String> {
        let written = self.book.change(|it| drop(change(it))).await;
        self.show();
        written.map_err(|it| format!("writing down who has which iSCSI disks: {it}"))
    }

    /// Shows the PersistentVolume as in use until the pod logs out.
    pub async fn expect(&self, pod: &str, volume: &str) -> Result<(), String> {
        self.note(|it| it.of(pod).volumes.insert(volume.to_owned())).await?;
        self.storage.show_again();
        Ok(())
    }

    /// Says where the disk is on this host. Doing it again does nothing.
    pub async fn log_in(&self, pod: &str, lun: &Lun, secret: &Texts) -> Result<PathBuf, String> {
        let settings = settings(lun, secret)?;
        let _turn = self.turns.take(&lun.iqn).await;
        let through = |portal: &String| {
            let (iqn, interface) = (lun.iqn.clone(), lun.interface.clone());
            (Session { portal: portal.clone(), iqn, interface }, lun.number)
        };
        // Through two portals it would be two disks, and a file system on it would be mounted twice.
        let taken = |it: &Ledger| -> Vec<Disk> {
            let is_it = |(it, number): &&Disk| {
                it.iqn == lun.iqn && *number == lun.number && lun.portals.contains(&it.portal)
            };
            it.uses().map(|it| it.1).filter(is_it).cloned().collect()
        };
        for disk in self.book.look(taken) {
            if let Some(device) = self.device(&disk).await {
                self.note(|it| it.of(pod).disks.insert(disk)).await?;
                return Ok(device);
            }
        }
        let mut troubles = Vec::new();
        for portal in &lun.portals {
            let disk = through(portal);
            let why = match self.reach(pod, &disk, &settings).await {
                Ok(device) => return Ok(device),
                Err(why) => why,
            };
            troubles.push(format!("portal {}: {why}", disk.0.portal));
            if let Err(why) = self.leave(pod, &disk).await {
                tracing::warn!(why, "what is left of an iSCSI login goes with its pod");
            }
        }
        Err(format!("iscsi: no way to lun {} of {}: {}", lun.number, lun.iqn, troubles.join("; ")))
    }

    async fn reach(
        &self,
        pod: &str,
        disk: &Disk,
        settings: &[(&str, &str)],
    ) -> Result<PathBuf, String> {
        let session = &disk.0;
        // A session that is there learns of disks that are new.
        let has_session =
            self.ask(session, &["--rescan"], &[SESSION_NOT_FOUND, NOTHING_FOUND]).await? == 0;
        let is_new =
            !has_session && self.ask(session, &["-o", "show"], &[NOTHING_FOUND]).await? != 0;
        let noted = self.note(|it| {
            it.of(pod).disks.insert(disk.clone());
            it.begun.extend((!has_session).then(|| session.clone()));
            it.recorded.extend(is_new.then(|| session.clone()));
        });
        noted.await?;
        if is_new {
            self.ask(session, &["-o", "new"], &[]).await?;
        }
        if !has_session {
            self.begin(session, settings).await?;
        }
        let until = self.env.monotonic() + DEVICE_MAX;
        loop {
            if let Some(device) = self.device(disk).await {
                return Ok(device);
            }
            if self.env.monotonic() >= until {
                let path = self.devices.join(device_name(&session.portal, &session.iqn, disk.1));
                return Err(format!(
                    "logged in, but {} has not appeared within {DEVICE_MAX:?}: see whether the target gives this host that lun, and udev runs",
                    path.display()
                ));
            }
            self.env.sleep(DEVICE_LOOK_EVERY).await;
        }
    }

    async fn begin(&self, session: &Session, settings: &[(&str, &str)]) -> Result<(), String> {
        if !self.book.look(|it| it.recorded.contains(session)) {
            let hint = "the host has its own record of this target, which is used as it is, without a secretRef";
            let begun = self.ask(session, &["--login"], &[SESSION_EXISTS]).await;
            return begun.map(drop).map_err(|why| format!("{why} ({hint})"));
        }
        for (name, value) in settings {
            let set = self.ask(session, &["-o", "update", "-n", name, "-v", value], &[]).await;
            // It may repeat what it was told, and more people read events than Secrets.
            set.map_err(|why| match CHAP.contains(name) {
                true => format!("iscsiadm does not take {name} of the Secret"),
                false => why,
            })?;
        }
        self.ask(session, &["--login"], &[SESSION_EXISTS]).await.map(drop)
    }

    /// When the pod has unmounted all that it had. Doing it again does nothing.
    pub async fn log_out(&self, pod: &str) -> Result<(), String> {
        let Some(disks) = self.book.look(|it| Some(it.pods.get(pod)?.disks.clone())) else {
            return Ok(());
        };
        for disk in disks {
            let _turn = self.turns.take(&disk.0.iqn).await;
            let Session { portal, iqn, .. } = &disk.0;
            let left = self.leave(pod, &disk).await;
            left.map_err(|why| format!("iscsi: logging out of {iqn} at {portal}: {why}"))?;
        }
        self.note(|it| it.pods.remove(pod)).await
    }

    /// The ledger forgets it last: after a crash it is done again.
    async fn leave(&self, pod: &str, disk: &Disk) -> Result<(), String> {
        let session = &disk.0;
        let (shares_disk, ends) = self.book.look(|ledger| {
            let others = || ledger.uses().filter(|it| *it != (pod, disk)).map(|it| it.1);
            let is_last = !others().any(|it| it.0 == *session);
            (others().any(|it| it == disk), is_last && ledger.begun.contains(session))
        });
        if !shares_disk {
            self.await_rest(disk).await;
        }
        if ends {
            self.ask(session, &["--logout"], &[SESSION_NOT_FOUND, NOTHING_FOUND]).await?;
        }
        if ends && self.book.look(|it| it.recorded.contains(session)) {
            // The record has the passwords.
            self.ask(session, &["-o", "delete"], &[NOTHING_FOUND]).await?;
        }
        self.note(|it| {
            it.of(pod).disks.remove(disk);
            it.begun.retain(|it| !ends || it != session);
            it.recorded.retain(|it| !ends || it != session);
        })
        .await
    }

    /// A file system that was detached may still be written out. Who holds the disk for good, as LVM would, keeps no pod from ending.
    async fn await_rest(&self, disk: &Disk) {
        let Some(device) = self.device(disk).await else { return };
        let until = self.env.monotonic() + DEVICE_MAX;
        while self.env.monotonic() < until {
            let device = device.clone();
            let opened = blocking(&self.env, move || open_alone(&device)).await;
            if !opened.is_err_and(|it| it.kind() == io::ErrorKind::ResourceBusy) {
                return;
            }
            self.env.sleep(DEVICE_LOOK_EVERY).await;
        }
        tracing::warn!(device = %device.display(), "no pod has this disk, and it is still in use");
    }

    async fn device(&self, (session, number): &Disk) -> Option<PathBuf> {
        let name = device_name(&session.portal, &session.iqn, *number);
        let devices = self.devices.clone();
        let find = move || {
            let mut all = fs::read_dir(devices)?.flatten().map(|it| it.path());
            Ok(all.find(|it| it.to_string_lossy().ends_with(&name) && it.exists()))
        };
        blocking(&self.env, find).await.ok()?
    }

    /// Runs `iscsiadm` on the session's record; its exit code, if that is 0 or one of `fine`.
    async fn ask(&self, session: &Session, what: &[&str], fine: &[i32]) -> Result<i32, String> {
        let Session { portal, iqn, interface } = session;
        let record: [&str; 8] = ["-m", "node", "-T", iqn, "-p", portal, "-I", interface];
        let arguments = record.iter().chain(what).map(|it| (*it).to_owned()).collect();
        let ended = try_run(&self.env, "iscsiadm", arguments, CALL_MAX).await;
        let mut ended = ended.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                "this host has no iscsiadm, which comes with open-iscsi or iscsi-initiator-utils"
                    .to_owned()
            }
            _ => error.to_string(),
        })?;
        if let Some(code) = ended.code.filter(|it| *it == 0 || fine.contains(it)) {
            return Ok(code);
        }
        ended.stdout.clear(); // Records are printed there.
        let verb = what[..what.len().min(2)].join(" ");
        Err(format!("iscsiadm {verb} failed: {}: {}", status(&ended), said(&ended)))
    }
}

/// Linux refuses that for a disk that is mounted (open(2), `O_EXCL`).
fn open_alone(device: &Path) -> io::Result<()> {
    const O_EXCL: i32 = 0o200;
    fs::File::options().read(true).custom_flags(O_EXCL).open(device).map(drop)
}

/// What a session's record is told. The host does not log in by itself after a boot: the pod may be elsewhere by then.
fn settings<'a>(lun: &Lun, secret: &'a Texts) -> Result<Vec<(&'static str, &'a str)>, String> {
    // Two attempts of 15 s at a portal that does not answer, where eight are usual.
    let mut out = vec![
        ("node.startup", "manual"),
        ("node.conn[0].timeo.login_timeout", "15"),
        ("node.session.initial_login_retry_max", "2"),
    ];
    let Some(named) = &lun.secret else { return Ok(out) };
    out.push(("node.session.auth.authmethod", "CHAP"));
    for (nth, key) in CHAP.into_iter().enumerate() {
        match secret.get(key).filter(|it| !it.is_empty()) {
            // A record is a file of lines: what follows a line's end would be a setting of its own.
            Some(value) if value.contains(char::is_control) => {
                return Err(format!(
                    "iscsi: {key} of secret {} has a control character, such as a line's end",
                    named.name
                ));
            }
            Some(value) => out.push((key, value.as_str())),
            None if nth < 2 => return Err(format!("iscsi: secret {} has no {key}", named.name)),
            None => {}
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests;
