//! The values of the `--acme-*` flags.

use http::Uri;

use crate::tls;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeSettings {
    /// The contact address of the account.
    pub email: String,
    /// The URL of the CA's ACME directory.
    pub directory: String,
    /// The PEM certificates that verify the CA's server. `None` trusts the system's.
    pub ca_bundle: Option<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcmeSettingsError {
    #[error("invalid --acme-email {0:?}: expected one address, such as admin@example.com")]
    Email(String),
    #[error("invalid --acme-directory {0:?}: expected an https URL")]
    Directory(String),
    #[error("the file of --acme-ca has no usable certificates in PEM")]
    CaBundle,
}

impl AcmeSettings {
    /// The production directory of Let's Encrypt.
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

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
