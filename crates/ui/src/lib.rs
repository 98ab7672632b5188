//! Serves the read-only web UI on the user's machine.
//!
//! `source` reads from backup servers or local files, and keeps the `index` of object names and
//! changes up to date. The index is on this side of the connection because a server's pod has little
//! memory; values are fetched only for the page that shows them. `pages` renders HTML from the parts
//! in `view`, and `server` serves it to the browsers that `access` admits.

mod access;
mod error;
mod index;
mod pages;
mod server;
mod source;
mod verdict;
mod view;

pub use server::{UiOptions, serve};
pub use source::target::{UiBackend, UiTarget};
