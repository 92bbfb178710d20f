//! `kactor recover --join-again`: makes a host that has left or lost its identity ready to join its cluster again.
//! Unlike a purge, it keeps volumes, images and pods.

use std::process::ExitCode;

use anyhow::ensure;
use kactor_cluster::host::HostRole;
use kactor_data_dir::copies::ProtectedFile;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::store_swap::{create_private_dir, move_durably, unused_backup_dir};
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::{DataDir, copies};
use kactor_pki::private_key_hash;
use kactor_runtime::env::Env;

use crate::prompt::confirm;

/// The entries of the data directory about its membership. The copies go first, or they would restore the rest.
const MEMBERSHIP_ENTRIES: [&str; 9] = [
    copies::DIR_NAME,
    "rejoining",
    "next-role",
    "store",
    "pki",
    "host",
    "admin.kubeconfig",
    "hosts.json",
    "left",
];

pub fn run(dir: &DataDir, yes: bool) -> anyhow::Result<ExitCode> {
    let root = dir.root();
    let existing = || MEMBERSHIP_ENTRIES.into_iter().filter(|it| root.join(it).exists());
    ensure!(
        existing().next().is_some(),
        "{} contains no cluster; use another --data-dir",
        root.display()
    );
    dir.check_not_interrupted()?;
    let identity = HostIdentity::read(dir).ok().flatten();
    if let Some(identity) = &identity {
        let mut others = identity.hosts.iter().filter(|it| it.host.as_str() != identity.node);
        ensure!(
            others.any(|it| it.role == HostRole::Control),
            "{} is the only control host of its cluster, so there is nothing to join",
            identity.node
        );
    }
    let key = std::fs::read_to_string(ProtectedFile::HostKey.path(dir)).ok();
    let key = key.filter(|it| private_key_hash(it).is_some());
    println!("this host's certificates, its store and the cluster's keys will be moved aside");
    println!("  - the other control hosts must have a quorum without this host");
    println!("  - volumes and images are kept");
    if !yes && !confirm("a new join")? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    let _lock = dir.lock_for_command("recover")?;
    // With the marker, `kactor up` asks for a token and does not create a new cluster.
    write_private(&dir.joining_marker(), b"")?;
    let backup = unused_backup_dir(&Env::host(), dir, "rejoin");
    create_private_dir(&backup)?;
    for name in existing() {
        move_durably(&root.join(name), &backup.join(name))?;
    }
    // With its old key, the host can keep its membership and its pods.
    if let Some(key) = key {
        create_private_dir(&dir.host_dir())?;
        write_private(&ProtectedFile::HostKey.path(dir), key.as_bytes())?;
    }
    let name = identity.as_ref().map_or("NAME", |it| &it.node);
    let role = identity.as_ref().map_or("ROLE".to_owned(), |it| it.role.to_string());
    println!("the old files were moved to {}", backup.display());
    println!("on a control host, run `kactor token create --role {role}`");
    println!(
        "start this host with its usual flags, --node-name {name} and the printed --join and --token"
    );
    println!(
        "if it has lost its host key, first run `kactor leave --host {name}` on a control host"
    );
    Ok(ExitCode::SUCCESS)
}
