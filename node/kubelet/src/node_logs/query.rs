//! Parses and validates the parameters of a node log query.
//!
//! Upstream: the kubelet's `nodeLogQuery`, which responds with 400 to a value that it cannot parse, and with 406 to one
//! that it does not allow.

use kactor_protocol::Timestamp;
use kactor_streams::query::Query;

use crate::error::KubeletApiError;
use crate::route::NodeLogPath;

const PARAMETERS: [&str; 6] = ["query", "sinceTime", "untilTime", "tailLines", "pattern", "boot"];
const SERVICES_MAX: usize = 4;
const SERVICE_NAME_BYTES_MAX: usize = 256;
const TAIL_LINES_MAX: i64 = 100_000;
const PATTERN_BYTES_MAX: usize = 4096;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogQuery {
    File(NodeLogPath),
    Services { names: Vec<String>, filter: JournalFilter },
}

/// Which entries of the journal to return.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JournalFilter {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub tail_lines: Option<i64>,
    /// 0 is the current boot, and -1 the one before.
    pub boot: Option<i64>,
    pub pattern: Option<String>,
}

impl LogQuery {
    pub fn is_requested(query: &Query) -> bool {
        PARAMETERS.iter().any(|it| query.get(it).is_some())
    }

    pub fn parse(query: &Query) -> Result<Self, KubeletApiError> {
        let filter = JournalFilter::parse(query)?;
        let values = query.all("query").filter(|it| !it.trim().is_empty());
        let (files, names): (Vec<&str>, Vec<&str>) =
            values.partition(|it| it.contains(['/', '\\']));
        if files.is_empty() && names.is_empty() {
            let message = "query: cannot be empty".to_owned();
            return Err(match query.all("query").next() {
                Some(_) => KubeletApiError::BadRequest(message),
                None => KubeletApiError::NotAcceptable(message),
            });
        }
        let Some(file) = files.first() else {
            require(names.len() <= SERVICES_MAX, "query: must have at most 4 items")?;
            require(
                names.iter().all(|it| is_service_name(it)),
                "query: a service name may have up to 256 letters, digits and characters of -_.:@",
            )?;
            let names = names.into_iter().map(str::to_owned).collect();
            return Ok(Self::Services { names, filter });
        };
        require(names.is_empty(), "query: cannot specify a file and service")?;
        require(files.len() == 1, "query: cannot specify more than one file")?;
        require(filter == JournalFilter::default(), "query: cannot specify file with options")?;
        let segments = file.split(['/', '\\']).filter(|it| !it.is_empty() && *it != ".");
        let segments: Vec<String> = segments.map(str::to_owned).collect();
        require(
            !segments.iter().any(|it| it == ".." || it.contains('\0')),
            "query: must be a path inside the node's log directory",
        )?;
        Ok(Self::File(NodeLogPath { segments, has_trailing_slash: false }))
    }
}

impl JournalFilter {
    fn parse(query: &Query) -> Result<Self, KubeletApiError> {
        let invalid =
            |name: &str, reason: String| KubeletApiError::BadRequest(format!("{name}: {reason}"));
        let time = |name: &str| {
            let parsed = query.get_non_empty(name).map(|it| it.parse::<Timestamp>());
            parsed.transpose().map_err(|it| invalid(name, it.to_string()))
        };
        let number = |name: &str| query.number(name).map_err(|it| invalid(name, it));
        let (since, until) = (time("sinceTime")?, time("untilTime")?);
        let (tail_lines, boot) = (number("tailLines")?, number("boot")?);
        let pattern = query.get_non_empty("pattern");
        require(
            since.zip(until).is_none_or(|(since, until)| since <= until),
            "untilTime: must be after `sinceTime`",
        )?;
        require(
            tail_lines.is_none_or(|it| (0..=TAIL_LINES_MAX).contains(&it)),
            "tailLines: must be between 0 and 100000, inclusive",
        )?;
        require(boot.is_none_or(|it| it <= 0), "boot: must be less than 1")?;
        require(
            pattern.as_ref().is_none_or(|it| it.len() <= PATTERN_BYTES_MAX && !it.contains('\0')),
            "pattern: must have at most 4096 bytes, and no NUL",
        )?;
        Ok(Self { since, until, tail_lines, boot, pattern })
    }
}

/// Excludes the glob characters that `journalctl --unit` would expand.
fn is_service_name(name: &str) -> bool {
    name.len() <= SERVICE_NAME_BYTES_MAX
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.:@".contains(it))
}

fn require(is_valid: bool, message: &str) -> Result<(), KubeletApiError> {
    if is_valid { Ok(()) } else { Err(KubeletApiError::NotAcceptable(message.to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_services_or_one_file_inside_the_log_directory() {
        for (text, expected) in [
            ("query=kactor&query=getty@tty1&tailLines=100000&boot=-1", "kactor getty@tty1"),
            ("query=/apt//history.log", "apt/history.log"),
            ("query=%5Capt%5Chistory.log", "apt/history.log"),
            ("query=+", "400"),
            ("query=a&sinceTime=yesterday", "400"),
            ("query=a&tailLines=few", "400"),
            ("tailLines=5", "406"),
            ("query=a&tailLines=100001", "406"),
            ("query=a&boot=1", "406"),
            ("query=a&pattern=%00", "406"),
            ("query=a&sinceTime=2026-01-02T00:00:00Z&untilTime=2026-01-01T00:00:00Z", "406"),
            ("query=a&query=b&query=c&query=d&query=e", "406"),
            ("query=*", "406"),
            ("query=a+b", "406"),
            ("query=a&query=/b", "406"),
            ("query=/a&query=/b", "406"),
            ("query=/a&tailLines=1", "406"),
            ("query=/a/../../b", "406"),
        ] {
            let query = Query::parse(text);
            assert!(LogQuery::is_requested(&query), "{text}");
            let actual = match LogQuery::parse(&query) {
                Ok(LogQuery::File(path)) => path.segments.join("/"),
                Ok(LogQuery::Services { names, .. }) => names.join(" "),
                Err(error) => error.code().as_str().to_owned(),
            };
            assert_eq!(actual, expected, "{text}");
        }
        assert!(!LogQuery::is_requested(&Query::parse("timeout=30s")));
    }
}
