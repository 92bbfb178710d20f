//! Tests of the CA on a real disk.

use std::os::unix::fs::PermissionsExt;

use x509_parser::extensions::GeneralName;

use super::*;
use crate::tls;

fn open_pki(env: &Env, dir: &Path) -> Result<Pki, PkiError> {
    futures::executor::block_on(Pki::open(env, dir))
}

#[test]
fn reopening_loads_same_ca_and_files_are_private() {
    let dir = tempfile::tempdir().unwrap();
    let pki_dir = dir.path().join("pki");
    let env = Env::host();
    let first = open_pki(&env, &pki_dir).unwrap();
    let second = open_pki(&env, &pki_dir).unwrap();
    assert_eq!(first.ca_pem(), second.ca_pem());
    assert_eq!(first.token_key_pkcs8(), second.token_key_pkcs8());
    assert_eq!(first.keyring_key(), second.keyring_key());
    assert_eq!(first.front_proxy().ca_pem(), second.front_proxy().ca_pem());
    assert_ne!(first.front_proxy().ca_pem(), first.ca_pem());
    let mode = |it: &Path| std::fs::metadata(it).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&pki_dir), 0o700);
    for name in [CA_KEY, CA_CERT, TOKEN_KEY] {
        assert_eq!(mode(&pki_dir.join(name)), 0o600, "{name}");
    }
    assert_eq!(std::fs::read_dir(&pki_dir).unwrap().count(), 3, "no temporary file must remain");
    // A client that has the CA from the first start trusts certificates that are issued after a restart.
    let names = ServingNames {
        host: "Not_A DNS name".to_owned(),
        cluster_domain: "cluster.local".to_owned(),
        addresses: vec![IpAddr::from([10, 96, 0, 1])],
    };
    let serving = second.issue_serving(&env, &names).unwrap();
    tls::server(&serving, first.ca_pem()).unwrap();
}

#[test]
fn reports_missing_key_and_resumes_interrupted_creation() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::host();
    open_pki(&env, dir.path()).unwrap();
    let keys = || [CA_KEY, TOKEN_KEY].map(|it| std::fs::read(dir.path().join(it)).unwrap());
    let before = keys();
    std::fs::remove_file(dir.path().join(CA_CERT)).unwrap(); // Simulates an interrupted creation: the certificate is renamed into place last.
    open_pki(&env, dir.path()).unwrap();
    assert_eq!(keys(), before);
    std::fs::remove_file(dir.path().join(CA_KEY)).unwrap();
    let error = open_pki(&env, dir.path()).err().unwrap();
    assert!(matches!(error, PkiError::Incomplete { missing: CA_KEY, .. }), "{error}");
    assert!(dir.path().join(CA_CERT).exists());
    std::fs::write(dir.path().join(CA_KEY), "no key").unwrap();
    assert!(matches!(open_pki(&env, dir.path()).err().unwrap(), PkiError::Unreadable { .. }));
}

#[test]
fn flipped_bit_never_changes_an_accepted_key_or_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let pki = open_pki(&Env::host(), dir.path()).unwrap();
    let (certificate, key) = (pki.ca_pem(), pki.ca_key_pem());
    assert!(is_signed_by(certificate, certificate) && !is_signed_by("", certificate));
    assert_eq!(private_key_hash(&key), key_hash(certificate));
    let flipped = |text: &str, offset: usize| {
        let mut bytes = text.as_bytes().to_vec();
        bytes[offset] ^= 1;
        String::from_utf8(bytes).unwrap()
    };
    for offset in 0..certificate.len() {
        let damaged = flipped(certificate, offset);
        assert!(!is_signed_by(&damaged, &damaged), "byte {offset} of {certificate}");
    }
    for offset in 0..key.len() {
        let hash = private_key_hash(&flipped(&key, offset));
        assert!(hash.is_none() || hash == key_hash(certificate), "byte {offset}");
    }
}

