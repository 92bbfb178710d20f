//! Parses the query of an API request into typed options, and rejects invalid ones.
//!
//! A value of the wrong type gives 400; a value that is not allowed gives 422 with the field (apimachinery
//! pkg/apis/meta/v1/validation, pkg/apis/meta/internalversion/validation). Unknown parameters are ignored.

use kactor_api::{
    ApplyConflicts, Bookmarks, DeletionPropagation, DryRun, FieldValidation, InitialEvents,
    Options, ResponseFormat, VersionMatch,
};
use kactor_api::{Status, StatusReason};
use kactor_objects::status::{StatusCause, StatusDetails};

use crate::query::Query;

/// The options that only a watch has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchOptions {
    pub initial: InitialEvents,
    pub bookmarks: Bookmarks,
    pub timeout_seconds: Option<u64>,
}

/// The operation, which determines the options that apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionsVerb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

impl OptionsVerb {
    /// The options kind that Kubernetes names in an error.
    fn kind(self) -> &'static str {
        match self {
            Self::Get => "GetOptions",
            Self::List | Self::Watch => "ListOptions",
            Self::Create => "CreateOptions",
            Self::Update => "UpdateOptions",
            Self::Patch => "PatchOptions",
            Self::Delete | Self::DeleteCollection => "DeleteOptions",
        }
    }

    fn has_selectors(self) -> bool {
        matches!(self, Self::List | Self::Watch | Self::DeleteCollection)
    }

    fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::List | Self::Watch)
    }
}

/// Parses the options of `verb`. `response_format` comes from content negotiation.
pub fn parse(
    query: &Query,
    verb: OptionsVerb,
    response_format: ResponseFormat,
) -> Result<Options, Status> {
    let mut options = Options { format: response_format, ..Options::default() };
    if matches!(verb, OptionsVerb::Get) || verb.has_selectors() {
        options.resource_version = query.get_non_empty("resourceVersion");
    }
    if verb.has_selectors() {
        parse_list_options(query, &mut options)?;
        options.version_match = version_match(query, verb)?;
    }
    if verb.is_write() {
        options.dry_run = dry_run(query, verb)?;
        options.field_validation = field_validation(query, verb)?;
    }
    if matches!(verb, OptionsVerb::Create | OptionsVerb::Update | OptionsVerb::Patch) {
        check_field_manager(query, verb)?;
    }
    if verb == OptionsVerb::Patch && query.flag("force") {
        options.conflicts = ApplyConflicts::Force;
    }
    if matches!(verb, OptionsVerb::Delete | OptionsVerb::DeleteCollection) {
        options.grace_period_seconds = number(query, "gracePeriodSeconds")?;
        options.propagation = propagation(query, verb)?;
        options.ignore_read_error = query.flag(kactor_api::IGNORE_READ_ERROR_OPTION);
    }
    Ok(options)
}

/// Parses the options that only a watch has.
pub fn parse_watch(query: &Query) -> Result<WatchOptions, Status> {
    let initial = match query.get("sendInitialEvents") {
        None if is_watch_list_by_default(query) => InitialEvents::Send,
        None => InitialEvents::Unset,
        Some(_) if query.flag("sendInitialEvents") => InitialEvents::Send,
        Some(_) => InitialEvents::Skip,
    };
    let bookmarks =
        if query.flag("allowWatchBookmarks") { Bookmarks::Allow } else { Bookmarks::No };
    let timeout_seconds =
        number(query, "timeoutSeconds")?.and_then(|it| u64::try_from(it).ok()).filter(|it| *it > 0);
    Ok(WatchOptions { initial, bookmarks, timeout_seconds })
}

fn parse_list_options(query: &Query, options: &mut Options) -> Result<(), Status> {
    options.label_selector = query.get_non_empty("labelSelector");
    options.field_selector = query.get_non_empty("fieldSelector");
    options.limit = number(query, "limit")?.and_then(|it| u64::try_from(it).ok()).unwrap_or(0);
    options.continue_token = query.get_non_empty("continue");
    Ok(())
}

/// A watch that starts with the current objects is a watch list (internalversion `SetListOptionsDefaults`).
fn is_watch_list_by_default(query: &Query) -> bool {
    query.get("sendInitialEvents").is_none()
        && query.get_non_empty("resourceVersionMatch").is_none()
        && matches!(query.get("resourceVersion"), None | Some("" | "0"))
}

