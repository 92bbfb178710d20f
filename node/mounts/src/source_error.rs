//! The error for a volume source, in a pod or in a PersistentVolume, that this node cannot use.

/// Each message names the field.
#[derive(Debug, thiserror::Error)]
pub enum VolumeSourceError {
    #[error("{path}: not supported by this node: {source}")]
    UnsupportedField { path: serde_path_to_error::Path, source: serde_json::Error },
    #[error("{field}: {source}")]
    Malformed { field: &'static str, source: serde_json::Error },
    #[error("emptyDir.medium {medium:?} is not supported")]
    EmptyDirMedium { medium: String },
    #[error("projected.sources has an empty source")]
    EmptyProjection,
    #[error("nfs.server: {server:?} is not a valid host")]
    NfsServer { server: String },
    #[error("{kind}.fsType: {fs_type:?} is not a valid file system type")]
    FsType { kind: &'static str, fs_type: String },
    #[error("iscsi.{field}: {text:?} is not well formed")]
    IscsiName { field: &'static str, text: String },
    #[error(
        "iscsi.initiatorName is not supported: set it in /etc/iscsi/initiatorname.iscsi, or in an iscsiInterface \
         of the host"
    )]
    IscsiInitiatorName,
    #[error("iscsi.chapAuthSession needs a secretRef")]
    IscsiNoSecret,
    #[error("iscsi.readOnly with volumeMode Block requires persistentVolumeClaim.readOnly")]
    IscsiReadOnlyBlock,
}
