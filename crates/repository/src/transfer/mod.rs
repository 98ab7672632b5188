//! A backup on its way to another place.
//!
//! - `stream`: to another machine. `arrived`: until it is proven there.
//! - [`volume`]: copies on a volume.

mod error;
mod incoming;
mod stream;
#[cfg(test)]
mod tests;
pub mod volume;

pub use error::TransferError;
pub use incoming::Arrived;
pub(crate) use stream::take_from;
pub use stream::{chosen, send, take};
