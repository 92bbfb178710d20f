//! Checks the files of `copies.rs`, restores the damaged ones, and says what to do about those that have no copy.
//!
//! A file that differs from its copy is not always damaged: an earlier kactor version or an administrator may have
//! replaced it. So a valid file wins over its copy, except for the cluster's keys, which never change. Their copies are
//! made only once `control/key_proof.rs` has verified them. A file of another cluster or host is not valid.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use anyhow::{Context, bail};
use kactor_cluster::host::HostRole;
use kactor_pki::{is_signed_by, key_hash, private_key_hash};
use kactor_replica::data_dir::read_identity;
use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::Env;

use crate::ca_file::CaFile;
use crate::copies::{Copies, ProtectedFile, remove_durably};
use crate::host_identity::HostIdentity;
use crate::network_choice::is_intact_choice;
use crate::saved_settings::SavedSettings;
use crate::store_swap::create_private_dir;
use crate::{DataDir, stored_file};

pub const SECRETS_KEY_BYTES: usize = 32;

/// What to do about a key file of the cluster that is lost or is another cluster's.
pub const CLUSTER_KEY_REMEDY: &str = "with kactor stopped, copy the files in `pki` from another control host, or take \
     them from a snapshot with `kactor recover --keys-from FILE`";
const HOST_KEY_REMEDY: &str = "with kactor stopped, take it from a snapshot that this control host saved (`kactor \
     recover --keys-from FILE`), or run `kactor recover --join-again`, which keeps the volumes";
const WORKER_KEY_REMEDY: &str =
    "with kactor stopped, run `kactor recover --join-again`, which keeps the volumes";
const WORKER_REMEDY: &str = "restart this worker with its --node-name and the command that `kactor token create --role \
     worker` prints on a control host; its pods and volumes are kept";
pub const HOSTS_REMEDY: &str = "start kactor without the file and with this host's original flags, except \
     --join and --token. If its store does not name the other hosts, so that it stays unconnected, run `kactor down \
     && kactor recover --join-again`. Both keep the volumes";
const SETTINGS_REMEDY: &str =
    "move the file away and start kactor with this cluster's --cluster-domain and --tls-san";
const NETWORK_REMEDY: &str =
    "remove it, and start kactor with this host's --network and --pod-encryption";

/// How a file compares with its copy.
#[derive(Debug, PartialEq, Eq)]
enum FileState {
    /// The file equals its copy, or neither exists.
    Intact,
    /// The file is valid, and its copy is missing or outdated.
    Uncopied,
    /// The file must be replaced by this content.
    Restorable(Vec<u8>),
    /// The file is damaged, or is missing although it is required, and has no copy.
    Lost,
}

/// What is known about a file besides its content.
#[derive(Debug, Clone, Copy)]
struct FileRules {
    is_required: bool,
    never_changes: bool,
}

fn classify(
    content: Option<&[u8]>,
    copy: Option<Vec<u8>>,
    rules: FileRules,
    is_valid: impl FnOnce(&[u8]) -> bool,
) -> FileState {
    match (content, copy) {
        (Some(content), Some(copy)) if content == copy => FileState::Intact,
        (_, Some(copy)) if rules.never_changes => FileState::Restorable(copy),
        (Some(content), _) if is_valid(content) => FileState::Uncopied,
        (_, Some(copy)) => FileState::Restorable(copy),
        (None, None) if !rules.is_required => FileState::Intact,
        (_, None) => FileState::Lost,
    }
}

/// A file that is missing or damaged.
#[derive(Debug)]
struct Damage {
    file: ProtectedFile,
    is_missing: bool,
    replacement: Option<Vec<u8>>,
}

impl Damage {
    fn describe(&self, dir: &DataDir) -> String {
        let state = match (self.is_missing, self.file, &self.replacement) {
            // Only the CA in `hosts.json` shows that this file is required.
            (true, ProtectedFile::RotatedCas, None) => {
                "is missing (or ca.crt and ca.key next to it are another cluster's)"
            }
            (true, ..) => "is missing",
            (false, ..) => "is damaged or was replaced",
        };
        format!("{} {state}", self.file.path(dir).display())
    }
}

