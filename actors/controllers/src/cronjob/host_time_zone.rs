//! The time zone of a host, chosen as a Go program chooses its local zone.

use jiff::tz::{TimeZone, TimeZoneDatabase};

/// The file that defines the zone if `TZ` is not set.
const LOCAL_TIME_FILE: &str = "/etc/localtime";

/// A host's time zone. The default is UTC.
#[derive(Debug, Clone)]
pub struct HostTimeZone(pub(super) TimeZone);

impl Default for HostTimeZone {
    fn default() -> Self {
        Self(TimeZone::UTC)
    }
}

/// A host's time zone setting is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownTimeZone {
    /// The zone's name or the path of its file.
    pub setting: String,
}

impl HostTimeZone {
    /// `variable` is the value of `TZ`: a zone's name or the absolute path of a TZif file.
    pub fn detect(
        variable: Option<&str>,
        read_file: impl FnOnce(&str) -> std::io::Result<Vec<u8>>,
    ) -> Result<Self, UnknownTimeZone> {
        let setting = variable.map_or(LOCAL_TIME_FILE, |it| it.strip_prefix(':').unwrap_or(it));
        let zone = match setting {
            "" => Some(TimeZone::UTC),
            path if path.starts_with('/') => match read_file(path) {
                Ok(data) => TimeZone::tzif(path, &data).ok(),
                Err(error) => (variable.is_none() && error.kind() == std::io::ErrorKind::NotFound)
                    .then_some(TimeZone::UTC),
            },
            name => TimeZoneDatabase::bundled().get(name).ok(),
        };
        zone.map(Self).ok_or_else(|| UnknownTimeZone { setting: setting.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A TZif file of version 1 with one zone type, five hours east of UTC.
    fn tzif_file() -> Vec<u8> {
        let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        [&b"TZif"[..], &[0; 16], &counts, &18_000_i32.to_be_bytes(), b"\0\0+05\0"].concat()
    }

    #[test]
    fn variable_takes_precedence_over_local_time_file() {
        for (variable, file, hours) in [
            (None, "/etc/localtime", Some(5)),
            (None, "/none", Some(0)),
            (Some(""), "/etc/localtime", Some(0)),
            (Some("Asia/Tokyo"), "/etc/localtime", Some(9)),
            (Some(":Asia/Tokyo"), "/etc/localtime", Some(9)),
            (Some(":/zone"), "/zone", Some(5)),
            (Some("/zone"), "/none", None),
            (Some("Mars/Olympus"), "/etc/localtime", None),
        ] {
            let read_file = |path: &str| {
                (path == file).then(tzif_file).ok_or(std::io::ErrorKind::NotFound.into())
            };
            let zone = HostTimeZone::detect(variable, read_file).ok();
            let offset =
                zone.map(|it| it.0.to_offset(jiff::Timestamp::UNIX_EPOCH).seconds() / 3600);
            assert_eq!(offset, hours, "{variable:?} with {file}");
        }
    }
}