/// Parses `resourceVersionMatch`, and reports every rule about it and `sendInitialEvents` that the query violates.
fn version_match(query: &Query, verb: OptionsVerb) -> Result<Option<VersionMatch>, Status> {
    const FIELD: &str = "resourceVersionMatch";
    let is_watch = verb == OptionsVerb::Watch;
    let is_defaulted = is_watch && is_watch_list_by_default(query);
    let text = if is_defaulted { "NotOlderThan" } else { query.get(FIELD).unwrap_or_default() };
    let parsed = match text {
        "NotOlderThan" => Some(VersionMatch::NotOlderThan),
        "Exact" if !is_watch => Some(VersionMatch::Exact),
        _ => None,
    };
    let has_match = !text.is_empty();
    let has_initial = is_defaulted || query.get("sendInitialEvents").is_some();
    let version = query.get("resourceVersion").unwrap_or_default();
    let supported = if is_watch { r#""NotOlderThan""# } else { r#""Exact", "NotOlderThan", """# };
    let forbidden =
        |field, message: &str| (field, "FieldValueForbidden", format!("Forbidden: {message}"));
    let mut problems = Vec::new();
    if is_watch && has_initial && parsed.is_none() {
        problems.push(forbidden(
            FIELD,
            "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        ));
    }
    if is_watch && has_match && !has_initial {
        problems.push(forbidden(
            FIELD,
            "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
        ));
    }
    if !is_watch && has_match && version.is_empty() {
        problems.push(forbidden(
            FIELD,
            "resourceVersionMatch is forbidden unless resourceVersion is provided",
        ));
    }
    if has_match && query.get_non_empty("continue").is_some() {
        problems
            .push(forbidden(FIELD, "resourceVersionMatch is forbidden when continue is provided"));
    }
    if has_match && parsed.is_none() {
        let message = format!("Unsupported value: {text:?}: supported values: {supported}");
        problems.push((FIELD, "FieldValueNotSupported", message));
    }
    if parsed == Some(VersionMatch::Exact) && version == "0" {
        problems.push(forbidden(
            FIELD,
            r#"resourceVersionMatch "exact" is forbidden for resourceVersion "0""#,
        ));
    }
    if !is_watch && has_initial {
        problems.push(forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
    }
    if problems.is_empty() {
        return Ok(parsed);
    }
    let problems: Vec<_> = problems.iter().map(|it| (it.0, it.1, it.2.as_str())).collect();
    Err(invalid_options("ListOptions", "", "meta.k8s.io", &problems))
}

/// The field manager's name is shown in `managedFields`, so it must be printable. The API checks its length.
fn check_field_manager(query: &Query, verb: OptionsVerb) -> Result<(), Status> {
    let name = query.get("fieldManager").unwrap_or_default();
    let is_unprintable = |it: char| it.is_control() || (it.is_whitespace() && it != ' ');
    let Some((position, character)) = name.char_indices().find(|(_, it)| is_unprintable(*it))
    else {
        return Ok(());
    };
    let code = u32::from(character);
    let message =
        format!("Invalid value: {name:?}: invalid character U+{code:04X} (at position {position})");
    Err(invalid(verb, "fieldManager", "FieldValueInvalid", &message))
}

fn dry_run(query: &Query, verb: OptionsVerb) -> Result<DryRun, Status> {
    let mut mode = DryRun::No;
    for value in query.all("dryRun") {
        match value {
            "All" => mode = DryRun::All,
            "" => {}
            other => return Err(unsupported(verb, "dryRun", other, r#""All""#)),
        }
    }
    Ok(mode)
}

fn field_validation(query: &Query, verb: OptionsVerb) -> Result<FieldValidation, Status> {
    match query.get("fieldValidation") {
        None | Some("") => Ok(FieldValidation::default()),
        Some("Ignore") => Ok(FieldValidation::Ignore),
        Some("Warn") => Ok(FieldValidation::Warn),
        Some("Strict") => Ok(FieldValidation::Strict),
        Some(other) => {
            Err(unsupported(verb, "fieldValidation", other, r#""", "Ignore", "Strict", "Warn""#))
        }
    }
}

fn propagation(query: &Query, verb: OptionsVerb) -> Result<Option<DeletionPropagation>, Status> {
    let orphan = query.get("orphanDependents").map(|_| query.flag("orphanDependents"));
    match query.get("propagationPolicy") {
        None | Some("") => Ok(orphan.map(|it| match it {
            true => DeletionPropagation::Orphan,
            false => DeletionPropagation::Background,
        })),
        Some(_) if orphan.is_some() => Err(invalid(
            verb,
            "propagationPolicy",
            "FieldValueInvalid",
            "Invalid value: orphanDependents and deletionPropagation cannot be both set",
        )),
        Some("Orphan") => Ok(Some(DeletionPropagation::Orphan)),
        Some("Background") => Ok(Some(DeletionPropagation::Background)),
        Some("Foreground") => Ok(Some(DeletionPropagation::Foreground)),
        Some(other) => Err(unsupported(
            verb,
            "propagationPolicy",
            other,
            r#""Background", "Foreground", "Orphan""#,
        )),
    }
}

fn number(query: &Query, name: &str) -> Result<Option<i64>, Status> {
    query.number(name).map_err(Status::bad_request)
}

fn unsupported(verb: OptionsVerb, field: &str, value: &str, supported: &str) -> Status {
    let message = format!("Unsupported value: {value:?}: supported values: {supported}");
    invalid(verb, field, "FieldValueNotSupported", &message)
}

fn invalid(verb: OptionsVerb, field: &str, reason: &str, body: &str) -> Status {
    invalid_options(verb.kind(), "", "meta.k8s.io", &[(field, reason, body)])
}

/// Returns a 422 for an options object, which is not a registered kind. Each problem is (field, reason, message).
pub fn invalid_options(
    kind: &str,
    name: &str,
    group: &str,
    problems: &[(&str, &str, &str)],
) -> Status {
    let qualified = match group {
        "" => kind.to_owned(),
        group => format!("{kind}.{group}"),
    };
    let texts: Vec<String> =
        problems.iter().map(|(field, _, body)| format!("{field}: {body}")).collect();
    let summary = match texts.as_slice() {
        [one] => one.clone(),
        messages => format!("[{}]", messages.join(", ")),
    };
    let causes = problems
        .iter()
        .map(|(field, reason, body)| StatusCause {
            reason: (*reason).to_owned(),
            message: (*body).to_owned(),
            field: (*field).to_owned(),
        })
        .collect();
    let mut status =
        Status::new(StatusReason::Invalid, format!("{qualified} {name:?} is invalid: {summary}"));
    status.details = Some(Box::new(StatusDetails {
        name: name.to_owned(),
        group: group.to_owned(),
        kind: kind.to_owned(),
        causes,
        ..StatusDetails::default()
    }));
    status
}

#[cfg(test)]
mod tests;
