//! Loads certificates and verifies servers in the same way as etcdctl.

pub mod pem_file;
pub(crate) mod verifier;