/// What the next start does about a file that has no copy.
enum Remedy {
    /// The host works without the file or makes a new one. The text says what that means.
    Discard(&'static str),
    Manual(&'static str),
}

/// The state of all protected files of a data directory.
struct Inspection<'a> {
    dir: &'a DataDir,
    copies: Copies<'a>,
    /// The ID of the cluster, unless this is a worker or nothing names it.
    cluster: Option<String>,
    identity: Option<HostIdentity>,
    /// The valid files, and those that can be restored.
    contents: BTreeMap<ProtectedFile, Vec<u8>>,
    uncopied: Vec<ProtectedFile>,
    damages: Vec<Damage>,
}

impl<'a> Inspection<'a> {
    /// Changes nothing. A file is checked after those that it must agree with.
    fn run(env: &Env, dir: &'a DataDir) -> anyhow::Result<Self> {
        let mut this = Self {
            dir,
            copies: Copies::lock(dir),
            cluster: None,
            identity: None,
            contents: BTreeMap::new(),
            uncopied: Vec::new(),
            damages: Vec::new(),
        };
        let has_control_state = dir.store().exists() || dir.pki().exists();
        let is_joining = dir.joining_marker().exists();
        // Without this file, a worker would start a new cluster.
        let was_worker = dir.host_certificate().exists() && !has_control_state && !is_joining;
        this.check_hosts_file(was_worker)?;
        this.identity =
            this.contents.get(&ProtectedFile::Hosts).and_then(|it| stored_file::decode(it));
        if is_joining && this.identity.is_none() {
            return Ok(this); // The join writes all files again.
        }
        this.check(ProtectedFile::Settings, false, decodes_as::<SavedSettings>)?;
        this.check(ProtectedFile::JoinTokenId, false, is_token_id)?;
        this.check_network_files()?;
        match this.identity.as_ref().map(|it| it.role) {
            Some(HostRole::Worker) => this.check_worker_files()?,
            None if was_worker => {}
            Some(HostRole::Control) | None => this.check_control_files(env)?,
        }
        Ok(this)
    }

    /// A file that expects another host key is another host's, if the copy expects the key that this host has.
    fn check_hosts_file(&mut self, is_required: bool) -> anyhow::Result<()> {
        let key = read_file(self.dir, ProtectedFile::HostKey)?
            .and_then(|it| private_key_hash(&text(&it)));
        let copy = self.copies.read(ProtectedFile::Hosts, None);
        let copy = copy.and_then(|it| stored_file::decode::<HostIdentity>(&it));
        let confirmed =
            copy.as_ref().and_then(HostIdentity::registered_key).filter(|it| key == Some(*it));
        // A worker's file lists only the control hosts, so it must fit the worker's unchanged certificate instead.
        let certificate = read_file(self.dir, ProtectedFile::HostCertificate)?;
        let certificate_copy = self.copies.read(ProtectedFile::HostCertificate, None);
        let certificate = certificate.filter(|it| certificate_copy.as_ref() == Some(it));
        let worker = copy.filter(|it| it.role == HostRole::Worker).zip(certificate);
        self.check(ProtectedFile::Hosts, is_required, |content| {
            let Some(file) = stored_file::decode::<HostIdentity>(content) else { return false };
            file.registered_key().zip(confirmed).is_none_or(|(a, b)| a == b)
                && worker.is_none_or(|(copy, certificate)| {
                    copy.node == file.node && is_signed_by(&text(&certificate), &file.ca)
                })
        })
    }

    /// Without these files, the host would use the built-in network and send pod traffic unencrypted.
    fn check_network_files(&mut self) -> anyhow::Result<()> {
        self.check(ProtectedFile::PodNetwork, false, is_intact_choice)?;
        // Any content keeps encryption on, and every start writes the file again.
        let has_copy = self.copies.read(ProtectedFile::PodEncryption, None).is_some();
        self.check(ProtectedFile::PodEncryption, false, |it| {
            !has_copy || decodes_as::<kactor_json::Value>(it)
        })
    }

