//! Finds backup server pods ([`servers`]), runs commands in them ([`exec`], [`remote_process`]) and
//! explains why a pod is not running ([`problems`]).

pub mod exec;
pub mod hold;
pub mod problems;
pub mod remote_process;
pub mod servers;
