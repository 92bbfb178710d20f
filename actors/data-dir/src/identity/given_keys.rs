//! A new cluster whose data directory was given its CA and service account keys in `pki`.
//!
//! The files that kactor replaces are kept as `NAME.given`. `secrets.key` is written last, so an interrupted start
//! begins again from the originals.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, bail, ensure};
use kactor_api::EncryptionKey;
use kactor_runtime::env::Env;

use super::old_identity::{GIVEN_SUFFIX, IdentityFinding, OldIdentity};
use crate::DataDir;
use crate::copies::ProtectedFile;
use crate::store_swap::move_durably;
use crate::stored_file::write_private;

/// The files that both kubeadm and kactor have.
const REPLACED_FILES: [&str; 3] = ["ca.crt", "ca.key", "sa.key"];

/// Makes the cluster's keys from the given ones. Changes nothing if they are unusable. The directory must be locked.
pub fn install(env: &Env, dir: &DataDir) -> anyhow::Result<Vec<IdentityFinding>> {
    let pki = dir.pki();
    ensure!(
        !pki.is_symlink(),
        "{} is a symbolic link, and kactor would change the directory that it points to; copy the keys instead",
        pki.display()
    );
    let identity = OldIdentity::read(&pki, env.wall())?;
    let findings = identity.findings();
    // A new CA would be trusted by nobody who expects the given one.
    if !identity.keeps_server_trust() {
        let given = ["ca.crt", "server-ca.crt"].map(|it| pki.join(it));
        let is_given =
            |subject: &str| given.iter().any(|it| it.exists() && it.as_os_str() == subject);
        if let Some(problem) = findings.iter().find(|it| !it.works && is_given(&it.subject)) {
            bail!("{}: {}. Correct the files or remove them", problem.subject, problem.message);
        }
    }
    std::fs::set_permissions(&pki, Permissions::from_mode(0o700))
        .with_context(|| format!("failed to restrict the mode of {}", pki.display()))?;
    for name in REPLACED_FILES {
        let (path, original) = (pki.join(name), pki.join(format!("{name}{GIVEN_SUFFIX}")));
        if path.exists() && !original.exists() {
            move_durably(&path, &original)?;
        }
    }
    identity.install(&pki)?;
    write_private(&ProtectedFile::SecretsKey.path(dir), &EncryptionKey::generate(env, 1).secret)?;
    Ok(findings)
}
