//! Generates the lists of settings in `docs/configuration.md`, and checks that the page is up to date.

use super::rows::ROWS;
use super::{Scope, SettingRow};
use crate::flags::reference::wrap;

const START: &str = "<!-- Generated from cli/src/flags/settings_table, like reference.md. -->\n";
const END: &str = "<!-- End of the generated lists. -->\n";

#[test]
fn settings_reference_is_up_to_date() {
    let page = expect_test::expect_file!["../../../../docs/configuration.md"];
    let text = page.data();
    let (before, rest) = text.split_once(START).unwrap();
    let (_, after) = rest.split_once(END).unwrap();
    let equal = names(ROWS.iter().filter(|it| it.agreement.is_some()));
    let lists = [
        format!("These settings are saved on the host:\n\n{}", list(Scope::Host)),
        format!("These are stored in the cluster:\n\n{}", list(Scope::Cluster)),
        wrap("", "", &format!("These [must be equal](#settings-that-must-be-equal): {equal}.")),
    ];
    page.assert_eq(&format!("{before}{START}\n{}\n{END}{after}", lists.join("\n")));
}

/// Neighbors that are unset in the same way share an item.
fn list(scope: Scope) -> String {
    let rows: Vec<&SettingRow> = ROWS.iter().filter(|it| it.scope == scope).collect();
    let groups = rows.chunk_by(|a, b| a.how_to_unset() == b.how_to_unset() && a.note == b.note);
    let item = |group: &[&SettingRow]| {
        let note = group[0].note.map(|it| format!(" {it}.")).unwrap_or_default();
        let names = names(group.iter().copied());
        wrap("- ", "  ", &format!("{names}.{note} To unset it: {}.", group[0].how_to_unset()))
    };
    groups.map(item).collect()
}

fn names<'a>(rows: impl Iterator<Item = &'a SettingRow>) -> String {
    rows.map(|it| format!("`{}`", it.name)).collect::<Vec<_>>().join(", ")
}
