//! Tests for the metadata accessors.

use super::*;

#[test]
fn absent_metadata_reads_as_empty() {
    let it = json!({});
    assert_eq!((name(&it), namespace(&it), uid(&it), generation(&it)), ("", "", "", 0));
    assert_eq!(resource_version(&it), None);
    assert!(!is_terminating(&it) && finalizers(&it).is_empty());
    assert_eq!(full_name(&json!({"metadata": {"name": "a", "namespace": "b"}})), "b/a");
}

#[test]
fn finalizers_are_added_once_and_leave_no_empty_list() {
    let mut it = json!({"metadata": {"name": "a"}});
    add_finalizer(&mut it, "x/y");
    add_finalizer(&mut it, "x/y");
    assert_eq!(finalizers(&it), ["x/y"]);
    remove_finalizer(&mut it, "x/y");
    assert_eq!(it, json!({"metadata": {"name": "a"}}));
}

#[test]
fn mark_deleted_adds_grace_period_to_now() {
    let mut it = json!({});
    mark_deleted(&mut it, Timestamp::from_seconds(100), 30);
    assert_eq!(deletion_timestamp(&it), Some(Timestamp::from_seconds(130)));
    assert_eq!(deletion_grace_period_seconds(&it), Some(30));
}
