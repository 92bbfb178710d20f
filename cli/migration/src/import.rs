//! An import from start to end: reads the source and its keys, applies the rules, and writes the data directory.

use std::path::Path;

use kactor_data_dir::DataDir;
use kactor_data_dir::identity::old_identity::OldIdentity;
use kactor_runtime::env::Env;

use crate::destination;
use crate::inventory::{Inventory, ObjectId};
use crate::plan::{Outcome, Plan};
use crate::rules::{self, ClusterKeys};
use crate::setting_files::SettingFiles;
use crate::settings::ClusterSettings;
use crate::source::{OnProgress, Source};

/// What the user has chosen.
pub struct ImportOptions<'a> {
    pub dir: &'a DataDir,
    /// The directory of the source's CAs and token keys.
    pub keys: Option<&'a Path>,
    /// These take precedence over the source's.
    pub settings: ClusterSettings,
}

/// A cluster that has been read and is ready to be written.
pub struct Import {
    description: String,
    pub inventory: Inventory,
    pub settings: ClusterSettings,
    pub files: SettingFiles,
    identity: Option<OldIdentity>,
}

impl Import {
    /// Reads everything and writes nothing.
    pub async fn prepare(
        env: &Env,
        source: &mut dyn Source,
        ImportOptions { dir, keys, mut settings }: ImportOptions<'_>,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<Self> {
        let mut identity = keys.map(|it| OldIdentity::read(it, env.wall())).transpose()?;
        let mut inventory = Inventory::default();
        source.read(&mut inventory, &mut settings, on_progress).await?;
        if let Some((identity, dir)) = identity.as_mut().zip(keys) {
            identity.set_issuer(source.token_issuer().unwrap_or_default());
            identity.apply_api_server_args(&rules::api_server_arguments(&inventory));
            for finding in identity.findings() {
                let outcome = if finding.works { Outcome::Note } else { Outcome::WillNotWork };
                inventory.report(outcome, &finding.subject, &finding.message);
            }
            report_foreign_ca(&mut inventory, dir);
        }
        let keys = if identity.is_some() { ClusterKeys::Kept } else { ClusterKeys::New };
        rules::apply(&mut inventory, &mut settings, keys, on_progress)?;
        let files =
            SettingFiles::collect(&source.file_origin(), dir, &mut settings, &mut inventory);
        Ok(Self { description: source.description(), inventory, settings, files, identity })
    }

    pub fn plan(&self) -> Plan {
        self.inventory.plan(&self.description, &self.settings)
    }

    /// Creates the cluster in `dir`, completely or not at all.
    pub async fn write(
        self,
        env: &Env,
        dir: &DataDir,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let Self { inventory, settings, files, identity, .. } = self;
        let settings = (&settings, &files);
        destination::create(env, dir, inventory, settings, identity.as_ref(), on_progress).await
    }
}

/// Reports keys whose CA is not the one that the source gives to its pods.
fn report_foreign_ca(inventory: &mut Inventory, dir: &Path) {
    let id = ObjectId::new("", "configmaps", "kube-system", "kube-root-ca.crt");
    let config = inventory.get(&id).unwrap_or_default();
    let Some(bundle) = config["data"]["ca.crt"].as_str() else { return };
    let path =
        ["server-ca.crt", "ca.crt"].map(|it| dir.join(it)).into_iter().find(|it| it.exists());
    let Some(given) = path.and_then(|it| std::fs::read_to_string(it).ok()) else { return };
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let (bundle, given) = (without_spaces(bundle), without_spaces(&given));
    // The dashes enclose labels and Base64, and only the latter is long.
    if !given.split("-----").any(|it| it.len() > 64 && bundle.contains(it)) {
        let reason = "the source does not use this CA, so these seem to be another cluster's keys";
        inventory.report(Outcome::WillNotWork, &dir.display().to_string(), reason);
    }
}
