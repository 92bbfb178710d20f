//! Issues certificates for CertificateSigningRequests, with the key, subject and SANs of the request and the usages of
//! its spec.
//!
//! rcgen supports only one value per subject attribute, but a user's groups are multiple organizations. So the
//! certificate is generated with a placeholder subject, which is then replaced by the request's own, and signed again.

use std::net::IpAddr;
use std::time::Duration;

use kactor_model::well_known::KUBELET_SERVING_SIGNER;
use kactor_protocol::Timestamp;
use rcgen::{
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType, SigningKey,
    SubjectPublicKeyInfo,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer, X509CertificationRequest};

use crate::{Pki, PkiError, base_params, to_datetime, validity};

/// No CA has this name, so it cannot be confused with the issuer.
const PLACEHOLDER_SUBJECT: &str = "as requested";
const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

/// A CertificateSigningRequest that was approved and that its signer accepts.
#[derive(Debug, Clone, Copy)]
pub struct ApprovedCsr<'a> {
    /// PKCS #10, PEM.
    pub request: &'a str,
    /// `spec.signerName`.
    pub signer: &'a str,
    /// `spec.usages`.
    pub usages: &'a [String],
    pub lifetime: Duration,
}

impl Pki {
    /// Returns the certificate in PEM. Kubelet serving certificates are issued by the kubelet CA, all others by the
    /// cluster CA.
    pub fn issue_for_csr(&self, now: Timestamp, csr: &ApprovedCsr<'_>) -> Result<String, PkiError> {
        let invalid = |reason: String| PkiError::InvalidCsr { reason };
        let (_, pem) =
            parse_x509_pem(csr.request.as_bytes()).map_err(|error| invalid(error.to_string()))?;
        let (_, request) = X509CertificationRequest::from_der(&pem.contents)
            .map_err(|error| invalid(error.to_string()))?;
        request.verify_signature().map_err(|error| invalid(error.to_string()))?;
        let info = &request.certification_request_info;
        let key = SubjectPublicKeyInfo::from_der(info.subject_pki.raw)
            .map_err(|error| invalid(error.to_string()))?;

        let mut params = base_params(now, PLACEHOLDER_SUBJECT, csr.lifetime);
        let (not_before, not_after) = validity_period(now, csr.lifetime);
        (params.not_before, params.not_after) = (to_datetime(not_before), to_datetime(not_after));
        if let Some((_, not_after)) = validity(&self.ca_pem) {
            params.not_after = params.not_after.min(to_datetime(not_after));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.subject_alt_names =
            subject_alt_names(&request).map_err(|error| invalid(error.to_string()))?;
        for usage in csr.usages {
            params.key_usages.extend(key_usage(usage));
            let extended = extended_key_usage(usage);
            let new_usage = extended.filter(|it| !params.extended_key_usages.contains(it));
            params.extended_key_usages.extend(new_usage);
        }
        let issuer = match csr.signer {
            KUBELET_SERVING_SIGNER => &self.kubelet_ca.issuer,
            _ => &self.ca,
        };
        let signed = params
            .signed_by(&key, issuer)
            .and_then(|it| with_subject(it.der(), info.subject.as_raw(), issuer.key()));
        let issue_error = |source| PkiError::Issue { subject: info.subject.to_string(), source };
        signed.map(|it| to_pem(&it)).map_err(issue_error)
    }
}

/// As in Kubernetes' signer, validity starts five minutes in the past, for clocks that lag. For lifetimes of eight
/// hours or more, those minutes count towards the lifetime.
fn validity_period(now: Timestamp, lifetime: Duration) -> (Timestamp, Timestamp) {
    const BACKDATE: Duration = Duration::from_secs(5 * 60);
    const SHORT_LIFETIME: Duration = Duration::from_secs(8 * 3600);
    let not_before = now.minus(BACKDATE);
    (
        not_before,
        if lifetime < SHORT_LIFETIME { now.plus(lifetime) } else { not_before.plus(lifetime) },
    )
}

/// Returns the requested subject alternative names. Types that Kubernetes ignores are omitted.
fn subject_alt_names(request: &X509CertificationRequest<'_>) -> Result<Vec<SanType>, rcgen::Error> {
    let mut sans = Vec::new();
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            sans.push(match name {
                GeneralName::DNSName(it) => SanType::DnsName((*it).try_into()?),
                GeneralName::RFC822Name(it) => SanType::Rfc822Name((*it).try_into()?),
                GeneralName::URI(it) => SanType::URI((*it).try_into()?),
                GeneralName::IPAddress(it) => SanType::IpAddress(address(it)?),
                _ => continue,
            });
        }
    }
    Ok(sans)
}

