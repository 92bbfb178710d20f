//! The flags of `kactor up` for certificates from an ACME certificate authority.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use kactor_ingress::{AcmeSettings, ExternalAccount};
use kactor_text::text_file;

#[derive(Debug, Clone, Args)]
pub struct AcmeFlags {
    /// Get and renew certificates for the Ingresses and Gateways that ask for one, with this contact address.
    ///
    /// Setting it accepts the CA's terms of service.
    #[arg(long, value_name = "ADDRESS")]
    pub acme_email: Option<String>,
    /// The directory of the ACME server. Default: Let's Encrypt.
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// CA certificates in PEM that verify the ACME server. Default: the system's.
    #[arg(long, value_name = "FILE")]
    pub acme_ca: Option<PathBuf>,
    /// The key ID for a CA that requires external account binding (EAB).
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    pub acme_eab_key_id: Option<String>,
    /// A file that holds the HMAC key for that ID, in base64.
    #[arg(long, value_name = "FILE")]
    pub acme_eab_key_file: Option<PathBuf>,
}

impl AcmeFlags {
    /// Returns `None` without `--acme-email`.
    pub fn to_settings(&self) -> anyhow::Result<Option<AcmeSettings>> {
        let Some(email) = self.acme_email.clone() else {
            anyhow::ensure!(
                self.acme_directory.is_none() && self.acme_ca.is_none(),
                "--acme-directory and --acme-ca need --acme-email"
            );
            anyhow::ensure!(
                self.acme_eab_key_id.is_none() && self.acme_eab_key_file.is_none(),
                "--acme-eab-key-id and --acme-eab-key-file need --acme-email"
            );
            return Ok(None);
        };
        let directory = self.acme_directory.as_deref().unwrap_or(AcmeSettings::LETS_ENCRYPT);
        let ca_bundle = self.acme_ca.as_deref().map(text_file::read).transpose();
        let ca_bundle = ca_bundle.map_err(anyhow::Error::msg).context("--acme-ca")?;
        let external_account = self.external_account()?;
        let settings =
            AcmeSettings { email, directory: directory.to_owned(), ca_bundle, external_account };
        settings.validate()?;
        Ok(Some(settings))
    }

    fn external_account(&self) -> anyhow::Result<Option<ExternalAccount>> {
        let (id, path) = match (&self.acme_eab_key_id, &self.acme_eab_key_file) {
            (None, None) => return Ok(None),
            (Some(id), Some(path)) => (id, path),
            _ => anyhow::bail!("--acme-eab-key-id and --acme-eab-key-file need each other"),
        };
        // The errors leave the path out, because it may be the key itself, given by mistake.
        let flag = "--acme-eab-key-file";
        let file =
            File::open(path).with_context(|| format!("failed to open the file of {flag}"))?;
        let key = text_file::read_from(file, Path::new(flag)).map_err(anyhow::Error::msg)?;
        Ok(Some(ExternalAccount::new(id, &key)?))
    }
}
