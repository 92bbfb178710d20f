//! `kactor envtest`: fills a directory for `KUBEBUILDER_ASSETS` with links to this binary and to kubectl.

use std::path::Path;
use std::process::ExitCode;

use crate::envtest::PROGRAMS;
use crate::program_link::{self, replace_link};

pub fn run(dir: &Path) -> anyhow::Result<ExitCode> {
    // Each test package runs in its own directory, so the printed path must be absolute.
    let dir = program_link::install(dir, &PROGRAMS)?;
    let link = dir.join("kubectl");
    if !link.exists() {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut candidates = std::env::split_paths(&path).map(|it| it.join("kubectl"));
        match candidates.find(|it| it.is_absolute() && it.is_file()) {
            Some(kubectl) => replace_link(&kubectl, &link)?,
            None => {
                eprintln!("kubectl is not in PATH; tests that run it need it in {}", dir.display())
            }
        }
    }
    println!("{}", dir.display());
    Ok(ExitCode::SUCCESS)
}
