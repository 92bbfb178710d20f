//! Offers to remove the rules and links that the imported cluster left on this host.

use std::io::IsTerminal;

use kactor_data_dir::DataDir;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_host::network::chosen_parts;
use kactor_migration::settings::{ClusterSettings, DISABLE, NETWORK};
use kactor_model::components::DisabledComponents;

use crate::commands::doctor::leftovers;
use crate::flags::OutputFormat;
use crate::flags::import::ImportArgs;

/// The import has succeeded by now, so nothing here fails it. `doctor` and `status` report what stays.
pub(super) fn offer_removal(args: &ImportArgs, dir: &DataDir, settings: &ClusterSettings) {
    let disabled = DisabledComponents::from_annotation(Some(&settings.values(DISABLE).join(",")));
    if !args.dry_run {
        // For a `doctor` that runs before the first start, which saves it again.
        let _ = chosen_parts::save(dir, disabled);
    }
    let network =
        if settings.get(NETWORK) == Some("cni") { PodNetwork::Cni } else { PodNetwork::BuiltIn };
    // Without root, this host runs no containers, and leftovers do not matter.
    let Ok(found) = leftovers::find(chosen_parts::new(disabled, network)) else { return };
    let Some(description) = found.describe() else { return };
    let can_ask = std::io::stdin().is_terminal() && matches!(args.output, OutputFormat::Text);
    // A cluster that was read through its API may still need its rules.
    let is_wanted = args.yes || (can_ask && args.from_k3s.is_some());
    if args.dry_run || !is_wanted || found.running().is_some() {
        eprintln!("before you start kactor: {description}");
    } else if let Err(error) = leftovers::remove(&found, args.yes) {
        eprintln!("{error:#}\nbefore you start kactor: {description}");
    }
}
