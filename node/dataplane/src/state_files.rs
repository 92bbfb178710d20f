//! The format in which the dataplane process saves the DNS zone and the ingress configuration on disk, and hands them
//! over to its replacement. That process serves DNS and ingress traffic, and keeps running while kactor restarts.
//!
//! Both are copies of what the cluster stores. A copy that cannot be read is skipped, and `kactor up` sends a new one.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use kactor_data_dir::stored_file::{add_checksum, has_wrong_checksum, write_private};
use kactor_ingress::IngressSpec;
use kactor_network::dns::source_objects::ZoneSnapshot;
use kactor_protocol::ErrorChain;
use nix::fcntl::{Flock, FlockArg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::protocol::MESSAGE_BYTES_MAX;

pub trait SavedState: Serialize + DeserializeOwned {
    /// The name of this state in log and error messages.
    const NAME: &str;
    /// The latest format.
    const FORMAT: u32;
}

impl SavedState for ZoneSnapshot {
    const NAME: &str = "DNS zone";
    const FORMAT: u32 = 1;
}

impl SavedState for IngressSpec {
    const NAME: &str = "ingress configuration";
    const FORMAT: u32 = kactor_ingress::INGRESS_SPEC_FORMAT;
}

#[derive(Serialize, Deserialize)]
struct StateEnvelope<T> {
    format: u32,
    state: T,
}

pub fn encode<T: SavedState>(state: &T) -> Box<RawValue> {
    to_raw_value(&StateEnvelope { format: T::FORMAT, state }).expect("all map keys are strings")
}

fn try_decode<T: SavedState>(text: &str) -> anyhow::Result<T> {
    ensure!(!has_wrong_checksum(text.as_bytes()), "checksum mismatch");
    let envelope: StateEnvelope<&RawValue> = serde_json::from_str(text)?;
    if envelope.format > T::FORMAT {
        bail!("the file has format {}, which needs a newer kactor", envelope.format);
    }
    // `from_str` would compile a second parser for the large types that the control socket reads from bytes.
    Ok(serde_json::from_slice(envelope.state.get().as_bytes())?)
}

/// On failure, logs a warning and returns `None`.
pub fn decode<T: SavedState>(text: &str) -> Option<T> {
    let log = |error: &anyhow::Error| {
        tracing::warn!(
            error = %ErrorChain(&**error),
            "failed to parse the saved {}; waiting for `kactor up` to send the current version",
            T::NAME
        );
    };
    try_decode(text).inspect_err(log).ok()
}

/// On failure, logs a warning and returns `None`.
pub fn read<T: SavedState>(path: &Path) -> Option<T> {
    let mut text = String::new();
    match File::open(path).and_then(|it| it.take(MESSAGE_BYTES_MAX).read_to_string(&mut text)) {
        Ok(_) => decode(&text),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to read the saved {}", T::NAME);
            None
        }
    }
}

/// Replaces the file, readable only by its owner, or removes it. Blocks.
pub fn write(path: &Path, encoded: Option<&RawValue>) -> anyhow::Result<()> {
    let context = || format!("failed to update {}", path.display());
    // Lock the directory, because the previous dataplane process may still be writing.
    let dir = File::open(path.parent().unwrap_or(path)).with_context(context)?;
    let dir = Flock::lock(dir, FlockArg::LockExclusive).map_err(|it| it.1).with_context(context)?;
    if let Some(encoded) = encoded {
        return write_private(path, &add_checksum(encoded.get()));
    }
    // A write that was interrupted may have left keys in the temporary file. Earlier versions use the second name.
    for temporary in [path.with_added_extension("new"), path.with_extension("new")] {
        let _ = std::fs::remove_file(temporary);
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| dir.sync_all()).with_context(context),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const ZONE: &str = include_str!("../../../tests/data/formats/dataplane-zone-1.json");

    #[test]
    fn zone_format_1_is_read_and_written_privately() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("zone.json");
        let zone: ZoneSnapshot = try_decode(ZONE).unwrap();
        write(&path, Some(&encode(&zone))).unwrap();
        let written = std::fs::read_to_string(&path).unwrap();
        assert_eq!(written.split_once(',').unwrap().1, &ZONE.trim_end()[1..], "after the checksum");
        assert!(
            decode::<ZoneSnapshot>(&written.replacen(r#""format":1"#, r#""format":0"#, 1))
                .is_none()
        );
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read::<ZoneSnapshot>(&path).unwrap().settings, zone.settings);
        write(&path, None).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn ingress_format_1_is_read() {
        let text = include_str!("../../../tests/data/formats/dataplane-ingress-1.json");
        let spec: IngressSpec = try_decode(text).unwrap();
        assert_eq!((spec.listen.ports.https, spec.proxy.to_config().routes.len()), (443, 2));
        assert_eq!(try_decode::<IngressSpec>(encode(&spec).get()).unwrap(), spec);
        assert!(
            !encode(&spec).get().contains("dedicated"),
            "an older kactor would reject the field"
        );
        let text = include_str!("../../../tests/data/formats/dataplane-ingress-1-gateways.json");
        let proxy = try_decode::<IngressSpec>(text).unwrap().proxy.to_config();
        assert_eq!(proxy.dedicated_gateways[0].routes.len(), 1);
        assert_eq!(proxy.settings.connections_per_client_max, Some(100));
    }

    #[test]
    fn damaged_or_newer_state_is_skipped() {
        let newer = ZONE.replacen(r#""format":1"#, r#""format":2"#, 1);
        for text in ["", "{}", &ZONE[..ZONE.len() / 2], &newer] {
            assert!(decode::<ZoneSnapshot>(text).is_none(), "{text}");
        }
    }
}
