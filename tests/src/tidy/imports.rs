//! Finds import cycles between the source files of each crate.
//!
//! A file depends on another if its production code has a path into that file's module. Re-exports are followed to the
//! defining file. `mod` declarations and re-exports are not dependencies themselves.

use std::collections::{BTreeMap, BTreeSet};

use super::SourceFile;

/// A crate's directory, followed by module names and perhaps an item's name.
type ItemPath = Vec<String>;

/// Limits recursion, in case re-exports refer to each other.
const REEXPORT_DEPTH_MAX: usize = 8;

/// Files that all depend on each other, directly or indirectly.
#[derive(Debug, PartialEq, Eq)]
pub struct ImportCycle {
    pub files: Vec<String>,
}

impl ImportCycle {
    /// Whether all files are in one directory. `foo.rs` also counts as part of `foo/`.
    pub fn is_in_one_directory(&self) -> bool {
        let parent = |file: &str| file.rsplit_once('/').unwrap_or_default().0.to_owned();
        let stem = |file: &str| file.trim_end_matches(".rs").to_owned();
        [parent(&self.files[0]), stem(&self.files[0])]
            .iter()
            .any(|dir| self.files.iter().all(|file| parent(file) == *dir || stem(file) == *dir))
    }
}

#[derive(Default)]
struct Module {
    file: String,
    imports: Vec<ItemPath>,
    reexports: BTreeMap<String, ItemPath>,
}

/// Returns the cycles of two or more files.
pub fn import_cycles(sources: &[SourceFile]) -> Vec<ImportCycle> {
    let files: BTreeMap<ItemPath, &SourceFile> =
        sources.iter().filter_map(|it| Some((module_path(&it.path)?, it))).collect();
    let modules: BTreeMap<ItemPath, Module> = files
        .iter()
        .map(|(path, source)| (path.clone(), parse(path, source, |it| files.contains_key(it))))
        .collect();
    let edges: BTreeMap<&str, BTreeSet<&str>> = modules
        .values()
        .map(|module| {
            let targets = module.imports.iter().filter_map(|it| defining_file(&modules, it, 0));
            (module.file.as_str(), targets.collect())
        })
        .collect();
    let reachable: BTreeMap<&str, BTreeSet<&str>> =
        edges.keys().map(|&file| (file, reachable_from(&edges, file))).collect();
    let cycles: BTreeSet<Vec<String>> = reachable
        .iter()
        .map(|(file, targets)| {
            let mutual = targets.iter().filter(|it| reachable[*it].contains(file));
            mutual.map(|it| (*it).to_owned()).collect()
        })
        .collect();
    cycles.into_iter().filter(|it| it.len() > 1).map(|files| ImportCycle { files }).collect()
}

/// Returns `None` for tests, benchmarks and extra binaries.
fn module_path(file: &str) -> Option<ItemPath> {
    let (crate_dir, rest) = file.split_once("/src/")?;
    let names: Vec<&str> = rest.strip_suffix(".rs")?.split('/').collect();
    if names.iter().any(|it| matches!(*it, "tests" | "bin") || it.ends_with("_tests")) {
        return None;
    }
    let names = if matches!(names[..], ["lib" | "main"]) { &[][..] } else { &names };
    Some([crate_dir].iter().chain(names).map(|it| (*it).to_owned()).collect())
}

fn parse(
    current_module: &ItemPath,
    source: &SourceFile,
    is_module: impl Fn(&ItemPath) -> bool,
) -> Module {
    let tokens = tokenize(&source.text);
    let test_module_tokens = ["#", "[", "cfg", "(", "test", ")", "]", "mod", "tests", "{"];
    let end = tokens
        .windows(test_module_tokens.len())
        .position(|it| it == test_module_tokens)
        .unwrap_or(tokens.len());
    let mut module = Module { file: source.path.clone(), ..Module::default() };
    let mut position = 0;
    while position + 1 < end {
        let starts_path = tokens[position + 1] == "::"
            && !tokens[..position].ends_with(&["::"])
            && (matches!(tokens[position], "crate" | "super" | "self")
                || is_module(&join(current_module, tokens[position])));
        if !starts_path {
            position += 1;
            continue;
        }
        let is_reexport = matches!(tokens[..position], [.., "pub" | ")", "use"]);
        let mut paths = Vec::new();
        position = parse_use_tree(&tokens, position, current_module.clone(), &mut paths);
        for path in paths {
            match path.last().filter(|_| is_reexport).cloned() {
                Some(name) => drop(module.reexports.insert(name, path)),
                None => module.imports.push(path),
            }
        }
    }
    module
}

