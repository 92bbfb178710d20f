//! Long-lived work runs in supervised actors. Text cannot show how long a task lives, so every bare task is listed.

use std::collections::BTreeMap;

use kactor_tests::tidy;

/// Each line has the number of bare tasks, their file, and what ends them.
const ALLOWED: &str = include_str!("bare_tasks.txt");
/// The implementation of spawning, and the simulator's own machinery.
const EXEMPT: [&str; 5] = [
    "actors/runtime/src/env",
    "simulations/src/",
    "simulations/volumes/",
    "simulations/world/",
    "tests/",
];
/// Futures that an actor owns, and threads that end with their scope.
const OWNERS: [&str; 7] =
    ["ctx", "context", "run.steps", "self.calls", "self.requests", "scope", "threads"];

fn count_bare_tasks(source: &str) -> usize {
    let code = source.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: String = code.lines().map(str::trim).filter(|it| !it.starts_with("//")).collect();
    let calls = [".spawn(", ".spawn_on("].into_iter().flat_map(|it| code.match_indices(it));
    let is_bare = |(at, call): &(usize, &str)| {
        let is_process = code[at + call.len()..].starts_with(')');
        !is_process && !OWNERS.iter().any(|it| code[..*at].ends_with(it))
    };
    calls.filter(is_bare).count()
}

#[test]
fn no_new_bare_tasks() {
    for (code, expected) in [
        ("env.spawn(Executor::Node, f)", 1),
        ("deps.env\n  .spawn(\n  executor, f)", 1),
        ("ctx\n  .spawn(f)", 0),
        ("command.spawn()", 0),
        ("// env.spawn(f)", 0),
    ] {
        assert_eq!(count_bare_tasks(code), expected, "{code}");
    }
    let rows = ALLOWED.lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
    let mut allowed: BTreeMap<&str, usize> = rows
        .map(|row| {
            let [count, path, _reason] = row.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                panic!("{row}: no reason")
            };
            (path, count.parse().unwrap())
        })
        .collect();
    let mut violations = Vec::new();
    for source in tidy::sources() {
        if source.production_lines().next().is_none()
            || EXEMPT.iter().any(|it| source.path.starts_with(it))
        {
            continue;
        }
        let (found, listed) =
            (count_bare_tasks(&source.text), allowed.remove(&*source.path).unwrap_or(0));
        if found != listed {
            violations.push(format!("{}: {found} bare tasks, {listed} listed", source.path));
        }
    }
    violations.extend(allowed.keys().map(|it| format!("{it}: listed, but gone")));
    assert!(
        violations.is_empty(),
        "use `Env::start_task` or `Env::start_pump`; list work that ends by itself in bare_tasks.txt:\n{}",
        violations.join("\n")
    );
}
