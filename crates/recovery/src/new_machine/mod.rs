//! Prepares a blank machine for a restore, under its own name and address.
//!
//! The machine gets the archived files with the old identity replaced. From then on, it is an
//! ordinary node whose control plane is stopped, and the ordinary restore steps apply.
//!
//! No credential separates the restored cluster from the original. Every generated file and every
//! request therefore uses the local address, and probes of old addresses send no credentials.

mod certificates;
pub(crate) mod cluster_objects;
pub(crate) mod install;
pub(crate) mod kubelet;
pub(crate) mod machine_files;
pub(crate) mod old_cluster_probe;
pub(crate) mod stored_cluster;
