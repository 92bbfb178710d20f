//! Selects the endpoints to pull an image from, in order, with the TLS settings and credentials of each. No IO.
//!
//! The rules are those of k3s' `registries.yaml`, with two exceptions that keep passwords from reaching other servers:
//! a pod's credentials go only to the image's own registry, and the credentials of `*` go only to mirrors.

use std::collections::BTreeMap;
use std::io;
use std::str::FromStr;
use std::sync::Arc;

use kactor_drivers::RegistryAuth;
use regex::Regex;

use crate::digest::Digest;
use crate::reference::{ImageReference, is_loopback_host};
use crate::store::grant;

/// The key of the fallback entry, which applies to registries that have no entry of their own.
pub const WILDCARD: &str = "*";
const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_API_HOST: &str = "registry-1.docker.io";

/// Builds a TLS configuration. It is called for each pull, so that renewed certificates need no restart.
pub type LoadTlsConfig = Arc<dyn Fn() -> io::Result<rustls::ClientConfig> + Send + Sync>;

/// A node's registry settings. Keys are the results of `canonical_host`.
#[derive(Clone, Default)]
pub struct RegistryHosts {
    pub mirrors: BTreeMap<String, Mirror>,
    pub settings: BTreeMap<String, HostSettings>,
    /// For hosts without TLS settings. `None` selects reqwest's defaults.
    pub default_tls: Option<LoadTlsConfig>,
    /// Whether a registry that has an entry in `mirrors` is never contacted directly.
    pub is_default_endpoint_disabled: bool,
    /// Serves what the other hosts have.
    pub embedded_registry: Option<EmbeddedRegistry>,
}

#[derive(Debug, Clone, Default)]
pub struct Mirror {
    pub endpoints: Vec<EndpointAddress>,
    /// Only the first rewrite that changes a repository's name is applied.
    pub rewrites: Vec<Rewrite>,
}

#[derive(Debug, Clone)]
pub struct Rewrite {
    pattern: Regex,
    replacement: String,
}

#[derive(Clone, Default)]
pub struct HostSettings {
    pub auth: Option<RegistryAuth>,
    pub tls: Option<LoadTlsConfig>,
}

/// The cluster's own registry.
#[derive(Clone)]
pub struct EmbeddedRegistry {
    pub url: String,
    pub tls: LoadTlsConfig,
}

/// The repositories of the embedded registry.
pub(crate) enum EmbeddedSource {
    Imported,
    Pulled { grant: Digest },
    Layers,
}

/// A mirror's URL as configured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointAddress {
    /// `None` if the URL has no scheme.
    uses_tls: Option<bool>,
    host: String,
    /// Replaces `/v2` in requests.
    path: String,
}

#[derive(Debug, thiserror::Error)]
pub enum RegistrySettingError {
    /// The message does not include the URL, which may contain a password.
    #[error("invalid endpoint: {0}")]
    Endpoint(&'static str),
    #[error("invalid regular expression {0:?}")]
    Pattern(String),
}

/// One repository at one server.
pub(crate) struct RegistryEndpoint {
    /// The root of the API, such as `https://registry.example/v2`.
    pub url: String,
    pub repository: String,
    /// A query parameter for every request.
    pub query: Option<(&'static str, String)>,
    pub auth: RegistryAuth,
    /// Stands for the credentials at the embedded registry.
    pub grant: Option<Digest>,
    pub tls: Option<LoadTlsConfig>,
    /// Whether `HTTPS_PROXY` and `HTTP_PROXY` apply.
    pub uses_proxy: bool,
}

impl RegistryEndpoint {
    /// Stands for the credentials with which this endpoint is asked for an image. A client certificate is one, so the
    /// image is then not public.
    pub fn grant_for(&self, image: &ImageReference) -> Digest {
        let has_certificate = self
            .tls
            .as_ref()
            .is_some_and(|load| !load().is_ok_and(|it| !it.client_auth_cert_resolver.has_certs()));
        let suffix = if has_certificate { " with a certificate" } else { "" };
        grant(&format!("{}{suffix}", image.name()), &self.auth)
    }
}

impl Rewrite {
    pub fn new(pattern: &str, replacement: String) -> Result<Self, RegistrySettingError> {
        let invalid = |_| RegistrySettingError::Pattern(pattern.to_owned());
        Ok(Self { pattern: Regex::new(pattern).map_err(invalid)?, replacement })
    }
}

impl FromStr for EndpointAddress {
    type Err = RegistrySettingError;

