//! Merges this cluster's context into the user's kubeconfig files, and removes it again.
//!
//! Merging replaces the entries that point to this cluster and preserves everything else, including unknown fields. If
//! an entry with the same name points to another cluster, this cluster's entry gets a different name. The current
//! context is set only if there was none. Files are replaced atomically with mode 0600, because they contain a private
//! key. A file that is not a kubeconfig is left unchanged. Comments are lost, as with `kubectl config`.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_data_dir::{DataDir, stored_file};
use kactor_json::{Map, Value, json};
use kactor_text::format::error_chain;

mod contexts;
mod document;
mod renewal;
mod storage;

pub use contexts::{KubeContext, cluster_ca, use_context};
pub use document::parse;
use document::{has_other_purpose, read, read_any_kind};
pub use renewal::renew;
use storage::{EditLock, create_parent, replace_file};

const ENTRY_LISTS: [&str; 3] = ["clusters", "users", "contexts"];
/// Maximum number of names to try for our entries.
const NAME_ATTEMPTS_MAX: usize = 100;

/// Where the context was merged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergeOutcome {
    pub file: PathBuf,
    pub context: String,
    /// Whether it is kubectl's current context.
    pub is_current: bool,
}

/// The files that kubectl would read: those of `$KUBECONFIG`, else `~/.kube/config`.
pub fn default_files() -> anyhow::Result<Vec<PathBuf>> {
    if let Some(list) = std::env::var_os("KUBECONFIG").filter(|it| !it.is_empty()) {
        let files: Vec<PathBuf> =
            std::env::split_paths(&list).filter(|it| !it.as_os_str().is_empty()).collect();
        anyhow::ensure!(!files.is_empty(), "KUBECONFIG contains no file names");
        return Ok(files);
    }
    let home = std::env::var_os("HOME").filter(|it| !it.is_empty());
    let home = home.context("neither KUBECONFIG nor HOME is set; pass --kubeconfig FILE")?;
    Ok(vec![PathBuf::from(home).join(".kube/config")])
}

/// The files for a cluster that starts again: the default ones, unless its context was only ever put elsewhere.
pub fn usual_files(dir: &DataDir) -> anyhow::Result<Vec<PathBuf>> {
    let mut merged = merged_files(dir)?;
    // 0.3 merged its context into any YAML map.
    merged.retain(|it| !has_other_purpose(it));
    let is_merged = |it: &PathBuf| std::path::absolute(it).is_ok_and(|it| merged.contains(&it));
    match (default_files(), merged.first()) {
        (Ok(files), _) if files.iter().any(is_merged) => Ok(files),
        (_, Some(first)) => Ok(vec![first.clone()]),
        (files, None) => files,
    }
}

/// Checks that a context can be merged into this file. Called before anything is started.
pub fn check(file: &Path) -> anyhow::Result<()> {
    read(file).map(drop)
}

/// Merges the admin kubeconfig into one of the files, chosen as kubectl would: the one that already has its entries,
/// otherwise the first that exists, otherwise the last. The file is recorded in the data directory for `down --purge`.
pub fn add_context(
    dir: &DataDir,
    files: &[PathBuf],
    admin_config: &Value,
) -> anyhow::Result<MergeOutcome> {
    let mut kubeconfigs: Vec<Option<Value>> =
        files.iter().map(|it| read(it)).collect::<Result<_, _>>()?;
    let name_in = |config: &Value| current_context(config).unwrap_or_default().to_owned();
    let context = name_in(&with_free_name(&kubeconfigs, admin_config)?);
    let has_our_cluster =
        |it: &Option<Value>| it.as_ref().is_some_and(|it| find_cluster(it, &context).is_some());
    let target = kubeconfigs
        .iter()
        .position(has_our_cluster)
        .or_else(|| files.iter().position(|it| it.exists()))
        .unwrap_or(files.len() - 1);
    create_parent(&files[target])?;
    let _lock = EditLock::acquire(&files[target]);
    // Another process may have changed it, and taken the name.
    kubeconfigs[target] = read(&files[target])?;
    let admin_config = with_free_name(&kubeconfigs, admin_config)?;
    let context = name_in(&admin_config);
    let current = kubeconfigs.iter().flatten().find_map(current_context).map(str::to_owned);
    let existing = kubeconfigs[target].clone();
    let mut merged = merge(existing.unwrap_or(Value::Null), &admin_config);
    if current.is_none() {
        merged["current-context"] = context.clone().into();
    }
    // Record the file first: a purge tolerates a missing entry, but cannot find an unrecorded one.
    record_merged_file(dir, &files[target])?;
    write(&files[target], &merged)?;
    let is_current = current.is_none_or(|it| it == context);
    Ok(MergeOutcome { file: files[target].clone(), context, is_current })
}