    fn check_control_files(&mut self, env: &Env) -> anyhow::Result<()> {
        let store = read_identity(env.disk.as_ref(), &self.dir.store());
        let named = read_file(self.dir, ProtectedFile::ClusterName)?;
        if matches!(store, Ok(None)) && named.is_none() && self.identity.is_none() {
            return Ok(()); // There is no cluster yet, so nothing depends on a key.
        }
        let store_cluster = store.ok().flatten().map(|it| it.cluster);
        let named_cluster = named.as_deref().map(|it| text(it).trim().to_owned());
        self.cluster = store_cluster.clone().or(named_cluster);
        self.check_cluster_name(store_cluster, named)?;

        let known_ca = self.identity.as_ref().map(|it| it.ca.clone()).unwrap_or_default();
        let ca = text(&read_file(self.dir, ProtectedFile::CaCertificate)?.unwrap_or_default());
        let is_ca_confirmed = !ca.is_empty() && ca == known_ca;
        self.check(ProtectedFile::CaKey, true, |it| {
            let hash = private_key_hash(&text(it));
            hash.is_some() && (!is_ca_confirmed || hash == key_hash(&ca))
        })?;
        let ca_key =
            self.contents.get(&ProtectedFile::CaKey).and_then(|it| private_key_hash(&text(it)));
        // An imported CA may be an intermediate one. Its signature cannot be checked, but this file also has it.
        let ca_file = read_file(self.dir, ProtectedFile::RotatedCas)?;
        let ca_set = ca_file.and_then(|it| CaFile::decode(&it)).map(|it| it.ca_set);
        let is_recorded = |pem: &str| {
            ca_set
                .as_ref()
                .is_some_and(|set| set.signing == pem || set.predecessors().any(|it| it == pem))
        };
        let is_own_ca = |it: &str| {
            (is_signed_by(it, it) || is_recorded(it))
                && ca_key.is_none_or(|key| key_hash(it) == Some(key))
        };
        self.check(ProtectedFile::CaCertificate, true, |_| is_ca_confirmed || is_own_ca(&ca))?;
        // Before a rotation, `hosts.json` has the same certificate.
        if let Some(damage) =
            self.damages.last_mut().filter(|it| it.file == ProtectedFile::CaCertificate)
            && damage.replacement.is_none()
            && known_ca.matches("BEGIN").count() == 1
            && ca_key.is_some()
            && is_own_ca(&known_ca)
        {
            damage.replacement = Some(known_ca.clone().into_bytes());
        }
        self.check(ProtectedFile::TokenKey, true, |it| private_key_hash(&text(it)).is_some())?;
        self.check(ProtectedFile::SecretsKey, true, |it| it.len() >= SECRETS_KEY_BYTES)?;
        // Without the rotated CAs, the host would trust a revoked one again.
        let rotated = |key| key_hash(&known_ca) != Some(key) && is_signed_by(&known_ca, &known_ca);
        let first_key = self.contents.get(&ProtectedFile::CaKey).cloned().unwrap_or_default();
        self.check(ProtectedFile::RotatedCas, ca_key.is_some_and(rotated), |content| {
            stored_file::decode::<CaFile>(content).is_some_and(|it| !it.is_foreign_to(&first_key))
        })?;

        self.check_host_key(self.identity.as_ref().and_then(HostIdentity::registered_key))?;
        // Every start issues this certificate again, so only its copy can show that it is damaged.
        let has_copy = self.copies.read(ProtectedFile::HostCertificate, None).is_some();
        self.check(ProtectedFile::HostCertificate, false, |it| {
            !has_copy || is_signed_by(&text(it), &known_ca)
        })
    }

    /// A name that is far from the store's is not damage: it shows that the store is another cluster's.
    fn check_cluster_name(
        &mut self,
        store_cluster: Option<String>,
        named: Option<Vec<u8>>,
    ) -> anyhow::Result<()> {
        let file = ProtectedFile::ClusterName;
        let Some(expected) = store_cluster.map(|it| format!("{it}\n").into_bytes()) else {
            return self.check(file, false, |_| true);
        };
        let has_copy = self.copies.read(file, self.cluster.as_deref()).is_some();
        match named {
            Some(named) if named == expected => self.check(file, false, |_| true)?,
            Some(named) if !has_copy && !is_damaged_name(&named, &expected) => {}
            None if !has_copy => {} // The store's start writes it.
            named => {
                let (is_missing, replacement) = (named.is_none(), Some(expected));
                self.damages.push(Damage { file, is_missing, replacement });
            }
        }
        Ok(())
    }

