//! Moves an exec process into its pod's user namespace.
//!
//! libcontainer 0.7 joins every namespace of the container except that one, so the command would have its IDs and
//! capabilities on the host. Instead, libcontainer prepares the process as the host's root. That user owns the
//! namespace, and so may join it without any capability (user_namespaces(7)).

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use libcontainer::capabilities::drop_privileges;
use libcontainer::oci_spec::runtime::{Process, User};
use libcontainer::syscall::SyscallError;
use libcontainer::syscall::syscall::create_syscall;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};

/// A user namespace, and the user that the command has in it.
pub struct ExecUser {
    namespace: File,
    user: User,
}

impl ExecUser {
    /// Takes the user from `process` and leaves root in its place. Returns `None`, without a change, if the container's
    /// `config` has no user namespace.
    pub fn take(config: &Value, process: &mut Value) -> io::Result<Option<Self>> {
        let mut namespaces = config["linux"]["namespaces"].as_array().into_iter().flatten();
        let Some(namespace) = namespaces.find(|it| it["type"] == "user") else { return Ok(None) };
        let namespace = File::open(namespace["path"].as_str().unwrap_or_default())?;
        let root = json!({ "uid": 0, "gid": 0, "additionalGids": [0] });
        let user = serde_json::from_value(std::mem::replace(&mut process["user"], root))?;
        Ok(Some(Self { namespace, user }))
    }

    /// Joins the namespace as the user. Joining grants all capabilities there, so they are dropped again.
    pub fn enter(&self, process: Option<&Process>) -> io::Result<()> {
        let capabilities = process.and_then(|it| it.capabilities().as_ref());
        let capabilities =
            capabilities.ok_or_else(|| io::Error::other("no capabilities are configured"))?;
        move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::User))?;
        let to_io_error = |it: SyscallError| io::Error::other(it.to_string());
        let syscall = create_syscall();
        let groups: Vec<_> =
            self.user.additional_gids().iter().flatten().map(|it| (*it).into()).collect();
        syscall.set_groups(groups.as_slice()).map_err(to_io_error)?;
        syscall.set_id(self.user.uid().into(), self.user.gid().into()).map_err(to_io_error)?;
        drop_privileges(capabilities, syscall.as_ref()).map_err(to_io_error)
    }
}