fn address(bytes: &[u8]) -> Result<IpAddr, rcgen::Error> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Ok(v4.into());
    }
    let v6 = <[u8; 16]>::try_from(bytes);
    v6.map(IpAddr::from).map_err(|_| rcgen::Error::InvalidIpAddressOctetLength(bytes.len()))
}

fn key_usage(usage: &str) -> Option<KeyUsagePurpose> {
    Some(match usage {
        "signing" | "digital signature" => KeyUsagePurpose::DigitalSignature,
        "content commitment" => KeyUsagePurpose::ContentCommitment,
        "key encipherment" => KeyUsagePurpose::KeyEncipherment,
        "key agreement" => KeyUsagePurpose::KeyAgreement,
        "data encipherment" => KeyUsagePurpose::DataEncipherment,
        "cert sign" => KeyUsagePurpose::KeyCertSign,
        "crl sign" => KeyUsagePurpose::CrlSign,
        "encipher only" => KeyUsagePurpose::EncipherOnly,
        "decipher only" => KeyUsagePurpose::DecipherOnly,
        _ => return None,
    })
}

fn extended_key_usage(usage: &str) -> Option<ExtendedKeyUsagePurpose> {
    let other = |oid: &[u64]| ExtendedKeyUsagePurpose::Other(oid.to_vec());
    Some(match usage {
        "any" => ExtendedKeyUsagePurpose::Any,
        "server auth" => ExtendedKeyUsagePurpose::ServerAuth,
        "client auth" => ExtendedKeyUsagePurpose::ClientAuth,
        "code signing" => ExtendedKeyUsagePurpose::CodeSigning,
        "email protection" | "s/mime" => ExtendedKeyUsagePurpose::EmailProtection,
        "timestamping" => ExtendedKeyUsagePurpose::TimeStamping,
        "ocsp signing" => ExtendedKeyUsagePurpose::OcspSigning,
        "ipsec end system" => other(&[1, 3, 6, 1, 5, 5, 7, 3, 5]),
        "ipsec tunnel" => other(&[1, 3, 6, 1, 5, 5, 7, 3, 6]),
        "ipsec user" => other(&[1, 3, 6, 1, 5, 5, 7, 3, 7]),
        "microsoft sgc" => other(&[1, 3, 6, 1, 4, 1, 311, 10, 3, 3]),
        "netscape sgc" => other(&[2, 16, 840, 1, 113_730, 4, 1]),
        _ => return None,
    })
}

/// Replaces the subject of a DER certificate and signs it again with `key`.
fn with_subject(
    certificate: &[u8],
    subject: &[u8],
    key: &KeyPair,
) -> Result<Vec<u8>, rcgen::Error> {
    let (_, parsed) = X509Certificate::from_der(certificate)
        .map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
    let (to_sign, old_subject) =
        (parsed.tbs_certificate.as_ref(), parsed.tbs_certificate.subject.as_raw());
    let offset = to_sign.windows(old_subject.len()).position(|it| it == old_subject);
    let offset = offset.expect("a certificate holds its subject");
    let (before, after) =
        (&to_sign[header_len(to_sign)..offset], &to_sign[offset + old_subject.len()..]);
    // Next come the algorithm identifier, which is shorter than 128 bytes, and the signature.
    let rest = &certificate[header_len(certificate) + to_sign.len()..];
    let algorithm = &rest[..2 + usize::from(rest[1])];

    let to_sign = der_element(SEQUENCE, &[before, subject, after]);
    let signature = key.sign(&to_sign)?;
    let no_unused_bits = [0_u8];
    let signature = der_element(BIT_STRING, &[no_unused_bits.as_slice(), signature.as_slice()]);
    Ok(der_element(SEQUENCE, &[to_sign.as_slice(), algorithm, signature.as_slice()]))
}

/// The length of a DER element's tag and length fields.
fn header_len(element: &[u8]) -> usize {
    match element[1] {
        0..0x80 => 2,
        long => 2 + usize::from(long & 0x7f),
    }
}

/// Encodes a DER element with these parts as its content.
fn der_element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let len: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|it| *it == 0).collect();
    let mut element = vec![tag];
    if content.len() >= 0x80 {
        element.push(0x80 | u8::try_from(len.len()).expect("a length has at most eight bytes"));
    }
    element.extend(len);
    element.extend(content);
    element
}

