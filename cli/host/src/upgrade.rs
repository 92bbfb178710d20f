//! A host's part of `kactor upgrade`: it stages and verifies a new binary, and asks `kactor up` to restart with it.
//!
//! ```text
//! kactor upgrade --HTTPS--> a control host's API ==UpgradeRequest==> the `upgrade` actor of any host --> installer
//! ```

pub mod executable;
pub mod installer;
pub mod upgrade_actor;
