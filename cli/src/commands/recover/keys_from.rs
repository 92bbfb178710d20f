//! `kactor recover --keys-from`: replaces a control host's key files by those in a snapshot, and keeps its store.

use std::path::Path;
use std::process::ExitCode;

use anyhow::ensure;
use kactor_data_dir::DataDir;
use kactor_data_dir::ca_file::{CA_FILE, CaFile};
use kactor_data_dir::copies::ProtectedFile;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::store_swap::{create_private_dir, unused_backup_dir};
use kactor_data_dir::stored_file::write_private;
use kactor_pki::{is_signed_by, key_hash, private_key_hash};
use kactor_replica::data_dir::read_identity;
use kactor_replica::snapshot_file::KeyFile;
use kactor_runtime::env::Env;
use kactor_snapshots::encode::check_keys;

use crate::commands::snapshot::source::read_local;
use crate::flags::RecoverArgs;
use crate::prompt::confirm;

pub fn run(dir: &DataDir, snapshot: &Path, args: &RecoverArgs) -> anyhow::Result<ExitCode> {
    dir.check_not_interrupted()?;
    let env = Env::host();
    let header = read_local(snapshot, args.age_identity.as_deref())?.0.header;
    check_keys(&header.keys)?;
    let cluster = read_identity(env.disk.as_ref(), &dir.store())?.map(|it| it.cluster);
    ensure!(
        cluster.is_some(),
        "{} contains no store; nothing was changed. This is for a control host; a worker gets new keys with \
         `kactor recover --join-again`",
        dir.root().display()
    );
    ensure!(
        cluster.as_ref() == Some(&header.cluster),
        "the store in {} does not belong to the snapshot's cluster {}; use a snapshot that was saved after the \
         last restore or recovery, or run `kactor snapshot restore FILE --force`",
        dir.root().display(),
        header.cluster
    );
    let identity = HostIdentity::read(dir).ok().flatten();
    let registered_key = identity.as_ref().and_then(HostIdentity::registered_key);
    let first_key = header.keys.iter().find(|it| it.name == "ca.key");
    let first_key = first_key.map(|it| it.content.clone()).unwrap_or_default();
    let own = CaFile::read(&CaFile::control_path(dir)).ok().flatten();
    let copy = CaFile::read_copy(dir, &header.cluster);
    let has_rotated_cas = own.iter().chain(&copy).any(|it| !it.is_foreign_to(&first_key));
    // `hosts.json` starts with the current CA, unless it is damaged.
    let current_ca = identity.as_ref().map(|it| it.ca.as_str()).filter(|it| is_signed_by(it, it));
    ensure!(
        has_rotated_cas || current_ca.is_none_or(|it| has_ca_key(&header.keys, it)),
        "the snapshot was saved before the last CA rotation, so it lacks the key of the current CA; nothing was \
         changed. Use a later snapshot, or copy the files in `pki` from another control host. If you have neither, \
         run `kactor snapshot restore FILE --force`, which loses the later writes"
    );
    let is_wanted = |file: ProtectedFile, content: &[u8]| match file {
        ProtectedFile::HostKey => private_key_hash(&String::from_utf8_lossy(content))
            .is_some_and(|it| registered_key == Some(it)),
        // An intact file or copy may have newer CAs than the snapshot.
        ProtectedFile::RotatedCas => !has_rotated_cas,
        _ => true,
    };
    let files = ProtectedFile::CLUSTER_KEYS
        .into_iter()
        .chain([ProtectedFile::RotatedCas, ProtectedFile::HostKey]);
    let name = format!("{}\n", header.cluster);
    let mut replacements: Vec<(ProtectedFile, &[u8])> = files
        .filter_map(|file| {
            let key = header.keys.iter().find(|it| Path::new(file.name()).ends_with(&it.name))?;
            let differs = std::fs::read(file.path(dir)).ok().as_deref() != Some(&key.content[..]);
            (differs && is_wanted(file, &key.content)).then_some((file, &key.content[..]))
        })
        .collect();
    // Another cluster's keys come with its name.
    if std::fs::read_to_string(dir.cluster_name_file()).is_ok_and(|it| it.trim() != header.cluster)
    {
        replacements.push((ProtectedFile::ClusterName, name.as_bytes()));
    }
    if replacements.is_empty() {
        println!("the snapshot has no key that this host lacks; nothing was changed");
        return Ok(ExitCode::SUCCESS);
    }
    let names: Vec<&str> = replacements.iter().map(|it| it.0.name()).collect();
    println!("{} will be taken from the snapshot; the store is kept", names.join(", "));
    if !args.yes && !confirm("a change of keys")? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    let _lock = dir.lock_for_command("recover")?;
    let backup = unused_backup_dir(&env, dir, "recover");
    create_private_dir(&backup)?;
    for (file, content) in replacements {
        let path = file.path(dir);
        if let Ok(old) = std::fs::read(&path) {
            write_private(&backup.join(path.file_name().unwrap_or_default()), &old)?;
        }
        if let Some(parent) = path.parent().filter(|it| !it.exists()) {
            create_private_dir(parent)?;
        }
        // Without its copy, the next start compares the key with the cluster's.
        file.remove(dir)?;
        write_private(&path, content)?;
    }
    println!("the replaced files were saved in {}", backup.display());
    println!("start it with: kactor up --data-dir {}", dir.root().display());
    Ok(ExitCode::SUCCESS)
}

/// Whether a snapshot's key files include the private key of the first certificate in `ca`.
fn has_ca_key(files: &[KeyFile], ca: &str) -> bool {
    let content = |name: &str| files.iter().find(|it| it.name == name).map(|it| &it.content[..]);
    let mut keys = content(CA_FILE).and_then(CaFile::decode).unwrap_or_default().keys;
    keys.extend(content("ca.key").map(|it| String::from_utf8_lossy(it).into_owned()));
    keys.iter().any(|it| private_key_hash(it) == key_hash(ca))
}
