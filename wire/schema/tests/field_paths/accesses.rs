//! Finds the places in Rust source that name fields by string.
//!
//! Indexing, map methods, the path functions, `FieldPath` and the keys of `json!` are recognized by their syntax. Other
//! strings, such as those in lists and in calls of local helpers, are recognized by `names_a_field`.

use std::collections::BTreeMap;

use crate::known_fields::{ANY, FieldPath, KnownFields};
use crate::tokens::Token::{self, Group, Text, Word};
use crate::tokens::{is_word_char, tokenize};

/// Methods whose first argument is one key.
const KEY_METHODS: &[&str] = &[
    "contains_key",
    "enter_member",
    "entry",
    "get",
    "get_mut",
    "get_or_insert",
    "insert",
    "remove",
];
/// Methods whose first argument is a dotted path or a JSON pointer.
const PATH_METHODS: &[&str] = &["child", "get_path", "pointer", "pointer_mut"];
/// Functions that take a value and a path, even if they are called without `json::`.
const PATH_FUNCTIONS: &[&str] = &["get", "integer", "is_true", "list", "opt_text", "text", "time"];

/// Paths that all start from the same struct: one, or the keys of a `json!` object.
#[derive(Debug)]
pub struct Access<'a> {
    pub line: usize,
    /// The variable that is read, or an empty string.
    pub variable: &'a str,
    pub paths: Vec<FieldPath>,
}

/// A string literal, or the template of a `format!`, and its line.
type Literal<'a> = (&'a str, usize);

#[derive(Default)]
struct Scanner<'a> {
    accesses: Vec<Access<'a>>,
    /// The other literals, grouped by the function and parameter that they are passed to, or by their list and column.
    groups: BTreeMap<(String, usize), Vec<Literal<'a>>>,
    n_lists: usize,
}

pub fn find_accesses<'a>(source: &'a str, known: &KnownFields) -> Vec<Access<'a>> {
    let mut scanner = Scanner::default();
    scanner.scan(&tokenize(source));
    for group in std::mem::take(&mut scanner.groups).into_values() {
        let group: Vec<Literal<'_>> = group.into_iter().filter(|it| is_path(it.0)).collect();
        let fields = group.iter().map(|it| it.0).filter(|it| known.has(&split_path(it)));
        let fields: Vec<&str> = fields.collect();
        for (text, line) in group.into_iter().filter(|it| names_a_field(it.0, &fields, known)) {
            scanner.add(line, "", split_path(text));
        }
    }
    scanner.accesses
}

/// Judges a string by its form, and by the valid paths in its group. A lowercase word is weak evidence, because it may
/// as well be a resource, a verb or a label of a metric.
fn names_a_field(text: &str, fields_in_group: &[&str], known: &KnownFields) -> bool {
    let is_distinctive = |it: &str| it.contains(|it: char| it.is_uppercase() || "./".contains(it));
    let path = split_path(text);
    let is_similar = |it: &String| known.has_name(it) || it.len() > 4 && known.has_similar_name(it);
    if path.len() > 1 && ["metadata", "spec", "status"].contains(&path[0].as_str())
        || fields_in_group.iter().any(|it| is_distinctive(it))
    {
        true
    } else if text.contains(char::is_uppercase) {
        path.iter().all(is_similar)
    } else {
        let is_other_number = known.has_name(&format!("{text}s"))
            || text.strip_suffix('s').is_some_and(|it| known.has_name(it));
        let has_other_fields = fields_in_group.iter().any(|it| *it != text);
        let is_slip = || path.len() == 1 && is_similar(&path[0]) && !is_other_number;
        has_other_fields && (known.has(&path) || is_slip())
    }
}

