//! Reads kine's SQLite database, which holds every revision of every key in one table.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::wal;

const PAGE_BYTES_MIN: u64 = 512;

pub(super) struct KineStore(Connection);

/// The keys that exist, each with the revision of its current value.
pub(super) struct CurrentKeys {
    pub revisions: BTreeMap<String, i64>,
    pub revision_max: i64,
}

/// Returns the path of one of SQLite's side files, such as `-wal`.
pub(super) fn side_file(database: &Path, suffix: &str) -> PathBuf {
    let mut name = database.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

impl KineStore {
    /// Opens and checks the database. No file is created, changed or removed; nothing else may be writing.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let path = path.canonicalize()?;
        let name = path.to_str().context("its path is not valid UTF-8")?;
        let name = name.replace('%', "%25").replace('?', "%3f").replace('#', "%23");
        // SQLite deletes the log of an empty database, even through a read-only connection.
        ensure!(path.metadata()?.len() >= PAGE_BYTES_MIN, "it is empty or cut short");
        let has_wal = wal::check(&side_file(&path, "-wal"), &side_file(&path, "-shm"))?;
        // Even a read-only connection writes its index of the log to the `-shm` file, unless it has the database to
        // itself. `unix-none` grants that without a lock. `immutable` would ignore the log, but creates no empty one.
        let option = if has_wal { "vfs=unix-none" } else { "immutable=1" };
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let connection = Connection::open_with_flags(format!("file://{name}?{option}"), flags)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        let pragma = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, String>(0));
        pragma("PRAGMA locking_mode = EXCLUSIVE")?;
        let verdict = pragma("PRAGMA quick_check(1)")?;
        ensure!(verdict == "ok", "SQLite's check found: {}", verdict.replace('\n', " "));
        Ok(Self(connection))
    }

    /// Scans the table itself, because `quick_check` does not compare the indexes with it.
    pub(super) fn current_keys(&self) -> anyhow::Result<CurrentKeys> {
        let mut statement =
            self.0.prepare("SELECT id, name, deleted FROM kine NOT INDEXED ORDER BY id")?;
        let mut rows = statement.query([])?;
        let mut keys = CurrentKeys { revisions: BTreeMap::new(), revision_max: 0 };
        while let Some(row) = rows.next()? {
            let name = String::from_utf8_lossy(row.get_ref(1)?.as_bytes()?).into_owned();
            keys.revision_max = row.get(0)?;
            if row.get::<_, i64>(2)? == 0 {
                keys.revisions.insert(name, keys.revision_max);
            } else {
                keys.revisions.remove(&name);
            }
        }
        Ok(keys)
    }

    /// Passes the value of each key to `visit`, with the key and its revision.
    pub(super) fn read_values(
        &self,
        keys: &CurrentKeys,
        mut visit: impl FnMut(&str, i64, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut statement = self.0.prepare("SELECT value FROM kine WHERE id = ?1")?;
        for (key, revision) in &keys.revisions {
            let mut rows = statement.query([*revision])?;
            let row =
                rows.next()?.with_context(|| format!("the store is damaged: {key} is gone"))?;
            visit(key, *revision, row.get_ref(0)?.as_bytes_or_null()?.unwrap_or_default())?;
        }
        Ok(())
    }
}
