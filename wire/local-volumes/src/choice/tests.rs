//! The choice after each kind of history.

use super::*;
use crate::identity::GenerationId;

fn dir(identity: &CopyIdentity, host: &str) -> VolumeCopy {
    let place = Place::Directory { host: host.to_owned(), path: String::new() };
    VolumeCopy { identity: identity.clone(), place }
}

fn trash(identity: &CopyIdentity) -> VolumeCopy {
    let place = Place::Trash { host: "a".to_owned(), entry: "trash".to_owned() };
    VolumeCopy { identity: identity.clone(), place }
}

fn backup(identity: &CopyIdentity, point: u64, has_guarantee: bool) -> VolumeCopy {
    let place = Place::Backup { id: format!("backup-{point}"), has_guarantee };
    VolumeCopy { identity: identity.copied_at(Point(point)), place }
}

fn seen(identity: &CopyIdentity, host: &str, is_open: bool) -> Vec<Sighting> {
    vec![Sighting { identity: identity.clone(), host: host.to_owned(), is_open }]
}

fn describe(choice: Choice<'_>) -> String {
    let name = |it: &VolumeCopy| match &it.place {
        Place::Directory { host: name, .. }
        | Place::Trash { entry: name, .. }
        | Place::Backup { id: name, .. } => name.clone(),
    };
    match choice {
        Choice::Use(copy) => name(copy),
        Choice::WaitFor(host) => format!("wait for {host}"),
        Choice::Diverged(copies) => copies.into_iter().map(name).collect::<Vec<_>>().join(" or "),
        Choice::Nothing => "nothing".to_owned(),
    }
}

#[test]
fn chooses_the_newest_copy_or_leaves_it_to_the_user() {
    let first = CopyIdentity::first(None, "pvc-1");
    let (old, new) = (|| backup(&first, 1, true), || backup(&first, 2, true));
    let moved = first.moved(Point(3), GenerationId(1));
    let chosen = old().identity.succeed(GenerationId(2), &[&first]);
    let rebuilt = old().identity.succeed(GenerationId(3), &[]);
    let undone = first.succeed(GenerationId(4), &[&chosen]);
    let (rejected, moved_on) =
        (|| backup(&chosen, 5, true), undone.moved(Point(6), GenerationId(5)));
    let cases = [
        (vec![], vec![], "nothing"),
        (vec![old(), new()], vec![], "backup-2"),
        (vec![new(), trash(&first)], vec![], "trash"),
        (vec![new()], seen(&first, "a", true), "wait for a"),
        (vec![new()], seen(&first, "a", false), "backup-2"),
        (vec![new(), trash(&first), dir(&moved, "b")], seen(&first, "c", true), "b"),
        (vec![trash(&first)], seen(&moved, "b", true), "wait for b"),
        (vec![new(), trash(&first)], seen(&moved, "b", false), "trash"),
        (vec![dir(&first, "a"), dir(&first.copied_at(Point(3)), "b")], vec![], "a"),
        (vec![dir(&first, "a"), backup(&chosen, 1, true)], vec![], "backup-1"),
        (vec![old(), new(), trash(&first)], seen(&chosen, "a", false), "backup-1"),
        (vec![old(), dir(&chosen, "b")], seen(&chosen, "b", false), "b"),
        (vec![old(), new(), rejected(), trash(&chosen)], seen(&undone, "a", false), "backup-2"),
        (vec![old(), new(), rejected()], seen(&moved_on, "b", false), "backup-2"),
        (vec![rejected()], seen(&undone, "a", false), "backup-5"),
        (vec![rejected(), backup(&undone, 6, true)], seen(&chosen, "a", false), "backup-6"),
        (vec![old(), dir(&rebuilt, "b")], vec![], "b"),
        (vec![new(), dir(&rebuilt, "b")], vec![], "b or backup-2"),
        (vec![dir(&first, "a"), dir(&rebuilt, "b")], vec![], "a or b"),
        (vec![old(), dir(&first, "a")], seen(&rebuilt, "b", false), "a"),
        (vec![dir(&first, "a"), dir(&first, "b")], vec![], "a or b"),
        (vec![old(), backup(&first, 2, false)], vec![], "backup-2 or backup-1"),
        (vec![backup(&first, 1, false), backup(&first, 2, false)], vec![], "backup-2"),
        (vec![backup(&first, 1, false), new()], vec![], "backup-2"),
    ];
    for (index, (mut copies, sightings, expected)) in cases.into_iter().enumerate() {
        assert_eq!(describe(choose(&copies, &sightings)), expected, "case {index}");
        copies.reverse();
        assert_eq!(describe(choose(&copies, &sightings)), expected, "case {index}, reversed");
    }
}

#[test]
fn forgotten_ancestor_is_left_to_the_user() {
    let first = CopyIdentity::first(None, "pvc-1");
    let last = (1..=100).fold(first.clone(), |it, id| it.succeed(GenerationId(id), &[]));
    assert_eq!((last.generation.number, last.generation.ancestors.len()), (100, 64));
    assert_eq!(describe(choose(&[dir(&first, "a"), dir(&last, "b")], &[])), "a or b");
}
