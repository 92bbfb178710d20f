//! Tests of reading, installing and exporting the keys of other clusters.
//!
//! kubeadm made the keys in `testdata/kubeadm`. OpenSSL made those in `k3s`, in the formats of k3s, and those in
//! `chain`: a root, and an intermediate CA that may have no CA below it.

use std::fs;
use std::path::{Path, PathBuf};

use kactor_api::TokenKeys;
use kactor_pki::{CaPhase, CertificateSubject, Pki, ServingNames, is_signed_by};
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;
use tempfile::TempDir;

use super::given_keys;
use super::kubeadm_pki::KubeadmPki;
use super::old_identity::OldIdentity;
use super::token_settings::TokenSettings;
use crate::DataDir;
use crate::ca_file::CaFile;
use crate::identity::SERVICE_ACCOUNT_ISSUER;
use crate::shared_pki::SharedPki;

const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

/// Tests run in their crate's directory.
fn testdata(name: &str) -> PathBuf {
    Path::new("src/identity/testdata").join(name)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

/// Returns a new data directory with a copy of these keys in `pki`.
fn with_keys(name: &str) -> (TempDir, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::find(Some(temp.path())).unwrap();
    fs::create_dir(dir.pki()).unwrap();
    for entry in fs::read_dir(testdata(name)).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), dir.pki().join(entry.file_name())).unwrap();
    }
    (temp, dir)
}

/// Installs the identity, and loads it as a start does.
fn start(identity: &OldIdentity) -> (TempDir, SharedPki) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::find(Some(temp.path())).unwrap();
    identity.install(&dir.pki()).unwrap();
    let pki = futures::executor::block_on(kactor_apiserver::open_pki(&Env::host(), &dir.pki()));
    let pki = SharedPki::open(&dir, pki.unwrap()).unwrap();
    (temp, pki)
}

fn names() -> ServingNames {
    let (host, cluster_domain) = ("new".to_owned(), "cluster.local".to_owned());
    ServingNames { host, cluster_domain, addresses: Vec::new() }
}

/// Whether each certificate is signed by the next, and the last by one of `roots`.
fn leads_to(chain: &str, roots: &str) -> bool {
    let mut links: Vec<&str> = chain.split_inclusive("-----END CERTIFICATE-----\n").collect();
    links.push(roots);
    links.windows(2).all(|it| is_signed_by(it[0], it[1]))
}

fn serving_chain(pki: &Pki) -> String {
    pki.issue_serving(NOW, &names()).unwrap().cert_pem
}

fn problems(identity: &OldIdentity) -> String {
    identity.findings().into_iter().filter(|it| !it.works).map(|it| it.message).collect()
}

#[test]
fn takes_over_ca_names_and_issuer_of_kubeadm() {
    let identity = OldIdentity::read(&testdata("kubeadm"), NOW).unwrap();
    assert_eq!(problems(&identity), "");
    let pki = start(&identity).1.current();
    assert_eq!(pki.ca_pem(), read(&testdata("kubeadm/ca.crt")));
    assert!(pki.api_client_ca_pem() == pki.ca_pem() && pki.root_ca_pem() == pki.ca_pem());
    for name in ["old-host", "api.example.com", "192.0.2.10"] {
        assert!(pki.inherited_names().iter().any(|it| it == name), "{name}");
    }
    assert!(kactor_pki::ip_addresses(&serving_chain(&pki)).contains(&[192, 0, 2, 10].into()));
    let proxy = pki.front_proxy().identity(NOW).unwrap().cert_pem;
    assert!(leads_to(&proxy, &read(&testdata("kubeadm/front-proxy-ca.crt"))));
    let settings = TokenSettings::default();
    assert_eq!(settings.accepted_issuers(&pki), ["https://kubernetes.default.svc.corp.example"]);
    // `sa.pub` and `sa.key` are the same key.
    assert_eq!(settings.trust(&pki).unwrap().imported_keys.len(), 1);
    assert!(pki.has_kubernetes_key_ids());
}

