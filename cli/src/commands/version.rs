//! `kactor version`.

use std::process::ExitCode;

use kactor_json::json;

use crate::flags::OutputFormat;

pub fn run(output: OutputFormat) -> anyhow::Result<ExitCode> {
    let kactor_version = env!("CARGO_PKG_VERSION");
    let kubernetes = kactor_apiserver::version::GIT_VERSION;
    match output {
        OutputFormat::Json => {
            println!("{}", json!({ "kactor": kactor_version, "kubernetes": kubernetes }))
        }
        OutputFormat::Text => println!("kactor {kactor_version} (Kubernetes API {kubernetes})"),
    }
    Ok(ExitCode::SUCCESS)
}
