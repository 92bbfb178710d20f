//! Checks the keys of a kubeadm or k3s cluster, and makes the keys of a new kactor cluster from them.
//!
//! A CA that signed both the server's and the clients' certificates, as kubeadm's does, becomes the cluster's CA.
//! Otherwise the cluster gets a new CA, which the old server CA cross-signs as in a rotation. Taking over k3s' server
//! CA would turn its certificates into client credentials, which they never were.
//!
//! Everything else is public, and is saved in `ca-rotation.json`. Joins, snapshots and restores carry that file, even
//! those of earlier versions.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_pki::pem_certificates::{append_missing, blocks, normalize_chain};
use kactor_pki::{
    CaSet, InheritedTrust, KUBERNETES_KEY_ID_MARKER, OldCa, OldCaError, Pki, PrivateKey,
    TokenPublicKey, ip_addresses, validity,
};
use kactor_protocol::Timestamp;
use serde::Deserialize;

use crate::ca_file::{CA_FILE, CaFile};
use crate::identity::SERVICE_ACCOUNT_ISSUER;
use crate::store_swap::create_private_dir;
use crate::stored_file::{self, write_private};
use crate::tls_san::{TLS_SANS_MAX, TlsSan};

/// A file with this suffix is an original that `given_keys` has moved aside.
pub(super) const GIVEN_SUFFIX: &str = ".given";
const FILE_BYTES_MAX: u64 = 256 << 10;
/// A token with an invalid signature is checked against each key.
const TOKEN_KEYS_MAX: usize = 32;
/// The names of all client CAs are sent in each handshake.
const CAS_MAX: usize = 32;
const SERVICE_NAME: &str = "kubernetes.default.svc";

/// The file names of a distribution. The CAs' lack `.crt` and `.key`.
struct KeyLayout {
    server_ca: &'static str,
    /// The first is required.
    client_cas: &'static [&'static str],
    front_proxy_ca: &'static str,
    serving_certificate: &'static str,
    token_keys: &'static [&'static str],
    extra_audience: Option<&'static str>,
}

const KUBEADM: KeyLayout = KeyLayout {
    server_ca: "ca",
    client_cas: &["ca", "client-ca"],
    front_proxy_ca: "front-proxy-ca",
    serving_certificate: "apiserver.crt",
    token_keys: &["sa.pub", "sa.key"],
    extra_audience: None,
};

const K3S: KeyLayout = KeyLayout {
    server_ca: "server-ca",
    client_cas: &["client-ca"],
    front_proxy_ca: "request-header-ca",
    serving_certificate: "serving-kube-apiserver.crt",
    token_keys: &["service.key"],
    extra_audience: Some("k3s"),
};

/// The Secret in which k3s keeps the certificate of its outer port.
#[derive(Deserialize)]
struct DynamicCertificate {
    data: DynamicCertificateData,
}

#[derive(Deserialize)]
struct DynamicCertificateData {
    #[serde(rename = "tls.crt")]
    certificate: String,
}

/// One line of `--dry-run`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityFinding {
    /// `false` if something that worked in the old cluster needs the user's action.
    pub works: bool,
    /// A file or a setting.
    pub subject: String,
    pub message: String,
}

/// The keys of a new cluster, made from an old one's. It has no `Debug`, so that they cannot reach a log.
pub struct OldIdentity {
    pki: Pki,
    token_key: String,
    serving_chain: String,
    inherited: InheritedTrust,
    extra_audience: Option<&'static str>,
    /// `--api-audiences` of the old API server.
    explicit_audiences: Vec<String>,
    findings: Vec<IdentityFinding>,
}

