//! The advice for a data directory that a host cannot start from.

use kactor_data_dir::DataDir;

/// Says how to get an empty data directory. It suggests a purge only if that would delete no volume.
pub fn advise_starting_over(dir: &DataDir) -> &'static str {
    match kactor_mounts::inventory::list(&dir.kubelet()).is_ok_and(|it| it.is_empty()) {
        true => {
            "To start over, use another --data-dir, or delete this one with `kactor down --purge`"
        }
        false => {
            "To start over, use another --data-dir, because this one holds the data of volumes"
        }
    }
}
