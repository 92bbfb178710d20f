//! Tests of image access based on pull records.
//!
//! In the stored JSON, `under_way` lists the pulls in progress, and `everybody` means that all pods may use the image.

use super::*;

fn image(id: &str) -> Image {
    Image {
        id: id.to_owned(),
        tags: Vec::new(),
        digests: vec![format!("r.io/app@{id}")],
        size_bytes: 1,
        config: kactor_drivers::ImageConfig::default(),
    }
}

fn secret_credentials(secret: &str, password: &str) -> PullCredentials {
    let (namespace, name) = secret.split_once('/').unwrap();
    let (username, password) = ("u".to_owned(), password.to_owned());
    PullCredentials {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid: format!("uid of {name}"),
        hash: PullCredentials::hash(&RegistryAuth::Basic { username, password }),
    }
}

#[test]
fn image_is_usable_only_with_matching_credentials() {
    let records = Arc::new(PullRecords::default());
    let pull = |id: &str, reference: &str, credentials: Option<&PullCredentials>| {
        records.begin_pull(reference).unwrap().record_success(&image(id), credentials).unwrap();
    };
    let owner = secret_credentials("a/key", "p");
    pull("sha256:1", "r.io/app:1", Some(&owner));
    pull("sha256:2", "r.io/public:1", None);
    // An image that was once pulled anonymously stays public.
    pull("sha256:2", "r.io/public:1", Some(&owner));
    let cases = [
        ("sha256:1", "r.io/app:1", secret_credentials("a/key", "p"), true),
        ("sha256:1", "r.io/app:2", secret_credentials("a/key", "p"), true), // Credentials apply to the whole repository.
        ("sha256:1", "r.io/app:1", secret_credentials("b/copy", "p"), true),
        ("sha256:1", "r.io/app:1", secret_credentials("a/key", "changed"), true),
        ("sha256:1", "r.io/app:1", secret_credentials("b/other", "q"), false),
        ("sha256:1", "r.io/mirror:1", secret_credentials("a/key", "p"), false),
        ("sha256:1", "sha256:1", secret_credentials("a/key", "p"), false),
    ];
    for (id, reference, credentials, is_granted) in cases {
        let access = records.access(&image(id), reference);
        assert!(!access.is_public, "{reference}");
        let granted = access.granted_by(std::slice::from_ref(&credentials));
        assert_eq!(
            granted,
            is_granted.then_some(&credentials),
            "{reference} for {}",
            credentials.name
        );
    }
    assert_eq!(records.access(&image("sha256:1"), "r.io/app:1").granted_by(&[]), None);
    assert!(records.access(&image("sha256:2"), "r.io/public:1").is_public);
    assert!(records.access(&image("sha256:3"), "r.io/app:1").is_public, "a preloaded image");
    let imported = Image { digests: Vec::new(), ..image("sha256:1") };
    assert!(records.access(&imported, "r.io/app:1").is_public);
}

#[test]
fn image_is_unusable_while_pull_is_in_progress() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pulled.json");
    let open = || Arc::new(PullRecords::open(&path).unwrap());
    let is_public = |it: &PullRecords| it.access(&image("sha256:1"), "r.io/app:1").is_public;
    let records = open();
    let (first, second) = (records.begin_pull("r.io/app:1"), records.begin_pull("r.io/app:1"));
    assert!(!is_public(&records));
    first.unwrap().record_failure().unwrap();
    assert!(!is_public(&records), "the other pull may still store it");
    second.unwrap().record_failure().unwrap();
    assert!(is_public(&records), "both pulls failed");
    drop(records.begin_pull("r.io/app:1").unwrap());
    // After an interruption or a crash, the outcome is unknown until a pull succeeds.
    for records in [records, open()] {
        assert!(!is_public(&records));
        records.begin_pull("r.io/app:1").unwrap().record_failure().unwrap();
        assert!(!is_public(&records));
    }
    let records = open();
    records.begin_pull("r.io/app:1").unwrap().record_success(&image("sha256:1"), None).unwrap();
    assert!(is_public(&open()));
    records.remove_records(&["sha256:1".to_owned()].into()).unwrap();
    assert!(open().lock().saved.images.is_empty());
}

#[test]
fn pruning_keeps_concurrently_pulled_image() {
    let records = Arc::new(PullRecords::default());
    let owner = secret_credentials("a/key", "p");
    let pull = |id: &str| records.allow(id, "r.io/app:1", Some(&owner)).unwrap();
    (1..PRUNE_THRESHOLD).for_each(|it| pull(&it.to_string()));
    assert!(records.prune_candidates().is_empty());
    pull("last");
    let candidates = records.prune_candidates();
    assert_eq!(candidates.len(), PRUNE_THRESHOLD);
    pull("concurrent");
    records.remove_records(&candidates).unwrap();
    assert!(!records.access(&image("concurrent"), "r.io/app:1").is_public);
}