    fn check_worker_files(&mut self) -> anyhow::Result<()> {
        let ca = self.identity.as_ref().map(|it| it.ca.clone()).unwrap_or_default();
        // The version in another cluster's file could make this host ignore a rotation.
        self.check(ProtectedFile::WorkerRotatedCas, false, |content| {
            stored_file::decode::<CaFile>(content).is_some_and(|it| ca.contains(&it.ca_set.signing))
        })?;
        self.check(ProtectedFile::HostCertificate, true, |it| is_signed_by(&text(it), &ca))?;
        let certificate = self.contents.get(&ProtectedFile::HostCertificate);
        // An earlier version's `hosts.json` has no checksum, so the damage may be in its CA.
        if certificate.is_none() && !is_signed_by(&ca, &ca) {
            let file = ProtectedFile::Hosts;
            self.damages.push(Damage { file, is_missing: false, replacement: None });
        }
        self.check_host_key(certificate.and_then(|it| key_hash(&text(it))))?;
        let key =
            self.contents.get(&ProtectedFile::HostKey).and_then(|it| private_key_hash(&text(it)));
        self.check(ProtectedFile::KubeletCertificate, false, |it| {
            is_signed_by(&text(it), &(text(it) + &ca))
                && (key.is_none() || key == key_hash(&text(it)))
        })
    }

    /// `registered` is the hash of the key that the other hosts expect, if it is known.
    fn check_host_key(&mut self, registered: Option<[u8; 32]>) -> anyhow::Result<()> {
        self.check(ProtectedFile::HostKey, self.identity.is_some(), |it| {
            private_key_hash(&text(it)).is_some_and(|hash| registered.is_none_or(|it| it == hash))
        })
    }

    fn check(
        &mut self,
        file: ProtectedFile,
        is_required: bool,
        is_valid: impl FnOnce(&[u8]) -> bool,
    ) -> anyhow::Result<()> {
        let content = read_file(self.dir, file)?;
        if let Some(text) = content.as_deref().filter(|it| !stored_file::has_wrong_checksum(it)) {
            stored_file::reject_newer_format(&file.path(self.dir), text)?;
        }
        let copy = self.copies.read(file, self.cluster.as_deref());
        let never_changes = ProtectedFile::CLUSTER_KEYS.contains(&file);
        let is_missing = content.is_none();
        match classify(content.as_deref(), copy, FileRules { is_required, never_changes }, is_valid)
        {
            FileState::Intact => self.contents.extend(content.map(|it| (file, it))),
            FileState::Uncopied => {
                self.contents.extend(content.map(|it| (file, it)));
                self.uncopied.push(file);
            }
            FileState::Restorable(copy) => {
                self.contents.insert(file, copy.clone());
                self.damages.push(Damage { file, is_missing, replacement: Some(copy) });
            }
            FileState::Lost => self.damages.push(Damage { file, is_missing, replacement: None }),
        }
        Ok(())
    }

    fn remedy(&self, file: ProtectedFile, can_join: bool) -> Remedy {
        let is_worker = match &self.identity {
            Some(identity) => identity.role == HostRole::Worker,
            None => !self.dir.store().exists() && !self.dir.pki().exists(),
        };
        let has_other_control_hosts = self.identity.as_ref().is_some_and(|identity| {
            let mut others = identity.hosts.iter().filter(|it| it.host.as_str() != identity.node);
            identity.joined || others.any(|it| it.role == HostRole::Control)
        });
        match file {
            ProtectedFile::Hosts | ProtectedFile::HostCertificate if is_worker => match can_join {
                true => Remedy::Discard("joining the cluster again"),
                false => Remedy::Manual(WORKER_REMEDY),
            },
            ProtectedFile::Hosts => Remedy::Manual(HOSTS_REMEDY),
            ProtectedFile::Settings => Remedy::Manual(SETTINGS_REMEDY),
            ProtectedFile::PodNetwork | ProtectedFile::PodEncryption => {
                Remedy::Manual(NETWORK_REMEDY)
            }
            ProtectedFile::HostKey if is_worker => Remedy::Manual(WORKER_KEY_REMEDY),
            ProtectedFile::HostKey if has_other_control_hosts => Remedy::Manual(HOST_KEY_REMEDY),
            ProtectedFile::HostKey => Remedy::Discard(
                "making a new host key; restart each worker with the command that `kactor token create --role \
                 worker` prints",
            ),
            ProtectedFile::HostCertificate
            | ProtectedFile::KubeletCertificate
            | ProtectedFile::WorkerRotatedCas => Remedy::Discard("requesting a new one"),
            ProtectedFile::JoinTokenId => Remedy::Discard("continuing without it"),
            ProtectedFile::ClusterName
            | ProtectedFile::CaKey
            | ProtectedFile::CaCertificate
            | ProtectedFile::TokenKey
            | ProtectedFile::SecretsKey
            | ProtectedFile::RotatedCas => Remedy::Manual(CLUSTER_KEY_REMEDY),
        }
    }

