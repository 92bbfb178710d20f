//! Writes a cluster's keys in the layout of kubeadm's `/etc/kubernetes/pki`, for a real kube-apiserver.
//!
//! kube-controller-manager signs only with a `ca.crt` that holds one certificate, so the bundles of trusted CAs have
//! files of their own. etcd's keys are not written; `kubeadm init phase certs` makes what is missing.

use std::path::Path;

use kactor_api::TokenKeys;
use kactor_pki::{
    CertificateSubject, FRONT_PROXY_COMMON_NAME, Pki, PrivateKey, ServingNames, TlsIdentity,
    TokenPublicKey,
};
use kactor_protocol::Timestamp;

use super::token_settings::TokenSettings;
use crate::store_swap::create_private_dir;
use crate::stored_file::write_private;

/// The CAs for `--root-ca-file` of kube-controller-manager.
pub const ROOT_CA_FILE: &str = "root-ca.crt";

/// The flags of kube-apiserver that name a file.
const FILE_FLAGS: [(&str, &str); 10] = [
    ("client-ca-file", "client-ca.crt"),
    ("tls-cert-file", "apiserver.crt"),
    ("tls-private-key-file", "apiserver.key"),
    ("kubelet-client-certificate", "apiserver-kubelet-client.crt"),
    ("kubelet-client-key", "apiserver-kubelet-client.key"),
    ("service-account-key-file", "sa.pub"),
    ("service-account-signing-key-file", "sa.key"),
    ("requestheader-client-ca-file", "front-proxy-ca.crt"),
    ("proxy-client-cert-file", "front-proxy-client.crt"),
    ("proxy-client-key-file", "front-proxy-client.key"),
];

const FRONT_PROXY_FLAGS: [(&str, &str); 4] = [
    ("requestheader-allowed-names", FRONT_PROXY_COMMON_NAME),
    ("requestheader-username-headers", "X-Remote-User"),
    ("requestheader-group-headers", "X-Remote-Group"),
    ("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
];

/// The identity of the cluster that is exported.
pub struct KubeadmPki<'a> {
    /// With the CAs of `ca-rotation.json`, if the cluster has that file.
    pub pki: &'a Pki,
    /// The current keys, from `Api::tokens`.
    pub token_keys: &'a TokenKeys,
    pub token_settings: &'a TokenSettings,
    /// The addresses must include that of the `kubernetes` Service.
    pub names: &'a ServingNames,
    /// The DNS names of `--tls-san`.
    pub extra_dns_names: &'a [String],
}

impl KubeadmPki<'_> {
    /// Writes the files into `dir`, which is created if its parent exists.
    pub fn write(&self, now: Timestamp, dir: &Path) -> anyhow::Result<()> {
        let pki = self.pki;
        if !dir.exists() {
            create_private_dir(dir)?;
        }
        // kubeadm cannot read the Ed25519 key of kactor's front proxy CA. Extension API servers get the new CA from
        // their ConfigMap.
        let key = PrivateKey::generate("the front proxy CA")?;
        let certificate = Pki::named_ca_certificate(now, "front-proxy-ca", &key)?;
        let proxy = Pki::new(certificate, key, PrivateKey::generate("the front proxy CA")?)?;
        let ca = |it: &Pki| TlsIdentity { cert_pem: it.ca_set().signing, key_pem: it.ca_key_pem() };
        let proxy_client =
            CertificateSubject { user: FRONT_PROXY_COMMON_NAME.to_owned(), groups: Vec::new() };
        let kubelet_client = CertificateSubject {
            user: "kube-apiserver-kubelet-client".to_owned(),
            ..CertificateSubject::admin()
        };
        for (name, identity) in [
            ("ca", ca(pki)),
            ("apiserver", pki.issue_serving_with_names(now, self.names, self.extra_dns_names)?),
            ("apiserver-kubelet-client", pki.issue_client(now, &kubelet_client)?),
            ("front-proxy-ca", ca(&proxy)),
            ("front-proxy-client", proxy.issue_client(now, &proxy_client)?),
        ] {
            write_private(&dir.join(format!("{name}.crt")), identity.cert_pem.as_bytes())?;
            write_private(&dir.join(format!("{name}.key")), identity.key_pem.as_bytes())?;
        }
        let signing_key = PrivateKey::from_pkcs8(self.token_keys.signing_key_pkcs8())?;
        let mut public_keys: Vec<String> =
            self.token_keys.public_keys().iter().map(TokenPublicKey::pem).collect();
        // Otherwise the imported keys were revoked.
        if self.token_keys.contains(&pki.token_key_pkcs8()) {
            public_keys.extend(pki.inherited().iter().flat_map(|it| it.token_keys.clone()));
        }
        for (name, content) in [
            ("client-ca.crt", pki.api_client_ca_pem()),
            (ROOT_CA_FILE, pki.root_ca_pem()),
            ("sa.key", signing_key.pem()),
            ("sa.pub", public_keys.concat()),
        ] {
            write_private(&dir.join(name), content.as_bytes())?;
        }
        Ok(())
    }

    /// The flags with which kube-apiserver uses the files in `dir` and accepts the cluster's credentials, as pairs of a
    /// name without dashes and a value. A name may be repeated.
    pub fn api_server_flags(&self, dir: &Path) -> Vec<(&'static str, String)> {
        let files = FILE_FLAGS.map(|(flag, file)| (flag, dir.join(file).display().to_string()));
        let mut flags = files.to_vec();
        flags.extend(FRONT_PROXY_FLAGS.map(|(flag, value)| (flag, value.to_owned())));
        let issuers = self.token_settings.accepted_issuers(self.pki);
        flags.extend(issuers.into_iter().map(|it| ("service-account-issuer", it)));
        flags.push(("api-audiences", self.token_settings.accepted_audiences(self.pki).join(",")));
        let jwks_uri = self.token_settings.jwks_uri.clone();
        flags.extend(jwks_uri.map(|it| ("service-account-jwks-uri", it)));
        flags
    }
}