impl OldIdentity {
    /// Reads and checks kubeadm's `/etc/kubernetes/pki` or k3s' `server/tls`, and writes nothing. Fails if a file is
    /// damaged. What is missing or cannot be used is in [`Self::findings`].
    pub fn read(dir: &Path, now: Timestamp) -> anyhow::Result<Self> {
        let layout = if dir.join("server-ca.crt").exists() { &K3S } else { &KUBEADM };
        let mut files = KeyFiles { dir, now, findings: Vec::new() };
        let server_cas = files.read_cas(layout.server_ca)?;
        let token_keys = files.read_token_keys(layout.token_keys)?;
        let mut client_cas = String::new();
        for name in layout.client_cas {
            client_cas = append_missing(&client_cas, &files.read_cas(name)?);
        }
        ensure!(
            !server_cas.is_empty() || !client_cas.is_empty() || !token_keys.is_empty(),
            "{} has none of the keys of kubeadm (ca.crt, ca.key, sa.key) or k3s (server-ca.crt, client-ca.crt, \
             service.key)",
            dir.display()
        );
        files.report_client_cas(layout.client_cas[0], &client_cas);
        let serving = files.read(layout.serving_certificate)?.unwrap_or_default();
        // A cluster that kactor exported may reach its first CA only through the serving certificate's chain.
        let server_ca =
            files.read_signer(layout.server_ca, &append_missing(&server_cas, &serving))?;
        let token_key = PrivateKey::generate("the token key")?.pem();
        let (pki, serving_chain) =
            files.make_pki(layout.server_ca, server_ca, &client_cas, &token_key)?;
        let names = serving_names(&[serving.as_str(), files.read_dynamic_certificate().as_str()]);
        let issuer = names.iter().find(|it| it.starts_with(&format!("{SERVICE_NAME}.")));
        let issuer =
            issuer.map_or_else(|| SERVICE_ACCOUNT_ISSUER.to_owned(), |it| format!("https://{it}"));
        let inherited = InheritedTrust {
            server_cas,
            client_cas,
            front_proxy_chain: files.cross_sign_front_proxy(layout.front_proxy_ca, &pki),
            server_names: files.keep_names(layout.serving_certificate, names),
            token_keys,
            issuers: vec![issuer],
            audiences: Vec::new(),
        };
        Ok(Self {
            pki,
            token_key,
            serving_chain,
            inherited,
            extra_audience: layout.extra_audience,
            explicit_audiences: Vec::new(),
            findings: files.findings,
        })
    }

    /// Sets the issuer from the old cluster's OIDC discovery document. By default it is
    /// `https://kubernetes.default.svc.DOMAIN`, with the domain of the old serving certificate.
    pub fn set_issuer(&mut self, issuer: &str) {
        if !issuer.is_empty() && !self.inherited.issuers.iter().any(|it| it == issuer) {
            self.inherited.issuers = vec![issuer.to_owned()];
        }
    }

    /// Takes the issuers and audiences from the old kube-apiserver's arguments: the command of its static pod, or k3s'
    /// `kube-apiserver-arg`. Each is `NAME=VALUE`, with or without dashes. Other arguments are ignored.
    pub fn apply_api_server_args(&mut self, args: &[String]) {
        let values = |flag: &str| -> Vec<String> {
            let pairs = args.iter().filter_map(|it| it.trim_start_matches('-').split_once('='));
            // k3s appends to its own value with `NAME+=VALUE`.
            let own = pairs.filter(|it| it.0.trim_end_matches('+') == flag && !it.1.is_empty());
            own.map(|it| it.1.to_owned()).collect()
        };
        let mut issuers = values("service-account-issuer");
        let mut audiences: Vec<String> = values("api-audiences")
            .iter()
            .flat_map(|it| it.split(','))
            .map(str::to_owned)
            .collect();
        let is_appended = |flag: &str| args.iter().any(|it| it.contains(&format!("{flag}+=")));
        // The audiences of k3s do not follow its issuer.
        if self.extra_audience.is_some() && (audiences.is_empty() || is_appended("api-audiences")) {
            audiences.splice(0..0, self.audiences());
        }
        if is_appended("service-account-issuer") {
            issuers.splice(0..0, self.inherited.issuers.clone());
        }
        if !issuers.is_empty() {
            self.inherited.issuers = issuers;
        }
        if !audiences.is_empty() {
            self.explicit_audiences = audiences;
        }
    }

