//! `up --scheduler-config`: reads the scheduler configuration, and registers the out-of-tree plugins that it may
//! enable.

use std::path::Path;
use std::sync::Arc;

use anyhow::anyhow;
use kactor_scheduler::configuration::{API_VERSION, KIND};
use kactor_scheduler::{PluginRegistry, SchedulerConfiguration};
use kactor_scheduler_gpu::Gpu;
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;

/// Reads the file. An error names the file, the line and the cause.
pub fn read(file: &Path) -> anyhow::Result<SchedulerConfiguration> {
    let text = text_file::read(file).map_err(|error| anyhow!("--scheduler-config: {error}"))?;
    parse(&text).map_err(|error| {
        anyhow!("--scheduler-config: {}", YamlSource::new(file, &text).annotate(&error))
    })
}

fn parse(text: &str) -> Result<SchedulerConfiguration, String> {
    let config_json =
        kactor_api::config_document(text, API_VERSION, KIND).map_err(|it| it.to_string())?;
    let mut registry = PluginRegistry::default();
    registry.register(Arc::new(Gpu::default()));
    let read_file = |name: &str| text_file::read(Path::new(name));
    SchedulerConfiguration::read(&config_json.to_serde(), &registry, &read_file)
        .map_err(|it| it.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str =
        "apiVersion: kubescheduler.config.k8s.io/v1\r\nkind: KubeSchedulerConfiguration\r\n";

    #[test]
    fn reads_yaml_and_json_and_plugins_are_opt_in() {
        let has_gpu = |text: &str| {
            let config = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            config.profiles[0].filters().any(|it| it.0 == "Gpu")
        };
        assert!(!has_gpu(HEADER));
        let with_gpu_plugin =
            "profiles:\r\n- plugins:\r\n    multiPoint:\r\n      enabled: [{name: Gpu}]\r\n";
        assert!(has_gpu(&format!("{HEADER}{with_gpu_plugin}")));
        assert!(!has_gpu(&format!(r#"{{"apiVersion": "{API_VERSION}", "kind": "{KIND}"}}"#)));
    }

    #[test]
    fn error_names_file_and_field() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("\u{feff}{HEADER}profile: []\r\n")).unwrap();
        let message = read(file.path()).err().map(|it| it.to_string()).unwrap_or_default();
        let location = format!("{}: line 3: profile: unknown field", file.path().display());
        assert!(
            message.starts_with("--scheduler-config: ") && message.contains(&location),
            "{message}"
        );
    }
}
