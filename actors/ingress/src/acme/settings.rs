//! The values of the `--acme-*` flags.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Uri;
use ring::digest::{SHA256, digest};

use crate::tls;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcmeSettings {
    /// The contact address of the account.
    pub email: String,
    /// The URL of the CA's ACME directory.
    pub directory: String,
    /// The PEM certificates that verify the CA's server. `None` trusts the system's.
    pub ca_bundle: Option<String>,
    pub external_account: Option<ExternalAccount>,
}

/// The credentials with which a CA ties a new ACME account to its customer: external account binding (EAB).
#[derive(Clone, PartialEq, Eq)]
pub struct ExternalAccount {
    pub(super) key_id: String,
    pub(super) key: Vec<u8>,
}

impl ExternalAccount {
    /// CAs hand out `key` in either alphabet of base64, with or without padding.
    ///
    /// # Errors
    /// Returns the invalid setting, without its value.
    pub fn new(key_id: &str, key: &str) -> Result<Self, AcmeSettingsError> {
        if key_id.is_empty() || key_id.contains(char::is_control) {
            return Err(AcmeSettingsError::ExternalKeyId);
        }
        let key: String = key.trim().lines().collect();
        let key =
            URL_SAFE_NO_PAD.decode(key.trim_end_matches('=').replace('+', "-").replace('/', "_"));
        let key = key.ok().filter(|it| !it.is_empty()).ok_or(AcmeSettingsError::ExternalKey)?;
        Ok(Self { key_id: key_id.to_owned(), key })
    }
}

impl fmt::Debug for ExternalAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExternalAccount").field("key_id", &self.key_id).finish_non_exhaustive()
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcmeSettingsError {
    #[error("invalid --acme-email {0:?}: expected one address, such as admin@example.com")]
    Email(String),
    #[error("invalid --acme-directory {0:?}: expected an https URL")]
    Directory(String),
    #[error("the file of --acme-ca has no usable certificates in PEM")]
    CaBundle,
    #[error("invalid --acme-eab-key-id: expected the key ID that the CA has given you")]
    ExternalKeyId,
    #[error("the file of --acme-eab-key-file must hold only the CA's HMAC key, in base64")]
    ExternalKey,
}

impl AcmeSettings {
    /// The production directory of Let's Encrypt.
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

    /// Changes with every setting that an administrator may correct after a failure.
    pub(super) fn fingerprint(&self) -> String {
        let binding = self.external_account.as_ref().map(|it| (&it.key_id, &it.key));
        let text =
            serde_json::to_vec(&(&self.email, &self.ca_bundle, binding)).expect("text serializes");
        hex::encode(&digest(&SHA256, &text).as_ref()[..8])
    }

    /// # Errors
    /// Returns the first invalid setting.
    pub fn validate(&self) -> Result<(), AcmeSettingsError> {
        // The address becomes a `mailto:` URL, in which these characters have a meaning.
        let is_plain = |part: &str| {
            !part.is_empty()
                && part.bytes().all(|it| it.is_ascii_graphic() && !b"@,?<>:".contains(&it))
        };
        if !self.email.split_once('@').is_some_and(|it| is_plain(it.0) && is_plain(it.1)) {
            return Err(AcmeSettingsError::Email(self.email.clone()));
        }
        if !self.directory.parse::<Uri>().is_ok_and(|it| it.scheme_str() == Some("https")) {
            return Err(AcmeSettingsError::Directory(self.directory.clone()));
        }
        if self.ca_bundle.as_deref().is_some_and(|it| !tls::is_ca_bundle(it)) {
            return Err(AcmeSettingsError::CaBundle);
        }
        Ok(())
    }
}
