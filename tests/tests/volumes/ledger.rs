//! Three control hosts with ext4 disks, and a pod whose databases note each acknowledged transaction in a ledger.
//!
//! The ledgers are files that no fault touches. Each line is `start` or `ack`, the host, the number of transactions in
//! the database, and the seconds since the machine's boot.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use kactor_tests::harness::hosts::LoopDisk;
use kactor_tests::harness::wait::wait_up_to;
use kactor_tests::harness::{postgresql, skip};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::databases::{Database, POSTGRESQL, SQLITE, SQLITE_BINARY, import_sqlite};
use super::site::{Site, words};

/// Enough for the first copy of the benchmark's volume.
const WAIT_MAX: Duration = Duration::from_secs(900);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    Postgresql,
    Sqlite,
}

impl Engine {
    /// Of its container, its claim and its ledger.
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgresql => "postgresql",
            Self::Sqlite => "sqlite",
        }
    }

    fn database(self) -> Database {
        match self {
            Self::Postgresql => POSTGRESQL,
            Self::Sqlite => SQLITE,
        }
    }

    fn container(self, load: Load) -> Value {
        let (name, Database { client, body, .. }) = (self.name(), self.database());
        let Load { n_rows, pause, .. } = load;
        let (set_up, server) = match self {
            Self::Postgresql => {
                ("", "exec docker-entrypoint.sh postgres -c recovery_init_sync_method=syncfs")
            }
            Self::Sqlite => ("pragma journal_mode = wal;", "trap exit TERM; wait"),
        };
        let script = format!(
            r#"note() {{ read now _ </proc/uptime; echo "$1 $NODE $2 $now" >>/ledgers/{name}; }}
            (until echo 'select 1;' | {client}; do sleep 0.1; done
            until n=$(echo 'select n from total;' | {client}); do
                echo "{set_up} begin; create table total (n integer); insert into total values (0);
                    create table t (id integer primary key, n integer, k integer, body text);
                    create index by_k on t (k);
                    insert into t with recursive c(i) as (select 1 union all select i + 1 from c where i < {n_rows})
                    select i, 0, i, {body} from c; commit;" | {client}
            done
            note start $n
            while {pause}; do
                n=$((n + 1))
                echo "begin; update t set n = n + 1, k = $n where id = $((n * 7919 % {n_rows} + 1));
                    update total set n = n + 1; commit; select n from total;"
            done | {client} | while read n; do note ack $n; done) &
            {server}"#
        );
        json!({
            "name": name, "image": format!("{name}:latest"), "imagePullPolicy": "Never",
            "command": ["sh", "-c", script],
            "env": [
                {"name": "PGDATA", "value": "/v/data"},
                {"name": "POSTGRES_PASSWORD", "value": "swordfish"},
                {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
            ],
            "volumeMounts": [{"name": name, "mountPath": "/v"}, {"name": "ledgers", "mountPath": "/ledgers"}],
        })
    }
}

#[derive(Clone, Copy)]
pub struct Load {
    pub engines: &'static [Engine],
    /// Of 1,000 bytes each.
    pub n_rows: u32,
    /// A command that runs before each transaction.
    pub pause: &'static str,
    pub disk_mib: u64,
}

#[derive(Debug, Clone)]
pub struct Entry {
    pub host: String,
    pub total: u64,
    pub uptime: f64,
}

/// What one container has noted.
#[derive(Debug)]
pub struct Run {
    pub start: Entry,
    pub acks: Vec<Entry>,
}

pub fn uptime() -> f64 {
    words(&fs::read_to_string("/proc/uptime").unwrap())[0].parse().unwrap()
}

/// The fields are in the order in which they must be dropped.
pub struct Databases {
    pub site: Site,
    pub load: Load,
    disks: Vec<LoopDisk>,
    files: TempDir,
}