#[test]
fn host_key_persists_and_certificate_ignores_csr_subject() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::host();
    let hour = Duration::from_secs(3600);
    let pki = open_pki(&env, &dir.path().join("pki")).unwrap().with_lifetime(hour);
    let open = || futures::executor::block_on(HostKey::open(&env, dir.path(), "host.key")).unwrap();
    let (first, second) = (open(), open());
    assert_eq!((first.pem(), first.hash()), (second.pem(), second.hash()), "the key is reused");
    let mode = std::fs::metadata(dir.path().join("host.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    // The request names a different host, but only its key is used.
    let request = first.csr("other-host", RequestedUsage::Both).unwrap();
    assert_eq!(request_key_hash(&request), Some(first.hash()));
    let request = HostCsr::parse(&request).unwrap();
    let issued = pki.issue_host(&env, "n2", &request, GrantedUsage::Both).unwrap();
    assert_eq!((issued.key_hash, key_hash(&issued.pem)), (first.hash(), Some(first.hash())));
    let (not_before, not_after) = validity(&issued.pem).unwrap();
    let now = env.wall();
    assert!(not_before < now && now < not_after && not_after <= now.plus(hour));
    assert_eq!(not_after, issued.not_after);
    assert_eq!(
        describe(&issued.pem),
        "CN=system:node:n2, O=system:nodes for n2: server client",
        "the request's own subject is ignored"
    );
}

/// Formats a certificate's subject, SANs and usages on one line.
fn describe(certificate: &str) -> String {
    let (pem, _) = x509_parser::pem::Pem::read(std::io::Cursor::new(certificate)).unwrap();
    let certificate = pem.parse_x509().unwrap();
    let names = certificate.subject_alternative_name().unwrap();
    let names = names.map_or(Vec::new(), |it| it.value.general_names.clone());
    let name_text = |it: &GeneralName<'_>| match it {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress([a, b, c, d]) => format!("{a}.{b}.{c}.{d}"),
        other => other.to_string(),
    };
    let names: Vec<String> = names.iter().map(name_text).collect();
    let usage = certificate.extended_key_usage().unwrap().unwrap().value;
    let usage = match (usage.server_auth, usage.client_auth) {
        (true, true) => "server client",
        (true, false) => "server",
        (false, true) => "client",
        (false, false) => "nothing",
    };
    format!("{} for {}: {usage}", certificate.subject(), names.join(" "))
}

#[test]
fn host_certificate_has_granted_usage_and_no_api_name() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::host();
    let pki = open_pki(&env, dir.path()).unwrap();
    let key = futures::executor::block_on(HostKey::open(&env, dir.path(), "host.key")).unwrap();
    for usage in [RequestedUsage::Both, RequestedUsage::Client, RequestedUsage::Kubelet] {
        let request = HostCsr::parse(&key.csr("w", usage).unwrap()).unwrap();
        assert_eq!((request.usage(), request.key_hash()), (usage, key.hash()));
    }
    let request = HostCsr::parse(&key.csr("w", RequestedUsage::Both).unwrap()).unwrap();
    let issue = |name: &str, granted| {
        describe(&pki.issue_host(&env, name, &request, granted).unwrap().pem)
            .split_once(" for ")
            .unwrap()
            .1
            .to_owned()
    };
    let addresses = [IpAddr::from([192, 0, 2, 7])];
    assert_eq!(issue("w", GrantedUsage::Both), "w: server client");
    assert_eq!(issue("w", GrantedUsage::Client), ": client");
    assert_eq!(issue("w", GrantedUsage::Kubelet(&addresses)), "w 192.0.2.7: server");
    for name in [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc.cluster.local",
        "web.shop.svc",
        "web.shop.svc.acme.example",
        "localhost",
    ] {
        assert!(is_api_name(name), "{name}");
        assert_eq!(issue(name, GrantedUsage::Both), ": server client", "{name}");
        assert_eq!(issue(name, GrantedUsage::Kubelet(&addresses)), "192.0.2.7: server", "{name}");
    }
    for name in ["kubernetes-1", "my.kubernetes", "svc", "n1.cluster.local"] {
        assert!(!is_api_name(name), "{name}");
    }
}

