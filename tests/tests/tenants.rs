//! One tenant can neither reach another one nor exhaust the control plane.

#![expect(clippy::unwrap_used, reason = "these are tests")]

mod exhaustion;
mod isolation;
mod service_cidrs;
