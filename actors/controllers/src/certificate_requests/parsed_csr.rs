//! Parses the PKCS #10 request in a CSR, and validates it for the kubelet signers.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_cache::{CertificateRequest, json};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

const NODE_USER_PREFIX: &str = "system:node:";
const CLIENT_USAGES: [&str; 3] = ["client auth", "digital signature", "key encipherment"];
const SERVING_USAGES: [&str; 3] = ["digital signature", "key encipherment", "server auth"];

/// The type of a subjectAltName.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SanType {
    Dns,
    Email,
    Ip,
    Uri,
}

pub(super) struct ParsedCsr {
    /// PKCS #10, PEM.
    pub pem: String,
    /// The first common name, which the API uses as the user name.
    pub common_name: String,
    pub usages: Vec<String>,
    organizations: Vec<String>,
    san_types: BTreeSet<SanType>,
}

impl ParsedCsr {
    /// Returns `None` if the request cannot be parsed.
    pub fn parse(request: &CertificateRequest) -> Option<Self> {
        let bytes = STANDARD.decode(json::text(&request.spec, "/request")).ok()?;
        let (_, pem) = parse_x509_pem(&bytes).ok()?;
        let (_, csr) = X509CertificationRequest::from_der(&pem.contents).ok()?;
        let subject = &csr.certification_request_info.subject;
        let common_name = subject.iter_common_name().next().and_then(|it| it.as_str().ok());
        let common_name = common_name.unwrap_or_default().to_owned();
        let organizations: Vec<String> = subject
            .iter_organization()
            .map(|it| it.as_str().unwrap_or_default().to_owned())
            .collect();
        let mut san_types = BTreeSet::new();
        for extension in csr.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(names) = extension {
                san_types.extend(names.general_names.iter().filter_map(san_type));
            }
        }
        let usages = json::texts(&request.spec, "/usages");
        let pem = String::from_utf8(bytes).ok()?;
        Some(Self { pem, common_name, usages, organizations, san_types })
    }

    /// Returns why this is not a valid kubelet client CSR.
    pub fn kubelet_client_error(&self) -> Option<String> {
        if self.organizations != ["system:nodes"] {
            return Some("subject organization is not system:nodes".to_owned());
        }
        for (san_type, label) in [
            (SanType::Dns, "DNS"),
            (SanType::Email, "Email"),
            (SanType::Ip, "IP"),
            (SanType::Uri, "URI"),
        ] {
            if self.san_types.contains(&san_type) {
                return Some(format!("{label} subjectAltNames are not allowed"));
            }
        }
        self.common_name_error().or_else(|| self.usages_error(CLIENT_USAGES))
    }

    /// Returns why this is not a valid kubelet serving CSR.
    pub fn kubelet_serving_error(&self) -> Option<String> {
        if self.organizations != ["system:nodes"] {
            return Some("subject organization is not system:nodes".to_owned());
        }
        if !self.san_types.contains(&SanType::Dns) && !self.san_types.contains(&SanType::Ip) {
            return Some("DNS or IP subjectAltName is required".to_owned());
        }
        for (san_type, label) in [(SanType::Email, "Email"), (SanType::Uri, "URI")] {
            if self.san_types.contains(&san_type) {
                return Some(format!("{label} subjectAltNames are not allowed"));
            }
        }
        self.usages_error(SERVING_USAGES).or_else(|| self.common_name_error())
    }

    fn common_name_error(&self) -> Option<String> {
        let is_node = self.common_name.starts_with(NODE_USER_PREFIX);
        (!is_node).then(|| format!("subject common name does not begin with {NODE_USER_PREFIX}"))
    }

    /// The usages must be exactly `allowed`, optionally without `key encipherment`, which only RSA keys support.
    fn usages_error(&self, allowed: [&str; 3]) -> Option<String> {
        let requested: BTreeSet<&str> = self.usages.iter().map(String::as_str).collect();
        let full = BTreeSet::from(allowed);
        let mut without_rsa = full.clone();
        without_rsa.remove("key encipherment");
        let is_valid = requested == full || requested == without_rsa;
        (!is_valid).then(|| format!("usages did not match [{}]", allowed.join(" ")))
    }
}

/// Other types of names are never copied into a certificate.
fn san_type(name: &GeneralName<'_>) -> Option<SanType> {
    match name {
        GeneralName::DNSName(_) => Some(SanType::Dns),
        GeneralName::RFC822Name(_) => Some(SanType::Email),
        GeneralName::IPAddress(_) => Some(SanType::Ip),
        GeneralName::URI(_) => Some(SanType::Uri),
        _ => None,
    }
}
