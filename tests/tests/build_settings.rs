//! Checks that the settings which shorten the build do not switch off an assertion or a test, and that CI uses
//! the right compiler.

use std::fs::read_to_string;

use kactor_tests::tidy::{self, SourceFile, WorkspaceMember};

/// Returns the files that match `is_affected` in the crates that match `has_setting`.
fn affected_files(
    has_setting: impl Fn(&WorkspaceMember) -> bool,
    is_affected: fn(&str) -> bool,
) -> Vec<String> {
    let directories: Vec<String> = tidy::members(tidy::metadata())
        .into_iter()
        .filter(has_setting)
        .flat_map(|member| ["src", "tests"].map(|name| format!("{}/{name}/", member.dir)))
        .collect();
    assert!(!directories.is_empty(), "no crate has the setting");
    let matches = |file: &&SourceFile| {
        directories.iter().any(|it| file.path.starts_with(it)) && is_affected(&file.text)
    };
    tidy::sources().iter().filter(matches).map(|file| file.path.clone()).collect()
}

#[test]
fn only_dependencies_are_built_without_debug_assertions() {
    let manifest = read_to_string(tidy::root().join("Cargo.toml")).unwrap();
    let rows = manifest.lines().filter(|it| it.contains("debug-assertions = false"));
    let packages: Vec<_> = rows.filter_map(|it| it.split(' ').next()).collect();
    assert_eq!(packages, [r#""*""#]);
}

fn has_doctest(source: &str) -> bool {
    let fences =
        source.lines().map(str::trim).filter(|it| it.starts_with("//") && it.contains("```"));
    // Every second fence closes a block.
    fences.step_by(2).any(|it| !it.ends_with("```text"))
        || source.lines().any(|it| it.starts_with('#') && it.contains("[doc = include_str!"))
}

#[test]
fn crates_that_skip_rustdoc_have_no_doctests() {
    assert!(has_doctest("/// ```\n/// run();\n/// ```"));
    let skips_rustdoc = |member: &WorkspaceMember| {
        let manifest = read_to_string(tidy::root().join(&member.dir).join("Cargo.toml")).unwrap();
        manifest.contains("doctest = false")
    };
    let files = affected_files(skips_rustdoc, has_doctest);
    assert!(files.is_empty(), "remove `doctest = false` from the crates of {files:?}");
}

#[test]
fn workflow_pins_the_rust_version_of_the_workspace() {
    let manifest = read_to_string(tidy::root().join("Cargo.toml")).unwrap();
    let version = manifest.lines().find_map(|it| it.strip_prefix("rust-version = ")).unwrap();
    let workflow = read_to_string(tidy::root().join(".github/workflows/ci.yml")).unwrap();
    let image = format!("image: rust:{}.", version.trim_matches('"'));
    assert!(workflow.contains(&image), "the workflow needs `{image}PATCH`");
    assert!(workflow.contains("run: .ci/run\n"));
}