#[test]
fn cas_of_k3s_keep_their_separate_roles_until_they_are_revoked() {
    let identity = OldIdentity::read(&testdata("k3s"), NOW).unwrap();
    assert_eq!(problems(&identity), "");
    let (_temp, shared) = start(&identity);
    let [server_ca, client_ca] =
        ["k3s/server-ca.crt", "k3s/client-ca.crt"].map(|it| read(&testdata(it)));
    let check = |is_trusted: bool| {
        let pki = shared.current();
        assert!(leads_to(&serving_chain(&pki), &server_ca));
        // The links between hosts trust `ca_pem`.
        assert!(!pki.ca_pem().contains(&server_ca) && !pki.ca_pem().contains(&client_ca));
        assert!(!pki.api_client_ca_pem().contains(&server_ca));
        assert!(!pki.root_ca_pem().contains(&client_ca));
        assert_eq!(pki.api_client_ca_pem().contains(&client_ca), is_trusted);
        assert_eq!(pki.root_ca_pem().contains(&server_ca), is_trusted);
        let keys = TokenSettings::default().trust(&pki).unwrap().imported_keys;
        assert_eq!(
            Vec::from_iter(keys.iter().map(|it| it.algorithm())),
            ["RS256", "ES384", "ES512"]
        );
    };
    let adopt = |mut file: CaFile| {
        file.ca_set.version += 1;
        shared.adopt(file).unwrap();
    };
    check(true);
    let (staged, key) = shared.ca_set().stage(NOW).unwrap();
    let CaPhase::Staged { next } = staged.phase.clone() else { panic!("no CA is staged") };
    adopt(CaFile { ca_set: staged, keys: vec![key] });
    let CaFile { ca_set, keys } = shared.export();
    adopt(CaFile { ca_set: ca_set.switch(NOW, &next, &keys).unwrap(), keys });
    check(true);
    adopt(CaFile { ca_set: shared.ca_set().revoke(Vec::new()), keys: Vec::new() });
    check(false);
}

#[test]
fn intermediate_ca_is_sent_to_clients_and_path_length_is_respected() {
    let bundle = read(&testdata("chain/ca.crt"));
    let root = bundle.split_inclusive("-----END CERTIFICATE-----\n").next().unwrap();
    let pki = start(&OldIdentity::read(&testdata("chain"), NOW).unwrap()).1.current();
    assert!(leads_to(&serving_chain(&pki), root));
    assert!(!pki.ca_pem().contains(root) && pki.api_client_ca_pem().contains(root));

    let (_temp, dir) = with_keys("k3s");
    for (from, to) in [("chain/ca.crt", "server-ca.crt"), ("chain/ca.key", "server-ca.key")] {
        fs::copy(testdata(from), dir.pki().join(to)).unwrap();
    }
    let identity = OldIdentity::read(&dir.pki(), NOW).unwrap();
    assert!(problems(&identity).contains("path length") && !identity.keeps_server_trust());
}

#[test]
fn rejects_damaged_files_and_reports_missing_ones() {
    let other_key = read(&testdata("k3s/server-ca.key"));
    let encrypted = other_key.replace("EC PRIVATE", "ENCRYPTED PRIVATE");
    let certificate = read(&testdata("kubeadm/ca.crt"));
    for (name, content, expected) in [
        ("ca.key", Some(other_key.as_str()), Err("is not the key of ca.crt")),
        ("ca.key", Some(encrypted.as_str()), Err("the key is encrypted")),
        ("ca.key", Some(""), Err("no key in PEM format")),
        ("ca.crt", Some(&certificate[..300]), Err("ca.crt is damaged")),
        ("sa.pub", Some("text"), Err("no key in PEM format")),
        ("ca.key", None, Ok("ca.key is missing")),
        ("front-proxy-ca.key", Some("text"), Ok("--requestheader-client-ca-file")),
    ] {
        let (_temp, dir) = with_keys("kubeadm");
        let path = dir.pki().join(name);
        content.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
        let result = OldIdentity::read(&dir.pki(), NOW);
        let result = result.map(|it| problems(&it)).map_err(|it| format!("{it:#}"));
        match (&result, expected) {
            (Ok(text), Ok(part)) | (Err(text), Err(part)) => assert!(text.contains(part), "{text}"),
            _ => panic!("{name}: {result:?}"),
        }
    }
    let expired = OldIdentity::read(&testdata("kubeadm"), Timestamp::from_seconds(3_000_000_000));
    assert!(problems(&expired.unwrap()).contains("expired"));
    assert!(OldIdentity::read(&testdata("missing"), NOW).is_err());
}