#[test]
fn kubelet_ca_is_deterministic_and_distinct_from_cluster_ca() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::host();
    let (first, second) =
        (open_pki(&env, dir.path()).unwrap(), open_pki(&env, dir.path()).unwrap());
    assert_eq!(first.kubelet_ca.pem, second.kubelet_ca.pem);
    assert_ne!(key_hash(&first.kubelet_ca.pem), key_hash(first.ca_pem()));
    assert!(first.kubelets_ca_pem().starts_with(first.ca_pem()));
    let key = futures::executor::block_on(HostKey::open(&env, dir.path(), "host.key")).unwrap();
    let request = HostCsr::parse(&key.csr("w", RequestedUsage::Kubelet).unwrap()).unwrap();
    let addresses = [IpAddr::from([192, 0, 2, 7])];
    let issued = first.issue_host(&env, "w", &request, GrantedUsage::Kubelet(&addresses)).unwrap();
    assert_eq!(issued.ca, second.kubelet_ca.pem);
    let client_cert = first.issue_host(&env, "w", &request, GrantedUsage::Client).unwrap();
    assert!(allows_server_auth(&issued.pem) && !allows_server_auth(&client_cert.pem));
    // A client that trusts only the cluster CA accepts neither certificate as the API server's.
    let is_trusted =
        |certificate: &str, ca: &str| tls::tests::is_accepted_for(certificate, ca, "192.0.2.7");
    assert!(is_trusted(&issued.pem, &issued.ca), "a metrics scraper can verify the certificate");
    assert!(!is_trusted(&issued.pem, first.ca_pem()));
    assert!(!is_trusted(&client_cert.pem, first.ca_pem()));
}

#[test]
fn clients_of_any_earlier_ca_accept_servers_after_rotations() {
    let (dir, env) = (tempfile::tempdir().unwrap(), Env::host());
    let first = open_pki(&env, dir.path()).unwrap();
    let (mut set, mut keys) = (first.ca_set(), vec![first.ca_key_pem()]);
    for _ in 0..4 {
        let before = first.with_ca_set(&set, &keys).unwrap();
        let (staged, key) = set.stage(&env).unwrap();
        assert!(matches!(first.with_ca_set(&staged, &keys), Err(PkiError::MissingCaKey)));
        keys.push(key);
        let switched = staged.switch(&env, staged.trusted()[1], &keys).unwrap();
        set = switched.revoke(Vec::new());
        let [during, after] = [&switched, &set].map(|it| first.with_ca_set(it, &keys).unwrap());
        assert_eq!(during.ca_pem(), format!("{}{}", after.ca_pem(), before.ca_pem()));
        assert_eq!(during.keyring_keys()[0], before.keyring_key());
        assert_eq!(after.keyring_keys()[0], after.keyring_key());
        assert!(after.keyring_keys().contains(&first.keyring_key()));
        let front_proxy_cas = [&before, &after].map(|it| it.front_proxy().ca_pem());
        assert_eq!(during.client_cas().front_proxy_ca, front_proxy_cas.concat());
        assert_eq!(after.client_cas().front_proxy_ca, front_proxy_cas[1]);
        let serving = after.issue_node_serving(&env, "n1", &[]).unwrap().cert_pem;
        for ca in [&first, &before, &after] {
            assert!(tls::tests::is_accepted_for(&serving, ca.ca_pem(), "n1"));
        }
    }
}

#[test]
fn recognizes_admin_certificate() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let env = Env::host();
    let pki = open_pki(&env, dir.path()).unwrap();
    let foreign = open_pki(&env, other.path()).unwrap();
    let admin = pki.issue_client(&env, &CertificateSubject::admin()).unwrap().cert_pem;
    let jane =
        CertificateSubject { user: "jane".to_owned(), groups: vec!["system:masters".to_owned()] };
    let jane = pki.issue_client(&env, &jane).unwrap().cert_pem;
    assert!(is_admin_certificate(&admin, pki.ca_pem()));
    assert!(!is_admin_certificate(&admin, foreign.ca_pem()));
    assert!(!is_admin_certificate(&jane, pki.ca_pem()));
    assert!(!is_admin_certificate("no certificate", pki.ca_pem()));
}

#[test]
fn rejects_malformed_or_badly_signed_csr() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::host();
    let key = futures::executor::block_on(HostKey::open(&env, dir.path(), "host.key")).unwrap();
    let valid = key.csr("n1", RequestedUsage::Client).unwrap();
    let (pem, _) = x509_parser::pem::Pem::read(std::io::Cursor::new(valid.as_bytes())).unwrap();
    let mut bytes = pem.contents;
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    use base64::Engine;
    let body = base64::engine::general_purpose::STANDARD.encode(bytes);
    let forged =
        format!("-----BEGIN CERTIFICATE REQUEST-----\n{body}\n-----END CERTIFICATE REQUEST-----\n");
    for request in ["", "no request", &forged, &"x".repeat(1 << 20)] {
        let error = HostCsr::parse(request).err().unwrap();
        assert!(matches!(error, PkiError::InvalidCsr { .. }), "{error}");
    }
    assert!(HostCsr::parse(&valid).is_ok());
}
