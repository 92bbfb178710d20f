//! Checks the PEM data of TLS Secrets and of the `caBundle` fields of webhooks and APIServices.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_model::meta;
use kactor_why::ingress::tls::has_wrong_key;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

/// Returns the PEM blocks of a base64 field whose label ends in `label`.
pub(super) fn pem_blocks(encoded: &Value, label: &str) -> Vec<Pem> {
    let text = STANDARD.decode(encoded.as_str().unwrap_or_default()).unwrap_or_default();
    Pem::iter_from_buffer(&text)
        .map_while(Result::ok)
        .filter(|it| it.label.ends_with(label))
        .collect()
}

pub(super) fn has_private_key(secret: &Value) -> bool {
    !pem_blocks(&secret["data"]["tls.key"], "PRIVATE KEY").is_empty()
}

/// `hostname` is `Null` if any name will do.
pub(super) fn describe_unusable_secret(secret: &Value, hostname: &Value) -> Option<String> {
    let blocks = pem_blocks(&secret["data"]["tls.crt"], "CERTIFICATE");
    let is_other_host = |pem: &Pem| {
        let (host, certificate) =
            (hostname.as_str().filter(|it| !it.starts_with('*'))?, pem.parse_x509().ok()?);
        let wildcard = format!("*.{}", host.split_once('.')?.1);
        let mut names = certificate.subject_alternative_name().ok()??.value.general_names.iter();
        Some(!names.any(|it| matches!(it, GeneralName::DNSName(it) if it.eq_ignore_ascii_case(host) || it.eq_ignore_ascii_case(&wildcard))))
    };
    let problem = match blocks.first() {
        None => "has no PEM certificate in tls.crt",
        Some(_) if !has_private_key(secret) => "has no PEM private key in tls.key",
        Some(_) if has_wrong_key(secret) => "has a tls.key that does not belong to the certificate",
        Some(pem) if is_other_host(pem) == Some(true) => "has a certificate for other hosts",
        Some(_) => return None,
    };
    Some(format!("Secret {} {problem}", meta::name(secret)))
}
