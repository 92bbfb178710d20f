//! Reads k3s' `registries.yaml`. k3s ignores unknown keys and invalid entries; here they are errors.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_apiserver::{system_roots_pem, tls_client_config};
use kactor_drivers::RegistryAuth;
use kactor_images::keyring::decode_auth;
use kactor_images::registry::hosts::{
    EndpointAddress, HostSettings, LoadTlsConfig, Mirror, RegistryHosts, RegistrySettingError,
    Rewrite, WILDCARD,
};
use kactor_pki::TlsIdentity;
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;

use super::{parse_yaml, to_io_error};

/// A map in which both the map itself and each value may be null.
type Section<T> = Option<BTreeMap<String, Option<T>>>;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegistriesFile {
    mirrors: Section<MirrorEntry>,
    configs: Section<ConfigEntry>,
    /// The deprecated form of `configs.HOST.auth`.
    auths: Section<AuthEntry>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct MirrorEntry {
    endpoint: Option<Vec<MirrorEndpoint>>,
    rewrite: Option<BTreeMap<String, String>>,
}

/// Validated during deserialization, so that an error has a line number.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct MirrorEndpoint(EndpointAddress);

impl TryFrom<String> for MirrorEndpoint {
    type Error = RegistrySettingError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigEntry {
    auth: Option<AuthEntry>,
    tls: Option<TlsEntry>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct AuthEntry {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    #[serde(alias = "identitytoken")]
    identity_token: Option<String>,
    token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsEntry {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    insecure_skip_verify: Option<bool>,
}

pub(super) fn read(path: &Path) -> anyhow::Result<RegistryHosts> {
    let text = text_file::read(path).map_err(anyhow::Error::msg)?;
    let source = YamlSource::new(path, &text);
    let file: RegistriesFile = parse_yaml(source)?.unwrap_or_default();
    let base = std::path::absolute(path)?.parent().map(Path::to_owned).unwrap_or_default();
    let location = |section: &str, key: &str, field: &str| {
        let field = format!("{section}[{key}]{field}");
        format!("{}: {field}", source.location(&field))
    };
    let mut hosts = RegistryHosts::default();
    for (key, entry) in file.mirrors.unwrap_or_default() {
        let location = |field: &str| location("mirrors", &key, field);
        let mirror = entry.unwrap_or_default().into_mirror(&location)?;
        insert(&mut hosts.mirrors, &key, mirror).with_context(|| location(""))?;
    }
    for (key, entry) in file.configs.unwrap_or_default() {
        let location = |field: &str| location("configs", &key, field);
        let settings = entry.unwrap_or_default().into_settings(&base, &location)?;
        insert(&mut hosts.settings, &key, settings).with_context(|| location(""))?;
    }
    for (key, entry) in file.auths.unwrap_or_default() {
        let location = || location("auths", &key, "");
        let auth = entry.unwrap_or_default().into_auth().with_context(location)?;
        let host = parse_key(&key).with_context(location)?;
        let settings = hosts.settings.entry(host).or_default();
        settings.auth = settings.auth.take().or(auth);
    }
    Ok(hosts)
}

/// A key is `*`, a host, or a URL of which only the host counts.
fn parse_key(key: &str) -> anyhow::Result<String> {
    if key == WILDCARD {
        return Ok(key.to_owned());
    }
    let address = key.parse::<EndpointAddress>();
    Ok(address.map_err(|_| anyhow!("expected HOST, HOST:PORT or \"*\""))?.host().to_owned())
}

fn insert<T>(entries: &mut BTreeMap<String, T>, key: &str, value: T) -> anyhow::Result<()> {
    let host = parse_key(key)?;
    ensure!(!entries.contains_key(&host), "duplicate entry for {host}; merge the two entries");
    entries.insert(host, value);
    Ok(())
}

impl MirrorEntry {
    fn into_mirror(self, location: &dyn Fn(&str) -> String) -> anyhow::Result<Mirror> {
        let rewrites = self.rewrite.unwrap_or_default().into_iter();
        let rewrites = rewrites.map(|(from, to)| {
            Rewrite::new(&from, to).with_context(|| location(&format!(".rewrite[{from}]")))
        });
        Ok(Mirror {
            endpoints: self.endpoint.into_iter().flatten().map(|it| it.0).collect(),
            rewrites: rewrites.collect::<anyhow::Result<_>>()?,
        })
    }
}

impl ConfigEntry {
    fn into_settings(
        self,
        base: &Path,
        location: &dyn Fn(&str) -> String,
    ) -> anyhow::Result<HostSettings> {
        Ok(HostSettings {
            auth: self.auth.unwrap_or_default().into_auth().with_context(|| location(".auth"))?,
            tls: self
                .tls
                .map(|it| it.into_loader(base))
                .transpose()
                .with_context(|| location(".tls"))?,
        })
    }
}

impl AuthEntry {
    fn into_auth(self) -> anyhow::Result<Option<RegistryAuth>> {
        let [username, password, auth, identity_token, token] =
            [self.username, self.password, self.auth, self.identity_token, self.token]
                .map(|it| it.filter(|it| !it.is_empty()));
        let (username, password) = match (username, password, identity_token, auth) {
            (Some(username), Some(password), ..) => (username, password),
            (_, _, Some(identity_token), _) => (String::new(), identity_token),
            (.., Some(auth)) => decode_auth(&auth)?,
            (None, None, ..) => return Ok(token.map(|token| RegistryAuth::Bearer { token })),
            _ => bail!("username and password must be given together"),
        };
        Ok(Some(RegistryAuth::Basic { username, password }))
    }
}

/// Verifies servers with the host's trust store.
pub(super) fn default_tls() -> LoadTlsConfig {
    Arc::new(|| TlsEntry::default().load().map_err(to_io_error))
}

impl TlsEntry {
    fn into_loader(mut self, base: &Path) -> anyhow::Result<LoadTlsConfig> {
        for path in [&mut self.ca_file, &mut self.cert_file, &mut self.key_file] {
            *path = path.take().filter(|it| !it.as_os_str().is_empty()).map(|it| base.join(it));
        }
        self.load()?;
        Ok(Arc::new(move || self.load().map_err(to_io_error)))
    }

    fn load(&self) -> anyhow::Result<rustls::ClientConfig> {
        let mut bundle = system_roots_pem();
        if let Some(path) = &self.ca_file {
            bundle.push_str(&read_certificates(path).context("ca_file")?);
        }
        let identity = match (&self.cert_file, &self.key_file) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some(TlsIdentity {
                cert_pem: read_certificates(cert).context("cert_file")?,
                key_pem: text_file::read(key).map_err(anyhow::Error::msg).context("key_file")?,
            }),
            _ => bail!("cert_file and key_file must be given together"),
        };
        let bundle = (self.insecure_skip_verify != Some(true)).then_some(bundle.as_bytes());
        // The HTTP client supplies the server's name for each connection.
        let config = tls_client_config("registry", bundle, identity.as_ref());
        let (_, config) = config.with_context(|| match &self.key_file {
            Some(key) => format!("key_file: {} is not the PEM key of cert_file", key.display()),
            None => "failed to load the trusted certificates".to_owned(),
        })?;
        Ok(config)
    }
}

fn read_certificates(path: &Path) -> anyhow::Result<String> {
    let pem = text_file::read(path).map_err(anyhow::Error::msg)?;
    let has_certificate = CertificateDer::from_pem_slice(pem.as_bytes()).is_ok();
    ensure!(has_certificate, "{} contains no PEM certificate", path.display());
    Ok(pem)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_bytes(bytes: &[u8]) -> Result<RegistryHosts, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("registries.yaml");
        std::fs::write(&path, bytes).unwrap();
        read(&path).map_err(|it| format!("{it:#}"))
    }

    const FILE: &str = r#"mirrors:
  docker.io:
    endpoint:
      - "https://m.example:5000"
    rewrite:
      "^rancher/(.*)": "mirror/$1"
  "*":
configs:
  "https://index.docker.io/v2":
    auth:
      username: hub
      password: 012345
  m.example:5000:
    auth:
      auth: bWU6c2VjcmV0
    tls:
      ca_file: # not set
      insecure_skip_verify: true
  "*":
auths:
  https://old.example:
    identity_token: refresh
"#;

    #[test]
    fn reads_file_in_any_encoding_and_with_any_line_ends() {
        let utf16 = format!("\u{feff}{FILE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            FILE.as_bytes().to_vec(),
            format!("\u{feff}{FILE}").into_bytes(),
            FILE.replace('\n', "\r\n").into_bytes(),
            FILE.replace('\n', "\r").into_bytes(),
            utf16,
        ] {
            let hosts = read_bytes(&bytes).unwrap();
            let mirror = &hosts.mirrors["docker.io"];
            assert_eq!((mirror.endpoints[0].host(), mirror.rewrites.len()), ("m.example:5000", 1));
            assert!(hosts.mirrors["*"].endpoints.is_empty());
            assert!(hosts.settings["m.example:5000"].tls.is_some());
            for (image, username, password) in [
                ("busybox", "hub", "012345"),
                ("m.example:5000/a", "me", "secret"),
                ("old.example/a", "", "refresh"),
            ] {
                let (username, password) = (username.to_owned(), password.to_owned());
                let expected = RegistryAuth::Basic { username, password };
                assert_eq!(hosts.credentials(&image.parse().unwrap()), Some(&expected), "{image}");
            }
        }
        assert!(read_bytes(b"# nothing yet\n").unwrap().mirrors.is_empty());
    }

    #[test]
    fn error_names_file_and_cause_but_no_password() {
        for (text, expected) in [
            ("mirrors:\n  a.io:\n    endpoints: [b.io]\n", &["endpoints", "line 3"][..]),
            (
                "mirrors:\n  a.io:\n    endpoint:\n    - https://u:hunter2@b.io\n",
                &["configs", "line "],
            ),
            ("mirrors:\n  a.io:\n    rewrite: {'(': b}\n", &["line 3", "regular expression"]),
            ("mirrors:\n  '*.io':\n", &["line 2", "*.io", "expected HOST"]),
            ("mirrors:\n  docker.io:\n  index.docker.io:\n", &["duplicate entry for docker.io"]),
            ("configs:\n  a.io:\n    auth: u:hunter2\n", &["line 3"]),
            ("configs:\n  a.io:\n    auth: {password: hunter2, user: u}\n", &["user", "line 3"]),
            ("configs:\n  a.io:\n    auth: {password: hunter2}\n", &["line 3", "together"]),
            ("configs:\n  a.io:\n    auth: {auth: hunter2}\n", &["base64"]),
            ("configs:\n  a.io:\n    tls: {key_file: k}\n", &["line 3", "tls", "together"]),
            ("configs:\n  a.io:\n    tls: {ca_file: absent.crt}\n", &["ca_file", "/absent.crt"]),
            ("configs:\n  a.io:\n    tls: {ca_file: registries.yaml}\n", &["no PEM certificate"]),
        ] {
            let error = read_bytes(text.as_bytes()).err().unwrap_or_default();
            assert!(
                error.contains("registries.yaml") && !error.contains("hunter2"),
                "{text}: {error}"
            );
            assert!(expected.iter().all(|it| error.contains(it)), "{text}: {error}");
        }
    }
}
