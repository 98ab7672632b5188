//! Loads certificates and verifies servers in the same way as etcdctl.

mod p521;
pub mod pem_file;
pub(crate) mod verifier;
