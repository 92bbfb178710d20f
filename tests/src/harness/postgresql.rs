//! A PostgreSQL image that needs no registry: the binaries of Debian's package, with an entrypoint like the official
//! image's.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::{busybox, process};

/// Where Debian puts each major version.
const VERSIONS_DIR: &str = "/usr/lib/postgresql";
const BINARIES: &[&str] =
    &["postgres", "initdb", "psql", "pg_isready", "pg_dump", "pg_restore", "pg_amcheck"];
/// The modules that `initdb` and `pg_amcheck` need.
const MODULES: &[&str] = &["plpgsql.so", "dict_snowball.so", "amcheck.so"];

/// The subset of docker-library/postgres that the examples use. `initdb` skips fsync, because the data is quick to
/// recreate.
const ENTRYPOINT: &str = r#"#!/bin/sh
set -e
mkdir -p "$PGDATA"
chmod 700 "$PGDATA"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    echo "$POSTGRES_PASSWORD" |
        initdb --username=postgres --pwfile=/dev/stdin --locale=C --encoding=UTF8 --no-sync
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
fi
exec "$@" -c "listen_addresses=*"
"#;

/// Returns the newest installed version.
fn version() -> Option<u32> {
    let entries = std::fs::read_dir(VERSIONS_DIR).ok()?.filter_map(Result::ok);
    let servers = entries.filter(|it| it.path().join("bin/postgres").exists());
    servers.filter_map(|it| it.file_name().to_str()?.parse().ok()).max()
}

/// Whether the image can be built on this machine.
pub fn is_available() -> bool {
    version().is_some() && busybox::is_available()
}

/// Writes the tarball into `dir` and returns its path.
///
/// # Panics
/// If a file cannot be read or written.
pub fn tarball_named(dir: &Path, image: &str) -> PathBuf {
    let version = version().expect("Debian's package postgresql is installed");
    let install_dir = format!("{VERSIONS_DIR}/{version}");
    let config = json!({
        "Env": [format!("PATH={install_dir}/bin:/bin")],
        "Entrypoint": ["/bin/docker-entrypoint.sh"],
        "Cmd": ["postgres"],
        "StopSignal": "SIGINT",
    });
    let path = dir.join("postgresql.tar");
    busybox::write_image(&path, image, &config, &[busybox::layer(), layer(version, &install_dir)]);
    path
}

fn layer(version: u32, install_dir: &str) -> Vec<u8> {
    let binaries = BINARIES.iter().map(|it| format!("{install_dir}/bin/{it}"));
    let modules = MODULES.iter().map(|it| format!("{install_dir}/lib/{it}"));
    let mut files: BTreeSet<String> = binaries.chain(modules).collect();
    files.extend(libraries(&files));
    files.insert("/usr/share/zoneinfo/UTC".to_owned());
    let mut out = tar::Builder::new(Vec::new());
    for file in &files {
        let content = std::fs::read(file).unwrap_or_else(|it| panic!("{file}: {it}"));
        busybox::append_file(&mut out, file.trim_start_matches('/'), &content, 0o755);
    }
    let share = format!("/usr/share/postgresql/{version}");
    out.append_dir_all(share.trim_start_matches('/'), &share).expect("the package is complete");
    busybox::append_file(&mut out, "bin/docker-entrypoint.sh", ENTRYPOINT.as_bytes(), 0o755);
    let users = b"root:x:0:0::/:/bin/sh\npostgres:x:999:999::/var/lib/postgresql:/bin/sh\n";
    busybox::append_file(&mut out, "etc/passwd", users, 0o644);
    // The directory of the server's socket.
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_size(0);
    header.set_mode(0o1777);
    let socket = "var/run/postgresql/";
    out.append_data(&mut header, socket, std::io::empty()).expect("writing to memory cannot fail");
    out.into_inner().expect("writing to memory cannot fail")
}

/// Returns the shared libraries that these files need, including the dynamic loader.
pub fn libraries(files: &BTreeSet<String>) -> BTreeSet<String> {
    let result = process::run(Command::new("ldd").args(files), "");
    assert!(result.is_ok() && !result.stdout.contains("not found"), "{}", result.combined());
    // `libz.so.1 => /lib/x86_64-linux-gnu/libz.so.1 (0x…)`, below a line `/usr/lib/postgresql/15/bin/psql:`.
    let words = result.stdout.split_whitespace();
    words.filter(|it| it.starts_with('/') && !it.ends_with(':')).map(str::to_owned).collect()
}