    fn from_str(text: &str) -> Result<Self, RegistrySettingError> {
        let invalid = |reason| Err(RegistrySettingError::Endpoint(reason));
        let (uses_tls, rest) = match text.split_once("://") {
            Some(("https", rest)) => (Some(true), rest),
            Some(("http", rest)) => (Some(false), rest),
            Some(_) => return invalid("the scheme must be https or http"),
            None => (None, text),
        };
        if rest.contains('@') {
            return invalid("put the user name and password under `configs`, not into the URL");
        }
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let has_other_parts =
            rest.contains(['?', '#', '\\', '*']) || rest.contains(char::is_whitespace);
        if has_other_parts || reqwest::Url::parse(&format!("https://{host}")).is_err() {
            return invalid("expected https://HOST[:PORT][/PATH]");
        }
        let path = Some(path.trim_end_matches('/')).filter(|it| !it.is_empty()).unwrap_or("/v2");
        Ok(Self { uses_tls, host: canonical_host(host), path: path.to_owned() })
    }
}

impl EndpointAddress {
    pub fn host(&self) -> &str {
        &self.host
    }
}

/// Returns the host in lowercase, with all names of Docker Hub mapped to one.
fn canonical_host(host: &str) -> String {
    match host.to_ascii_lowercase().as_str() {
        "index.docker.io" | DOCKER_HUB_API_HOST => DOCKER_HUB.to_owned(),
        host => host.to_owned(),
    }
}

fn without_default_port(host: &str) -> &str {
    host.strip_suffix(":443").or(host.strip_suffix(":80")).unwrap_or(host)
}

/// Finds the entry of a host, which may be spelled with or without the default port.
fn find_exact<'a, T>(entries: &'a BTreeMap<String, T>, host: &str) -> Option<&'a T> {
    entries.get(host).or_else(|| {
        let is_same = |key: &str| without_default_port(key) == without_default_port(host);
        entries.iter().find(|(key, _)| is_same(key)).map(|(_, it)| it)
    })
}

fn find<'a, T>(entries: &'a BTreeMap<String, T>, host: &str) -> Option<&'a T> {
    find_exact(entries, host).or_else(|| entries.get(WILDCARD))
}

impl RegistryHosts {
    /// Returns the credentials that all pods may use for an image's own registry.
    pub fn credentials(&self, image: &ImageReference) -> Option<&RegistryAuth> {
        find_exact(&self.settings, &canonical_host(&image.registry))?.auth.as_ref()
    }

    /// Returns the endpoints to try, in order. `auth` is for the image's own registry.
    pub(crate) fn endpoints(
        &self,
        image: &ImageReference,
        auth: &RegistryAuth,
    ) -> Vec<RegistryEndpoint> {
        let registry = canonical_host(&image.registry);
        let default =
            EndpointAddress { uses_tls: None, host: registry.clone(), path: "/v2".to_owned() };
        let default_url = self.url(&default);
        let mirror = find(&self.mirrors, &registry);
        let fallback = (mirror.is_none() || !self.is_default_endpoint_disabled).then_some(&default);
        let mut endpoints: Vec<RegistryEndpoint> = Vec::new();
        for address in mirror.iter().flat_map(|it| &it.endpoints).chain(fallback) {
            let url = self.url(address);
            if endpoints.iter().any(|it| it.url == url) {
                continue;
            }
            let rewrites =
                mirror.filter(|_| url != default_url).into_iter().flat_map(|it| &it.rewrites);
            let repository = rewrites
                .map(|it| it.pattern.replace_all(&image.repository, &it.replacement).into_owned())
                .find(|it| *it != image.repository);
            let settings = find(&self.settings, &address.host);
            let is_origin = without_default_port(&address.host) == without_default_port(&registry);
            endpoints.push(RegistryEndpoint {
                url,
                repository: repository.unwrap_or_else(|| image.repository.clone()),
                // This parameter tells a mirror of several registries which registry the image belongs to.
                query: (!is_origin).then(|| ("ns", registry.clone())),
                auth: match is_origin {
                    true => auth.clone(),
                    false => {
                        settings.and_then(|it| it.auth.clone()).unwrap_or(RegistryAuth::Anonymous)
                    }
                },
                grant: None,
                tls: settings.and_then(|it| it.tls.clone()).or_else(|| self.default_tls.clone()),
                uses_proxy: !is_loopback_host(&address.host),
            });
        }
        endpoints
    }

