//! The kubelet's image credential provider plugins: reads their `CredentialProviderConfig`, runs them, and caches their
//! responses.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_api::parse_go_duration;
use kactor_drivers::RegistryAuth;
use kactor_images::keyring::image_matches;
use kactor_images::node_credentials::{PullServiceAccount, TokenRequirement};
use kactor_images::{Digest, ImageReference, PullKeyring};
use kactor_json::{Value, json};
use kactor_runtime::env::{Env, ProcessSpec};
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;
use serde::Deserialize;

use self::token_attributes::{AccountInput, TokenAttributes, TokenAttributesEntry};
use super::parse_yaml;

mod token_attributes;

const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
/// The kubelet's timeout.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: usize = 1 << 20;
const STDERR_CHARS_MAX: usize = 1000;
/// Maximum number of cached responses per plugin. Pods choose the image names that are the keys.
const CACHE_ENTRIES_MAX: usize = 1024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ProviderConfigFile {
    api_version: String,
    kind: String,
    providers: Vec<ProviderEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ProviderEntry {
    name: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    api_version: String,
    args: Option<Vec<String>>,
    env: Option<Vec<EnvVariable>>,
    token_attributes: Option<TokenAttributesEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EnvVariable {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProviderResponse {
    api_version: String,
    kind: String,
    cache_key_type: CacheKeyType,
    cache_duration: Option<String>,
    #[serde(default)]
    auth: Value,
}

/// Which images a response is valid for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
enum CacheKeyType {
    Image,
    Registry,
    Global,
}

/// The images that a response is valid for, and its `AccountInput::cache_scope`.
type CacheKey = (CacheKeyType, String, Option<Digest>);

impl CacheKeyType {
    fn key(self, image: &ImageReference, input: Option<&AccountInput<'_>>) -> CacheKey {
        let images = match self {
            Self::Image => image.name(),
            Self::Registry => image.registry.clone(),
            Self::Global => String::new(),
        };
        (self, images, input.map(|it| it.cache_scope.clone()))
    }
}

pub(super) struct CredentialProvider {
    name: String,
    match_images: Vec<String>,
    default_cache_duration: Duration,
    api_version: String,
    token_attributes: Option<TokenAttributes>,
    command: ProcessSpec,
    /// Each response with its expiry. The lock is held while the plugin runs, so that concurrent pulls share one run.
    cache: futures::lock::Mutex<BTreeMap<CacheKey, (Duration, PullKeyring)>>,
}

/// Reads a file, or the JSON and YAML files of a directory in the order of their names.
pub(super) fn read(config: &Path, bin_dir: &Path) -> anyhow::Result<Vec<CredentialProvider>> {
    let mut providers: Vec<CredentialProvider> = Vec::new();
    for path in config_files(config)? {
        let text = text_file::read(&path).map_err(anyhow::Error::msg)?;
        let source = YamlSource::new(&path, &text);
        let file: ProviderConfigFile =
            parse_yaml(source)?.with_context(|| format!("{} is empty", path.display()))?;
        let has_known_kind = file.kind == "CredentialProviderConfig";
        ensure!(
            has_known_kind && has_known_version(&file.api_version, "kubelet.config.k8s.io/"),
            "{}: expected apiVersion kubelet.config.k8s.io/v1 and kind CredentialProviderConfig",
            source.location(if has_known_kind { "apiVersion" } else { "kind" })
        );
        for (index, entry) in file.providers.into_iter().enumerate() {
            let locate = |error: anyhow::Error| {
                anyhow!(source.annotate(&format!("providers[{index}].{error:#}")))
            };
            if providers.iter().any(|it| it.name == entry.name) {
                return Err(locate(anyhow!("name: {:?} is listed twice", entry.name)));
            }
            providers.push(CredentialProvider::new(entry, bin_dir).map_err(locate)?);
        }
    }
    ensure!(!providers.is_empty(), "{} lists no provider", config.display());
    Ok(providers)
}

fn config_files(config: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if !config.is_dir() {
        return Ok(vec![config.to_owned()]);
    }
    let entries = std::fs::read_dir(config)
        .and_then(|it| it.map(|it| Ok(it?.path())).collect::<std::io::Result<Vec<_>>>());
    let mut paths = entries.with_context(|| format!("failed to list {}", config.display()))?;
    paths.retain(|it| it.extension().is_some_and(|it| it == "json" || it == "yaml" || it == "yml"));
    paths.sort();
    Ok(paths)
}

fn has_known_version(api_version: &str, group_prefix: &str) -> bool {
    api_version.strip_prefix(group_prefix).is_some_and(|it| VERSIONS.contains(&it))
}

impl CredentialProvider {
    /// An error starts with the name of the field.
    fn new(entry: ProviderEntry, bin_dir: &Path) -> anyhow::Result<Self> {
        ensure!(!entry.name.contains('/'), "name: must match a file in {}", bin_dir.display());
        ensure!(!entry.match_images.is_empty(), "matchImages: must not be empty");
        ensure!(
            has_known_version(&entry.api_version, "credentialprovider.kubelet.k8s.io/"),
            "apiVersion: must be credentialprovider.kubelet.k8s.io/v1"
        );
        ensure!(
            entry.token_attributes.is_none() || entry.api_version.ends_with("/v1"),
            "tokenAttributes: requires apiVersion credentialprovider.kubelet.k8s.io/v1"
        );
        let token_attributes = entry.token_attributes.map(TokenAttributes::new).transpose()?;
        let default_cache_duration = parse_go_duration(&entry.default_cache_duration)
            .context("defaultCacheDuration: must be a duration such as 12h")?;
        let program = std::path::absolute(bin_dir).context("name")?.join(&entry.name);
        let is_executable = std::fs::metadata(&program)
            .is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
        ensure!(is_executable, "name: {} is not an executable file", program.display());
        let env = entry.env.into_iter().flatten().map(|it| (it.name, it.value)).collect();
        Ok(Self {
            name: entry.name,
            match_images: entry.match_images,
            default_cache_duration,
            api_version: entry.api_version,
            token_attributes,
            command: ProcessSpec { program, args: entry.args.unwrap_or_default(), env, dir: None },
            cache: futures::lock::Mutex::default(),
        })
    }

    fn matches(&self, image: &ImageReference) -> bool {
        self.match_images.iter().any(|it| image_matches(it, image))
    }

    pub fn token_requirement(&self, image: &ImageReference) -> Option<&TokenRequirement> {
        self.token_attributes.as_ref().filter(|_| self.matches(image)).map(|it| &it.requirement)
    }

    /// Returns the credentials for an image, or none if the plugin is not responsible for it or for this account.
    pub async fn credentials(
        &self,
        env: &Env,
        image: &ImageReference,
        account: Option<&PullServiceAccount>,
    ) -> anyhow::Result<Vec<RegistryAuth>> {
        let attributes = self.token_attributes.as_ref();
        let input = attributes.zip(account).and_then(|(it, account)| it.input(account));
        let input = input.as_ref();
        let needs_token =
            attributes.is_some_and(|it| it.requires_service_account || account.is_some());
        if !self.matches(image) || (needs_token && input.is_none()) {
            return Ok(Vec::new());
        }
        let mut cache = self.cache.lock().await;
        let now = env.monotonic();
        cache.retain(|_, (expiry, _)| *expiry > now);
        let key_types = [CacheKeyType::Image, CacheKeyType::Registry, CacheKeyType::Global];
        if let Some((_, keyring)) = key_types.iter().find_map(|it| cache.get(&it.key(image, input)))
        {
            return Ok(keyring.credentials(image));
        }
        let response = self.run(env, image, input).await;
        let response =
            response.with_context(|| format!("credential provider {} failed", self.name))?;
        // Otherwise the cache would give one pod's token to other pods, and keep it after it has expired.
        if let Some(input) = input.filter(|it| !it.is_cached_by_token) {
            let mut entries = response.auth.as_object().into_iter().flatten();
            ensure!(
                !entries.any(|(_, it)| it["password"].as_str() == Some(input.token)),
                "credential provider {} returned the ServiceAccount token as the password, which requires \
                 cacheType: Token",
                self.name
            );
        }
        let keyring =
            PullKeyring::from_docker_config(&json!({ "auths": response.auth }).to_string());
        ensure!(
            keyring.errors.is_empty(),
            "credential provider {} returned an invalid `auth`",
            self.name
        );
        let credentials = keyring.credentials(image);
        let duration = match &response.cache_duration {
            Some(text) => parse_go_duration(text).unwrap_or_default(),
            None => self.default_cache_duration,
        };
        if cache.len() < CACHE_ENTRIES_MAX {
            cache.insert(
                response.cache_key_type.key(image, input),
                (now.saturating_add(duration), keyring),
            );
        }
        Ok(credentials)
    }

    async fn run(
        &self,
        env: &Env,
        image: &ImageReference,
        account: Option<&AccountInput<'_>>,
    ) -> anyhow::Result<ProviderResponse> {
        let mut request = json!({
            "apiVersion": self.api_version,
            "kind": "CredentialProviderRequest",
            "image": image.name(),
        });
        if let Some(it) = account {
            request["serviceAccountToken"] = json!(it.token);
            if !it.annotations.is_empty() {
                request["serviceAccountAnnotations"] = json!(it.annotations);
            }
        }
        let input = format!("{request}\n").into_bytes();
        let output = tokio::select! {
            biased;
            output = env.processes.run(&self.command, input, OUTPUT_BYTES_MAX) => output?,
            () = env.sleep(PLUGIN_TIMEOUT) => bail!("timed out after {} s", PLUGIN_TIMEOUT.as_secs()),
        };
        if output.code != Some(0) {
            let mut stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            if let Some(it) = account {
                stderr = stderr.replace(it.token, "[token]");
            }
            let stderr: String = stderr.trim().chars().take(STDERR_CHARS_MAX).collect();
            tracing::warn!(provider = self.name, stderr, "credential provider plugin failed");
            let status = output.code.map_or("a signal".to_owned(), |it| format!("exit code {it}"));
            bail!("the plugin ended with {status}; the node's log has its output");
        }
        // serde's error may quote a password.
        let response: ProviderResponse = serde_json::from_slice(&output.stdout).map_err(|it| {
            anyhow!(
                "invalid CredentialProviderResponse (line {}, column {})",
                it.line(),
                it.column()
            )
        })?;
        ensure!(
            response.kind == "CredentialProviderResponse"
                && response.api_version == self.api_version,
            "the response is not a CredentialProviderResponse of {}",
            self.api_version
        );
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use kactor_client::blocking::block_on;

    use super::*;

    const CONFIG: &str = "apiVersion: kubelet.config.k8s.io/v1
kind: CredentialProviderConfig
providers:
- name: sh
  matchImages: ['*.example']
  defaultCacheDuration: 12h
  apiVersion: credentialprovider.kubelet.k8s.io/v1
";

    fn read_config(dir: &Path, text: &str) -> Result<Vec<CredentialProvider>, String> {
        std::fs::write(dir.join("providers.yaml"), text).unwrap();
        read(dir, Path::new("/bin")).map_err(|it| format!("{it:#}"))
    }

    #[test]
    fn rejects_invalid_config() {
        let dir = tempfile::tempdir().unwrap();
        for (from, to, expected) in [
            ("name: sh", "name: absent-plugin", "/bin/absent-plugin is not an executable file"),
            ("name: sh", "name: ../bin/sh", "must match a file in /bin"),
            ("12h", "12 hours", "defaultCacheDuration"),
            ("['*.example']", "[]", "line 5: providers[0].matchImages"),
            ("matchImages", "matchImage", "line 5"),
            ("kind: CredentialProviderConfig", "kind: Config", "kind CredentialProviderConfig"),
        ] {
            let error =
                read_config(dir.path(), &CONFIG.replace(from, to)).err().unwrap_or_default();
            assert!(error.contains("providers.yaml") && error.contains(expected), "{to}: {error}");
        }
    }

    #[test]
    fn runs_plugin_once_per_cache_key() {
        let env = Env::host();
        let images = ["a.example/x:1", "a.example/x:2", "a.example/y", "b.example/x", "other.io/x"];
        for (key_type, duration, expected_runs) in [
            ("Image", None, 3),
            ("Registry", None, 2),
            ("Global", None, 1),
            ("Global", Some("0s"), 4),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let requests = dir.path().join("requests");
            let response = json!({
                "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
                "kind": "CredentialProviderResponse",
                "cacheKeyType": key_type,
                "cacheDuration": duration,
                "auth": { "a.example": { "username": "u", "password": "p" } },
            });
            let args = json!(["-c", "cat >>\"$0\"; echo \"$RESPONSE\"", requests]);
            let variables = json!([{ "name": "RESPONSE", "value": response.to_string() }]);
            let config = format!("{CONFIG}  args: {args}\n  env: {variables}\n");
            let provider = read_config(dir.path(), &config).unwrap().remove(0);
            let n_credentials = images.map(|image| {
                block_on(provider.credentials(&env, &image.parse().unwrap(), None)).unwrap().len()
            });
            assert_eq!(n_credentials, [1, 1, 1, 0, 0], "{key_type}");
            let requests = std::fs::read_to_string(requests).unwrap();
            assert_eq!(requests.lines().count(), expected_runs, "{key_type}: {requests}");
            assert!(
                requests.contains(r#""image":"a.example/x","kind":"CredentialProviderRequest""#)
            );
        }
    }

    const ATTRIBUTES: &str = "  tokenAttributes:
    serviceAccountTokenAudience: registry
    cacheType: ServiceAccount
    requireServiceAccount: true
    requiredServiceAccountAnnotationKeys: [role]
";

    #[test]
    fn rejects_invalid_token_attributes() {
        let dir = tempfile::tempdir().unwrap();
        for (from, to, expected) in [
            ("Audience: registry", "Audience: ''", "must not be empty"),
            ("    cacheType: ServiceAccount\n", "", "cacheType"),
            ("Account: true", "Account: false", "cannot be false"),
            ("[role]", "[role, role]", "listed twice"),
            ("[role]", "['a b']", "invalid annotation key"),
            (
                "credentialprovider.kubelet.k8s.io/v1",
                "credentialprovider.kubelet.k8s.io/v1beta1",
                "requires apiVersion",
            ),
        ] {
            let config = format!("{CONFIG}{ATTRIBUTES}").replace(from, to);
            let error = read_config(dir.path(), &config).err().unwrap_or_default();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }

    #[test]
    fn caches_responses_by_service_account_or_token() {
        let account = |uid: &str, (key, value): (&str, &str), token: &str| PullServiceAccount {
            uid: uid.to_owned(),
            annotations: [
                (key.to_owned(), value.to_owned()),
                ("unlisted".to_owned(), String::new()),
            ]
            .into(),
            tokens: [("registry".to_owned(), token.to_owned())].into(),
            ..PullServiceAccount::default()
        };
        let accounts = [
            Some(account("1", ("role", "a"), "t1")),
            Some(account("1", ("role", "a"), "t2")),
            Some(account("1", ("role", "b"), "t2")),
            Some(account("2", ("role", "a"), "t3")),
            Some(account("3", ("other", "a"), "t4")),
            None,
        ];
        let (env, image) = (Env::host(), "a.example/x".parse::<ImageReference>().unwrap());
        for (cache_type, password, expected, expected_runs) in [
            ("ServiceAccount", "p", "1 1 1 1 0 0", 3),
            ("Token", "t1", "1 1 1 1 0 0", 4),
            ("ServiceAccount", "t1", "error 1 1 1 0 0", 4),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let requests = dir.path().join("requests");
            let response = json!({
                "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
                "kind": "CredentialProviderResponse",
                "cacheKeyType": "Global",
                "auth": { "a.example": { "username": "u", "password": password } },
            });
            let args = json!(["-c", "cat >>\"$0\"; echo \"$1\"", requests, response.to_string()]);
            let attributes =
                ATTRIBUTES.replace("Type: ServiceAccount", &format!("Type: {cache_type}"));
            let config = format!("{CONFIG}{attributes}  args: {args}\n");
            let provider = read_config(dir.path(), &config).unwrap().remove(0);
            let results = accounts.each_ref().map(|it| {
                let found = block_on(provider.credentials(&env, &image, it.as_ref()));
                found.map_or("error".to_owned(), |it| it.len().to_string())
            });
            assert_eq!(results.join(" "), expected, "{cache_type}");
            let requests = std::fs::read_to_string(requests).unwrap();
            assert_eq!(requests.lines().count(), expected_runs, "{cache_type}: {requests}");
            let sent = r#""serviceAccountAnnotations":{"role":"a"},"serviceAccountToken":"t1""#;
            assert!(requests.contains(sent), "{requests}");
        }
    }

    #[test]
    fn error_does_not_quote_the_output() {
        let (env, dir) = (Env::host(), tempfile::tempdir().unwrap());
        for (script, expected) in [
            ("echo hunter2 >&2; exit 3", "exit code 3"),
            (r#"echo '{"cacheKeyType":"hunter2"}'"#, "invalid CredentialProviderResponse"),
        ] {
            let config = format!("{CONFIG}  args: {}\n", json!(["-c", script]));
            let provider = read_config(dir.path(), &config).unwrap().remove(0);
            let result =
                block_on(provider.credentials(&env, &"a.example/x".parse().unwrap(), None));
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