    /// Fails if a file needs the administrator. Names all files that have the same remedy as the first.
    fn ensure_repairable(&self, can_join: bool) -> anyhow::Result<()> {
        let lost = self.damages.iter().filter(|it| it.replacement.is_none());
        let manual: Vec<(&Damage, &str)> = lost
            .filter_map(|it| match self.remedy(it.file, can_join) {
                Remedy::Manual(remedy) => Some((it, remedy)),
                Remedy::Discard(_) => None,
            })
            .collect();
        let Some((_, remedy)) = manual.first() else { return Ok(()) };
        let files = manual.iter().filter(|it| it.1 == *remedy).map(|it| it.0.describe(self.dir));
        bail!("{}, and there is no intact copy; {remedy}", files.collect::<Vec<_>>().join(", "))
    }

    fn restore(&self, damage: &Damage, content: &[u8]) -> anyhow::Result<()> {
        let path = damage.file.path(self.dir);
        self.copies.keep_damaged(damage.file)?;
        if let Some(parent) = path.parent().filter(|it| !it.exists()) {
            create_private_dir(parent)?;
        }
        stored_file::write_private(&path, content)?;
        tracing::warn!("{}; restored it from a copy", damage.describe(self.dir));
        Ok(())
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn decodes_as<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> bool {
    stored_file::decode::<T>(bytes).is_some()
}

fn is_token_id(bytes: &[u8]) -> bool {
    !bytes.is_empty() && bytes.iter().all(u8::is_ascii_alphanumeric)
}

/// Whether `named` is a damaged form of the cluster ID `expected`, rather than another ID.
fn is_damaged_name(named: &[u8], expected: &[u8]) -> bool {
    let is_id = named.trim_ascii().iter().all(|it| it.is_ascii_hexdigit() || *it == b'-');
    !is_id || named.iter().zip(expected).filter(|(a, b)| a != b).count() <= 1
}

/// A file that the disk cannot read counts as empty, and so as damaged.
fn read_file(dir: &DataDir, file: ProtectedFile) -> anyhow::Result<Option<Vec<u8>>> {
    let path = file.path(dir);
    match std::fs::read(&path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if is_disk_damage(&error) => Ok(Some(Vec::new())),
        Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
    }
}

/// Repairs the files of a stopped host. If one needs the administrator, fails with the remedy and changes nothing.
/// `can_join` says whether the caller has a join token.
pub fn repair_stopped(env: &Env, dir: &DataDir, can_join: bool) -> anyhow::Result<()> {
    let inspection = Inspection::run(env, dir)?;
    let has_joined = inspection.contents.contains_key(&ProtectedFile::JoinTokenId);
    if has_joined
        && inspection.cluster.is_some()
        && !dir.hosts_file().exists()
        && inspection.identity.is_none()
    {
        let path = dir.hosts_file();
        tracing::warn!(
            "{} is missing, and there is no intact copy; taking the hosts from the store. If this host stays \
             unconnected, run `kactor down && kactor recover --join-again`",
            path.display()
        );
    }
    if inspection.damages.is_empty() || dir.lock_holder()?.is_some() {
        return Ok(());
    }
    inspection.ensure_repairable(can_join)?;
    crate::reserved_space::release_if_disk_is_full(env, dir);
    let _lock = dir.lock_for_command("repair")?;
    for damage in &inspection.damages {
        if let Some(content) = &damage.replacement {
            inspection.restore(damage, content)?;
        } else if let Remedy::Discard(effect) = inspection.remedy(damage.file, can_join) {
            inspection.copies.keep_damaged(damage.file)?;
            remove_durably(&damage.file.path(dir))?;
            tracing::warn!("{}, and there is no intact copy; {effect}", damage.describe(dir));
        }
    }
    Ok(())
}

/// Restores the files that have an intact copy, and ignores other damage. The caller holds the directory's lock.
pub fn restore_from_copies(env: &Env, dir: &DataDir) -> anyhow::Result<()> {
    let inspection = Inspection::run(env, dir)?;
    for damage in &inspection.damages {
        if let Some(content) = &damage.replacement {
            inspection.restore(damage, content)?;
        }
    }
    Ok(())
}

/// The result of checking a running host's files.
#[derive(Debug, Default)]
pub struct CheckReport {
    /// The files that were restored.
    pub restored: Vec<ProtectedFile>,
    /// The files that are still damaged, each with its remedy.
    pub problems: Vec<String>,
}

/// Restores the damaged files of a running host, and updates the copies except those of the cluster's keys.
pub fn repair_running(env: &Env, dir: &DataDir) -> anyhow::Result<CheckReport> {
    let inspection = Inspection::run(env, dir)?;
    let mut report = CheckReport::default();
    for damage in &inspection.damages {
        let remedy = match (&damage.replacement, inspection.remedy(damage.file, false)) {
            (Some(content), _) => match inspection.restore(damage, content) {
                Ok(()) => {
                    report.restored.push(damage.file);
                    continue;
                }
                Err(error) => format!("failed to restore it from its copy: {error:#}"),
            },
            (None, Remedy::Manual(remedy)) => format!("there is no intact copy; {remedy}"),
            (None, Remedy::Discard(_)) => "restart kactor, which replaces it".to_owned(),
        };
        report.problems.push(format!("{}; {remedy}", damage.describe(dir)));
    }
    let cluster = inspection.cluster.as_deref().unwrap_or_default();
    for file in inspection.uncopied.iter().filter(|it| !ProtectedFile::CLUSTER_KEYS.contains(it)) {
        inspection.copies.save(*file, cluster, &inspection.contents[file]);
    }
    Ok(report)
}

/// Checks the files before they are given to a joining host or saved in a snapshot.
pub fn ensure_intact(env: &Env, dir: &DataDir) -> anyhow::Result<()> {
    match repair_running(env, dir)?.problems.first() {
        Some(problem) => bail!("{problem}"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_file_wins_over_its_copy_unless_it_never_changes() {
        let optional = FileRules { is_required: false, never_changes: false };
        let required = FileRules { is_required: true, ..optional };
        let key = FileRules { never_changes: true, ..required };
        let restorable = || FileState::Restorable(b"old".to_vec());
        for (content, copy, rules, expected) in [
            (Some("old"), Some("old"), key, FileState::Intact),
            (Some("new"), Some("old"), required, FileState::Uncopied),
            (Some("new"), Some("old"), key, restorable()),
            (Some("new"), None, key, FileState::Uncopied),
            (Some("bad"), Some("old"), optional, restorable()),
            (Some("bad"), None, optional, FileState::Lost),
            (None, Some("old"), optional, restorable()),
            (None, None, optional, FileState::Intact),
            (None, None, required, FileState::Lost),
        ] {
            let copied = copy.map(|it: &str| it.as_bytes().to_vec());
            let state = classify(content.map(str::as_bytes), copied, rules, |it| it != b"bad");
            assert_eq!(state, expected, "{content:?} {copy:?} {rules:?}");
        }
    }

    #[test]
    fn another_cluster_id_is_not_damage() {
        for (named, expected) in [
            ("0a1b-2c3e\n", true),
            ("", true),
            ("0a1b", true),
            ("\0\0\0", true),
            ("9f8e-7d6c\n", false),
        ] {
            assert_eq!(is_damaged_name(named.as_bytes(), b"0a1b-2c3d\n"), expected, "{named:?}");
        }
    }
}