#[test]
fn keeps_old_issuers_and_audiences_behind_those_of_the_flags() {
    let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
    for (keys, old_args, flag, issuers, audiences) in [
        ("k3s", "", "", "D", "D k3s"),
        ("k3s", "", "new", "new D", "new D k3s"),
        ("k3s", "service-account-issuer=a", "", "a", "D k3s"),
        ("k3s", "service-account-issuer+=a api-audiences+=x", "", "D a", "D k3s x"),
        ("chain", "--service-account-issuer=a --service-account-issuer=b", "b", "b a", "b a"),
        ("chain", "kube-apiserver --api-audiences=x,y --v=2", "", "D", "x y"),
    ] {
        let mut identity = OldIdentity::read(&testdata(keys), NOW).unwrap();
        identity.apply_api_server_args(&words(old_args));
        let pki = start(&identity).1.current();
        let settings = TokenSettings { issuers: words(flag), ..TokenSettings::default() };
        let expected = |text: &str| words(&text.replace('D', SERVICE_ACCOUNT_ISSUER));
        assert_eq!(settings.accepted_issuers(&pki), expected(issuers), "{old_args}");
        assert_eq!(settings.accepted_audiences(&pki), expected(audiences), "{old_args}");
    }
}

#[test]
fn given_keys_are_kept_and_an_interrupted_start_begins_again() {
    let (env, (_temp, dir)) = (Env::host(), with_keys("chain"));
    fs::rename(dir.pki().join("ca.key"), dir.pki().join("elsewhere")).unwrap();
    let error = given_keys::install(&env, &dir).unwrap_err().to_string();
    assert!(error.contains("ca.key is missing") && !dir.pki().join("ca.crt.given").exists());
    fs::rename(dir.pki().join("elsewhere"), dir.pki().join("ca.key")).unwrap();
    for _ in 0..2 {
        assert!(dir.has_given_keys());
        let _lock = dir.lock_for_command("test").unwrap();
        given_keys::install(&env, &dir).unwrap();
        assert!(!dir.has_given_keys());
        assert_eq!(read(&dir.pki().join("ca.crt.given")), read(&testdata("chain/ca.crt")));
        let file = CaFile::read(&CaFile::control_path(&dir)).unwrap().unwrap();
        assert_eq!(file.ca_set.inherited.unwrap().client_cas, read(&testdata("chain/ca.crt")));
        fs::remove_file(dir.pki().join("secrets.key")).unwrap();
    }
}

#[test]
fn keys_of_an_interrupted_first_start_are_not_given_keys() {
    let (_temp, dir) = with_keys("chain");
    fs::remove_dir_all(dir.pki()).unwrap();
    let (env, pki) = (Env::host(), dir.pki());
    futures::executor::block_on(kactor_apiserver::open_pki(&env, &pki)).unwrap();
    assert!(!dir.has_given_keys());
}

#[test]
fn exported_keys_can_be_imported_again_and_omit_revoked_token_keys() {
    let pki = start(&OldIdentity::read(&testdata("k3s"), NOW).unwrap()).1.current();
    let (token_settings, names) = (TokenSettings::default(), names());
    for (own_key, n_keys) in [(pki.token_key_pkcs8(), 4), (TokenKeys::generate().unwrap(), 1)] {
        let (temp, token_keys) =
            (tempfile::tempdir().unwrap(), TokenKeys::new(&[own_key]).unwrap());
        let exported = KubeadmPki {
            pki: &pki,
            token_keys: &token_keys,
            token_settings: &token_settings,
            names: &names,
            extra_dns_names: &[],
        };
        exported.write(NOW, temp.path()).unwrap();
        let flags = exported.api_server_flags(temp.path());
        assert!(flags.iter().all(|it| !it.1.starts_with('/') || Path::new(&it.1).is_file()));
        assert!(flags.contains(&("api-audiences", format!("{SERVICE_ACCOUNT_ISSUER},k3s"))));

        let again = start(&OldIdentity::read(temp.path(), NOW).unwrap()).1.current();
        assert!(leads_to(&serving_chain(&again), &read(&testdata("k3s/server-ca.crt"))));
        assert_eq!(again.api_client_ca_pem(), pki.api_client_ca_pem());
        let admin = pki.issue_client(NOW, &CertificateSubject::admin()).unwrap();
        assert!(is_signed_by(&admin.cert_pem, again.ca_pem()));
        assert_eq!(token_settings.trust(&again).unwrap().imported_keys.len(), n_keys);
    }
}

#[test]
fn reads_and_writes_inherited_trust_in_first_format() {
    let golden = include_str!("../formats/ca-rotation-inherited.1.json");
    let golden: kactor_json::Value = serde_json::from_str(golden).unwrap();
    let file: CaFile = kactor_json::from_value(golden.clone()).unwrap();
    assert_eq!(kactor_json::json!(file), golden);
    assert_eq!(file.ca_set.inherited.unwrap().client_cas, "OLD CLIENT CA");
}
