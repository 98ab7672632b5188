//! What runs for a long time: the loop of a backup server, its state, and the reports of the server and the operator.

pub(crate) mod beside;
mod catch_up_limit;
pub(crate) mod change_log;
#[cfg(feature = "kubernetes")]
pub(crate) mod credential;
mod defragment;
mod defragment_state;
mod failed;
#[cfg(feature = "kubernetes")]
pub(crate) mod follow;
mod former;
mod fullness;
pub(crate) mod kept;
pub(crate) mod metrics;
pub(crate) mod next_upgrade;
mod next_upgrade_state;
#[cfg(feature = "kubernetes")]
pub(crate) mod node_backup;
pub(crate) mod observed;
#[cfg(feature = "offsite")]
pub(crate) mod offsite;
#[cfg(feature = "offsite")]
pub(crate) mod offsite_plan;
#[cfg_attr(not(feature = "offsite"), allow(dead_code))]
pub(crate) mod offsite_state;
#[cfg(all(feature = "kubernetes", feature = "offsite"))]
pub(crate) mod offsite_target;
#[cfg(feature = "kubernetes")]
pub(crate) mod operator_metrics;
pub(crate) mod origin;
pub(crate) mod plan;
pub(crate) mod scrub;
pub(crate) mod serve;
#[cfg(feature = "offsite")]
mod upload_pause;
#[cfg(feature = "kubernetes")]
pub(crate) mod volume_report;