#[test]
fn file_format_is_stable_and_newer_version_is_rejected() {
    const GOLDEN: &str = concat!(
        r#"{"version":1,"under_way":["r.io/next:1"],"images":{"sha256:1":{"r.io/app":{"everybody":false,"#,
        r#""credentials":[{"namespace":"a","name":"key","uid":"uid of key","#,
        r#""hash":"sha256:0000000000000000000000000000000000000000000000000000000000000000"}]}}}}"#
    );
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pulled.json");
    let hash = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let owner = PullCredentials { hash, ..secret_credentials("a/key", "p") };
    let records = Arc::new(PullRecords::open(&path).unwrap());
    records.allow("sha256:1", "r.io/app:1", Some(&owner)).unwrap();
    drop(records.begin_pull("r.io/next:1").unwrap());
    assert_eq!(fs::read_to_string(&path).unwrap(), GOLDEN);
    let reopened = PullRecords::open(&path).unwrap();
    assert_eq!(reopened.access(&image("sha256:1"), "r.io/app:1").credentials, [owner]);
    fs::write(&path, GOLDEN.replace("\"version\":1", "\"version\":2")).unwrap();
    let error = PullRecords::open(&path).unwrap_err().to_string();
    assert!(error.contains("version 2 is newer"), "{error}");
}

#[test]
fn corrupt_file_is_moved_aside() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pulled.json");
    fs::write(&path, r#"{"version":1,"under_w"#).unwrap();
    let records = PullRecords::open(&path).unwrap();
    assert!(!records.access(&image("sha256:1"), "r.io/app:1").is_public);
    let reopened = PullRecords::open(&path).unwrap();
    assert!(!reopened.access(&image("sha256:1"), "r.io/app:1").is_public);
    let moved = fs::read_to_string(dir.path().join("pulled.json.damaged")).unwrap();
    assert_eq!(moved, r#"{"version":1,"under_w"#);
    records.allow("sha256:1", "r.io/app:1", Some(&secret_credentials("a/key", "p"))).unwrap();
    assert!(!PullRecords::open(&path).unwrap().access(&image("sha256:1"), "r.io/app:1").is_public);
    // A file from a newer version is never treated as corrupt.
    fs::write(&path, r#"{"version":2}"#).unwrap();
    assert!(PullRecords::open(&path).is_err() && path.exists());
}

#[test]
fn missing_file_counts_as_lost_once_it_has_existed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pulled.json");
    let open = || PullRecords::open(&path).unwrap();
    let is_public = || open().access(&image("sha256:1"), "r.io/app:1").is_public;
    assert!(is_public(), "the node never had records");
    for is_from_earlier_version in [false, true] {
        open().allow("sha256:1", "r.io/app:1", Some(&secret_credentials("a/key", "p"))).unwrap();
        if is_from_earlier_version {
            fs::remove_file(dir.path().join("pulled.json.expected")).unwrap();
            open();
        }
        fs::remove_file(&path).unwrap();
        assert!(!is_public());
        assert!(!is_public(), "after another restart");
        fs::remove_file(dir.path().join("pulled.json.damaged")).unwrap();
        assert!(is_public(), "after the remedy");
    }
}

#[test]
fn image_whose_record_was_not_saved_is_private_under_every_name() {
    let dir = tempfile::tempdir().unwrap();
    let (path, moved) = (dir.path().join("pulled.json"), dir.path().join("moved"));
    let records = Arc::new(PullRecords::open(&path).unwrap());
    let pulled = Image { tags: vec!["r.io/app:1".to_owned()], ..image("sha256:1") };
    let intent = records.begin_pull("r.io/app:1").unwrap();
    durable::rename_disposable(&path, &moved).unwrap();
    fs::create_dir(&path).unwrap();
    assert!(intent.record_success(&pulled, Some(&secret_credentials("a/key", "p"))).is_err());
    fs::remove_dir(&path).unwrap();
    durable::rename_disposable(&moved, &path).unwrap();
    let reopened = PullRecords::open(&path).unwrap();
    let by_digest = format!("r.io/app@sha256:{}", "0".repeat(64));
    for reference in ["r.io/app:1", by_digest.as_str(), "sha256:1"] {
        assert!(!records.access(&pulled, reference).is_public, "{reference}");
        assert!(!reopened.access(&pulled, reference).is_public, "{reference}");
    }
    assert!(!records.access(&image("sha256:1"), &by_digest).is_public, "the tag has moved");
    assert!(reopened.access(&image("sha256:2"), "r.io/app:2").is_public, "a preloaded image");
}

#[test]
fn image_pulled_by_service_account_is_usable_only_by_that_account() {
    use crate::node_credentials::PullServiceAccount;

    const GOLDEN: &str = r#"{"namespace":"a","name":"serviceaccount:puller","uid":"1","hash":"sha256:79ab1178b9a4cc1bec33385424c5db1cbfc6b88fc5413e55c84b5673f7f94403"}"#;
    let account = |namespace: &str, name: &str, uid: &str| {
        let (namespace, name, uid) = (namespace.to_owned(), name.to_owned(), uid.to_owned());
        PullServiceAccount { namespace, name, uid, ..PullServiceAccount::default() }
            .pull_credentials()
    };
    let owner = account("a", "puller", "1");
    assert_eq!(manifest::parse::<PullCredentials>("golden", GOLDEN.as_bytes()).unwrap(), owner);
    let records = PullRecords::default();
    records.allow("sha256:1", "r.io/app:1", Some(&owner)).unwrap();
    let access = records.access(&image("sha256:1"), "r.io/app:1");
    for (credentials, is_granted) in [
        (owner, true),
        (account("a", "puller", "2"), false),
        (account("a", "other", "1"), false),
        (account("b", "puller", "1"), false),
        (secret_credentials("a/puller", "p"), false),
    ] {
        let granted = access.granted_by(std::slice::from_ref(&credentials));
        assert_eq!(granted.is_some(), is_granted, "{credentials:?}");
    }
}
