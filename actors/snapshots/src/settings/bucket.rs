//! A bucket as the cluster stores it, without credentials, and as one host reaches it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::s3::S3Config;
use crate::s3::credentials::CredentialSource;

/// Files are given by their paths. Each host reads its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BucketSetting {
    url: String,
    name: String,
    folder: String,
    region: String,
    /// With the profile.
    credentials_file: Option<(String, String)>,
    ca_file: Option<String>,
    skip_verification: bool,
    timeout: Duration,
}

impl BucketSetting {
    pub fn of(config: &S3Config) -> Self {
        let absolute =
            |it: &Path| std::path::absolute(it).ok()?.into_os_string().into_string().ok();
        Self {
            url: config.bucket_url.to_string(),
            name: config.bucket.clone(),
            folder: config.folder.clone(),
            region: config.region.clone(),
            credentials_file: match &config.credentials {
                CredentialSource::File { path, profile } => {
                    absolute(path).map(|it| (it, profile.clone()))
                }
                CredentialSource::Static(_) => None,
            },
            ca_file: config.ca_file.as_deref().and_then(absolute),
            skip_verification: config.skip_verification,
            timeout: config.timeout,
        }
    }

    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let endpoint = match self.url.strip_suffix(&format!("/{}/", self.name)) {
            Some(endpoint) => endpoint.to_owned(),
            None => self.url.replacen(&format!("//{}.", self.name), "//", 1),
        };
        vec![
            ("s3-bucket", self.name.clone()),
            ("s3", true.to_string()),
            ("s3-endpoint", endpoint),
            ("s3-folder", self.folder.clone()),
            ("s3-region", self.region.clone()),
            ("s3-skip-ssl-verify", self.skip_verification.to_string()),
        ]
    }
}

/// The S3 flags that never leave their host. They also apply to the cluster's bucket.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BucketAccess {
    pub credentials: Option<CredentialSource>,
    pub ca_file: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Bucket {
    pub(super) setting: BucketSetting,
    pub(super) access: BucketAccess,
    pub(super) is_paused: bool,
}

impl Bucket {
    pub(super) fn new(setting: &BucketSetting, access: &BucketAccess) -> Self {
        Self { setting: setting.clone(), access: access.clone(), is_paused: false }
    }

    /// Returns `s3://BUCKET/FOLDER/`.
    pub fn location(&self) -> String {
        format!("s3://{}/{}", self.setting.name, self.setting.folder)
    }

    pub fn ensure_writable(&self) -> anyhow::Result<()> {
        ensure!(
            !self.is_paused,
            "nothing is written to {} since the cluster was restored or recovered; unless this is a trial, \
             restart a control host with the --s3 flags, and see `kactor status`",
            self.location()
        );
        Ok(())
    }

    /// Fails if this host has no credentials. Reads no files.
    pub fn config(&self) -> anyhow::Result<S3Config> {
        let Self { setting, access, .. } = self.clone();
        let file = setting
            .credentials_file
            .map(|(path, profile)| CredentialSource::File { path: path.into(), profile });
        let credentials = access.credentials.or(file).with_context(|| {
            format!(
                "this host has no credentials for the cluster's bucket {}; start it with --s3-credentials-file",
                self.location()
            )
        })?;
        Ok(S3Config {
            bucket_url: setting.url.parse().context("invalid URL of the cluster's bucket")?,
            bucket: setting.name,
            folder: setting.folder,
            region: setting.region,
            credentials,
            ca_file: access.ca_file.or(setting.ca_file.map(PathBuf::from)),
            skip_verification: setting.skip_verification,
            timeout: setting.timeout,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::s3::credentials::S3Credentials;

    #[test]
    fn other_hosts_get_the_path_of_the_credentials_but_no_keys() {
        let (access_key, secret_key) = ("hunter1".to_owned(), "hunter2".to_owned());
        let keys =
            CredentialSource::Static(S3Credentials { access_key, secret_key, session_token: None });
        let file = CredentialSource::File { path: "/s3".into(), profile: "p".to_owned() };
        let config = |setting: &BucketSetting, own: Option<&CredentialSource>| {
            Bucket::new(setting, &BucketAccess { credentials: own.cloned(), ca_file: None })
                .config()
        };
        let setting =
            BucketSetting { url: "https://s3.example/b/".to_owned(), ..Default::default() };
        for (given, own, expected) in
            [(&keys, None, None), (&file, None, Some(&file)), (&file, Some(&keys), Some(&keys))]
        {
            let stored = BucketSetting::of(&config(&setting, Some(given)).unwrap());
            assert!(!format!("{stored:?}").contains("hunter"));
            assert!(config(&stored, own).ok().map(|it| it.credentials).as_ref() == expected);
        }
    }
}
