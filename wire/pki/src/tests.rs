//! Tests of issuing and checking certificates. Those that need files or TLS are in kactor-apiserver.

use x509_parser::extensions::GeneralName;

use super::*;

pub const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

fn new_key() -> PrivateKey {
    PrivateKey::generate("a test").unwrap()
}

fn new_host_key() -> HostKey {
    HostKey::new(new_key())
}

pub fn new_pki() -> Pki {
    let key = new_key();
    Pki::new(Pki::first_ca_certificate(NOW, &key).unwrap(), key, new_key()).unwrap()
}

#[test]
fn flipped_bit_never_changes_an_accepted_key_or_certificate() {
    let pki = new_pki();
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
fn host_certificate_ignores_csr_subject() {
    let hour = Duration::from_secs(3600);
    let (pki, key) = (new_pki().with_lifetime(hour), new_host_key());
    // The request names a different host, but only its key is used.
    let request = key.csr("other-host", RequestedUsage::Both).unwrap();
    assert_eq!(request_key_hash(&request), Some(key.hash()));
    let request = HostCsr::parse(&request).unwrap();
    let issued = pki.issue_host(NOW, "n2", &request, GrantedUsage::Both).unwrap();
    assert_eq!((issued.key_hash, key_hash(&issued.pem)), (key.hash(), Some(key.hash())));
    let (not_before, not_after) = validity(&issued.pem).unwrap();
    assert!(not_before < NOW && NOW < not_after && not_after <= NOW.plus(hour));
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
    let pki = new_pki();
    let key = new_host_key();
    for usage in [RequestedUsage::Both, RequestedUsage::Client, RequestedUsage::Kubelet] {
        let request = HostCsr::parse(&key.csr("w", usage).unwrap()).unwrap();
        assert_eq!((request.usage(), request.key_hash()), (usage, key.hash()));
    }
    let request = HostCsr::parse(&key.csr("w", RequestedUsage::Both).unwrap()).unwrap();
    let issue = |name: &str, granted| {
        describe(&pki.issue_host(NOW, name, &request, granted).unwrap().pem)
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
fn recognizes_admin_certificate() {
    let pki = new_pki();
    let foreign = new_pki();
    let admin = pki.issue_client(NOW, &CertificateSubject::admin()).unwrap().cert_pem;
    let jane =
        CertificateSubject { user: "jane".to_owned(), groups: vec!["system:masters".to_owned()] };
    let jane = pki.issue_client(NOW, &jane).unwrap().cert_pem;
    assert!(is_admin_certificate(&admin, pki.ca_pem()));
    assert!(!is_admin_certificate(&admin, foreign.ca_pem()));
    assert!(!is_admin_certificate(&jane, pki.ca_pem()));
    assert!(!is_admin_certificate("no certificate", pki.ca_pem()));
}

#[test]
fn rejects_malformed_or_badly_signed_csr() {
    let key = new_host_key();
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