    fn audiences(&self) -> Vec<String> {
        if !self.explicit_audiences.is_empty() {
            return self.explicit_audiences.clone();
        }
        let issuers = self.inherited.issuers.iter().cloned();
        issuers.chain(self.extra_audience.map(str::to_owned)).collect()
    }

    /// What will keep working and what will not.
    pub fn findings(&self) -> Vec<IdentityFinding> {
        let message = format!(
            "tokens keep the issuer {} and the audiences {}",
            self.inherited.issuers.join(", "),
            self.audiences().join(", ")
        );
        let issuer =
            IdentityFinding { works: true, subject: "service-account-issuer".to_owned(), message };
        self.findings.iter().cloned().chain([issuer]).collect()
    }

    /// Whether a client that trusts only the old server CA accepts the new API server.
    pub fn keeps_server_trust(&self) -> bool {
        !self.serving_chain.is_empty() || self.inherited.server_cas.contains(self.pki.ca_pem())
    }

    /// Writes `ca.key`, `sa.key`, `ca-rotation.json` and `ca.crt` into `pki_dir`, which is created if its parent
    /// exists. The caller adds `secrets.key`.
    pub fn install(&self, pki_dir: &Path) -> anyhow::Result<()> {
        if !pki_dir.exists() {
            create_private_dir(pki_dir)?;
        }
        let inherited = InheritedTrust { audiences: self.audiences(), ..self.inherited.clone() };
        let chain = Some(self.serving_chain.clone()).filter(|it| !it.is_empty());
        let ca_set = CaSet {
            // Above 0, the leader keeps the CAs in the ConfigMaps of kube-system up to date.
            version: 1,
            cross_certificates: Vec::from_iter(chain),
            inherited: Some(Box::new(inherited)),
            ..self.pki.ca_set()
        };
        let ca_key = self.pki.ca_key_pem();
        write_private(&pki_dir.join("ca.key"), ca_key.as_bytes())?;
        let token_key = format!("{KUBERNETES_KEY_ID_MARKER}{}", self.token_key);
        write_private(&pki_dir.join("sa.key"), token_key.as_bytes())?;
        stored_file::write(&pki_dir.join(CA_FILE), &CaFile { ca_set, keys: vec![ca_key] })?;
        write_private(&pki_dir.join("ca.crt"), self.pki.ca_pem().as_bytes())
    }
}

/// The directory with the old keys, and what was found in it so far.
struct KeyFiles<'a> {
    dir: &'a Path,
    now: Timestamp,
    findings: Vec<IdentityFinding>,
}