    /// Returns the image's endpoint at the embedded registry, if that is enabled.
    pub(crate) fn embedded_endpoint(
        &self,
        image: &ImageReference,
        source: EmbeddedSource,
    ) -> Option<RegistryEndpoint> {
        let registry = self.embedded_registry.as_ref()?;
        let (repository, grant) = match source {
            EmbeddedSource::Imported => ("imported", None),
            EmbeddedSource::Pulled { grant } => ("pulled", Some(grant)),
            EmbeddedSource::Layers => ("layers", None),
        };
        Some(RegistryEndpoint {
            url: registry.url.clone(),
            repository: repository.to_owned(),
            query: Some(("image", image.canonical().to_string())),
            grant,
            auth: RegistryAuth::Anonymous,
            tls: Some(registry.tls.clone()),
            uses_proxy: false,
        })
    }

    fn url(&self, address: &EndpointAddress) -> String {
        let EndpointAddress { uses_tls, host, path } = address;
        // As in Docker, a registry on loopback uses plain HTTP, unless it is configured otherwise.
        let uses_tls = uses_tls.unwrap_or_else(|| {
            !is_loopback_host(host)
                || host.ends_with(":443")
                || find_exact(&self.settings, host).is_some_and(|it| it.tls.is_some())
        });
        let host = if host == DOCKER_HUB { DOCKER_HUB_API_HOST } else { host };
        format!("{}://{host}{path}", if uses_tls { "https" } else { "http" })
    }
}

#[cfg(test)]
mod tests {
    use proptest::strategy::Strategy;

    use super::*;

    fn user(name: &str) -> RegistryAuth {
        RegistryAuth::Basic { username: name.to_owned(), password: "p".to_owned() }
    }

    fn hosts() -> RegistryHosts {
        let mirror = |endpoints: &[&str], rewrites: &[(&str, &str)]| Mirror {
            endpoints: endpoints.iter().map(|it| it.parse().unwrap()).collect(),
            rewrites: rewrites
                .iter()
                .map(|(from, to)| Rewrite::new(from, (*to).to_owned()).unwrap())
                .collect(),
        };
        let with_user = |name| HostSettings { auth: Some(user(name)), tls: None };
        let tls: LoadTlsConfig = Arc::new(|| Err(io::Error::other("not used")));
        let mirrors = [
            ("docker.io", mirror(&["m.io", "http://n.io/v2/hub/"], &[("^library/(.*)", "x/$1")])),
            ("plain.io:5000", mirror(&["http://plain.io:5000"], &[])),
            ("self.io", mirror(&["https://self.io", "self.io:443"], &[("^a$", "b")])),
            ("none.io", mirror(&[], &[])),
        ];
        let settings = [
            ("m.io:443", with_user("mirror")),
            ("*", with_user("any")),
            ("localhost:6000", HostSettings { auth: None, tls: Some(tls) }),
        ];
        RegistryHosts {
            mirrors: mirrors.into_iter().map(|(key, it)| (key.to_owned(), it)).collect(),
            settings: settings.into_iter().map(|(key, it)| (key.to_owned(), it)).collect(),
            ..RegistryHosts::default()
        }
    }

