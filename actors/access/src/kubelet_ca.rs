//! Reads `--kubelet-certificate-authority`, the CAs that verify kubelets that are not kactor hosts.

use std::path::Path;

use anyhow::Context;

/// Returns the file's PEM. Fails if it has no usable certificate, so that a mistake cannot turn verification off.
pub fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let context = || format!("--kubelet-certificate-authority: failed to load {}", path.display());
    let pem = std::fs::read(path).with_context(context)?;
    // An empty bundle would stand for the host's trust store.
    anyhow::ensure!(!pem.is_empty(), "{}: the file is empty", context());
    kactor_apiserver::tls_client_config("kubelet", Some(&pem), None).with_context(context)?;
    Ok(pem)
}

#[cfg(test)]
mod tests {
    use kactor_pki::{Pki, PrivateKey};
    use kactor_protocol::time::Timestamp;

    use super::*;

    #[test]
    fn accepts_only_a_file_with_a_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.crt");
        assert!(read(&path).is_err());
        let key = PrivateKey::generate("test").unwrap();
        let ca = Pki::first_ca_certificate(Timestamp::from_seconds(1 << 31), &key).unwrap();
        for (text, is_valid) in [("", false), ("no PEM", false), (ca.as_str(), true)] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(read(&path).is_ok(), is_valid, "{text}");
        }
    }
}
