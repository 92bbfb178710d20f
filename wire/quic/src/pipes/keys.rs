//! The keys of pipes: TLS 1.3 with a bare Ed25519 key at both ends (RFC 7250), so there is no authority, no name and no date.

use std::fmt;
use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

/// What a pipe carries: one IP packet in each datagram. Another form gets another name.
const PROTOCOL: &[u8] = b"kactor-packets/1";
/// What stands before an Ed25519 key in a SubjectPublicKeyInfo (RFC 8410, 4), and before its seed in PKCS #8 (7).
const PUBLIC_HEAD: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const SECRET_HEAD: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const TEXT_HEAD: &str = "ed25519:";

/// Written `ed25519:` and 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey([u8; 32]);

impl PublicKey {
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.strip_prefix(TEXT_HEAD).filter(|it| it.len() == 64)?;
        let mut digits = digits.chars().map(|it| it.to_digit(16));
        let mut out = [0; 32];
        for byte in &mut out {
            *byte = u8::try_from(digits.next()?? << 4 | digits.next()??).ok()?;
        }
        Some(Self(out))
    }

    /// Out of a SubjectPublicKeyInfo.
    pub(super) fn of_info(info: &[u8]) -> Option<Self> {
        info.strip_prefix(PUBLIC_HEAD)?.try_into().ok().map(Self)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(TEXT_HEAD)?;
        self.0.iter().try_for_each(|it| write!(f, "{it:02x}"))
    }
}

#[derive(Clone)]
pub struct SecretKey {
    signing: Arc<CertifiedKey>,
    public: PublicKey,
}

impl SecretKey {
    /// `seed` is random.
    pub fn new(seed: [u8; 32]) -> Self {
        let der = PrivatePkcs8KeyDer::from([SECRET_HEAD, &seed].concat());
        let key = ring::sign::any_eddsa_type(&der).expect("any 32 bytes are a seed");
        let info = key.public_key().expect("ring shows it").to_vec();
        let public = PublicKey::of_info(&info).expect("it is of Ed25519");
        Self { signing: Arc::new(CertifiedKey::new(vec![info.into()], key)), public }
    }

    pub fn public(&self) -> PublicKey {
        self.public
    }
}

/// Takes every key whose holder proves it. No session is resumed: each handshake has that proof.
pub(super) fn answering(own: &SecretKey) -> Arc<QuicServerConfig> {
    let provider = Arc::new(ring::default_provider());
    let shown = AlwaysResolvesServerRawPublicKeys::new(own.signing.clone());
    let mut tls = rustls::ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("ring has TLS 1.3")
        .with_client_cert_verifier(Arc::new(Holder { of: None, provider }))
        .with_cert_resolver(Arc::new(shown));
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    Arc::new(QuicServerConfig::try_from(tls).expect("ring has QUIC's first cipher"))
}

/// Takes the holder of `other` alone.
pub(super) fn dialling(own: &SecretKey, other: PublicKey) -> Arc<QuicClientConfig> {
    let provider = Arc::new(ring::default_provider());
    let shown = AlwaysResolvesClientRawPublicKeys::new(own.signing.clone());
    let mut tls = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .expect("ring has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Holder { of: Some(other), provider }))
        .with_client_cert_resolver(Arc::new(shown));
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    tls.resumption = Resumption::disabled();
    Arc::new(QuicClientConfig::try_from(tls).expect("ring has QUIC's first cipher"))
}

/// Checks that the other end holds the key that it shows.
#[derive(Debug)]
struct Holder {
    /// `None`: any.
    of: Option<PublicKey>,
    provider: Arc<CryptoProvider>,
}

impl Holder {
    fn check_key(&self, shown: &[u8]) -> Result<(), rustls::Error> {
        let shown = PublicKey::of_info(shown).ok_or(CertificateError::BadEncoding)?;
        if self.of.is_some_and(|it| it != shown) {
            return Err(rustls::Error::General(format!("it shows another key, {shown}")));
        }
        Ok(())
    }

    fn check_proof(
        &self,
        message: &[u8],
        shown: &[u8],
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let info = SubjectPublicKeyInfoDer::from(shown);
        verify_tls13_signature_with_raw_key(message, &info, dss, algorithms)
    }
}

fn no_tls12() -> rustls::Error {
    rustls::Error::General("QUIC has TLS 1.3 only".to_owned())
}

impl ClientCertVerifier for Holder {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check_key(shown).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _shown: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_proof(message, shown, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for Holder {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check_key(shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _shown: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_proof(message, shown, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
impl SecretKey {
    /// Shows the key of another, and signs with its own.
    pub(super) fn pretending(&self, other: &Self) -> Self {
        let signing = CertifiedKey::new(other.signing.cert.clone(), self.signing.key.clone());
        Self { signing: Arc::new(signing), public: other.public }
    }
}
