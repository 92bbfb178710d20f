//! Backups of busy databases on ext4, without hooks. Each is restored, must pass the database's own check, and must
//! have every transaction that was acknowledged before it began.

use std::collections::BTreeSet;

use kactor_tests::harness::{busybox, postgresql, quick_or_all, skip};
use serde_json::json;

use super::site::Site;

const IMAGE: &str = "database:latest";
pub const SQLITE_BINARY: &str = "/usr/bin/sqlite3";

pub struct Database {
    /// Reads SQL from its input.
    pub client: &'static str,
    /// An expression for the 1,000 bytes of a row.
    pub body: &'static str,
    /// Runs after every 50 transactions, so that more than the log changes.
    flush: &'static str,
    pub check: &'static str,
}

pub const SQLITE: Database = Database {
    client: "/usr/bin/sqlite3 -bail -cmd '.timeout 60000' /v/db",
    body: "randomblob(1000)",
    flush: "",
    check: r#"result=$(/usr/bin/sqlite3 /v/db 'pragma integrity_check'); echo "$result"; test "$result" = ok"#,
};
pub const POSTGRESQL: Database = Database {
    client: "psql -qAt -U postgres -v ON_ERROR_STOP=1",
    body: "repeat('x', 1000)",
    flush: "checkpoint;",
    check: "pg_amcheck -U postgres --install-missing --heapallindexed postgres",
};

fn boot(site: &mut Site) {
    site.flags.push("--volume-backup-retention=50 --volume-trash-retention=0".to_owned());
    site.boot(0);
    site.create_claim("db", "host-1");
}

pub fn import_sqlite(site: &Site, image: &str) {
    let program = BTreeSet::from([SQLITE_BINARY.to_owned()]);
    let mut layer = tar::Builder::new(Vec::new());
    for file in program.union(&postgresql::libraries(&program)) {
        busybox::append_file(&mut layer, &file[1..], &std::fs::read(file).unwrap(), 0o755);
    }
    let (path, layers) =
        (site.dir().join("sqlite.tar"), [busybox::layer(), layer.into_inner().unwrap()]);
    busybox::write_image(&path, image, &json!({"Env": ["PATH=/bin"]}), &layers);
    site.ok(&format!("image import {}", path.display()));
}

fn start_sqlite(disk_mib: u64) -> Option<Site> {
    let mut site = Site::with_disk(1, &[SQLITE_BINARY], disk_mib)?;
    boot(&mut site);
    import_sqlite(&site, IMAGE);
    site.start_app_with("db", |spec| spec["containers"][0]["image"] = json!(IMAGE));
    Some(site)
}

/// Returns the pauses in milliseconds.
fn check_backups(site: &Site, database: &Database, n_rows: u32, n_backups: u32) -> Vec<u64> {
    let Database { client, body, flush, check } = database;
    let wait_ready = || site.wait_exec("db", &format!("echo 'select 1;' | {client}"), |_| true);
    wait_ready();
    let start_writer = format!(
        r#"echo "create table total (n integer); insert into total values (0);
            create table t (id integer primary key, n integer, k integer, body text); create index by_k on t (k);
            insert into t with recursive c(i) as (select 1 union all select i + 1 from c where i < {n_rows})
            select i, 0, i, {body} from c;" | {client}
        (while sleep 0.01; do
            i=$((i + 1))
            echo "begin; update t set n = n + 1, k = $i where id = $((i * 7919 % {n_rows} + 1));
                update total set n = n + 1; commit; select n from total;"
            if test $((i % 50)) = 0; then echo "{flush}"; fi
        done | {client}) </dev/null >/dev/shm/acknowledged 2>&1 &"#
    );
    site.exec("db", &start_writer);
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let (mut backups, mut acknowledged) = (Vec::new(), None);
    for _ in 0..n_backups {
        let line =
            site.wait_exec("db", "tail -n 1 /dev/shm/acknowledged", |it| number(it) > acknowledged);
        acknowledged = number(&line);
        let backup = site.back_up("db");
        println!("the backup paused the pod for {} ms", backup["pauseMs"]);
        assert_eq!(backup["hasGuarantee"], true, "{}", site.kactor("status").combined());
        backups.push((backup, acknowledged));
    }
    let query = format!("echo 'select n from total where n = (select sum(n) from t);' | {client}");
    for (backup, acknowledged) in &backups {
        println!("restoring {backup}");
        site.restore(backup);
        wait_ready();
        site.exec("db", check);
        let total = site.exec("db", &query);
        assert!(number(&total) >= *acknowledged, "{total:?} of {acknowledged:?} transactions");
    }
    let pauses: Vec<u64> = backups.iter().filter_map(|it| it.0["pauseMs"].as_u64()).collect();
    assert!(!pauses.is_empty(), "no backup met a write");
    pauses
}

#[test]
fn every_backup_of_a_busy_sqlite_is_intact() {
    let Some(site) = start_sqlite(256) else { return };
    check_backups(&site, &SQLITE, 3000, quick_or_all(2, 50));
}

#[test]
fn every_backup_of_a_busy_postgresql_is_intact() {
    if !postgresql::is_available() {
        return skip("needs the packages postgresql and busybox-static");
    }
    let Some(mut site) = Site::new(1, &[]) else { return };
    boot(&mut site);
    site.ok(&format!("image import {}", postgresql::tarball_named(site.dir(), IMAGE).display()));
    site.start_app_with("db", |spec| {
        spec["securityContext"] = json!({"runAsUser": 999, "runAsGroup": 999});
        let main = &mut spec["containers"][0];
        main["image"] = json!(IMAGE);
        main["args"] = json!(["postgres", "-c", "recovery_init_sync_method=syncfs"]);
        main["env"] = json!([
            {"name": "PGDATA", "value": "/v/data"},
            {"name": "POSTGRES_PASSWORD", "value": "swordfish"},
        ]);
    });
    check_backups(&site, &POSTGRESQL, 3000, 50);
}

#[test]
#[ignore = "a benchmark; run tests/benches/backup-pause"]
fn pause_for_a_database_of_1_gb() {
    let site = start_sqlite(4096).expect("the benchmark cannot run here");
    // A pause beyond the default limit is a result too.
    site.kubectl().ok(&["annotate", "pod/db-0", "kactor.dev/backup-freeze=1m"]);
    let pauses = check_backups(&site, &SQLITE, 1_000_000, 3);
    let megabytes = site.path_of("db").join("db").metadata().unwrap().len() / 1_000_000;
    println!("pauses for an SQLite database of {megabytes} MB on ext4: {pauses:?} ms");
}
