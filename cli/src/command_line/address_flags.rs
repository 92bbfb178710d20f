//! Saves `--node-ip`, and a `--listen` that selects a network card, for later starts.
//!
//! Without them the Node takes the address of the default route, which may be public. A flag is easily lost, as
//! when the service makes the next start. A value from a file is not saved, so deleting its line still removes it.

use std::net::SocketAddr;

use kactor_client::admin_api::settings::SettingSource;
use kactor_data_dir::{DataDir, stored_file};
use kactor_host::network::node_ip::NodeIp;
use serde::{Deserialize, Serialize};

use crate::flags::UpArgs;

pub const FILE_NAME: &str = "address-flags.json";
const NODE_IP: &str = "node-ip";
const LISTEN: &str = "listen";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AddressFlags {
    #[serde(skip_serializing_if = "Option::is_none")]
    node_ip: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    listen: Option<SocketAddr>,
}

/// A flag that neither the user nor a file gave.
pub struct ImpliedFlag {
    pub name: &'static str,
    pub value: String,
    pub source: SettingSource,
}

fn selects_card(listen: &SocketAddr) -> bool {
    !listen.ip().is_unspecified() && !listen.ip().is_loopback()
}

impl AddressFlags {
    pub fn read(dir: &DataDir) -> anyhow::Result<Self> {
        let path = dir.root().join(FILE_NAME);
        // `up` itself reports a data directory that it cannot enter.
        if !path.is_file() {
            return Ok(Self::default());
        }
        let advice = "remove it, and start kactor with this host's --node-ip and --listen";
        Ok(stored_file::read(&path, advice)?.unwrap_or_default())
    }

    /// Returns the saved flags that `given` neither replaces nor unsets.
    pub(super) fn still_valid(&self, given: &UpArgs) -> Vec<ImpliedFlag> {
        // The Node's address is that of such a --listen, so another one means that the host has moved.
        let has_moved = |node_ip: &str| {
            let listen = given.listen.filter(selects_card);
            listen
                .zip(node_ip.parse::<NodeIp>().ok())
                .is_some_and(|(new, old)| new.ip() != old.ipv4)
        };
        let node_ip = self
            .node_ip
            .clone()
            .filter(|it| given.kubelet.node.node_ip.is_none() && !has_moved(it));
        let listen = self.listen.filter(|_| given.listen.is_none()).map(|it| it.to_string());
        let flags = [(NODE_IP, node_ip), (LISTEN, listen)].into_iter();
        flags
            .filter(|(name, _)| !given.unsets(name))
            .filter_map(|(name, value)| {
                Some(ImpliedFlag { name, value: value?, source: SettingSource::Saved })
            })
            .collect()
    }

    /// Replaces the saved flags with those of this start. The data directory must be locked.
    pub fn save(dir: &DataDir, args: &UpArgs) -> anyhow::Result<()> {
        let unless_from_file = |name: &str| {
            args.settings.iter().find(|it| it.name == name && it.source != SettingSource::File)
        };
        let flags = Self {
            node_ip: unless_from_file(NODE_IP).and_then(|it| it.value.clone()),
            listen: unless_from_file(LISTEN).and(args.listen).filter(selects_card),
        };
        if flags == Self::read(dir)? {
            return Ok(());
        }
        stored_file::write(&dir.root().join(FILE_NAME), &flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::tests::up;

    #[test]
    fn flags_last_until_they_are_replaced_or_unset() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let data_dir = format!("--data-dir {}", temp.path().display());
        // Each row is a start, with the node IP and the listen address that it gets.
        for (flags, file, expected) in [
            ("--listen 127.0.0.1:7443", "", "- 127.0.0.1:7443"),
            ("", "", "- -"),
            ("--node-ip 10.0.0.1,fd00::1", "", "10.0.0.1,fd00::1 -"),
            ("", "", "10.0.0.1,fd00::1 -"),
            ("--listen 10.0.0.1:1", "", "10.0.0.1,fd00::1 10.0.0.1:1"),
            ("", "", "10.0.0.1,fd00::1 10.0.0.1:1"),
            ("--listen 10.0.0.2:1", "", "- 10.0.0.2:1"),
            ("--unset listen --node-ip 10.0.0.3", "", "10.0.0.3 0.0.0.0:6443"),
            ("", "", "10.0.0.3 -"),
            ("", "unset: [node-ip]", "- -"),
            ("", "", "- -"),
            ("--node-ip 10.0.0.3", "", "10.0.0.3 -"),
            ("", "node-ip: 10.0.0.4\nlisten: 10.0.0.4:1", "10.0.0.4 10.0.0.4:1"),
            ("", "", "- -"),
        ] {
            let args = up(&format!("{flags} {data_dir}"), &[file]).unwrap();
            let node_ip = args.settings.iter().find(|it| it.name == NODE_IP).unwrap().value.clone();
            assert_eq!(node_ip.is_some(), args.kubelet.node.node_ip.is_some());
            let values = [node_ip, args.listen.map(|it| it.to_string())];
            let values = values.map(|it| it.unwrap_or_else(|| "-".to_owned()));
            assert_eq!(values.join(" "), expected, "{flags} {file}");
            AddressFlags::save(&dir, &args).unwrap();
        }
        std::fs::write(temp.path().join(FILE_NAME), "").unwrap();
        assert!(up(&data_dir, &[""]).unwrap_err().contains("remove it, and start kactor with"));
    }

    #[test]
    fn reads_first_format() {
        let flags = AddressFlags {
            node_ip: Some("10.0.0.1,fd00::1".to_owned()),
            listen: "10.0.0.1:6443".parse().ok(),
        };
        let golden = include_str!("../formats/address-flags.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &flags);
    }
}