impl Databases {
    /// The claims are on host-1, and have standbys.
    pub fn start(load: Load) -> Option<Self> {
        if !postgresql::is_available() {
            skip("needs the packages postgresql and busybox-static");
            return None;
        }
        let (site, files) =
            (Site::with_disk(3, &[SQLITE_BINARY], 8)?, tempfile::tempdir().unwrap());
        let mount = |index: usize| {
            let dir = files.path().join(index.to_string());
            fs::create_dir(&dir).unwrap();
            LoopDisk::mount(&dir.with_extension("img"), &dir, load.disk_mib)
        };
        let mut this = Self { disks: (0..3).map(mount).collect(), site, load, files };
        for index in 0..3 {
            let join = if index == 0 { Vec::new() } else { this.site.hosts.join_args("any") };
            this.boot(index, &join.join(" "));
            this.site.control = index;
            import_sqlite(&this.site, "sqlite:latest");
            let image = postgresql::tarball_named(this.site.dir(), "postgresql:latest");
            this.site.ok(&format!("image import {}", image.display()));
        }
        this.site.hosts.wait_voters(3);
        let ledgers = this.files.path().join("ledgers");
        fs::create_dir(&ledgers).unwrap();
        fs::set_permissions(&ledgers, fs::Permissions::from_mode(0o777)).unwrap();
        let mut volumes = vec![json!({"name": "ledgers", "hostPath": {"path": ledgers}})];
        for name in load.engines.iter().map(|it| it.name()) {
            this.site.create_standby_claim(name, "host-1", &format!("{}Mi", load.disk_mib / 2));
            volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        }
        this.site.start_app_with("db", |spec| {
            *spec = json!({
                "securityContext": {"runAsUser": 999, "runAsGroup": 999}, "volumes": volumes,
                "containers": Vec::from_iter(load.engines.iter().map(|it| it.container(load))),
            });
        });
        this.wait_runs(1);
        Some(this)
    }

    fn boot(&mut self, index: usize, flags: &str) {
        let dir = self.disks[index].mount_point().display();
        let flags = format!("{flags} --local-volume-dir={dir}/volumes --volume-trash-retention=0");
        self.site.up(index, &flags);
    }

    /// Panics if a host has acknowledged a transaction after another one has started.
    pub fn runs(&self, engine: Engine) -> Vec<Run> {
        let path = self.files.path().join("ledgers").join(engine.name());
        let (text, mut runs) = (fs::read_to_string(path).unwrap_or_default(), Vec::<Run>::new());
        for line in text.split_inclusive('\n').filter(|it| it.ends_with('\n')) {
            let [kind, host, total, uptime] = words(line)[..] else { panic!("{line:?}") };
            let entry = Entry {
                host: host.to_owned(),
                total: total.parse().unwrap(),
                uptime: uptime.parse().unwrap(),
            };
            match runs.last_mut().filter(|_| kind == "ack") {
                Some(run) => {
                    assert_eq!(run.start.host, host, "two writers of {engine:?}: {line}");
                    run.acks.push(entry);
                }
                None => runs.push(Run { start: entry, acks: Vec::new() }),
            }
        }
        runs
    }

    /// Waits until each database takes writes after its `n`th start.
    pub fn wait_runs(&self, n: usize) {
        for engine in self.load.engines {
            let runs = wait_up_to(WAIT_MAX / 3, &format!("{engine:?} takes writes"), || {
                let runs = self.runs(*engine);
                if runs.get(n - 1..).is_some_and(|it| it.iter().any(|it| !it.acks.is_empty())) {
                    return Ok(runs);
                }
                Err(format!("it has started {} times", runs.len()))
            });
            assert_eq!(runs.len(), n, "{engine:?} has started too often");
        }
    }

    /// The index of the pod's host. Commands then run on another one.
    pub fn find_pod(&mut self) -> usize {
        let host = self.runs(self.load.engines[0]).pop().unwrap().start.host;
        let index = self.site.hosts.all().iter().position(|it| it.name() == host).unwrap();
        self.site.control = (index + 1) % 3;
        index
    }

    /// Returns the first claim's row of `kactor volume list`.
    pub fn wait_protected(&self) -> Value {
        wait_up_to(WAIT_MAX, "the claims are protected", || {
            let rows = self.load.engines.iter().map(|it| self.site.protected_row(it.name()));
            rows.collect::<Result<Vec<_>, _>>().map(|mut it| it.swap_remove(0))
        })
    }

    /// Runs the databases' own checks, and one of what all transactions keep true.
    pub fn check(&self) {
        for engine in self.load.engines {
            let Database { client, check, .. } = engine.database();
            let query = "select 'equal' from total where n = (select sum(n) from t);";
            let script = format!(r#"{check}; echo "{query}" | {client} | grep -x equal"#);
            let exec = ["exec", "db-0", "-c", engine.name(), "--", "sh", "-ec", &script];
            // The pod's status can lag behind its ledger.
            self.site.kubectl().wait_for(&[&exec[..5], &["true"]].concat(), |_| true);
            self.site.kubectl().ok(&exec);
        }
    }

    /// The host sends nothing more, and its disk loses all that was not synced.
    pub fn cut_power(&mut self, index: usize) {
        self.site.hosts.host(index).freeze();
        self.disks[index].cut();
        self.site.power_off(index);
    }

    pub fn restore_power(&mut self, index: usize) {
        self.disks[index].remount();
        self.boot(index, "");
    }
}