impl KeyFiles<'_> {
    fn report(&mut self, works: bool, file: &str, message: &str) {
        let subject = self.dir.join(file).display().to_string();
        self.findings.push(IdentityFinding { works, subject, message: message.to_owned() });
    }

    fn path(&self, name: &str) -> PathBuf {
        let original = self.dir.join(format!("{name}{GIVEN_SUFFIX}"));
        if original.exists() { original } else { self.dir.join(name) }
    }

    fn read(&self, name: &str) -> anyhow::Result<Option<String>> {
        let path = self.path(name);
        let context = || format!("failed to read {}", path.display());
        let metadata = match std::fs::metadata(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            metadata => metadata.with_context(context)?,
        };
        ensure!(
            metadata.is_file() && metadata.len() <= FILE_BYTES_MAX,
            "{} is not a regular file of at most 256 KiB",
            path.display()
        );
        let content = std::fs::read(&path).with_context(context)?;
        Ok(Some(String::from_utf8_lossy(&content).into_owned()))
    }

    /// Returns the certificates in `NAME.crt`; none if it does not exist.
    fn read_cas(&self, name: &str) -> anyhow::Result<String> {
        let name = format!("{name}.crt");
        let Some(text) = self.read(&name)? else { return Ok(String::new()) };
        let bundle = normalize_chain(&text);
        let parsed = blocks(&bundle).iter().filter_map(|it| it.parse_certificate()).count();
        ensure!(
            parsed == text.matches("BEGIN CERTIFICATE").count() && (1..=CAS_MAX).contains(&parsed),
            "{} is damaged: expected 1 to {CAS_MAX} certificates in PEM format",
            self.path(&name).display()
        );
        Ok(bundle)
    }

    fn read_token_keys(&mut self, names: &[&str]) -> anyhow::Result<Vec<String>> {
        let mut keys: Vec<String> = Vec::new();
        for name in names {
            let Some(text) = self.read(name)? else { continue };
            let parsed = TokenPublicKey::parse_all(&text)
                .with_context(|| format!("failed to read {}", self.path(name).display()))?;
            for pem in parsed.iter().map(TokenPublicKey::pem) {
                if !keys.contains(&pem) {
                    keys.push(pem);
                }
            }
        }
        ensure!(
            keys.len() <= TOKEN_KEYS_MAX,
            "{} has more than {TOKEN_KEYS_MAX} service account keys",
            self.dir.display()
        );
        let message = match keys.len() {
            0 => "the file is missing, so existing service account tokens are rejected".to_owned(),
            n => format!(
                "existing service account tokens stay valid (keys: {n}); new ones are signed with a new key"
            ),
        };
        self.report(!keys.is_empty(), names[0], &message);
        Ok(keys)
    }

    fn report_client_cas(&mut self, name: &str, bundle: &str) {
        let message = match bundle.is_empty() {
            true => "the file is missing, so existing client certificates are rejected",
            false => "existing client certificates stay valid for the API",
        };
        self.report(!bundle.is_empty(), &format!("{name}.crt"), message);
    }

    /// Returns the CA `name` with its key, or the reason why it cannot sign.
    fn read_signer(&self, name: &str, bundle: &str) -> anyhow::Result<Result<OldCa, String>> {
        let (certificate, key) = (format!("{name}.crt"), format!("{name}.key"));
        if !self.path(&certificate).exists() {
            return Ok(Err("the file is missing".to_owned()));
        }
        let Some(text) = self.read(&key)? else { return Ok(Err(format!("{key} is missing"))) };
        let path = self.path(&key);
        let parsed = PrivateKey::from_any_pem(&text)
            .with_context(|| format!("failed to read {}", path.display()))?;
        match OldCa::new(self.now, bundle, parsed) {
            Err(OldCaError::WrongKey) => {
                bail!("{} is not the key of {certificate}", path.display())
            }
            result => Ok(result.map_err(|it| it.to_string())),
        }
    }

    /// Returns the new cluster's PKI, and the certificates that its API server sends after its own.
    fn make_pki(
        &mut self,
        name: &str,
        server_ca: Result<OldCa, String>,
        client_cas: &str,
        token_key: &str,
    ) -> anyhow::Result<(Pki, String)> {
        let (file, token_key) = (format!("{name}.crt"), PrivateKey::from_any_pem(token_key)?);
        if let Some(ca) = server_ca.as_ref().ok().filter(|it| client_cas.contains(it.certificate()))
        {
            let expiry = validity(ca.certificate()).unwrap_or_default().1;
            let rotation = match ca.allows_ca_below() {
                true => "",
                false => {
                    "; it may not sign another CA, so after `kactor rotate ca` all clients need the new one at once"
                }
            };
            let message = format!("it becomes the cluster's CA, and expires at {expiry}{rotation}");
            self.report(true, &file, &message);
            let key = PrivateKey::from_any_pem(&ca.key_pem())?;
            let pki = Pki::new(ca.certificate().to_owned(), key, token_key)?;
            return Ok((pki, ca.chain().to_owned()));
        }
        let key = PrivateKey::generate("the cluster's CA")?;
        let pki = Pki::new(Pki::first_ca_certificate(self.now, &key)?, key, token_key)?;
        let chain = server_ca.and_then(|it| it.cross_sign(&pki).map_err(|it| it.to_string()));
        let message = match &chain {
            Ok(_) => "it signs the cluster's new CA, so existing kubeconfigs trust the API server"
                .to_owned(),
            Err(cause) => format!(
                "this CA cannot vouch for the API server, because {cause}; existing kubeconfigs need the CA that \
                 `kactor kubeconfig` prints"
            ),
        };
        self.report(chain.is_ok(), &file, &message);
        Ok((pki, chain.unwrap_or_default()))
    }

    /// A failure is only reported, because most extension API servers read the CA from a ConfigMap.
    fn cross_sign_front_proxy(&mut self, name: &str, pki: &Pki) -> String {
        let file = format!("{name}.crt");
        if !self.path(&file).exists() {
            return String::new();
        }
        let ca = self.read_cas(name).and_then(|it| self.read_signer(name, &it));
        let ca = ca.unwrap_or_else(|error| Err(format!("{error:#}")));
        let chain = ca.and_then(|it| it.cross_sign_front_proxy(pki).map_err(|it| it.to_string()));
        let message = match &chain {
            Ok(_) => "extension API servers that trust this CA accept kactor's requests".to_owned(),
            Err(cause) => format!(
                "this CA cannot vouch for kactor's front proxy, because {cause}; an extension API server with \
                 --requestheader-client-ca-file needs the CA in the ConfigMap extension-apiserver-authentication"
            ),
        };
        self.report(chain.is_ok(), &file, &message);
        chain.unwrap_or_default()
    }

    /// k3s treats this file as a cache, so one that cannot be read counts as empty.
    fn read_dynamic_certificate(&self) -> String {
        let read = || {
            let text = self.read("dynamic-cert.json").ok()??;
            let secret: DynamicCertificate = serde_json::from_str(&text).ok()?;
            String::from_utf8(BASE64_STANDARD.decode(secret.data.certificate).ok()?).ok()
        };
        read().unwrap_or_default()
    }

    /// Drops the names that every serving certificate has.
    fn keep_names(&mut self, file: &str, mut names: Vec<String>) -> Vec<String> {
        if names.is_empty() {
            let message = "there is no old serving certificate; pass the names in existing kubeconfigs to --tls-san";
            self.report(true, file, message);
        }
        let built_in =
            ["localhost", "kubernetes", "kubernetes.default", SERVICE_NAME, "127.0.0.1", "::1"];
        names.retain(|it| !built_in.contains(&it.as_str()));
        let dropped = names.split_off(names.len().min(TLS_SANS_MAX));
        if !names.is_empty() {
            self.report(
                true,
                file,
                &format!("the API server keeps the names {}", names.join(", ")),
            );
        }
        if !dropped.is_empty() {
            let message = format!(
                "it has too many names; pass those in use to --tls-san: {}",
                dropped.join(", ")
            );
            self.report(false, file, &message);
        }
        names
    }
}

/// Returns each valid DNS name and IP address of these certificates once.
fn serving_names(certificates: &[&str]) -> Vec<String> {
    let mut names = Vec::new();
    for certificate in certificates {
        let fields = blocks(certificate).first().and_then(|it| it.parse_certificate());
        let dns_names = fields.map(|it| it.dns_names).unwrap_or_default();
        let addresses = ip_addresses(certificate);
        for name in dns_names.into_iter().chain(addresses.iter().map(IpAddr::to_string)) {
            let name = name.parse::<TlsSan>().ok().map(|it| it.to_string());
            let new_name = name.filter(|it| !names.contains(it));
            names.extend(new_name);
        }
    }
    names
}