    fn describe(hosts: &RegistryHosts, image: &str) -> Vec<String> {
        let describe = |it: RegistryEndpoint| {
            let query = it.query.map(|(key, value)| format!("?{key}={value}")).unwrap_or_default();
            let user = match it.auth {
                RegistryAuth::Basic { username, .. } => username,
                _ => "anonymous".to_owned(),
            };
            format!("{}/{}{query} as {user}", it.url, it.repository)
        };
        hosts.endpoints(&image.parse().unwrap(), &user("pod")).into_iter().map(describe).collect()
    }

    #[test]
    fn lists_mirrors_before_the_registry() {
        let cases: [(&str, &[&str]); 6] = [
            (
                "busybox",
                &[
                    "https://m.io/v2/x/busybox?ns=docker.io as mirror",
                    "http://n.io/v2/hub/x/busybox?ns=docker.io as any",
                    "https://registry-1.docker.io/v2/library/busybox as pod",
                ],
            ),
            (
                "plain.io:5000/a",
                &["http://plain.io:5000/v2/a as pod", "https://plain.io:5000/v2/a as pod"],
            ),
            ("self.io/a", &["https://self.io/v2/a as pod", "https://self.io:443/v2/b as pod"]),
            ("other.io/a", &["https://other.io/v2/a as pod"]),
            ("localhost:5000/a", &["http://localhost:5000/v2/a as pod"]),
            ("localhost:6000/a", &["https://localhost:6000/v2/a as pod"]),
        ];
        for (image, expected) in cases {
            assert_eq!(describe(&hosts(), image), expected, "{image}");
        }
    }

    #[test]
    fn default_endpoint_is_disabled_only_for_mirrored_registries() {
        let mut hosts = RegistryHosts { is_default_endpoint_disabled: true, ..hosts() };
        let counts = ["busybox", "none.io/a", "other.io/a"].map(|it| describe(&hosts, it).len());
        assert_eq!(counts, [2, 0, 1]);
        let all = Mirror { endpoints: vec!["all.io".parse().unwrap()], rewrites: Vec::new() };
        hosts.mirrors.insert(WILDCARD.to_owned(), all);
        assert_eq!(describe(&hosts, "other.io/a"), ["https://all.io/v2/a?ns=other.io as any"]);
    }

    #[test]
    fn wildcard_credentials_never_go_to_a_registry_that_a_pod_chose() {
        let hosts = hosts();
        assert_eq!(hosts.credentials(&"other.io/a".parse().unwrap()), None);
        assert_eq!(hosts.credentials(&"m.io/a".parse().unwrap()), Some(&user("mirror")));
    }

    /// Settings that cannot be read may have a certificate.
    #[test]
    fn image_is_public_only_without_a_client_certificate() {
        for (name, expected) in [("localhost:5000/a", true), ("localhost:6000/a", false)] {
            let image: ImageReference = name.parse().unwrap();
            let endpoints = hosts().endpoints(&image, &RegistryAuth::Anonymous);
            let public = grant(&image.name(), &RegistryAuth::Anonymous);
            assert_eq!(endpoints[0].grant_for(&image) == public, expected, "{name}");
        }
    }

    #[test]
    fn rejects_invalid_endpoints() {
        for text in ["", "ftp://a", "https://", "https://u:p@a", "a:port", "a/b?c", "a b", "*.a"] {
            assert!(text.parse::<EndpointAddress>().is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn accepted_endpoint_gives_a_valid_url(
            text in "(https?://)?[a-c1.:/\\[\\]@ é-]{0,12}"
                .prop_filter("is valid", |it| it.parse::<EndpointAddress>().is_ok()),
        ) {
            let address: EndpointAddress = text.parse().unwrap();
            let url = RegistryHosts::default().url(&address);
            proptest::prop_assert!(reqwest::Url::parse(&url).is_ok(), "{}", url);
        }
    }
}