fn current_context(kubeconfig: &Value) -> Option<&str> {
    kubeconfig["current-context"].as_str().filter(|it| !it.is_empty())
}

fn find_cluster<'a>(kubeconfig: &'a Value, name: &str) -> Option<&'a Value> {
    let entries = kubeconfig["clusters"].as_array().into_iter().flatten();
    entries.filter(|it| it["name"] == name).map(|it| &it["cluster"]).next()
}

/// Renames our entries to a name that no other cluster uses: `kactor`, then `kactor-2` and so on.
fn with_free_name(kubeconfigs: &[Option<Value>], admin_config: &Value) -> anyhow::Result<Value> {
    let preferred_name = admin_config["current-context"]
        .as_str()
        .context("the admin kubeconfig has no current context")?;
    let our_cluster = &admin_config["clusters"][0]["cluster"];
    let is_free = |name: &str| {
        kubeconfigs.iter().flatten().all(|kubeconfig| match find_cluster(kubeconfig, name) {
            Some(existing) => ["server", "certificate-authority-data"]
                .iter()
                .any(|it| existing[*it] == our_cluster[*it] && !our_cluster[*it].is_null()),
            // A user or context with that name is also taken, even without a cluster.
            None => ["users", "contexts"].iter().all(|list| {
                let entries = kubeconfig[*list].as_array().into_iter().flatten();
                entries.into_iter().all(|it| it["name"] != name)
            }),
        })
    };
    let names = (2..NAME_ATTEMPTS_MAX).map(|n| format!("{preferred_name}-{n}"));
    let name = std::iter::once(preferred_name.to_owned()).chain(names).find(|it| is_free(it));
    let name = name.with_context(|| {
        format!("the name {preferred_name} and {NAME_ATTEMPTS_MAX} numbered variants are used by other clusters; pass \
             --kubeconfig FILE")
    })?;
    let mut out = admin_config.clone();
    for list in ENTRY_LISTS {
        out[list][0]["name"] = name.clone().into();
    }
    out["contexts"][0]["context"]["cluster"] = name.clone().into();
    out["contexts"][0]["context"]["user"] = name.clone().into();
    out["current-context"] = name.into();
    Ok(out)
}

/// Replaces the entries that have the same names as those of `admin_config`, and preserves the rest. A context keeps
/// its other fields, such as its namespace.
fn merge(existing: Value, admin_config: &Value) -> Value {
    let mut out = if existing.is_object() {
        existing
    } else {
        json!({ "apiVersion": "v1", "kind": "Config" })
    };
    for list in ENTRY_LISTS {
        let mut entries = out[list].as_array().cloned().unwrap_or_default();
        for entry in admin_config[list].as_array().into_iter().flatten() {
            match entries.iter_mut().find(|it| it["name"] == entry["name"]) {
                Some(old) if list == "contexts" && old["context"].is_object() => {
                    for field in ["cluster", "user"] {
                        old["context"][field] = entry["context"][field].clone();
                    }
                }
                Some(old) => *old = entry.clone(),
                None => entries.push(entry.clone()),
            }
        }
        out[list] = Value::Array(entries);
    }
    out
}

/// Leaves the file to its owner alone, if this cluster's context was merged into it.
pub fn make_private(dir: &DataDir, file: &Path) -> anyhow::Result<()> {
    if file.exists() && merged_files(dir)?.iter().any(|it| it == file) {
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600))
            .with_context(|| format!("failed to set the mode of {}", file.display()))?;
    }
    Ok(())
}

fn record_merged_file(dir: &DataDir, file: &Path) -> anyhow::Result<()> {
    let mut files = merged_files(dir)?;
    let file =
        std::path::absolute(file).with_context(|| format!("invalid path {}", file.display()))?;
    if !files.contains(&file) {
        files.push(file);
        replace_file(&dir.merged_kubeconfigs_file(), &serde_json::to_vec(&files)?)?;
    }
    Ok(())
}

