//! `kactor actors --tree`: each host's actors below their supervisors.

use std::collections::{BTreeMap, BTreeSet};

use kactor_protocol::inspection::ActorRow;
use kactor_protocol::{ActorName, HostId};

use crate::print::table;

type Supervisor<'a> = (&'a HostId, Option<&'a ActorName>);
type Children<'a> = BTreeMap<Supervisor<'a>, Vec<&'a ActorRow>>;

/// An actor whose parent is not among `actors` is listed directly below its host.
pub(super) fn render(actors: &[ActorRow]) -> String {
    let listed: BTreeSet<_> =
        actors.iter().map(|it| (&it.address.host, &it.address.name)).collect();
    let mut children = Children::new();
    for actor in actors {
        let host = &actor.address.host;
        let parent = actor.parent.as_ref().filter(|it| listed.contains(&(host, *it)));
        children.entry((host, parent)).or_default().push(actor);
    }
    let mut rows = Vec::new();
    for root in children.keys().filter(|it| it.1.is_none()) {
        rows.push(vec![root.0.to_string()]);
        add_rows(&children, *root, "", &mut rows);
    }
    table(&["ACTOR", "KIND", "STATUS", "RESTARTS", "LAST-ERROR"], &rows)
}

fn add_rows<'a>(all: &Children<'a>, of: Supervisor<'a>, indent: &str, rows: &mut Vec<Vec<String>>) {
    let Some(children) = all.get(&of) else { return };
    for (index, &actor) in children.iter().enumerate() {
        let (branch, trunk) =
            if index + 1 == children.len() { ('└', ' ') } else { ('├', '│') };
        rows.push(vec![
            format!("{indent}{branch}─ {}", actor.address.name),
            actor.kind.clone(),
            format!("{:?}", actor.status),
            actor.restarts.to_string(),
            actor.last_error.clone().unwrap_or_default(),
        ]);
        add_rows(all, (of.0, Some(&actor.address.name)), &format!("{indent}{trunk}  "), rows);
    }
}
