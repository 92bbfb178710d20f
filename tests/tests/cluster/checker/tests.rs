//! Tests of the checker: it accepts what Kubernetes allows, and names the guarantee that a falsified history violates.

mod handwritten;
mod recorded;