/// Returns the files that the context was merged into. They are recorded as a JSON list of paths; a newer file format
/// is an error.
fn merged_files(dir: &DataDir) -> anyhow::Result<Vec<PathBuf>> {
    let list_file = dir.merged_kubeconfigs_file();
    let text = match std::fs::read(&list_file) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            return Err(error).with_context(|| format!("failed to read {}", list_file.display()));
        }
    };
    stored_file::reject_newer_format(&list_file, &text)?;
    // Tolerate a corrupt list: at worst, a stale entry remains in a kubeconfig.
    Ok(serde_json::from_slice(&text).unwrap_or_default())
}

/// Which entries of a kubeconfig belong to a cluster.
#[derive(Clone, Copy)]
pub enum Ownership {
    /// The user may have changed the address.
    ByCa,
    /// The copies of a local cluster share its CA.
    ByCaAndNameOrAddress,
}

impl Ownership {
    fn includes(self, own: &Value, entry: &Value) -> bool {
        let is_same = |field: &str| entry["cluster"][field] == own["cluster"][field];
        is_same("certificate-authority-data")
            && (matches!(self, Self::ByCa) || is_same("server") || entry["name"] == own["name"])
    }
}

/// Removes our context from every file that it was merged into, and returns one message per file.
///
/// A file that cannot be changed is reported, but does not stop the purge.
pub fn remove_contexts(dir: &DataDir, ownership: Ownership) -> Vec<String> {
    let text = std::fs::read_to_string(dir.kubeconfig()).unwrap_or_default();
    let admin_config: Value = serde_saphyr::from_str(&text).unwrap_or_default();
    let own = &admin_config["clusters"][0];
    if !own["cluster"]["certificate-authority-data"].is_string() {
        return Vec::new();
    }
    let files = match merged_files(dir) {
        Ok(files) => files,
        Err(error) => {
            let cause = error_chain(&error);
            return vec![format!(
                "failed to remove kactor's context from your kubeconfigs: {cause}"
            )];
        }
    };
    let mut messages = Vec::new();
    for file in files {
        let _lock = EditLock::acquire(&file);
        // The key must also leave a file of another kind, into which 0.3 has merged it.
        let result = read_any_kind(&file).and_then(|kubeconfig| {
            let Some(remaining) = kubeconfig.and_then(|it| without_cluster(it, own, ownership))
            else {
                return Ok(None);
            };
            // A mount point cannot be removed.
            if is_empty_config(&remaining) && std::fs::remove_file(&file).is_ok() {
                return Ok(Some(format!(
                    "removed {}, which contained only kactor's context",
                    file.display()
                )));
            }
            write(&file, &remaining)?;
            Ok(Some(format!("removed kactor's context from {}", file.display())))
        });
        match result {
            Ok(message) => messages.extend(message),
            Err(error) => messages.push(format!(
                "failed to remove kactor's context from {}: {}",
                file.display(),
                error_chain(&error)
            )),
        }
    }
    messages
}

/// Removes the entries of the cluster whose own entry is `own`. Returns `None` if there are none.
fn without_cluster(mut kubeconfig: Value, own: &Value, ownership: Ownership) -> Option<Value> {
    let names = |list: &Value, matches: &dyn Fn(&Value) -> bool, name: &dyn Fn(&Value) -> Value| {
        let entries = list.as_array().into_iter().flatten();
        entries.filter(|it| matches(it)).map(name).collect::<Vec<Value>>()
    };
    let is_ours = |it: &Value| ownership.includes(own, it);
    let clusters = names(&kubeconfig["clusters"], &is_ours, &|it| it["name"].clone());
    if clusters.is_empty() {
        return None;
    }
    let uses_our_cluster = |it: &Value| clusters.contains(&it["context"]["cluster"]);
    let contexts = names(&kubeconfig["contexts"], &uses_our_cluster, &|it| it["name"].clone());
    let user_of = |it: &Value| it["context"]["user"].clone();
    let users_of_other_contexts =
        names(&kubeconfig["contexts"], &|it| !uses_our_cluster(it), &user_of);
    let mut users = names(&kubeconfig["contexts"], &uses_our_cluster, &user_of);
    users.retain(|it| !users_of_other_contexts.contains(it));
    for (list, removed_names) in ENTRY_LISTS.iter().zip([&clusters, &users, &contexts]) {
        if let Some(entries) = kubeconfig[*list].as_array_mut() {
            entries.retain(|it| !removed_names.contains(&it["name"]));
        }
    }
    if contexts.contains(&kubeconfig["current-context"]) {
        kubeconfig["current-context"] = "".into();
    }
    Some(kubeconfig)
}

