//! The flags of `kactor up` for certificates from an ACME certificate authority.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use kactor_ingress::AcmeSettings;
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
}

impl AcmeFlags {
    /// Returns `None` without `--acme-email`.
    pub fn to_settings(&self) -> anyhow::Result<Option<AcmeSettings>> {
        let Some(email) = self.acme_email.clone() else {
            anyhow::ensure!(
                self.acme_directory.is_none() && self.acme_ca.is_none(),
                "--acme-directory and --acme-ca need --acme-email"
            );
            return Ok(None);
        };
        let directory = self.acme_directory.as_deref().unwrap_or(AcmeSettings::LETS_ENCRYPT);
        let ca_bundle = self.acme_ca.as_deref().map(text_file::read).transpose();
        let ca_bundle = ca_bundle.map_err(anyhow::Error::msg).context("--acme-ca")?;
        let settings = AcmeSettings { email, directory: directory.to_owned(), ca_bundle };
        settings.validate()?;
        Ok(Some(settings))
    }
}