/// Collects the paths of `a::b` or `a::{b, c::d}`, and returns the position after them.
fn parse_use_tree(
    tokens: &[&str],
    mut position: usize,
    base: ItemPath,
    out: &mut Vec<ItemPath>,
) -> usize {
    match tokens[position] {
        "{" => {
            position += 1;
            while tokens[position] != "}" {
                position = parse_use_tree(tokens, position, base.clone(), out);
                while !matches!(tokens[position], "," | "}") {
                    position += 1;
                }
                position += usize::from(tokens[position] == ",");
            }
            position + 1
        }
        name if tokens.get(position + 1) == Some(&"::") => {
            parse_use_tree(tokens, position + 2, join(&base, name), out)
        }
        name => {
            out.push(join(&base, name));
            position + 1
        }
    }
}

fn join(base: &ItemPath, name: &str) -> ItemPath {
    let mut path = base.clone();
    match name {
        "crate" => path.truncate(1),
        "super" => drop(path.pop()),
        "self" => {}
        _ => path.push(name.to_owned()),
    }
    path
}

/// Splits Rust code into words, `::` and single characters, and drops line comments and literals.
fn tokenize(mut text: &str) -> Vec<&str> {
    let is_word = |it: char| it.is_alphanumeric() || it == '_';
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let len = skipped_len(text).unwrap_or_else(|| {
            let len = match first {
                ':' if text.starts_with("::") => 2,
                _ if is_word(first) => text.find(|it| !is_word(it)).unwrap_or(text.len()),
                _ => first.len_utf8(),
            };
            tokens.extend((!first.is_whitespace()).then_some(&text[..len]));
            len
        });
        text = &text[len..];
    }
    tokens
}

/// The length of the comment, string or quote character literal that `text` starts with.
fn skipped_len(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    if let Some(literal) = ["'\"'", "'\\\"'"].iter().find(|it| text.starts_with(**it)) {
        return Some(literal.len());
    }
    if let Some(raw) = text.strip_prefix('r').or_else(|| text.strip_prefix("br")) {
        let quoted = raw.trim_start_matches('#');
        let body = quoted.strip_prefix('"')?;
        let terminator = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        return Some(text.len() - body.len() + body.find(&terminator)? + terminator.len());
    }
    let mut is_escaped = false;
    let end = text.strip_prefix('"')?.find(|it| {
        let is_end = it == '"' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        is_end
    })?;
    Some(end + 2)
}

fn defining_file<'a>(
    modules: &'a BTreeMap<ItemPath, Module>,
    path: &[String],
    depth: usize,
) -> Option<&'a str> {
    let (len, module) = (1..=path.len()).rev().find_map(|n| Some((n, modules.get(&path[..n])?)))?;
    match path.get(len).and_then(|name| module.reexports.get(name)) {
        Some(target) if depth < REEXPORT_DEPTH_MAX => {
            defining_file(modules, &[&target[..], &path[len + 1..]].concat(), depth + 1)
        }
        _ => Some(&module.file),
    }
}

/// Returns the files that `start` depends on, directly or indirectly, including `start` itself.
fn reachable_from<'a>(
    edges: &BTreeMap<&'a str, BTreeSet<&'a str>>,
    start: &'a str,
) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::from([start]);
    let mut pending = vec![start];
    while let Some(file) = pending.pop() {
        pending.extend(edges[file].iter().copied().filter(|it| seen.insert(*it)));
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles(b: &str) -> Vec<ImportCycle> {
        let files = [
            ("lib", "mod a; mod b; pub use a::A;"),
            ("a", "mod inner; use crate::{b::{self, B as C}};  fn f() { inner::g() }"),
            ("a/inner", ""),
            ("b", b),
        ];
        import_cycles(&files.map(|(name, text)| SourceFile {
            path: format!("x/src/{name}.rs"),
            text: text.to_owned(),
        }))
    }

    #[test]
    fn follows_imports_inline_paths_and_reexports() {
        let expected = [ImportCycle { files: vec!["x/src/a.rs".into(), "x/src/b.rs".into()] }];
        for text in ["use crate::a::A;", "use super::A;", "fn f(c: char) { '\"'; crate::a::f() }"] {
            assert_eq!(cycles(text), expected, "{text}");
        }
    }

    #[test]
    fn ignores_comments_strings_and_tests() {
        for text in [
            "// crate::a::A",
            r#"const S: &str = "\" crate::a::A";"#,
            r##"const S: &str = r#"" crate::a::A"#;"##,
            "#[cfg(test)] mod tests { use crate::a::A; }",
        ] {
            assert_eq!(cycles(text), [], "{text}");
        }
    }

    #[test]
    fn module_file_belongs_to_its_directory() {
        for (files, expected) in [
            (&["s/a.rs", "s/b.rs"][..], true),
            (&["s/a.rs", "s/a/x.rs"], true),
            (&["s/a.rs", "s/a/x.rs", "s/b.rs"], false),
            (&["s/a/x.rs", "s/b/y.rs"], false),
        ] {
            let cycle = ImportCycle { files: files.iter().map(|it| (*it).to_owned()).collect() };
            assert_eq!(cycle.is_in_one_directory(), expected, "{files:?}");
        }
    }
}