fn is_empty_config(kubeconfig: &Value) -> bool {
    let is_empty = |it: &Value| match it {
        Value::Null => true,
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        Value::String(text) => text.is_empty(),
        _ => false,
    };
    let empty = Map::new();
    let fields = kubeconfig.as_object().unwrap_or(&empty);
    fields.iter().all(|(name, it)| ["apiVersion", "kind"].contains(&name.as_str()) || is_empty(it))
}

/// Writes a kubeconfig atomically. Follows symlinks and preserves the file's owner.
pub fn write(file: &Path, kubeconfig: &Value) -> anyhow::Result<()> {
    replace_file(file, kactor_apiserver::kubeconfig::to_yaml(kubeconfig).as_bytes())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn admin_kubeconfig() -> Value {
        json!({
            "clusters": [{ "name": "kactor", "cluster":
                { "server": "https://127.0.0.1:6443", "certificate-authority-data": "Q0E=" } }],
            "users": [{ "name": "kactor", "user": { "client-key-data": "S0VZ" } }],
            "contexts": [{ "name": "kactor", "context": { "cluster": "kactor", "user": "kactor" } }],
            "current-context": "kactor",
        })
    }

    struct Fixture {
        temp: tempfile::TempDir,
        dir: DataDir,
    }

    impl Fixture {
        fn new() -> Self {
            let temp = tempfile::tempdir().unwrap();
            let dir = DataDir::find(Some(&temp.path().join("data"))).unwrap();
            std::fs::create_dir(dir.root()).unwrap();
            write(&dir.kubeconfig(), &admin_kubeconfig()).unwrap();
            Self { temp, dir }
        }

        fn file(&self, name: &str, content: &str) -> PathBuf {
            let file = self.temp.path().join(name);
            if !content.is_empty() {
                std::fs::write(&file, content).unwrap();
            }
            file
        }

        fn add(&self, files: &[&PathBuf]) -> MergeOutcome {
            let files: Vec<PathBuf> = files.iter().map(|it| (*it).clone()).collect();
            add_context(&self.dir, &files, &admin_kubeconfig()).unwrap()
        }
    }

    const KIND_CONFIG: &str =
        "# CI\nkind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\nnodes: [{role: control-plane}]\n";
    const USER_KUBECONFIG: &str = "apiVersion: v1\nkind: Config\nclusters:\n- name: prod\n  cluster: {server: 'https://prod', tls-server-name: 'yes'}\n\
        users:\n- name: me\n  user: {exec: {command: aws, args: ['1', 'on'], env: null}}\n\
        contexts:\n- name: prod\n  context: {cluster: prod, user: me, namespace: web}\n\
        current-context: prod\npreferences: {colors: true}\nextensions: [{name: x, extension: {a: '007'}}]\n";

    #[test]
    fn merge_and_remove_preserve_other_entries() {
        let fixture = Fixture::new();
        let file = fixture.file("config", USER_KUBECONFIG);
        let merged = fixture.add(&[&file]);
        assert_eq!(
            merged,
            MergeOutcome { file: file.clone(), context: "kactor".to_owned(), is_current: false }
        );
        let updated = read(&file).unwrap().unwrap();
        let before: Value = serde_saphyr::from_str(USER_KUBECONFIG).unwrap();
        assert_eq!(updated["clusters"][0], before["clusters"][0]);
        assert_eq!(updated["users"][0], before["users"][0]);
        assert_eq!(updated["extensions"], before["extensions"]);
        assert_eq!(updated["current-context"], "prod");
        assert_eq!(updated["clusters"][1]["cluster"], admin_kubeconfig()["clusters"][0]["cluster"]);
        // A namespace that the user set for our context survives a restart of kactor.
        let mut edited = updated;
        edited["contexts"][1]["context"]["namespace"] = "mine".into();
        write(&file, &edited).unwrap();
        fixture.add(&[&file]);
        assert_eq!(read(&file).unwrap().unwrap(), edited);
        assert_eq!(remove_contexts(&fixture.dir, Ownership::ByCa).len(), 1);
        assert_eq!(read(&file).unwrap().unwrap(), before);
    }

    #[test]
    fn new_file_is_private_and_removed_on_purge() {
        let fixture = Fixture::new();
        let file = fixture.file("home/.kube/config", "");
        let merged = fixture.add(&[&file]);
        assert!(merged.is_current);
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fixture.add(&[&file]), merged, "a second start reuses the entries");
        remove_contexts(&fixture.dir, Ownership::ByCa);
        assert!(!file.exists());
        assert!(remove_contexts(&fixture.dir, Ownership::ByCa).is_empty(), "nothing is left to do");
    }

    #[test]
    fn chooses_file_like_kubectl() {
        let fixture = Fixture::new();
        let (missing, existing) = (fixture.file("none", ""), fixture.file("some", USER_KUBECONFIG));
        assert_eq!(fixture.add(&[&missing, &existing]).file, existing);
        let first = fixture.file("first", "kind: Config\n");
        let second_merge = fixture.add(&[&first, &existing]);
        assert_eq!(second_merge.file, existing, "an older entry would shadow a second one");
        assert!(!second_merge.is_current, "another file of the list has a current context");
        let fresh = Fixture::new();
        assert_eq!(fresh.add(&[&missing, &fresh.file("last", "")]).file, fresh.file("last", ""));
    }

    #[test]
    fn does_not_take_name_of_other_cluster() {
        let fixture = Fixture::new();
        let text = USER_KUBECONFIG
            .replace("name: prod", "name: kactor")
            .replace("cluster: prod", "cluster: kactor");
        let file = fixture.file("config", &text);
        let merged = fixture.add(&[&file]);
        assert_eq!(merged.context, "kactor-2");
        let updated = read(&file).unwrap().unwrap();
        assert_eq!(updated["clusters"][0]["cluster"]["server"], "https://prod");
        assert_eq!(
            updated["contexts"][1]["context"],
            json!({"cluster": "kactor-2", "user": "kactor-2"})
        );
        assert_eq!(fixture.add(&[&file]).context, "kactor-2", "the existing name is reused");
    }

    #[test]
    fn invalid_file_is_left_unchanged() {
        let fixture = Fixture::new();
        for text in [
            "- not\n- a config\n",
            "a: [1\n",
            "just words\n",
            "clusters: 7\n",
            "\u{1}\n",
            KIND_CONFIG,
            "apiVersion: v1\nkind: ConfigMap\n",
            "apiVersion: skaffold/v4beta11\nkind: Config\n",
            "kind: Config\n---\nkind: Cluster\n",
            "replicaCount: 3\n",
            "users: [ann, bob]\n",
            "users: [{name: ann, groups: sudo}]\npackages: [git]\n",
            r#"{"name": "app", "version": "1.0.0"}"#,
        ] {
            let file = fixture.file("config", text);
            let error = add_context(&fixture.dir, std::slice::from_ref(&file), &admin_kubeconfig())
                .unwrap_err();
            assert!(error.to_string().contains("left unchanged"), "{text:?}: {error}");
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
        }
        assert!(fixture.dir.kubeconfig().exists());
        let remaining: Vec<_> = std::fs::read_dir(fixture.temp.path()).unwrap().collect();
        assert_eq!(remaining.len(), 2, "no temporary file must remain: {remaining:?}");
    }

    #[test]
    fn merges_into_every_kubeconfig_that_kubectl_reads() {
        let fixture = Fixture::new();
        let bare = USER_KUBECONFIG.replace("apiVersion: v1\nkind: Config\n", "");
        let extended = format!("{bare}team: web\n");
        for text in ["{}", "current-context: ''\nusers: null\n", "kind: Config\nx: 1\n", &extended]
        {
            let file = fixture.file("config", text);
            assert_eq!(fixture.add(&[&file]).context, "kactor", "{text}");
        }
    }

    #[test]
    fn key_that_an_earlier_version_put_into_another_file_is_removed() {
        let fixture = Fixture::new();
        let file = fixture.file("kind.yaml", KIND_CONFIG);
        let document = read_any_kind(&file).unwrap().unwrap();
        write(&file, &merge(document, &admin_kubeconfig())).unwrap();
        record_merged_file(&fixture.dir, &file).unwrap();
        assert!(!usual_files(&fixture.dir).unwrap_or_default().contains(&file));
        remove_contexts(&fixture.dir, Ownership::ByCa);
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains("control-plane") && !text.contains("client-key-data"), "{text}");
    }

    #[test]
    fn symlink_is_preserved_and_target_is_updated() {
        let fixture = Fixture::new();
        let real = fixture.file("real", USER_KUBECONFIG);
        let link = fixture.file("link", "");
        std::os::unix::fs::symlink(&real, &link).unwrap();
        fixture.add(&[&link]);
        assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
        assert!(std::fs::read_to_string(&real).unwrap().contains("kactor"));
    }

    #[test]
    fn only_merged_files_are_made_private() {
        let fixture = Fixture::new();
        let (ours, other) =
            (fixture.file("a", USER_KUBECONFIG), fixture.file("b", USER_KUBECONFIG));
        fixture.add(&[&ours]);
        for (file, mode) in [(ours, 0o600), (other, 0o644)] {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
            make_private(&fixture.dir, &file).unwrap();
            assert_eq!(file.metadata().unwrap().mode() & 0o777, mode);
        }
    }

    #[test]
    fn keeps_user_needed_by_other_context() {
        let kubeconfig = json!({
            "clusters": admin_kubeconfig()["clusters"], "users": [{ "name": "me" }],
            "contexts": [
                { "name": "a", "context": { "cluster": "kactor", "user": "me" } },
                { "name": "b", "context": { "cluster": "prod", "user": "me" } },
            ],
            "current-context": "a",
        });
        let remaining =
            without_cluster(kubeconfig, &admin_kubeconfig()["clusters"][0], Ownership::ByCa)
                .unwrap();
        assert_eq!(remaining["users"], json!([{ "name": "me" }]));
        assert_eq!(remaining["contexts"].as_array().unwrap().len(), 1);
        assert_eq!(remaining["current-context"], "");
    }

    #[test]
    fn deleting_a_local_cluster_keeps_the_entry_of_its_copy() {
        let entry = |name: &str, server: &str| json!({ "name": name, "cluster": { "server": server, "certificate-authority-data": "Q0E=" } });
        let clusters = [entry("dev", "old"), entry("renamed", "a"), entry("copy", "b")];
        let (kubeconfig, own) = (json!({ "clusters": clusters }), entry("dev", "a"));
        let remaining = without_cluster(kubeconfig, &own, Ownership::ByCaAndNameOrAddress);
        assert_eq!(remaining.unwrap()["clusters"], json!([entry("copy", "b")]));
    }

    #[test]
    fn reads_utf16_kubeconfig() {
        let fixture = Fixture::new();
        let file = fixture.file("config", USER_KUBECONFIG);
        let expected = read(&file).unwrap();
        let units = [0xFEFF].into_iter().chain(USER_KUBECONFIG.encode_utf16());
        std::fs::write(&file, units.flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
        assert_eq!(read(&file).unwrap(), expected);
    }

    #[test]
    fn reads_first_list_format_and_rejects_newer_one() {
        let fixture = Fixture::new();
        let (list_file, released) =
            (fixture.dir.merged_kubeconfigs_file(), include_str!("formats/kubeconfigs.1.json"));
        std::fs::write(&list_file, released).unwrap();
        let first = PathBuf::from("/var/lib/kactor-released/c3.kubeconfig");
        assert_eq!(merged_files(&fixture.dir).unwrap(), std::slice::from_ref(&first));
        let second = fixture.file("more", USER_KUBECONFIG);
        record_merged_file(&fixture.dir, &second).unwrap();
        let written: Vec<PathBuf> =
            serde_json::from_slice(&std::fs::read(&list_file).unwrap()).unwrap();
        assert_eq!(written, [first, second.clone()]);
        let newer_format = r#"{"format":2,"kactor":"0.9.0","files":[]}"#;
        std::fs::write(&list_file, newer_format).unwrap();
        let error = add_context(&fixture.dir, std::slice::from_ref(&second), &admin_kubeconfig())
            .unwrap_err();
        assert!(error.to_string().contains("use kactor 0.9.0"), "{error}");
        assert!(remove_contexts(&fixture.dir, Ownership::ByCa)[0].contains("use kactor 0.9.0"));
        assert_eq!(std::fs::read_to_string(&list_file).unwrap(), newer_format);
        assert_eq!(
            std::fs::read_to_string(&second).unwrap(),
            USER_KUBECONFIG,
            "the kubeconfig must be unchanged too"
        );
    }
}