fn to_pem(certificate: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", certificate), config)
}

#[cfg(test)]
mod tests {
    use x509_parser::pem::Pem;

    use super::*;

    /// Generated by openssl: P-384, O = dev, O = ops, CN = jane, an email address, and a request to be a CA.
    const JANE_CSR: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBcDCB9gIBADArMQwwCgYDVQQKDANkZXYxDDAKBgNVBAoMA29wczENMAsGA1UE
AwwEamFuZTB2MBAGByqGSM49AgEGBSuBBAAiA2IABHqFsjHeReXVB6n36b8e7fDm
qWHNO5z5IGhiMcbIYt2MY0eOcTqT0kZ94nbugJDJXZF1szU8W88aAZ6uA/nzgmsH
EdNbAyOzptZWLyb74P20opA8BR7YqK3LSORWcnO4aqBMMEoGCSqGSIb3DQEJDjE9
MDswGwYDVR0RBBQwEoEQamFuZUBleGFtcGxlLmNvbTALBgNVHQ8EBAMCAgQwDwYD
VR0TAQH/BAUwAwEB/zAKBggqhkjOPQQDAgNpADBmAjEA2yBTFyjd0soDkliLpQZI
U7Ecd/Gc6O5GB7aDxK7nhBMpjXa9hGfWb1UwfPpsHIfQAjEA8UQnBaV5bW/h5AHP
nsm2qtfopuxcXkAG/rQFuORYtsG8ISu6ntFkwzFOza37oExq
-----END CERTIFICATE REQUEST-----
";

    fn read(pem: &str) -> Pem {
        Pem::read(std::io::Cursor::new(pem.as_bytes())).unwrap().0
    }

    #[test]
    fn certificate_has_requested_subject_and_approved_usages() {
        let (now, pki) = (crate::tests::NOW, crate::tests::new_pki());
        let usages = ["client auth", "digital signature"].map(str::to_owned);
        let lifetime = Duration::from_secs(3600);
        for (signer, ca) in [
            ("kubernetes.io/kube-apiserver-client", pki.ca_pem()),
            ("kubernetes.io/kubelet-serving", pki.kubelet_ca.pem.as_str()),
        ] {
            let csr = ApprovedCsr { request: JANE_CSR, signer, usages: &usages, lifetime };
            let issued = read(&pki.issue_for_csr(now, &csr).unwrap());
            let (issued, ca) = (issued.parse_x509().unwrap(), read(ca));
            let ca = ca.parse_x509().unwrap();
            assert_eq!(issued.subject().to_string(), "O=dev, O=ops, CN=jane");
            assert_eq!(issued.issuer().to_string(), ca.subject().to_string());
            issued.verify_signature(Some(ca.public_key())).unwrap();
            assert!(!issued.is_ca());
            let usage = issued.key_usage().unwrap().unwrap().value;
            assert!(usage.digital_signature() && !usage.key_cert_sign());
            let extended = issued.extended_key_usage().unwrap().unwrap().value;
            assert!(extended.client_auth && !extended.server_auth);
            let names = &issued.subject_alternative_name().unwrap().unwrap().value.general_names;
            assert_eq!(names, &[GeneralName::RFC822Name("jane@example.com")]);
            let expires_at = u64::try_from(issued.validity().not_after.timestamp()).unwrap();
            let seconds_left = expires_at - now.seconds();
            assert!((3500..=3600).contains(&seconds_left), "{seconds_left}");
        }
        for (requested_seconds, valid) in
            [(600, 900), (3600, 3900), (86_400, 86_400), (31_536_000, 31_536_000)]
        {
            let lifetime = Duration::from_secs(requested_seconds);
            let csr = ApprovedCsr { request: JANE_CSR, signer: "", usages: &usages, lifetime };
            let issued = read(&pki.issue_for_csr(now, &csr).unwrap());
            let validity = issued.parse_x509().unwrap().validity().clone();
            assert_eq!(validity.not_after.timestamp() - validity.not_before.timestamp(), valid);
        }
        let forged = JANE_CSR.replace("amFuZTB2", "amFuYTB2"); // Changes the CN to "jana", which invalidates the signature.
        let csr = ApprovedCsr { request: &forged, signer: "", usages: &usages, lifetime };
        let error = pki.issue_for_csr(now, &csr).unwrap_err();
        assert!(matches!(error, PkiError::InvalidCsr { .. }), "{error}");
    }
}