impl<'a> Scanner<'a> {
    fn scan(&mut self, tokens: &[Token<'a>]) {
        let mut position = 0;
        while position < tokens.len() {
            let (before, rest) = tokens.split_at(position);
            position = tokens.len() - self.scan_next(before, rest).len();
        }
    }

    /// Returns the tokens after the construct at the start of `tokens`.
    fn scan_next<'t>(&mut self, before: &[Token<'a>], tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
        let follows_value = match before.last() {
            Some(Word("in" | "match" | "mut" | "return")) | None => false,
            Some(Word(word)) => *word == "?" || word.starts_with(is_word_char),
            Some(other) => !matches!(other, Group('{', _)),
        };
        if follows_value && next_step(tokens).is_some() {
            let variable = match before {
                [.., Word("."), _] => "",
                [.., Word(name)] => *name,
                _ => "",
            };
            return self.scan_chain(variable, Vec::new(), 0, tokens);
        }
        match tokens {
            [Word("#"), Group('[', attribute), rest @ ..] => match &attribute[..] {
                [Word("cfg"), Group(_, it)] if matches!(it[..], [Word("test")]) => skip_item(rest),
                _ => rest,
            },
            // An actor's state, as `kactor inspect` shows it.
            [Word("fn"), Word("state"), Group(_, it), rest @ ..]
                if matches!(it[..], [_, Word("self")]) =>
            {
                skip_item(rest)
            }
            [Word("json"), Word("!"), Group(_, value), rest @ ..] => {
                self.scan_json_root(value);
                rest
            }
            [Word(name), Group('(', arguments), rest @ ..] if name.starts_with(is_word_char) => {
                self.scan_call(before, name, arguments, rest)
            }
            [Group('[', items), rest @ ..] => {
                let list = self.new_group();
                for item in items.split(|it| it.is(",")) {
                    match item {
                        [Group('(', columns)] => self.scan_group(&list, columns),
                        _ => self.scan_group(&list, item),
                    }
                }
                rest
            }
            [Group(_, inner), rest @ ..] => {
                self.scan(inner);
                rest
            }
            [Text { text, line }, rest @ ..] => {
                let group = self.new_group();
                self.groups.insert((group, 0), vec![(*text, *line)]);
                rest
            }
            _ => &tokens[1..],
        }
    }

    fn scan_call<'t>(
        &mut self,
        before: &[Token<'a>],
        name: &str,
        arguments: &[Token<'a>],
        rest: &'t [Token<'a>],
    ) -> &'t [Token<'a>] {
        let qualifier = match before {
            [.., Word(qualifier), Word("::")] => *qualifier,
            [.., Word(".")] => ".",
            _ => "",
        };
        let path_position = match (qualifier, name) {
            ("FieldPath", _) => 0,
            ("json", "copy") => 2,
            ("json", _) => 1,
            _ if qualifier != "." && PATH_FUNCTIONS.contains(&name) => 1,
            _ => usize::MAX,
        };
        let mut split: Vec<_> = arguments.split(|it| it.is(",")).collect();
        let Some((text, line)) = split.get(path_position).and_then(|it| literal(it)) else {
            self.scan_group(&format!("{qualifier}::{name}"), arguments);
            return rest;
        };
        split.remove(path_position);
        split.iter().for_each(|it| self.scan(it));
        let variable = match split.first().copied() {
            Some([Word(name)] | [Word("&"), Word(name)]) => *name,
            _ => "",
        };
        if qualifier == "FieldPath" || ["entry_mut", "find", "find_mut", "get"].contains(&name) {
            return self.scan_chain(variable, split_path(text), line, rest);
        }
        self.add(line, variable, split_path(text));
        rest
    }

    /// Extends `path` by steps such as `["spec"].get("containers")?[0]`, and returns the tokens after them.
    fn scan_chain<'t>(
        &mut self,
        variable: &'a str,
        mut path: FieldPath,
        mut line: usize,
        mut tokens: &'t [Token<'a>],
    ) -> &'t [Token<'a>] {
        while let Some((method, arguments, rest)) = next_step(tokens) {
            let key_len = arguments.iter().position(|it| it.is(",")).unwrap_or(arguments.len());
            let key = literal(&arguments[..key_len]);
            match key {
                Some((text, _)) if PATH_METHODS.contains(&method) => path.extend(split_path(text)),
                Some((text, _)) if !text.contains('{') => path.push(text.to_owned()),
                _ => path.push(ANY.to_owned()),
            }
            line = key.map_or(line, |it| it.1);
            self.scan(if key.is_some() { &arguments[key_len..] } else { arguments });
            tokens = rest;
        }
        self.add(line, variable, path);
        tokens
    }

    fn scan_json_root(&mut self, value: &[Token<'a>]) {
        let mut access = Access { line: 0, variable: "", paths: Vec::new() };
        self.scan_json(value, &[], &mut access);
        self.accesses.extend((!access.paths.is_empty()).then_some(access));
    }

    fn scan_json(&mut self, value: &[Token<'a>], parent: &[String], access: &mut Access<'a>) {
        match value {
            [Group('[', items)] if parent.is_empty() => {
                items.split(|it| it.is(",")).for_each(|it| self.scan_json_root(it));
            }
            [Group('[', items)] => {
                items.split(|it| it.is(",")).for_each(|it| self.scan_json(it, parent, access));
            }
            [Group('{', members)] => {
                for member in members.split(|it| it.is(",")) {
                    let colon = member.iter().position(|it| it.is(":"));
                    let (key, value) = match member {
                        [Text { text, line }, Word(":"), value @ ..] => {
                            access.line = if access.line == 0 { *line } else { access.line };
                            (*text, value)
                        }
                        _ => (ANY, colon.map_or(member, |it| &member[it + 1..])),
                    };
                    if colon.is_none() || parent.is_empty() && !is_field_name(key) {
                        self.scan_json_root(value);
                    } else {
                        let path = [parent, &[key.to_owned()]].concat();
                        access.paths.push(path.clone());
                        self.scan_json(value, &path, access);
                    }
                }
            }
            [Text { .. }] => {}
            _ => self.scan(value),
        }
    }

    /// Adds each literal of a comma-separated list to the group for its position.
    fn scan_group(&mut self, name: &str, items: &[Token<'a>]) {
        for (position, item) in items.split(|it| it.is(",")).enumerate() {
            match literal(item) {
                Some(it) => self.groups.entry((name.to_owned(), position)).or_default().push(it),
                None => self.scan(item),
            }
        }
    }

    fn new_group(&mut self) -> String {
        self.n_lists += 1;
        self.n_lists.to_string()
    }

    fn add(&mut self, line: usize, variable: &'a str, mut path: FieldPath) {
        let n_unknown = path.iter().take_while(|it| *it == ANY).count();
        path.drain(..n_unknown);
        if path.first().is_some_and(|it| is_field_name(it)) {
            let variable = if n_unknown == 0 { variable } else { "" };
            self.accesses.push(Access { line, variable, paths: vec![path] });
        }
    }
}

/// Splits off an index or a method call that leads to a child: the method, its arguments and the remaining tokens.
fn next_step<'t, 'a>(
    tokens: &'t [Token<'a>],
) -> Option<(&'a str, &'t [Token<'a>], &'t [Token<'a>])> {
    match tokens {
        [Word("?"), rest @ ..] => next_step(rest),
        [Group('[', key), rest @ ..] => Some(("", &key[..], rest)),
        [Word("."), Word(method), Group('(', arguments), rest @ ..]
            if KEY_METHODS.contains(method)
                || PATH_METHODS.contains(method)
                || *method == "index" =>
        {
            Some((*method, &arguments[..], rest))
        }
        _ => None,
    }
}

fn skip_item<'t, 'a>(tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let end = tokens.iter().position(|it| matches!(it, Word(";" | ",") | Group('{', _)));
    &tokens[end.map_or(tokens.len(), |it| it + 1)..]
}

fn literal<'a>(tokens: &[Token<'a>]) -> Option<Literal<'a>> {
    match tokens {
        [Word("&"), rest @ ..] => literal(rest),
        [Word("format"), Word("!"), Group(_, arguments)] => literal(arguments),
        [Text { text, line }]
        | [Text { text, line }, Word("."), Word("into" | "to_owned"), Group(..)] => {
            Some((*text, *line))
        }
        _ => None,
    }
}

/// The keys of labels, annotations and HTTP headers are not.
fn is_field_name(key: &str) -> bool {
    key.starts_with(char::is_alphabetic) && key.chars().all(is_word_char)
        || key.starts_with("x-kubernetes-")
}

/// Whether the text has the form of a field's name, a dotted path or a JSON pointer.
fn is_path(text: &str) -> bool {
    let path = split_path(text);
    let is_name = |it: &String| !it.is_empty() && it.chars().all(char::is_alphanumeric);
    path[0].starts_with(char::is_lowercase)
        && !text.contains([' ', '='])
        && (text.starts_with('/') || !text.contains('/'))
        && path.iter().all(|it| it == ANY || is_name(it))
}

/// Splits `a.b[0].{c}` or `/a/b/0/{c}`.
fn split_path(text: &str) -> FieldPath {
    let segments: Vec<&str> = match text.strip_prefix('/') {
        Some(pointer) => pointer.split('/').collect(),
        None => text.split(['.', '[']).collect(),
    };
    let is_unknown =
        |it: &str| it.contains(['{', '}', ']']) || it == "-" || it.parse::<usize>().is_ok();
    segments.into_iter().map(|it| if is_unknown(it) { ANY } else { it }.to_owned()).collect()
}
